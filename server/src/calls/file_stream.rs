//! Streams whose handlers keep files open.
//!
//! Such a stream waits for a place in a small pool, for which descriptors and memory are reserved.
//! It runs in a task of its own, because a response is not polled while its client does not read.

use super::stream::{AnswerStream, StreamGuard};
use holdfast_connections::connection_memory::over_share;
use holdfast_shares::{Charge, Resource};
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
/// While others wait for the pool, a client must read this fast on average, after a first period.
const READ_BYTES_PER_SECOND: u64 = 1 << 20;
const SLOW_START: Duration = Duration::from_secs(10);

/// Sends the messages of a stream.
pub(crate) struct Sender<T> {
    queue: mpsc::Sender<Result<T, Status>>,
    /// The place in the pool. Work that can outlive the handler must keep it.
    pub(crate) place: Arc<Charge>,
    /// What is sent, for errors.
    subject: &'static str,
    sent_bytes: u64,
    waited: Duration,
}

/// Runs `handler` once the account's share of `resource` permits it. The handler returns the sender.
pub(crate) fn start<T: Message + 'static, F>(
    mut guard: StreamGuard,
    resource: Resource,
    subject: &'static str,
    handler: impl FnOnce(Sender<T>) -> F + Send + 'static,
) -> AnswerStream<T>
where
    F: Future<Output = Result<Sender<T>, Status>> + Send,
{
    let (queue, receiver) = mpsc::channel(QUEUED_MESSAGES);
    let receiver = Arc::new(Mutex::new(receiver));
    let (unread, tasks) = (Arc::downgrade(&receiver), guard.connection.tasks.clone());
    // The stream counts until its client has read the end.
    let held = guard.held();
    let run = async move {
        let send = async {
            let place = guard.connection.memory.account().take(resource, 1).await;
            // Otherwise each further connection could keep one long message beyond the share.
            if guard.connection.memory.is_crowded() {
                return Err(over_share(place.account().refuse(Resource::Responses)));
            }
            let sender = Sender {
                queue: queue.clone(),
                place: Arc::new(place),
                subject,
                sent_bytes: 0,
                waited: Duration::ZERO,
            };
            // Boxed, because thousands may wait for a place.
            let mut sender = Box::pin(handler(sender)).await?;
            // Only the place counts for the queued messages, so none may outlive it.
            sender.flush().await
        };
        let sent: Result<(), Status> = tokio::select! {
            biased;
            () = queue.closed() => return,
            sent = send => sent,
        };
        guard.code = sent.as_ref().err().map_or(Code::Ok, Status::code);
        drop(guard);
        if let (Err(status), Some(unread)) = (sent, unread.upgrade()) {
            while unread.lock().try_recv().is_ok() {}
            let _ = queue.try_send(Err(status));
        }
    };
    tasks.spawn(run).detach();
    Box::pin(futures::stream::poll_fn(move |context| {
        let _counted = &held;
        receiver.lock().poll_recv(context)
    }))
}

impl<T: Message> Sender<T> {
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

    /// Waits until the client has taken all messages. An error of the handler discards the others.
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
        let begun = Instant::now();
        let permitted = SLOW_START + Duration::from_secs(self.sent_bytes / READ_BYTES_PER_SECOND);
        let (ledger, pool) = (self.place.account().ledger(), self.place.resource().pool());
        loop {
            let room = self.queue.reserve_many(messages);
            let has_room = tokio::time::timeout(POOL_POLL_INTERVAL, room).await.is_ok();
            let waited = begun.elapsed();
            let is_slow = waited > READ_TIMEOUT || self.waited + waited > permitted;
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
