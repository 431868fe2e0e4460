//! Places in long work at which its thread may pause. Whoever starts the work decides.

use std::cell::RefCell;

thread_local! {
    static HANDLER: RefCell<Option<Box<dyn FnMut()>>> = const { RefCell::new(None) };
}

/// Runs `work`, and calls `handler` at each [`yield_point`] in it, and at its end.
pub fn with_yield_points<T>(handler: impl FnMut() + 'static, work: impl FnOnce() -> T) -> T {
    let outer = HANDLER.replace(Some(Box::new(handler)));
    let result = work();
    yield_point();
    HANDLER.set(outer);
    result
}

/// Call this every few hundred microseconds, and not with a lock that requests need.
pub fn yield_point() {
    HANDLER.with_borrow_mut(|handler| handler.as_mut().map(|handler| handler()));
}

/// Returns a function that is a [`yield_point`] at every 2,048th call, for steps of some ten
/// nanoseconds.
pub fn rare_yield_point() -> impl FnMut() {
    let mut calls = 0_u64;
    move || {
        calls += 1;
        if calls.is_multiple_of(2_048) {
            yield_point();
        }
    }
}

/// Has a [`yield_point`] about every 100 µs in work on rows of any size.
#[derive(Debug, Default)]
pub struct ByteSteps {
    bytes: usize,
}

impl ByteSteps {
    /// Bytes between two yield points. They may each need a page fault, a copy and a checksum.
    const STEP_BYTES: usize = 64 << 10;
    /// Each row takes as long as this many bytes.
    const ROW_BYTES: usize = 256;

    /// Counts a row of this many bytes.
    #[inline]
    pub fn count_row(&mut self, bytes: usize) {
        self.count(Self::ROW_BYTES + bytes);
    }

    /// Passes the bytes of a row to `take`, in pieces if they are many.
    pub fn in_pieces(&mut self, bytes: &[u8], mut take: impl FnMut(&[u8])) {
        for piece in bytes.chunks(Self::STEP_BYTES) {
            take(piece);
            self.count(piece.len());
        }
    }

    #[inline]
    fn count(&mut self, bytes: usize) {
        self.bytes += bytes;
        if self.bytes >= Self::STEP_BYTES {
            self.bytes = 0;
            yield_point();
        }
    }
}
