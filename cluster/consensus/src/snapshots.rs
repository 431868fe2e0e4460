//! Snapshots for members that need compacted entries, and the part of the log that is kept for them
//! meanwhile.

use crate::machine::Members;
use holdfast_storage::LogPosition;
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

/// A view that was taken for a member, not yet sent.
pub(crate) struct Prepared<V> {
    pub(crate) to: u64,
    pub(crate) view: V,
    /// The tick at which it was taken.
    pub(crate) since: u64,
}

/// Requests for snapshots, which raft makes while it works, and the offer, which is made between
/// rounds.
#[derive(Default)]
pub(crate) struct Wanted {
    /// The members that need a snapshot.
    pub(crate) by: BTreeSet<u64>,
    /// The snapshot that may be offered, and the member it is for.
    pub(crate) offer: Option<(u64, LogPosition, Members)>,
}

/// Members that were sent a snapshot, until they have the entries behind it.
#[derive(Default)]
pub(crate) struct Transfers {
    to: BTreeMap<u64, Transfer>,
    /// Ticks for which writers were slowed for such members.
    pub(crate) slowed_ticks: u64,
    /// The tick at which `slowed_ticks` is reset.
    pub(crate) renew_at: u64,
}

struct Transfer {
    /// The entry behind which the member needs the log.
    needs: u64,
    /// Whether it has installed the snapshot.
    is_installed: bool,
    /// The tick of its last progress.
    advanced_at: u64,
}

impl Transfers {
    pub(crate) fn begin(&mut self, to: u64, index: u64, now: u64) {
        let transfer = Transfer {
            needs: index,
            is_installed: false,
            advanced_at: now,
        };
        self.to.insert(to, transfer);
    }

    pub(crate) fn installed(&mut self, to: u64, now: u64) {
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
    /// the group. Also removes those that have installed their snapshot, but made no progress for
    /// `silent` ticks: they are offline, and may need another one when they return.
    pub(crate) fn follow(
        &mut self,
        now: u64,
        silent: u64,
        target: u64,
        matched: impl Fn(u64) -> Option<u64>,
    ) {
        self.to.retain(|to, transfer| {
            let Some(matched) = matched(*to) else {
                return false;
            };
            if matched > transfer.needs {
                transfer.needs = matched;
                transfer.advanced_at = now;
            }
            let is_silent = transfer.is_installed && now > transfer.advanced_at + silent;
            matched < target.max(transfer.needs) && !is_silent
        });
    }

    /// Removes the members that need entries up to `index`, and returns them.
    pub(crate) fn give_up_before(&mut self, index: u64) -> Vec<u64> {
        let lost = self.to.extract_if(.., |_, transfer| transfer.needs < index);
        lost.map(|(to, _)| to).collect()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.to.is_empty()
    }

    /// The entry behind which the log must not be cut.
    pub(crate) fn least(&self) -> u64 {
        let needs = self.to.values().map(|transfer| transfer.needs);
        needs.min().unwrap_or(u64::MAX)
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
