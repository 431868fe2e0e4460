//! `holdfast-bench platform`: disk space, memory and recovery with many control planes as tenants.
//!
//! Each phase prints its table at once, so that a later failure does not lose a long measurement.

use super::control_plane::{ControlPlane, Traffic, max_connections_flag};
use crate::{
    arguments::seconds,
    client::{
        grpc::frame,
        operations::send_all,
        requests::{RANGE, list},
    },
    disk,
    load::{Class, Job, Record, Timing, measure_while, run_while, store_all},
    process,
    report::{Outcome, Run, Series, number},
    servers::{Deployment, Scratch, ServerArguments},
};
use anyhow::{Context, Result, ensure};
use holdfast_harness::{peak_rss_bytes, rss_bytes};
use holdfast_proto::etcdserverpb as pb;
use std::{
    ops::Range,
    thread,
    time::{Duration, Instant},
};

const MIB: f64 = (1 << 20) as f64;

/// The store should stay below this factor times the logical size, plus the margin.
const STORE_TARGET_FACTOR: f64 = 1.5;
const STORE_TARGET_MARGIN_MIB: f64 = 256.0;

#[derive(clap::Args)]
#[command(mut_arg("seconds", |seconds| seconds.default_value("900")))]
pub(crate) struct Arguments {
    #[command(flatten)]
    traffic: Traffic,
    #[command(flatten)]
    timing: Timing,
    /// Time between two lines with disk space and memory
    #[arg(long, value_name = "SECONDS", default_value = "10", value_parser = seconds(0.1))]
    report_interval: Duration,
    /// At the end, replace a follower while the other members serve the traffic
    #[arg(long)]
    replace: bool,
    #[command(flatten)]
    servers: ServerArguments,
}

/// Returns whether all requests succeeded.
pub(crate) fn run(arguments: &Arguments) -> Result<bool> {
    let (traffic, members) = (&arguments.traffic, arguments.servers.members);
    ensure!(
        !arguments.replace || members >= 3,
        "--replace needs at least 3 members, not {members}"
    );
    let program = arguments.servers.holdfast()?;
    let _scratch = Scratch::create(&arguments.servers.dir)?;
    let flags = [max_connections_flag(traffic.total_connections())];
    let mut deployment = Deployment::start(&program, &flags)?;
    let tenants = traffic.create_tenants(&deployment)?;
    let jobs = traffic.jobs(&tenants, members);

    let mut passed = phase("loading", || load(&deployment, &jobs))?;
    passed &= phase("traffic", || serve(&deployment, jobs, arguments))?;
    passed &= phase("restart", || restart(&mut deployment, &tenants))?;
    if arguments.replace {
        let jobs = traffic.jobs(&tenants, members - 1);
        passed &= phase("replacement", || replace(&mut deployment, jobs))?;
    }
    Ok(passed)
}

/// Runs a phase and prints its figures. Returns whether all its requests succeeded.
fn phase(name: &'static str, measure: impl FnOnce() -> Result<Run>) -> Result<bool> {
    eprintln!("\nmeasuring {name}");
    let outcome = Outcome {
        scenario: name.to_owned(),
        series: vec![Series {
            server: "Holdfast",
            runs: vec![measure().context(name)?],
        }],
    };
    outcome.print();
    Ok(outcome.passed())
}

/// Sizes at one moment. A size that cannot be read is NaN.
struct Sample {
    /// The sum of all tenants, including the revisions that are not compacted.
    logical_mib: f64,
    store_mib: f64,
    directory_mib: f64,
    /// The highest resident memory of any member.
    resident_mib: f64,
}

impl Sample {
    fn take(deployment: &Deployment) -> Self {
        let directory = deployment.data_directory();
        let logical_bytes = deployment.metric_sum("holdfast_tenant_db_size_bytes");
        Self {
            logical_mib: logical_bytes.unwrap_or(f64::NAN) / MIB,
            store_mib: disk::used_bytes(&directory.join("store")) as f64 / MIB,
            directory_mib: disk::used_bytes(directory) as f64 / MIB,
            resident_mib: highest_mib(deployment, rss_bytes),
        }
    }

    fn percent_of_target(&self) -> f64 {
        100.0 * self.store_mib / (STORE_TARGET_FACTOR * self.logical_mib + STORE_TARGET_MARGIN_MIB)
    }
}

fn highest_mib(deployment: &Deployment, bytes_of_process: fn(u32) -> u64) -> f64 {
    let highest = deployment.pids().into_iter().map(bytes_of_process).max();
    highest.unwrap_or(0) as f64 / MIB
}

/// The device's counter of written bytes, divided among the members.
fn written_mib(deployment: &Deployment) -> f64 {
    let bytes = disk::device_written_bytes(deployment.data_directory());
    bytes.map_or(f64::NAN, |bytes| bytes as f64) / MIB / deployment.pids().len() as f64
}

/// Stores the keys of all jobs as fast as possible.
fn load(deployment: &Deployment, jobs: &[Job]) -> Result<Run> {
    let (started_at, written_before) = (Instant::now(), written_mib(deployment));
    store_all(jobs)?;
    let (seconds, sample) = (started_at.elapsed().as_secs_f64(), Sample::take(deployment));
    Ok(Run {
        figures: vec![
            ("seconds", seconds),
            ("MiB/s", sample.logical_mib / seconds),
            ("logical MiB", sample.logical_mib),
            ("store MiB", sample.store_mib),
            (
                "written MiB/member",
                written_mib(deployment) - written_before,
            ),
            ("resident MiB", sample.resident_mib),
            ("peak resident MiB", highest_mib(deployment, peak_rss_bytes)),
        ],
        errors: Vec::new(),
    })
}

