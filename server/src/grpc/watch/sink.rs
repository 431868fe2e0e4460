//! The queue between the watch hub and one watch stream.
//!
//! One hub thread serves all streams, so it must never wait for a client. It asks for room before
//! it pushes events. If there is none, the stream's watches fall behind, and the sink notifies the
//! hub when they can catch up from the store.
//!
//! Small deliveries are charged to the stream's account. A large one needs a reservation, of which
//! a stream has one at a time: `Idle` → `Needed` → `Waiting` → `Granted` → `Assigned`. If the
//! memory is available at once, it is `Assigned` directly.

use crate::calls::connection::Connection;
use holdfast_connections::connection_memory::ConnectionMemory;
use holdfast_connections::large_responses::{LargeResponsePool, ResponseReservation};
use holdfast_node::raft::mailbox::Mailbox;
use holdfast_runtime::shares::{Account, Charge, Resource, SteppedCharge};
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
const QUEUE_BYTES_MAX: usize = 1 << 20;

/// This many queued bytes are covered by the fixed charge for the stream.
const INCLUDED_BYTES: usize = 4 << 10;
/// How long memory stays reserved for a watch that waited for it, since the watch may have ended.
const GRANT_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum number of a stream's requests that the hub has not handled. Without it a client could
/// fill the memory when the hub is slow.
const PENDING_REQUESTS_MAX: usize = 1024;

/// The memory of a request that waits for the hub, without its keys.
const REQUEST_BYTES: usize = 256;

/// The state of the reservation for the next large delivery.
#[derive(Default)]
enum ReservationState {
    #[default]
    Idle,
    /// A watch needs this many bytes; the stream has not requested them yet.
    Needed(usize),
    /// The stream waits for the memory.
    Waiting,
    /// Reserved for the watch that waited.
    Granted(ResponseReservation),
    /// Reserved for the next delivery.
    Assigned(ResponseReservation),
}

struct DeliveryQueue {
    /// The account's charge for the deliveries that have no reservation, and for pending requests.
    charge: SteppedCharge,
    deliveries: VecDeque<(Delivery, Option<ResponseReservation>)>,
    large_delivery: ReservationState,
    /// Whether other watches wait until this reservation is used.
    other_watches_wait: bool,
    /// The total size of `deliveries`.
    bytes: usize,
    /// The hub found the queue full and waits for a notification.
    hub_awaits_room: bool,
    /// Number of requests that the hub has not handled yet.
    pending_requests: usize,
    /// The length of the keys in all requests since `pending_requests` was last 0.
    key_bytes: usize,
    /// Whether the stream handles no requests until the hub catches up.
    are_requests_paused: bool,
    waker: Option<std::task::Waker>,
}

impl DeliveryQueue {
    /// The bytes of the deliveries, plus an estimate for the pending requests.
    fn charged_bytes(&self) -> u64 {
        (self.bytes + self.pending_requests * REQUEST_BYTES + self.key_bytes) as u64
    }
}

/// The queue of one watch stream. The hub pushes deliveries, and the stream's task takes them.
pub(crate) struct StreamSink {
    stream: StreamId,
    inbox: Arc<Inbox>,
    mailbox: Arc<Mailbox>,
    large_responses: Arc<LargeResponsePool>,
    memory: Arc<ConnectionMemory>,
    pub(crate) account: Arc<Account>,
    /// The account's charge for the stream, which lasts until the hub has dropped the sink, too.
    _stream: Option<Arc<Charge>>,
    queue: Mutex<DeliveryQueue>,
}

