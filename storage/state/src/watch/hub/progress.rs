//! Progress notifications, on request and periodically.
//!
//! A notification tells the client that it has all events up to a revision, and the client resumes
//! from there after a reconnect. So it is sent only for watches that are up to date.

use super::shard::{CHANGE_NANOS, Job, Shard, WatchState};
use crate::watch::{Delivery, DeliveryKind, StreamId};

impl Shard {
    pub(super) fn request_progress(&mut self, id: StreamId) {
        if let Some(stream) = self.streams.get_mut(&id)
            && !stream.watches.is_empty()
        {
            let revision = self.history.revision(self.tenant);
            if stream.progress_at.replace(revision).is_none() {
                self.progress_streams.push(id);
            }
        }
    }

    /// Starts a job for each progress request whose revision was fanned out.
    pub(super) fn begin_progress(&mut self) {
        self.progress_streams.retain(|id| {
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

    /// Checks that the stream's next watch is up to date. After the last watch, sends the
    /// notification.
    pub(super) fn check_progress(&mut self, id: StreamId, last: &mut i64) -> Option<()> {
        if let Some(index) = self.next_of_stream(id, last) {
            let watch = self.watches.get(index)?;
            let is_synced = watch.state == WatchState::Current && watch.next <= self.fanned_out + 1;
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

    /// Sends the periodic notification to a watch that has requested it, is up to date, and had no
    /// event since the last tick.
    pub(super) fn tick(&mut self, index: u32) {
        let Some(watch) = self.watches.get_mut(index) else {
            return;
        };
        let idle = !std::mem::take(&mut watch.active);
        if watch.request.progress
            && idle
            && watch.state == WatchState::Current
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
