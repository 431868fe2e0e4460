//! Leases of one tenant (docs/internals/etcd-behaviour.md §3.8).
//!
//! A lease's existence, owner, TTL, last checkpoint and attached keys are replicated. Only the
//! leader knows when it expires, by its own monotonic clock. So keep-alives cost only memory
//! access. A new leader (or a restarted node) restarts the count, from the last checkpoint if there
//! is one.
//!
//! The caller provides the time, applies minimum and maximum TTL, and chooses ids. It also proposes
//! what [`LeaseTable::take_due`] returns.

mod attached;
mod checkpoint;
mod expiry_delay;
mod imported;
mod owners;
mod queue;
mod record;
mod results;
mod table;
#[cfg(test)]
mod tests;

pub use owners::OwnerId;
pub use record::{LeaseRecord, Owner, RecordError};
pub use results::{AlreadyGranted, DueLeases, NotPrimary, Renewal, TimeToLive};
pub use table::LeaseTable;

/// A time on a monotonic clock of the caller's choice, or a duration, in milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Millis(pub u64);

impl Millis {
    /// Converts whole seconds. Returns 0 for a negative number, and the maximum on overflow.
    pub const fn from_secs(secs: i64) -> Millis {
        if secs <= 0 {
            Millis(0)
        } else {
            Millis(secs.unsigned_abs().saturating_mul(1000))
        }
    }

    /// This time plus a duration.
    pub const fn plus(self, span: Millis) -> Millis {
        Millis(self.0.saturating_add(span.0))
    }

    /// The duration from `earlier` to this time; 0 if `earlier` is later.
    pub const fn since(self, earlier: Millis) -> Millis {
        Millis(self.0.saturating_sub(earlier.0))
    }
}

/// The memory of a lease without keys. A start and a backup hold all records of leases at once,
/// which takes about as much.
pub const LEASE_BYTES: usize = 512;
