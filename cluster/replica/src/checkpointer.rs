//! Writes applied rows to the store, syncs the store, and truncates the raft log up to that
//! position.
//!
//! Checkpoints depend on the size of the log, not on the number of changed rows: transactions
//! without changes also fill the disk. On a full disk, syncs and truncations still work, and free
//! space.
//!
//! A checkpoint syncs two files for each tenant that wrote. With many tenants, frequent checkpoints
//! would compete with the syncs of the raft log. So each checkpoint is followed by a *pause* of
//! [`PAUSE_PER_SYNC`] for each sync: 1,000 tenants × 2 × 25 ms = 50 s. The pause delays periodic
//! checkpoints and those that clients request. It never delays one that is needed to bound the log,
//! memory or disk space.

use holdfast_consensus::{CoreError, LogAllowance, Status};
use holdfast_storage::LogPosition;
use holdfast_storage::backend::{PersistError, Persisted, Store};
use holdfast_storage::disk::{DiskSpace, Purpose};
use holdfast_storage::lease::Millis;
use holdfast_storage::planted::{Defect, is_planted};
use std::io;

/// A disk error other than lack of space. The process must stop; after a restart, it reads back
/// what was written.
#[derive(Debug, thiserror::Error)]
pub enum CheckpointError {
    /// The store cannot be written or synced.
    #[error(transparent)]
    Store(#[from] PersistError),
    /// The raft log cannot be truncated.
    #[error("cannot compact the raft log: {0}")]
    Log(#[from] CoreError),
}

/// Free space on the disks of a replica. Store and log may share a disk.
pub trait DiskRoom {
    /// Whether space is so short that writes of some clients may be refused.
    fn is_low(&self) -> bool;

    /// Space on the raft log's disk.
    ///
    /// # Errors
    /// The system call failed.
    fn log_space(&self) -> io::Result<DiskSpace>;
}

/// When to make checkpoints, and how much of the log to keep.
#[derive(Clone, Copy, Debug)]
pub struct CheckpointOptions {
    /// Number of entries that trigger a checkpoint before [`CheckpointOptions::interval`] has
    /// passed.
    pub entries: u64,
    /// Interval between checkpoints, if the log has new entries. It is longer after many syncs.
    pub interval: Millis,
    /// Minimum time between checkpoints, regardless of the number of entries.
    pub interval_min: Millis,
    /// Minimum bytes of the log to keep for slow followers, if the disk has space.
    pub catch_up_bytes_min: u64,
    /// Maximum bytes of the log to keep for an unreachable member.
    pub behind_bytes_max: u64,
}

impl Default for CheckpointOptions {
    fn default() -> CheckpointOptions {
        CheckpointOptions {
            entries: 100_000,
            interval: Millis(10_000),
            interval_min: Millis(2_000),
            catch_up_bytes_min: 256 << 20,
            behind_bytes_max: u64::MAX,
        }
    }
}

/// Growth of the log that triggers an immediate checkpoint.
const CHECKPOINT_LOG_BYTES: u64 = 128 << 20;
/// Growth of the log at which writers must wait for the checkpoint.
const LOG_AHEAD_BYTES_MAX: u64 = 512 << 20;
/// Minimum bytes of the log to keep for other members on a nearly full disk.
const LOW_DISK_LOG_BYTES: u64 = 16 << 20;
/// Retry interval while the store's disk is full.
const RETRY_INTERVAL: Millis = Millis(1_000);

/// The pause for each sync of a checkpoint, which gives 40 syncs a second.
const PAUSE_PER_SYNC: Millis = Millis(25);
/// Bounds how long a Defragment waits. Beyond 1,200 tenants that write, the rate of syncs rises.
const PAUSE_MAX: Millis = Millis(60_000);

/// How to truncate the raft log after a checkpoint.
#[derive(Clone, Copy, Debug)]
pub struct LogCut {
    /// All entries up to this position are synced in the store.
    pub position: LogPosition,
    /// How much of the log may be kept nevertheless.
    pub allowance: LogAllowance,
    /// Number of entries since the last checkpoint.
    pub entries: u64,
}

/// Decides when to write rows and make checkpoints, and does it. Used by one thread.
#[derive(Debug)]
pub struct Checkpointer {
    options: CheckpointOptions,
    /// The error, while the store's disk is full.
    disk_full_error: Option<PersistError>,
    retry_at: Millis,
    /// The position up to which rows are written to the store, but perhaps not synced.
    persisted: LogPosition,
    /// The position up to which the store is synced.
    checkpointed: LogPosition,
    checkpointed_at: Millis,
    /// The pause after the last checkpoint. It begins when the previous pause ends.
    pause_from: Millis,
    pause: Millis,
    /// Size of the log after the last truncation.
    log_bytes: u64,
}

impl Checkpointer {
    /// `now` is the time of the replica's clock, as in all methods.
    pub fn new(options: CheckpointOptions, status: &Status, now: Millis) -> Checkpointer {
        Checkpointer {
            options,
            disk_full_error: None,
            retry_at: now,
            persisted: LogPosition::default(),
            checkpointed: LogPosition::default(),
            checkpointed_at: now,
            pause_from: now,
            pause: Millis(0),
            log_bytes: status.log_bytes(),
        }
    }

    /// The error, while the store's disk is full. The rows remain in memory and in the log.
    pub fn disk_full_error(&self) -> Option<&PersistError> {
        self.disk_full_error.as_ref()
    }

    /// Size of the raft log in bytes at which writers must wait for a truncation.
    pub fn log_bytes_max(&self) -> u64 {
        self.log_bytes.saturating_add(LOG_AHEAD_BYTES_MAX)
    }

    /// Writes applied rows to the store. Returns `None` if its disk is full or the next attempt is
    /// not due.
    ///
    /// # Errors
    /// [`CheckpointError`]: the process must stop. The log still has all entries.
    pub fn persist(
        &mut self,
        store: &Store,
        now: Millis,
    ) -> Result<Option<Persisted>, CheckpointError> {
        if self.disk_full_error.is_some() {
            if now < self.retry_at {
                return Ok(None);
            }
            self.retry_at = now.plus(RETRY_INTERVAL);
        }
        match store.persist() {
            Ok(persisted) => {
                self.persisted = persisted.position;
                self.disk_full_error = None;
                Ok(Some(persisted))
            }
            Err(error) => self.handle_full_disk(error, now).map(|()| None),
        }
    }

    /// Handles a full disk. Returns all other errors.
    fn handle_full_disk(
        &mut self,
        error: PersistError,
        now: Millis,
    ) -> Result<(), CheckpointError> {
        if !matches!(error, PersistError::NoSpace { .. }) {
            return Err(error.into());
        }
        // Failing checkpoints must not postpone the next batch, which may free space.
        if self.disk_full_error.is_none() {
            (self.disk_full_error, self.retry_at) = (Some(error), now.plus(RETRY_INTERVAL));
        }
        Ok(())
    }

    /// Whether a client's request may cause a checkpoint now. One checkpoint may run during the
    /// current pause, and its own pause is appended. So a single request does not wait, and a loop
    /// of requests does not raise the rate of syncs.
    pub fn accepts_request(&self, now: Millis) -> bool {
        now >= self.pause_from
    }

    /// If a checkpoint is due, syncs the store and calls `cut` to truncate the raft log. Also works
    /// on a full disk, where it frees space. `is_forced` forces it.
    ///
    /// # Errors
    /// The same as [`Checkpointer::persist`], and the error of `cut`.
    pub fn checkpoint(
        &mut self,
        store: &Store,
        status: &Status,
        room: &dyn DiskRoom,
        now: Millis,
        is_forced: bool,
        cut: impl FnOnce(&LogCut) -> Result<(), CoreError>,
    ) -> Result<(), CheckpointError> {
        let entries = self.persisted.index.saturating_sub(self.checkpointed.index);
        if !(is_forced || self.is_due(status, room, now, entries)) {
            return Ok(());
        }
        self.checkpointed_at = now;
        // The pauses of checkpoints that could not wait do not add up.
        self.pause_from = self.pause_from.min(now).plus(self.pause).max(now);
        self.pause = Millis(store.checkpoint_syncs() * PAUSE_PER_SYNC.0).min(PAUSE_MAX);
        let mut has_failed = false;
        // Also without new entries, because rows are dropped and copied between them.
        match store.checkpoint() {
            Ok(position) => self.checkpointed = position,
            Err(_) if is_planted(Defect::FailedCheckpointCounts) => {
                self.checkpointed = self.persisted;
            }
            Err(error) => {
                self.handle_full_disk(error, now)?;
                has_failed = true;
            }
        }
        // Truncate even without a new checkpoint: a member for which the log was kept may have
        // caught up or been removed, or the store may need the space.
        if self.checkpointed.index > 0 {
            cut(&LogCut {
                position: self.checkpointed,
                allowance: self.log_allowance(store, status, room),
                entries,
            })?;
        }
        // Without a checkpoint, the log must not get room to grow.
        self.log_bytes = match has_failed {
            true => self.log_bytes.min(status.log_bytes()),
            false => status.log_bytes(),
        };
        Ok(())
    }

    fn is_due(&self, status: &Status, room: &dyn DiskRoom, now: Millis, entries: u64) -> bool {
        let options = &self.options;
        let since = now.since(self.checkpointed_at);
        let is_short_of_room =
            self.disk_full_error.is_some() || status.disk_full() || room.is_low();
        // The log's disk is full and blocks this member, but stored entries can be truncated.
        (status.disk_full() && entries > 0)
            // Space is short. This needs no new entries: an earlier attempt may have written some
            // rows.
            || (is_short_of_room && since >= options.interval_min)
            // The periodic checkpoint, which waits for the end of the pause.
            || (since >= options.interval && now >= self.pause_from.plus(self.pause))
            // The log has grown by many entries, or by many bytes.
            || (since >= options.interval_min && entries >= options.entries)
            || status.log_bytes() >= self.log_bytes.saturating_add(CHECKPOINT_LOG_BYTES)
    }

    /// How much of the log to keep for slow followers. After a snapshot was sent: up to twice the
    /// size of the store. Otherwise: up to the size of the store, since a snapshot would then be
    /// cheaper. Never more than half of the free space.
    fn log_allowance(&self, store: &Store, status: &Status, room: &dyn DiskRoom) -> LogAllowance {
        let options = &self.options;
        let store_bytes = store.disk_bytes();
        let room = room.log_space().map_or(u64::MAX, |space| {
            let without_log = space.free.saturating_add(status.log_bytes());
            let room = without_log.saturating_sub(space.reserve(Purpose::Growth)) / 2;
            room.max(LOW_DISK_LOG_BYTES)
        });
        let twice_store_bytes = store_bytes
            .saturating_mul(2)
            .max(options.catch_up_bytes_min);
        let snapshot_bytes = store_bytes.max(options.catch_up_bytes_min);
        LogAllowance {
            after_snapshot: twice_store_bytes.min(room),
            behind: snapshot_bytes.min(options.behind_bytes_max).min(room),
            // On a small disk, the store's copies and snapshot transfers need the space more.
            recent: twice_store_bytes.min((room / 8).max(LOW_DISK_LOG_BYTES)),
        }
    }
}
