//! Finds the state of a second or a revision in the parts and marks of a chain.

use crate::continuous::clock::{MarkedRecords, READING_AGE_MAX_MS, RevisionMark, Stamp, time_text};
use crate::continuous::fetch::FetchedChain;
use crate::continuous::file::Download;
use crate::continuous::merge::MergedState;
use crate::continuous::{ArchiveError, Chain, Part};
use bytes::Bytes;
use holdfast_state::RecordChanges;

/// Which state of a chain is restored.
pub(crate) struct RestorePlan<'a> {
    pub(crate) chain: &'a Chain,
    pub(crate) fetched: &'a FetchedChain,
    pub(crate) state: MergedState,
    /// When the tenant had the keys of `state`, if that is known.
    pub(crate) time: Option<Stamp>,
    /// When the tenant had its records.
    pub(crate) records_time: Stamp,
}

/// The marks of a part up to some point.
#[derive(Default)]
struct FoundMark {
    last: Option<RevisionMark>,
    /// The changes of records that lead to it.
    changes: RecordChanges,
    /// Whether the marks of the part have only a revision.
    lacks_records: bool,
}

impl FoundMark {
    fn last_that(part: &Download, fits: impl Fn(&RevisionMark) -> bool) -> std::io::Result<Self> {
        let mut found = FoundMark::default();
        let mut changes = Vec::new();
        part.items(|item| {
            let copy = |bytes: Bytes| Bytes::copy_from_slice(&bytes);
            changes.extend(item.change.map(|it| (copy(it.key), it.value.map(copy))));
            if let Some(mark) = item.mark {
                found.lacks_records = mark.records() == MarkedRecords::Unknown;
                if fits(&mark) {
                    found.changes.extend(changes.drain(..));
                    found.last = Some(mark);
                }
            }
            Ok(())
        })?;
        Ok(found)
    }
}

impl<'a> RestorePlan<'a> {
    /// The state of the last part that fits, or else of the full backup.
    pub(crate) fn last_that(
        chain: &'a Chain,
        fetched: &'a FetchedChain,
        fits: &dyn Fn(&Part) -> bool,
    ) -> Result<RestorePlan<'a>, ArchiveError> {
        if fetched.parts.is_empty() {
            fetched.check_complete()?;
        }
        let at = fetched.parts.iter().rposition(|(part, _)| fits(part));
        let at = at.unwrap_or(0);
        let parts = &fetched.parts;
        Ok(RestorePlan {
            chain,
            fetched,
            state: MergedState::of_part(parts, at),
            time: Some(parts[at].0.until),
            records_time: parts[at].0.until,
        })
    }

    /// Takes the state of a mark in the part at this position.
    fn take_mark(&mut self, position: usize, mark: &RevisionMark, changes: RecordChanges) {
        let state = &mut self.state;
        if mark.records() == MarkedRecords::Final {
            state.records_part = position;
        } else {
            state.changes = changes;
        }
        state.outline.revision = mark.revision;
        state.outline.compacted = state.outline.compacted.max(mark.compacted);
        state.outline.is_importing = mark.is_importing;
    }

    /// Moves on to a later revision, with the records of the last mark before it.
    pub(crate) fn at_revision(mut self, revision: i64) -> Result<RestorePlan<'a>, ArchiveError> {
        if self.state.outline.revision == revision {
            return Ok(self);
        }
        let position = self.state.records_part + 1;
        if let Some((next, contents)) = self.fetched.parts.get(position) {
            let found = FoundMark::last_that(contents, |mark| mark.revision <= revision)?;
            if let (Some(mark), false) = (found.last, found.lacks_records) {
                self.take_mark(position, &mark, found.changes);
                self.records_time = mark.to;
            }
            for skipped in next.skipped.iter().filter(|it| it.after < revision) {
                if revision < skipped.before {
                    return Err(ArchiveError::NotFound(format!(
                        "no backup has revision {revision}, because a rollback or an import went from {} to {}",
                        skipped.after, skipped.before
                    )));
                }
                let outline = &mut self.state.outline;
                outline.compacted = outline.compacted.max(skipped.before);
            }
        }
        self.state.has_own_records = self.state.outline.revision == revision;
        self.time = self.state.has_own_records.then_some(self.records_time);
        self.state.outline.revision = revision;
        self.state.outline.is_importing = false;
        Ok(self)
    }

    /// Moves on to the state at `wanted`. If that time lies between two parts, the marks in the
    /// later part have it.
    pub(crate) fn at_time(
        mut self,
        wanted: Stamp,
        next_chain: impl FnOnce() -> Result<Option<RestorePlan<'a>>, ArchiveError>,
    ) -> Result<RestorePlan<'a>, ArchiveError> {
        let fetched = self.fetched;
        let mut position = self.state.records_part + 1;
        let (before, _) = &fetched.parts[position - 1];
        if wanted <= before.until {
            self.time = Some(wanted);
            self.records_time = wanted;
            return Ok(self);
        }
        // The later part is the next increment, or else the full backup of the next chain.
        let ((next, contents), next_plan) = match fetched.parts.get(position) {
            Some(next) => (next, None),
            None => {
                fetched.check_complete()?;
                let full = next_chain()?.ok_or_else(|| uncovered("earlier", before.until))?;
                (&full.fetched.parts[0], Some(full))
            }
        };
        let found = FoundMark::last_that(contents, |mark| mark.from <= wanted)?;
        let (time, mark) = match found.last {
            _ if found.lacks_records && next.revision == before.revision => (wanted, None),
            Some(mark) => (mark.to.min(wanted), Some(mark)),
            None => (before.until, None),
        };
        // Without a recent mark, the state at `wanted` is unknown.
        if wanted - time > READING_AGE_MAX_MS {
            return Err(uncovered("earlier", time));
        }
        if let Some(mark) = mark.filter(|it| !found.lacks_records || it.revision != before.revision)
        {
            // Rows after the end of a chain are only in the next one, which may have compacted them.
            if let Some(full) = next_plan {
                self = full;
                position = 0;
            }
            if mark.revision < self.chain.first_revision {
                return Err(uncovered("earlier", before.until));
            } else if found.lacks_records {
                self.state.has_own_records = self.state.outline.revision == mark.revision;
                self.state.outline.revision = mark.revision;
            } else {
                self.take_mark(position, &mark, found.changes);
            }
        }
        self.time = Some(time);
        if !found.lacks_records {
            self.records_time = time;
        }
        Ok(self)
    }

    /// The parts from the full backup up to the last one that is needed.
    pub(crate) fn files(&self) -> Result<&'a [(Part, Download)], ArchiveError> {
        let parts = &self.fetched.parts;
        let revision = self.state.outline.revision;
        let Some(last) = parts.iter().position(|(part, _)| part.revision >= revision) else {
            self.fetched.check_complete()?;
            return Err(missing_revision(revision));
        };
        Ok(&parts[..=last.max(self.state.records_part)])
    }
}

pub(crate) fn missing_revision(revision: i64) -> ArchiveError {
    ArchiveError::NotFound(format!(
        "no backup has revision {revision}: see `holdfastctl backup list`"
    ))
}

pub(crate) fn uncovered(side: &str, time: Stamp) -> ArchiveError {
    let time = time_text(time);
    ArchiveError::NotFound(format!(
        "no backup covers that second; the nearest {side} state is of {time}"
    ))
}
