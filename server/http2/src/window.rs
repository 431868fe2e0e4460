//! Flow control of received data (RFC 9113, sections 5.2 and 6.9).

/// The size of every window until settings or updates change it.
pub(crate) const INITIAL_BYTES: u32 = 65_535;

/// What the client may send on a stream, or on the connection.
pub(crate) struct ReceiveWindow {
    /// The window as the client knows it.
    announced: u32,
    /// Bytes that are free again, of which the client does not know yet.
    released: u32,
}

impl ReceiveWindow {
    pub(crate) fn new(bytes: u32) -> ReceiveWindow {
        ReceiveWindow {
            announced: bytes,
            released: 0,
        }
    }

    /// Subtracts received bytes from the window. Returns whether the client was allowed to send
    /// them.
    pub(crate) fn take(&mut self, bytes: u32) -> bool {
        let left = self.announced.checked_sub(bytes);
        left.map(|left| self.announced = left).is_some()
    }

    /// Frees bytes that were taken, and returns the increment of a `WINDOW_UPDATE` if one is due.
    /// That depends on what the client has left, because stalled streams may hold most of the
    /// window.
    pub(crate) fn release(&mut self, bytes: u32) -> Option<u32> {
        self.released += bytes;
        if self.released <= self.announced / 2 {
            return None;
        }
        self.announced += self.released;
        Some(std::mem::take(&mut self.released))
    }
}
