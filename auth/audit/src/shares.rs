//! Protects important audit records from floods.
//!
//! Buffers, queues and files are bounded, so a client could hide an action by filling them with
//! other records. Therefore *protected* records (administration, denied requests, and requests
//! under a strict rule) have reserved memory, separately for each class, and administration also
//! has the retained log. A client can flood a class too, so [`FairShares`] divides each of these
//! capacities among the tenants.

use std::collections::HashMap;

use crate::Subject;

/// An account may grow while `used × FREE_FACTOR ≤ free`. So it gets a quarter of what the other
/// accounts have left: of 100 MiB, the first flood gets 25 MiB, and the second 18.75 MiB.
const FREE_FACTOR: u64 = 3;

/// A class of protected records. Each has its own reserved capacity in buffers and queues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProtectedClass {
    Administration,
    Denied,
    Strict,
}

impl ProtectedClass {
    pub(crate) const COUNT: usize = 3;
}

/// The tenant that a record is charged to. Its unauthenticated clients have an account of their
/// own, because any client could otherwise use up the share of the tenant's users. So has the
/// administration of the platform, which concerns other tenants, but is done in `default`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Account {
    tenant_id: Option<u32>,
    is_authenticated: bool,
    is_platform_call: bool,
}

impl Account {
    pub(crate) fn of(subject: &Subject<'_>) -> Self {
        Self {
            tenant_id: subject.tenant_id,
            is_authenticated: subject.principal.is_some(),
            is_platform_call: subject.is_platform_call,
        }
    }
}

/// The bytes that each account has used of one capacity. There are at most four accounts for each
/// tenant.
#[derive(Debug, Default)]
pub(crate) struct FairShares {
    total_bytes: u64,
    used_bytes: HashMap<Account, u64>,
}

impl FairShares {
    /// Charges `bytes` to an account, unless that exceeds its share of `capacity`.
    pub(crate) fn admit(&mut self, account: Account, bytes: usize, capacity: u64) -> bool {
        let bytes = bytes as u64;
        let used = self.used_bytes.entry(account).or_default();
        let free = capacity.saturating_sub(self.total_bytes + bytes);
        if (*used + bytes) * FREE_FACTOR > free {
            return false;
        }
        *used += bytes;
        self.total_bytes += bytes;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thousand_tenants_have_room_after_floods_and_stay_within_the_capacity() {
        const CAPACITY: u64 = 100 << 20;
        let mut shares = FairShares::default();
        // Charges up to `count` records of 1 KiB to an account, and returns how many were admitted.
        let mut charge = |tenant, is_authenticated, count| {
            let account = Account {
                tenant_id: Some(tenant),
                is_authenticated,
                is_platform_call: false,
            };
            let admit = |_: &u32| shares.admit(account, 1 << 10, CAPACITY);
            (0..count).take_while(admit).count()
        };
        assert_eq!(charge(0, false, u32::MAX), 25_600);
        assert_eq!(charge(0, true, u32::MAX), 19_200);
        for tenant in 1..1_000 {
            assert_eq!(charge(tenant, true, 50), 50, "tenant {tenant}");
        }
        for tenant in 1..1_000 {
            charge(tenant, true, u32::MAX);
        }
        assert!(shares.total_bytes <= CAPACITY);
    }
}
