//! The last progress notification of a stream that this member ends.
//!
//! A client resumes a watch after the last revision that it saw. For a quiet watch, that revision
//! may be compacted, and a Kubernetes API server then lists all objects again. A last notification
//! prevents that. Only watches with `progress_notify` get it: other clients expect an event in
//! each response, and some crash without one.

use holdfast_state::watch::{Delivery, DeliveryKind};
use std::collections::{BTreeSet, VecDeque};

/// The watches of one stream that have set `progress_notify`.
#[derive(Default)]
pub(super) struct ProgressWatches {
    /// `progress_notify` of each requested watch that has no response yet. The hub assigns the ids,
    /// and responds to each request once, in order.
    requested: VecDeque<bool>,
    ids: BTreeSet<i64>,
}

impl ProgressWatches {
    /// Records that the hub is told to create or to refuse a watch.
    pub(super) fn record_request(&mut self, wants_progress: bool) {
        self.requested.push_back(wants_progress);
    }

    /// Records the beginning or the end of a watch, if the delivery announces one.
    pub(super) fn record_delivery(&mut self, delivery: &Delivery) {
        match delivery.kind {
            DeliveryKind::Created => {
                if self.requested.pop_front() == Some(true) {
                    self.ids.insert(delivery.watch_id);
                }
            }
            DeliveryKind::Rejected { .. } => _ = self.requested.pop_front(),
            DeliveryKind::Canceled { .. } => _ = self.ids.remove(&delivery.watch_id),
            DeliveryKind::Events { .. } | DeliveryKind::Progress => {}
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.ids.is_empty()
    }

    /// Removes one watch, and returns its notification for `revision`.
    pub(super) fn pop_notification(&mut self, revision: i64) -> Option<Delivery> {
        self.ids.pop_first().map(|watch_id| Delivery {
            watch_id,
            revision,
            kind: DeliveryKind::Progress,
        })
    }
}
