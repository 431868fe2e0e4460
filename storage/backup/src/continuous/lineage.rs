//! How the timelines of an archive are related.
//!
//! A timeline *continues* its parent if that has not grown since the fork. Otherwise the two are
//! *parallel*: two clusters have written at the same time, as in the rehearsal of a restore.

use crate::continuous::Manifest;
use crate::continuous::clock::unix_ms;
use std::collections::{BTreeMap, BTreeSet};

/// By this much the clocks of two clusters may differ, if their timelines have only times.
const CLOCK_SKEW_MAX_MS: u64 = 2_000;

impl Manifest {
    /// When its timeline began, in milliseconds since the epoch. If that is not recorded, it is the
    /// time of the oldest checkpoint. The first period is the last resort, because it begins with
    /// the process of a member, which may have followed another leader for long.
    pub fn began_ms(&self) -> u64 {
        if self.began_ms != 0 {
            return self.began_ms;
        }
        let first_checkpoint = self.milestones.first().map(|it| it.time);
        let first_period = self.periods.first().map(|it| it.from);
        first_checkpoint.or(first_period).map_or(0, unix_ms)
    }

    /// The time up to which its history is that of its parent, in milliseconds since the epoch.
    pub(crate) fn forked_ms(&self) -> u64 {
        match self.restored_ms {
            0 => self.began_ms(),
            recorded => recorded,
        }
    }

    /// When it was written, in milliseconds since the epoch.
    pub fn end_ms(&self) -> u64 {
        unix_ms(self.time())
    }

    /// Whether the timeline of `parent` has grown since this one forked from it.
    pub fn is_parallel_to(&self, parent: &Manifest) -> bool {
        // A restored cluster may begin its timeline long after the restore.
        let has_missed_rounds = (1..parent.end_ms()).contains(&self.restored_ms);
        has_missed_rounds
            || match self.forked_at {
                0 => parent.end_ms() > self.began_ms() + CLOCK_SKEW_MAX_MS,
                number => parent.number > number,
            }
    }
}

/// The readable timelines by their ids.
#[derive(Default)]
pub(crate) struct Lineage(pub(crate) BTreeMap<String, Manifest>);

impl Lineage {
    /// A timeline's nearest readable ancestor, and whether the two are parallel.
    pub(crate) fn parent_of(&self, id: &str) -> Option<(&String, bool)> {
        let own = self.0.get(id)?;
        if let Some((id, parent)) = self.0.get_key_value(&own.parent) {
            return Some((id, own.is_parallel_to(parent)));
        }
        let readable = own
            .ancestors
            .iter()
            .filter_map(|id| self.0.get_key_value(id));
        let (id, ancestor) = readable.max_by_key(|(_, it)| it.began_ms())?;
        Some((id, ancestor.end_ms() > own.began_ms() + CLOCK_SKEW_MAX_MS))
    }

    /// Each fork from a timeline back to its oldest ancestor: the child, the parent, and whether
    /// they are parallel.
    pub(crate) fn forks<'a>(&'a self, mut id: &'a str) -> Vec<(&'a str, &'a str, bool)> {
        let mut found = Vec::new();
        // A forged archive could have a loop.
        while found.len() < self.0.len()
            && let Some((parent, is_parallel)) = self.parent_of(id)
        {
            found.push((id, parent.as_str(), is_parallel));
            id = parent;
        }
        found
    }

    /// These timelines and all that continue one of them, in the order of their beginnings.
    pub(crate) fn with_continuations<'a>(&'a self, mut ids: BTreeSet<&'a str>) -> Vec<&'a str> {
        while let Some((next, _)) = self.0.iter().find(|(id, it)| {
            let continues = |(parent, is_parallel): (&String, bool)| {
                ids.contains(parent.as_str()) && !is_parallel
            };
            // A cluster that was restored from a file may not know its parent.
            let follows_one = || ids.iter().any(|id| self.0[*id].end_ms() < it.began_ms());
            !ids.contains(id.as_str()) && self.parent_of(id).map_or_else(follows_one, continues)
        }) {
            ids.insert(next);
        }
        let mut sorted = Vec::from_iter(ids);
        sorted.sort_by_key(|id| self.0[*id].began_ms());
        sorted
    }

    /// If two timelines are parallel, all that no other continues. Otherwise none.
    pub(crate) fn parallel_ends(&self) -> Vec<String> {
        let forks = Vec::from_iter(self.0.keys().filter_map(|id| self.parent_of(id)));
        let has_parallel = forks.iter().any(|(_, is_parallel)| *is_parallel);
        let ends = self.0.keys().filter(|id| !forks.contains(&(id, false)));
        ends.filter(|_| has_parallel).cloned().collect()
    }

    /// How long to wait at `now_ms` until each parent has missed a round. Until then, its cluster
    /// may still be running.
    pub(crate) fn doubt_ms(&self, now_ms: u64) -> u64 {
        let parents = self.0.keys().filter_map(|id| self.parent_of(id));
        let stopped = parents.filter(|(_, is_parallel)| !is_parallel);
        let left = stopped.filter_map(|(id, _)| {
            let parent = &self.0[id];
            let quiet_ms = parent.interval_ms + parent.interval_ms / 5;
            quiet_ms.checked_sub(now_ms.checked_sub(parent.end_ms())?)
        });
        left.max().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::continuous::clock::Period;
    use crate::continuous::manifest::Milestone;

    /// A timeline without a record of its fork, from a process that has run since 10 s.
    fn written(from: u64, to: u64) -> Manifest {
        Manifest {
            periods: vec![Period { from: 10_000, to }],
            milestones: vec![Milestone {
                number: 1,
                time: from,
            }],
            ..Manifest::default()
        }
    }

    #[test]
    fn a_timeline_that_a_former_follower_began_after_the_end_of_its_parent_continues_it() {
        let parent = written(10_000, 60_000);
        assert!(!written(61_000, 90_000).is_parallel_to(&parent));
        assert!(written(50_000, 90_000).is_parallel_to(&parent));
    }
}
