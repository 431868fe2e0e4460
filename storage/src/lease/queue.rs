//! The times at which leases must be checked.

use super::{Millis, OwnerId};
use std::collections::{BTreeMap, BTreeSet};

/// The time of a lease that is not queued.
pub(super) const NEVER: Millis = Millis(u64::MAX);

/// Leases ordered by time, with one queue for each owner, so that one owner's many leases cannot
/// delay those of another. The queues are trees, which never need a pause to grow or to remove
/// stale entries.
#[derive(Default)]
pub(super) struct DeadlineQueue {
    by_owner: BTreeMap<OwnerId, BTreeSet<(Millis, i64)>>,
    /// The earliest time of each owner.
    earliest: BTreeSet<(Millis, OwnerId)>,
}

impl DeadlineQueue {
    /// Moves a lease from the time `at` to `to`, and updates `at`. Both may be [`NEVER`].
    pub(super) fn reschedule(&mut self, owner: OwnerId, id: i64, at: &mut Millis, to: Millis) {
        let from = std::mem::replace(at, to);
        if from != to {
            self.change(owner, |times| {
                times.remove(&(from, id));
                if to != NEVER {
                    times.insert((to, id));
                }
            });
        }
    }

    /// Replaces all entries of an owner.
    pub(super) fn fill(&mut self, owner: OwnerId, entries: impl Iterator<Item = (Millis, i64)>) {
        self.change(owner, |times| {
            *times = entries.filter(|(at, _)| *at != NEVER).collect();
        });
    }

    fn change(&mut self, owner: OwnerId, change: impl FnOnce(&mut BTreeSet<(Millis, i64)>)) {
        let times = self.by_owner.entry(owner).or_default();
        let before = times.first().map(|(at, _)| (*at, owner));
        change(times);
        let after = times.first().map(|(at, _)| (*at, owner));
        if after.is_none() {
            self.by_owner.remove(&owner);
        }
        if before != after {
            if let Some(before) = before {
                self.earliest.remove(&before);
            }
            self.earliest.extend(after);
        }
    }

    /// An owner's earliest lease, if it is due.
    pub(super) fn first_due(&self, owner: OwnerId, now: Millis) -> Option<i64> {
        let (at, id) = self.by_owner.get(&owner)?.first()?;
        (*at <= now).then_some(*id)
    }

    /// The owners of leases that are due, earliest first.
    pub(super) fn due_owners(&self, now: Millis) -> impl Iterator<Item = OwnerId> {
        let due = self.earliest.iter().take_while(move |(at, _)| *at <= now);
        due.map(|(_, owner)| *owner)
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.by_owner.values().map(BTreeSet::len).sum()
    }
}
