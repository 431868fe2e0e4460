//! Builds a node from its configuration: data directory, log, store, state and Raft.

mod disk;
pub(crate) mod errors;
mod repair;
mod state;

use crate::background::store_repair::StoreRepair;
use crate::calls::MESSAGE_OVERHEAD_BYTES;
use crate::metrics::Metrics;
use crate::security::tls;
use disk::LockedDirectory;
use errors::BootError;
use holdfast_api::grpc::to_wire::encode_event;
use holdfast_audit::{Auditor, NodeKey};
use holdfast_auth::password::HashParams;
use holdfast_certs::MemberKey;
use holdfast_config::{AuditSink, Config, Profile};
use holdfast_consensus::{CoreOptions, GroupOptions};
use holdfast_login::login::{LoginOptions, Logins};
use holdfast_login::seed_file::SeedKind;
use holdfast_login::{TokenScope, Tokens};
use holdfast_node::Node;
use holdfast_node::admission::Admission;
use holdfast_node::audit::PeerAudit;
use holdfast_node::bootstrap::keyring::KeyringKey;
use holdfast_node::bootstrap::{self, Bootstrap, Identity};
use holdfast_node::cluster::state::Cluster;
use holdfast_node::cluster::{RaftTransport, peer_version};
use holdfast_node::encryption::Encryption;
use holdfast_node::lifecycle::{FatalError, Lifecycle};
use holdfast_node::memory::Memory;
use holdfast_node::raft::mailbox::Mailboxes;
use holdfast_node::raft::observer::LogObserver;
use holdfast_node::raft::{NodeGroup, Raft};
use holdfast_node::state::State;
use holdfast_node::state::clock::Clock;
use holdfast_node::state::observer::StateObserver;
use holdfast_node::store::Store;
use holdfast_node::store::compaction::Compaction;
use holdfast_node::store::condition::Backpressure;
use holdfast_node::traces::{Exporter, ExporterError, TraceMetrics};
use holdfast_peer::{LocalMember, PeerAddress, PeerNet, PeerOptions, Resolver, Security};
use holdfast_replica::{CheckpointOptions, Checkpointer, Replica, ReplicaHooks, ReplicaOptions};
use holdfast_state::watch::{Hub, HubLimits};
use holdfast_state::{Machine, Tenants};
use holdfast_storage::backend::Opened;
use holdfast_storage::datadir::DataDir;
use holdfast_storage::disk::RealDisk;
use holdfast_storage::lease::Millis;
use holdfast_storage::log::RaftLog;
use repair::StartupDamage;
use state::InitialMembership;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// Bytes of entries that the log keeps for lagging members.
const LOG_KEEP_BYTES: u64 = 256 << 20;
/// Resolution of Raft's timeouts.
const TICKS_PER_HEARTBEAT: u32 = 10;
/// Limit for the commands that wait to be written to the log, in bytes.
const QUEUE_BYTES: usize = 64 << 20;
/// Maximum number of commands that a connection's thread passes to raft itself. This saves a single
/// client the switch to another thread.
const INLINE_COMMANDS: usize = 16;

/// How long shutdown waits for the last audit records.
pub(crate) const AUDIT_STOP_TIMEOUT: Duration = Duration::from_millis(500);

/// Long-term share of CPU time for wrong passwords: 2.7 a second on two cores.
const WRONG_PASSWORDS_SHARE: f64 = 0.06;

/// A node, and the objects that must live as long as it does.
pub(crate) struct Booted {
    pub(crate) node: Arc<Node>,
    pub(crate) data_dir: DataDir,
    /// For the watch thread.
    pub(crate) hub: Hub,
    /// For the thread that writes to the store.
    pub(crate) checkpointer: Checkpointer,
    /// Also for the thread that writes to the store.
    pub(crate) store_repair: StoreRepair,
}

