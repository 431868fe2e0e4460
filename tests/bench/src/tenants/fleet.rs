//! `holdfast-bench tenants fleet`: the price of ten tenants of one Holdfast, compared with ten etcds.

use super::{
    api_server::{ApiServer, Tenant},
    mix,
    servers::{Servers, Usage},
    tally::{Errors, Latencies, Tally, Timed},
};
use crate::{
    cluster::{
        mebibytes,
        table::{self, Row},
        verdict::Floor,
        write_document,
    },
    deployment::Scratch,
    error::Result,
    load::{LoadError, to_float},
    process::Process,
    server_process::{Kind, failed},
};
use futures::future::{join_all, try_join_all};
use serde_json::json;
use std::{
    path::PathBuf,
    sync::{Arc, mpsc},
    thread,
    time::{Duration, Instant},
};
use tokio::sync::watch;

/// Interval at which memory is read to find its peak.
const MEMORY_INTERVAL: Duration = Duration::from_secs(5);

/// The settings.
pub(super) struct Fleet {
    pub(super) servers: Vec<(Kind, PathBuf)>,
    /// Members of the Holdfast cluster, and of each etcd cluster.
    pub(super) members: usize,
    pub(super) tenants: usize,
    pub(super) rounds: usize,
    pub(super) duration: Duration,
    pub(super) warmup: Duration,
    /// Writes per second of each tenant.
    pub(super) rate: f64,
    /// Parent of the temporary data directories.
    pub(super) directory: PathBuf,
    pub(super) output: Option<PathBuf>,
}

/// The result of one run. The usage is the sum of all server processes.
struct Run {
    /// The CPU time is that of the measured time.
    usage: Usage,
    peak_memory_bytes: u64,
    client_cpu: Duration,
    latencies: [Latencies; 4],
    errors: Errors,
}

impl Run {
    fn latency(&self, timed: Timed, quantile: f64) -> f64 {
        let [write, get, page, event] = &self.latencies;
        let latencies = match timed {
            Timed::Write => write,
            Timed::Get => get,
            Timed::Page => page,
            Timed::Event => event,
        };
        to_float(latencies.value_at_quantile(quantile))
    }

    fn requests(&self) -> f64 {
        let [requests @ .., _] = &self.latencies;
        to_float(requests.iter().map(Latencies::len).sum())
    }
}

