//! The status of a member, which any thread may read.

use crate::message::Condition;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// The status of a member. Each value is correct by itself; two of them may be of different
/// moments.
#[derive(Debug, Default)]
pub struct Status {
    pub(crate) ticks: AtomicU64,
    pub(crate) term: AtomicU64,
    pub(crate) leader: AtomicU64,
    pub(crate) committed: AtomicU64,
    pub(crate) applied: AtomicU64,
    pub(crate) leads: AtomicBool,
    pub(crate) leads_alone: AtomicBool,
    pub(crate) disk_full: AtomicBool,
    pub(crate) is_paused: AtomicBool,
    pub(crate) removed: AtomicBool,
    pub(crate) is_state_lost: AtomicBool,
    pub(crate) leader_changes: AtomicU64,
    pub(crate) refused_messages: AtomicU64,
    pub(crate) read_rounds: AtomicU64,
    pub(crate) installed: AtomicU64,
    pub(crate) log_bytes: AtomicU64,
    pub(crate) catch_up_log_bytes: AtomicU64,
    pub(crate) own_tenant_bytes_max: SizeLimit,
    pub(crate) own_write_rate: AtomicU64,
    pub(crate) tenant_bytes_max: SizeLimit,
    pub(crate) write_rate: AtomicU64,
}

/// A limit in bytes, by default none.
#[derive(Debug)]
pub(crate) struct SizeLimit(AtomicU64);

impl Default for SizeLimit {
    fn default() -> SizeLimit {
        SizeLimit(AtomicU64::new(u64::MAX))
    }
}

impl SizeLimit {
    fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    pub(crate) fn set(&self, bytes: u64) {
        self.0.store(bytes, Ordering::Relaxed);
    }
}

impl Status {
    /// The number of raft's ticks. It rises unless the thread that drives raft is stuck.
    pub fn ticks(&self) -> u64 {
        self.ticks.load(Ordering::Relaxed)
    }
    /// The current term.
    pub fn term(&self) -> u64 {
        self.term.load(Ordering::Relaxed)
    }
    /// The leader's id, 0 for none.
    pub fn leader(&self) -> u64 {
        self.leader.load(Ordering::Acquire)
    }
    /// The last committed entry.
    pub fn committed(&self) -> u64 {
        self.committed.load(Ordering::Relaxed)
    }
    /// The last applied entry.
    pub fn applied(&self) -> u64 {
        self.applied.load(Ordering::Acquire)
    }
    /// Whether this member is the leader, as far as it knows, and has applied everything that was
    /// committed before its term.
    pub fn leads(&self) -> bool {
        self.leads.load(Ordering::Acquire)
    }
    /// Whether this member is the leader and the only voter, and has applied everything that was
    /// committed before its term. Its applied state is then the committed one, so a read of it is
    /// linearizable without a ReadIndex round.
    pub fn leads_alone(&self) -> bool {
        self.leads_alone.load(Ordering::Acquire)
    }
    /// Whether the log's disk is full, so that the member accepts no writes until there is room.
    pub fn disk_full(&self) -> bool {
        self.disk_full.load(Ordering::Relaxed)
    }
    /// Whether the member takes no part in raft, because its log's disk is full.
    pub(crate) fn is_paused(&self) -> bool {
        self.is_paused.load(Ordering::Relaxed)
    }
    /// Whether this member was removed from the group.
    pub fn removed(&self) -> bool {
        self.removed.load(Ordering::Acquire)
    }
    /// Whether this member has a log but no state, and waits for a snapshot. It must serve nothing.
    pub fn is_state_lost(&self) -> bool {
        self.is_state_lost.load(Ordering::Acquire)
    }
    /// The number of leader changes.
    pub fn leader_changes(&self) -> u64 {
        self.leader_changes.load(Ordering::Relaxed)
    }
    /// The number of invalid messages of other members that were dropped.
    pub fn refused_messages(&self) -> u64 {
        self.refused_messages.load(Ordering::Relaxed)
    }
    /// The number of ReadIndex rounds that this member requested.
    pub fn read_rounds(&self) -> u64 {
        self.read_rounds.load(Ordering::Relaxed)
    }
    /// The disk space of the log in bytes, without spare segments.
    pub fn log_bytes(&self) -> u64 {
        self.log_bytes.load(Ordering::Relaxed)
    }
    /// Bytes of log that are kept for a member to which this leader sent a snapshot; 0 if all have
    /// caught up, or if writers were slowed for too long already.
    pub fn catch_up_log_bytes(&self) -> u64 {
        self.catch_up_log_bytes.load(Ordering::Relaxed)
    }
    /// Sets this member's condition, which the next tick reports to the others.
    pub fn set_condition(&self, condition: Condition) {
        self.own_tenant_bytes_max.set(condition.tenant_bytes_max);
        self.own_write_rate
            .store(condition.write_rate, Ordering::Relaxed);
    }
    pub(crate) fn condition(&self) -> Condition {
        Condition {
            tenant_bytes_max: self.own_tenant_bytes_max.get(),
            write_rate: self.own_write_rate.load(Ordering::Relaxed),
        }
    }
    /// The largest [`Condition::tenant_bytes_max`] for which a quorum has room.
    pub fn tenant_bytes_max(&self) -> u64 {
        self.tenant_bytes_max.get()
    }
    /// The bytes per second that this member may accept from its clients, as set by the leader; 0
    /// for no limit.
    pub fn write_rate(&self) -> u64 {
        self.write_rate.load(Ordering::Relaxed)
    }
    /// The number of snapshots that replaced this member's state.
    pub fn installed(&self) -> u64 {
        self.installed.load(Ordering::Relaxed)
    }
}
