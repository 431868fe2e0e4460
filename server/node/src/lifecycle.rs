//! Whether the node is starting, serving or stopping.

use holdfast_proto::ServerExit;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::{Notify, watch};

/// Why a running member must stop.
#[derive(Debug, thiserror::Error)]
#[error("{reason}")]
pub struct FatalError {
    /// The exit code of the process.
    pub exit: ServerExit,
    reason: String,
}

impl FatalError {
    /// `reason` becomes the last line of the log.
    pub fn new(exit: ServerExit, reason: impl Into<String>) -> FatalError {
        FatalError {
            exit,
            reason: reason.into(),
        }
    }
}

/// Whether clients are served. Until the node is ready, connections are accepted, but only health
/// and metrics requests are served.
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

    /// Starts to serve clients, and wakes the connections that wait for it.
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
