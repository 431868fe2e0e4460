//! Turns a tenant's trail in the journal into the marks of its next part.
//!
//! A *position* is the number of the trail's steps that lead to a state.

use super::readings::Reading;
use crate::continuous::Part;
use crate::continuous::clock::{
    MarkedRecords, Period, RevisionMark, Stamp, next_second, uncovered_between,
};
use crate::continuous::file::PartItem;
use crate::continuous::manifest::SkippedRevisions;
use holdfast_state::{Outline, RecordChanges, Trail};
use std::ops::RangeInclusive;

/// The states of a tenant since the last part of its chain.
pub(super) struct Interval<'a> {
    trail: &'a Trail,
    last: &'a Part,
    /// The log index up to which `last` has the tenant's changes.
    last_index: u64,
    /// For each position, that of the state which a restore gives.
    served: Vec<usize>,
}

/// The marks of one part.
#[derive(Default)]
pub(super) struct Marks {
    /// The marks, each after the changes of records that lead to it.
    pub(super) items: Vec<PartItem>,
    /// The seconds that they do not cover.
    pub(super) gaps: Vec<Period>,
    /// Whether a mark has other records than the part.
    pub(super) has_changes: bool,
}

/// A time in which the tenant had the state at `position`.
struct Run {
    from: Stamp,
    to: Stamp,
    position: usize,
}

