//! Folds repetitions of a record into one line with a count.
//!
//! A client in a retry loop produces the same record thousands of times a second, which would soon
//! rotate all other records out of the log. So the first occurrence is written as usual, and
//! repetitions are only counted. Once in each fold interval, the collector writes one line for
//! them, with `count` and `last_time`. For example, 1,000 equal requests give two lines, the second
//! with `"count":999`.

use std::{hash::BuildHasher, ops::Range, time::SystemTime};

use crate::{
    Plan,
    block::Block,
    plan::RANDOM_HASHER,
    shares::{Account, ProtectedClass},
    text,
    timestamp_formatter::TimestampFormatter,
};

/// The size of the hash table. A collision only means that a repetition gets its own line.
const SLOTS: usize = 1_024;
/// No further fold is started while the lines of the pending folds have this total size.
const PENDING_BYTES_MAX: usize = 1 << 20;

/// A hash table of one writer's records in the current fold interval.
#[derive(Debug)]
pub(crate) struct FoldTable {
    slots: Box<[Slot]>,
    pending_bytes: usize,
}

#[derive(Debug, Default)]
struct Slot {
    /// The hash of the last record that was seen in this slot.
    hash: u64,
    fold: Option<Box<Fold>>,
}

/// The first repetition of a record, which stands for all later ones.
#[derive(Debug)]
struct Fold {
    plan: Plan,
    line: Vec<u8>,
    /// The part of `line` that repetitions share. It excludes time, id and duration.
    compared: Range<usize>,
    protection: Option<(ProtectedClass, Account)>,
    count: u64,
    last_time: SystemTime,
}

impl FoldTable {
    pub(crate) fn new() -> Self {
        Self {
            slots: (0..SLOTS).map(|_| Slot::default()).collect(),
            pending_bytes: 0,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.pending_bytes == 0
    }

    /// Counts `line` as a repetition if a recent line has the same caller, RPC, and bytes in
    /// `compared`. Returns `false` if it is no repetition or cannot be folded: it must then be
    /// written.
    pub(crate) fn try_fold(
        &mut self,
        plan: &Plan,
        line: &[u8],
        compared: Range<usize>,
        class: Option<ProtectedClass>,
        time: SystemTime,
    ) -> bool {
        let fields = &line[compared.clone()];
        let hash = plan.fixed_hash() ^ RANDOM_HASHER.hash_one(fields);
        let slot = &mut self.slots[hash as usize % SLOTS];
        // The slot is counting repetitions already, of this record or of a colliding one.
        if let Some(fold) = &mut slot.fold {
            let is_equal = fold.line[fold.compared.clone()] == *fields
                && fold.plan.fixed_fields() == plan.fixed_fields();
            if is_equal {
                fold.count += 1;
                fold.last_time = fold.last_time.max(time);
            }
            return is_equal;
        }
        // A first occurrence only leaves its hash in the slot. The second one starts a fold.
        if std::mem::replace(&mut slot.hash, hash) != hash
            || self.pending_bytes >= PENDING_BYTES_MAX
        {
            return false;
        }
        self.pending_bytes += line.len();
        slot.fold = Some(Box::new(Fold {
            plan: plan.clone(),
            line: line.to_vec(),
            compared,
            protection: class.map(|class| (class, plan.account())),
            count: 1,
            last_time: time,
        }));
        true
    }

    /// Writes all repetitions into `block`, and forgets all records.
    pub(crate) fn release(&mut self, block: &mut Block) {
        self.pending_bytes = 0;
        let mut formatter = TimestampFormatter::default();
        for fold in self
            .slots
            .iter_mut()
            .filter_map(|slot| std::mem::take(slot).fold)
        {
            let out = &mut block.lines;
            let start = out.len();
            out.extend_from_slice(fold.line.strip_suffix(b"}\n").unwrap_or(&fold.line));
            if fold.count > 1 {
                out.extend_from_slice(br#","count":"#);
                text::number(out, fold.count);
                out.extend_from_slice(br#","last_time":"#);
                formatter.push(out, fold.last_time);
            }
            out.extend_from_slice(b"}\n");
            block.count_record(start, fold.protection, None);
        }
    }
}
