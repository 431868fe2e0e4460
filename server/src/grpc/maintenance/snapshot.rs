//! The Snapshot stream: the tenant as an etcd database (docs/internals/formats.md, "Backups"),
//! followed by its SHA-256 hash. The snapshot of `default` also has all other tenants, encrypted.
//!
//! A blocking thread reads the store twice: first to compute the layout and length, and then to
//! write the snapshot, which is sent meanwhile. If the client is slow, the rest spills to an
//! unlinked temporary file, so that no view of the store stays open for long.

use crate::calls::connection::Connection;
use crate::calls::file_stream::{self, FileStreamSender, QUEUED_MESSAGES};
use crate::calls::stream::{ResponseStream, StreamGuard};
use crate::calls::tasks::off_runtime;
use crate::grpc::requirements::check_duty;
use aws_lc_rs::digest;
use bytes::Bytes;
use holdfast_auth::Duty;
use holdfast_backup::file::encryption::KeySet;
use holdfast_backup::file::{ExportError, Layout, ReadAt, SpareFile, TemporaryFile};
use holdfast_config::Profile;
use holdfast_login::Identified;
use holdfast_node::version;
use holdfast_proto::{ALLOW_STALE_HEADER, EXCLUDE_DAMAGED_HEADER, etcdserverpb as pb};
use holdfast_runtime::shares::Resource;
use holdfast_runtime::threads::CpuYielder;
use holdfast_state::Tenant;
use holdfast_storage::TenantId;
use holdfast_storage::disk::is_disk_full;
use std::io::{self, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, oneshot};
use tonic::Status;
use tonic::metadata::MetadataMap;

/// Pieces of some 256 KiB that wait between the writing thread and the stream.
const QUEUED_PIECES: usize = 16;
/// In total, the writing thread waits for the client this many times as long as its first pass
/// took: 8 s after a pass of 2 s.
const CLIENT_WAIT_FACTOR: u32 = 4;
const CLIENT_WAIT_MAX: Duration = Duration::from_secs(30);
const CLIENT_POLL_INTERVAL: Duration = Duration::from_micros(500);
/// How long a snapshot waits for a quorum: less than the default timeout of a client's command.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(4);
/// How long a snapshot waits for queued commands. Admission keeps a backlog far shorter, so that
/// no tenant can prevent the backup of all.
const BACKLOG_TIMEOUT: Duration = Duration::from_secs(600);
/// How often the wait for a backlog checks for a quarantine, in which no command is applied.
const QUARANTINE_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Bytes that are hashed between two chances to yield the CPU. That takes about as long as writing
/// a row.
const HASH_STEP_BYTES: usize = 2 << 10;
/// Bytes in one message, as in etcd.
const CHUNK_BYTES: usize = 32 << 10;

/// Why the snapshot of a platform is refused, with the remedies.
pub(crate) const NO_BACKUP_KEY: &str = "a snapshot of default must contain the other tenants, but this member has no key to encrypt them. \
    Give all members the same --backup-key-file (`openssl rand -hex 32`), or --snapshot-default-only to leave those tenants out";

/// Waits for the writes and revocations that other members have acknowledged, which even the leader
/// may not have applied. Returns whether this member has them all.
pub(super) async fn catch_up(connection: &Connection, allows_stale: bool) -> bool {
    let raft = &connection.node().raft;
    if allows_stale && raft.status.leader() == 0 {
        return false;
    }
    raft.status.leads_alone()
        || matches!(
            tokio::time::timeout(CATCH_UP_TIMEOUT, raft.linearizable()).await,
            Ok(Ok(()))
        )
}

/// Whether a member without a majority may save what it has. In etcd it always does.
pub(super) fn allows_stale(connection: &Connection, metadata: &MetadataMap) -> bool {
    connection.node().identity.profile == Profile::Etcd || metadata.contains_key(ALLOW_STALE_HEADER)
}

/// Decides about the snapshot of a member that could not [`catch_up`].
pub(super) fn check_stale(allows_stale: bool) -> Result<(), Status> {
    if !allows_stale {
        return Err(Status::unavailable(
            "etcdserver: snapshot: this member cannot confirm with a majority that it has all writes; try another member, \
             or save its own state with `holdfastctl snapshot save --allow-stale`",
        ));
    }
    tracing::warn!("cannot catch up with the cluster; a snapshot may lack the latest writes");
    Ok(())
}

/// Streams a snapshot. A blocking thread waits for the client for at most [`CLIENT_WAIT_MAX`].
pub(crate) fn stream(
    connection: Arc<Connection>,
    identity: Arc<Identified>,
    metadata: &MetadataMap,
    guard: StreamGuard,
) -> ResponseStream<pb::SnapshotResponse> {
    let names = metadata
        .get(EXCLUDE_DAMAGED_HEADER)
        .and_then(|names| names.to_str().ok());
    let excludable = names.unwrap_or_default().to_owned();
    let handler = move |mut sender| async move {
        let sent = send(&connection, &identity, &excludable, &mut sender).await;
        if let Err(status) = &sent {
            tracing::error!(error = status.message(), "cannot send a snapshot");
        }
        sent.map(|()| sender)
    };
    file_stream::start(guard, Resource::Snapshots, "snapshot", handler)
}