/// Opens the member's files and creates the shared state of its threads. Only the audit log and the
/// password hashing threads run already.
pub(crate) fn boot(
    config: Arc<Config>,
    key: Option<KeyringKey>,
    backup_keys: Option<holdfast_backup::file::encryption::KeySet>,
    metrics: &Metrics,
    workers: usize,
    rejection_tx: tokio::sync::mpsc::UnboundedSender<FatalError>,
) -> Result<Booted, BootError> {
    let RestoredMember {
        directory,
        identity,
        security,
        contacts,
        log,
        machine,
        opened,
        clock,
        audit: (auditor, audit_key),
        damage,
    } = restore(&config, key)?;
    let traces = start_traces(&config, &identity, metrics)?;
    let machine_options = machine.options().clone();
    let tenants = machine.tenants().clone();
    let logins = start_logins(&config, metrics)?;
    let peer_tls = security.tls.clone();
    let net = start_peer_net(&config, &identity, &directory, security, metrics)?;
    let keyring = directory.keyring;
    let tokens = Tokens::open(
        &config,
        token_scope(&identity),
        tenants.clone(),
        net.clocks(),
        keyring.clone(),
    )?;
    let compaction = Arc::new(Compaction::default());
    let observer = observer(&config, &tenants, metrics, clock, &compaction);
    let state = State::new(&machine, &observer).ok_or(BootError::NoDefaultTenant)?;
    let member_changes = observer.member_changes.subscribe();
    let mailboxes = Arc::new(Mailboxes::new(workers));
    let peer_audit = Arc::new(PeerAudit::new(&auditor));
    let audit = peer_audit.clone();
    let log_observer = Arc::new(LogObserver {
        metrics: metrics.raft.clone(),
        activity: observer.activity.clone(),
        log_writes: Arc::default(),
    });
    let replica = Replica::start(
        log,
        machine,
        &opened,
        replica_options(&config, &identity),
        observer,
        ReplicaHooks {
            log: log_observer.clone(),
            wake: mailboxes.clone(),
            encode_event,
            note_forwarded: Arc::new(move |from, tenant, caller, change| {
                audit.record_forwarded(from, tenant, caller, change);
            }),
        },
    )?;
    let links = Arc::new(RaftTransport::new(net.clone(), identity.cluster));
    let options = group_options(&config);
    let group = NodeGroup::new(replica.core, mailboxes.clone(), links, options);
    let raft = Raft::new(group, mailboxes, tenants.clone(), &log_observer);
    let (data_dir, status) = (directory.data_dir, raft.status.clone());
    let node = Arc::new(Node {
        identity,
        backup_keys,
        fleet_tls: tls::fleet_tls(&config)?,
        raft,
        store: Store::new(
            &data_dir,
            &replica.checkpointer,
            compaction,
            &state.observer.backpressure,
            tenants,
            status,
            metrics.store.clone(),
        ),
        state,
        memory: Memory::default(),
        cluster: Cluster::new(
            net,
            peer_tls,
            machine_options,
            contacts,
            peer_audit,
            member_changes,
            rejection_tx,
        ),
        security: holdfast_node::security::Security::new(tokens, logins, auditor, audit_key),
        encryption: keyring.map(|keyring| Encryption::new(&config.encryption, keyring)),
        admission: Admission::new(&config, workers),
        lifecycle: Lifecycle::default(),
        traces,
        config,
    });
    Ok(Booted {
        store_repair: damage.report(&node, &data_dir)?,
        node,
        data_dir,
        hub: replica.hub,
        checkpointer: replica.checkpointer,
    })
}

fn start_traces(
    config: &Config,
    identity: &Identity,
    metrics: &Metrics,
) -> Result<Option<Exporter>, ExporterError> {
    let version = holdfast_node::version::HOLDFAST;
    let start = |tracing| {
        Exporter::start(
            tracing,
            identity.profile,
            version,
            TraceMetrics::new(&metrics.registry),
        )
    };
    config.tracing.as_ref().map(start).transpose()
}

fn observer(
    config: &Config,
    tenants: &Tenants,
    metrics: &Metrics,
    clock: Clock,
    compaction: &Arc<Compaction>,
) -> StateObserver {
    let tenant_changes = tenants.registry().changes();
    StateObserver {
        compactions: tenants.compactions(),
        auth_changes: watch::Sender::new(tenants.auth_changes()),
        tenant_changes: watch::Sender::new(tenant_changes),
        member_changes: watch::Sender::new(tenants.members()),
        compaction: compaction.clone(),
        backpressure: Backpressure {
            staged_bytes_max: config.memory_limit.staged_bytes(),
            is_full: Arc::default(),
        },
        clock,
        metrics: metrics.state.clone(),
        activity: Arc::default(),
        slow_apply: config.warning_apply_duration,
        started_at: Instant::now(),
    }
}

