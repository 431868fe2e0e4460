//! Refuses growth before the state outgrows the memory of the smallest voter.
//!
//! As on a full disk, the largest tenants are refused first: a tenant may grow while
//! `size < 32 × spare`. Commands in flight and several large tenants can use up all that is spare,
//! so small tenants may go a sixteenth beyond the bound. They always get that sixteenth, also if the
//! state was above the bound from the start.

use crate::Node;
use holdfast_api::grpc::status::space_low;
use holdfast_config::MemoryLimit;
use holdfast_runtime::diagnostics::LogLimiter;
use holdfast_state::{DroppedIndexes, Tenant};
use holdfast_storage::level::MEMORY_REFUSALS_LEVEL;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Instant;
use tonic::{Code, Status};

const TENANT_BYTES_PER_SPARE: u64 = 32;
/// A tenant is small if this many of its size fit.
const SMALL_TENANTS: u64 = 1_024;
/// The largest write, by the measure of quotas, that a full tenant may make between compactions.
const SMALL_WRITE_BYTES: u64 = 1_024;
/// The age of a measurement from which a write repeats it.
const MEASURE_INTERVAL_MS: u64 = 20;

/// The state of all tenants, and how much of it fits.
#[derive(Clone, Copy, Debug, Default)]
pub struct MemoryUse {
    /// What the tenants take.
    pub bytes: u64,
    /// The part of that which small tenants take.
    of_small_tenants: u64,
    /// What fits into the smallest voter.
    pub bytes_max: u64,
    /// The id of that member.
    pub smallest_voter: u64,
}

impl MemoryUse {
    fn new(sizes: impl Iterator<Item = u64>, bytes_max: u64, smallest_voter: u64) -> MemoryUse {
        let mut all = MemoryUse {
            bytes_max,
            smallest_voter,
            ..MemoryUse::default()
        };
        for size in sizes {
            all.bytes += size;
            // A tenant that was refused as a small one has just outgrown that size.
            all.of_small_tenants += if size < 2 * all.small_bytes() {
                size
            } else {
                0
            };
        }
        all
    }

    /// The size from which a tenant may not grow.
    fn tenant_bytes_max(self) -> u64 {
        let spare = self.bytes_max.saturating_sub(self.bytes);
        let threshold = spare.saturating_mul(TENANT_BYTES_PER_SPARE);
        let excess = self.bytes.saturating_sub(self.bytes_max);
        if excess.min(self.of_small_tenants) > self.bytes_max / 16 {
            return threshold;
        }
        threshold.max(self.small_bytes())
    }

    fn small_bytes(self) -> u64 {
        self.bytes_max / SMALL_TENANTS
    }

    /// Whether over 90 % is used.
    pub fn is_nearly_full(self) -> bool {
        self.bytes > self.bytes_max / 10 * 9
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
        let limits = voters.map(|id| (MemoryLimit::new(self.cluster.net.memory_limit_of(id)), id));
        let (limit, id) = limits.fold((self.config.memory_limit, self.identity.member), Ord::min);
        *last = MemoryUse::new(
            tenants.iter().map(|it| it.memory_bytes()),
            limit.state_bytes(),
            id,
        );
        let has_room = last.bytes < last.tenant_bytes_max();
        memory.has_room_for_all.store(has_room, Relaxed);
        // With thousands of tenants, measuring must not take more than a hundredth of the time.
        let interval = MEASURE_INTERVAL_MS.max(tenants.len() as u64 / 100);
        memory.due_at.store(now + interval, Relaxed);
    }

    /// Drops the indexes, unless a second state fits beside them.
    pub(crate) fn make_room_for_snapshot(&self) -> Option<DroppedIndexes> {
        let is_large = self.memory_use().bytes > self.config.memory_limit.state_bytes() / 4;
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
            || tenant.memory_bytes() < self.memory_use().tenant_bytes_max()
    }

    /// Checks a write that adds keys, revisions or leases, and takes `bytes` of a quota.
    ///
    /// # Errors
    /// The tenant is too large for the spare memory.
    pub fn check_memory(&self, tenant: &Tenant, bytes: u64) -> Result<(), Status> {
        let frees_memory = || {
            let second = 1 + self.memory.started_at.elapsed().as_secs();
            bytes <= SMALL_WRITE_BYTES && tenant.permits_write_before_compaction(second)
        };
        self.require_memory(tenant, self.has_memory_for(tenant) || frees_memory())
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
        let growth = staged.saturating_sub(tenant.memory_bytes());
        after.bytes += growth;
        let fits =
            growth == 0 || after.bytes <= after.bytes_max || staged < after.tenant_bytes_max();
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
        let message = "etcdserver: no memory left on the members for another tenant: raise their memory limit, or delete keys and compact";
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
                size = tenant.memory_bytes(),
                state = all.bytes,
                bound = all.bytes_max,
                suppressed,
                "memory is short: rejecting puts and new leases of a large tenant; delete and compact, or raise the members' memory limit"
            );
        }
        let message = "etcdserver: no memory left on the members for a tenant of this size: revoke leases, or delete keys, compact, put any short key and compact again";
        Err(space_low(Code::ResourceExhausted, message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOUND: u64 = 200 << 20;

    /// Grows a tenant beside others until it is refused, and returns its size.
    fn fill(others: &[u64]) -> u64 {
        let is_refused = |own: &u64| {
            let sizes = others.iter().chain([own]).copied();
            *own >= MemoryUse::new(sizes, BOUND, 1).tenant_bytes_max()
        };
        (0..).step_by(8_192).find(is_refused).unwrap()
    }

    #[test]
    fn a_large_tenant_stays_within_the_bound() {
        assert!((BOUND / 100 * 96..BOUND).contains(&fill(&[])));
    }

    #[test]
    fn small_tenants_get_a_sixteenth_however_large_the_others_are() {
        for large in [fill(&[]), 2 * BOUND] {
            let mut sizes = vec![large];
            while let size @ 1.. = fill(&sizes) {
                sizes.push(size);
            }
            let excess = sizes.iter().sum::<u64>() - large.max(BOUND);
            assert!(sizes.len() > 60 && excess < BOUND / 15, "{sizes:?}");
        }
    }
}
