//! Converts the effective settings to the typed configuration.

use crate::allowed::allowed;
use crate::memory::MemoryLimit;
use crate::origin::Origin;
use std::num::NonZeroUsize;
use std::time::Duration;

use crate::config::{AutoCompaction, ClusterState, Config, GrpcKeepalive, MetricsDetail};
use crate::error::ConfigError;
use crate::feature::FeatureGates;
use crate::profile::Profile;
use crate::profile_settings;
use crate::settings::Settings;
use crate::table::{Key, Support};
use crate::value::{parse_duration, parse_int};
use crate::{audit, backup, bootstrap, discovery_service, issuer, log, security, validate};

/// The quota for `--quota-backend-bytes=0` (docs/internals/etcd-behaviour.md §4.2).
const DEFAULT_QUOTA_BYTES: u64 = 2 << 30;

/// Minimum timeout in heartbeats: one late heartbeat must not close a connection.
const HEARTBEATS_PER_RAFT_TIMEOUT: u32 = 2;

/// Defaults that differ in the quick start.
const QUICK_START_DEFAULTS: [(Key, &str); 3] = [
    (Key::Profile, "strict"),
    (Key::DataDir, "holdfast-data"),
    (Key::ClientCertAuth, "true"),
];

#[expect(clippy::too_many_lines, reason = "one line for each setting")]
pub(crate) fn config(mut settings: Settings) -> Result<Config, ConfigError> {
    let settings = &mut settings;
    let support_notices = settings.support_notices()?;
    let quick_start = settings.is_quick_start();
    derive_defaults(settings, quick_start)?;
    let profile = match settings.text(Key::Profile) {
        "strict" => Profile::Strict,
        _ => Profile::Etcd,
    };
    let by_profile = profile_settings::build(settings, profile)?;
    let (client_tls, peer_tls) = security::build(settings, quick_start)?;
    let discovery_srv = bootstrap::discovery_srv(settings)?;
    let discovery_service = discovery_service::build(settings)?;
    let heartbeat_interval = Duration::from_millis(settings.number(Key::HeartbeatInterval)?);

    let mut config = Config {
        quick_start,
        core_files: settings.boolean(Key::CoreFiles)?,
        sandbox: crate::sandbox::build(settings)?,
        profile_is_given: settings.is_given(Key::Profile),
        profile,
        workers: NonZeroUsize::new(settings.number(Key::Workers)?),
        allow_plaintext: settings.boolean(Key::AllowPlaintext)?,
        tls_handshake_timeout: settings.time(Key::TlsHandshakeTimeout)?,
        max_connections: settings.number(Key::MaxConnections)?,
        max_connection_age: settings.time_or_never(Key::MaxConnectionAge)?,
        refuse_clients_when_degraded: settings.boolean(Key::RefuseClientsWhenDegraded)?,
        auto_repair: settings.boolean(Key::AutoRepair)?,
        quarantine_tenants: settings.list(Key::QuarantineTenants),
        leader_priority: settings.number(Key::LeaderPriority)?,
        max_pending_handshakes: settings.number(Key::MaxPendingHandshakes)?,
        max_watches_per_stream: settings.number(Key::MaxWatchesPerStream)?,
        max_leases: settings.number(Key::MaxLeases)?,
        memory_limit: MemoryLimit::new(settings.number(Key::MemoryLimitBytes)?),
        memory_budget_bytes: settings.number(Key::MemoryBudgetBytes)?,
        value_cache_bytes: settings.number(Key::ValueCacheBytes)?,
        value_cache_max_bytes: settings.number(Key::ValueCacheMaxBytes)?,

        name: name(settings)?,
        data_dir: settings
            .path(Key::DataDir)
            .ok_or_else(|| settings.invalid(Key::DataDir, "a directory is needed".to_owned()))?,
        wal_dir: settings.path(Key::WalDir),
        encryption: crate::encryption::build(settings, quick_start)?,
        snapshot_count: settings.number_or_default(Key::SnapshotCount)?,
        snapshot_catchup_bytes: settings.number(Key::SnapshotCatchupBytes)?,
        snapshot_catchup_entries: settings.number_or_default(Key::SnapshotCatchupEntries)?,
        heartbeat_interval,
        election_timeout: Duration::from_millis(settings.number(Key::ElectionTimeout)?),
        initial_election_tick_advance: settings.boolean(Key::InitialElectionTickAdvance)?,
        listen_client_urls: settings.urls(Key::ListenClientUrls)?,
        listen_client_http_urls: settings.urls(Key::ListenClientHttpUrls)?,
        listen_metrics_urls: settings.urls(Key::ListenMetricsUrls)?,
        advertise_client_urls: settings.urls(Key::AdvertiseClientUrls)?,
        quota_backend_bytes: match settings.number::<i64>(Key::QuotaBackendBytes)? {
            0 => Some(DEFAULT_QUOTA_BYTES),
            bytes => u64::try_from(bytes).ok(),
        },
        user_quota_bytes: Some(settings.number(Key::UserQuotaBytes)?).filter(|bytes| *bytes > 0),
        max_txn_ops: settings.number(Key::MaxTxnOps)?,
        max_request_bytes: settings.number(Key::MaxRequestBytes)?,
        max_concurrent_streams: settings.number(Key::MaxConcurrentStreams)?,
        grpc_keepalive: GrpcKeepalive {
            interval: settings.time_or_never(Key::GrpcKeepaliveInterval)?,
            timeout: settings.time_or_never(Key::GrpcKeepaliveTimeout)?,
        },
        raft_read_timeout: raft_timeout(settings, Key::RaftReadTimeout, heartbeat_interval)?,
        raft_write_timeout: raft_timeout(settings, Key::RaftWriteTimeout, heartbeat_interval)?,
        socket_reuse_port: settings.boolean(Key::SocketReusePort)?,
        unsafe_no_fsync: settings.boolean(Key::UnsafeNoFsync)?,

        initial_advertise_peer_urls: settings.urls(Key::InitialAdvertisePeerUrls)?,
        initial_cluster: bootstrap::initial_cluster(settings)?,
        discovery_srv,
        discovery_service,
        initial_cluster_state: match settings.text(Key::InitialClusterState) {
            "existing" => ClusterState::Existing,
            _ => ClusterState::New,
        },
        initial_cluster_token: settings.text(Key::InitialClusterToken).to_owned(),
        strict_reconfig_check: settings.boolean(Key::StrictReconfigCheck)?,
        pre_vote: settings.boolean(Key::PreVote)?,
        max_learners: settings.number(Key::MaxLearners)?,
        force_new_cluster: settings.boolean(Key::ForceNewCluster)?,
        auto_compaction: auto_compaction(settings)?,

        client_tls,
        peer_tls,
        host_whitelist: allowed(settings, Key::HostWhitelist),
        v2_prefix: v2_prefix(settings)?,

        root_password: settings.root_password.clone(),
        auth_token: auth_token(settings)?,
        auth_token_ttl: Duration::from_secs(settings.number_or_default(Key::AuthTokenTtl)?),
        client_cert_uri_trust_domain: issuer::trust_domain(settings, quick_start)?,
        tenant_domain: issuer::tenant_domain(settings)?,
        login_memory_bytes: settings.number(Key::LoginMemoryBytes)?,
        oidc: issuer::oidc(settings)?,
        audit: audit::build(settings)?,
        fleet: crate::fleet::build(settings)?,
        backup: backup::build(settings)?,
        is_backup_off: backup::is_off(settings),
        backup_keys: backup::keys(settings)?,
        snapshot_default_only: settings.boolean(Key::SnapshotDefaultOnly)?,

        tracing: crate::tracing::build(settings)?,
        log: log::build(settings)?,
        warning_apply_duration: settings.time(Key::WarningApplyDuration)?,
        warning_unary_request_duration: settings.time(Key::WarningUnaryRequestDuration)?,
        metrics: match settings.text(Key::Metrics) {
            "extensive" => MetricsDetail::Extensive,
            _ => MetricsDetail::Basic,
        },

        compact_hash_check_time: settings.time(Key::CompactHashCheckTime)?,
        compaction_batch_limit: settings.number_or_default(Key::CompactionBatchLimit)?,
        compaction_sleep_interval: settings.time_or_default(Key::CompactionSleepInterval)?,
        watch_progress_notify_interval: settings
            .time_or_default(Key::WatchProgressNotifyInterval)?,
        enable_grpc_gateway: settings.boolean(Key::EnableGrpcGateway)?,
        feature_gates: feature_gates(settings)?,

        notices: settings.take_notices(),
        by_profile,
        settings: settings.clone(),
    };
    config.notices.extend(support_notices);
    validate::check(&mut config)?;
    Ok(config)
}

