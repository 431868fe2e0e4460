//! The Snapshot stream: the tenant as an etcd database (docs/formats.md, "Backups"), followed by
//! its SHA-256 hash.
//!
//! It is sent while it is written. If the client is slow, the rest goes to an unlinked temporary file,
//! so that no view of the store stays open for long.

use super::{Connection, StreamGuard, off_runtime};
use bytes::Bytes;
use holdfast_accounts::{Charge, Pool, Resource};
use holdfast_api::status;
use holdfast_auth::Denied;
use holdfast_authn::Identified;
use holdfast_backup::{ExportError, Layout, SpareFile};
use holdfast_node::version;
use holdfast_proto::etcdserverpb as pb;
use holdfast_storage::disk::is_disk_full;
use holdfast_threads::CpuYielder;
use sha2::{Digest, Sha256};
use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::{Stream, StreamExt};
use tonic::{Code, Status};

/// Pieces of some 256 KiB that wait between the writing thread and the stream.
const QUEUED_PIECES: usize = 16;
/// The writing thread waits for the client this many times as long as its first pass took.
const WAIT_FACTOR: u32 = 4;
const WAIT_MAX: Duration = Duration::from_secs(30);
const WAIT_STEP: Duration = Duration::from_micros(500);
/// Takes about as long to hash as a row takes to write.
const HASH_STEP_BYTES: usize = 2 << 10;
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

/// Streams a snapshot. A blocking thread waits for the client for at most [`WAIT_MAX`].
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
    let (turn, writer) = (Arc::new(turn), connection.clone());
    let ((measured, layout), (pieces, mut received)) =
        (oneshot::channel(), mpsc::channel(QUEUED_PIECES));
    let held = turn.clone();
    let writing = tokio::task::spawn_blocking(move || {
        // Held to the end, even if the client cancels its call.
        let _turn = held;
        write(&writer, measured, pieces)
    });
    // Without these, the thread has failed, and returns the reason below.
    let (index, length) = layout.await.unwrap_or_default();
    let mut client = Client {
        sender,
        turn: &turn,
        length,
        remaining: length,
        begun: Instant::now(),
    };
    while let Some(piece) = received.recv().await {
        check(connection, who)?;
        client.send(piece).await?;
    }
    let (mut rest, hash) = writing.await.map_err(io::Error::other)??;
    while client.remaining > 0 {
        let mut piece =
            vec![0; client.remaining.min((QUEUED_CHUNKS * CHUNK_BYTES) as u64) as usize];
        let read = move || rest.read_exact(&mut piece).map(|()| (rest, piece));
        (rest, piece) = off_runtime(read).await??;
        check(connection, who)?;
        client.send(piece.into()).await?;
    }
    client.send(hash).await?;
    node.metrics.snapshot_sent(begun.elapsed());
    tracing::info!(index, bytes = length, "sent database snapshot");
    Ok(())
}

/// The receiver of a snapshot.
struct Client<'a> {
    sender: &'a mpsc::Sender<Item>,
    turn: &'a Charge,
    length: u64,
    remaining: u64,
    begun: Instant,
}

impl Client<'_> {
    async fn send(&mut self, mut piece: Bytes) -> Result<(), Unsent> {
        while !piece.is_empty() {
            let blob = piece.split_to(piece.len().min(CHUNK_BYTES));
            // The hash is not counted.
            self.remaining = self.remaining.saturating_sub(blob.len() as u64);
            let due = SLOW_START
                + Duration::from_secs((self.length - self.remaining) / READ_BYTES_PER_SECOND);
            if self.begun.elapsed() > due
                && self.turn.account().ledger().is_awaited(Pool::Snapshots)
            {
                let text = "etcdserver: snapshot: the client reads too slowly while others wait";
                return Err(Status::resource_exhausted(text).into());
            }
            let message = pb::SnapshotResponse {
                header: None,
                remaining_bytes: self.remaining,
                blob,
                version: version::STORAGE.to_owned(),
            };
            match tokio::time::timeout(PATIENCE, self.sender.send(Ok(message))).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) => return Err(Unsent::Gone),
                Err(_) => {
                    let text = "etcdserver: snapshot: the client stopped reading";
                    return Err(Status::resource_exhausted(text).into());
                }
            }
        }
        Ok(())
    }
}

/// Sends the snapshot's index in the log and its length, and then its pieces. Returns the file with
/// those that the client did not take in time, and the hash.
fn write(
    connection: &Connection,
    measured: oneshot::Sender<(u64, u64)>,
    pieces: mpsc::Sender<Bytes>,
) -> io::Result<(File, Bytes)> {
    let failed = |error| match error {
        ExportError::Io(error) => error,
        error => io::Error::other(error),
    };
    let (node, begun) = (connection.node(), Instant::now());
    let rest = SpareFile::create(&node.snap_dir, connection.tenant.size_bytes())?;
    let view = node.tenants.store().view();
    let layout = Layout::of(&view, connection.tenant.id, node.identity.cluster).map_err(failed)?;
    // If the client is gone, the first piece finds out.
    let _ = measured.send((view.position().index, layout.bytes));
    let mut out = Outlet {
        pieces,
        wait: Some((begun.elapsed() * WAIT_FACTOR).min(WAIT_MAX)),
        rest,
        hash: Sha256::new(),
        yielder: CpuYielder::default(),
    };
    layout.write(&mut out).map_err(failed)?;
    out.rest.rewind()?;
    Ok((
        out.rest.into_file(),
        Bytes::copy_from_slice(&out.hash.finalize()),
    ))
}

/// Passes bytes to the stream, and to a file once the client has been too slow.
struct Outlet<'a> {
    pieces: mpsc::Sender<Bytes>,
    /// How much longer it may wait. `None` once the file is in use.
    wait: Option<Duration>,
    rest: SpareFile<'a>,
    hash: Sha256,
    yielder: CpuYielder,
}

impl Write for Outlet<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.pieces.is_closed() {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        for step in bytes.chunks(HASH_STEP_BYTES) {
            self.hash.update(step);
            self.yielder.tick();
        }
        while let Some(wait) = self.wait {
            if let Ok(room) = self.pieces.try_reserve() {
                room.send(Bytes::copy_from_slice(bytes));
                return Ok(bytes.len());
            }
            let begun = Instant::now();
            std::thread::sleep(WAIT_STEP);
            self.wait = wait.checked_sub(begun.elapsed());
        }
        self.rest.write_all(bytes).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.rest.flush()
    }
}
