//! Creates the data directory of a new member from backups.

use super::{CommandError, failed_at};
use crate::boot::FOUNDING_INDEX;
use bytes::Bytes;
use holdfast_backup::{BackupError, Contents};
use holdfast_bootstrap as bootstrap;
use holdfast_config::{Config, Profile};
use holdfast_storage::backend::{Store, StoreOptions};
use holdfast_storage::datadir::{DataDir, DataDirError};
use holdfast_storage::disk::RealDisk;
use holdfast_storage::log::{LogOptions, RaftLog};
use holdfast_storage::snapshot::StoreBuilder;
use holdfast_storage::{Change, LogPosition, Row, TenantId, crc32c};
use rustix::process::{Gid, Uid};
use rustix::thread::{set_thread_gid, set_thread_groups, set_thread_uid};
use std::collections::HashSet;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, SyncSender};

/// The new cluster's log begins behind it, so that members who join later get a snapshot. A store
/// with a lower index would count as the remains of a first start, which need no identity.
const POSITION: LogPosition = LogPosition {
    index: FOUNDING_INDEX + 1,
    term: 1,
};

/// Rows are passed between threads in batches of this size.
const BATCH_BYTES: usize = 1 << 20;
const QUEUED_BATCHES: usize = 16;

/// The contents of the new cluster, apart from the rows.
pub(super) struct Restored {
    /// In the order of their numbers. The first is `default`.
    pub(super) tenants: Vec<(TenantId, Contents)>,
    /// The state records with their names, limits and CAs. `default` alone needs none.
    pub(super) registry: Vec<(Bytes, Bytes)>,
}

impl Restored {
    /// All state records.
    fn records(&self) -> impl Iterator<Item = (Bytes, Bytes)> {
        let all = self.tenants.iter();
        let all = all.flat_map(|(id, contents)| contents.records.encode(*id));
        all.chain(self.registry.iter().cloned())
    }
}

/// Checks what does not depend on the backup, whose verification takes long.
pub(super) fn check_target(config: &Config) -> Result<(), CommandError> {
    if DataDir::is_founded(&config.data_dir) {
        return Err(CommandError::Founded {
            path: config.data_dir.clone(),
        });
    }
    config.check_founding_member()?;
    Ok(())
}

/// Takes the rows of the new cluster, in the order of tenants and revisions.
pub(super) struct Rows {
    batches: SyncSender<Vec<(TenantId, Row)>>,
    batch: Vec<(TenantId, Row)>,
    bytes: usize,
}

impl Rows {
    pub(super) fn add(&mut self, tenant: TenantId, row: Row) -> Result<(), BackupError> {
        self.bytes += size_of::<Row>() + row.key.len() + row.value.len();
        self.batch.push((tenant, row));
        if self.bytes < BATCH_BYTES {
            return Ok(());
        }
        self.bytes = 0;
        // The receiver ends early only with an error of its own.
        let sent = self.batches.send(std::mem::take(&mut self.batch));
        sent.map_err(|_| BackupError::Io(ErrorKind::BrokenPipe.into()))
    }
}

/// Writes the rows while `read` runs on another thread; they become the store's contents only if it
/// succeeds. Returns the text for the operator. After an error, nothing new is left.
pub(super) fn restore(
    config: &Config,
    read: impl FnOnce(&mut Rows) -> Result<Restored, CommandError> + Send,
) -> Result<String, CommandError> {
    let (batches, received) = mpsc::sync_channel(QUEUED_BATCHES);
    std::thread::scope(|scope| {
        // Started before `become_owner`, because the backup may be readable only by root.
        let reading = scope.spawn(move || {
            let mut rows = Rows {
                batches,
                batch: Vec::new(),
                bytes: 0,
            };
            let restored = read(&mut rows)?;
            // If the receiver has failed, nobody reads this result.
            let _ = rows.batches.send(rows.batch);
            Ok(restored)
        });
        let read = || reading.join().unwrap_or_else(|panic| resume_unwind(panic));
        let mut batches = received.into_iter().peekable();
        if batches.peek().is_none() {
            // Only an error ends the thread without a batch.
            return read().map(|_| String::new());
        }
        in_new_directory(config, |data_dir| {
            check_log(data_dir.log_dir())?;
            let mut builder =
                StoreBuilder::begin(&data_dir.store_dir(), StoreOptions::default(), POSITION)?;
            builder.add(batches.flatten())?;
            let restored = read()?;
            builder.finish()?;
            found(config, data_dir, &restored)
        })
    })
}

/// Opens the data directory for `fill`, and removes what was added to it if that fails.
fn in_new_directory(
    config: &Config,
    fill: impl FnOnce(&DataDir) -> Result<String, CommandError>,
) -> Result<String, CommandError> {
    // A member or another restore may have filled the directory since the first check.
    check_target(config)?;
    become_owner(&config.data_dir)?;
    let directories = [config.wal_dir.as_ref(), Some(&config.data_dir)].into_iter();
    let before: Vec<_> = directories.flatten().map(|d| Before::of(d)).collect();
    let opened = DataDir::open(&config.data_dir, config.wal_dir.as_deref());
    let is_in_use = matches!(opened, Err(DataDirError::InUse { .. }));
    let filled = (opened.map_err(CommandError::from)).and_then(|data_dir| fill(&data_dir));
    if filled.is_err() && !is_in_use {
        before.into_iter().for_each(Before::remove_additions);
    }
    filled
}

