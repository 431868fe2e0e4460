//! The limits of a tenant.

use holdfast_auth::UserLimit;
use std::collections::BTreeMap;
use std::hash::Hash;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicU64, Ordering};

/// The pseudo tenant name under which the default limits of all tenants are set. No tenant can have
/// this name.
pub const DEFAULT_LIMITS: &str = "default-limits";

/// A limit of a tenant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum TenantLimit {
    /// The quota: bytes of all revisions that are not compacted.
    Bytes,
    /// Keys.
    Keys,
    /// Bytes of a value.
    ValueBytes,
    /// Bytes of a request.
    RequestBytes,
    /// Operations and comparisons of a transaction, those of nested ones included.
    TxnOperations,
    /// Leases.
    Leases,
    /// Watches on each member.
    Watches,
    /// Open watch and keep-alive streams on each member.
    Streams,
    /// Connections to each member.
    Connections,
    /// Users.
    Users,
    /// Roles.
    Roles,
    /// Requests per second on each member.
    RequestsPerSecond,
    /// The tenant's share under overload, relative to other tenants.
    Weight,
    /// Request units per second on each member.
    UnitsPerSecond,
    /// The quota of each user who is not an administrator and has no other quota.
    UserQuotaBytes,
    /// Seconds of history that automatic compaction keeps; 0 disables it.
    AutoCompactionSeconds,
    /// Bytes of a key that is written or watched.
    KeyBytes,
    /// Keys that a request deletes, or that a lease has.
    DeletedKeys,
    /// Bytes of all distinct keys, with deleted ones that are not compacted.
    TotalKeyBytes,
}

impl TenantLimit {
    /// All limits, in the order of their numbers.
    pub const ALL: &'static [TenantLimit] = &[
        TenantLimit::Bytes,
        TenantLimit::Keys,
        TenantLimit::ValueBytes,
        TenantLimit::RequestBytes,
        TenantLimit::TxnOperations,
        TenantLimit::Leases,
        TenantLimit::Watches,
        TenantLimit::Streams,
        TenantLimit::Connections,
        TenantLimit::Users,
        TenantLimit::Roles,
        TenantLimit::RequestsPerSecond,
        TenantLimit::Weight,
        TenantLimit::UnitsPerSecond,
        TenantLimit::UserQuotaBytes,
        TenantLimit::AutoCompactionSeconds,
        TenantLimit::KeyBytes,
        TenantLimit::DeletedKeys,
        TenantLimit::TotalKeyBytes,
    ];

    /// Its name for operators.
    pub fn name(self) -> &'static str {
        match self {
            TenantLimit::Bytes => "bytes",
            TenantLimit::Keys => "keys",
            TenantLimit::ValueBytes => "value-bytes",
            TenantLimit::RequestBytes => "request-bytes",
            TenantLimit::TxnOperations => "txn-operations",
            TenantLimit::Leases => "leases",
            TenantLimit::Watches => "watches",
            TenantLimit::Streams => "streams",
            TenantLimit::Connections => "connections",
            TenantLimit::Users => "users",
            TenantLimit::Roles => "roles",
            TenantLimit::RequestsPerSecond => "requests-per-second",
            TenantLimit::Weight => "weight",
            TenantLimit::UnitsPerSecond => "units-per-second",
            TenantLimit::UserQuotaBytes => "user-quota-bytes",
            TenantLimit::AutoCompactionSeconds => "auto-compaction-seconds",
            TenantLimit::KeyBytes => "key-bytes",
            TenantLimit::DeletedKeys => "deleted-keys",
            TenantLimit::TotalKeyBytes => "total-key-bytes",
        }
    }

    /// The limit with this name.
    pub fn from_name(name: &str) -> Option<TenantLimit> {
        let mut all = TenantLimit::ALL.iter().copied();
        all.find(|limit| limit.name() == name)
    }

    /// Its valid values.
    pub fn values(self) -> RangeInclusive<u64> {
        match self {
            TenantLimit::Weight => UserLimit::Weight.values(),
            TenantLimit::UnitsPerSecond => UserLimit::UnitsPerSecond.values(),
            _ => 0..=u64::MAX,
        }
    }

    /// Whether a low value refuses all requests.
    pub(crate) fn stops_requests(self) -> bool {
        matches!(
            self,
            TenantLimit::RequestBytes
                | TenantLimit::Streams
                | TenantLimit::Connections
                | TenantLimit::RequestsPerSecond
                | TenantLimit::UnitsPerSecond
        )
    }

    /// Its number in records and commands, which is never used again.
    pub(crate) fn code(self) -> u16 {
        self as u16 + 1
    }

    pub(crate) fn from_code(code: u16) -> Option<TenantLimit> {
        TenantLimit::ALL
            .get(usize::from(code).checked_sub(1)?)
            .copied()
    }
}

/// Limits that are set, for one tenant or for all. Others have their defaults.
pub type TenantLimits = BTreeMap<TenantLimit, u64>;

/// The limits of a tenant in use, for fast checks.
pub(crate) struct LimitsInUse([AtomicU64; TenantLimit::ALL.len()]);

const NO_LIMIT: u64 = u64::MAX;

impl LimitsInUse {
    pub(crate) fn new(limits: &TenantLimits) -> LimitsInUse {
        let new = LimitsInUse(std::array::from_fn(|_| AtomicU64::new(NO_LIMIT)));
        new.set(limits);
        new
    }

    pub(crate) fn set(&self, limits: &TenantLimits) {
        for (limit, value) in TenantLimit::ALL.iter().zip(&self.0) {
            let new = limits.get(limit).copied().unwrap_or(NO_LIMIT);
            value.store(new, Ordering::Relaxed);
        }
    }

    pub(crate) fn get(&self, limit: TenantLimit) -> Option<u64> {
        let value = self.0[limit as usize].load(Ordering::Relaxed);
        Some(value).filter(|value| *value != NO_LIMIT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_in_the_order_of_their_numbers() {
        for (index, limit) in TenantLimit::ALL.iter().enumerate() {
            assert_eq!(*limit as usize, index);
            assert_eq!(TenantLimit::from_code(limit.code()), Some(*limit));
            assert_eq!(TenantLimit::from_name(limit.name()), Some(*limit));
        }
        assert_eq!(TenantLimit::from_code(0), None);
    }
}