/// A member's identity and its restored state.
struct RestoredMember {
    directory: LockedDirectory,
    identity: Identity,
    security: Security,
    /// Peers to connect to while the membership is unknown.
    contacts: Vec<PeerAddress>,
    log: RaftLog<RealDisk>,
    machine: Machine,
    opened: Opened,
    clock: Clock,
    audit: (Auditor, NodeKey),
    damage: StartupDamage,
}

/// Opens the data directory, determines the member's identity and restores its state.
fn restore(config: &Config, key: Option<KeyringKey>) -> Result<RestoredMember, BootError> {
    let directory = disk::open_directory(config, key)?;
    let security = peer_security(config, directory.profile)?;
    let Bootstrap {
        identity,
        mut founding,
        to_write,
        mut contacts,
    } = bootstrap::identify(config, &directory.data_dir, &security)?;
    let (log, was_log_cut) = directory.open_or_cut_log(config)?;
    let is_alone = holdfast_consensus::founding_voters(&log) == [identity.member];
    if founding.is_empty() && is_alone {
        // The initial membership, in case the store must be rebuilt. The log of a group with
        // several initial members does not contain all of it.
        founding = vec![bootstrap::alone(config, &identity)];
    }
    // Damage is handled below, together with that of the state records.
    let store = match directory.open_store(config, &identity, &log, is_alone) {
        Err(error) if !error.is_store_damage() => return Err(error),
        store => store,
    };
    // Start the audit log first: if it fails, no cluster may have been created and no member
    // removed.
    let audit = start_audit(config, &identity, &directory, to_write.is_none())?;
    let clock = Clock::start();
    let initial = InitialMembership {
        identity: &identity,
        founding,
        to_write,
    };
    let load = |(store, opened): (_, Opened)| {
        let machine = directory.restore(config, initial.clone(), &log, (store, &opened), clock);
        machine.map(|machine| (machine, opened))
    };
    // If the store is damaged but repairable, move it aside, and start with an empty one.
    let loaded = store.and_then(load).or_else(|error| {
        directory.set_aside_if_repairable(config, &log, is_alone, error)?;
        load(directory.open_store(config, &identity, &log, is_alone)?)
    });
    // Without a record of the stop, a search in the audit log would report a crash.
    let (machine, opened) = loaded.inspect_err(|_| audit.0.stop(AUDIT_STOP_TIMEOUT))?;
    // A state without members belongs to a member that joins, or that has lost its store. It needs
    // addresses to get a snapshot: the members that it knew before, or its contacts.
    let is_empty = machine.tenants().members().is_empty();
    let members_before_loss = is_empty
        .then(|| directory.repair_peers(config, &log).ok())
        .flatten();
    if is_empty && members_before_loss.is_none() && contacts.is_empty() {
        contacts = bootstrap::contacts(config, &identity, &security)?;
    }
    Ok(RestoredMember {
        directory,
        identity,
        security,
        contacts,
        log,
        machine,
        opened,
        clock,
        audit,
        damage: StartupDamage {
            members_before_loss,
            was_log_cut,
        },
    })
}

fn token_scope(identity: &Identity) -> TokenScope {
    TokenScope {
        cluster: identity.cluster,
        member: identity.member,
        profile: identity.profile,
    }
}

fn peer_security(config: &Config, profile: Profile) -> Result<Security, BootError> {
    Ok(Security {
        tls: tls::peer_tls(config, profile)?,
        // In profile `strict`, member certificates exclude peers without TLS.
        plaintext: profile == Profile::Etcd || config.peer_tls.certificate.is_none(),
        resolver: Resolver::default(),
        dials_from: config.dials_members_from(),
    })
}

fn start_logins(config: &Config, metrics: &Metrics) -> Result<Arc<Logins>, BootError> {
    Logins::new(LoginOptions {
        memory_bytes: config.login_memory_bytes,
        cores: std::thread::available_parallelism().map_or(1, usize::from),
        share_of_cores: WRONG_PASSWORDS_SHARE,
        params: HashParams::default(),
        metrics: metrics.hashing.clone(),
    })
    .map_err(BootError::Threads)
}

