//! Sends and receives snapshots. Each has a separate connection, and is read and written on threads
//! that may block.

use super::bounds::{
    HELLO_BYTES_MAX, HELLO_DEADLINE, PIECE_BYTES_MAX, PIECES_AHEAD, SNAPSHOT_RESULT_TIMEOUT,
    SNAPSHOT_STALL_TIMEOUT,
};
use super::call_error::CallError;
use super::dial::Connection;
use super::frames::{Body, FrameError, Frames, frame, unary_response};
use super::handler::{PeerHandler, SnapshotPieces, snapshot_message};
use super::inbound_connection::{InboundConnection, read_first_message};
use super::key_proof::{self, ProofError};
use super::link::Link;
use super::shared::Shared;
use bytes::Bytes;
use holdfast_proto::peer as pb;
use http::Response;
use http_body::Frame;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use prost::Message;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tonic::Status;

/// How often the progress of a transfer is checked.
const PROGRESS_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How often the disk space is checked during a transfer. Clients may write hundreds of megabytes
/// per second.
const DISK_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Growth of the store since the start of a transfer that is tolerated on a nearly full disk.
const STORE_GROWTH_BYTES_MAX: u64 = 32 << 20;
/// Initial pause after a failed transfer; the receiver may lack disk space. It doubles each time,
/// until a transfer succeeds or the member reconnects.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(200);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(10);
/// Pause before the next attempt after a transfer was aborted for lack of disk space.
const LOW_DISK_PAUSE: Duration = Duration::from_secs(5);

/// Sends a snapshot and reports the result to the handler.
pub(super) async fn send(
    shared: Arc<Shared>,
    handler: Arc<dyn PeerHandler>,
    link: Option<Arc<Link>>,
    to: u64,
    message: Bytes,
    pieces: SnapshotPieces,
) {
    let Some(link) = link else {
        return handler.on_snapshot_sent(to, false);
    };
    // The running transfer reports for both. After a failure, raft would ask again at once.
    let Some(guard) = SendingGuard::take(&link) else {
        return;
    };
    let is_sent = attempt(&shared, &*handler, &link, to, message, pieces).await;
    // In this order, a result follows each request that was dropped above.
    drop(guard);
    handler.on_snapshot_sent(to, is_sent);
}

/// Waits for a turn, makes the transfer, and pauses after a failure. Returns whether it succeeded.
async fn attempt(
    shared: &Shared,
    handler: &dyn PeerHandler,
    link: &Link,
    to: u64,
    message: Bytes,
    pieces: SnapshotPieces,
) -> bool {
    tracing::info!(member = format!("{to:x}"), "sending a snapshot");
    let turn = tokio::select! {
        turn = shared.sending.acquire() => turn,
        () = wait_for_low_disk(handler) => {
            drop(pieces);
            pause_for_low_disk(to).await;
            return false;
        }
    };
    let Ok(permit) = turn else {
        return false;
    };
    let started_at = Instant::now();
    shared.metrics.snapshot_send_began(to);
    let result = tokio::select! {
        result = transfer(shared, handler, link, message, pieces) => Some(result),
        () = wait_for_low_disk(handler) => None,
    };
    let took = started_at.elapsed();
    let is_sent = matches!(result, Some(Ok(_)));
    shared.metrics.snapshot_send_ended(to, took, is_sent);
    let Some(result) = result else {
        pause_for_low_disk(to).await;
        return false;
    };
    match &result {
        Ok(bytes) => {
            link.snapshot_failures.store(0, Ordering::Relaxed);
            tracing::info!(
                "remote-peer-id" = %format_args!("{to:x}"),
                bytes,
                took_ms = took.as_millis() as u64,
                "sent database snapshot"
            );
        }
        Err(error) => {
            let failures = link.snapshot_failures.fetch_add(1, Ordering::Relaxed);
            let pause = (RETRY_PAUSE_MIN * 2_u32.pow(failures.min(8))).min(RETRY_PAUSE_MAX);
            tracing::warn!(
                "remote-peer-id" = %format_args!("{to:x}"),
                %error,
                pause_ms = pause.as_millis() as u64,
                "cannot send a snapshot to a member"
            );
            // Let other transfers proceed during the pause. The next one to this member starts as
            // soon as the result is reported.
            drop(permit);
            tokio::time::sleep(pause).await;
        }
    }
    is_sent
}

