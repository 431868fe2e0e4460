//! Determines the identity and the other members of a starting member: it bootstraps a cluster,
//! joins one, or restarts with an existing data directory.

mod discovery;
mod member;
mod service;
mod urls;

pub use discovery::{DiscoveryError, SrvLookupFailure};
pub use member::{
    Bootstrap, BootstrapError, Identity, alone, contacts, identify, member_id, profile_name,
    restored, warn_if_initial_cluster_changed,
};
pub use service::ServiceError;
pub use urls::texts;
