//! `holdfast-bench tenants fleet` checks every response and event of its load. Here it runs for a
//! few seconds, with Holdfast and with a real etcd. `holdfast-bench hostile` runs a few small
//! attacks, and with `HOLDFAST_FULL=1` all of them. `holdfast-bench neighbours` runs all cases.

use holdfast_tests::{full_size, holdfast_only, reference_etcd, server_binary};
use std::{path::Path, process::Command};

/// Runs the load of two tenants. Compactions begin after five seconds.
#[track_caller]
fn run(server: &str, binary: &Path, members: &str) {
    check(
        bench()
            .args(["tenants", "fleet", "--tenants", "2", "--members", members])
            .args(["--warmup", "0", "--seconds", "7", "--only", server])
            .arg(format!("--{server}"))
            .arg(binary),
    );
}

fn bench() -> Command {
    Command::new(server_binary().with_file_name("holdfast-bench"))
}

/// The benchmark must succeed and leave no files behind.
#[track_caller]
fn check(bench: &mut Command) {
    let folder = tempfile::tempdir().unwrap();
    let output = bench.arg("--dir").arg(folder.path()).output().unwrap();
    let printed = String::from_utf8_lossy(&output.stdout);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{printed}\n{errors}");
    let left: Vec<_> = folder.path().read_dir().unwrap().collect();
    assert!(left.is_empty(), "not removed: {left:?}");
}

#[test]
#[ignore = "slow: runs a benchmark"]
fn tenants_of_a_holdfast_cluster() {
    holdfast_only!();
    run("holdfast", &server_binary(), "3");
}

#[test]
#[ignore = "needs etcd"]
fn one_etcd_for_each_tenant() {
    holdfast_only!();
    run("etcd", &reference_etcd(), "1");
}

#[test]
#[ignore = "slow: runs a benchmark"]
fn a_busy_and_a_quiet_client_get_no_errors() {
    holdfast_only!();
    check(
        bench()
            .args(["neighbours", "--mode=both", "--rounds=1"])
            .args(["--warmup=0", "--seconds=0.3", "--holdfast"])
            .arg(server_binary()),
    );
}

/// Runs `few` attacks, or at full size and without `flags` all of them. The shares by weight are
/// not measured, because other tests use the same CPUs.
#[track_caller]
fn attack(mode: &str, flags: &[&str], few: &[&str]) {
    let mut command = bench();
    command.args(["hostile", "--mode", mode, "--seconds=2"]);
    command.args(flags);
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
    check(command.arg("--holdfast").arg(server_binary()));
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
