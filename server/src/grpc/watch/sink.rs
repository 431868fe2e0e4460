//! The queue between the watch hub and one watch stream.

use crate::calls::connection::Connection;
use holdfast_connections::connection_memory::ConnectionMemory;
use holdfast_connections::long_answers::{LongAnswers, Share};
use holdfast_node::raft::mailbox::Mailbox;
use holdfast_shares::{Account, Charge, Resource, SteppedCharge};
use holdfast_state::watch::{Delivery, DeliveryKind, Inbox, Message, StreamId, WatchSink};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

/// Queue size in bytes at which the stream's watches stop receiving live events and later catch up
/// from the store. A single delivery may exceed it, because the events of a transaction stay
/// together; it needs a reservation in the memory for large responses.
const ROOM_BYTES: usize = 1 << 20;

/// Bytes in the queue that the charge for the stream includes.
const INCLUDED_BYTES: usize = 4 << 10;
/// How long memory stays reserved for a watch that waited for it, since the watch may have ended.
const KEPT_FOR_WATCH: Duration = Duration::from_secs(3);

/// Maximum number of a stream's requests that the hub has not handled. Without it a client could
/// fill the memory when the hub is slow.
const AHEAD_MAX: usize = 1024;

/// The memory of such a request, without its keys.
const REQUEST_BYTES: usize = 256;

/// The state of the reservation for the next large delivery.
#[derive(Default)]
enum Memory {
    #[default]
    Unasked,
    /// A watch needs this many bytes; the stream has not requested them yet.
    Wanted(usize),
    /// The stream waits for the memory.
    Asked,
    /// Reserved for the watch that waited.
    Kept(Share),
    /// Reserved for the next delivery.
    Due(Share),
}

struct Queue {
    /// For the deliveries that have no reservation.
    charge: SteppedCharge,
    deliveries: VecDeque<(Delivery, Option<Share>)>,
    memory: Memory,
    /// Whether other watches wait until this reservation is used.
    others_wait: bool,
    bytes: usize,
    /// The hub found the queue full and waits for a notification.
    starved: bool,
    /// Number of requests that the hub has not handled yet.
    ahead: usize,
    /// The length of the keys in all requests since there were none.
    key_bytes: usize,
    /// Whether the stream handles no requests until the hub catches up.
    too_far: bool,
    waker: Option<std::task::Waker>,
}

impl Queue {
    /// The bytes of the deliveries, and of the requests that will become some.
    fn with_requests(&self) -> u64 {
        (self.bytes + self.ahead * REQUEST_BYTES + self.key_bytes) as u64
    }
}

pub(crate) struct Sink {
    stream: StreamId,
    inbox: Arc<Inbox>,
    mailbox: Arc<Mailbox>,
    long_answers: Arc<LongAnswers>,
    memory: Arc<ConnectionMemory>,
    pub(crate) account: Arc<Account>,
    /// The stream counts until the hub has dropped it, too.
    _stream: Option<Arc<Charge>>,
    queue: Mutex<Queue>,
}

impl Sink {
    /// The queue of a new stream of the hub. `charge` is that for the stream.
    pub(crate) fn new(
        connection: &Connection,
        stream: StreamId,
        account: Arc<Account>,
        charge: Option<Arc<Charge>>,
    ) -> Arc<Sink> {
        let node = connection.node();
        Arc::new(Sink {
            stream,
            inbox: node.state.tenants.inbox().clone(),
            mailbox: connection.worker.mailbox.clone(),
            long_answers: node.admission.long_answers.clone(),
            memory: connection.memory.clone(),
            queue: Mutex::new(Queue {
                charge: SteppedCharge::new(&account, Resource::QueuedEvents, INCLUDED_BYTES as u64),
                deliveries: VecDeque::new(),
                memory: Memory::Unasked,
                others_wait: false,
                bytes: 0,
                starved: false,
                ahead: 0,
                key_bytes: 0,
                too_far: false,
                waker: None,
            }),
            account,
            _stream: charge,
        })
    }

    fn room(&self) {
        self.inbox.push(Message::Room {
            stream: self.stream,
        });
    }

    /// Reserves the memory that a delivery waits for, if any. Run it concurrently with the stream,
    /// because its client may have stopped reading.
    pub(crate) fn memory(self: &Arc<Self>) -> Option<impl Future<Output = ()> + Send + use<>> {
        let mut queue = self.queue.lock();
        let Memory::Wanted(bytes) = queue.memory else {
            return None;
        };
        queue.memory = Memory::Asked;
        drop(queue);
        let sink = self.clone();
        Some(async move {
            let share = sink
                .long_answers
                .take(Resource::LongEvents, bytes as u64, &sink.memory)
                .await;
            sink.queue.lock().memory = Memory::Kept(share);
            sink.room();
            tokio::time::sleep(KEPT_FOR_WATCH).await;
            let mut queue = sink.queue.lock();
            if matches!(queue.memory, Memory::Kept(_)) {
                queue.memory = Memory::Unasked;
                drop(queue);
                // Another watch of the stream may wait for this reservation.
                sink.room();
            }
        })
    }