/// Completes when the transfer must be aborted: the disk is nearly full, and the store has grown,
/// because it cannot free space while a snapshot is read. A nearly full disk alone is no reason:
/// the receiver may be needed for the quorum, without which nothing can be written.
async fn wait_for_low_disk(handler: &dyn PeerHandler) {
    let initial_bytes = handler.store_state().bytes;
    loop {
        let state = handler.store_state();
        let growth = state.bytes.saturating_sub(initial_bytes);
        if state.is_disk_low && growth > STORE_GROWTH_BYTES_MAX {
            return;
        }
        tokio::time::sleep(DISK_CHECK_INTERVAL).await;
    }
}

/// Logs a transfer that was aborted for lack of disk space, and delays the next one.
async fn pause_for_low_disk(to: u64) {
    tracing::warn!(
        "remote-peer-id" = %format_args!("{to:x}"),
        "aborted sending a snapshot: the local disk is nearly full, and the store cannot free space while the snapshot is read"
    );
    tokio::time::sleep(LOW_DISK_PAUSE).await;
}

/// Ensures that only one snapshot at a time is sent to a member.
struct SendingGuard<'a>(&'a AtomicBool);

impl SendingGuard<'_> {
    fn take(link: &Link) -> Option<SendingGuard<'_>> {
        let taken = link.snapshotting.swap(true, Ordering::AcqRel);
        (!taken).then(|| SendingGuard(&link.snapshotting))
    }
}

impl Drop for SendingGuard<'_> {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Release);
    }
}

/// Streams a snapshot over a new connection, and waits for the receiver's result. Returns the bytes
/// sent.
async fn transfer(
    shared: &Shared,
    handler: &dyn PeerHandler,
    link: &Link,
    message: Bytes,
    pieces: SnapshotPieces,
) -> Result<u64, CallError> {
    snapshot_message(&message).map_err(|error| CallError::Malformed(error.to_string()))?;
    let mut connection = connect_proven(shared, handler, link).await?;
    let first = frame(&pb::SnapshotPiece {
        hello: Some(shared.me.hello(link.id)),
        message,
        chunk: Bytes::new(),
        last: false,
    });
    let body = SnapshotBody::read(Some(first), pieces);
    let progress = body.progress.clone();
    let receiving = async {
        let body = body.boxed_unsync();
        let mut result = connection
            .requests
            .begin("InstallSnapshot", body, HELLO_BYTES_MAX)
            .await?;
        match result.next().await? {
            Some(result) => {
                pb::SnapshotResult::decode(result).map_err(FrameError::from)?;
                Ok(())
            }
            None => Err(CallError::of(result.status())),
        }
    };
    tokio::select! {
        result = receiving => result?,
        () = wait_for_stall(&progress) => return Err(CallError::Deadline),
        reason = connection.peer_identity.clone().wait_until_invalid() => {
            return Err(CallError::Unreachable(format!("certificate: {reason}")));
        }
    }
    // A response before the end of the snapshot is invalid.
    if !progress.is_complete.load(Ordering::Acquire) {
        return Err(CallError::Malformed(
            "it came before the end of the snapshot".to_owned(),
        ));
    }
    Ok(progress.bytes.load(Ordering::Relaxed))
}

/// Like [`connect`], and both ends prove their keys.
pub(super) async fn connect_proven(
    shared: &Shared,
    handler: &dyn PeerHandler,
    link: &Link,
) -> Result<Connection, CallError> {
    let mut connection = connect(shared, link).await?;
    let proving = key_proof::exchange(shared, handler, &mut connection, link.id);
    let proven = tokio::time::timeout(HELLO_DEADLINE, Box::pin(proving)).await;
    proven
        .map_err(|_| CallError::Deadline)?
        .map_err(|error| match error {
            ProofError::Call(error) => error,
            refused => CallError::Unreachable(refused.to_string()),
        })?;
    Ok(connection)
}

