//! The Snapshot stream: the tenant as an etcd database (docs/formats.md, "Backups"), followed by
//! its SHA-256 hash.
//!
//! The snapshot is first written to an unlinked temporary file. So its length is known, and a slow
//! client does not keep a view of the store open.

use super::{Connection, StreamGuard, off_runtime};
use bytes::Bytes;
use holdfast_accounts::{Pool, Resource};
use holdfast_api::status;
use holdfast_auth::Denied;
use holdfast_authn::Identified;
use holdfast_backup::{ExportError, SpareFile};
use holdfast_node::version;
use holdfast_proto::etcdserverpb as pb;
use holdfast_storage::disk::is_disk_full;
use holdfast_tenant::give_way;
use holdfast_threads::with_yield_points;
use sha2::{Digest, Sha256};
use std::fs::File;
use std::io::{self, Read, Seek};
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::{Stream, StreamExt};
use tonic::{Code, Status};

/// Bytes in one message, as in etcd.
const CHUNK_BYTES: usize = 32 << 10;
/// Number of messages read from the file at once and queued for the client.
const QUEUED_CHUNKS: usize = 8;
/// A client that reads no message for this long is disconnected, because its file uses disk space
/// and other clients wait for their snapshots.
const PATIENCE: Duration = Duration::from_secs(30);

/// While others wait for a snapshot, a client must read this fast on average, after a first period.
const READ_BYTES_PER_SECOND: u64 = 1 << 20;
const SLOW_START: Duration = Duration::from_secs(10);

type Item = Result<pb::SnapshotResponse, Status>;

/// Streams a snapshot. Uses blocking threads only for file access, never while it waits for the
/// client.
pub(super) fn stream(
    connection: Arc<Connection>,
    who: Arc<Identified>,
    guard: StreamGuard,
) -> Pin<Box<dyn Stream<Item = Item> + Send>> {
    let (sender, receiver) = mpsc::channel(QUEUED_CHUNKS);
    let (failed, failure) = oneshot::channel();
    connection
        .tasks
        .clone()
        .spawn(async move {
            // Move the whole guard; otherwise the closure captures only the field that it uses.
            let mut guard = guard;
            match send(&connection, &who, &sender).await {
                Ok(()) => guard.code = Code::Ok,
                Err(Unsent::Gone) => {}
                Err(Unsent::Failed(status)) => {
                    guard.code = status.code();
                    tracing::error!(error = status.message(), "cannot send a snapshot");
                    // The client may have disconnected.
                    let _ = failed.send(status);
                }
            }
        })
        .detach();
    // A separate channel for the error, because the message queue may be full.
    let end = futures::stream::once(failure).filter_map(|failure| failure.ok().map(Err));
    Box::pin(tokio_stream::wrappers::ReceiverStream::new(receiver).chain(end))
}

/// Why a snapshot was not sent completely.
enum Unsent {
    /// The client disconnected.
    Gone,
    Failed(Status),
}

impl From<Status> for Unsent {
    fn from(status: Status) -> Unsent {
        Unsent::Failed(status)
    }
}

impl From<io::Error> for Unsent {
    fn from(error: io::Error) -> Unsent {
        let text = format!("etcdserver: snapshot: {error}");
        Unsent::Failed(match is_disk_full(&error) {
            true => Status::resource_exhausted(text),
            false => Status::internal(text),
        })
    }
}

/// Checks that the caller of a running snapshot may still read everything.
///
/// # Errors
/// The status for the client if it may not.
pub(super) fn check(connection: &Connection, who: &Identified) -> Result<(), Status> {
    let auth = connection.tenant.auth();
    match who.stream_access(&auth) {
        Ok(access) if access.is_admin() => Ok(()),
        Ok(_) => Err(status::denied(Denied::NotPermitted)),
        Err(denied) => Err(status::denied(denied)),
    }
}

async fn send(
    connection: &Arc<Connection>,
    who: &Identified,
    sender: &mpsc::Sender<Item>,
) -> Result<(), Unsent> {
    let begun = Instant::now();
    let node = connection.node();
    let turn = tokio::select! {
        turn = connection.memory.account().take(Resource::Snapshots, 1) => turn,
        () = sender.closed() => return Err(Unsent::Gone),
    };
    let writer = connection.clone();
    let mut body = off_runtime(move || {
        with_yield_points(give_way(writer.memory.account()), || Body::write(&writer))
    })
    .await??;
    let (index, length) = (body.index, body.remaining);
    let written = Instant::now();
    loop {
        let (read, messages) =
            off_runtime(move || body.read().map(|messages| (body, messages))).await??;
        body = read;
        if messages.is_empty() {
            break;
        }
        check(connection, who)?;
        for message in messages {
            let due = SLOW_START
                + Duration::from_secs((length - message.remaining_bytes) / READ_BYTES_PER_SECOND);
            if written.elapsed() > due && turn.account().ledger().is_awaited(Pool::Snapshots) {
                let text = "etcdserver: snapshot: the client reads too slowly while others wait";
                return Err(Status::resource_exhausted(text).into());
            }
            match tokio::time::timeout(PATIENCE, sender.send(Ok(message))).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) => return Err(Unsent::Gone),
                Err(_) => {
                    let text = "etcdserver: snapshot: the client stopped reading";
                    return Err(Status::resource_exhausted(text).into());
                }
            }
        }
    }
    node.metrics.snapshot_sent(begun.elapsed());
    tracing::info!(index, bytes = length, "sent database snapshot");
    Ok(())
}

/// A snapshot in a temporary file.
struct Body {
    file: File,
    index: u64,
    remaining: u64,
    /// `None` once it was sent.
    hash: Option<Sha256>,
}

impl Body {
    fn write(connection: &Connection) -> io::Result<Body> {
        let node = connection.node();
        let mut copy = SpareFile::create(&node.snap_dir, connection.tenant.size_bytes())?;
        let (view, tenant) = (node.tenants.store().view(), connection.tenant.id);
        let written = holdfast_backup::write(&view, tenant, node.identity.cluster, &mut copy);
        let length = written.map_err(|error| match error {
            ExportError::Io(error) => error,
            error => io::Error::other(error),
        })?;
        copy.rewind()?;
        Ok(Body {
            file: copy.into_file(),
            index: view.position().index,
            remaining: length,
            hash: Some(Sha256::new()),
        })
    }

    /// The next messages; none after the last.
    fn read(&mut self) -> io::Result<Vec<pb::SnapshotResponse>> {
        let mut messages = Vec::new();
        let message = |remaining_bytes, blob| pb::SnapshotResponse {
            header: None,
            remaining_bytes,
            blob,
            version: version::STORAGE.to_owned(),
        };
        while messages.len() < QUEUED_CHUNKS
            && self.remaining > 0
            && let Some(hash) = &mut self.hash
        {
            let mut chunk = vec![0; CHUNK_BYTES.min(self.remaining as usize)];
            self.file.read_exact(&mut chunk)?;
            hash.update(&chunk);
            self.remaining -= chunk.len() as u64;
            messages.push(message(self.remaining, Bytes::from(chunk)));
        }
        if self.remaining == 0
            && let Some(hash) = self.hash.take()
        {
            messages.push(message(0, Bytes::copy_from_slice(&hash.finalize())));
        }
        Ok(messages)
    }
}
