//! A sink's reserve: protected records that wait outside of its queue, without a deadline.
//!
//! A sink drops whole blocks when its queue is full or too slow. It first moves their protected
//! records here, so that a flood of ordinary records cannot make it lose them.

use crate::{
    block::{Block, ProtectedRecord},
    shares::{FairShares, ProtectedClass},
};

/// The reserved records, and what each account has used of the capacity of each class.
#[derive(Debug, Default)]
pub(super) struct Reserve {
    pub(super) block: Block,
    shares: [FairShares; ProtectedClass::COUNT],
}

impl Reserve {
    /// Copies the eligible protected records of `from` into the reserve, as far as they fit into
    /// their accounts' shares of `class_bytes`. Returns `from` without those records, or `None` if
    /// no record was copied.
    pub(super) fn extract(
        &mut self,
        from: &Block,
        class_bytes: usize,
        is_eligible: impl Fn(&ProtectedRecord) -> bool,
    ) -> Option<Block> {
        let admit = |record: &ProtectedRecord| {
            let shares = &mut self.shares[record.class as usize];
            is_eligible(record)
                && shares.admit(record.account, record.line.len(), class_bytes as u64)
        };
        let admitted: Vec<bool> = from.protected.iter().map(admit).collect();
        if !admitted.contains(&true) {
            return None;
        }
        // Rebuild the block in its order: ordinary lines and refused records go to `remainder`, and
        // admitted records to the reserve. `copy_record` counts each protected record again.
        let mut remainder = Block {
            records: from.records - from.protected.len() as u64,
            lost: from.lost,
            flushed: from.flushed.clone(),
            ..Block::default()
        };
        let mut copied_up_to = 0;
        for (record, is_admitted) in from.protected.iter().zip(admitted) {
            remainder
                .lines
                .extend_from_slice(&from.lines[copied_up_to..record.line.start]);
            let destination = if is_admitted {
                &mut self.block
            } else {
                &mut remainder
            };
            destination.copy_record(from, record);
            copied_up_to = record.line.end;
        }
        remainder
            .lines
            .extend_from_slice(&from.lines[copied_up_to..]);
        Some(remainder)
    }
}