impl<'a> Interval<'a> {
    pub(super) fn new(trail: &'a Trail, last: &'a Part, last_index: u64) -> Interval<'a> {
        // A rollback serves no state of its own, so its seconds have the state before it.
        let mut has_data = if trail.base.is_importing {
            last.revision > 1
        } else {
            trail.base.revision > 1
        };
        let mut served = vec![0];
        for (before, step) in trail.steps.iter().enumerate() {
            let is_hidden = !step.outline.is_present || (step.outline.is_importing && has_data);
            served.push(if is_hidden {
                served[before]
            } else {
                before + 1
            });
            has_data |= !step.outline.is_importing && step.outline.revision > 1;
        }
        Interval {
            trail,
            last,
            last_index,
            served,
        }
    }

    /// Whether the trail has all changes of records, and all imports, since the last part.
    pub(super) fn is_complete(&self) -> bool {
        self.trail.complete_after <= self.last_index
    }

    fn end(&self) -> usize {
        self.served[self.trail.steps.len()]
    }

    fn stored_outline(&self, position: usize) -> Outline {
        let step = position.checked_sub(1).map(|at| &self.trail.steps[at]);
        step.map_or(self.trail.base, |step| step.outline)
    }

    fn outline(&self, position: usize) -> Outline {
        backed_up(self.stored_outline(position))
    }

    /// The last state that the tenant has served.
    pub(super) fn last_served(&self) -> Outline {
        self.outline(self.end())
    }

    /// The changes of records that lead to that state.
    pub(super) fn served_changes(&self) -> RecordChanges {
        self.changes(0, self.end())
    }

    fn changes(&self, from: usize, to: usize) -> RecordChanges {
        let steps = self.trail.steps.range(from..to);
        let all = steps.flat_map(|step| step.records.iter().flat_map(|all| all.iter()));
        all.map(|(key, value)| (key.clone(), value.clone()))
            .collect()
    }

    /// For each import, rollback and raised revision: the revisions that need not have rows, and
    /// those of them that were never served.
    pub(super) fn breaks(&self) -> Vec<(RangeInclusive<i64>, SkippedRevisions)> {
        let mut found = Vec::new();
        let mut before = self.trail.base;
        let mut start = before.is_importing.then_some(self.last.revision);
        for step in &self.trail.steps {
            let now = step.outline;
            if now.is_importing || (step.is_turn && now.compacted > before.revision) {
                start.get_or_insert(before.revision);
            }
            if let Some(after) = start.take_if(|_| !now.is_importing) {
                let before = now.compacted;
                found.push((after..=now.revision, SkippedRevisions { after, before }));
            }
            before = now;
        }
        found.retain(|(revisions, _)| *revisions.end() > self.last.revision);
        found
    }

    /// The marks of `next`, which has the rows of `revisions`. With `has_base`, a reader has the
    /// records of the last part.
    pub(super) fn marks(
        &self,
        readings: &[Reading],
        next: &Part,
        revisions: RangeInclusive<i64>,
        has_base: bool,
    ) -> Marks {
        let steps = self.trail.steps.range(..self.end());
        let last_change = steps.enumerate().rfind(|(_, step)| step.records.is_some());
        let has_final_records = |run: &Run| last_change.is_none_or(|(at, _)| at < run.position);
        let mut runs = self.runs(readings, next.time);
        runs.retain(|run| {
            revisions.contains(&self.outline(run.position).revision)
                && (has_final_records(run) || (has_base && self.is_complete()))
        });
        // The last mark is that of the part itself, which comes from the store.
        let own = runs.pop_if(|run| run.to == next.time && run.position == self.end());
        let own_from = own.map_or(next.time, |run| run.from);
        let mut marks = Marks::default();
        let mut written = 0;
        let mut covered = self.last.until;
        for (at, run) in runs.iter().enumerate() {
            // A restore asks for whole seconds.
            let successor = runs.get(at + 1).map_or(own_from, |it| it.from);
            if successor <= next_second(run.from) || run.to == self.last.until {
                continue;
            }
            let mut records = MarkedRecords::Final;
            if !has_final_records(run) {
                let changes = self.changes(written, run.position).into_iter();
                marks.items.extend(changes.map(PartItem::of_change));
                records = MarkedRecords::Changed;
                written = run.position;
                marks.has_changes = true;
            }
            marks.gaps.extend(uncovered_between(covered, run.from));
            let mark = self.mark(run.from..=run.to, self.outline(run.position), records);
            marks.items.push(mark);
            covered = run.to;
        }
        marks.gaps.extend(uncovered_between(covered, own_from));
        let own = self.mark(own_from..=next.time, next.outline(), MarkedRecords::Final);
        marks.items.push(own);
        marks.gaps.extend(self.imports(&marks.items, next.time));
        marks.gaps.sort_by_key(|gap| gap.from);
        marks
    }

    /// The times of unfinished imports, whose keys the archive lacks.
    fn imports(&self, items: &[PartItem], end: Stamp) -> Vec<Period> {
        let mut found = Vec::new();
        let mut start = self.last.is_importing.then_some(self.last.time);
        for mark in items.iter().filter_map(|item| item.mark) {
            if mark.is_importing {
                start.get_or_insert(mark.from);
            } else if let Some(from) = start.take() {
                found.push(Period {
                    from,
                    to: mark.from - 1,
                });
            }
        }
        found.extend(start.map(|from| Period { from, to: end }));
        found
    }

    fn mark(
        &self,
        times: RangeInclusive<Stamp>,
        state: Outline,
        records: MarkedRecords,
    ) -> PartItem {
        let is_compacted = state.compacted > self.last.compacted;
        PartItem::of_mark(RevisionMark {
            from: *times.start(),
            to: *times.end(),
            revision: state.revision,
            records: records.into(),
            compacted: if is_compacted { state.compacted } else { 0 },
            is_importing: state.is_importing,
        })
    }

    /// The known states from the end of the last part until `end`.
    fn runs(&self, readings: &[Reading], end: Stamp) -> Vec<Run> {
        let steps = &self.trail.steps;
        let mut points = Vec::new();
        let start = steps.partition_point(|step| step.cut.index <= self.last_index);
        if self.is_complete() && self.outline(start) == self.last.outline() {
            points.push((self.last.until, start));
        }
        for Reading { time, cut } in readings {
            if (self.last.until + 1..end).contains(time)
                && cut.number >= self.trail.first_cut
                && cut.index >= self.last_index
            {
                let position = steps.partition_point(|step| step.cut.number <= cut.number);
                points.push((*time, position));
            }
        }
        points.retain(|(_, position)| self.stored_outline(*position).is_present);
        points.push((end, steps.len()));
        let mut runs = Vec::<Run>::new();
        for (time, position) in points {
            let position = self.served[position];
            match runs.last_mut() {
                Some(run) if run.position == position => run.to = time,
                _ => runs.push(Run {
                    from: time,
                    to: time,
                    position,
                }),
            }
        }
        runs
    }
}

/// A tenant in an import is backed up as empty.
pub(super) fn backed_up(stored: Outline) -> Outline {
    if !stored.is_importing {
        return stored;
    }
    Outline {
        revision: 1,
        compacted: 0,
        ..stored
    }
}
