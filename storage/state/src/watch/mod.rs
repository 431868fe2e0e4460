//! Watches deliver every change, in order, to all clients that requested it, without delaying the
//! log or growing without limit.
//!
//! The state machine puts each transaction's events into the [`Inbox`]. The [`Hub`], mostly on its
//! own thread, delivers them to streams. A watch is *current* (fed by the inbox) or *behind* (fed
//! from the store, because it starts in the past or because its stream had no room). Nothing is
//! queued for a stream without room: the watch falls behind and catches up from the store.
//!
//! A watch ends at the position in the log where its caller loses the permission. Changes of users
//! and roles come through the same inbox as the events, in log order. Catch-up reads only up to the
//! revision that the hub has processed. So no later event reaches the watch, however slow its
//! stream is.
//!
//! A member that lags far behind receives a snapshot. The inbox then has no events for the gap
//! between the two states. The watches fall behind and are fed from the received store, or end if
//! events that they lack were compacted. The permissions during the gap are unknown, too. A watch
//! continues only if the states before and after it prove that the permission was never withdrawn.

mod hub;
mod inbox;
mod intervals;
mod permission;

pub use hub::{Hub, HubLimits, SlowLane};
pub(crate) use inbox::Deferred;
pub use inbox::{HubLoad, Inbox, Message};
pub(crate) use permission::may_watch;
pub use permission::{AuthNotice, CancelReason, PermissionChange, denial_reason};

use crate::request::response::Refusal;
use bytes::Bytes;
use holdfast_auth::{Caller, Denied, KeyRange};
use holdfast_runtime::shares::Account;
use holdfast_storage::mvcc::Changes;
use holdfast_storage::{Revision, Row, TenantId};
use std::sync::Arc;

/// One change, as watchers see it.
#[derive(Clone, Debug)]
pub struct Event {
    /// The new row.
    pub row: Row,
    /// The row that it replaced; `None` for a creation.
    pub replaced: Option<Revision>,
}

/// All changes of one transaction, in order.
#[derive(Clone, Debug)]
pub struct Transaction {
    /// The tenant.
    pub tenant: TenantId,
    /// Its revision.
    pub main: i64,
    /// The changes.
    pub events: Vec<Event>,
}

impl Transaction {
    /// The approximate memory of the changes.
    fn bytes(&self) -> usize {
        let rows = self.events.iter().map(|event| &event.row);
        rows.map(|row| size_of::<Event>() + row.key.len() + row.value.len())
            .sum()
    }
}

/// The id of a stream, unique in the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamId(pub u64);

/// A requested watch.
#[derive(Clone, Debug)]
pub struct WatchRequest {
    /// The id that the client chose; 0 lets the hub choose.
    pub id: i64,
    /// Which keys.
    pub keys: KeyRange,
    /// The first revision to deliver; 0 means the next one.
    pub start: i64,
    /// Whether the watch periodically receives the current revision while it is idle.
    pub progress: bool,
    /// Omit puts.
    pub no_put: bool,
    /// Omit deletes.
    pub no_delete: bool,
    /// Include the previous row of each change.
    pub previous: bool,
    /// Split responses that are larger than [`HubLimits::fragment_bytes`].
    pub fragment: bool,
}

/// What the hub sends to a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delivery {
    /// The watch, or -1 for none or all.
    pub watch_id: i64,
    /// The revision for the header; 0 leaves it out.
    pub revision: i64,
    /// The content.
    pub kind: DeliveryKind,
}

/// The content of a [`Delivery`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DeliveryKind {
    /// The watch was created.
    Created,
    /// The watch was refused.
    Rejected {
        /// The reason, in etcd's words.
        reason: String,
    },
    /// The watch has ended.
    Canceled {
        /// The compacted revision that ended it, or 0.
        compacted: i64,
        /// Why the watch has ended.
        reason: CancelReason,
    },
    /// Changes, each an encoded event.
    Events {
        /// The events, in order.
        events: Vec<Bytes>,
        /// Whether more of the same response follows.
        fragment: bool,
    },
    /// There was no event up to the header's revision.
    Progress,
}