/// Derives the defaults that depend on other settings.
fn derive_defaults(settings: &mut Settings, quick_start: bool) -> Result<(), ConfigError> {
    if quick_start {
        for (key, value) in QUICK_START_DEFAULTS {
            settings.set_derived_default(key, value.to_owned(), Origin::QuickStart);
        }
        let url = format!("https://localhost:{}", settings.text(Key::Port));
        for key in [Key::ListenClientUrls, Key::AdvertiseClientUrls] {
            settings.set_derived_default(key, url.clone(), Origin::QuickStart);
        }
    } else if settings.is_given(Key::Port) {
        return Err(ConfigError::Conflict(
            "--port is only for the quick start, which the other settings disable: put the port in \
             --listen-client-urls and --advertise-client-urls"
                .to_owned(),
        ));
    } else if settings.origin(Key::DataDir) != Origin::Image {
        let data_dir = format!("{}.etcd", settings.text(Key::Name));
        settings.set_derived_default(Key::DataDir, data_dir, Origin::Default);
    }
    // As in etcd, a member without `--initial-cluster` bootstraps a single-member cluster, unless
    // the members are discovered.
    let name = settings.text(Key::Name);
    let cluster: Vec<_> = if bootstrap::member_source(settings) == Key::InitialCluster {
        let urls = settings.urls(Key::InitialAdvertisePeerUrls)?;
        urls.iter().map(|url| format!("{name}={url}")).collect()
    } else {
        Vec::new()
    };
    settings.set_derived_default(Key::InitialCluster, cluster.join(","), Origin::Default);
    Ok(())
}

