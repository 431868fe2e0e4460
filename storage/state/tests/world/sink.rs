//! A watch stream's receiving end for tests. It records all deliveries, and can simulate a slow
//! client.

use holdfast_state::watch::{Delivery, DeliveryKind, Inbox, Message, StreamId, WatchSink};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

/// A stream's receiving end, with room for a limited number of responses with events.
pub(crate) struct Sink {
    pub(crate) stream: StreamId,
    pub(crate) inbox: Arc<Inbox>,
    /// The tenant's current compacted revision, which the `Applier` updates.
    pub(crate) compacted: Arc<AtomicI64>,
    pub(crate) state: Mutex<SinkState>,
}

pub(crate) struct SinkState {
    /// All deliveries so far. The number is the tenant's compacted revision when the delivery
    /// arrived, which tells the checks whether old rows could be missing.
    pub(crate) deliveries: Vec<(Delivery, i64)>,
    /// How many more responses with events the sink accepts.
    pub(crate) room: usize,
    /// Whether the hub found the sink full, and waits for `Message::Room`. `give_room` clears this.
    pub(crate) starved: bool,
    /// Whether the hub ever found the sink full, so that a watch may have fallen behind. Never
    /// cleared.
    pub(crate) was_starved: bool,
}

impl WatchSink for Sink {
    fn push(&self, delivery: Delivery) {
        let mut state = self.state.lock();
        if let DeliveryKind::Events {
            fragment: false, ..
        } = &delivery.kind
        {
            state.room = state.room.saturating_sub(1);
        }
        let compacted = self.compacted.load(Ordering::SeqCst);
        state.deliveries.push((delivery, compacted));
    }

    fn has_room(&self) -> bool {
        let mut state = self.state.lock();
        let room = state.room > 0;
        state.starved |= !room;
        state.was_starved |= !room;
        room
    }
}

impl Sink {
    /// Sets the room, and notifies the hub if it waits for room.
    pub(crate) fn give_room(&self, room: usize) {
        let mut state = self.state.lock();
        state.room = room;
        if room > 0 && std::mem::take(&mut state.starved) {
            drop(state);
            self.inbox.push(Message::Room {
                stream: self.stream,
            });
        }
    }
}
