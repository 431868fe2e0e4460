//! Runs clients for a period, and measures what they cost the server.

use super::{
    generator,
    record::{Class, Period, Record},
    workload::Job,
};
use crate::{arguments::seconds, client::thread::ClientThread, process::Usage};
use anyhow::Result;
use holdfast_harness::cpu_time;
use std::{
    ops::Range,
    process,
    thread::sleep,
    time::{Duration, Instant},
};

/// A client thread that uses this share of a core may limit the throughput.
const SATURATED_CORE_SHARE: f64 = 0.9;

/// The length of a period whose end is not known.
const OPEN_PERIOD: Duration = Duration::from_secs(24 * 60 * 60);

#[derive(Clone, Copy, clap::Args)]
pub(crate) struct Timing {
    /// Length of each measurement
    #[arg(long, default_value = "5", value_parser = seconds(0.1))]
    pub(crate) seconds: Duration,
    /// Length of the load before each measurement
    #[arg(long, value_name = "SECONDS", default_value = "1", value_parser = seconds(0.0))]
    pub(crate) warmup: Duration,
}

pub(crate) struct Measurement {
    /// In the order of the argument of [`measure`].
    pub(crate) clients: Vec<Record>,
    pub(crate) total: Record,
    /// CPU time of all server processes, divided by the length of the period.
    pub(crate) server_cores: f64,
    client_cores: f64,
    /// The memory of all server processes at the end of the period.
    pub(crate) server_memory_mib: f64,
}

/// Runs each client's jobs on a thread of its own. Without `pids`, the server's figures are NaN.
pub(crate) fn measure(clients: Vec<Vec<Job>>, pids: &[u32], timing: Timing) -> Result<Measurement> {
    Ok(measure_while(clients, pids, timing, |_| ())?.0)
}

/// Like [`measure`], and calls `observe` with the period when it begins.
pub(crate) fn measure_while<T>(
    clients: Vec<Vec<Job>>,
    pids: &[u32],
    timing: Timing,
    observe: impl FnOnce(Range<Instant>) -> T,
) -> Result<(Measurement, T)> {
    let period = Period::default();
    let start = |jobs| generator::start(jobs, period.clone());
    let threads: Vec<_> = clients.into_iter().map(start).collect::<Result<_>>()?;
    sleep(timing.warmup);

    let begin = Instant::now();
    let end = period.get_or_init(|| begin..begin + timing.seconds).end;
    let (client_before, before) = (cpu_time(process::id()), Usage::of(pids)?);
    let observed = observe(begin..end);
    sleep(end.saturating_duration_since(Instant::now()));
    let elapsed = begin.elapsed();
    let (client_after, after) = (cpu_time(process::id()), Usage::of(pids)?);

    let clients: Vec<_> = threads
        .into_iter()
        .map(ClientThread::stop)
        .collect::<Result<_>>()?;
    let mut total = Record::new(period)?;
    clients.iter().for_each(|record| total.add(record));
    let client_cores = (client_after - client_before).div_duration_f64(elapsed);
    if client_cores > SATURATED_CORE_SHARE * clients.len() as f64 {
        eprintln!("WARNING: the client's threads are saturated, and may limit the throughput.");
    }
    let if_known = |figure| if pids.is_empty() { f64::NAN } else { figure };
    let measurement = Measurement {
        clients,
        total,
        server_cores: if_known((after.cpu - before.cpu).div_duration_f64(elapsed)),
        client_cores,
        server_memory_mib: if_known(after.memory_bytes as f64 / f64::from(1 << 20)),
    };
    Ok((measurement, observed))
}

/// Runs jobs until `action` returns. The record has latencies and errors, but no valid rates.
pub(crate) fn run_while<T>(jobs: Vec<Job>, action: impl FnOnce() -> T) -> Result<(Record, T)> {
    let begin = Instant::now();
    let client = generator::start(jobs, Period::new((begin..begin + OPEN_PERIOD).into()))?;
    let result = action();
    Ok((client.stop()?, result))
}

impl Measurement {
    /// The server's CPU time for each success of these classes.
    pub(crate) fn server_cpu_micros(&self, classes: &[Class]) -> f64 {
        self.server_cores * 1e6 / self.total.rate(classes)
    }

    /// The CPU time of this program for each request.
    pub(crate) fn client_cpu_micros(&self) -> f64 {
        self.client_cores * 1e6 / self.total.rate(Class::REQUESTS)
    }

    /// One line for each client with errors.
    pub(crate) fn errors(&self) -> Vec<String> {
        self.clients
            .iter()
            .filter_map(Record::error_summary)
            .collect()
    }
}
