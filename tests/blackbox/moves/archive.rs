//! The continuous backup of one side, which a test can make fail.

use super::side::{Side, pair_with};
use holdfast_harness::{
    PATIENCE,
    cluster::{ClusterOptions, Tenant},
    eventually, outcome,
    security::Site,
    wire::put,
};
use std::{collections::BTreeMap, fs, path::PathBuf, process::Command, time::Instant};

#[derive(Default)]
pub(super) struct Archive(Site);

/// A source and a target of one member, each with its archive.
pub(super) async fn backed_up_pair([source, target]: &[Archive; 2]) -> (Side, Side) {
    Box::pin(pair_with(1, source.options(), target.options())).await
}

impl Archive {
    pub(super) fn url(&self) -> String {
        format!("--backup-url=file://{}", self.0.path("backups").display())
    }

    /// The flag for the backup key.
    pub(super) fn key(&self) -> String {
        self.0.backup_key()
    }

    /// The arguments of a subcommand of `holdfastctl backup`.
    pub(super) fn command(&self, subcommand: &str) -> String {
        format!("backup {subcommand} {} {}", self.url(), self.key())
    }

    /// The arguments that restore its tenants into a running cluster.
    pub(super) fn restore_into(&self, target: &Side) -> String {
        self.command(&format!("restore-into {} --source-is-gone --fleet-cert-file=fleet.crt --fleet-key-file=fleet.key --fleet-trusted-ca-file=ca.crt", target.gate.urls.join(",")))
    }

    /// The directory with the manifests of each timeline.
    pub(super) fn manifest_directories(&self) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.0.path("backups")).unwrap();
        let all = entries.map(|entry| entry.unwrap().path().join("manifest"));
        all.filter(|path| path.is_dir()).collect()
    }

    /// The ids of the timelines, in any order.
    pub(super) fn timelines(&self) -> Vec<String> {
        let id = |path: &PathBuf| Some(path.parent()?.file_name()?.to_str()?.to_owned());
        self.manifest_directories().iter().filter_map(id).collect()
    }

    /// All files, with their contents.
    pub(super) fn files(&self) -> BTreeMap<PathBuf, Vec<u8>> {
        let (mut files, mut paths) = (BTreeMap::new(), vec![self.0.path("backups")]);
        while let Some(path) = paths.pop() {
            match fs::read_dir(&path) {
                Ok(entries) => paths.extend(entries.map(|entry| entry.unwrap().path())),
                Err(_) => drop(files.insert(path.clone(), fs::read(path).unwrap())),
            }
        }
        files
    }

    pub(super) fn options(&self) -> ClusterOptions {
        let folder = self.0.path("");
        ClusterOptions::new()
            .idle_neighbour()
            .flag(self.url())
            .flag(self.key())
            .flag("--backup-interval=500ms")
            .flag(format!("--sandbox-writable-paths={}", folder.display()))
    }

    /// Waits until the archive has all earlier changes of all tenants.
    pub(super) async fn wait_current(&self, side: &Side) {
        let started_at = Instant::now();
        let admin = side.admin();
        eventually(3 * PATIENCE, "the backup is up to date", async || {
            // An idle cluster writes few manifests.
            admin.put(put("activity", "")).await.ok()?;
            // Verify a time halfway between the start of this wait and now. A fixed time could lie
            // before a tenant's first backup, and would then never be covered.
            let offset = format!("{} seconds", 1 - started_at.elapsed().as_secs() as i64 / 2);
            let second = outcome(Command::new("date").args(["-ud", &offset, "+%FT%TZ"])).unwrap();
            let verify = self.command(&format!("verify --at={}", second.trim()));
            outcome(&mut side.ctl(Tenant::Default, &verify)).ok()
        })
        .await;
    }

    /// Makes all uploads fail, by a file in the place of the directory.
    pub(super) fn block(&self, side: &mut Side) {
        self.replace(side, |site| {
            fs::create_dir_all(site.path("backups")).unwrap();
            fs::rename(site.path("backups"), site.path("blocked")).unwrap();
            fs::write(site.path("backups"), "").unwrap();
        });
    }

    pub(super) fn unblock(&self, side: &mut Side) {
        self.replace(side, |site| {
            fs::remove_file(site.path("backups")).unwrap();
            fs::rename(site.path("blocked"), site.path("backups")).unwrap();
        });
    }

    /// Runs `change` while the members are paused, because they would create a missing directory.
    fn replace(&self, side: &mut Side, change: fn(&Site)) {
        let running = side.cluster.running();
        running.iter().for_each(|index| side.cluster.pause(*index));
        change(&self.0);
        running.iter().for_each(|index| side.cluster.resume(*index));
    }
}
