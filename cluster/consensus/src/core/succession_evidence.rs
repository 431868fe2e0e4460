//! The record from which `succession.rs` decides who can take over from a leader.

use std::collections::{BTreeMap, VecDeque};

/// A leader's evidence about the other members.
#[derive(Default)]
pub(super) struct SuccessionEvidence {
    /// The tick of each member's last heartbeat response, unless the response had `reject` set.
    pub(super) responded_at: BTreeMap<u64, u64>,
    /// The commit index at each tick of the last election timeout, the oldest first.
    pub(super) commit_indexes: VecDeque<u64>,
    /// The tick from which a missing successor is logged again.
    pub(super) next_warning_at: u64,
}
