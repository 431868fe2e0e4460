//! The identity and the weights of an account in fair queues.

/// How much an account gets, compared with the others on its level.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Weight(u32);

impl Weight {
    /// The lowest weight. The range and the default are those of Linux's control groups.
    pub const MIN: Weight = Weight(1);
    /// The weight of an account for which none is set.
    pub const DEFAULT: Weight = Weight(100);
    /// The highest weight.
    pub const MAX: Weight = Weight(10_000);

    /// The valid weight that is nearest to a setting; the default without one.
    pub fn of(setting: Option<u64>) -> Weight {
        setting.map_or(Weight::DEFAULT, |weight| {
            Weight(weight.clamp(Weight::MIN.get(), Weight::MAX.get()) as u32)
        })
    }

    /// The weight as a number, which is never 0.
    pub const fn get(self) -> u64 {
        self.0 as u64
    }
}

/// The sequence of requests of one user in one tenant, as the term is used in fair queueing. The
/// IDs only distinguish flows, and need not be those of the stored tenant or user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Flow {
    /// Identifies the tenant.
    pub tenant: u64,
    /// Identifies the user within the tenant.
    pub user: u64,
    /// The tenant's weight among the tenants.
    pub tenant_weight: Weight,
    /// The user's weight among the tenant's users.
    pub user_weight: Weight,
}

impl Flow {
    /// A flow with default weights.
    pub const fn new(tenant: u64, user: u64) -> Flow {
        Flow {
            tenant,
            user,
            tenant_weight: Weight::DEFAULT,
            user_weight: Weight::DEFAULT,
        }
    }

    /// Whether both are the same user, whose weights may have changed.
    pub fn is(self, other: Flow) -> bool {
        (self.tenant, self.user) == (other.tenant, other.user)
    }
}
