//! The thread that writes a member's log. Its syncs end late, and the process may crash before.

use crate::node::{Input, Process};
use crate::plan::MILLISECOND;
use crate::world::{Event, World};

impl World {
    /// Begins the next write, and schedules its end.
    pub(crate) fn begin_log_write(
        &mut self,
        slot: usize,
        process: &mut Process,
    ) -> Result<(), String> {
        let job = process.replica.core.begin_write();
        let Some(mut job) = job.map_err(|error| error.to_string())? else {
            return Ok(());
        };
        // Usually the bytes are written now and synced later, so that a power cut can tear them.
        if self.random.percent(70) {
            job.write();
        }
        process.log_job = Some(job);
        let mut mean = self.plan.sync_time.max(self.nodes[slot].sync_delay);
        if !self.faults_ended && self.random.percent(2) {
            mean += 200 * MILLISECOND;
        }
        let (delay, incarnation) = (self.random.around(mean), process.incarnation);
        self.schedule(delay, Event::LogSync { slot, incarnation });
        Ok(())
    }

    pub(crate) fn sync_log(&mut self, slot: usize, incarnation: u64) {
        let process = self.nodes[slot].process.as_mut();
        let process = process.filter(|process| process.incarnation == incarnation);
        let Some(job) = process.and_then(|process| process.log_job.as_mut()) else {
            return;
        };
        if !self.faults_ended && self.random.below(1_000) < self.plan.crash_in_sync_permille {
            return self.crash(slot);
        }
        job.run();
        self.push_input(slot, Input::LogSynced);
    }
}
