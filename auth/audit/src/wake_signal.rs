//! Wakes the collector thread.

use parking_lot::{Condvar, Mutex};
use std::{sync::mpsc, time::Duration};

/// Wakes the collector, which also wakes up by timeout.
#[derive(Debug, Default)]
pub(crate) struct WakeSignal {
    wakeup: Mutex<Wakeup>,
    changed: Condvar,
}

/// What the collector must do after it wakes up.
#[derive(Debug, Default)]
pub(crate) struct Wakeup {
    /// Collect now, before the timeout.
    pub(crate) collect_now: bool,
    /// One sender for each waiting flush. The collector attaches them to its next block, so the
    /// channels close when all sinks have released that block.
    pub(crate) flushes: Vec<mpsc::Sender<()>>,
    pub(crate) stop: bool,
}

impl WakeSignal {
    pub(crate) fn wake(&self) {
        let mut wakeup = self.wakeup.lock();
        // An earlier call has already woken the collector.
        if !wakeup.collect_now {
            wakeup.collect_now = true;
            self.changed.notify_one();
        }
    }

    pub(crate) fn flush(&self) -> mpsc::Receiver<()> {
        let (sender, receiver) = mpsc::channel();
        self.wakeup.lock().flushes.push(sender);
        self.changed.notify_one();
        receiver
    }

    pub(crate) fn stop(&self) {
        self.wakeup.lock().stop = true;
        self.changed.notify_one();
    }

    /// Waits for a request or the timeout.
    pub(crate) fn wait(&self, time: Duration) -> Wakeup {
        let mut wakeup = self.wakeup.lock();
        if !wakeup.collect_now && wakeup.flushes.is_empty() && !wakeup.stop {
            self.changed.wait_for(&mut wakeup, time);
        }
        std::mem::take(&mut *wakeup)
    }
}
