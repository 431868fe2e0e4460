//! Fills the data directory of a new member from backups.

use super::directory::NewDirectory;
use super::error::{CommandError, failed_at};
use bytes::Bytes;
use holdfast_backup::file::LOST_REVOCATIONS_WARNING;
use holdfast_backup::file::{BackupError, Contents};
use holdfast_config::{Config, Profile};
use holdfast_node::bootstrap;
use holdfast_node::bootstrap::RESTORED_POSITION;
use holdfast_state::{TenantRecord, issuers_without_uid, registry_record_tenant};
use holdfast_storage::backend::{Store, StoreOptions};
use holdfast_storage::level::{LevelError, OLDEST_LEVEL};
use holdfast_storage::snapshot::StoreBuilder;
use holdfast_storage::{Change, Row, TenantId, crc32c};
use std::collections::HashMap;
use std::io::ErrorKind;
use std::panic::resume_unwind;
use std::sync::mpsc::{self, SyncSender};

/// Rows are passed between threads in batches of this size.
const BATCH_BYTES: usize = 1 << 20;
const QUEUED_BATCHES: usize = 16;

/// The contents of the new cluster, apart from the rows.
pub(super) struct RestoredCluster {
    /// In the order of their numbers. The first is `default`.
    pub(super) tenants: Vec<(TenantId, Contents)>,
    /// The state records with their names, limits, CAs and migrations. `default` alone needs none.
    pub(super) registry: Vec<(Bytes, Bytes)>,
    /// Distinguishes restores of the same contents.
    pub(super) id: u64,
}

impl RestoredCluster {
    /// The format level of the backup, which the new cluster keeps.
    fn level(&self) -> u32 {
        let levels = self
            .tenants
            .iter()
            .map(|(_, contents)| contents.origin.level);
        levels.fold(OLDEST_LEVEL, u32::max)
    }

    /// Refuses tenants with which the new cluster would not start.
    fn check_issuers(&self) -> Result<(), CommandError> {
        let records = self.registry.iter().filter_map(|(key, value)| {
            Some((
                registry_record_tenant(key)?,
                TenantRecord::from_bytes(value.clone())?,
            ))
        });
        let records = HashMap::<TenantId, TenantRecord>::from_iter(records);
        let old = self.tenants.iter().flat_map(|(id, contents)| {
            let name = records.get(id).map_or("default", |record| &record.name);
            issuers_without_uid(name, &contents.records.auth)
        });
        Ok(LevelError::check_issuers(old)?)
    }

    /// All state records.
    fn records(&self) -> impl Iterator<Item = (Bytes, Bytes)> {
        let all = self.tenants.iter();
        let all = all.flat_map(|(id, contents)| contents.records.encode(*id));
        all.chain(self.registry.iter().cloned())
            .chain([holdfast_state::level_record(self.level())])
    }
}

/// Takes the rows of the new cluster, in the order of tenants and revisions.
pub(super) struct RowSender {
    batches: SyncSender<Vec<(TenantId, Row)>>,
    batch: Vec<(TenantId, Row)>,
    bytes: usize,
}

impl RowSender {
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
/// succeeds. Returns the text for the operator.
pub(super) fn restore(
    config: &Config,
    directory: &NewDirectory,
    read: impl FnOnce(&mut RowSender) -> Result<RestoredCluster, CommandError> + Send,
) -> Result<String, CommandError> {
    let data_dir = &directory.data_dir;
    let (batches, received) = mpsc::sync_channel(QUEUED_BATCHES);
    let read = move || {
        let mut rows = RowSender {
            batches,
            batch: Vec::new(),
            bytes: 0,
        };
        let restored = read(&mut rows)?;
        // If the receiver has failed, nobody reads this result.
        let _ = rows.batches.send(rows.batch);
        Ok::<_, CommandError>(restored)
    };
    std::thread::scope(|scope| {
        let reading = std::thread::Builder::new().spawn_scoped(scope, read);
        let reading = reading.map_err(|error| failed_at(data_dir.root(), error))?;
        directory.owner.run(data_dir.root(), move || {
            let mut builder = StoreBuilder::begin(
                &data_dir.store_dir(),
                store_options(directory),
                RESTORED_POSITION,
            )?;
            builder.add(received.into_iter().flatten())?;
            let restored = reading
                .join()
                .unwrap_or_else(|panic| resume_unwind(panic))?;
            restored.check_issuers()?;
            builder.finish()?;
            bootstrap_member(config, directory, &restored)
        })
    })
}

fn store_options(directory: &NewDirectory) -> StoreOptions {
    StoreOptions {
        keyring: directory.keyring.clone(),
        ..StoreOptions::default()
    }
}

/// Writes the new cluster's state records and the member's identity, after the rows.
fn bootstrap_member(
    config: &Config,
    directory: &NewDirectory,
    restored: &RestoredCluster,
) -> Result<String, CommandError> {
    let data_dir = &directory.data_dir;
    let (_, contents) = restored.tenants.first().ok_or(CommandError::Usage)?;
    // The restored cluster gets a new ID even if names, URLs and token are unchanged. Its members
    // must not connect to members of the old cluster. Nor must members form a cluster that have
    // different backups, or different profiles, with which they apply commands differently.
    let token = format!(
        "{} restored from {:x} with {} keys and records {:x}, strict: {}, {:x}",
        config.initial_cluster_token,
        contents.origin.cluster_id,
        contents.keys,
        checksum(restored),
        config.profile == Profile::Strict,
        restored.id
    );
    let (identity, founding) = bootstrap::restored(config, config.check_founding_member()?, &token);
    let (store, opened) = Store::open(&data_dir.store_dir(), store_options(directory))?;
    holdfast_state::reset_to_new_cluster(&store, opened.applied, &founding)?;
    // These come last, because the previous step removes alarms.
    let records = restored
        .records()
        .map(|(key, value)| Change::PutMeta(key, value));
    store.stage(opened.applied, records.collect());
    store.persist()?;
    store.checkpoint()?;
    data_dir.raise_level(restored.level())?;
    // Write the identity last: without it, the next start reports an incomplete data directory.
    data_dir.write_identity(&identity)?;

    let what = match restored.tenants.len() {
        1 => format!("revision {}", contents.records.revision),
        count => format!("{count} tenants"),
    };
    let encryption = match directory.keyring {
        Some(_) => "encrypted",
        None => "not encrypted, because --encryption-key was not given",
    };
    let names: Vec<&str> = founding.iter().map(|member| member.name.as_str()).collect();
    Ok(format!(
        "Restored {what} into {}.\n\
         It is for member {} ({:x}) of the new cluster {:x} of {}, with profile {}.\n\
         The directory is {encryption}.\n\
         It has format level {}.\n\
         {LOST_REVOCATIONS_WARNING}\n\
         Start each member with the settings that it was restored with.\n",
        config.data_dir.display(),
        config.name,
        identity.member_id,
        identity.cluster_id,
        names.join(", "),
        identity.profile.as_str(),
        super::level_text(restored.level()),
    ))
}

/// A checksum of the state records: revisions, leases, users and so on. The file's own hash cannot
/// be used, because it differs even between members with the same state.
fn checksum(restored: &RestoredCluster) -> u32 {
    let all = restored.records();
    all.fold(0, |crc, (key, value)| crc32c(crc32c(crc, &key), &value))
}
