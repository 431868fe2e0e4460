//! Refuses growth before the state outgrows the memory of the smallest voter.
//!
//! As on a full disk, the largest tenants are refused first: a tenant may grow while
//! `size < 32 × spare`. Commands in flight and several large tenants can use up all that is spare,
//! so small tenants may go a sixteenth beyond the bound.

use crate::Node;
use holdfast_api::grpc::status::space_low;
use holdfast_config::MemoryLimit;
use holdfast_runtime::diagnostics::LogLimiter;
use holdfast_state::{DroppedIndexes, StateMemory, Tenant};
use holdfast_storage::level::MEMORY_REFUSALS_LEVEL;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Instant;
use tonic::{Code, Status};

const TENANT_BYTES_PER_SPARE: u64 = 32;
/// A tenant is small if this many of its size fit.
const SMALL_TENANTS: u64 = 1_024;
/// The age of a measurement from which a write repeats it.
const MEASURE_INTERVAL_MS: u64 = 20;

/// The state of all tenants, and how much of it fits.
#[derive(Clone, Copy, Debug, Default)]
pub struct MemoryUse {
    /// What the tenants take.
    pub state: StateMemory,
    /// What fits into the smallest voter.
    pub bytes_max: u64,
}

impl MemoryUse {
    /// The size from which a tenant may not grow.
    pub fn tenant_bytes_max(self) -> u64 {
        let MemoryUse { state, bytes_max } = self;
        let spare = bytes_max.saturating_sub(state.bytes);
        let threshold = spare.saturating_mul(TENANT_BYTES_PER_SPARE);
        if state.charged_bytes > bytes_max + bytes_max / 16 {
            return threshold;
        }
        threshold.max(self.small_bytes())
    }

    fn small_bytes(self) -> u64 {
        self.bytes_max / SMALL_TENANTS
    }

    /// Whether over 90 % is used.
    pub fn is_nearly_full(self) -> bool {
        self.state.bytes > self.bytes_max / 10 * 9
    }
}

/// The last measurement.
pub struct Memory {
    last: Mutex<MemoryUse>,
    /// Whether even one tenant with all the state could grow. Writes then take no lock.
    has_room_for_all: AtomicBool,
    started_at: Instant,
    /// In milliseconds since `started_at`.
    due_at: AtomicU64,
    refusal_lines: LogLimiter,
}

impl Default for Memory {
    fn default() -> Memory {
        Memory {
            last: Mutex::default(),
            has_room_for_all: false.into(),
            started_at: Instant::now(),
            due_at: 0.into(),
            refusal_lines: LogLimiter::per_second(1),
        }
    }
}

impl Node {
    /// A recent measurement.
    pub fn memory_use(&self) -> MemoryUse {
        self.measure_memory_if_due();
        *self.memory.last.lock()
    }

    fn measure_memory_if_due(&self) {
        let memory = &self.memory;
        let now = memory.started_at.elapsed().as_millis() as u64;
        if now < memory.due_at.load(Relaxed) {
            return;
        }
        let mut last = memory.last.lock();
        if now < memory.due_at.load(Relaxed) {
            return;
        }
        let (tenants, members) = (self.state.tenants.all(), self.state.tenants.members());
        let voters = members.voters().into_iter();
        let limits = voters.map(|id| MemoryLimit::new(self.cluster.net.memory_limit_of(id)));
        *last = MemoryUse {
            state: tenants.iter().map(|tenant| tenant.memory()).sum(),
            bytes_max: limits
                .fold(self.config.memory_limit, Ord::min)
                .state_bytes(),
        };
        let has_room = last.state.bytes < last.tenant_bytes_max();
        memory.has_room_for_all.store(has_room, Relaxed);
        // With thousands of tenants, measuring must not take more than a hundredth of the time.
        let interval = MEASURE_INTERVAL_MS.max(tenants.len() as u64 / 100);
        memory.due_at.store(now + interval, Relaxed);
    }

    /// Drops the indexes, unless a second state fits beside them.
    pub(crate) fn make_room_for_snapshot(&self) -> Option<DroppedIndexes> {
        let is_large = self.memory_use().state.bytes > self.config.memory_limit.state_bytes() / 4;
        let group = &self.raft.group;
        let dropped = is_large.then(|| group.with_machine(|it| it.machine().drop_indexes()));
        dropped.map(|(dropped, _indexes)| dropped)
    }

