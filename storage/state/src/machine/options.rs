//! The options of the state machine and of its tenants.

use crate::membership::Member;
use holdfast_storage::lease::Millis;

/// The options of the state machine.
#[derive(Clone, Debug)]
pub struct MachineOptions {
    /// Maximum logical bytes of a tenant; `None` means no limit.
    pub quota_bytes: Option<u64>,
    /// The memory budget for the indexes of all tenants. When the state is read from a store,
    /// indexes that exceed the budget are unloaded at once.
    pub index_bytes_max: u64,
    /// How often the remaining time of long leases is checkpointed.
    pub lease_checkpoint_interval: Millis,
    /// Whether leases belong to their creators: others may not use one that has no keys. The
    /// setting is part of the cluster's profile and must be equal on all members, because it
    /// decides about commands.
    pub lease_ownership: bool,
    /// The initial members, used if the store has none. They must be equal on all initial members,
    /// and must not change as long as the store may be rebuilt from the log's first entry. Empty
    /// for a member that joins: a snapshot has its members.
    pub founding: Vec<Member>,
}
