//! Writes the log of a group, without holding its core while the disk works.

use super::Group;
use crate::core::LogAllowance;
use crate::failure::CoreError;
use crate::machine::StateMachine;
use holdfast_storage::LogPosition;
use holdfast_storage::disk::Disk;
use holdfast_storage::keyring::KeyId;
use std::sync::atomic::Ordering;

impl<M: StateMachine, D: Disk> Group<M, D> {
    /// Cuts the log up to a position that the store has checkpointed. It waits for the disk.
    ///
    /// # Errors
    /// [`CoreError`]: the process must stop.
    pub fn cut_log(&self, position: LogPosition, allowance: LogAllowance) -> Result<(), CoreError> {
        let _writer = self.log_writer.lock();
        self.core.lock().cut_log(position, allowance);
        self.write_next()
    }

    /// Like [`Group::cut_log`], for [`Core::expire_log_keys`](crate::Core::expire_log_keys).
    /// Returns the oldest key that an encrypted log still needs.
    ///
    /// # Errors
    /// [`CoreError`]: the process must stop.
    pub fn expire_log_keys(
        &self,
        checkpointed: LogPosition,
        kept: KeyId,
    ) -> Result<Option<KeyId>, CoreError> {
        let _writer = self.log_writer.lock();
        self.core.lock().expire_log_keys(checkpointed, kept);
        self.write_next()?;
        Ok(self.core.lock().oldest_needed_log_key())
    }

    /// The loop of the thread `hf-log`. The flag `failed` is also set at a normal shutdown.
    pub(super) fn write_until_stopped(&self) {
        let has_ended = || self.failed.load(Ordering::Relaxed);
        loop {
            let mut queue = self.queue.lock();
            while !std::mem::take(&mut queue.has_write) && !has_ended() {
                self.write_wanted.wait(&mut queue);
            }
            drop(queue);
            let _writer = self.log_writer.lock();
            if has_ended() {
                return;
            }
            if let Err(error) = self.write_next() {
                *self.fault.lock() = Some(error);
            }
        }
    }

    /// Runs the next write of the log, and then the work that waited for its sync. The caller must
    /// hold `log_writer`.
    pub(super) fn write_next(&self) -> Result<(), CoreError> {
        let mut core = self.core.lock();
        let result = core.begin_write().and_then(|job| {
            let Some(mut job) = job else {
                return Ok(());
            };
            parking_lot::MutexGuard::unlocked(&mut core, || job.run());
            let mut done = Vec::new();
            core.finish_write(job, &mut done)?;
            self.deliver_completions(&mut done);
            self.drive(&mut core)
        });
        if result.is_err() {
            self.fail_all(&mut core);
        }
        drop(core);
        if result.is_err() || !self.queue.lock().is_empty() {
            self.arrived.notify_one();
        }
        result
    }
}
