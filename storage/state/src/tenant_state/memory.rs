//! Estimates the memory of a tenant's state. The figures are in `docs/operations/sizing.md`.

use crate::tenant_state::Tenant;
use holdfast_storage::lease::LEASE_BYTES;
use std::iter::Sum;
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
const REVOCATION_BYTES: u64 = 256;

/// The estimated memory of some tenants' states. An index counts also while it is not loaded,
/// because any request can load it.
#[derive(Clone, Copy, Debug, Default)]
pub struct StateMemory {
    /// All of it.
    pub bytes: u64,
    /// Without the tombstones that a compaction keeps. Only a compaction after a further write
    /// removes those, so they must not prevent that write.
    pub charged_bytes: u64,
}

impl Sum for StateMemory {
    fn sum<I: Iterator<Item = StateMemory>>(all: I) -> StateMemory {
        all.fold(StateMemory::default(), |a, b| StateMemory {
            bytes: a.bytes + b.bytes,
            charged_bytes: a.charged_bytes + b.charged_bytes,
        })
    }
}

impl Tenant {
    /// The memory that it takes.
    pub fn memory(&self) -> StateMemory {
        let index = self.index.read().summary();
        let leases = self.leases.lock().memory_bytes();
        let bytes = TENANT_BYTES
            + (index.memory_bytes + leases) as u64
            + index.versions as u64 * ROW_BYTES
            + (index.keys + index.kept_tombstones.keys) as u64 * SCATTERED_BYTES
            + self.access_memory_bytes();
        let kept = index.kept_tombstones;
        StateMemory {
            bytes,
            charged_bytes: bytes.saturating_sub(of_keys(kept.keys as u64, kept.key_bytes as u64)),
        }
    }

    /// The part of [`Tenant::memory`] that is for users, roles, issuers and revocations.
    pub fn access_memory_bytes(&self) -> u64 {
        let auth = self.auth();
        auth.size_bytes() + auth.revocations().len() as u64 * REVOCATION_BYTES
    }

    /// About the memory of the keys and leases that a rollback has staged, once they are written.
    pub fn staged_memory_bytes(&self) -> u64 {
        let staged = self.serving.transfers().rollback;
        let key_bytes = self.space.staged_key_bytes.load(Ordering::Relaxed);
        of_keys(staged.keys, key_bytes) + staged.leases * LEASE_BYTES as u64
    }
}

fn of_keys(keys: u64, key_bytes: u64) -> u64 {
    keys * KEY_BYTES + key_bytes * 13 / 12
}