fn io_error_status(error: io::Error) -> Status {
    let text = format!("etcdserver: snapshot: {error}");
    match is_disk_full(&error) {
        true => Status::resource_exhausted(text),
        false => Status::internal(text),
    }
}

/// Starts the writing thread, and sends the snapshot. `excludable` has the comma-separated names of
/// the tenants that may be left out if they are damaged.
async fn send(
    connection: &Arc<Connection>,
    identity: &Identified,
    excludable: &str,
    sender: &mut FileStreamSender<pb::SnapshotResponse>,
) -> Result<(), Status> {
    let started_at = Instant::now();
    let node = connection.node();
    let has_others = node.state.tenants.registry().iter().len() > 1;
    if connection.tenant.id == TenantId::DEFAULT && has_others && node.config.lacks_backup_key() {
        return Err(Status::failed_precondition(format!(
            "etcdserver: {NO_BACKUP_KEY}"
        )));
    }
    let (tenants, excluded) = select_tenants(connection, excludable)?;
    wait_until_applied(connection, &tenants).await?;
    let (pool_slot, writer) = (sender.pool_slot.clone(), connection.clone());
    let ((layout_sender, layout), (pieces, mut received)) =
        (oneshot::channel(), mpsc::channel(QUEUED_PIECES));
    let writing = tokio::task::spawn_blocking(move || {
        // Held to the end, even if the client cancels its call.
        let _pool_slot = pool_slot;
        write(&writer, &excluded, layout_sender, pieces)
    });
    // If no layout arrives, the thread has failed, and returns the reason below.
    let (index, length) = layout.await.unwrap_or_default();
    let mut chunks = ChunkSender {
        sender,
        remaining: length,
    };
    while let Some(piece) = received.recv().await {
        check_duty(connection, identity, Duty::Backup)?;
        chunks.send(piece).await?;
    }
    let written = writing.await.unwrap_or_else(|error| Err(error.into()));
    let (mut spill_file, hash) = written.map_err(io_error_status)?;
    // What is still missing has spilled to the file, because the client was too slow.
    let spilled_bytes = chunks.remaining;
    while chunks.remaining > 0 {
        let offset = spilled_bytes - chunks.remaining;
        let mut piece =
            vec![0; chunks.remaining.min((QUEUED_MESSAGES * CHUNK_BYTES) as u64) as usize];
        let pool_slot = chunks.sender.pool_slot.clone();
        let read = move || {
            let _pool_slot = pool_slot;
            spill_file
                .fill(&mut piece, offset)
                .map(|()| (spill_file, piece))
        };
        (spill_file, piece) = off_runtime(read).await?.map_err(io_error_status)?;
        check_duty(connection, identity, Duty::Backup)?;
        chunks.send(piece.into()).await?;
    }
    chunks.send(hash).await?;
    node.store.metrics.record_snapshot(started_at.elapsed());
    tracing::info!(index, bytes = length, "sent database snapshot");
    Ok(())
}

/// The tenants whose data the snapshot has, and those that it leaves out at the client's request.
fn select_tenants(
    connection: &Connection,
    excludable: &str,
) -> Result<(Vec<Arc<Tenant>>, Vec<TenantId>), Status> {
    let all = &connection.node().state.tenants;
    let mut tenants = vec![connection.tenant.clone()];
    if has_all_tenants(connection) {
        tenants = all.all();
        let registry = all.registry();
        tenants.retain(|it| {
            registry
                .get(it.id)
                .is_some_and(|record| !record.is_elsewhere())
        });
    }
    // Leave out only other tenants that the client has named and that are really damaged.
    let excluded = tenants.extract_if(.., |it| {
        it.id != connection.tenant.id
            && excludable.split(',').any(|name| *name == *it.name())
            && (it.quarantine.is_active() || all.store().view().is_quarantined(it.id))
    });
    let excluded: Vec<_> = excluded.map(|tenant| tenant.id).collect();
    tenants.iter().try_for_each(|it| check_quarantine(it))?;
    Ok((tenants, excluded))
}

/// Whether a snapshot for this client includes the other tenants.
pub(super) fn has_all_tenants(connection: &Connection) -> bool {
    connection.tenant.id == TenantId::DEFAULT && !connection.node().config.snapshot_default_only
}

fn check_quarantine(tenant: &Tenant) -> Result<(), Status> {
    if !tenant.quarantine.is_active() {
        return Ok(());
    }
    let name = tenant.name();
    Err(Status::unavailable(format!(
        "etcdserver: snapshot: tenant {name} is in quarantine on this member; try another member, \
         or save the other tenants with `holdfastctl snapshot save --exclude-damaged={name}`"
    )))
}

