//! Snapshots for members that need compacted entries, and the part of the log that is kept for them
//! meanwhile.

use crate::machine::Members;
use holdfast_storage::LogPosition;
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

/// A view that was taken for a member, not yet sent.
pub(crate) struct PreparedSnapshot<V> {
    pub(crate) to: u64,
    pub(crate) view: V,
    /// The last entry that the view includes.
    pub(crate) index: u64,
    /// The tick at which it was taken.
    pub(crate) since: u64,
}

/// Raft asks for a snapshot while it handles a message, when no view of the state can be taken. So
/// the request is recorded here, the core prepares an offer between rounds, and raft's next request
/// finds it.
#[derive(Default)]
pub(crate) struct SnapshotRequests {
    /// The members that need a snapshot.
    pub(crate) by: BTreeSet<u64>,
    /// The snapshot that may be offered, and the member it is for.
    pub(crate) offer: Option<(u64, LogPosition, Members)>,
}

/// Members that were sent a snapshot, until they have the entries after it.
#[derive(Default)]
pub(crate) struct SnapshotTransfers {
    to: BTreeMap<u64, SnapshotTransfer>,
    /// Ticks for which writers were slowed for such members.
    pub(crate) throttled_ticks: u64,
    /// The tick at which `throttled_ticks` is reset.
    pub(crate) throttle_reset_at: u64,
}

struct SnapshotTransfer {
    /// The member needs the entries after this index.
    needs_after: u64,
    /// Whether it has installed the snapshot.
    is_installed: bool,
    /// The tick of its last progress.
    advanced_at: u64,
}

impl SnapshotTransfers {
    pub(crate) fn begin(&mut self, to: u64, index: u64, now: u64) {
        let transfer = SnapshotTransfer {
            needs_after: index,
            is_installed: false,
            advanced_at: now,
        };
        self.to.insert(to, transfer);
    }

    pub(crate) fn mark_installed(&mut self, to: u64, now: u64) {
        if let Some(transfer) = self.to.get_mut(&to) {
            transfer.is_installed = true;
            transfer.advanced_at = now;
        }
    }

    pub(crate) fn end(&mut self, to: u64) {
        self.to.remove(&to);
    }

    pub(crate) fn clear(&mut self) {
        self.to.clear();
    }

    /// Updates the progress of the members. Removes those that have reached entry `target` or left
    /// the group.
    pub(crate) fn update_progress(
        &mut self,
        now: u64,
        target: u64,
        matched: impl Fn(u64) -> Option<u64>,
    ) {
        self.to.retain(|to, transfer| {
            let Some(matched) = matched(*to) else {
                return false;
            };
            if matched > transfer.needs_after {
                transfer.needs_after = matched;
                transfer.advanced_at = now;
            }
            matched < target.max(transfer.needs_after)
        });
    }

    /// Removes the members that need entries up to `index`, and returns them.
    pub(crate) fn abandon_before(&mut self, index: u64) -> Vec<u64> {
        let lost = self
            .to
            .extract_if(.., |_, transfer| transfer.needs_after < index);
        lost.map(|(to, _)| to).collect()
    }

    /// Like [`Self::min_needed_index`], for the members that still receive their snapshot, or have
    /// made progress since tick `since`. `None` without such a member.
    pub(crate) fn min_advancing_index(&self, since: u64) -> Option<u64> {
        self.to
            .values()
            .filter(|transfer| !transfer.is_installed || transfer.advanced_at >= since)
            .map(|transfer| transfer.needs_after)
            .min()
    }

    /// The highest index up to which the log may be cut without stranding one of these members.
    pub(crate) fn min_needed_index(&self) -> u64 {
        let needs_after = self.to.values().map(|transfer| transfer.needs_after);
        needs_after.min().unwrap_or(u64::MAX)
    }
}

/// The progress of a member that needs another member's state.
pub(crate) struct StateRepair<I> {
    /// The members that have sent a message since they were last asked. The transport admits only
    /// members, which bounds this set.
    pub(crate) reachable: BTreeSet<u64>,
    pub(crate) last_asked: u64,
    /// The tick from which the next request may be sent.
    pub(crate) ask_at: Cell<u64>,
    /// A state that waits until the log has synced its last entry.
    pub(crate) received: Option<(LogPosition, I)>,
}

impl<I> StateRepair<I> {
    pub(crate) fn new() -> StateRepair<I> {
        StateRepair {
            reachable: BTreeSet::new(),
            last_asked: 0,
            ask_at: Cell::new(0),
            received: None,
        }
    }

    pub(crate) fn note_reachable(&mut self, member: u64) {
        self.reachable.insert(member);
    }
}
