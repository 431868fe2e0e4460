//! Snapshots and continuous backups of both clusters.

use super::{
    gate::Rule,
    side::{Side, pair_with, succeeds},
};
use crate::data::{ctl, run};
use holdfast_harness::{
    PATIENCE,
    cluster::{ClusterOptions, Tenant},
    encryption_key_flag, eventually, holdfast_only, outcome,
    security::Site,
};
use holdfast_proto::admin::MovePhase;
use serde_json::Value;
use std::{fs, process::Command};

const ALL_KEYS: &str = "get a z -w json";

fn keys_in(json: &str) -> Value {
    serde_json::from_str::<Value>(json).unwrap()["kvs"].take()
}

fn archive(site: &Site, name: &str) -> String {
    format!("--backup-url=file://{}", site.path(name).display())
}

pub(super) fn next_second() -> String {
    let date = outcome(Command::new("date").args(["-ud", "1 second", "+%FT%TZ"]));
    date.unwrap().trim().to_owned()
}

/// Starts a server on a restore. Returns the key `step` of `default`, and the keys of `inside` if
/// that is served.
fn restored(site: &Site, side: &Side, restore: &str) -> Result<(String, Option<Value>), String> {
    let (mut new, folder) = (site.strict(&[]), site.path(""));
    new.server.kill();
    fs::remove_dir_all(new.server.data_dir()).unwrap();
    let mut command = ctl(&folder, restore);
    command.arg(encryption_key_flag(new.server.folder()));
    outcome(command.arg("--data-dir").arg(new.server.data_dir()))?;
    new.server.restart();
    let step = run(site, &new, "default", "get step --print-value-only");
    let [_, cert, key] = side
        .cluster
        .certificates()
        .client_flags(Tenant::Inside, "root");
    let get = format!(
        "--endpoints=127.0.0.1:{} --cacert=ca.crt {cert} {key} {ALL_KEYS}",
        new.port
    );
    let keys = outcome(&mut ctl(&folder, &get)).ok();
    Ok((step.trim().to_owned(), keys.as_deref().map(keys_in)))
}

/// Both kinds of backup must restore a cluster that serves `inside` exactly if `is_served`.
async fn check(site: &Site, (side, name): (&Side, &str), is_served: bool) {
    let step = rand::random::<u64>().to_string();
    let keys = is_served.then(|| {
        side.run(Tenant::Inside, &format!("put k{step} {name}"));
        keys_in(&side.run(Tenant::Inside, ALL_KEYS))
    });
    side.run(Tenant::Default, &format!("put step {step}"));
    let (expected, key) = (Ok((step, keys)), site.backup_key());
    let offline = |arguments: String| outcome(&mut ctl(&site.path(""), &arguments)).unwrap();

    let file = site.path("all.db");
    side.run(
        Tenant::Default,
        &format!("snapshot save {}", file.display()),
    );
    offline(format!("snapshot verify all.db {key}"));
    let restore = format!("snapshot restore all.db {key}");
    assert_eq!(restored(site, side, &restore), expected, "{name}");

    let flags = format!("{} {key}", archive(site, name));
    eventually(3 * PATIENCE, "the backup is up to date", async || {
        let found = restored(site, side, &format!("restore cluster {flags}"));
        eprintln!("the backup of {name} has {found:?}");
        (found == expected).then_some(())
    })
    .await;
    offline(format!("backup verify {flags}"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "restores eighteen backups"]
async fn the_backups_of_both_sides_are_restored_during_and_after_moves() {
    holdfast_only!();
    let site = Site::new();
    let [first, second] = ["first", "second"].map(|name| {
        ClusterOptions::new()
            .idle_neighbour()
            .flag(archive(&site, name))
            .flag(site.backup_key())
            .flag("--backup-interval=200ms")
    });
    let (first, second) = pair_with(1, first, second).await;
    let (first, second) = ((&first, "first"), (&second, "second"));
    let verify_at = |name, second: &str| {
        let flags = format!(
            "{} {} --tenant=inside --at={second}",
            archive(&site, name),
            site.backup_key()
        );
        outcome(&mut ctl(&site.path(""), &format!("backup verify {flags}")))
    };
    let mut seconds = Vec::new();
    for (source, target) in [(first, second), (second, first)] {
        source.0.hold_for(target.0).await;
        // The restored source cannot reach the target, so it stays fenced.
        check(&site, source, false).await;
        check(&site, target, false).await;
        succeeds(source.0.order("--finish")).await;
        target.0.serves().await;
        check(&site, source, false).await;
        check(&site, target, true).await;
        let second = next_second();
        eventually(
            3 * PATIENCE,
            "the target's backup has the second",
            async || verify_at(target.1, &second).ok(),
        )
        .await;
        seconds.push(second);
    }
    // At that time the tenant was in the second cluster, so the first has only outdated keys.
    verify_at("first", &seconds[0]).unwrap_err();
    // The target serves, so a restored source must keep its fence.
    let command = first.0.stall(second.0, MovePhase::Received).await;
    check(&site, first, false).await;
    second.0.gate.set(Rule::Open).await;
    succeeds(command).await;
}
