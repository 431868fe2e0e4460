//! Whether the node is starting, serving or stopping.

use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::{Notify, watch};

/// Whether clients are served. Before that, connections are accepted, but only health and metrics
/// requests get a response.
#[derive(Default)]
pub struct Lifecycle {
    is_ready: AtomicBool,
    changed: Notify,
    /// Set to `true` when the process stops.
    pub shutdown: watch::Sender<bool>,
}

impl Lifecycle {
    /// Whether clients are served now.
    pub fn is_ready(&self) -> bool {
        self.is_ready.load(Ordering::Relaxed)
    }

    /// From now on, clients are served.
    pub fn set_ready(&self) {
        self.is_ready.store(true, Ordering::Relaxed);
        self.changed.notify_waiters();
    }

    /// Waits until clients are served.
    pub async fn ready(&self) {
        let changed = self.changed.notified();
        if !self.is_ready() {
            changed.await;
        }
    }
}
