//! Frees the disk space of dropped rows. Dropping only marks a row in its segment. A *step* of
//! reclaiming copies the live rows of one segment, and of small neighbours, to a new segment, which
//! replaces them.
//!
//! Steps are made while `dropped > min(0.4 × live + 2 segments, unreserved space / 4)`. For
//! example, with 100 MiB of live rows, segments of 8 MiB and a large disk, up to 56 MiB of dropped
//! rows stay. The segment is chosen greedily, as in a log-structured file system: the one that
//! frees the most space for each byte copied.

use super::{
    append::SegmentAppend,
    checkpoint::OBSOLETE_BYTES_MAX,
    directory::SegmentFile,
    read::Headers,
    segment::{ROWS_MAX, Segment, SegmentId},
    writer::FileWriter,
};
use crate::{
    backend::errors::{PersistError, ReadError},
    disk::Purpose,
    types::TenantId,
};
use holdfast_runtime::threads::CpuYielder;
use std::{
    io,
    ops::Range,
    time::{Duration, Instant},
};

/// Dropped rows are tolerated up to this percentage of the live ones. Above it, some segment frees
/// two bytes for at most five copied.
const DROPPED_PERCENT_MAX: u64 = 40;
/// Dropped rows may also take at most one byte for this many free bytes beyond the disk's reserves.
const FREE_BYTES_PER_DROPPED_BYTE: u64 = 4;
/// A segment is not worth a step if more bytes must be copied to free one, even on a full disk.
const COPIED_PER_FREED_MAX: u64 = 32;
/// The fixed cost of a step: creating and syncing its files takes about as long as copying
/// `segment_bytes` divided by this number.
const STEP_OVERHEAD_DIVISOR: u64 = 32;
/// An unreadable segment is tried again after this time, because the error may be transient.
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
    /// Segments from this number on were created after the first step, and are not rewritten.
    first_new_segment: Option<u64>,
    /// The catalog's sequence number of the tenant's last removed command, as of the first step.
    last_removal: Option<u64>,
}

impl Defragmentation {
    /// A defragmentation that has not made a step yet.
    pub fn new(tenant: TenantId) -> Defragmentation {
        Defragmentation {
            tenant,
            first_new_segment: None,
            last_removal: None,
        }
    }
}

impl FileWriter {
    /// Makes a step, if dropped rows take too much space.
    pub(in crate::backend) fn reclaim(&mut self) -> Result<Reclaimed, PersistError> {
        self.check_running()?;
        self.remove_obsolete()?;
        self.damaged_files
            .remove_expired(self.unreserved_bytes() == 0)
            .map_err(|error| self.stop(error))?;
        self.unreadable
            .retain(|_, at| at.elapsed() < UNREADABLE_RETRY_DELAY);
        let tolerated_bytes = (self.total_bytes - self.dropped_bytes) / 100 * DROPPED_PERCENT_MAX
            + 2 * self.segment_bytes;
        if self.dropped_bytes
            <= tolerated_bytes.min(self.unreserved_bytes() / FREE_BYTES_PER_DROPPED_BYTE)
        {
            return Ok(Reclaimed::Done);
        }
        // The freed bytes for each copied byte, scaled so that a segment not worth a step has 0.
        let gain = |segment: &&Segment| {
            let cost = segment.live_bytes() + self.segment_bytes / STEP_OVERHEAD_DIVISOR;
            u64::from(segment.dropped_bytes) * COPIED_PER_FREED_MAX / cost
        };
        let contents = self.engine.contents.read();
        let all = contents
            .tenants
            .values()
            .flat_map(|segments| segments.iter());
        let candidates =
            all.filter(|segment| gain(segment) > 0 && !self.unreadable.contains_key(&segment.id));
        let best = candidates.max_by_key(gain).map(|segment| *segment.id);
        drop(contents);
        best.map_or(Ok(Reclaimed::Done), |id| self.rewrite(id))
    }

    /// Makes the next step of `job`, however little space it frees.
    pub(in crate::backend) fn defragment(
        &mut self,
        job: &mut Defragmentation,
    ) -> Result<Reclaimed, PersistError> {
        self.check_running()?;
        self.remove_obsolete()?;
        if job.first_new_segment.is_none() {
            self.damaged_files
                .remove_of(job.tenant)
                .map_err(|error| self.stop(error))?;
            self.unreadable.retain(|id, _| id.tenant != job.tenant);
        }
        let first_new_segment = *job.first_new_segment.get_or_insert(self.next_number);
        let last_removal = *job
            .last_removal
            .get_or_insert(self.removed_commands.last_removal(job.tenant));
        let has_commands = self.removed_commands.request_purge(last_removal);
        let is_due = |id: &SegmentId| id.tenant == job.tenant && id.number < first_new_segment;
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
        // Wait until the replaced files are removed: until then, each copy only takes more space.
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
        let mut append = SegmentAppend::to(&new, self.keyring());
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
        let chosen = &segments[at];
        let (mut live, mut rows, mut read) =
            (chosen.live_bytes(), chosen.live_rows(), chosen.bytes());
        let mut try_include = |other: &&Segment| {
            let fits = other.live_bytes() <= live + self.segment_bytes / STEP_OVERHEAD_DIVISOR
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
        let before = segments[..at]
            .iter()
            .rev()
            .take_while(&mut try_include)
            .count();
        let after = segments[at + 1..].iter().take_while(try_include).count();
        at - before..at + 1 + after
    }

    /// Adds the live rows of `segment` to `append`.
    fn copy(&self, segment: &Segment, append: &mut SegmentAppend) -> Result<(), ReadError> {
        let unreadable = |part| move |error| self.engine.unreadable(*segment.id, part, error);
        let (directory, mut yielder) = (&self.engine.directory, CpuYielder::default());
        let mut headers =
            Headers::read(directory, segment).map_err(unreadable(SegmentFile::Headers))?;
        let rows = directory
            .read(*segment.id, SegmentFile::Rows, 0..segment.row_bytes())
            .map_err(unreadable(SegmentFile::Rows))?;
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
                .map_err(unreadable(SegmentFile::Headers))?;
            yielder.tick();
        }
        Ok(())
    }
}
