//! A member's storage: the MVCC index, the store with the rows, leases, the raft log and snapshots.
//!
//! This crate must not know about the network, TLS, users or permissions. Key ranges arrive as
//! plain bounds, time as a parameter; clocks only say how long to pause. It is the only crate that
//! names fjall and lsm-tree.

pub mod backend;
mod change;
pub mod datadir;
pub mod disk;
pub mod keyring;
pub mod lease;
pub mod level;
pub mod log;
pub mod mvcc;
pub mod old_formats;
pub mod planted;
mod record_kind;
pub mod snapshot;
mod tombstones;
mod types;

pub use change::Change;
pub use record_kind::{REQUESTED_QUARANTINE, RecordKind};
pub use tombstones::{SharedKey, Tombstones};
pub use types::{LogPosition, Revision, Row, TenantId};

/// CRC-32C of `bytes`, continued from `crc` (0 to begin).
pub fn crc32c(crc: u32, bytes: &[u8]) -> u32 {
    crc32c::crc32c_append(crc, bytes)
}

/// The size of a randomised or exhaustive test: `full` with `HOLDFAST_FULL=1`, otherwise `quick`.
#[cfg(test)]
fn quick_or_full<T>(quick: T, full: T) -> T {
    match std::env::var("HOLDFAST_FULL").as_deref() {
        Ok("1") => full,
        _ => quick,
    }
}

// The unit tests include the source of the doubles, because `holdfast-doubles` depends on another
// build of this crate, whose types differ.
#[cfg(test)]
extern crate self as holdfast_storage;
#[cfg(test)]
#[path = "../../tests/support/doubles/src/disk.rs"]
#[expect(
    dead_code,
    unreachable_pub,
    reason = "the file belongs to another crate"
)]
mod memory_disk;
#[cfg(test)]
#[path = "../../tests/support/doubles/src/store.rs"]
#[expect(
    dead_code,
    unreachable_pub,
    reason = "the file belongs to another crate"
)]
mod memory_store;
