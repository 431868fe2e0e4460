//! Frees the space of dropped rows: a step copies the other rows of some segments to one new one.
//!
//! It chooses greedily, like the cleaner of a log-structured file system: most space freed for
//! each byte copied.

use super::{
    append::Append,
    checkpoint::OBSOLETE_BYTES_MAX,
    directory::Part,
    read::Headers,
    segment::{ROWS_MAX, Segment, SegmentId},
    writer::FileWriter,
};
use crate::{
    backend::errors::{PersistError, ReadError},
    disk::Purpose,
    types::TenantId,
};
use holdfast_threads::CpuYielder;
use std::{
    io,
    ops::Range,
    time::{Duration, Instant},
};

/// Dropped rows may take this part of the live ones. So some segment frees two bytes for at most
/// five copied.
const DROPPED_PERCENT: u64 = 40;
/// They may also take only one byte for this many that are free beyond the disk's reserves.
const SPARE_PER_DROPPED: u64 = 4;
/// Even on a full disk, no more bytes are copied to free one.
const COPIED_PER_FREED_MAX: u64 = 32;
/// Creating and syncing files takes about as long as copying this part of a whole segment.
const STEPS_PER_SEGMENT: u64 = 32;
/// An error of a read may be transient.
const UNREADABLE_RETRY_DELAY: Duration = Duration::from_secs(60);

/// The result of one step of reclaiming.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reclaimed {
    /// The step did some work, and there may be more.
    Step,
    /// Further work needs a checkpoint, free space, or the end of a long read.
    Waiting,
    /// Nothing is left to do.
    Done,
    /// The rest is in segments that cannot be read. Only for a [`Defragmentation`].
    Unreadable,
}

/// The removal of all rows of a tenant that were dropped and persisted before its first step.
/// It also removes the applied commands of the tenant's backlog from the catalog.
#[derive(Debug)]
pub struct Defragmentation {
    /// The tenant.
    pub tenant: TenantId,
    /// Segments from this number on were begun after the first step.
    newer: Option<u64>,
    /// When the last command was removed before the first step.
    last_removal: Option<u64>,
}

impl Defragmentation {
    /// One that has made no step.
    pub fn new(tenant: TenantId) -> Defragmentation {
        Defragmentation {
            tenant,
            newer: None,
            last_removal: None,
        }
    }
}

impl FileWriter {
    /// Makes a step, if dropped rows take too much space.
    pub(in crate::backend) fn reclaim(&mut self) -> Result<Reclaimed, PersistError> {
        self.check_running()?;
        self.remove_obsolete()?;
        self.kept_files
            .remove_expired(self.spare_bytes() == 0)
            .map_err(|error| self.stop(error))?;
        self.unreadable
            .retain(|_, at| at.elapsed() < UNREADABLE_RETRY_DELAY);
        let tolerated = (self.total_bytes - self.dropped_bytes) / 100 * DROPPED_PERCENT
            + 2 * self.segment_bytes;
        if self.dropped_bytes <= tolerated.min(self.spare_bytes() / SPARE_PER_DROPPED) {
            return Ok(Reclaimed::Done);
        }
        let gain = |segment: &&Segment| {
            let cost = segment.live_bytes() + self.segment_bytes / STEPS_PER_SEGMENT;
            u64::from(segment.dropped_bytes) * COPIED_PER_FREED_MAX / cost
        };
        let contents = self.engine.contents.read();
        let all = contents
            .tenants
            .values()
            .flat_map(|segments| segments.iter());
        let useful =
            all.filter(|segment| gain(segment) > 0 && !self.unreadable.contains_key(&segment.id));
        let best = useful.max_by_key(gain).map(|segment| *segment.id);
        drop(contents);
        best.map_or(Ok(Reclaimed::Done), |id| self.rewrite(id))
    }

