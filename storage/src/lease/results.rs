//! What the methods of the table of leases return.

use super::Millis;

/// What the leader must propose for some leases of one owner.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DueLeases {
    /// Leases to revoke, in the order of their expiry.
    pub expired: Vec<i64>,
    /// Leases with their remaining time in whole seconds (rounded up; 0 for the full TTL).
    pub checkpoints: Vec<(i64, i64)>,
    /// The number of leases that were examined, and of keys that will be deleted.
    pub cost: usize,
}

impl DueLeases {
    pub(super) fn expire(&mut self, id: i64, keys: usize) {
        self.expired.push(id);
        self.cost += keys;
    }
}

/// The id is already in use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("lease already exists")]
pub struct AlreadyGranted;

/// This member is not the leader. Only the leader knows how long leases last, and can renew them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this member is not the leader, which alone tracks lease expiry")]
pub struct NotPrimary;

/// A lease was renewed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Renewal {
    /// The granted TTL in seconds, which is also what remains now.
    pub ttl_secs: i64,
    /// The replicated state holds an older, shorter remaining time, or will soon. A restart would
    /// count from it, so propose [`LeaseTable::checkpoint`] with 0 before answering the renewal.
    /// It stays set until [`LeaseTable::confirm_cleared`].
    pub clear_checkpoint: bool,
}

/// The lifetime of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimeToLive {
    /// The granted TTL in seconds.
    pub granted_secs: i64,
    /// The remaining time; 0 if the lease has expired and is not revoked yet.
    pub remaining: Millis,
}

impl TimeToLive {
    /// Remaining whole seconds, truncated as in etcd.
    pub fn remaining_secs(&self) -> i64 {
        i64::try_from(self.remaining.0 / 1000).unwrap_or(i64::MAX)
    }
}
