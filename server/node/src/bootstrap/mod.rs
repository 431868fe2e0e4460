//! Determines the identity and the other members of a starting member: it bootstraps a cluster,
//! joins one, or restarts with an existing data directory.

mod discovery;
pub mod keyring;
mod member;
mod service;
pub mod settings;
mod urls;

pub use discovery::{DiscoveryError, SrvLookupFailure};
pub use member::{
    Bootstrap, BootstrapError, Identity, alone, contacts, identify, member_id, profile_name,
    restored, warn_if_initial_cluster_changed,
};
pub use service::ServiceError;
pub use urls::texts;

use holdfast_storage::LogPosition;

/// The log of a raft group starts after this entry.
pub const FOUNDING_INDEX: u64 = 1;
/// A restored cluster's log begins after this position, so that members that join later get a
/// snapshot. A store with a lower index would be taken for the remains of an interrupted first
/// start, which are accepted without an identity.
pub const RESTORED_POSITION: LogPosition = LogPosition {
    index: FOUNDING_INDEX + 1,
    term: 1,
};