impl StreamSink {
    /// Creates the queue of a new stream. `charge` is the account's charge for the stream.
    pub(crate) fn new(
        connection: &Connection,
        stream: StreamId,
        account: Arc<Account>,
        charge: Option<Arc<Charge>>,
    ) -> Arc<StreamSink> {
        let node = connection.node();
        Arc::new(StreamSink {
            stream,
            inbox: node.state.tenants.inbox().clone(),
            mailbox: connection.worker.mailbox.clone(),
            large_responses: node.admission.large_responses.clone(),
            memory: connection.memory.clone(),
            queue: Mutex::new(DeliveryQueue {
                charge: SteppedCharge::new(&account, Resource::QueuedEvents, INCLUDED_BYTES as u64),
                // Most streams of Kubernetes get nothing but the confirmation of their watch.
                deliveries: VecDeque::with_capacity(1),
                large_delivery: ReservationState::Idle,
                other_watches_wait: false,
                bytes: 0,
                hub_awaits_room: false,
                pending_requests: 0,
                key_bytes: 0,
                are_requests_paused: false,
                waker: None,
            }),
            account,
            _stream: charge,
        })
    }

    fn notify_hub_of_room(&self) {
        self.inbox.push(Message::Room {
            stream: self.stream,
        });
    }

    /// Reserves the memory that a delivery waits for, if any. Run it concurrently with the stream,
    /// because its client may have stopped reading.
    pub(crate) fn reserve_if_needed(
        self: &Arc<Self>,
    ) -> Option<impl Future<Output = ()> + Send + use<>> {
        let mut queue = self.queue.lock();
        let ReservationState::Needed(bytes) = queue.large_delivery else {
            return None;
        };
        queue.large_delivery = ReservationState::Waiting;
        drop(queue);
        let sink = self.clone();
        Some(async move {
            let reservation = sink
                .large_responses
                .reserve(Resource::LongEvents, bytes as u64, &sink.memory)
                .await;
            sink.queue.lock().large_delivery = ReservationState::Granted(reservation);
            sink.notify_hub_of_room();
            tokio::time::sleep(GRANT_TIMEOUT).await;
            let mut queue = sink.queue.lock();
            if matches!(queue.large_delivery, ReservationState::Granted(_)) {
                queue.large_delivery = ReservationState::Idle;
                drop(queue);
                // Another watch of the stream may wait for this reservation.
                sink.notify_hub_of_room();
            }
        })
    }

    /// Returns the next delivery, or registers the task's waker.
    pub(crate) fn poll_next(
        &self,
        context: &Context<'_>,
    ) -> Poll<(Delivery, Option<ResponseReservation>)> {
        let mut queue = self.queue.lock();
        // The previous delivery now counts for the connection.
        let bytes = queue.charged_bytes();
        queue.charge.shrink(bytes);
        let Some((delivery, reservation)) = queue.deliveries.pop_front() else {
            queue
                .deliveries
                .shrink_to(INCLUDED_BYTES / size_of::<(Delivery, Option<ResponseReservation>)>());
            if queue.are_requests_paused && queue.pending_requests == 0 {
                // The hub has caught up since `accepts_requests` was called.
                context.waker().wake_by_ref();
            }
            queue.waker = Some(context.waker().clone());
            return Poll::Pending;
        };
        queue.bytes -= delivery.weight();
        if queue.hub_awaits_room && queue.bytes < QUEUE_BYTES_MAX / 2 {
            queue.hub_awaits_room = false;
            drop(queue);
            self.notify_hub_of_room();
        }
        Poll::Ready((delivery, reservation))
    }

    /// Whether the stream may handle more requests, whose responses also need queue space.
    pub(crate) fn accepts_requests(&self) -> bool {
        let mut queue = self.queue.lock();
        if queue.bytes >= QUEUE_BYTES_MAX {
            return false;
        }
        let bytes = queue.charged_bytes();
        queue.are_requests_paused = queue.pending_requests >= PENDING_REQUESTS_MAX
            || queue.key_bytes > QUEUE_BYTES_MAX
            || queue.charge.resize(bytes).is_err();
        !queue.are_requests_paused
    }

    /// Counts a request that is sent to the hub.
    pub(crate) fn count_request(&self, key_bytes: usize) {
        let mut queue = self.queue.lock();
        queue.pending_requests += 1;
        queue.key_bytes += key_bytes;
    }
}

