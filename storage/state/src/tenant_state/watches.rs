//! What the state machine and the watch hub know of each other's progress in one tenant.

use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};

/// The watch streams of a tenant.
#[derive(Default)]
pub struct Watches {
    /// A stream is counted before its first watch reads the revision, so that no event is missed:
    /// later changes are applied under the index's lock, and see the count.
    streams: AtomicUsize,
    /// The revision up to which the hub's inbox has all messages.
    pub(crate) published: AtomicI64,
}

impl Watches {
    /// A watch stream was opened; see [`Watches::stream_closed`].
    pub fn stream_opened(&self) {
        self.streams.fetch_add(1, Ordering::SeqCst);
    }

    /// A watch stream that was counted is closed.
    pub fn stream_closed(&self) {
        self.streams.fetch_sub(1, Ordering::SeqCst);
    }

    /// How many watch streams are open.
    pub fn stream_count(&self) -> usize {
        self.streams.load(Ordering::SeqCst)
    }
}
