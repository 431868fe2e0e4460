//! The state of the link to one member: its URLs, its queue of messages, and whether it is up.

use super::call_error::CallError;
use super::dial::RequestSender;
use super::outbox::Outbox;
use crate::metrics::PeerSeries;
use holdfast_proto::peer as pb;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32};
use tokio::sync::watch;

/// The link to another member.
pub(super) struct Link {
    pub(super) id: u64,
    pub(super) outbox: Arc<Outbox>,
    /// Whether a snapshot is being sent to the member.
    pub(super) snapshotting: AtomicBool,
    /// Number of consecutive failed snapshots.
    pub(super) snapshot_failures: AtomicU32,
    /// The member's last report on the current stream.
    pub(super) report: Mutex<Option<pb::HealthReport>>,
    /// The settings that the member has sent on the current stream.
    pub(super) settings: Mutex<Vec<pb::SettingDigest>>,
    /// The memory limit that the member has sent last, which outlasts the stream; 0 for none.
    pub(super) memory_limit_bytes: Mutex<u64>,
    /// Whether no process listened at any of its URLs at the last attempt.
    pub(super) is_gone: AtomicBool,
    urls: Mutex<Vec<String>>,
    pub(super) series: PeerSeries,
    /// Sends calls, while the stream is up.
    pub(super) up: watch::Sender<Option<RequestSender>>,
    /// Why the last attempt to connect failed.
    pub(super) last_error: Mutex<Option<String>>,
    /// The link's task, which is aborted when the member is removed.
    pub(super) task: Mutex<Option<tokio::task::AbortHandle>>,
}

impl Link {
    pub(super) fn new(id: u64, urls: Vec<String>, series: PeerSeries) -> Link {
        Link {
            id,
            outbox: Arc::new(Outbox::new(series.clone())),
            snapshotting: AtomicBool::new(false),
            snapshot_failures: AtomicU32::new(0),
            report: Mutex::default(),
            settings: Mutex::default(),
            memory_limit_bytes: Mutex::default(),
            is_gone: AtomicBool::new(false),
            urls: Mutex::new(urls),
            series,
            up: watch::Sender::new(None),
            last_error: Mutex::default(),
            task: Mutex::default(),
        }
    }

    /// Why there is no stream, if known.
    pub(super) fn last_error(&self) -> Option<String> {
        self.last_error.lock().clone()
    }

    /// Sets the member's URLs for the next attempt to connect.
    pub(super) fn set_urls(&self, urls: Vec<String>) {
        *self.urls.lock() = urls;
    }

    pub(super) fn urls(&self) -> Vec<String> {
        self.urls.lock().clone()
    }

    pub(super) fn is_up(&self) -> bool {
        self.up.borrow().is_some()
    }

    /// Waits until the stream is up.
    pub(super) async fn requests(&self) -> Result<RequestSender, CallError> {
        let mut up = self.up.subscribe();
        let requests = up.wait_for(Option::is_some).await;
        match requests.as_deref() {
            Ok(Some(requests)) => Ok(requests.clone()),
            _ => Err(CallError::Unreachable(
                "it is not a member of the cluster".to_owned(),
            )),
        }
    }

    /// Closes the stream permanently.
    pub(super) fn remove(&self) {
        if let Some(task) = self.task.lock().take() {
            task.abort();
        }
        self.outbox.close();
        self.up.send_replace(None);
    }
}
