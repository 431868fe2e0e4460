//! Wakes the collector thread.

use parking_lot::{Condvar, Mutex};
use std::{sync::mpsc, time::Duration};

/// Wakes the collector, which also wakes up by timeout.
#[derive(Debug, Default)]
pub(crate) struct WakeSignal {
    rung: Mutex<Wakeup>,
    changed: Condvar,
}

/// What the collector must do after it wakes up.
#[derive(Debug, Default)]
pub(crate) struct Wakeup {
    /// Collect now, before the timeout.
    pub(crate) now: bool,
    /// Dropped, which closes the channels, when all sinks have released all earlier records.
    pub(crate) flushes: Vec<mpsc::Sender<()>>,
    pub(crate) stop: bool,
}

impl WakeSignal {
    pub(crate) fn ring(&self) {
        let mut rung = self.rung.lock();
        // An earlier call has already woken the collector.
        if !rung.now {
            rung.now = true;
            self.changed.notify_one();
        }
    }

    pub(crate) fn flush(&self) -> mpsc::Receiver<()> {
        let (sender, receiver) = mpsc::channel();
        self.rung.lock().flushes.push(sender);
        self.changed.notify_one();
        receiver
    }

    pub(crate) fn stop(&self) {
        self.rung.lock().stop = true;
        self.changed.notify_one();
    }

    /// Waits for a request or the timeout.
    pub(crate) fn wait(&self, time: Duration) -> Wakeup {
        let mut rung = self.rung.lock();
        if !rung.now && rung.flushes.is_empty() && !rung.stop {
            self.changed.wait_for(&mut rung, time);
        }
        std::mem::take(&mut *rung)
    }
}
