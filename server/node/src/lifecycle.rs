//! Readiness of the node to serve clients.

use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::Notify;

/// Whether clients are served. Before that, connections are accepted, but only health and metrics
/// requests get a response.
#[derive(Default)]
pub struct Readiness {
    is_ready: AtomicBool,
    changed: Notify,
}

impl Readiness {
    /// Whether clients are served now.
    pub fn is_ready(&self) -> bool {
        self.is_ready.load(Ordering::Relaxed)
    }

    /// From now on, clients are served.
    pub fn set(&self) {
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
