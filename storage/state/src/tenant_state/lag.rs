//! How far a tenant is behind the log: a lock-free summary of its *backlog*, the committed commands
//! that wait to be applied by another thread.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

/// A tenant with this many bytes of queued commands admits no further ones.
const TENANT_BACKLOG_BYTES_MAX: usize = 1 << 20;

/// The position of a command in the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct CommandPosition {
    /// The index of its entry.
    pub index: u64,
    /// The number of commands before it in the entry.
    pub offset: u32,
    /// 0 for the command in the log itself. The commands that a platform command causes in tenants,
    /// its *effects*, count from 1.
    pub effect: u32,
}

/// The summary of a tenant's backlog. Only [`crate::Backlogs`] changes it.
#[derive(Default)]
pub struct Lag {
    pub(crate) has_backlog: AtomicBool,
    pub(crate) bytes: AtomicUsize,
    /// The log index of the first command that is not applied; 0 if there is none.
    pub(crate) oldest_index: AtomicU64,
}

impl Lag {
    /// Whether commands, or the first load of the index, are queued or running.
    pub fn has_backlog(&self) -> bool {
        self.has_backlog.load(Ordering::Acquire)
    }

    /// Whether further commands of the tenant must stay out of the log.
    pub fn is_full(&self) -> bool {
        self.bytes.load(Ordering::Relaxed) >= TENANT_BACKLOG_BYTES_MAX
    }

    /// The log index of the first command that is not applied.
    pub fn oldest_index(&self) -> Option<u64> {
        Some(self.oldest_index.load(Ordering::Acquire)).filter(|index| *index > 0)
    }

    /// Whether a command of the entry at `index`, or of an earlier one, is not applied.
    pub fn is_before(&self, index: u64) -> bool {
        self.oldest_index().is_some_and(|oldest| oldest <= index)
    }
}
