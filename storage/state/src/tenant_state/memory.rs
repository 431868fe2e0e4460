//! Estimates the memory of a tenant's state. The figures are in `docs/operations/sizing.md`.

use crate::tenant_state::Tenant;
use crate::transfer::rollback::RollbackPhase;
use holdfast_storage::lease::LEASE_BYTES;
use std::sync::atomic::Ordering;

/// A tenant without data: its record, CAs, keys for encryption and the manifest of its backup.
const TENANT_BYTES: u64 = 16 << 10;
/// A row's entry in its segment, with the unused capacity of that vector.
const ROW_BYTES: u64 = 18;
/// What a key adds to [`holdfast_storage::mvcc::Mvcc::memory_bytes`] if the keys were written in
/// random order, which leaves the nodes a third empty.
const SCATTERED_BYTES: u64 = 11;
/// A key in the index, with its row, but without its name.
const KEY_BYTES: u64 = 29 + SCATTERED_BYTES + ROW_BYTES;
/// A further version of a key.
const VERSION_BYTES: u64 = 4 + ROW_BYTES;
const REVOCATION_BYTES: u64 = 256;

impl Tenant {
    /// The estimated memory of its state. The index counts also while it is not loaded, because any
    /// request can load it.
    pub fn memory_bytes(&self) -> u64 {
        let index = self.index.read().summary();
        let leases = self.leases.lock().memory_bytes();
        let bytes = TENANT_BYTES
            + (index.memory_bytes + leases) as u64
            + index.versions as u64 * ROW_BYTES
            + (index.keys + index.deleted_keys) as u64 * SCATTERED_BYTES
            + self.access_memory_bytes();
        // Deletes are never refused, so they must not take the room of other tenants.
        bytes.saturating_sub(index.deleted_keys as u64 * VERSION_BYTES)
    }

    /// Whether a compaction has kept tombstones that only a compaction after a further write can
    /// remove. If so, it permits one such write in each `second`.
    pub fn permits_write_before_compaction(&self, second: u64) -> bool {
        let index = self.index.read().summary();
        index.deleted_keys > 0
            && index.revision == index.compacted
            && self
                .space
                .permitted_write_at
                .fetch_max(second, Ordering::Relaxed)
                < second
    }

    /// The part of [`Tenant::memory_bytes`] that is for users, roles, issuers and revocations.
    pub fn access_memory_bytes(&self) -> u64 {
        let auth = self.auth();
        auth.size_bytes() + auth.revocations().len() as u64 * REVOCATION_BYTES
    }

    /// About the memory of the keys and leases that a rollback has staged, and not yet committed.
    pub fn staged_memory_bytes(&self) -> u64 {
        let staged = self.serving.transfers().rollback;
        if staged.phase != RollbackPhase::Staging {
            return 0;
        }
        let key_bytes = self.space.staged_key_bytes.load(Ordering::Relaxed);
        staged.keys * KEY_BYTES + key_bytes * 13 / 12 + staged.leases * LEASE_BYTES as u64
    }
}
