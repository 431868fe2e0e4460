//! Folds repetitions of a record into one line with a count.

use holdfast_shares::Flow;
use std::{hash::BuildHasher, ops::Range, time::SystemTime};

use crate::{
    Plan,
    block::Block,
    shares::{Class, HASH_KEYS},
    text,
    timestamp_formatter::TimestampFormatter,
};

/// Records that a writer remembers. A collision only means that a repetition gets its own line.
const SLOTS: usize = 1_024;
/// No further repetitions are held back when their lines have this size.
const HELD_BYTES_MAX: usize = 1 << 20;

/// The recent records of one writer.
#[derive(Debug)]
pub(crate) struct Folds {
    slots: Box<[Slot]>,
    held_bytes: usize,
}

#[derive(Debug, Default)]
struct Slot {
    hash: u64,
    fold: Option<Box<Fold>>,
}

/// The first repetition of a record, which stands for all later ones.
#[derive(Debug)]
struct Fold {
    plan: Plan,
    line: Vec<u8>,
    compared: Range<usize>,
    protection: Option<(Class, Flow)>,
    count: u64,
    last_time: SystemTime,
}

impl Folds {
    pub(crate) fn new() -> Self {
        Self {
            slots: (0..SLOTS).map(|_| Slot::default()).collect(),
            held_bytes: 0,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.held_bytes == 0
    }

    /// Takes a line if it repeats a recent one: in caller, RPC, and the bytes in `compared`.
    pub(crate) fn absorb(
        &mut self,
        plan: &Plan,
        line: &[u8],
        compared: Range<usize>,
        class: Option<Class>,
        time: SystemTime,
    ) -> bool {
        let fields = &line[compared.clone()];
        let hash = plan.fixed_hash() ^ HASH_KEYS.hash_one(fields);
        let slot = &mut self.slots[hash as usize % SLOTS];
        if let Some(fold) = &mut slot.fold {
            let is_equal =
                fold.line[fold.compared.clone()] == *fields && fold.plan.fixed() == plan.fixed();
            if is_equal {
                fold.count += 1;
                fold.last_time = fold.last_time.max(time);
            }
            return is_equal;
        }
        if std::mem::replace(&mut slot.hash, hash) != hash || self.held_bytes >= HELD_BYTES_MAX {
            return false;
        }
        self.held_bytes += line.len();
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
        self.held_bytes = 0;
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