    /// Returns the next delivery, or registers the task's waker.
    pub(crate) fn poll_next(&self, context: &Context<'_>) -> Poll<(Delivery, Option<Share>)> {
        let mut queue = self.queue.lock();
        // The previous delivery now counts for the connection.
        let bytes = queue.with_requests();
        queue.charge.shrink(bytes);
        let Some((delivery, share)) = queue.deliveries.pop_front() else {
            queue
                .deliveries
                .shrink_to(INCLUDED_BYTES / size_of::<(Delivery, Option<Share>)>());
            if queue.too_far && queue.ahead == 0 {
                // The hub has caught up since `takes_requests` was called.
                context.waker().wake_by_ref();
            }
            queue.waker = Some(context.waker().clone());
            return Poll::Pending;
        };
        queue.bytes -= delivery.weight();
        if queue.starved && queue.bytes < ROOM_BYTES / 2 {
            queue.starved = false;
            drop(queue);
            self.room();
        }
        Poll::Ready((delivery, share))
    }

    /// Whether the stream may handle more requests, whose responses also need queue space.
    pub(crate) fn takes_requests(&self) -> bool {
        let mut queue = self.queue.lock();
        if queue.bytes >= ROOM_BYTES {
            return false;
        }
        let bytes = queue.with_requests();
        queue.too_far = queue.ahead >= AHEAD_MAX
            || queue.key_bytes > ROOM_BYTES
            || queue.charge.resize(bytes).is_err();
        !queue.too_far
    }

    /// Counts a request that is sent to the hub.
    pub(crate) fn asked(&self, key_bytes: usize) {
        let mut queue = self.queue.lock();
        queue.ahead += 1;
        queue.key_bytes += key_bytes;
    }
}

impl WatchSink for Sink {
    fn push(&self, delivery: Delivery) {
        let mut queue = self.queue.lock();
        queue.bytes += delivery.weight();
        let is_last = !matches!(delivery.kind, DeliveryKind::Events { fragment: true, .. });
        let share = match std::mem::take(&mut queue.memory) {
            Memory::Due(share) if is_last => {
                share.sent();
                Some(share)
            }
            memory => {
                queue.memory = memory;
                None
            }
        };
        let is_next = share.is_some() && std::mem::take(&mut queue.others_wait);
        queue.deliveries.push_back((delivery, share));
        let waker = queue.waker.take();
        drop(queue);
        if let Some(waker) = waker {
            self.mailbox.ready(waker);
        }
        if is_next {
            self.room();
        }
    }

    fn has_room(&self) -> bool {
        let mut queue = self.queue.lock();
        let room = queue.bytes < ROOM_BYTES;
        queue.starved |= !room;
        room
    }

    fn has_room_for(&self, bytes: usize) -> bool {
        let mut queue = self.queue.lock();
        if bytes <= ROOM_BYTES {
            let all = queue.with_requests() + bytes as u64;
            if queue.charge.resize(all).is_ok() {
                return true;
            }
            if queue.bytes > 0 {
                queue.starved = true;
                return false;
            }
        }
        let wanted = bytes as u64;
        let share = match std::mem::take(&mut queue.memory) {
            Memory::Kept(share) | Memory::Due(share) if share.is_for(wanted) => Some(share),
            // Only one watch at a time: taking the memory of the first one could block both.
            memory @ (Memory::Wanted(_) | Memory::Asked | Memory::Kept(_)) => {
                queue.memory = memory;
                queue.others_wait = true;
                return false;
            }
            Memory::Unasked | Memory::Due(_) => {
                self.long_answers
                    .try_take(Resource::LongEvents, wanted, &self.memory)
            }
        };
        if let Some(share) = share {
            queue.memory = Memory::Due(share);
            return true;
        }
        queue.memory = Memory::Wanted(bytes);
        let waker = queue.waker.take();
        drop(queue);
        if let Some(waker) = waker {
            self.mailbox.ready(waker);
        }
        false
    }

    fn account(&self) -> Option<&Arc<Account>> {
        Some(&self.account)
    }

    fn handled(&self) {
        let mut queue = self.queue.lock();
        queue.ahead = queue.ahead.saturating_sub(1);
        if queue.ahead == 0 {
            queue.key_bytes = 0;
        }
        if !queue.too_far || queue.ahead > AHEAD_MAX / 2 {
            return;
        }
        queue.too_far = false;
        let waker = queue.waker.take();
        drop(queue);
        if let Some(waker) = waker {
            self.mailbox.ready(waker);
        }
    }
}

static NEXT_STREAM: AtomicU64 = AtomicU64::new(1);

pub(crate) fn next_stream_id() -> StreamId {
    StreamId(NEXT_STREAM.fetch_add(1, Ordering::Relaxed))
}
