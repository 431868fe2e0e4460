//! Creates the data directory of a new member from verified backups.

use super::{CommandError, failed_at};
use crate::boot::FOUNDING_INDEX;
use bytes::Bytes;
use holdfast_backup::{Backup, BackupError, Progress};
use holdfast_bootstrap as bootstrap;
use holdfast_config::{Config, Profile};
use holdfast_storage::backend::{Store, StoreOptions};
use holdfast_storage::datadir::{DataDir, DataDirError, Identity};
use holdfast_storage::disk::RealDisk;
use holdfast_storage::log::{LogOptions, RaftLog};
use holdfast_storage::snapshot::{InstallError, StoreBuilder};
use holdfast_storage::{Change, LogPosition, Row, TenantId, crc32c};
use holdfast_tenant::Member;
use rustix::process::{Gid, Uid};
use rustix::thread::{set_thread_gid, set_thread_groups, set_thread_uid};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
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

/// Why the rows did not get from the backup into the store.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CopyError {
    #[error("cannot read the backup a second time: {0}")]
    Read(#[from] BackupError),
    #[error(transparent)]
    Write(#[from] InstallError),
}

/// The contents of the new cluster.
pub(super) struct Restored {
    /// In the order of their numbers. The first is `default`.
    pub(super) tenants: Vec<(TenantId, Backup)>,
    /// The state records with their names, limits and CAs. `default` alone needs none.
    pub(super) registry: Vec<(Bytes, Bytes)>,
}

impl Restored {
    /// All state records.
    fn records(&self) -> impl Iterator<Item = (Bytes, Bytes)> {
        let all = self.tenants.iter();
        let all = all.flat_map(|(id, backup)| backup.contents.records.encode(*id));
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

/// Returns the text for the operator. After an error, no new directory is left.
pub(super) fn restore(
    config: &Config,
    restored: &Restored,
    progress: &Progress,
) -> Result<String, CommandError> {
    // A member or another restore may have filled the directory during the verification.
    check_target(config)?;
    let (_, default) = restored.tenants.first().ok_or(CommandError::Usage)?;
    let contents = &default.contents;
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
    become_owner(&config.data_dir)?;
    let directories = [Some(&config.data_dir), config.wal_dir.as_ref()].into_iter();
    let new: Vec<_> = directories
        .flatten()
        .filter(|path| is_empty(path))
        .collect();
    let existed: Vec<_> = new.iter().map(|path| path.exists()).collect();
    let opened = DataDir::open(&config.data_dir, config.wal_dir.as_deref());
    let is_in_use = matches!(opened, Err(DataDirError::InUse { .. }));
    let created = opened
        .map_err(CommandError::from)
        .and_then(|data_dir| create(&data_dir, restored, progress, (&identity, &founding)));
    if created.is_err() && !is_in_use {
        for (path, existed) in new.into_iter().zip(existed) {
            clear(path, existed);
        }
    }
    created?;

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

fn create(
    data_dir: &DataDir,
    restored: &Restored,
    progress: &Progress,
    (identity, founding): (&Identity, &[Member]),
) -> Result<(), CommandError> {
    check_log(data_dir.log_dir())?;
    fill_store(&data_dir.store_dir(), restored, progress)?;
    let (store, opened) = Store::open(&data_dir.store_dir(), StoreOptions::default())?;
    holdfast_tenant::found_anew(&store, opened.applied, founding)?;
    // These come last, because the previous step removes alarms.
    let records = restored
        .records()
        .map(|(key, value)| Change::PutMeta(key, value));
    store.stage(opened.applied, records.collect());
    store.persist()?;
    store.checkpoint()?;
    // Write the identity last: without it, the next start reports an incomplete data directory.
    Ok(data_dir.write_identity(identity)?)
}

fn fill_store(directory: &Path, restored: &Restored, progress: &Progress) -> Result<(), CopyError> {
    let mut builder = StoreBuilder::begin(directory, StoreOptions::default(), POSITION)?;
    // Reading continues while a table is synced.
    let (batches, received) = mpsc::sync_channel(QUEUED_BATCHES);
    std::thread::scope(|scope| {
        let reading = scope.spawn(move || read_batches(restored, progress, &batches));
        let mut rows = received.into_iter().flatten();
        let written = rows.try_for_each(|(id, row)| builder.add(id, row));
        drop(rows);
        let read = reading.join().unwrap_or(Err(BackupError::OtherHash));
        written
            .map_err(CopyError::from)
            .and(read.map_err(CopyError::from))
    })?;
    Ok(builder.finish()?)
}

fn read_batches(
    restored: &Restored,
    progress: &Progress,
    batches: &SyncSender<Vec<(TenantId, Row)>>,
) -> Result<(), BackupError> {
    // The receiver ends early only with an error of its own.
    let send = |batch| {
        batches
            .send(batch)
            .map_err(|_| BackupError::Io(ErrorKind::BrokenPipe.into()))
    };
    let (mut batch, mut bytes) = (Vec::new(), 0);
    for (id, backup) in &restored.tenants {
        backup.read_rows(progress, |row| {
            bytes += size_of::<Row>() + row.key.len() + row.value.len();
            batch.push((*id, row));
            if bytes < BATCH_BYTES {
                return Ok(());
            }
            bytes = 0;
            send(std::mem::take(&mut batch))
        })?;
    }
    send(batch)
}

fn is_empty(directory: &Path) -> bool {
    match directory.read_dir() {
        Ok(mut entries) => entries.next().is_none(),
        Err(error) => error.kind() == ErrorKind::NotFound,
    }
}

/// Removes what a failed restore has created. The error of the restore matters more than these.
fn clear(directory: &Path, is_kept: bool) {
    for entry in directory.read_dir().into_iter().flatten().flatten() {
        let path = entry.path();
        let _ = std::fs::remove_dir_all(&path).or_else(|_| std::fs::remove_file(&path));
    }
    if !is_kept {
        let _ = std::fs::remove_dir(directory);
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
    if is_empty(folder) {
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
