//! Protects important audit records from floods.
//!
//! Buffers, queues and files are bounded, so a client could hide an action by filling them with
//! other records. Therefore *protected* records (administration, denied requests, and requests
//! under a strict rule) have reserved capacity, separately for each class. A client can flood a
//! class too, so [`FairShares`] divides its capacity among tenants, and each tenant's part among
//! its users.

use holdfast_runtime::shares::{Flow, Threshold, Weight};
use std::{
    collections::HashMap,
    hash::{BuildHasher, RandomState},
    net::IpAddr,
    sync::LazyLock,
};

use crate::Subject;

/// With this weight, an account may use about half of the capacity that other accounts have left.
/// Capacity is not released record by record, so the default weight (88 %) would leave too little
/// after a few floods.
const WEIGHT: u64 = 6;
/// A tenant's limit shrinks when other tenants grow, even below what it has used already. Each of
/// its users may then still use `free / SMALL_USER_DIVISOR` bytes: 16 KiB if 4 MiB are free.
const SMALL_USER_DIVISOR: u64 = 256;
/// All such users of one tenant together may exceed their limits by `free / EXCESS_DIVISOR` bytes.
const EXCESS_DIVISOR: u64 = 8;
/// Limits the memory of one class's table. Further users share one account per tenant.
const ACCOUNTS_MAX: usize = 65_536;

/// A hasher with a random seed, so that clients cannot construct collisions.
pub(crate) static RANDOM_HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);

/// A class of protected records. Each has its own reserved capacity in buffers, queues and files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProtectedClass {
    Administration,
    Denied,
    Strict,
}

impl ProtectedClass {
    pub(crate) const ALL: [Self; 3] = [Self::Administration, Self::Denied, Self::Strict];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Administration => "administration",
            Self::Denied => "denied",
            Self::Strict => "strict",
        }
    }
}

/// The account that a caller's records are charged to: its tenant and its user name or address. The
/// unauthenticated clients of a tenant count as a separate tenant (the lowest bit), because with
/// many addresses they could crowd out its users.
pub(crate) fn account(subject: &Subject<'_>) -> Flow {
    let tenant = u64::from(subject.tenant_id.unwrap_or(0)) << 1;
    if let Some(principal) = subject.principal {
        return Flow::new(tenant, RANDOM_HASHER.hash_one(principal));
    }
    let source = subject
        .source
        .map_or(0, |source| match source.ip().to_canonical() {
            IpAddr::V4(ip) => u64::from(ip.to_bits()),
            // An IPv6 host has a whole /64.
            IpAddr::V6(ip) => (ip.to_bits() >> 64) as u64,
        });
    Flow::new(tenant | 1, source)
}

/// The bytes that each account has used of one class's capacity.
#[derive(Debug, Default)]
pub(crate) struct FairShares {
    bytes: u64,
    tenants: HashMap<u64, TenantUsage>,
    /// The bytes of each account, by tenant and user.
    users: HashMap<(u64, u64), u64>,
}

#[derive(Clone, Copy, Debug, Default)]
struct TenantUsage {
    bytes: u64,
    users: u64,
    /// The part of `bytes` that small users got beyond their share.
    excess: u64,
}

impl FairShares {
    /// Charges `bytes` to an account, unless that exceeds its share of `capacity`.
    pub(crate) fn admit(&mut self, account: Flow, bytes: usize, capacity: u64) -> bool {
        // The fair share of one account that has `used_bytes` of the `total`. It is computed twice:
        // for the tenant within `capacity`, then for the user within the tenant's share.
        let limit = |capacity, total: u64, accounts: u64, used_bytes: u64| {
            let threshold = Threshold {
                capacity,
                held_by_others: total - used_bytes,
                others: accounts - u64::from(used_bytes > 0),
            };
            threshold.limit(Weight::of(Some(WEIGHT)))
        };
        let mut key = (account.tenant, account.user);
        if self.users.len() >= ACCOUNTS_MAX && !self.users.contains_key(&key) {
            key.1 = 0;
        }
        let mut tenant = self
            .tenants
            .get(&account.tenant)
            .copied()
            .unwrap_or_default();
        let used_bytes = self.users.get(&key).copied().unwrap_or(0);
        let tenant_limit = limit(
            capacity,
            self.bytes,
            self.tenants.len() as u64,
            tenant.bytes,
        );
        let bytes = bytes as u64;
        // Beyond its share, only a user that has used little is admitted: see `SMALL_USER_DIVISOR`.
        if used_bytes + bytes > limit(tenant_limit, tenant.bytes, tenant.users, used_bytes) {
            let free = capacity.saturating_sub(self.bytes);
            if used_bytes + bytes > free / SMALL_USER_DIVISOR
                || tenant.excess + bytes > free / EXCESS_DIVISOR
            {
                return false;
            }
            tenant.excess += bytes;
        }
        self.bytes += bytes;
        tenant.bytes += bytes;
        tenant.users += u64::from(used_bytes == 0);
        self.tenants.insert(account.tenant, tenant);
        self.users.insert(key, used_bytes + bytes);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_has_room_after_floods_in_its_tenant_and_in_another() {
        let mut shares = FairShares::default();
        // Charges records to an account until one is refused, and returns how many were admitted.
        let mut flood = |tenant, user| {
            let admit = |_: &u32| shares.admit(Flow::new(tenant, user), 500, 100 << 20);
            (0..).take_while(admit).count()
        };
        for (tenant, user) in [(0, 1), (0, 2), (0, 3), (2, 1)] {
            flood(tenant, user);
        }
        assert!(flood(0, 4) > 300);
        for user in 5..1_000 {
            flood(0, user);
        }
        assert!(flood(4, 1) > 10_000);
    }
}