impl WatchSink for StreamSink {
    fn push(&self, delivery: Delivery) {
        let mut queue = self.queue.lock();
        queue.bytes += delivery.weight();
        // If a large delivery is split into fragments, the last one carries the reservation.
        let is_last = !matches!(delivery.kind, DeliveryKind::Events { fragment: true, .. });
        let reservation = match std::mem::take(&mut queue.large_delivery) {
            ReservationState::Assigned(reservation) if is_last => {
                reservation.mark_sent();
                Some(reservation)
            }
            memory => {
                queue.large_delivery = memory;
                None
            }
        };
        let must_notify_hub =
            reservation.is_some() && std::mem::take(&mut queue.other_watches_wait);
        queue.deliveries.push_back((delivery, reservation));
        let waker = queue.waker.take();
        drop(queue);
        if let Some(waker) = waker {
            self.mailbox.queue_waker(waker);
        }
        if must_notify_hub {
            self.notify_hub_of_room();
        }
    }

    fn has_room(&self) -> bool {
        let mut queue = self.queue.lock();
        let room = queue.bytes < QUEUE_BYTES_MAX;
        queue.hub_awaits_room |= !room;
        room
    }

    fn has_room_for(&self, bytes: usize) -> bool {
        let mut queue = self.queue.lock();
        // A small delivery is charged to the account. If that fails, it waits for the client to
        // read. With an empty queue there is nothing to read, so it needs a reservation, too.
        if bytes <= QUEUE_BYTES_MAX {
            let total_bytes = queue.charged_bytes() + bytes as u64;
            if queue.charge.resize(total_bytes).is_ok() {
                return true;
            }
            if queue.bytes > 0 {
                queue.hub_awaits_room = true;
                return false;
            }
        }
        let needed_bytes = bytes as u64;
        let reservation = match std::mem::take(&mut queue.large_delivery) {
            ReservationState::Granted(reservation) | ReservationState::Assigned(reservation)
                if reservation.covers(needed_bytes) =>
            {
                Some(reservation)
            }
            // Only one watch at a time: taking the memory of the first one could block both.
            memory @ (ReservationState::Needed(_)
            | ReservationState::Waiting
            | ReservationState::Granted(_)) => {
                queue.large_delivery = memory;
                queue.other_watches_wait = true;
                return false;
            }
            ReservationState::Idle | ReservationState::Assigned(_) => self
                .large_responses
                .try_reserve(Resource::LongEvents, needed_bytes, &self.memory),
        };
        if let Some(reservation) = reservation {
            queue.large_delivery = ReservationState::Assigned(reservation);
            return true;
        }
        // No memory is free now. Wake the stream's task, which waits for it in place of the hub.
        queue.large_delivery = ReservationState::Needed(bytes);
        let waker = queue.waker.take();
        drop(queue);
        if let Some(waker) = waker {
            self.mailbox.queue_waker(waker);
        }
        false
    }

    fn account(&self) -> Option<&Arc<Account>> {
        Some(&self.account)
    }

    fn handled(&self) {
        let mut queue = self.queue.lock();
        queue.pending_requests = queue.pending_requests.saturating_sub(1);
        if queue.pending_requests == 0 {
            queue.key_bytes = 0;
        }
        if !queue.are_requests_paused || queue.pending_requests > PENDING_REQUESTS_MAX / 2 {
            return;
        }
        queue.are_requests_paused = false;
        let waker = queue.waker.take();
        drop(queue);
        if let Some(waker) = waker {
            self.mailbox.queue_waker(waker);
        }
    }
}

static NEXT_STREAM: AtomicU64 = AtomicU64::new(1);

pub(crate) fn next_stream_id() -> StreamId {
    StreamId(NEXT_STREAM.fetch_add(1, Ordering::Relaxed))
}
