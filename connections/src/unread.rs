//! Charges what clients have sent on streams that the server does not read.
//!
//! A handler stops reading requests while its client reads no responses. HTTP/2 then buffers them
//! up to the connection's window, and does not tell how many there are. So all bytes count that
//! arrive while some stream has unread data, less those that handlers have read.

use crate::connection_memory::INCLUDED_BYTES;
use holdfast_accounts::{Account, Resource, SteppedCharge};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll, Wake, Waker};

/// HTTP/2 receive window of a connection, in bytes.
pub const CONNECTION_WINDOW: u32 = 4 << 20;

/// The unread bytes of one connection. Only its worker uses this.
pub(crate) struct UnreadBytes {
    /// The streams that may have some.
    streams: AtomicUsize,
    state: Mutex<(usize, SteppedCharge)>,
}

impl UnreadBytes {
    pub(crate) fn new(account: &Arc<Account>) -> Arc<UnreadBytes> {
        let charge = SteppedCharge::new(account, Resource::Unread, INCLUDED_BYTES as u64);
        Arc::new(UnreadBytes {
            streams: AtomicUsize::new(0),
            state: Mutex::new((0, charge)),
        })
    }

    pub(crate) fn move_to(&self, account: &Arc<Account>) {
        self.state.lock().1.move_to(account);
    }

    /// Counts bytes from the client. Returns whether the account's share permits them.
    pub(crate) fn received(&self, bytes: usize) -> bool {
        if self.streams.load(Relaxed) == 0 {
            return true;
        }
        let (unread, charge) = &mut *self.state.lock();
        *unread = (*unread + bytes).min(CONNECTION_WINDOW as usize);
        charge.resize(*unread as u64).is_ok()
    }

    /// Counts bytes that a handler has read.
    pub(crate) fn read(&self, bytes: usize) {
        if self.streams.load(Relaxed) > 0 {
            self.release(bytes);
        }
    }

    fn release(&self, bytes: usize) {
        let (unread, charge) = &mut *self.state.lock();
        *unread = unread.saturating_sub(bytes);
        charge.shrink(*unread as u64);
    }

    fn stream_is_empty(&self) {
        if self.streams.fetch_sub(1, Relaxed) == 1 {
            self.release(usize::MAX);
        }
    }
}

/// Knows whether a stream may have unread data: from a wake-up until a poll finds none.
pub(crate) struct UnreadStream {
    shared: Arc<Shared>,
    waker: Waker,
}

struct Shared {
    connection: Arc<UnreadBytes>,
    /// The handler, while it has read everything.
    reader: Mutex<Option<Waker>>,
}

impl Wake for Shared {
    fn wake(self: Arc<Self>) {
        let reader = self.reader.lock().take();
        if let Some(reader) = reader {
            self.connection.streams.fetch_add(1, Relaxed);
            reader.wake();
        }
    }
}

impl UnreadStream {
    pub(crate) fn new(connection: Arc<UnreadBytes>) -> UnreadStream {
        connection.streams.fetch_add(1, Relaxed);
        let reader = Mutex::default();
        let shared = Arc::new(Shared { connection, reader });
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
            let before = self.shared.reader.lock().replace(context.waker().clone());
            if before.is_none() {
                self.shared.connection.stream_is_empty();
            }
        }
        frame
    }
}

impl Drop for UnreadStream {
    fn drop(&mut self) {
        let reader = self.shared.reader.lock().take();
        if reader.is_none() {
            self.shared.connection.stream_is_empty();
        }
    }
}