/// A row of the table: name, value and target.
type Figure = (&'static str, fn(&Run) -> f64, Option<Floor>);

const FIGURES: &[Figure] = &[
    (
        "CPU time of all processes, s",
        |run| run.usage.cpu.as_secs_f64(),
        Some(Floor::AtMost(0.333)),
    ),
    (
        "  µs for each request",
        |run| run.usage.cpu.as_secs_f64() * 1e6 / run.requests(),
        None,
    ),
    (
        "memory at the end, MiB (PSS)",
        |run| mebibytes(run.usage.memory.all),
        Some(Floor::AtMost(0.2)),
    ),
    (
        "  without mapped files, MiB",
        |run| mebibytes(run.usage.memory.anonymous),
        None,
    ),
    ("  peak, MiB", |run| mebibytes(run.peak_memory_bytes), None),
    ("write, p50 µs", |run| run.latency(Timed::Write, 0.5), None),
    ("write, p99 µs", |run| run.latency(Timed::Write, 0.99), None),
    ("get, p50 µs", |run| run.latency(Timed::Get, 0.5), None),
    ("get, p99 µs", |run| run.latency(Timed::Get, 0.99), None),
    (
        "page of a list, p50 µs",
        |run| run.latency(Timed::Page, 0.5),
        None,
    ),
    (
        "page of a list, p99 µs",
        |run| run.latency(Timed::Page, 0.99),
        None,
    ),
    (
        "delay of an event, p50 µs",
        |run| run.latency(Timed::Event, 0.5),
        None,
    ),
    (
        "delay of an event, p99 µs",
        |run| run.latency(Timed::Event, 0.99),
        None,
    ),
    ("requests", Run::requests, None),
    (
        "CPU time of the client, s",
        |run| run.client_cpu.as_secs_f64(),
        None,
    ),
];

impl Fleet {
    /// Runs the measurement and prints the results. Returns true if there was no error. A missed
    /// target is no error.
    pub(super) fn run(&self) -> Result<bool> {
        let scratch = Scratch::open(&self.directory, &self.servers)?;
        let title = format!(
            "{} tenants, {} member{}, {} s",
            self.tenants,
            self.members,
            if self.members == 1 { "" } else { "s" },
            self.duration.as_secs_f64(),
        );
        println!(
            "{} writes a second for each tenant, which has {} nodes; {} rounds",
            self.rate,
            mix::nodes(self.rate),
            self.rounds
        );
        let mut rows: Vec<_> = FIGURES
            .iter()
            .map(|figure| (figure, new_row(figure)))
            .collect();
        let mut errors = Vec::new();
        for round in 0..self.rounds {
            let mut order: Vec<_> = scratch.programs.iter().collect();
            if round % 2 == 1 {
                order.reverse();
            }
            for program in order {
                let kind = program.kind;
                eprintln!("round {}/{}: {}", round + 1, self.rounds, kind.name());
                let servers = Servers::start(&scratch, program, self.members, self.tenants)?;
                let run = self.measure(&servers)?;
                for ((_, value, _), row) in &mut rows {
                    row.add(kind, value(&run));
                }
                errors.extend(run.errors.into_iter().map(|(text, count)| {
                    format!(
                        "{}, round {}: {text} ({count} times)",
                        kind.name(),
                        round + 1
                    )
                }));
            }
        }
        println!("{}", table::head(&title));
        let mut all_targets = true;
        for (_, row) in &rows {
            println!("{}", row.line(&mut all_targets));
        }
        if errors.is_empty() {
            println!("  no errors");
        }
        for error in &errors {
            println!("FAILED: {error}");
        }
        let figures: Vec<_> = rows.iter().map(|(_, row)| row.document()).collect();
        let document = json!({ "load": title, "figures": figures, "errors": errors });
        write_document(self.output.as_deref(), &document)?;
        Ok(errors.is_empty())
    }

    /// Runs the load of all tenants, in a thread of its own.
    fn measure(&self, servers: &Servers) -> Result<Run> {
        let tally = Arc::new(Tally::new()?);
        let (stop, stopped) = watch::channel(false);
        let (ready, readiness) = mpsc::channel();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(failed("start a runtime"))?;
        let (tenants, rate) = (servers.tenants.clone(), self.rate);
        let load_tally = Arc::clone(&tally);
        let load = thread::Builder::new()
            .name("api-servers".to_owned())
            .spawn(move || {
                runtime.block_on(run_load(&tenants, rate, &load_tally, &ready, &stopped))
            })
            .map_err(failed("start a thread"))?;
        readiness.recv().map_err(|_| LoadError::Thread)??;
        thread::sleep(self.warmup);

        let client = || {
            Process::own()
                .cpu()
                .map_err(failed("read the client's CPU time"))
        };
        let (before, client_before) = (servers.usage()?, client()?);
        let begin = Instant::now();
        tally.measure(true);
        let mut peak_memory_bytes = 0;
        while let Some(rest) = self.duration.checked_sub(begin.elapsed()) {
            thread::sleep(rest.min(MEMORY_INTERVAL));
            peak_memory_bytes = peak_memory_bytes.max(servers.usage()?.memory.all);
        }
        tally.measure(false);
        let (after, client_after) = (servers.usage()?, client()?);
        stop.send_replace(true);
        load.join().map_err(|_| LoadError::Thread)?;
        Ok(Run {
            usage: Usage {
                cpu: after.cpu.saturating_sub(before.cpu),
                memory: after.memory,
            },
            peak_memory_bytes,
            client_cpu: client_after.saturating_sub(client_before),
            latencies: tally.latencies(),
            errors: tally.errors(),
        })
    }
}

fn new_row((name, _, floor): &Figure) -> Row {
    Row {
        name,
        etcd: Vec::new(),
        holdfast: Vec::new(),
        floor: *floor,
    }
}

/// Starts the API servers, reports that to `ready`, and runs them until `stop` is true.
async fn run_load(
    tenants: &[Tenant],
    rate: f64,
    tally: &Arc<Tally>,
    ready: &mpsc::Sender<Result<(), LoadError>>,
    stop: &watch::Receiver<bool>,
) {
    let starts = tenants
        .iter()
        .map(|tenant| ApiServer::start(tenant, rate, Arc::clone(tally)));
    match try_join_all(starts).await {
        Ok(api_servers) => {
            let _ = ready.send(Ok(()));
            join_all(
                api_servers
                    .into_iter()
                    .map(|server| server.run(stop.clone())),
            )
            .await;
        }
        Err(error) => {
            let _ = ready.send(Err(LoadError::Setup(error)));
        }
    }
}
