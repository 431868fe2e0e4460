//! Charges what clients have sent on streams that the server does not read.
//!
//! A handler stops reading requests while its client reads no responses. The requests then wait in
//! buffers below the handler, where they are not counted as messages.
//!
//! This module charges an upper bound: all bytes that the connection receives while a stream has
//! unread data, less those that the handler then reads from that stream. For example, a stream gets
//! data when the connection has received 100 bytes. At 900 bytes, its handler has read 50. The
//! charge is 900 − (100 + 50) = 750 bytes. With several streams, the oldest position counts.

use crate::connection_memory::INCLUDED_BYTES;
use holdfast_runtime::shares::{Account, Resource, SteppedCharge};
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

/// The unread bytes of one connection. Only its worker uses this.
pub(crate) struct UnreadBytes(Mutex<UnreadState>);

struct UnreadState {
    /// The number of bytes that the client has sent. A *position* is a value of this counter.
    received: u64,
    /// For each position, the number of streams whose unread data may begin there.
    positions: BTreeMap<u64, usize>,
    charge: SteppedCharge,
}

impl UnreadState {
    fn unread(&self) -> u64 {
        let oldest = self.positions.first_key_value();
        oldest.map_or(0, |(position, _)| self.received.saturating_sub(*position))
    }

    fn add_position(&mut self, position: u64) {
        *self.positions.entry(position).or_default() += 1;
    }

    fn remove_position(&mut self, position: u64) {
        if let Entry::Occupied(mut streams) = self.positions.entry(position) {
            *streams.get_mut() -= 1;
            if *streams.get() == 0 {
                streams.remove();
            }
        }
        self.charge.shrink(self.unread());
    }
}

impl UnreadBytes {
    pub(crate) fn new(account: &Arc<Account>) -> Arc<UnreadBytes> {
        Arc::new(UnreadBytes(Mutex::new(UnreadState {
            received: 0,
            positions: BTreeMap::new(),
            charge: SteppedCharge::new(account, Resource::Unread, INCLUDED_BYTES as u64),
        })))
    }

    pub(crate) fn charge(&self) -> MappedMutexGuard<'_, SteppedCharge> {
        MutexGuard::map(self.0.lock(), |state| &mut state.charge)
    }

    /// Counts bytes from the client. Returns whether the account's share permits them.
    pub(crate) fn count_received(&self, bytes: usize) -> bool {
        let state = &mut *self.0.lock();
        state.received += bytes as u64;
        state.charge.resize(state.unread()).is_ok()
    }

    /// Notes that a stream may have unread data from now on.
    fn mark_unread(&self) -> ReadState {
        let state = &mut *self.0.lock();
        state.add_position(state.received);
        ReadState::UnreadFrom(state.received)
    }
}

/// Tracks whether a stream may have unread data. It intercepts the handler's waker: data may be
/// waiting from a wake-up until a poll finds none.
pub(crate) struct UnreadStream {
    shared: Arc<StreamWaker>,
    waker: Waker,
}

struct StreamWaker {
    connection: Arc<UnreadBytes>,
    read_state: Mutex<ReadState>,
}

enum ReadState {
    /// Data may wait from this position in the connection's bytes on.
    UnreadFrom(u64),
    /// The handler has read everything, and waits.
    Waiting(Waker),
    Ended,
}

impl Wake for StreamWaker {
    fn wake(self: Arc<Self>) {
        let mut read_state = self.read_state.lock();
        if matches!(*read_state, ReadState::Waiting(_))
            && let ReadState::Waiting(handler) =
                std::mem::replace(&mut *read_state, self.connection.mark_unread())
        {
            drop(read_state);
            handler.wake();
        }
    }
}

impl UnreadStream {
    pub(crate) fn new(connection: Arc<UnreadBytes>) -> UnreadStream {
        let shared = Arc::new(StreamWaker {
            read_state: Mutex::new(connection.mark_unread()),
            connection,
        });
        let waker = shared.clone().into();
        UnreadStream { shared, waker }
    }

    /// Polls for the stream's next frame. `next` must not wake its own waker.
    pub(crate) fn poll<T>(
        &self,
        context: &Context<'_>,
        next: impl FnOnce(&mut Context<'_>) -> Poll<Option<T>>,
    ) -> Poll<Option<T>> {
        let frame = next(&mut Context::from_waker(&self.waker));
        if !matches!(frame, Poll::Ready(Some(_))) {
            self.set_empty(ReadState::Waiting(context.waker().clone()));
        }
        frame
    }

    /// Counts bytes that the handler has read.
    pub(crate) fn count_read(&self, bytes: usize) {
        if let ReadState::UnreadFrom(position) = &mut *self.shared.read_state.lock() {
            let mut state = self.shared.connection.0.lock();
            let after = state.received.min(*position + bytes as u64);
            state.add_position(after);
            state.remove_position(std::mem::replace(position, after));
        }
    }

    fn set_empty(&self, next: ReadState) {
        let before = std::mem::replace(&mut *self.shared.read_state.lock(), next);
        if let ReadState::UnreadFrom(position) = before {
            self.shared.connection.0.lock().remove_position(position);
        }
    }
}

impl Drop for UnreadStream {
    fn drop(&mut self) {
        self.set_empty(ReadState::Ended);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connection_memory::lone_account;

    const MIB: usize = 1 << 20;

    #[test]
    fn all_bytes_after_the_oldest_unread_frame_are_charged() {
        let account = lone_account(800 << 20);
        let held_mib = || account.holdings().of(Resource::Unread) >> 20;
        let connection = UnreadBytes::new(&account);
        let [stalled, other] = [(); 2].map(|()| UnreadStream::new(connection.clone()));
        let drain = |stream: &UnreadStream| {
            let context = Context::from_waker(Waker::noop());
            let _ = stream.poll(&context, |_| Poll::<Option<()>>::Pending);
        };
        drain(&stalled);
        drain(&other);
        assert!(connection.count_received(500 * MIB));

        // Far more than the window: other frames lie between those of the stalled stream.
        stalled.waker.wake_by_ref();
        other.waker.wake_by_ref();
        assert!(connection.count_received(90 * MIB));
        other.count_read(80 * MIB);
        drain(&other);
        assert_eq!(held_mib(), 90);
        stalled.count_read(10 * MIB);
        assert_eq!(held_mib(), 80);
        assert!(!connection.count_received(30 * MIB));
        drop(stalled);
        assert_eq!(held_mib(), 0);
    }
}