    /// Whether the cluster refuses growth for lack of memory. Until an upgrade from a release
    /// without this rule is finalized, it only warns.
    pub fn limits_memory(&self) -> bool {
        self.state.tenants.members().level() >= MEMORY_REFUSALS_LEVEL
    }

    /// Whether a tenant may grow.
    pub fn has_memory_for(&self, tenant: &Tenant) -> bool {
        self.measure_memory_if_due();
        self.memory.has_room_for_all.load(Relaxed)
            || !self.limits_memory()
            || tenant.memory().charged_bytes < self.memory_use().tenant_bytes_max()
    }

    /// Checks a write that adds keys, revisions or leases.
    ///
    /// # Errors
    /// The tenant is too large for the spare memory.
    pub fn check_memory(&self, tenant: &Tenant) -> Result<(), Status> {
        self.require_memory(tenant, self.has_memory_for(tenant))
    }

    /// Checks a change that adds users or roles. An administrator must be able to replace a user
    /// in a tenant that is full of keys, so only their own size counts.
    ///
    /// # Errors
    /// See [`Node::check_memory`].
    pub fn check_memory_for_access(&self, tenant: &Tenant) -> Result<(), Status> {
        let is_small = || tenant.access_memory_bytes() < self.memory_use().small_bytes();
        self.require_memory(tenant, self.has_memory_for(tenant) || is_small())
    }

    /// Checks the parts that a rollback has staged. They replace the tenant's keys, so they may
    /// always be as large as those.
    ///
    /// # Errors
    /// See [`Node::check_memory`].
    pub fn check_memory_for_rollback(&self, tenant: &Tenant) -> Result<(), Status> {
        let (mut after, staged) = (self.memory_use(), tenant.staged_memory_bytes());
        let growth = staged.saturating_sub(tenant.memory().bytes);
        after.state.bytes += growth;
        let fits = growth == 0
            || after.state.bytes <= after.bytes_max
            || staged < after.tenant_bytes_max();
        self.require_memory(tenant, fits || !self.limits_memory())
    }

    /// Checks the creation of a tenant. It must leave room for the existing ones.
    ///
    /// # Errors
    /// The memory is nearly full.
    pub fn check_memory_for_new_tenant(&self) -> Result<(), Status> {
        if !self.limits_memory() || !self.memory_use().is_nearly_full() {
            return Ok(());
        }
        let message = "etcdserver: no memory left on the members for another tenant: raise their memory limit, or delete keys or tenants";
        Err(space_low(Code::ResourceExhausted, message))
    }

    fn require_memory(&self, tenant: &Tenant, has_room: bool) -> Result<(), Status> {
        if has_room {
            return Ok(());
        }
        if let Some(suppressed) = self.memory.refusal_lines.admit(Instant::now()) {
            let all = self.memory_use();
            tracing::warn!(
                tenant = &*tenant.name(),
                size = tenant.memory().bytes,
                state = all.state.bytes,
                bound = all.bytes_max,
                suppressed,
                "memory is short: rejecting puts and new leases of a large tenant; delete and compact, or raise the members' memory limit"
            );
        }
        let message = "etcdserver: no memory left on the members for a tenant of this size: delete keys or revoke leases, and then compact";
        Err(space_low(Code::ResourceExhausted, message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOUND: u64 = 200 << 20;

    fn tenant_bytes_max(bytes: u64, charged_bytes: u64) -> u64 {
        let state = StateMemory {
            bytes,
            charged_bytes,
        };
        MemoryUse {
            state,
            bytes_max: BOUND,
        }
        .tenant_bytes_max()
    }

    /// Grows a tenant beside others until it is refused, and returns its size.
    fn fill(others: u64) -> u64 {
        let is_refused = |own: &u64| *own >= tenant_bytes_max(others + own, others + own);
        (0..).step_by(1_024).find(is_refused).unwrap()
    }

    #[test]
    fn large_tenants_stay_within_the_bound_and_leave_room_for_small_ones_which_end_soon_after() {
        let mut total = fill(0);
        assert!((BOUND / 100 * 96..BOUND).contains(&total));
        let mut tenants = 1;
        while let size @ 1.. = fill(total) {
            (total, tenants) = (total + size, tenants + 1);
        }
        assert!(
            tenants > 60 && total < BOUND / 100 * 107,
            "{tenants} {total}"
        );
    }

    #[test]
    fn kept_tombstones_permit_the_small_write_that_their_removal_needs_and_no_refill() {
        assert_eq!(tenant_bytes_max(2 * BOUND, 0), BOUND / SMALL_TENANTS);
    }
}
