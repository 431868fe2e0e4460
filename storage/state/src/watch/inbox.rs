//! The hub's queue: transactions from the state machine and requests from streams, in one order.

use super::{AuthNotice, PermissionChange, SharedSink, StreamId, Transaction, WatchRequest};
use holdfast_auth::Caller;
use holdfast_storage::TenantId;
use parking_lot::{Condvar, Mutex};
use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::time::Instant;

/// A message to the hub.
#[derive(Clone)]
pub enum Message {
    /// Applied changes.
    Applied(Vec<Transaction>),
    /// Users or roles were changed.
    Auth(AuthNotice),
    /// A received snapshot has replaced the state. The store has all earlier events that the hub
    /// did not receive. A notice with [`PermissionChange::Replaced`] precedes this message.
    Installed {
        /// The tenant.
        tenant: TenantId,
        /// The revision of the new state.
        revision: i64,
    },
    /// A stream was opened.
    Open {
        /// Its id.
        stream: StreamId,
        /// The tenant whose keys it watches.
        tenant: TenantId,
        /// Receives the deliveries.
        sink: SharedSink,
    },
    /// Create a watch.
    Create {
        /// The stream.
        stream: StreamId,
        /// The requested watch.
        request: WatchRequest,
        /// The caller, whose permission the hub checks again.
        caller: Caller,
    },
    /// Tell the stream that a watch is refused, after the responses to its earlier requests.
    Refuse {
        /// The stream.
        stream: StreamId,
        /// The revision for the response's header.
        revision: i64,
        /// Why.
        reason: String,
    },
    /// Cancel a watch.
    Cancel {
        /// The stream.
        stream: StreamId,
        /// Its id.
        watch_id: i64,
    },
    /// The client requests the progress of the stream's watches.
    Progress {
        /// The stream.
        stream: StreamId,
    },
    /// A sink that had no room has room again.
    Room {
        /// The stream.
        stream: StreamId,
    },
    /// The stream was closed.
    Close {
        /// Its id.
        stream: StreamId,
    },
    /// The slow lane has finished some work, or another thread has left some.
    Continue,
    /// Stop the hub's thread.
    Stop,
}

/// Maximum transactions that wait for the hub. More are dropped here, and the watches catch up from
/// the store: a burst of writes costs neither memory nor the writers' time.
pub(super) const BACKLOG_MAX: usize = 16_384;
/// Maximum bytes of changes that wait for the hub, because a few large values take as much memory
/// as many small ones.
pub(super) const BACKLOG_BYTES_MAX: usize = 64 << 20;
/// Maximum users and roles in the changes that wait for the hub: some ten megabytes. Such a change
/// must not be dropped; above the limit, all watches that it may affect end.
pub(super) const AUTH_ITEMS_MAX: usize = 100_000;

/// Maximum bytes of changes that the applying thread delivers itself.
const INLINE_BYTES_MAX: usize = 32 << 10;
/// Maximum number of changes that the applying thread delivers itself.
const INLINE_EVENTS_MAX: usize = 4;

/// Runs one short turn of the hub on the calling thread, if that is possible now. Returns whether
/// nothing is left for the hub's own thread.
pub(super) type InlineTurn = Box<dyn Fn() -> bool + Send + Sync>;

/// The hub's queue. Transactions are limited by [`BACKLOG_MAX`] and [`BACKLOG_BYTES_MAX`]. A
/// stream's requests are read only while its sink has room. Changes of users and roles are never
/// dropped and keep their position; they are limited by [`AUTH_ITEMS_MAX`].
#[derive(Default)]
pub struct Inbox {
    queue: Mutex<Queue>,
    arrived: Condvar,
    pub(super) inline_turn: OnceLock<InlineTurn>,
}

/// Changes that are in the inbox, of which the hub's thread was not notified.
#[must_use = "the changes wait until `deliver` is called"]
pub(crate) struct Deferred<'a>(&'a Inbox);

impl Deferred<'_> {
    /// Delivers them on this thread if possible, and otherwise wakes the hub. The caller must hold
    /// no lock of a tenant.
    pub(crate) fn deliver(self) {
        if !self.0.inline_turn.get().is_some_and(|turn| turn()) {
            self.0.queue.lock().messages.push(Message::Continue);
            self.0.arrived.notify_one();
        }
    }
}

#[derive(Default)]
struct Queue {
    messages: Vec<Message>,
    transactions: usize,
    bytes: usize,
    /// The size of the queued changes of permissions, which [`AUTH_ITEMS_MAX`] limits.
    rights: usize,
    overflowed: bool,
    /// Whether the hub's thread has nothing to do.
    is_idle: bool,
    watches: usize,
    behind: usize,
}

/// The work of the hub, for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HubLoad {
    /// Watches that exist.
    pub watches: usize,
    /// Watches that are catching up from the store.
    pub behind: usize,
    /// Transactions that wait to be delivered.
    pub transactions: usize,
    /// Users and roles in the changes that wait to be processed.
    pub rights: usize,
}

