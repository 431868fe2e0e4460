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

pub(super) type Files = BTreeMap<PathBuf, Vec<u8>>;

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

    /// The arguments of a command of `holdfastctl` that reads this archive.
    pub(super) fn command(&self, command: &str) -> String {
        format!("{command} {} {}", self.url(), self.key())
    }

    /// The ids of the timelines, in any order.
    pub(super) fn timelines(&self) -> Vec<String> {
        let entries = fs::read_dir(self.0.path("backups/format-3")).unwrap();
        let all = entries.map(|entry| entry.unwrap());
        all.filter(|entry| entry.path().join("stream").is_dir())
            .map(|entry| entry.file_name().into_string().unwrap())
            .collect()
    }

    /// Makes the only member begin new full backups, which later changes need.
    pub(super) fn renew(&self, side: &mut Side) {
        side.cluster.kill(0);
        self.0.rotate_backup_key();
        side.cluster.restart(0);
    }

    /// Damages the full backups of the tenant with this UID, except for the files in `kept`.
    pub(super) fn damage_tenant(&self, uid: &str, kept: &Files) {
        self.damage_directory(uid, kept);
    }

    /// Damages the full backups of the list of tenants, except for the files in `kept`.
    pub(super) fn damage_tenant_list(&self, kept: &Files) {
        self.damage_directory("tenants", kept);
    }

    fn damage_directory(&self, name: &str, kept: &Files) {
        let mut files = self.files();
        files.retain(|path, _| path.iter().any(|part| part == name) && !kept.contains_key(path));
        assert!(!files.is_empty(), "{name} has no file to damage");
        for path in files.keys() {
            fs::write(path, "damaged").unwrap();
        }
    }

    /// All files, with their contents.
    pub(super) fn files(&self) -> Files {
        let (mut files, mut paths) = (BTreeMap::new(), vec![self.0.path("backups")]);
        while let Some(path) = paths.pop() {
            match fs::read_dir(&path) {
                Ok(entries) => paths.extend(entries.map(|entry| entry.unwrap().path())),
                Err(_) => drop(files.insert(path.clone(), fs::read(path).unwrap())),
            }
        }
        files
    }

    /// The flags of a member that writes this archive.
    pub(super) fn flags(&self) -> [String; 4] {
        [
            self.url(),
            self.key(),
            "--backup-interval=500ms".to_owned(),
            format!("--sandbox-writable-paths={}", self.0.path("").display()),
        ]
    }

    pub(super) fn options(&self) -> ClusterOptions {
        let options = ClusterOptions::new().idle_neighbour();
        self.flags().into_iter().fold(options, ClusterOptions::flag)
    }

    /// Waits until the archive has all earlier changes of all tenants.
    pub(super) async fn wait_current(&self, side: &Side) {
        self.wait_current_with(side, "").await;
    }

    /// Like [`Self::wait_current`], with further flags of `backup verify`.
    pub(super) async fn wait_current_with(&self, side: &Side, flags: &str) {
        let started_at = Instant::now();
        let admin = side.admin();
        eventually(3 * PATIENCE, "the backup is up to date", async || {
            admin.put(put("activity", "")).await.ok()?;
            // Verify a time halfway between the start of this wait and now. A fixed time could lie
            // before a tenant's first backup, and would then never be covered.
            let offset = format!("{} seconds", 1 - started_at.elapsed().as_secs() as i64 / 2);
            let second = outcome(Command::new("date").args(["-ud", &offset, "+%FT%TZ"])).unwrap();
            let verify = self.command(&format!("backup verify {flags} --at={}", second.trim()));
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
