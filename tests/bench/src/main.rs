//! `holdfast-bench`: measures Holdfast, and compares it with etcd and with other builds.
//!
//! This crate must not know Holdfast's internals: it uses the wire protocol and starts server
//! binaries.

mod arguments;
mod breadth;
mod chart;
mod client;
mod disk;
mod hostile;
mod load;
mod process;
mod report;
mod scenarios;
mod servers;

use clap::Parser;
use scenarios::{
    compare, density, endpoints, faults, latency, neighbours, nodes, platform, timeline,
};
use std::process::ExitCode;

/// The client's CPU cost affects the results. The system allocator would add a tenth to it.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Measures Holdfast, and compares it with etcd and with other builds.
#[derive(Parser)]
#[command(
    version,
    after_help = "Exit status: 0 success, 1 a request or a requirement failed, 2 any other error."
)]
enum Command {
    /// Measure throughput, latency, CPU time and memory, for one kind of request at a time
    Compare(compare::Arguments),
    /// Time every kind of call, small and large, and sort the kinds by their ratio to etcd
    Breadth(breadth::Arguments),
    /// Measure a busy client alone, and beside a quiet one that puts 20 small keys a second
    Neighbours(neighbours::Arguments),
    /// Measure single gets and puts, on an idle cluster and beside another tenant's puts
    Latency(latency::Arguments),
    /// Measure what etcd's Go client notices of one member with a bad disk or bad links
    Faults(faults::Arguments),
    /// Measure disk space, memory and recovery with many Kubernetes control planes as tenants
    Platform(platform::Arguments),
    /// Find the most nodes of one Kubernetes cluster that keep a p99 of 100 ms
    Nodes(nodes::Arguments),
    /// Draw the latency of one large Kubernetes control plane over time, as an SVG file
    Timeline(timeline::Arguments),
    /// Measure the memory and CPU time for each of many small Kubernetes control planes
    Density(density::Arguments),
    /// Measure what a well-behaved client B and root notice while a client A attacks the server
    Hostile(hostile::Arguments),
    /// Run a scenario of `compare` against running servers; its keys are not removed
    Load(endpoints::Arguments),
}

fn main() -> ExitCode {
    process::raise_file_limit();
    let passed = match Command::parse() {
        Command::Compare(arguments) => compare::run(&arguments),
        Command::Breadth(arguments) => breadth::run(&arguments),
        Command::Neighbours(arguments) => neighbours::run(&arguments),
        Command::Latency(arguments) => latency::run(&arguments),
        Command::Faults(arguments) => faults::run(&arguments),
        Command::Platform(arguments) => platform::run(&arguments),
        Command::Nodes(arguments) => nodes::run(&arguments),
        Command::Timeline(arguments) => timeline::run(&arguments),
        Command::Density(arguments) => density::run(&arguments),
        Command::Hostile(arguments) => hostile::run(&arguments),
        Command::Load(arguments) => endpoints::run(&arguments),
    };
    match passed {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("holdfast-bench: {error:#}");
            ExitCode::from(2)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrong_command_lines_are_refused() {
        let parses =
            |line: &str| Command::try_parse_from(format!("bench {line}").split(' ')).is_ok();
        for line in [
            "compare put get",
            "breadth Range Watch --cold --tenants=0",
            "neighbours",
            "latency --sync-delay-ms=2 --round-trip-ms=0.5",
            "faults deaf slow-syncs --on=leader",
            "platform",
            "nodes --steps=1",
            "timeline --output=chart.svg --sync-delay-ms=2",
            "density",
            "hostile weights",
            "load put",
        ] {
            assert!(parses(line), "{line}");
        }
        for line in [
            "fly",
            "compare fly",
            "compare --sync-delay-ms=-1",
            "compare --rounds=0",
            "compare --seconds=0",
            "compare --warmup=-1",
            "hostile --scale=NaN",
            "hostile --seconds=1",
            "load put --rate=0",
            "load put --rate=1 --in-flight=1",
            "load put --pid=1,x",
            "platform --members=0",
            "platform --connections=6",
        ] {
            assert!(!parses(line), "{line}");
        }
    }
}