/// What the hub took from its [`Inbox`].
pub(super) struct InboxBatch {
    /// In the order in which they were pushed.
    pub(super) messages: Vec<Message>,
    /// Whether transactions were dropped. Those in `messages` are later ones.
    pub(super) overflowed: bool,
}

impl Inbox {
    /// Adds a message and wakes the hub.
    pub fn push(&self, message: Message) {
        self.push_all([message]);
    }

    /// Adds consecutive messages, and wakes the hub.
    pub fn push_all(&self, messages: impl IntoIterator<Item = Message>) {
        let mut queue = self.queue.lock();
        let was_empty = queue.messages.is_empty();
        for message in messages {
            queue.push(message);
        }
        let wake = was_empty && !queue.messages.is_empty();
        drop(queue);
        if wake {
            self.arrived.notify_one();
        }
    }

    /// Adds the messages of an applied entry. A few small changes do not wake an idle hub. At a low
    /// rate of writes, waking it and then the workers costs more than their delivery.
    pub(crate) fn push_applied(&self, messages: &mut Vec<Message>) -> Option<Deferred<'_>> {
        let is_small = matches!(&messages[..], [Message::Applied(all)]
            if all.iter().map(|t| t.events.len()).sum::<usize>() <= INLINE_EVENTS_MAX
                && all.iter().map(Transaction::bytes).sum::<usize>() <= INLINE_BYTES_MAX);
        if is_small {
            let mut queue = self.queue.lock();
            if queue.is_idle && queue.messages.is_empty() {
                messages.drain(..).for_each(|message| queue.push(message));
                return Some(Deferred(self));
            }
        }
        if !messages.is_empty() {
            self.push_all(messages.drain(..));
        }
        None
    }

    /// The work of the hub.
    pub fn load(&self) -> HubLoad {
        let queue = self.queue.lock();
        HubLoad {
            watches: queue.watches,
            behind: queue.behind,
            transactions: queue.transactions,
            rights: queue.rights,
        }
    }

    /// Notes how many watches the hub has, and how many of them are behind.
    pub(super) fn report(&self, (watches, behind): (usize, usize)) {
        let mut queue = self.queue.lock();
        queue.watches = watches;
        queue.behind = behind;
    }

    /// Takes all messages.
    pub(super) fn take(&self) -> InboxBatch {
        let mut queue = self.queue.lock();
        queue.transactions = 0;
        queue.bytes = 0;
        queue.rights = 0;
        InboxBatch {
            messages: std::mem::take(&mut queue.messages),
            overflowed: std::mem::take(&mut queue.overflowed),
        }
    }

    /// Waits until there is a message, or `deadline` has passed.
    pub fn wait(&self, deadline: Instant) {
        let mut queue = self.queue.lock();
        queue.is_idle = true;
        while queue.messages.is_empty()
            && !self.arrived.wait_until(&mut queue, deadline).timed_out()
        {}
        queue.is_idle = false;
    }
}

impl Queue {
    fn push(&mut self, message: Message) {
        match &message {
            Message::Applied(transactions) => {
                if self.transactions > BACKLOG_MAX || self.bytes > BACKLOG_BYTES_MAX {
                    self.messages.retain(|m| !matches!(m, Message::Applied(_)));
                    self.transactions = 0;
                    self.bytes = 0;
                    self.overflowed = true;
                }
                let bytes = transactions.iter().map(Transaction::bytes);
                self.transactions += transactions.len();
                self.bytes += bytes.sum::<usize>();
            }
            Message::Auth(notice) => {
                self.rights += notice.weight();
                if self.rights > AUTH_ITEMS_MAX {
                    self.messages.push(message);
                    self.collapse_auth_notices();
                    return;
                }
            }
            _ => {}
        }
        self.messages.push(message);
    }

    /// Frees memory when too many changes of users and roles wait. For the tenant whose notices are
    /// largest, keeps only the first notice, which then ends all watches that exist at its
    /// position. Later watches are checked against the state at their creation, which has all of
    /// these changes.
    fn collapse_auth_notices(&mut self) {
        let mut weights: BTreeMap<TenantId, usize> = BTreeMap::new();
        for message in &self.messages {
            if let Message::Auth(notice) = message {
                *weights.entry(notice.tenant).or_default() += notice.weight();
            }
        }
        let Some((tenant, weight)) = weights.into_iter().max_by_key(|(_, weight)| *weight) else {
            return;
        };
        let mut is_first = true;
        self.messages.retain_mut(|message| match message {
            Message::Auth(notice) if notice.tenant == tenant => {
                notice.rights = PermissionChange::Unknown;
                std::mem::take(&mut is_first)
            }
            _ => true,
        });
        // The one remaining notice weighs 1.
        self.rights -= weight - 1;
    }
}