    pub(in crate::backend) fn defragment(
        &mut self,
        job: &mut Defragmentation,
    ) -> Result<Reclaimed, PersistError> {
        self.check_running()?;
        self.remove_obsolete()?;
        if job.newer.is_none() {
            self.kept_files
                .remove_of(job.tenant)
                .map_err(|error| self.stop(error))?;
            self.unreadable.retain(|id, _| id.tenant != job.tenant);
        }
        let newer = *job.newer.get_or_insert(self.next_number);
        let last_removal = *job
            .last_removal
            .get_or_insert(self.removed_commands.last_removal(job.tenant));
        let has_commands = self.removed_commands.request_purge(last_removal);
        let is_due = |id: &SegmentId| id.tenant == job.tenant && id.number < newer;
        let contents = self.engine.contents.read();
        let with_dropped = contents
            .segments(job.tenant)
            .iter()
            .filter(|segment| segment.dropped_bytes > 0);
        let due: Vec<_> = with_dropped
            .map(|segment| *segment.id)
            .filter(is_due)
            .collect();
        drop(contents);
        match due.iter().find(|id| !self.unreadable.contains_key(id)) {
            Some(id) => self.rewrite(*id),
            None if has_commands || self.obsolete.iter().any(|segment| is_due(&segment.id)) => {
                Ok(Reclaimed::Waiting)
            }
            None if due.is_empty() => Ok(Reclaimed::Done),
            None => Ok(Reclaimed::Unreadable),
        }
    }

    /// Replaces a segment, and its small neighbours.
    fn rewrite(&mut self, id: SegmentId) -> Result<Reclaimed, PersistError> {
        // While replaced files stay, copies only take more space.
        let space = self.disk_space();
        let room = space.free.saturating_sub(space.reserve(Purpose::Accepted));
        if self.obsolete_bytes() > OBSOLETE_BYTES_MAX.min(room) {
            return Ok(Reclaimed::Waiting);
        }
        let segments = self.engine.contents.read().segments(id.tenant).to_vec();
        let Some(at) = segments.iter().position(|segment| *segment.id == id) else {
            return Ok(Reclaimed::Done);
        };
        let replaced = self.with_neighbours(&segments, at);
        let mut new = self.new_segment(id.tenant);
        let mut append = Append::to(&new, self.keyring());
        for segment in &segments[replaced.clone()] {
            if let Err(error) = self.copy(segment, &mut append) {
                tracing::warn!(%error, "cannot read a segment of the store to free its space");
                self.unreadable.insert(*segment.id, Instant::now());
                return Ok(Reclaimed::Step);
            }
        }
        match self.write_appends(std::slice::from_mut(&mut append), None, true) {
            Err(PersistError::NoSpace { .. }) => return Ok(Reclaimed::Waiting),
            written => written?,
        }
        self.sync_segment(append.id)?;
        append.apply_to(&mut new);
        let old = self
            .engine
            .change(id.tenant, |all| all.splice(replaced, [new]).collect());
        self.retire(old);
        self.publish();
        Ok(Reclaimed::Step)
    }

    /// Adds neighbours that are not larger than what is copied anyway, so that segments do not get
    /// ever smaller. A row's segment doubles with each such copy, which bounds their number.
    fn with_neighbours(&self, segments: &[Segment], at: usize) -> Range<usize> {
        let own = &segments[at];
        let (mut live, mut rows, mut read) = (own.live_bytes(), own.live_rows(), own.bytes());
        let mut joins = |other: &&Segment| {
            let fits = other.live_bytes() <= live + self.segment_bytes / STEPS_PER_SEGMENT
                && live + other.live_bytes() <= self.segment_bytes
                && rows + other.live_rows() <= ROWS_MAX
                && read + other.bytes() <= 4 * self.segment_bytes
                && !self.unreadable.contains_key(&other.id);
            if fits {
                live += other.live_bytes();
                rows += other.live_rows();
                read += other.bytes();
            }
            fits
        };
        let before = segments[..at].iter().rev().take_while(&mut joins).count();
        let after = segments[at + 1..].iter().take_while(joins).count();
        at - before..at + 1 + after
    }

    fn copy(&self, segment: &Segment, append: &mut Append) -> Result<(), ReadError> {
        let unreadable = |part| move |error| self.engine.unreadable(*segment.id, part, error);
        let (directory, mut yielder) = (&self.engine.directory, CpuYielder::default());
        let mut headers = Headers::read(directory, segment).map_err(unreadable(Part::Headers))?;
        let rows = directory
            .read(*segment.id, Part::Rows, 0..segment.row_bytes())
            .map_err(unreadable(Part::Rows))?;
        for row in (0..segment.entries.len()).filter(|row| !segment.is_dropped(*row)) {
            let (revision, extent) = (segment.entries[row].revision(), segment.extent(row));
            let block = &rows[extent.start as usize..extent.end as usize];
            headers
                .take_record(revision)
                .and_then(|header| {
                    append
                        .push_block(revision, &header, block)
                        .map_err(io::Error::other)
                })
                .map_err(unreadable(Part::Headers))?;
            yielder.tick();
        }
        Ok(())
    }
}