/// Opens a separate connection, so that a snapshot does not delay messages. Keep-alive pings are
/// disabled: on a slow link, their responses would wait behind megabytes of data.
/// [`wait_for_stall`] checks the progress instead.
async fn connect(shared: &Shared, link: &Link) -> Result<Connection, CallError> {
    let mut failure = CallError::Unreachable("it has no peer URL".to_owned());
    for url in link.urls() {
        match Connection::open(&shared.security, &url, None).await {
            Ok(connection) => return Ok(connection),
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

/// Progress of a transfer.
#[derive(Default)]
struct Progress {
    bytes: AtomicU64,
    is_complete: AtomicBool,
}

/// Waits until the transfer has made no progress for too long.
async fn wait_for_stall(progress: &Progress) {
    let mut last = (0, false);
    let mut since = Instant::now();
    loop {
        tokio::time::sleep(PROGRESS_CHECK_INTERVAL).await;
        let now = (
            progress.bytes.load(Ordering::Relaxed),
            progress.is_complete.load(Ordering::Acquire),
        );
        if now != last {
            last = now;
            since = Instant::now();
        }
        let timeout = if last.1 {
            SNAPSHOT_RESULT_TIMEOUT
        } else {
            SNAPSHOT_STALL_TIMEOUT
        };
        if since.elapsed() > timeout {
            return;
        }
    }
}

/// The body of a snapshot stream.
pub(super) struct SnapshotBody {
    first: Option<Bytes>,
    /// `None` marks the end. If the channel closes without it, the reader failed.
    waiting: mpsc::Receiver<Option<io::Result<Bytes>>>,
    /// The rest of a piece that exceeded the maximum length.
    rest: Bytes,
    is_complete: bool,
    progress: Arc<Progress>,
}

impl SnapshotBody {
    /// Reads on a thread that may block, until the transfer ends or stalls.
    pub(super) fn read(first: Option<Bytes>, pieces: SnapshotPieces) -> SnapshotBody {
        let (sender, waiting) = mpsc::channel(PIECES_AHEAD);
        let runtime = tokio::runtime::Handle::current();
        tokio::task::spawn_blocking(move || {
            for piece in pieces.map(Some).chain([None]) {
                let failed = matches!(piece, Some(Err(_)));
                // The timer runs in a task: outside one, it would panic when the runtime stops.
                let sender = sender.clone();
                let sent = runtime
                    .spawn(async move { sender.send_timeout(piece, SNAPSHOT_STALL_TIMEOUT).await });
                if !matches!(runtime.block_on(sent), Ok(Ok(()))) || failed {
                    return;
                }
            }
        });
        SnapshotBody {
            first,
            waiting,
            rest: Bytes::new(),
            is_complete: false,
            progress: Arc::default(),
        }
    }
}

impl http_body::Body for SnapshotBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, io::Error>>> {
        let this = &mut *self;
        if let Some(first) = this.first.take() {
            return Poll::Ready(Some(Ok(Frame::data(first))));
        }
        if this.is_complete {
            return Poll::Ready(None);
        }
        while this.rest.is_empty() {
            match ready!(this.waiting.poll_recv(context)) {
                Some(Some(Ok(piece))) => this.rest = piece,
                Some(Some(Err(error))) => return Poll::Ready(Some(Err(error))),
                Some(None) => {
                    this.is_complete = true;
                    this.progress.is_complete.store(true, Ordering::Release);
                    let last = pb::SnapshotPiece {
                        last: true,
                        ..pb::SnapshotPiece::default()
                    };
                    return Poll::Ready(Some(Ok(Frame::data(frame(&last)))));
                }
                None => {
                    let error = io::Error::other("reading the snapshot was aborted");
                    return Poll::Ready(Some(Err(error)));
                }
            }
        }
        let chunk = this.rest.split_to(this.rest.len().min(PIECE_BYTES_MAX));
        let bytes = chunk.len() as u64;
        this.progress.bytes.fetch_add(bytes, Ordering::Relaxed);
        let piece = pb::SnapshotPiece {
            chunk,
            ..pb::SnapshotPiece::default()
        };
        Poll::Ready(Some(Ok(Frame::data(frame(&piece)))))
    }
}

/// Receives a snapshot. Only one is received at a time.
pub(super) async fn receive(
    served: &InboundConnection,
    mut frames: Frames<Incoming>,
    handler: Arc<dyn PeerHandler>,
) -> Result<Response<Body>, Status> {
    let head = decode(read_first_message(&mut frames).await?)?;
    frames.set_max_bytes(PIECE_BYTES_MAX + HELLO_BYTES_MAX);
    let from = served.authenticate_hello(head.hello).await?.from;
    snapshot_message(&head.message)?;
    if !head.chunk.is_empty() || head.last {
        return Err(Status::invalid_argument(
            "the first message of a snapshot must not have data",
        ));
    }
    let shared = &served.shared;
    shared.snapshot_offered.notify_waiters();
    served.transfer_began.notify_one();
    // An interrupted transfer may need a moment to end.
    let turn = shared.receiving.clone().acquire_owned();
    let Ok(Ok(permit)) = tokio::time::timeout(HELLO_DEADLINE, turn).await else {
        return Err(Status::resource_exhausted(
            "another snapshot is being received",
        ));
    };
    let receipt = ReceiveMetricsGuard {
        shared: shared.clone(),
        from,
        started_at: Instant::now(),
        ok: false,
    };
    shared.metrics.snapshot_receive_began(from);
    let (pieces, waiting) = mpsc::channel(PIECES_AHEAD);
    let taking = tokio::task::spawn_blocking(move || {
        // Hold the permit until this thread ends: the next transfer uses the same files.
        let _permit = permit;
        let mut receipt = receipt;
        let result = take(&*handler, &receipt, head.message, waiting);
        receipt.ok = result.is_ok();
        result
    });
    let read = read(&mut frames, &pieces).await;
    drop(pieces);
    let taken = taking
        .await
        .map_err(|_| Status::internal("receiving the snapshot failed"))?;
    // If the stream broke, the error of `read` is more precise than that of the thread.
    match (taken, read) {
        (Ok(()), _) => Ok(unary_response(&pb::SnapshotResult {})),
        (Err(_), Err(ReadEnd::Broken(status))) | (Err(status), _) => {
            // Rate-limit the log line: a client with a stolen key could cause many. The metrics
            // count all.
            if shared.notices.pass() {
                tracing::warn!("remote-peer-id" = %format_args!("{from:x}"), %status, "rejected a snapshot");
            }
            Err(status)
        }
    }
}

/// Counts a received snapshot when it is dropped, regardless of the result.
struct ReceiveMetricsGuard {
    shared: Arc<Shared>,
    from: u64,
    started_at: Instant,
    ok: bool,
}

impl Drop for ReceiveMetricsGuard {
    fn drop(&mut self) {
        let metrics = &self.shared.metrics;
        metrics.snapshot_receive_ended(self.from, self.started_at.elapsed(), self.ok);
    }
}

fn decode(bytes: Bytes) -> Result<pb::SnapshotPiece, Status> {
    pb::SnapshotPiece::decode(bytes).map_err(|error| FrameError::from(error).status())
}

/// Why reading ended early.
pub(super) enum ReadEnd {
    /// The receiving thread reported an error.
    Refused,
    Broken(Status),
}

/// Reads all pieces into the channel. `None` marks the end.
pub(super) async fn read(
    frames: &mut Frames<Incoming>,
    pieces: &mpsc::Sender<Option<Bytes>>,
) -> Result<(), ReadEnd> {
    let broken = |status| Err(ReadEnd::Broken(status));
    loop {
        let bytes = match tokio::time::timeout(SNAPSHOT_STALL_TIMEOUT, frames.next()).await {
            Ok(Ok(Some(bytes))) => bytes,
            Ok(Ok(None)) => return broken(Status::aborted("the snapshot stream ended early")),
            Ok(Err(error)) => return broken(error.status()),
            Err(_) => return broken(Status::deadline_exceeded("the snapshot has stalled")),
        };
        let piece = decode(bytes).map_err(ReadEnd::Broken)?;
        if piece.hello.is_some() || !piece.message.is_empty() {
            return broken(Status::invalid_argument(
                "unexpected second header in the snapshot stream",
            ));
        }
        // Each piece has data, except the last one, which has none.
        if piece.chunk.len() > PIECE_BYTES_MAX || piece.chunk.is_empty() != piece.last {
            return broken(Status::invalid_argument(
                "invalid chunk in the snapshot stream",
            ));
        }
        let next = (!piece.last).then_some(piece.chunk);
        pieces.send(next).await.map_err(|_| ReadEnd::Refused)?;
        if piece.last {
            return Ok(());
        }
    }
}

/// Passes the pieces to the node. Runs on a thread that may block.
fn take(
    handler: &dyn PeerHandler,
    receipt: &ReceiveMetricsGuard,
    message: Bytes,
    mut pieces: mpsc::Receiver<Option<Bytes>>,
) -> Result<(), Status> {
    let from = receipt.from;
    let mut sink = handler.begin_snapshot(from, message)?;
    if receipt.shared.notices.pass() {
        tracing::info!("remote-peer-id" = %format_args!("{from:x}"), "receiving a snapshot");
    }
    loop {
        match pieces.blocking_recv() {
            Some(Some(piece)) => sink.push(piece)?,
            Some(None) => return sink.finish(),
            None => return Err(Status::aborted("the snapshot transfer was aborted")),
        }
    }
}
