//! Fills the data directory of a new member from backups.

use super::directory::NewDirectory;
use crate::restore::{Error, failed_at, found::Found};
use bytes::Bytes;
use holdfast_config::{Config, Profile};
use holdfast_node::bootstrap::{self, RESTORED_POSITION};
use holdfast_state::{ServingState, TenantImage, staging_id};
use holdfast_storage::backend::{Store, StoreOptions};
use holdfast_storage::snapshot::StoreBuilder;
use holdfast_storage::{Change, Row, TenantId, crc32c};
use std::io::{self, ErrorKind};
use std::panic::resume_unwind;
use std::sync::mpsc::{self, SyncSender};

/// Rows are passed between threads in batches of this size.
const BATCH_BYTES: usize = 1 << 20;
const QUEUED_BATCHES: usize = 16;

/// The contents of the new cluster, apart from the rows.
pub(super) struct RestoredCluster<'a> {
    /// Its tenants. The first is `default`.
    pub(super) found: &'a Found,
    /// All state records.
    pub(super) records: Vec<(Bytes, Bytes)>,
    /// Distinguishes restores of the same contents.
    pub(super) id: String,
}

/// Sends the rows of all tenants, in the order of tenants and revisions.
fn send_rows(
    tenants: &[TenantImage],
    batches: &SyncSender<Vec<(TenantId, Row)>>,
) -> io::Result<()> {
    // The receiver ends early only with an error of its own.
    let send = |batch| {
        batches
            .send(batch)
            .map_err(|_| ErrorKind::BrokenPipe.into())
    };
    let (mut batch, mut bytes) = (Vec::new(), 0);
    let mut add = |owner, row: Row| {
        bytes += size_of::<Row>() + row.key.len() + row.value.len();
        batch.push((owner, row));
        if bytes < BATCH_BYTES {
            return Ok(());
        }
        bytes = 0;
        send(std::mem::take(&mut batch))
    };
    for tenant in tenants {
        tenant.rows().read(&mut |row| add(tenant.id, row))?;
        if tenant.serving() == ServingState::RollingBack {
            let owner = staging_id(tenant.id);
            (tenant.rows()).read_rollback_parts(&mut |row| add(owner, row))?;
        }
    }
    send(batch)
}

/// Writes the rows while another thread reads them; they become the store's contents only if that
/// succeeds. Returns the text for the operator.
pub(super) fn restore(
    config: &Config,
    directory: &NewDirectory,
    restored: &RestoredCluster<'_>,
) -> Result<String, Error> {
    let data_dir = &directory.data_dir;
    let (batches, received) = mpsc::sync_channel(QUEUED_BATCHES);
    let read = move || send_rows(&restored.found.tenants, &batches);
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
            reading
                .join()
                .unwrap_or_else(|panic| resume_unwind(panic))?;
            builder.finish()?;
            bootstrap_member(config, directory, restored)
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
    restored: &RestoredCluster<'_>,
) -> Result<String, Error> {
    let data_dir = &directory.data_dir;
    let RestoredCluster { found, records, id } = restored;
    let default = found.tenants.first().ok_or("there is no tenant")?;
    // The restored cluster gets a new ID even if names, URLs and token are unchanged. Its members
    // must not connect to members of the old cluster. Nor must members form a cluster that have
    // different backups, or different profiles, with which they apply commands differently.
    let token = format!(
        "{} restored from {:x} with {} keys and records {:x}, strict: {}, {id}",
        config.initial_cluster_token,
        default.origin.cluster_id,
        default.counts.keys,
        checksum(records),
        config.profile == Profile::Strict,
    );
    let (identity, founding) = bootstrap::restored(config, config.check_founding_member()?, &token);
    let (store, opened) = Store::open(&data_dir.store_dir(), store_options(directory))?;
    holdfast_state::reset_to_new_cluster(&store, opened.applied, &founding)?;
    // These come last, because the previous step removes alarms.
    let records = records
        .iter()
        .cloned()
        .map(|(key, value)| Change::PutMeta(key, value));
    store.stage(opened.applied, records.collect());
    store.persist()?;
    store.checkpoint()?;
    data_dir.raise_level(found.level())?;
    // Write the identity last: without it, the next start reports an incomplete data directory.
    data_dir.write_identity(&identity)?;

    let what = match found.tenants.len() {
        1 => format!("revision {}", default.records.revision),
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
         Start each member with the settings that it was restored with.\n",
        config.data_dir.display(),
        config.name,
        identity.member_id,
        identity.cluster_id,
        names.join(", "),
        identity.profile.as_str(),
    ))
}

/// A checksum of the state records: revisions, leases, users and so on. The file's own hash cannot
/// be used, because it differs even between members with the same state.
pub(super) fn checksum(records: &[(Bytes, Bytes)]) -> u32 {
    let all = records.iter();
    all.fold(0, |crc, (key, value)| crc32c(crc32c(crc, key), value))
}
