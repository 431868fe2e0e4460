//! The validated configuration, with typed values.

use crate::allowed::Allowed;
use crate::profile_settings::{ByProfile, ProfileSettings};
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use crate::audit::AuditConfig;
use crate::backup::BackupConfig;
use crate::bootstrap::{DiscoverySrv, InitialMember};
use crate::discovery_service::DiscoveryService;
use crate::encryption::EncryptionConfig;
use crate::feature::FeatureGates;
use crate::fleet::FleetConfig;
use crate::issuer::OidcConfig;
use crate::print;
use crate::profile::Profile;
use crate::sandbox::{INPUT_FILES, SandboxConfig};
use crate::security::TransportSecurity;
use crate::settings::{Secret, Settings};
use crate::url::ListenUrl;
use holdfast_runtime::logs::LogConfig;

/// A validated configuration. Fields are named after the flags that `--help` describes.
#[derive(Debug, Clone)]
pub struct Config {
    /// The quick start: no etcd setting for listeners, certificates, directories or the cluster was
    /// given. The server creates a development CA, a server certificate for `localhost` and a
    /// client certificate, and requires client certificates. [`Config::client_tls`] then has no
    /// files.
    pub quick_start: bool,
    /// Whether the operating system may write core files of the process.
    pub core_files: bool,
    /// The sandbox, unless it is turned off.
    pub sandbox: Option<SandboxConfig>,
    /// Whether the profile was set explicitly.
    pub profile_is_given: bool,
    /// Profile for a new cluster. A member with data uses the profile stored there for
    /// [`Config::for_profile`] instead.
    pub profile: Profile,
    /// Number of threads that serve connections; absent for one per core.
    pub workers: Option<NonZeroUsize>,
    /// Whether plaintext to other machines is permitted. Logged at every start.
    pub allow_plaintext: bool,
    /// The password with which a new cluster creates `root`. Only the container image has one.
    pub root_password: Option<Secret>,
    /// Timeout for the TLS handshake of a new connection.
    pub tls_handshake_timeout: Duration,
    /// Maximum open client connections.
    pub max_connections: usize,
    /// The age at which a client's HTTP/2 connection is drained.
    pub max_connection_age: Option<Duration>,
    /// Whether a degraded member turns clients away, as an unavailable one does.
    pub refuse_clients_when_degraded: bool,
    /// The healthy voter with the highest priority leads.
    pub leader_priority: u32,
    /// Whether damaged data is replaced by another member's copy.
    pub auto_repair: bool,
    /// The names of the tenants that stay in quarantine.
    pub quarantine_tenants: Vec<String>,
    /// Maximum concurrent TLS handshakes.
    pub max_pending_handshakes: usize,
    /// Maximum watches per watch stream.
    pub max_watches_per_stream: usize,
    /// Maximum leases of all tenants together.
    pub max_leases: usize,
    /// The memory that the member may use.
    pub memory_limit: crate::memory::MemoryLimit,
    /// Maximum memory in bytes for all responses to large range requests.
    pub memory_budget_bytes: u64,
    /// Size in bytes of the cache for recently used values.
    pub value_cache_bytes: u64,
    /// The size in bytes to which that cache may grow while many single keys are read.
    pub value_cache_max_bytes: u64,

