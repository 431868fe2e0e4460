//! One member: the state that its request handlers share, the batches of its commands, and its part
//! in the cluster. It runs no listener and serves no RPC. [`bootstrap`] is its first start.

pub mod admission;
pub mod audit;
pub mod bootstrap;
pub mod cluster;
pub mod encryption;
pub mod lifecycle;
pub mod memory;
pub mod metrics;
pub mod raft;
pub mod reloads;
pub mod security;
pub mod state;
pub mod store;
pub mod traces;
pub mod version;

use crate::bootstrap::Identity;
use admission::Admission;
use cluster::state::Cluster;
use encryption::Encryption;
use holdfast_config::{Config, ProfileSettings};
use holdfast_state::{Tenant, TenantLimit};
use lifecycle::Lifecycle;
use raft::Raft;
use security::Security;
use state::State;
use std::sync::Arc;
use std::time::Duration;
use store::Store;
use traces::Exporter;

/// The components of a member, which all its threads share.
pub struct Node {
    /// The IDs of member and cluster.
    pub identity: Identity,
    /// The configuration.
    pub config: Arc<Config>,
    /// The raft group.
    pub raft: Raft,
    /// The replicated state.
    pub state: State,
    /// The store and its disks.
    pub store: Store,
    /// The last measurement of the state's memory.
    pub memory: memory::Memory,
    /// The other members.
    pub cluster: Cluster,
    /// Tokens, passwords and the audit log.
    pub security: Security,
    /// `None` if the data directory is not encrypted.
    pub encryption: Option<Arc<Encryption>>,
    /// The shares and limits of clients.
    pub admission: Admission,
    /// Readiness and shutdown.
    pub lifecycle: Lifecycle,
    /// The keys that encrypt backups.
    pub backup_keys: Option<holdfast_backup::file::encryption::KeySet>,
    /// TLS for the other clusters of the fleet, if tenants can move.
    pub fleet_tls: Option<Arc<holdfast_certs::PeerTls>>,
    /// The export of traces, if it is enabled.
    pub traces: Option<Exporter>,
}

impl Node {
    /// Whether the cluster has a continuous backup, but this member has no `--backup-url`. The
    /// backup then stops while this member leads.
    pub fn lacks_backup_url(&self) -> bool {
        self.config.backup.is_none()
            && !self.config.is_backup_off
            && self.state.tenants.has_timeline()
    }

    /// Maximum size of a request of this tenant's clients, in bytes.
    pub fn request_bytes_max(&self, tenant: &Tenant) -> usize {
        let limit = tenant.limit(TenantLimit::RequestBytes);
        let limit = limit.and_then(|limit| usize::try_from(limit).ok());
        limit
            .unwrap_or(usize::MAX)
            .min(self.config.max_request_bytes)
    }

    /// The settings of the cluster's profile.
    pub fn settings(&self) -> &ProfileSettings {
        self.config.for_profile(self.identity.profile)
    }
}

/// Timeout of a request: five seconds plus two election timeouts
/// (docs/internals/etcd-behaviour.md §3.9).
pub fn request_timeout(config: &Config) -> Duration {
    Duration::from_secs(5) + 2 * config.election_timeout
}
