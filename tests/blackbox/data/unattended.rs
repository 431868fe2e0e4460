//! The continuous backup renews and verifies itself, and reports what it lacks.

use super::{archive::files, ctl, import::Importer};
use crate::damage::wait_for_status;
use holdfast_harness::{
    PATIENCE,
    cluster::{Cluster, ClusterOptions},
    eventually, holdfast_only, outcome,
    security::Site,
};
use std::{fs, path::PathBuf};

const EXIT_CRITICAL: i32 = 1;
const NO_URL: &str = r#"holdfast_health_problems{kind="no_backup_url",tenant=""}"#;

fn url(site: &Site) -> String {
    format!("file://{}", site.path("backups").display())
}

fn options(site: &Site) -> ClusterOptions {
    ClusterOptions::new()
        .steady()
        .idle_neighbour()
        .flag(site.backup_key())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_without_the_backup_url_is_critical_and_no_follower_claims_an_age() {
    holdfast_only!();
    let site = Site::new();
    let options = options(&site)
        .member_env(0, "HOLDFAST_BACKUP_URL", &url(&site))
        .member_env(1, "HOLDFAST_BACKUP_URL", &url(&site));
    let mut cluster = Cluster::start(3, options);
    cluster.lead(0).await;
    let age = async || cluster.metric(0, "holdfast_backup_age_seconds").await;
    let has_backup = async || Some(age().await).filter(|age| age.is_finite() && *age > 0.0);
    eventually(3 * PATIENCE, "there is a backup", has_backup).await;

    cluster.lead(2).await;
    let is_unknown = async || Some(age().await).filter(|age| age.is_nan());
    eventually(PATIENCE, "the follower claims no age", is_unknown).await;
    assert_eq!(
        wait_for_status(&cluster, "No backups are made").await,
        EXIT_CRITICAL
    );
    assert_eq!(cluster.metric(2, NO_URL).await, 1.0);
    // An empty URL is a problem, but `off` states that no backup is wanted.
    for (flag, problems) in [("--backup-url=", 1.0), ("--backup-url=off", 0.0)] {
        cluster.terminate(2);
        cluster.restart_with(2, flag);
        assert_eq!(cluster.metric(2, NO_URL).await, problems, "{flag}");
    }
    let mut check = std::process::Command::new(holdfast_harness::server_binary());
    outcome(check.args(["--backup-url=off", "--backup-interval=2s", "--print-config"])).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_cluster_is_verified_and_restored_without_its_old_objects() {
    holdfast_only!();
    let site = Site::new();
    let url = format!("--backup-url={}", url(&site));
    let options = options(&site)
        .flag(&url)
        .flag("--backup-interval=200ms")
        .flag("--backup-full-interval=1s");
    let mut cluster = Cluster::start(1, options);
    let backup = |line: &str| {
        outcome(&mut ctl(
            &site.path(""),
            &format!("backup {line} {url} {}", site.backup_key()),
        ))
    };
    let has_all = async || {
        backup("verify")
            .ok()
            .filter(|output| output.matches("Tenant ").count() == 3)
    };
    eventually(3 * PATIENCE, "all tenants have a backup", has_all).await;
    let old = files(&site.path("backups"));
    // A chain is a full backup with the later changes. Once two new chains exist beside an old
    // object's chain, the first of the two is complete.
    let is_renewed = |file: &PathBuf| {
        let chains = file
            .ancestors()
            .nth(2)
            .unwrap()
            .read_dir()
            .unwrap()
            .flatten();
        chains
            .filter(|chain| !old.iter().any(|file| file.starts_with(chain.path())))
            .count()
            >= 2
    };
    let is_full_backup = |file: &&PathBuf| file.iter().any(|part| part == "files");
    let are_renewed = async || {
        let mut full_backups = old.iter().filter(is_full_backup);
        full_backups.all(is_renewed).then_some(())
    };
    eventually(3 * PATIENCE, "all chains are renewed", are_renewed).await;
    eventually(3 * PATIENCE, "the backup is verified", async || {
        let age = cluster
            .metric(0, "holdfast_backup_verified_age_seconds")
            .await;
        age.is_finite().then_some(())
    })
    .await;
    wait_for_status(&cluster, " ago\nPending erasures").await;
    wait_for_status(&cluster, "Backup verified: ").await;

    Importer::begin(&cluster.raw(0)).await.unwrap();
    wait_for_status(&cluster, "backup lacks the keys of an unfinished import").await;
    cluster.terminate(0);
    // The newest backup must not need any old object.
    old.iter()
        .for_each(|file| fs::write(file, "archived").unwrap());
    backup("verify").unwrap();
}
