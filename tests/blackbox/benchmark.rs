//! Short runs of the commands of `holdfast-bench`, which checks the responses and events of its
//! loads. `hostile` runs a few small attacks, and with `HOLDFAST_FULL=1` all of them.

use holdfast_harness::{
    Server,
    cluster::{Cluster, ClusterOptions, Tenant},
    full_size, holdfast_only, reference_etcd, server_binary, wire,
};
use serde_json::Value;
use std::process::Command;

fn bench() -> Command {
    Command::new(server_binary().with_file_name("holdfast-bench"))
}

/// The benchmark must succeed and leave no files behind.
#[track_caller]
fn check(bench: &mut Command) {
    let folder = tempfile::tempdir().unwrap();
    bench.arg("--holdfast").arg(server_binary());
    let output = bench.arg("--dir").arg(folder.path()).output().unwrap();
    let printed = String::from_utf8_lossy(&output.stdout);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{printed}\n{errors}");
    let left: Vec<_> = folder.path().read_dir().unwrap().collect();
    assert!(left.is_empty(), "not removed: {left:?}");
}

#[test]
#[ignore = "slow: runs a benchmark"]
fn control_planes_get_no_errors_while_a_member_is_replaced() {
    holdfast_only!();
    check(
        bench()
            .args(["platform", "--tenants=2", "--data-gb=0.01", "--rate=50"])
            .args(["--seconds=6", "--compaction-interval=5", "--replace"]),
    );
}

#[test]
#[ignore = "needs etcd"]
fn a_comparison_with_etcd_gets_no_errors() {
    holdfast_only!();
    check(
        bench()
            .args(["compare", "update-4k", "watch-prefix", "--rounds=1"])
            .args(["--warmup=0", "--seconds=0.3", "--restart"])
            .args(["--members=1", "--etcd"])
            .arg(reference_etcd()),
    );
}

#[test]
#[ignore = "slow: runs a benchmark"]
fn a_busy_and_a_quiet_client_get_no_errors() {
    holdfast_only!();
    check(
        bench()
            .args(["neighbours", "--mode=users,tenants", "--rounds=1"])
            .args(["--warmup=0", "--seconds=0.3", "--members=1"]),
    );
}

#[test]
#[ignore = "slow: runs a benchmark"]
fn all_scenarios_of_the_comparison_get_no_errors() {
    holdfast_only!();
    check(
        bench()
            .args(["compare", "--members=1", "--rounds=1", "--keys=200"])
            .args(["--warmup=0", "--seconds=0.2", "--restart"]),
    );
}

#[test]
#[ignore = "slow: runs a benchmark"]
fn calls_through_each_interface_get_no_errors() {
    holdfast_only!();
    check(
        bench()
            .args(["breadth", "Put", "history of 100", "KeepAlive"])
            .args(["command: put", "gateway: get", "--members=1", "--rounds=1"])
            .args(["--tenants=1", "--seconds=0.1"]),
    );
}

#[test]
#[ignore = "needs etcd"]
fn requests_with_delayed_syncs_and_links_get_no_errors() {
    holdfast_only!();
    check(
        bench()
            .args([
                "latency",
                "--sync-delay-ms=2",
                "--round-trip-ms=1",
                "--rate=50",
            ])
            .args(["--rounds=1", "--warmup=0", "--seconds=0.3", "--etcd"])
            .arg(reference_etcd()),
    );
}

#[test]
#[ignore = "needs etcd"]
fn one_large_and_several_small_control_planes_get_no_errors() {
    holdfast_only!();
    for command in [
        ["nodes", "--nodes=100", "--steps=1"],
        ["density", "--tenants=3", "--etcd-clusters=2"],
    ] {
        check(
            bench()
                .args(command)
                .args(["--members=1", "--warmup=0", "--seconds=2", "--etcd"])
                .arg(reference_etcd()),
        );
    }
}