fn start_peer_net(
    config: &Config,
    identity: &Identity,
    directory: &LockedDirectory,
    security: Security,
    metrics: &Metrics,
) -> Result<PeerNet, BootError> {
    let seed = directory.seed_file(SeedKind::Member).load_or_create()?;
    let is_new = directory.stored_identity.is_none();
    PeerNet::new(PeerOptions {
        me: LocalMember {
            begins_strict: is_new.then_some(identity.profile == Profile::Strict),
            cluster: identity.cluster,
            member: identity.member,
            name: config.name.clone(),
            instance: identity.instance,
            version: peer_version(),
            key: MemberKey::from_seed(&seed).ok_or(BootError::MemberKey)?,
        },
        security,
        read_timeout: config.raft_read_timeout,
        write_timeout: config.raft_write_timeout,
        late_after: config.election_timeout,
        request_timeout: holdfast_node::request_timeout(config),
        metrics: metrics.peers.clone(),
    })
    .map_err(BootError::PeerNet)
}

/// Raft's tick is shorter than the heartbeat interval, so that members seldom start elections at
/// the same time.
fn tick(config: &Config) -> Duration {
    (config.heartbeat_interval / TICKS_PER_HEARTBEAT).max(Duration::from_millis(1))
}

fn group_options(config: &Config) -> GroupOptions {
    GroupOptions {
        tick: tick(config),
        queue_bytes: QUEUE_BYTES,
        inline_commands: INLINE_COMMANDS,
    }
}

fn replica_options(config: &Config, identity: &Identity) -> ReplicaOptions {
    let tick = tick(config);
    let ticks = |time: Duration| (time.as_nanos() / tick.as_nanos()) as usize;
    ReplicaOptions {
        core: CoreOptions {
            member: identity.member,
            incarnation: rand::random(),
            election_ticks: ticks(config.election_timeout).max(2),
            heartbeat_ticks: ticks(config.heartbeat_interval).max(1),
            pre_vote: config.pre_vote,
            advance_first_election: config.initial_election_tick_advance,
            request_timeout_ticks: ticks(holdfast_node::request_timeout(config)) as u64 + 1,
            keep_entries: config.snapshot_catchup_entries,
            keep_bytes: LOG_KEEP_BYTES,
            seed: rand::random(),
        },
        lease_extension: Millis(2 * config.election_timeout.as_millis() as u64),
        // Twice the limit that applies to this member's own clients, so only a member that cannot
        // write reaches it.
        staged_bytes_max: 2 * config.memory_limit.staged_bytes(),
        checkpoints: CheckpointOptions {
            entries: config.snapshot_count,
            behind_bytes_max: config.snapshot_catchup_bytes,
            ..CheckpointOptions::default()
        },
        hub: HubLimits {
            watches_per_stream: config.max_watches_per_stream,
            fragment_bytes: config.max_request_bytes + MESSAGE_OVERHEAD_BYTES,
            progress_interval: config.watch_progress_notify_interval,
        },
        hub_epoch: Instant::now(),
    }
}

fn start_audit(
    config: &Config,
    identity: &Identity,
    directory: &LockedDirectory,
    has_data: bool,
) -> Result<(Auditor, NodeKey), BootError> {
    let key = NodeKey::from_seed(*directory.seed_file(SeedKind::Audit).load_or_create()?)?;
    // The strict profile's default folder is created here; others must exist.
    let default_folder = config.data_dir.join("audit");
    for sink in &config.for_profile(identity.profile).audit_sinks {
        if let AuditSink::File(path) = sink
            && path.parent() == Some(default_folder.as_path())
        {
            use std::os::unix::fs::DirBuilderExt;
            std::fs::DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(&default_folder)
                .map_err(|source| BootError::AuditDir {
                    path: default_folder.clone(),
                    source,
                })?;
        }
    }
    let public_key = key.public();
    let mut auditor_config =
        holdfast_node::audit::config(config, identity.profile, identity.cluster, key.clone())?;
    auditor_config.has_data = has_data;
    if !auditor_config.sinks.is_empty() {
        // `holdfastctl audit verify --public-key` needs this key, ideally from a copy of this log
        // on another machine.
        tracing::info!(%public_key, "writing an audit log, signed with this member's key");
    }
    let (auditor, notices) = Auditor::start(auditor_config)?;
    for notice in notices {
        tracing::warn!(%notice, "audit log");
    }
    Ok((auditor, key))
}
