//! The classes of records that floods must not displace, and fair shares of the room for each.

use holdfast_shares::{Flow, Threshold, Weight};
use std::{
    collections::HashMap,
    hash::{BuildHasher, RandomState},
    net::IpAddr,
    sync::LazyLock,
};

use crate::Subject;

/// With this weight, an account may take about half of what the others have left. Room is not
/// returned record by record, so the default of 88 % would leave too little after a few floods.
const WEIGHT: u64 = 6;
/// A tenant's room shrinks when other tenants grow, even below what it has used. Each of its users
/// then still gets one part in this many of what is free.
const SMALL_USER_PARTS: u64 = 256;
/// The same for all its users together.
const EXCESS_PARTS: u64 = 8;
/// Bounds the table of a class, whatever the capacity is. Accounts beyond it share one per tenant.
const ACCOUNTS_MAX: usize = 65_536;

/// Clients must not be able to construct collisions.
pub(crate) static HASH_KEYS: LazyLock<RandomState> = LazyLock::new(RandomState::new);

/// A kind of protected record. Each has its own room in buffers, queues and files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Class {
    Administration,
    Denied,
    Strict,
}

impl Class {
    pub(crate) const ALL: [Self; 3] = [Self::Administration, Self::Denied, Self::Strict];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Administration => "administration",
            Self::Denied => "denied",
            Self::Strict => "strict",
        }
    }
}

/// The account that a caller's records are charged to. The unauthenticated clients of a tenant
/// count as another tenant, since they may have many addresses.
pub(crate) fn account(subject: &Subject<'_>) -> Flow {
    let tenant = u64::from(subject.tenant_id.unwrap_or(0)) << 1;
    if let Some(principal) = subject.principal {
        return Flow::new(tenant, HASH_KEYS.hash_one(principal));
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

/// The bytes that each account has used of the room of one class.
#[derive(Debug, Default)]
pub(crate) struct Shares {
    bytes: u64,
    tenants: HashMap<u64, TenantUse>,
    users: HashMap<(u64, u64), u64>,
}

#[derive(Clone, Copy, Debug, Default)]
struct TenantUse {
    bytes: u64,
    users: u64,
    /// The part of `bytes` that small users got beyond their share.
    excess: u64,
}

impl Shares {
    /// Charges `bytes` to an account, unless that exceeds its share of `capacity`.
    pub(crate) fn admit(&mut self, account: Flow, bytes: usize, capacity: u64) -> bool {
        let limit = |capacity, total: u64, holders: u64, own: u64| {
            let level = Threshold {
                capacity,
                held_by_others: total - own,
                others: holders - u64::from(own > 0),
            };
            level.limit(Weight::of(Some(WEIGHT)))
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
        let own = self.users.get(&key).copied().unwrap_or(0);
        let room = limit(
            capacity,
            self.bytes,
            self.tenants.len() as u64,
            tenant.bytes,
        );
        let bytes = bytes as u64;
        if own + bytes > limit(room, tenant.bytes, tenant.users, own) {
            let free = capacity.saturating_sub(self.bytes);
            if own + bytes > free / SMALL_USER_PARTS || tenant.excess + bytes > free / EXCESS_PARTS
            {
                return false;
            }
            tenant.excess += bytes;
        }
        self.bytes += bytes;
        tenant.bytes += bytes;
        tenant.users += u64::from(own == 0);
        self.tenants.insert(account.tenant, tenant);
        self.users.insert(key, own + bytes);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_has_room_after_floods_in_its_tenant_and_in_another() {
        let mut shares = Shares::default();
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