#[test]
#[ignore = "needs etcd"]
fn the_timeline_has_a_line_for_each_server() {
    holdfast_only!();
    let chart = tempfile::NamedTempFile::new().unwrap();
    check(
        bench()
            .args(["timeline", "--nodes=100", "--compaction-interval=1"])
            .args(["--members=1", "--warmup=0", "--seconds=2", "--etcd"])
            .arg(reference_etcd())
            .arg("--output")
            .arg(chart.path()),
    );
    let svg = std::fs::read_to_string(chart.path()).unwrap();
    assert_eq!(svg.matches("<polyline").count(), 2, "{svg}");
}

/// Runs a short load, and returns its exit status and its report.
fn load(scenario: &str, endpoints: &str, flags: &[String]) -> (Option<i32>, Value) {
    let output = bench()
        .args(["load", scenario, "--endpoint", endpoints, "--json"])
        .args(["--keys=10", "--in-flight=3", "--warmup=0", "--seconds=0.1"])
        .args(flags)
        .output()
        .unwrap();
    eprint!("{}", String::from_utf8_lossy(&output.stderr));
    let report = serde_json::from_slice(&output.stdout).unwrap_or_default();
    (output.status.code(), report)
}

#[tokio::test]
async fn a_load_reaches_running_members_only_with_a_certificate() {
    holdfast_only!();
    let cluster = Cluster::start(3, ClusterOptions::new().steady());
    let endpoints = [0, 1, 2]
        .map(|index| cluster.member(index).endpoint())
        .join(",");
    let mut flags = cluster
        .certificates()
        .client_flags(Tenant::Inside, "root")
        .to_vec();
    flags.push(format!("--pid={}", cluster.member(0).pid()));
    let (status, report) = load("txn", &endpoints, &flags);
    assert_eq!(status, Some(0), "{report}");
    assert!(report["figures"]["server memory MiB"].as_f64() > Some(0.0));
    let stored = cluster.raw(0).range(wire::everything()).await.unwrap();
    assert_eq!(stored.count, 10);
    assert_eq!(load("txn", &endpoints, &flags[..1]).0, Some(2));
}

#[test]
fn a_wrong_response_fails_a_load() {
    holdfast_only!();
    let server = Server::etcd();
    let (status, report) = load("count", &server.endpoint(), &["--skip-setup".to_owned()]);
    assert_eq!(status, Some(1), "{report}");
    assert!(report["errors"].to_string().contains("0 of 10 keys"));
    assert_eq!(report["figures"]["requests/s"], 0.0);
}

/// Runs the attacks named in `few`. Without `flags`, the cluster has one member, and
/// `HOLDFAST_FULL=1` runs all attacks instead. The attack `weights` is left out, because it
/// measures shares of CPUs that other tests use, too.
#[track_caller]
fn attack(mode: &str, flags: &[&str], few: &[&str]) {
    let mut command = bench();
    command.args(["hostile", "--mode", mode, "--seconds=2"]);
    command.args(if flags.is_empty() {
        &["--members=1"]
    } else {
        flags
    });
    if full_size() && flags.is_empty() {
        let list = bench().args(["hostile", "--list"]).output().unwrap();
        let list = String::from_utf8(list.stdout).unwrap();
        let names = list.lines().filter_map(|line| line.split(' ').next());
        command
            .arg("--scale=0.03")
            .args(names.filter(|name| *name != "weights"));
    } else {
        command.arg("--scale=0.01").args(few);
    }
    check(&mut command);
}

#[test]
#[ignore = "slow: runs a benchmark"]
fn a_hostile_user_causes_no_errors_for_others_and_can_be_removed() {
    holdfast_only!();
    attack("users", &[], &["fill-quota", "audit-flood"]);
}

#[test]
#[ignore = "slow: runs a benchmark"]
fn a_hostile_tenant_causes_no_errors_for_others() {
    holdfast_only!();
    attack("tenants", &[], &["watches", "long-reads"]);
}

#[test]
#[ignore = "slow: runs a benchmark"]
fn a_hostile_user_causes_no_errors_for_clients_of_another_member() {
    holdfast_only!();
    attack("users", &["--members=3", "--placement=apart"], &["puts"]);
}