impl Delivery {
    /// The approximate memory of the delivery, in bytes.
    pub fn weight(&self) -> usize {
        let events = match &self.kind {
            DeliveryKind::Events { events, .. } => events.iter().map(memory_of_event).sum(),
            _ => 0,
        };
        events + size_of::<Delivery>()
    }
}

/// The memory of an encoded event, with its handle, the count of its owners, and the allocator's
/// rounding. For the deletion of a short key, those are twice the event.
fn memory_of_event(event: &Bytes) -> usize {
    event.len() + 72
}

/// The receiving end of a watch stream.
pub trait WatchSink: Send + Sync {
    /// Queues a delivery, but wakes no reader: the hub calls [`Wake::wake`] after each batch.
    fn push(&self, delivery: Delivery);

    /// Whether events may be queued. A sink that returned false sends [`Message::Room`] once it has
    /// room again.
    fn has_room(&self) -> bool;

    /// Whether the next delivery, of this many bytes, may be queued. Called after
    /// [`has_room`](Self::has_room) returned true, when the length is known. A sink that returned
    /// false sends [`Message::Room`], too.
    fn has_room_for(&self, _bytes: usize) -> bool {
        true
    }

    /// One of the stream's requests ([`Message::Create`], [`Message::Cancel`],
    /// [`Message::Progress`]) was processed. The stream can use this to limit its pending requests.
    fn handled(&self) {}

    /// The account that is charged for the stream. A tenant's streams without an account are
    /// scheduled together.
    fn account(&self) -> Option<&Arc<Account>> {
        None
    }
}

/// Wakes the readers of all sinks that were pushed to since the last call.
pub trait Wake: Send + Sync {
    /// Wakes the readers.
    fn wake(&self);
}

/// The hub's queries to the state and the store.
pub trait History: Send + Sync {
    /// The tenant's current revision.
    fn revision(&self, tenant: TenantId) -> i64;
    /// The tenant's compacted revision, -1 for none.
    fn compacted(&self, tenant: TenantId) -> i64;
    /// The revision up to which the tenant's events were put into the inbox.
    fn published(&self, tenant: TenantId) -> i64;
    /// The rows from `from` on, in order, until `visit` returns false.
    ///
    /// # Errors
    /// A text when the store cannot be read.
    fn scan(
        &self,
        tenant: TenantId,
        from: i64,
        through: i64,
        visit: &mut dyn FnMut(Row) -> bool,
    ) -> Result<(), String>;
    /// The first changes of these keys, if the index finds them quickly.
    fn changes(
        &self,
        _tenant: TenantId,
        _keys: &[&KeyRange],
        _from: i64,
        _through: i64,
    ) -> Option<Changes> {
        None
    }
    /// The row of `key` before revision `main`, unless it is deleted, compacted or was never there.
    ///
    /// # Errors
    /// The row cannot be read.
    fn before(&self, tenant: TenantId, key: &[u8], main: i64) -> Result<Option<Row>, Refusal>;
    /// Whether a caller may watch these keys now.
    ///
    /// # Errors
    /// [`Denied`] if not.
    fn may_watch(&self, tenant: TenantId, caller: &Caller, keys: &KeyRange) -> Result<(), Denied>;
    /// The maximum number of a tenant's watches.
    fn max_watches(&self, _tenant: TenantId) -> usize {
        usize::MAX
    }
    /// The row at a revision, unless it was compacted.
    ///
    /// # Errors
    /// The row cannot be read.
    fn row(&self, tenant: TenantId, revision: Revision) -> Result<Option<Row>, Refusal>;
}

/// Encodes an event for the wire, with the previous row if requested.
pub type EncodeEvent = fn(&Row, Option<&Row>) -> Bytes;

/// A sink that many watches share.
pub type SharedSink = Arc<dyn WatchSink>;