/// Adds everything but the rows.
fn found(config: &Config, data_dir: &DataDir, restored: &Restored) -> Result<String, CommandError> {
    let (_, contents) = restored.tenants.first().ok_or(CommandError::Usage)?;
    // The restored cluster gets a new ID even if names, URLs and token are unchanged. Its members
    // must not connect to members of the old cluster. Nor must members form a cluster that have
    // different backups, or different profiles, with which they apply commands differently.
    let token = format!(
        "{} restored from {:x} with {} keys and records {:x}, strict: {}",
        config.initial_cluster_token,
        contents.cluster_id,
        contents.keys,
        checksum(restored),
        config.profile == Profile::Strict
    );
    let (identity, founding) = bootstrap::restored(config, config.check_founding_member()?, &token);
    let (store, opened) = Store::open(&data_dir.store_dir(), StoreOptions::default())?;
    holdfast_tenant::found_anew(&store, opened.applied, &founding)?;
    // These come last, because the previous step removes alarms.
    let records = restored
        .records()
        .map(|(key, value)| Change::PutMeta(key, value));
    store.stage(opened.applied, records.collect());
    store.persist()?;
    store.checkpoint()?;
    // Write the identity last: without it, the next start reports an incomplete data directory.
    data_dir.write_identity(&identity)?;

    let what = match restored.tenants.len() {
        1 => format!("revision {}", contents.records.revision),
        count => format!("{count} tenants"),
    };
    let names: Vec<&str> = founding.iter().map(|member| member.name.as_str()).collect();
    Ok(format!(
        "Restored {what} into {}.\n\
         It is for member {} ({:x}) of the new cluster {:x} of {}, with profile {}.\n\
         Start each member with the flags that it was restored with.\n",
        config.data_dir.display(),
        config.name,
        identity.member_id,
        identity.cluster_id,
        names.join(", "),
        identity.profile.as_str(),
    ))
}

/// Of revision, leases, users and the like. The file's own hash also differs between members of
/// one cluster with the same state.
fn checksum(restored: &Restored) -> u32 {
    let all = restored.records();
    all.fold(0, |crc, (key, value)| crc32c(crc32c(crc, &key), &value))
}

/// A directory before the restore.
struct Before<'a> {
    directory: &'a Path,
    /// The directory and its parents, as far as they did not exist.
    missing: Vec<&'a Path>,
    /// `None` if they are unknown.
    entries: Option<HashSet<PathBuf>>,
}

impl<'a> Before<'a> {
    fn of(directory: &'a Path) -> Before<'a> {
        let is_missing = |path: &&Path| path.try_exists().is_ok_and(|exists| !exists);
        Before {
            directory,
            missing: directory.ancestors().take_while(is_missing).collect(),
            entries: entries(directory),
        }
    }

    /// The error of the restore matters more than those that occur here.
    fn remove_additions(self) {
        if let (Some(before), Some(now)) = (self.entries, entries(self.directory)) {
            for path in now.difference(&before) {
                let _ = std::fs::remove_dir_all(path).or_else(|_| std::fs::remove_file(path));
            }
        }
        for directory in self.missing {
            let _ = std::fs::remove_dir(directory);
        }
    }
}

/// `None` if the directory exists, but cannot be read.
fn entries(directory: &Path) -> Option<HashSet<PathBuf>> {
    match directory.read_dir() {
        Ok(all) => all.map(|entry| Some(entry.ok()?.path())).collect(),
        Err(error) => (error.kind() == ErrorKind::NotFound).then(HashSet::new),
    }
}

/// When root restores, the files must belong to the owner of the data directory, so that the
/// server's user can write to them.
fn become_owner(folder: &Path) -> Result<(), CommandError> {
    let (Ok(found), true) = (folder.metadata(), rustix::process::geteuid().is_root()) else {
        return Ok(());
    };
    if found.uid() == 0 {
        return Ok(());
    }
    let (user, group) = (Uid::from_raw(found.uid()), Gid::from_raw(found.gid()));
    // This changes the current thread; threads that it starts inherit the IDs.
    set_thread_groups(&[])
        .and_then(|()| set_thread_gid(group))
        .and_then(|()| set_thread_uid(user))
        .map_err(|error| failed_at(folder, std::io::Error::from(error)))
}

/// Lets the owner of the data directory read temporary files, since root becomes that user.
pub(super) fn share_with_owner(
    folder: &Path,
    files: &[impl AsRef<Path>],
) -> Result<(), CommandError> {
    let (Ok(found), true) = (folder.metadata(), rustix::process::geteuid().is_root()) else {
        return Ok(());
    };
    let share = |file| std::os::unix::fs::lchown(file, Some(found.uid()), None);
    files
        .iter()
        .try_for_each(share)
        .map_err(|error| failed_at(folder, error))
}

/// Rejects a folder that contains an old raft log: its entries belong to another cluster and would
/// be applied to the restored store. An empty log of a failed start is allowed.
fn check_log(folder: &Path) -> Result<(), CommandError> {
    if entries(folder).is_some_and(|entries| entries.is_empty()) {
        return Ok(());
    }
    let disk = RealDisk::open(folder).map_err(|error| failed_at(folder, error))?;
    let (log, _) = RaftLog::open(disk, LogOptions::default())?;
    if log.last_index() > 0 || log.hard_state().term > 0 {
        return Err(CommandError::OldLog {
            path: folder.to_owned(),
        });
    }
    Ok(())
}
