//! `holdfastctl tenant audit` reports gaps, which are periods whose records may be missing. It also
//! finds records by key and by certificate.

use crate::data::{ctl_of, run};
use crate::moves::side::pair;
use holdfast_harness::{
    cluster::{Cluster, ClusterOptions, Tenant},
    holdfast_only, outcome,
    security::{AuditFile, Site},
    wire::{IntoOp, always, put},
};
use serde_json::Value;
use std::{fs, process::Command};

const ALL_TIME: &str = "tenant audit --since=2000";

/// Runs a search that must fail because of a gap with this cause. Returns the records.
#[track_caller]
fn fails_with_gap(mut search: Command, cause: &str) -> String {
    let ended = search.output().unwrap();
    let output = String::from_utf8(ended.stderr).unwrap();
    assert!(!ended.status.success(), "no gap: {output}");
    for part in [
        "Covered: 2",
        &format!("Gap ({cause})"),
        "gaps in the requested period",
    ] {
        assert!(output.contains(part), "{output}");
    }
    String::from_utf8(ended.stdout).unwrap()
}

fn parsed(lines: &str) -> Vec<Value> {
    lines
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect()
}

#[test]
fn a_crash_and_a_removed_log_are_errors_only_in_their_periods() {
    holdfast_only!();
    let site = Site::new();
    let file = AuditFile(site.path("audit.log"));
    let mut server = site.strict(&[&file.flag()]);
    run(&site, &server, "default", "tenant create acme --out=acme");
    // A clean restart leaves no gap, but a crash does.
    server.server.terminate();
    server.server.restart();
    run(&site, &server, "acme", ALL_TIME);
    run(&site, &server, "acme", "user add eve --no-password");
    server.server.kill();
    server.server.restart();

    let records = fails_with_gap(ctl_of(&site, &server, "acme", ALL_TIME), "crash");
    assert!(records.contains("Auth/UserAdd"), "{records}");
    let acme = |arguments: &str| run(&site, &server, "acme", arguments);
    // The search succeeds if it permits gaps, or if its period lies before or after the crash.
    acme(&format!("{ALL_TIME} --allow-partial"));
    acme("tenant audit --until=2001");
    acme("put later value");
    let later = parsed(&acme("tenant audit --rpc=KV/Put"));
    acme(&format!(
        "tenant audit --since={}",
        later[0]["time"].as_str().unwrap()
    ));

    // A missing log looks like that of a restored member.
    server.server.terminate();
    fs::remove_file(&file.0).unwrap();
    server.server.restart();
    fails_with_gap(ctl_of(&site, &server, "acme", ALL_TIME), "restore");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn files_that_a_neighbour_has_rotated_away_are_a_gap() {
    holdfast_only!();
    let site = Site::new();
    let server = site.strict(&[
        "--audit-file-max-bytes=1048576",
        "--audit-file-max-count=1",
        "--unsafe-no-fsync",
    ]);
    run(&site, &server, "default", "tenant create acme --out=acme");
    let root = server.root().await;
    // Each record has 20 kB.
    for round in 0..200 {
        let puts = (0..10).map(|n| put(&format!("{round}-{n}{}", "\"".repeat(1_000)), "").op());
        root.txn(always(puts.collect())).await.unwrap();
    }
    fails_with_gap(ctl_of(&site, &server, "acme", ALL_TIME), "rotation");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_time_before_a_move_is_a_gap() {
    holdfast_only!();
    let (source, target) = pair(1).await;
    source.move_to(&target).await;
    fails_with_gap(target.ctl(Tenant::Inside, ALL_TIME), "move");
    target.run(Tenant::Default, ALL_TIME);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: adds and removes a member"]
async fn a_new_member_is_no_gap_but_a_removed_one_is() {
    holdfast_only!();
    let mut cluster = Cluster::start(2, ClusterOptions::new());
    let search = |cluster: &Cluster| {
        let mut command = crate::data::ctl(cluster.member(0).data_dir(), ALL_TIME);
        command.args(cluster.certificates().client_flags(Tenant::Inside, "root"));
        command.args(["--endpoints", &cluster.member(0).endpoint()]);
        command
    };
    cluster.add(false).await;
    cluster.wait_healthy().await;
    outcome(&mut search(&cluster)).unwrap();
    let id = cluster.id(2).await;
    cluster.remove(2, id).await;
    cluster.raw(0).revision().await;
    fails_with_gap(search(&cluster), "removal");
}

#[test]
fn the_changes_of_a_certificate_and_of_a_key_are_found() {
    holdfast_only!();
    let site = Site::new();
    let server = site.strict(&[]);
    run(&site, &server, "default", "tenant create acme --out=acme");
    let acme = |arguments: &str| run(&site, &server, "acme", arguments);
    for command in ["put k 1", "put other 1", "get k", "del a z", "role list"] {
        acme(command);
    }
    // The creation has made changes, too.
    let first = parsed(&acme("tenant audit --rpc=KV/Put")).remove(0);
    let since = first["time"].as_str().unwrap();
    let search = |flags: &str| parsed(&acme(&format!("tenant audit --since={since} {flags}")));
    let rpcs = |flags: &str| Vec::from_iter(search(flags).iter().map(|it| it["rpc"].clone()));
    assert_eq!(rpcs("--key-name=k"), ["KV/Put", "KV/DeleteRange"]);
    let serial = first["certificate"].as_str().unwrap().to_uppercase();
    assert_eq!(
        rpcs(&format!("--changes --certificate={serial}")),
        ["KV/Put", "KV/Put", "KV/DeleteRange"]
    );
    assert!(rpcs("--certificate=12:34").is_empty());
}