fn name(settings: &Settings) -> Result<String, ConfigError> {
    let name = settings.text(Key::Name);
    match bootstrap::check_name(name) {
        Ok(()) => Ok(name.to_owned()),
        Err(reason) => Err(settings.invalid(Key::Name, reason)),
    }
}

/// Returns a timeout for connections between members, raised to at least two heartbeat intervals.
fn raft_timeout(
    settings: &mut Settings,
    key: Key,
    heartbeat: Duration,
) -> Result<Duration, ConfigError> {
    let time = settings.time_or_default(key)?;
    let min_timeout = heartbeat * HEARTBEATS_PER_RAFT_TIMEOUT;
    if time < min_timeout && settings.is_given(key) {
        settings.add_notice(format!(
            "--{} ({time:?}) is raised to {HEARTBEATS_PER_RAFT_TIMEOUT} heartbeat intervals ({min_timeout:?})",
            key.row().name
        ));
    }
    Ok(time.max(min_timeout))
}

fn auto_compaction(settings: &Settings) -> Result<AutoCompaction, ConfigError> {
    let text = settings.text(Key::AutoCompactionRetention);
    let invalid = |reason: String| settings.invalid(Key::AutoCompactionRetention, reason);
    if text.is_empty() {
        return Ok(AutoCompaction::Off);
    }
    if settings.text(Key::AutoCompactionMode) == "revision" {
        let by_revision =
            |reason| format!("{reason}; in mode revision this is a number of revisions");
        return match parse_int(text).map_err(|reason| invalid(by_revision(reason)))? {
            0 => Ok(AutoCompaction::Off),
            revisions if revisions > 0 => Ok(AutoCompaction::Revision(revisions)),
            _ => Err(invalid("the number cannot be negative".to_owned())),
        };
    }
    // As in etcd, a number without a unit means hours.
    let hours = text
        .bytes()
        .all(|b| b.is_ascii_digit())
        .then(|| format!("{text}h"));
    match parse_duration(hours.as_deref().unwrap_or(text)).map_err(invalid)? {
        Duration::ZERO => Ok(AutoCompaction::Off),
        time => Ok(AutoCompaction::Periodic(time)),
    }
}

fn v2_prefix(settings: &Settings) -> Result<Option<String>, ConfigError> {
    let is_enabled = settings.boolean(Key::EnableV2)?;
    Ok(match settings.text(Key::EnableV2V3) {
        "" => is_enabled.then(|| "/v2/keys".to_owned()),
        prefix => Some(prefix.to_owned()),
    })
}

fn auth_token(settings: &Settings) -> Result<String, ConfigError> {
    let text = settings.text(Key::AuthToken);
    match text.split_once(',').map_or(text, |(kind, _)| kind) {
        "" | "simple" | "jwt" => Ok(text.to_owned()),
        _ => Err(settings.invalid(
            Key::AuthToken,
            "expected simple, or jwt with its options".to_owned(),
        )),
    }
}

/// Merges `--feature-gates` and the equivalent flags of older releases. The source with higher
/// precedence wins; within one source, the feature gate wins.
fn feature_gates(settings: &Settings) -> Result<FeatureGates, ConfigError> {
    let text = settings.text(Key::FeatureGates);
    let gates_precedence = settings.origin(Key::FeatureGates).precedence();
    let mut gates = FeatureGates::default();
    let mut overrides = Vec::new();
    // Apply the older flags first, then `--feature-gates`, and then once more those older flags
    // whose source has the higher precedence.
    for key in Key::ALL {
        let (Support::Gate(feature), Some(given)) = (key.row().support, settings.given(*key))
        else {
            continue;
        };
        let on = settings.boolean(*key)?;
        if given.origin.precedence() > gates_precedence {
            overrides.push((feature, on));
        }
        gates.set(feature, on);
    }
    gates
        .merge(text)
        .map_err(|reason| settings.invalid(Key::FeatureGates, reason))?;
    for (feature, on) in overrides {
        gates.set(feature, on);
    }
    Ok(gates)
}
