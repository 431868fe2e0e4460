//! Protected records that wait for a sink outside of its queue. They have no deadline.

use crate::{
    block::{Block, Protected},
    shares::{Class, Shares},
};

/// The records, and what each account has used of the room of each class.
#[derive(Debug, Default)]
pub(super) struct Reserve {
    pub(super) block: Block,
    shares: [Shares; Class::ALL.len()],
}

impl Reserve {
    /// Takes the wanted records of a block that fit into their accounts' shares of `class_bytes`.
    /// Returns the rest of the block, if any were taken.
    pub(super) fn extract(
        &mut self,
        from: &Block,
        class_bytes: usize,
        is_wanted: impl Fn(&Protected) -> bool,
    ) -> Option<Block> {
        let admit = |record: &Protected| {
            let shares = &mut self.shares[record.class as usize];
            is_wanted(record) && shares.admit(record.account, record.line.len(), class_bytes as u64)
        };
        let taken: Vec<bool> = from.protected.iter().map(admit).collect();
        if !taken.contains(&true) {
            return None;
        }
        let mut rest = Block {
            records: from.records - from.protected.len() as u64,
            lost: from.lost,
            flushed: from.flushed.clone(),
            ..Block::default()
        };
        let mut copied = 0;
        for (record, is_taken) in from.protected.iter().zip(taken) {
            rest.lines
                .extend_from_slice(&from.lines[copied..record.line.start]);
            let to = if is_taken { &mut self.block } else { &mut rest };
            to.copy_record(from, record);
            copied = record.line.end;
        }
        rest.lines.extend_from_slice(&from.lines[copied..]);
        Some(rest)
    }
}