fn serve(deployment: &Deployment, jobs: Vec<Job>, arguments: &Arguments) -> Result<Run> {
    let observe = |period| monitor(deployment, period, arguments.report_interval);
    let (measurement, (written_mib, highest_percent)) =
        measure_while(vec![jobs], &deployment.pids(), arguments.timing, observe)?;
    let put_mib = measurement.total.put_bytes as f64 / MIB;
    let mut run = requests(&measurement.total);
    run.figures.extend([
        ("requests/s", measurement.total.rate(Class::REQUESTS)),
        ("server CPU % of a core", measurement.server_cores * 100.0),
        ("client CPU µs/request", measurement.client_cpu_micros()),
        ("put MiB", put_mib),
        ("bytes written/byte put/member", written_mib / put_mib),
        ("largest store, % of target", highest_percent),
        (
            "peak resident MiB since start",
            highest_mib(deployment, peak_rss_bytes),
        ),
    ]);
    Ok(run)
}

/// Prints samples until the period ends. Returns the MiB that were written for each member, and
/// the highest [`Sample::percent_of_target`].
fn monitor(deployment: &Deployment, period: Range<Instant>, interval: Duration) -> (f64, f64) {
    let written_before = written_mib(deployment);
    let (mut due, mut highest_percent) = (period.start, f64::NAN);
    loop {
        let (now, written) = (Instant::now(), written_mib(deployment) - written_before);
        let sample = Sample::take(deployment);
        highest_percent = highest_percent.max(sample.percent_of_target());
        println!(
            "{:5} s, MiB: logical {}, store {} ({} % of target), directory {}, written {}, \
             resident {}",
            (now - period.start).as_secs(),
            number(sample.logical_mib),
            number(sample.store_mib),
            number(sample.percent_of_target()),
            number(sample.directory_mib),
            number(written),
            number(sample.resident_mib),
        );
        if now >= period.end {
            return (written, highest_percent);
        }
        due = period.end.min(due + interval);
        thread::sleep(due.saturating_duration_since(Instant::now()));
    }
}

/// Indexes may be loaded on demand, so a restart is complete only when each tenant was served.
fn restart(deployment: &mut Deployment, tenants: &[ControlPlane]) -> Result<Run> {
    let (until_ready, directory_bytes) = deployment.restart_last_member()?;
    let (ready_at, member) = (Instant::now(), deployment.last_member());
    let directory_bytes = directory_bytes as f64;
    let percent_read = || {
        let bytes = process::read_bytes(member.pid());
        bytes.map_or(f64::NAN, |bytes| 100.0 * bytes as f64 / directory_bytes)
    };
    let resident_mib = || rss_bytes(member.pid()) as f64 / MIB;
    let mut figures = vec![
        ("directory MiB", directory_bytes / MIB),
        ("ready: seconds", until_ready.as_secs_f64()),
        ("ready: % of directory read", percent_read()),
        ("ready: resident MiB", resident_mib()),
    ];
    let request = frame(&pb::RangeRequest {
        limit: 1,
        ..list("/registry/")
    });
    let mut dialers = tenants.iter().filter_map(|tenant| tenant.api_server.last());
    let served = dialers.try_for_each(|dialer| send_all(dialer, 1, [(RANGE, request.clone())]));
    let errors = Vec::from_iter(served.err().map(|error| format!("{error:#}")));
    let until_served = until_ready + ready_at.elapsed();
    figures.extend([
        ("all served: seconds", until_served.as_secs_f64()),
        ("all served: % of directory read", percent_read()),
        ("all served: resident MiB", resident_mib()),
        (
            "peak resident MiB",
            peak_rss_bytes(member.pid()) as f64 / MIB,
        ),
    ]);
    Ok(Run { figures, errors })
}

fn replace(deployment: &mut Deployment, jobs: Vec<Job>) -> Result<Run> {
    let (record, (snapshots, duration)) = run_while(jobs, || {
        let started_at = Instant::now();
        (deployment.replace_last_member(), started_at.elapsed())
    })?;
    let mut run = requests(&record);
    run.figures.extend([
        ("snapshots", snapshots? as f64),
        ("seconds", duration.as_secs_f64()),
        (
            "peak resident MiB since start",
            highest_mib(deployment, peak_rss_bytes),
        ),
    ]);
    Ok(run)
}

fn requests(record: &Record) -> Run {
    let latency = |class, percent| record.latency_ms(&[class], percent);
    Run {
        figures: vec![
            ("write p50 ms", latency(Class::Write, 50.0)),
            ("write p99 ms", latency(Class::Write, 99.0)),
            ("get p50 ms", latency(Class::Get, 50.0)),
            ("get p99 ms", latency(Class::Get, 99.0)),
            ("list p50 ms", latency(Class::List, 50.0)),
            ("list p99 ms", latency(Class::List, 99.0)),
            ("event p50 ms", latency(Class::Event, 50.0)),
            ("event p99 ms", latency(Class::Event, 99.0)),
            ("slowest ms", record.latency_ms(Class::REQUESTS, 100.0)),
            ("failed requests and watches", record.errors as f64),
        ],
        errors: Vec::from_iter(record.error_summary()),
    }
}
