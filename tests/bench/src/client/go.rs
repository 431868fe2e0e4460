//! Runs etcd's Go client (`tests/clients/go-clients/latency`), whose balancer decides what an
//! application notices of a sick member.

use anyhow::{Context, Result, ensure};
use hdrhistogram::Histogram;
use holdfast_certs::ClientTlsSettings;
use holdfast_harness::{Log, PATIENCE};
use std::{
    ops::Range,
    path::Path,
    process::{Child, Command, Stdio},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

/// The running program. A drop closes its input, which ends it.
pub(crate) struct GoClient {
    process: Child,
    output: Log,
}

/// The calls that began in a period.
pub(crate) struct Calls {
    /// A failed call counts with the time until its failure.
    pub(crate) p99_ms: f64,
    pub(crate) errors: Vec<String>,
}

impl GoClient {
    /// Starts calls below `/bench/`, and waits for the result of the first.
    pub(crate) fn start(
        program: &Path,
        endpoints: &[String],
        tls: &ClientTlsSettings,
        rate: f64,
    ) -> Result<Self> {
        let mut process = Command::new(program)
            .arg(format!("-endpoints={}", endpoints.join(",")))
            .arg(format!("-rate={rate}"))
            .arg("-cacert")
            .args(&tls.ca_file)
            .arg("-cert")
            .args(&tls.cert_file)
            .arg("-key")
            .args(&tls.key_file)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let output = Log::default();
        output.follow(
            process
                .stdout
                .take()
                .context("the Go client has no output")?,
        );
        output
            .wait_after(0, "[", PATIENCE)
            .context("the Go client made no call")?;
        Ok(Self { process, output })
    }

    /// Waits for the calls in flight.
    pub(crate) fn stop(&mut self) -> Result<()> {
        // `wait` closes the input first.
        let status = self.process.wait()?;
        ensure!(status.success(), "the Go client failed: {status}");
        self.output.wait_closed(PATIENCE);
        Ok(())
    }

    pub(crate) fn calls(&self, period: &Range<SystemTime>) -> Result<Calls> {
        let (mut latencies_micros, mut errors) = (Histogram::<u64>::new(3)?, Vec::new());
        for line in self.output.lines() {
            // The program prints a JSON array for each call: its start since the Unix epoch and its
            // latency, both in microseconds, and its error.
            let (start, micros, error): (u64, u64, Option<String>) = serde_json::from_str(&line)?;
            if period.contains(&(UNIX_EPOCH + Duration::from_micros(start))) {
                latencies_micros.record(micros)?;
                errors.extend(error);
            }
        }
        ensure!(
            !latencies_micros.is_empty(),
            "no call began in a measured period; raise --seconds or --rate"
        );
        let p99_ms = latencies_micros.value_at_percentile(99.0) as f64 / 1e3;
        Ok(Calls { p99_ms, errors })
    }
}
