//! Progress notifications, on request and periodically.

use super::shard::{CHANGE_NANOS, Job, Shard, State};
use crate::watch::{Delivery, DeliveryKind, StreamId};

impl Shard {
    pub(super) fn ask_progress(&mut self, id: StreamId) {
        if let Some(stream) = self.streams.get_mut(&id)
            && !stream.watches.is_empty()
        {
            let revision = self.history.revision(self.tenant);
            if stream.progress_at.replace(revision).is_none() {
                self.asking.push(id);
            }
        }
    }

    /// Begins to answer the progress requests whose revision was fanned out.
    pub(super) fn begin_progress(&mut self) {
        self.asking.retain(|id| {
            // A stream may have ended since it asked.
            let Some(stream) = self.streams.get_mut(id) else {
                return false;
            };
            if stream.progress_at.is_some_and(|at| self.fanned_out < at) {
                // The transaction is applied, but its events have not arrived yet.
                return true;
            }
            stream.progress_at = None;
            self.jobs.push_back(Job::Progress(*id, -1));
            false
        });
    }

    /// Checks that the stream's next watch is up to date, and answers after the last one.
    pub(super) fn check_progress(&mut self, id: StreamId, last: &mut i64) -> Option<()> {
        if let Some(index) = self.next_of_stream(id, last) {
            let watch = self.watches.get(index)?;
            let is_synced = watch.state == State::Current && watch.next <= self.fanned_out + 1;
            return is_synced.then_some(());
        }
        let stream = self.streams.get(&id)?;
        if !stream.watches.is_empty() {
            stream.sink.push(Delivery {
                watch_id: -1,
                revision: self.fanned_out,
                kind: DeliveryKind::Progress,
            });
        }
        None
    }

    pub(super) fn tick(&mut self, index: u32) {
        let Some(watch) = self.watches.get_mut(index) else {
            return;
        };
        let idle = !std::mem::take(&mut watch.active);
        if watch.request.progress
            && idle
            && watch.state == State::Current
            && watch.next <= self.fanned_out + 1
            && watch.sink.has_room()
        {
            self.cost += CHANGE_NANOS;
            watch.sink.push(Delivery {
                watch_id: watch.request.id,
                revision: self.fanned_out,
                kind: DeliveryKind::Progress,
            });
        }
    }
}