    /// Name of this member: 1 to 255 bytes, without control characters.
    pub name: String,
    /// Data directory.
    pub data_dir: PathBuf,
    /// Directory of the raft log, if it is not in `data_dir`.
    pub wal_dir: Option<PathBuf>,
    /// Applied entries between two truncations of the raft log; never zero.
    pub snapshot_count: u64,
    /// Entries to keep after a truncation for slow followers; never zero.
    pub snapshot_catchup_entries: u64,
    /// Bytes of the raft log to keep for an unreachable member.
    pub snapshot_catchup_bytes: u64,
    /// Heartbeat interval of the leader.
    pub heartbeat_interval: Duration,
    /// Election timeout: at least five heartbeat intervals, at most 50 s.
    pub election_timeout: Duration,
    /// Whether to start with most of the election timeout elapsed.
    pub initial_election_tick_advance: bool,
    /// Listen URLs for clients; never empty.
    pub listen_client_urls: Vec<ListenUrl>,
    /// Listen URLs for HTTP only. If not empty, `listen_client_urls` serve only gRPC.
    pub listen_client_http_urls: Vec<ListenUrl>,
    /// Additional listen URLs for metrics and health checks.
    pub listen_metrics_urls: Vec<ListenUrl>,
    /// URLs at which clients reach this member; 1 to 32.
    pub advertise_client_urls: Vec<ListenUrl>,
    /// Storage quota of a tenant in bytes, which triggers the NOSPACE alarm; absent for no quota.
    pub quota_backend_bytes: Option<u64>,
    /// Default storage quota in bytes of a user without the role `root`; absent for no quota.
    pub user_quota_bytes: Option<u64>,
    /// Maximum operations in a transaction.
    pub max_txn_ops: usize,
    /// Maximum size of a client request in bytes.
    pub max_request_bytes: usize,
    /// Maximum concurrent streams per client connection.
    pub max_concurrent_streams: u32,
    /// Keep-alive pings on client connections.
    pub grpc_keepalive: GrpcKeepalive,
    /// Read timeout for connections to other members; at least two heartbeat intervals.
    pub raft_read_timeout: Duration,
    /// Write timeout for connections to other members; at least two heartbeat intervals.
    pub raft_write_timeout: Duration,
    /// Whether to set SO_REUSEPORT on listeners.
    pub socket_reuse_port: bool,
    /// Whether to skip syncing the raft log.
    pub unsafe_no_fsync: bool,

    /// TCP URLs at which other members reach this one; 1 to 32.
    pub initial_advertise_peer_urls: Vec<ListenUrl>,
    /// Initial members in the given order, without duplicates; empty only if they are discovered.
    /// [`Config::check_bootstrap`] checks that this member is one of them.
    pub initial_cluster: Vec<InitialMember>,
    /// DNS discovery of the initial members.
    pub discovery_srv: Option<DiscoverySrv>,
    /// The service at which the initial members register.
    pub discovery_service: Option<DiscoveryService>,
    /// Whether to bootstrap a new cluster or to join an existing one.
    pub initial_cluster_state: ClusterState,
    /// Distinguishes clusters with the same initial members.
    pub initial_cluster_token: String,
    /// Whether to reject member changes that would lose the quorum.
    pub strict_reconfig_check: bool,
    /// Whether to use the pre-vote phase before elections.
    pub pre_vote: bool,
    /// Maximum learners in the cluster.
    pub max_learners: usize,
    /// Whether to make this member the only one of its cluster.
    pub force_new_cluster: bool,
    /// Automatic compaction.
    pub auto_compaction: AutoCompaction,

    /// TLS for client connections.
    pub client_tls: TransportSecurity,
    /// TLS for connections between members.
    pub peer_tls: TransportSecurity,
    /// Permitted `Host` values of HTTP requests on plaintext listeners.
    pub host_whitelist: Allowed,
    /// The prefix of the keys of the v2 API; `None` if that API is not served.
    pub v2_prefix: Option<String>,

    /// `simple`, `jwt,…` or empty. The auth crate parses the options, and may reject them.
    pub auth_token: String,
    /// Lifetime of a simple token; never zero.
    pub auth_token_ttl: Duration,
    /// The only SPIFFE trust domain whose IDs identify users; absent to permit any. A valid trust
    /// domain name.
    pub client_cert_uri_trust_domain: Option<String>,
    /// The domain of the tenants' host names, in lower case and without a trailing dot.
    pub tenant_domain: Option<String>,
    /// Maximum memory in bytes for password hashing; at least one hash of 19 MiB.
    pub login_memory_bytes: u64,
    /// The tenants' issuers.
    pub oidc: OidcConfig,
    /// The encryption of the data directory.
    pub encryption: EncryptionConfig,
    /// The audit log. Its sinks are in [`Config::for_profile`].
    pub audit: AuditConfig,
    /// The listener and certificates for moves of tenants, if they are enabled.
    pub fleet: Option<FleetConfig>,
    /// The continuous backup, if there is one.
    pub backup: Option<BackupConfig>,
    /// Whether `--backup-url=off` confirms that an earlier continuous backup has ended.
    pub is_backup_off: bool,
    /// The keys of backups. The first encrypts, and all decrypt.
    pub backup_keys: Vec<crate::KeySource>,
    /// Whether a snapshot of `default` leaves the other tenants out.
    pub snapshot_default_only: bool,

