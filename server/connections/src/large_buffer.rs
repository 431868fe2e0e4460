//! Frees large buffers on another thread, so that no worker is blocked. The allocator returns such
//! a buffer to the kernel at once, which takes a millisecond for every 8 MiB.

use bytes::Bytes;
use std::thread;

/// jemalloc's `oversize_threshold`. Its background thread takes care of smaller buffers.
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

/// Converts a buffer without copying it.
pub(crate) fn into_bytes<T: AsRef<[u8]> + Into<Bytes> + Send + 'static>(buffer: T) -> Bytes {
    match buffer.as_ref().len() < LARGE_BYTES {
        true => buffer.into(),
        false => Bytes::from_owner(DropOnOwnThread(Some(buffer))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;

    /// Reports the thread that drops it.
    struct Probe(Vec<u8>, mpsc::Sender<thread::ThreadId>);

    impl AsRef<[u8]> for Probe {
        fn as_ref(&self) -> &[u8] {
            &self.0
        }
    }

    impl From<Probe> for Bytes {
        fn from(probe: Probe) -> Bytes {
            Bytes::from_owner(probe)
        }
    }

    impl Drop for Probe {
        fn drop(&mut self) {
            self.1.send(thread::current().id()).unwrap();
        }
    }

    #[test]
    fn only_large_buffers_are_freed_on_another_thread() {
        for (length, is_elsewhere) in [(LARGE_BYTES - 1, false), (LARGE_BYTES, true)] {
            let (sender, dropped) = mpsc::channel();
            assert_eq!(into_bytes(Probe(vec![0; length], sender)).len(), length);
            assert_eq!(
                dropped.recv().unwrap() != thread::current().id(),
                is_elsewhere
            );
        }
    }
}
