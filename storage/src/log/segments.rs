//! The open segments of a log, for reading entries and for measuring disk space.

use super::segment::Segment;
use super::spares::SparePool;
use crate::disk::Disk;
use std::collections::VecDeque;
use std::sync::Arc;

/// The segments as of the last finished write.
#[derive(Debug)]
pub(super) struct Segments<D: Disk> {
    pub(super) disk: Arc<D>,
    pub(super) spares: Arc<SparePool<D>>,
    /// The segments before the newest one, with consecutive sequence numbers.
    pub(super) older: VecDeque<Arc<Segment<D::File>>>,
    pub(super) newest: Arc<Segment<D::File>>,
}

impl<D: Disk> Segments<D> {
    /// Adds the writer's newest segment, if the last write has created it. One write creates at
    /// most one segment.
    pub(super) fn update_newest(&mut self, newest: &Arc<Segment<D::File>>) {
        if newest.sequence != self.newest.sequence {
            self.older
                .push_back(std::mem::replace(&mut self.newest, newest.clone()));
        }
    }

    /// The open segment of that number.
    pub(super) fn segment(&self, sequence: u64) -> Option<&Arc<Segment<D::File>>> {
        if sequence == self.newest.sequence {
            return Some(&self.newest);
        }
        let oldest = self.older.front()?.sequence;
        self.older
            .get(usize::try_from(sequence.checked_sub(oldest)?).ok()?)
    }

    /// Hands the segments before `sequence` to the spare pool.
    pub(super) fn retire_before(&mut self, sequence: u64) {
        while let Some(segment) = self.older.pop_front_if(|oldest| oldest.sequence < sequence) {
            self.spares
                .retire(segment.name.clone(), u64::from(segment.capacity));
        }
    }

    /// The length of the segments from this one on.
    pub(super) fn disk_bytes_from(&self, sequence: u64) -> u64 {
        let older = self.older.iter().rev();
        let older = older.take_while(|segment| segment.sequence >= sequence);
        let older = older.map(|segment| u64::from(segment.capacity));
        older.sum::<u64>() + u64::from(self.newest.capacity)
    }

    /// The oldest segment that, together with all newer ones, takes at most `bytes`. The newest one
    /// if that alone takes more.
    pub(super) fn first_sequence_within(&self, bytes: u64) -> u64 {
        let mut left = bytes.saturating_sub(self.newest.capacity.into());
        let mut first = self.newest.sequence;
        for segment in self.older.iter().rev() {
            let Some(rest) = left.checked_sub(segment.capacity.into()) else {
                break;
            };
            (left, first) = (rest, segment.sequence);
        }
        first
    }
}
