//! A backup has the format level of its cluster, and a restore keeps that level.

use super::{
    Release::{self, New, Old},
    assert_fails, ctl, finalize, is_finalized,
};
use holdfast_harness::{
    PATIENCE,
    cluster::{Cluster, ClusterOptions},
    eventually, holdfast_only, outcome,
    security::Site,
    wire::{everything, put},
};
use holdfast_storage::level::{TEST_LEVEL, first_release};
use std::{fs, process::Command, time::Instant};

/// The archive, the snapshots and the backup key of one cluster.
pub(super) struct Backups(Site);

impl Backups {
    pub(super) fn new() -> Backups {
        Backups(Site::new())
    }

    /// The flags of the archive.
    fn archive(&self) -> String {
        format!(
            "--backup-url=file://{} {}",
            self.0.path("archive").display(),
            self.0.backup_key()
        )
    }

    pub(super) fn options(&self) -> ClusterOptions {
        let options = ClusterOptions::new().flag("--backup-interval=200ms");
        self.archive()
            .split(' ')
            .fold(options, ClusterOptions::flag)
    }

    /// Waits until `release` can restore a second that begins after this call, and returns it.
    async fn covered_second(&self, release: Release) -> String {
        let started_at = Instant::now();
        eventually(3 * PATIENCE, "the archive has a new second", async || {
            // Halfway between the start of this wait and now. A fixed second could lie before the
            // first full backups of a new leader, and would then never be covered.
            let offset = format!("{} seconds", 1 - started_at.elapsed().as_secs() as i64 / 2);
            let date = outcome(Command::new("date").args(["-ud", &offset, "+%FT%TZ"])).unwrap();
            let verify = format!("backup verify {} --at={}", self.archive(), date.trim());
            let verified = release
                .run(&verify)
                .inspect_err(|error| eprintln!("{error}"));
            verified.ok().map(|_| date.trim().to_owned())
        })
        .await
    }

    /// Waits until the release that all members run can restore the present state, and returns that
    /// second. The new release must find it, too, and must take no earlier state for the newest.
    pub(super) async fn wait_restorable(&self, release: Release) -> String {
        let second = self.covered_second(release).await;
        self.assert_covers(&second);
        let newest = New
            .run(&format!("backup verify {}", self.archive()))
            .unwrap();
        let until = newest.lines().next().unwrap().rsplit(' ').next().unwrap();
        assert!(*until >= *second, "{newest}");
        second
    }

    pub(super) fn assert_covers(&self, second: &str) {
        let verify = format!("backup verify {} --at={second}", self.archive());
        New.run(&verify).unwrap();
    }

    /// Waits until the archive has the present state, and saves a snapshot. Returns the commands
    /// that restore both.
    pub(super) async fn of(&self, cluster: &Cluster) -> [String; 2] {
        let second = self.covered_second(New).await;
        let file = self.0.path(&second).display().to_string();
        ctl(cluster, &[0], &format!("snapshot save {file}")).unwrap();
        [
            format!("snapshot restore {file} {}", self.0.backup_key()),
            format!("restore cluster {} --at={second}", self.archive()),
        ]
    }
}

/// Replaces the data of a cluster's only member, and leaves it stopped.
pub(super) fn restore(
    release: Release,
    command: &str,
    into: &mut Cluster,
) -> Result<String, String> {
    into.kill(0);
    let (folder, url) = (into.member(0).data_dir(), into.member(0).peer_url());
    if folder.exists() {
        fs::remove_dir_all(folder).unwrap();
    }
    release.run(&format!(
        "{command} --name=m0 --initial-cluster=m0={url} --initial-advertise-peer-urls={url} --data-dir={} {}",
        folder.display(),
        into.encryption_key().unwrap(),
    ))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_keeps_the_level_of_its_backup_and_names_the_release_that_it_needs() {
    holdfast_only!();
    let backups = Backups::new();
    let mut cluster = Cluster::start(1, Old.with(backups.options().idle_neighbour()));
    let mut restored = Cluster::start(1, Old.with(ClusterOptions::new().idle_neighbour()));
    New.roll_out(&mut cluster, &[0]);
    cluster.raw(0).put(put("key", "value")).await.unwrap();
    let keys = cluster.raw(0).range(everything()).await.unwrap().kvs;
    let before = backups.of(&cluster).await;
    for command in &before {
        restore(Old, command, &mut restored).unwrap();
        New.roll_out(&mut restored, &[0]);
        assert!(!is_finalized(&restored, 0).await, "{command}");
    }

    finalize(&cluster, 0).await;
    let needed = format!("Holdfast {} or later", first_release(TEST_LEVEL));
    let after = backups.of(&cluster).await;
    let verified = |restore: &str| {
        New.run(&restore.replace("restore cluster", "backup verify"))
            .unwrap()
    };
    assert!(verified(&after[1]).contains(&needed) && !verified(&before[1]).contains(&needed));
    for command in &after {
        assert_fails(restore(Old, command, &mut restored), &needed);
    }
    for command in &after {
        let output = restore(New, command, &mut restored).unwrap();
        assert!(output.contains(&needed), "{output}");
        Old.install(&mut restored);
        assert!(
            restored
                .try_restart(0)
                .unwrap_err()
                .logged("use a newer program")
        );
        New.roll_out(&mut restored, &[0]);
        assert!(is_finalized(&restored, 0).await, "{command}");
    }

    // This is the way back after a finalization.
    for command in &before {
        restore(New, command, &mut restored).unwrap();
        Old.roll_out(&mut restored, &[0]);
        assert_eq!(restored.raw(0).range(everything()).await.unwrap().kvs, keys);
    }
}
