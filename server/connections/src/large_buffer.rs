//! Buffers for responses. The allocator returns large ones to the kernel at once, so each gets fresh
//! pages. Those are huge pages if the kernel has any, which saves most page faults. They are freed
//! on another thread, because that can take a millisecond for every 8 MiB.

use bytes::Bytes;
use memmap2::{Advice, MmapMut};
use std::thread;

/// jemalloc's `oversize_threshold`. It uses smaller buffers again.
const LARGE_BYTES: usize = 8 << 20;

/// A value that is dropped on a thread of its own.
struct DropOnOwnThread<T: Send + 'static>(Option<T>);

impl<T: AsRef<[u8]> + Send> AsRef<[u8]> for DropOnOwnThread<T> {
    fn as_ref(&self) -> &[u8] {
        self.0.as_ref().map_or(&[], T::as_ref)
    }
}

impl<T: Send> Drop for DropOnOwnThread<T> {
    fn drop(&mut self) {
        let value = self.0.take();
        let thread = thread::Builder::new().name("hf-free".to_owned());
        // If no thread can be started, the value is dropped here.
        let _ = thread.spawn(|| drop(value));
    }
}

/// A buffer of this length, as `fill` leaves it.
pub(crate) fn filled(length: usize, fill: impl FnOnce(&mut [u8])) -> Bytes {
    if length >= LARGE_BYTES
        && let Ok(mut pages) = MmapMut::map_anon(length)
    {
        // Ordinary pages work, too.
        let _ = pages.advise(Advice::HugePage);
        fill(&mut pages);
        return Bytes::from_owner(DropOnOwnThread(Some(pages)));
    }
    #[expect(
        clippy::slow_vector_initialization,
        reason = "jemalloc zeroes long buffers by taking fresh pages from the kernel"
    )]
    let mut buffer = Vec::with_capacity(length);
    buffer.resize(length, 0);
    fill(&mut buffer);
    buffer.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;

    /// Reports the thread that drops it.
    struct Probe(mpsc::Sender<thread::ThreadId>);

    impl Drop for Probe {
        fn drop(&mut self) {
            self.0.send(thread::current().id()).unwrap();
        }
    }

    #[test]
    fn a_value_is_dropped_on_another_thread() {
        let (sender, dropped) = mpsc::channel();
        drop(DropOnOwnThread(Some(Probe(sender))));
        assert_ne!(dropped.recv().unwrap(), thread::current().id());
    }

    #[test]
    fn a_buffer_of_any_length_has_what_was_written() {
        for length in [0, LARGE_BYTES - 1, LARGE_BYTES + 1] {
            assert_eq!(filled(length, |it| it.fill(7)), vec![7; length]);
        }
    }
}
