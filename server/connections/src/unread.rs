//! Charges what clients have sent on streams that the server does not read.
//!
//! A handler stops reading requests while its client reads no responses. HTTP/2 then buffers them,
//! and does not tell how many there are. Each frame also keeps the whole buffer in memory into
//! which it was received, so the connection's window is no bound. Therefore all bytes of the
//! connection count that arrive while a stream has unread data, less those read from that stream.

use crate::connection_memory::INCLUDED_BYTES;
use holdfast_shares::{Account, Resource, SteppedCharge};
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

/// The unread bytes of one connection. Only its worker uses this.
pub(crate) struct UnreadBytes(Mutex<State>);

struct State {
    /// All bytes from the client.
    received: u64,
    /// How many streams may have unread data from each position in these bytes on.
    positions: BTreeMap<u64, usize>,
    charge: SteppedCharge,
}

impl State {
    fn unread(&self) -> u64 {
        let oldest = self.positions.first_key_value();
        oldest.map_or(0, |(position, _)| self.received.saturating_sub(*position))
    }

    fn add(&mut self, position: u64) {
        *self.positions.entry(position).or_default() += 1;
    }

    fn remove(&mut self, position: u64) {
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
        Arc::new(UnreadBytes(Mutex::new(State {
            received: 0,
            positions: BTreeMap::new(),
            charge: SteppedCharge::new(account, Resource::Unread, INCLUDED_BYTES as u64),
        })))
    }

    pub(crate) fn charge(&self) -> MappedMutexGuard<'_, SteppedCharge> {
        MutexGuard::map(self.0.lock(), |state| &mut state.charge)
    }

    /// Counts bytes from the client. Returns whether the account's share permits them.
    pub(crate) fn received(&self, bytes: usize) -> bool {
        let state = &mut *self.0.lock();
        state.received += bytes as u64;
        state.charge.resize(state.unread()).is_ok()
    }

    /// Notes that a stream may have unread data from now on.
    fn begin(&self) -> Reading {
        let state = &mut *self.0.lock();
        state.add(state.received);
        Reading::From(state.received)
    }
}

/// Knows whether a stream may have unread data: from a wake-up until a poll finds none.
pub(crate) struct UnreadStream {
    shared: Arc<Shared>,
    waker: Waker,
}

struct Shared {
    connection: Arc<UnreadBytes>,
    reading: Mutex<Reading>,
}

enum Reading {
    /// Data may wait from this position in the connection's bytes on.
    From(u64),
    /// The handler has read everything, and waits.
    Waiting(Waker),
    Ended,
}

impl Wake for Shared {
    fn wake(self: Arc<Self>) {
        let mut reading = self.reading.lock();
        if matches!(*reading, Reading::Waiting(_))
            && let Reading::Waiting(handler) =
                std::mem::replace(&mut *reading, self.connection.begin())
        {
            drop(reading);
            handler.wake();
        }
    }
}

impl UnreadStream {
    pub(crate) fn new(connection: Arc<UnreadBytes>) -> UnreadStream {
        let shared = Arc::new(Shared {
            reading: Mutex::new(connection.begin()),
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
            self.set_empty(Reading::Waiting(context.waker().clone()));
        }
        frame
    }

    /// Counts bytes that the handler has read.
    pub(crate) fn read(&self, bytes: usize) {
        if let Reading::From(position) = &mut *self.shared.reading.lock() {
            let mut state = self.shared.connection.0.lock();
            let after = state.received.min(*position + bytes as u64);
            state.add(after);
            state.remove(std::mem::replace(position, after));
        }
    }

    fn set_empty(&self, next: Reading) {
        let before = std::mem::replace(&mut *self.shared.reading.lock(), next);
        if let Reading::From(position) = before {
            self.shared.connection.0.lock().remove(position);
        }
    }
}

impl Drop for UnreadStream {
    fn drop(&mut self) {
        self.set_empty(Reading::Ended);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connection_memory::lone_account;

    const MIB: usize = 1 << 20;

    #[test]
    fn everything_counts_that_arrives_after_the_oldest_unread_frame() {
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
        assert!(connection.received(500 * MIB));

        // Far more than the window: other frames lie between those of the stalled stream.
        stalled.waker.wake_by_ref();
        other.waker.wake_by_ref();
        assert!(connection.received(90 * MIB));
        other.read(80 * MIB);
        drain(&other);
        assert_eq!(held_mib(), 90);
        stalled.read(10 * MIB);
        assert_eq!(held_mib(), 80);
        assert!(!connection.received(30 * MIB));
        drop(stalled);
        assert_eq!(held_mib(), 0);
    }
}