    /// The server log.
    pub log: LogConfig,
    /// Entries that take longer to apply are logged.
    pub warning_apply_duration: Duration,
    /// Requests that take longer are logged.
    pub warning_unary_request_duration: Duration,
    /// The export of traces, if it is enabled.
    pub tracing: Option<crate::TracingConfig>,
    /// Level of detail of metrics.
    pub metrics: MetricsDetail,

    /// Interval between comparisons of compaction hashes, if the feature gate `CompactHashCheck` is
    /// on.
    pub compact_hash_check_time: Duration,
    /// Maximum revisions removed in one batch of a compaction; never zero.
    pub compaction_batch_limit: usize,
    /// Pause between two batches of a compaction; never zero.
    pub compaction_sleep_interval: Duration,
    /// Idle time before a progress notification is sent to watches that requested it; never zero.
    pub watch_progress_notify_interval: Duration,
    /// Whether to serve the JSON gateway at /v3/.
    pub enable_grpc_gateway: bool,
    /// Enabled features.
    pub feature_gates: FeatureGates,

    /// Warnings to log at startup, without duplicates: settings without effect, deprecated names,
    /// unknown variables and risky values.
    pub notices: Vec<String>,

    /// Used by [`Config::for_profile`].
    pub(crate) by_profile: ByProfile,
    /// Used by [`Config::print`].
    pub(crate) settings: Settings,
}

impl Config {
    /// The output of `--print-config`: one line per value with its origin, and the notices as
    /// comments. Does not include passwords.
    #[must_use]
    pub fn print(&self) -> String {
        print::values(&self.settings, &self.notices)
    }

    /// The variables of `--env-file` that configure object stores and key services.
    #[must_use]
    pub fn service_variables(&self) -> &[(String, Secret)] {
        &self.settings.service_variables
    }

    /// Whether a snapshot of `default` would have to include other tenants, but no backup key
    /// exists to encrypt them. Such a snapshot is refused if there are other tenants.
    pub fn lacks_backup_key(&self) -> bool {
        self.backup_keys.is_empty() && !self.snapshot_default_only
    }

    /// The files that the settings tell a running server to read.
    #[must_use]
    pub fn input_files(&self) -> Vec<PathBuf> {
        let plain = INPUT_FILES
            .iter()
            .filter_map(|key| self.settings.path(*key));
        let mut files: Vec<PathBuf> = plain.collect();
        for option in self.auth_token.split(',') {
            if let Some(("pub-key" | "priv-key", path)) = option.split_once('=') {
                files.push(path.into());
            }
        }
        for source in self.encryption.keys.iter().chain(&self.backup_keys) {
            files.extend(source.files());
        }
        files.extend(self.encryption.recovery_key_file.clone());
        files
    }

    /// The settings for a profile: that of the data directory, or [`Config::profile`] for a new
    /// cluster.
    #[must_use]
    pub fn for_profile(&self, profile: Profile) -> &ProfileSettings {
        match profile {
            Profile::Strict => &self.by_profile.strict,
            Profile::Etcd => &self.by_profile.etcd,
        }
    }
}

/// Keep-alive pings on client connections.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GrpcKeepalive {
    /// Idle time before the server sends a ping; absent to disable.
    pub interval: Option<Duration>,
    /// Timeout for the response to a ping; absent for none.
    pub timeout: Option<Duration>,
}

/// Whether a cluster is bootstrapped or joined.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClusterState {
    /// Bootstrap a new cluster.
    New,
    /// Join an existing cluster.
    Existing,
}

/// Automatic compaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AutoCompaction {
    /// No retention is set.
    Off,
    /// Keep the history of this duration.
    Periodic(Duration),
    /// Keep this number of revisions.
    Revision(i64),
}

/// Level of detail of metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MetricsDetail {
    /// Without histograms.
    Basic,
    /// With latency histograms of every RPC.
    Extensive,
}
