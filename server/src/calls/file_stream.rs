//! Streams whose handlers keep files open: snapshots and audit searches.
//!
//! Such a stream waits for a slot in a small pool, for which descriptors and memory are reserved. A
//! client that does not read could keep its slot for ever, so a slow stream ends when others wait.
//! The handler runs in a task of its own to detect that: a response body is not polled while its
//! client does not read.

use super::stream::{ResponseStream, StreamGuard};
use holdfast_connections::connection_memory::over_share;
use holdfast_runtime::shares::{Charge, Resource};
use parking_lot::Mutex;
use prost::Message;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tonic::{Code, Status};

/// Messages that wait for the client.
pub(crate) const QUEUED_MESSAGES: usize = 8;
/// How often a stream that waits for its client checks whether others wait for the pool.
const POOL_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// While others wait for the pool, a stream ends if its client takes no message for this long.
/// Otherwise it continues: flow control can hide the progress of a slow client for minutes.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// While others wait for the pool, a client must read this fast on average, after [`GRACE_PERIOD`].
/// So 20 MiB may keep the stream waiting for 30 s in total.
const READ_BYTES_PER_SECOND: u64 = 1 << 20;
const GRACE_PERIOD: Duration = Duration::from_secs(10);

/// Sends the messages of a stream.
pub(crate) struct FileStreamSender<T> {
    queue: mpsc::Sender<Result<T, Status>>,
    /// The slot in the pool. Work that can outlive the handler must keep a clone.
    pub(crate) pool_slot: Arc<Charge>,
    /// What the stream sends, such as "snapshot", for error messages.
    subject: &'static str,
    sent_bytes: u64,
    /// The total time that the stream has waited for its client.
    waited: Duration,
}

/// Runs `handler` once the account's share of `resource` permits it. The handler returns the
/// sender.
pub(crate) fn start<T: Message + 'static, F>(
    mut guard: StreamGuard,
    resource: Resource,
    subject: &'static str,
    handler: impl FnOnce(FileStreamSender<T>) -> F + Send + 'static,
) -> ResponseStream<T>
where
    F: Future<Output = Result<FileStreamSender<T>, Status>> + Send,
{
    let (queue, receiver) = mpsc::channel(QUEUED_MESSAGES);
    let receiver = Arc::new(Mutex::new(receiver));
    let (unread, tasks) = (Arc::downgrade(&receiver), guard.connection.tasks.clone());
    // The stream counts until its client has read the end.
    let stream_slot = guard.slot();
    let run = async move {
        let send = async {
            let pool_slot = guard.connection.memory.account().take(resource, 1).await;
            // Refuse an account with too many unread responses. Otherwise each further connection
            // could keep one long message beyond its share.
            if guard.connection.memory.is_response_share_full() {
                return Err(over_share(pool_slot.account().refuse(Resource::Responses)));
            }
            let sender = FileStreamSender {
                queue: queue.clone(),
                pool_slot: Arc::new(pool_slot),
                subject,
                sent_bytes: 0,
                waited: Duration::ZERO,
            };
            // Boxed, because thousands of these tasks may wait for a slot.
            let mut sender = Box::pin(handler(sender)).await?;
            // Only the slot accounts for the memory of queued messages, so keep it until the queue
            // is empty.
            sender.flush().await
        };
        let sent: Result<(), Status> = tokio::select! {
            biased;
            () = queue.closed() => return,
            sent = send => sent,
        };
        guard.code = sent.as_ref().err().map_or(Code::Ok, Status::code);
        drop(guard);
        // Discard the unread messages, which frees their memory and makes room for the error.
        if let (Err(status), Some(unread)) = (sent, unread.upgrade()) {
            while unread.lock().try_recv().is_ok() {}
            let _ = queue.try_send(Err(status));
        }
    };
    tasks.spawn(run).detach();
    Box::pin(futures::stream::poll_fn(move |context| {
        let _counted = &stream_slot;
        receiver.lock().poll_recv(context)
    }))
}

impl<T: Message> FileStreamSender<T> {
    /// Queues a message.
    ///
    /// # Errors
    /// The client reads too slowly.
    pub(crate) async fn send(&mut self, message: T) -> Result<(), Status> {
        self.wait_for_room(1).await?;
        self.sent_bytes += message.encoded_len() as u64;
        // If the client has gone, the handler is cancelled.
        let _ = self.queue.try_send(Ok(message));
        Ok(())
    }

    /// Waits until the client has taken all messages. Call it before returning an error, which
    /// discards the queued ones.
    ///
    /// # Errors
    /// The client reads too slowly.
    pub(crate) async fn flush(&mut self) -> Result<(), Status> {
        while self.queue.capacity() < QUEUED_MESSAGES && !self.queue.is_closed() {
            self.wait_for_room(self.queue.capacity() + 1).await?;
        }
        Ok(())
    }

    async fn wait_for_room(&mut self, messages: usize) -> Result<(), Status> {
        let started_at = Instant::now();
        let max_wait = GRACE_PERIOD + Duration::from_secs(self.sent_bytes / READ_BYTES_PER_SECOND);
        let (ledger, pool) = (
            self.pool_slot.account().ledger(),
            self.pool_slot.resource().pool(),
        );
        loop {
            let room = self.queue.reserve_many(messages);
            let has_room = tokio::time::timeout(POOL_POLL_INTERVAL, room).await.is_ok();
            let waited = started_at.elapsed();
            let is_slow = waited > READ_TIMEOUT || self.waited + waited > max_wait;
            if is_slow && ledger.is_awaited(pool) {
                return Err(Status::resource_exhausted(format!(
                    "etcdserver: {}: the client reads too slowly while others wait",
                    self.subject
                )));
            }
            if has_room {
                self.waited += waited;
                return Ok(());
            }
        }
    }
}
