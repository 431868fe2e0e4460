//! What release 0.2.0 has written at format level 1, which this build does not read. A cluster of
//! that release stays at level 1 until its last initial member has started.

use super::{
    Release::{New, Old},
    assert_fails,
    backups::restore,
    ctl,
    finalization::change_times,
    wait_connected,
};
use holdfast_harness::{
    PATIENCE,
    access::{merging, trusting},
    cluster::{Cluster, ClusterOptions},
    eventually, holdfast_only,
    security::{Site, provider::Provider},
    wire::{get, put},
};

const LEVEL_1: &str = "has format level 1";
const OLD_ISSUER: &str = r#"issuer "corp" of tenant "default""#;

fn old_options(site: &Site) -> ClusterOptions {
    Old.with(ClusterOptions::platform().flag(site.backup_key()))
}

/// Saves a snapshot, and returns the command that restores it.
fn save(cluster: &Cluster, site: &Site, name: &str) -> String {
    let file = site.path(name).display().to_string();
    ctl(cluster, &[0], &format!("snapshot save {file}")).unwrap();
    format!("snapshot restore {file} {}", site.backup_key())
}

/// Starts a stopped member with this build, which must refuse, and name the way out.
fn assert_start_is_refused(cluster: &mut Cluster, index: usize, reason: &str) {
    New.install(cluster);
    let exit = cluster.try_restart(index).unwrap_err();
    // The log has the reason as JSON.
    let reason = reason.replace('"', r#"\""#);
    assert!(
        exit.failed() && exit.logged(&reason) && exit.logged("Holdfast 0.2.0 first"),
        "{exit:#?}"
    );
    Old.install(cluster);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long suite upgrade"]
async fn a_directory_snapshot_and_cluster_of_level_1_are_refused_until_the_finalization() {
    holdfast_only!();
    let site = Site::new();
    let mut cluster = Cluster::start(3, old_options(&site).missing(1));
    cluster.admin(0).put(put("key", "value")).await.unwrap();
    let command = save(&cluster, &site, "level-1.db");
    cluster.terminate(0);
    let before = change_times(cluster.member(0).data_dir());
    assert_start_is_refused(&mut cluster, 0, LEVEL_1);
    assert_eq!(change_times(cluster.member(0).data_dir()), before);

    let mut restored = Cluster::start(1, old_options(&site));
    assert_fails(restore(New, &command, &mut restored), LEVEL_1);
    restore(Old, &command, &mut restored).unwrap();
    restored.restart(0);
    let (joiner, _) = restored.add_unstarted(false).await;
    assert_start_is_refused(&mut restored, joiner, LEVEL_1);

    // The way out that the errors name.
    restored.restart(joiner);
    super::finalize(&restored, 0).await;
    let command = save(&restored, &site, "level-2.db");
    restore(New, &command, &mut cluster).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long suite upgrade"]
async fn an_issuer_of_level_1_is_refused_until_it_requires_the_uid() {
    holdfast_only!();
    let (provider, site) = (Provider::start().await, Site::new());
    let options = old_options(&site).missing(1);
    let options = (provider.flags().into_iter()).fold(options, ClusterOptions::flag);
    let mut cluster = Cluster::start(3, options);
    let mut spec = trusting("corp", &provider.add("corp"));
    let admin = cluster.admin(1);
    admin.access_apply(merging(spec.clone())).await.unwrap();
    admin.put(put("key", "value")).await.unwrap();
    // A member with an empty directory learns of the issuer from the others.
    assert_start_is_refused(&mut cluster, 2, OLD_ISSUER);
    cluster.restart(2);
    wait_connected(&cluster, 0).await;
    for index in [0, 1] {
        let log = cluster.member(index).log();
        let is_converted = async || log.contains("converted the store's catalog").then_some(());
        eventually(PATIENCE, "the catalog of level 2", is_converted).await;
    }

    let command = save(&cluster, &site, "old-issuer.db");
    let mut restored = Cluster::start(1, old_options(&site));
    assert_fails(restore(New, &command, &mut restored), OLD_ISSUER);
    assert_fails(
        New.run(&command.replacen("restore", "verify", 1)),
        OLD_ISSUER,
    );
    cluster.terminate(0);
    assert_start_is_refused(&mut cluster, 0, OLD_ISSUER);

    cluster.restart(0);
    spec.issuers[0].require_uid = Some(true);
    cluster.admin(0).access_apply(merging(spec)).await.unwrap();
    // After a kill, the store still has the old issuer, and only the log has the change.
    New.roll_out(&mut cluster, &[0]);
    // This build has applied the entries of level 1 on m2, and the previous release on the others.
    let export = |index| ctl(&cluster, &[index], "access export").unwrap();
    assert_eq!([export(0), export(1)], [export(2), export(2)]);
    assert_eq!(cluster.admin(0).range(get("key")).await.unwrap().count, 1);
    cluster.same_hash().await;
}