/// Waits for the commands that are queued now, which another member may have acknowledged.
async fn wait_until_applied(
    connection: &Connection,
    tenants: &[Arc<Tenant>],
) -> Result<(), Status> {
    let state = &connection.node().state;
    let waits: Vec<_> = tenants
        .iter()
        .filter(|tenant| tenant.lag.oldest_index().is_some())
        .filter_map(|tenant| Some((tenant, state.backlogs.when_applied(tenant)?)))
        .collect();
    let deadline = Instant::now() + BACKLOG_TIMEOUT;
    for (tenant, applied) in waits {
        let mut applied = std::pin::pin!(applied);
        while tokio::time::timeout(QUARANTINE_POLL_INTERVAL, &mut applied)
            .await
            .is_err()
        {
            check_quarantine(tenant)?;
            if Instant::now() >= deadline {
                let name = tenant.name();
                return Err(Status::unavailable(format!(
                    "etcdserver: snapshot: this member has not applied all writes of tenant {name}; try another member"
                )));
            }
        }
        check_quarantine(tenant)?;
    }
    Ok(())
}

/// Splits the pieces of a snapshot into messages for the client.
struct ChunkSender<'a> {
    sender: &'a mut FileStreamSender<pb::SnapshotResponse>,
    /// Bytes of the snapshot that are not sent yet.
    remaining: u64,
}

impl ChunkSender<'_> {
    async fn send(&mut self, mut piece: Bytes) -> Result<(), Status> {
        while !piece.is_empty() {
            let blob = piece.split_to(piece.len().min(CHUNK_BYTES));
            // The final hash is not part of the length, so this saturates at 0.
            self.remaining = self.remaining.saturating_sub(blob.len() as u64);
            let message = pb::SnapshotResponse {
                header: None,
                remaining_bytes: self.remaining,
                blob,
                version: version::STORAGE.to_owned(),
            };
            self.sender.send(message).await?;
        }
        Ok(())
    }
}

/// Sends the snapshot's index in the log and its length, and then its pieces. Returns the file with
/// those that the client did not take in time, and the hash.
fn write(
    connection: &Connection,
    excluded: &[TenantId],
    layout_sender: oneshot::Sender<(u64, u64)>,
    pieces: mpsc::Sender<Bytes>,
) -> io::Result<(TemporaryFile, Bytes)> {
    let failed = |error| match error {
        ExportError::Io(error) => error,
        error => io::Error::other(error),
    };
    let (node, started_at) = (connection.node(), Instant::now());
    let spill_file = SpareFile::create(&node.store.snap_dir, connection.tenant.size_bytes())?;
    let (id, config) = (connection.tenant.id, &node.config);
    let has_all = id == TenantId::DEFAULT && !config.snapshot_default_only;
    let keys = node.backup_keys.as_ref().filter(|_| has_all);
    let keys = keys
        .map(KeySet::reread)
        .transpose()
        .map_err(io::Error::other)?;
    let view = node.state.tenants.store().view();
    let layout =
        Layout::of(&view, id, node.identity.cluster, keys.as_ref(), excluded).map_err(failed)?;
    // If the client has disconnected, the write of the first piece fails.
    let _ = layout_sender.send((view.position().index, layout.bytes));
    let mut out = SpillingWriter {
        pieces,
        wait_budget: Some((started_at.elapsed() * CLIENT_WAIT_FACTOR).min(CLIENT_WAIT_MAX)),
        spill_file,
        hash: digest::Context::new(&digest::SHA256),
        yielder: CpuYielder::default(),
    };
    layout.write(&mut out).map_err(failed)?;
    Ok((
        out.spill_file.into_file(),
        Bytes::copy_from_slice(out.hash.finish().as_ref()),
    ))
}

/// Passes bytes to the stream, and to a file once the client has been too slow.
struct SpillingWriter<'a> {
    pieces: mpsc::Sender<Bytes>,
    /// How much longer the writer may wait for the client. `None` once it spills to the file.
    wait_budget: Option<Duration>,
    spill_file: SpareFile<'a>,
    hash: digest::Context,
    yielder: CpuYielder,
}

impl Write for SpillingWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.pieces.is_closed() {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        for step in bytes.chunks(HASH_STEP_BYTES) {
            self.hash.update(step);
            self.yielder.tick();
        }
        while let Some(wait_budget) = self.wait_budget {
            if let Ok(room) = self.pieces.try_reserve() {
                room.send(Bytes::copy_from_slice(bytes));
                return Ok(bytes.len());
            }
            let started_at = Instant::now();
            std::thread::sleep(CLIENT_POLL_INTERVAL);
            self.wait_budget = wait_budget.checked_sub(started_at.elapsed());
        }
        self.spill_file.write_all(bytes).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.spill_file.flush()
    }
}
