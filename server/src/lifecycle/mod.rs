//! Startup, serving and graceful shutdown of a node.

mod allocator;
pub(crate) mod clock_watch;
mod core_threads;
pub(crate) mod exit_code;
pub(crate) mod initial_setup;
mod listeners;
pub(crate) mod notify;
pub(crate) mod process_limits;
pub(crate) mod quickstart;
mod sandbox;
pub(crate) mod startup;
mod stop_signals;
mod supervisor;
mod workers;

use crate::background::{backup_keys, continuous_backup};
use crate::boot::{self, Booted};
use crate::listeners::client_listeners::ClientListener;
use crate::listeners::root_socket::RootSocket;
use crate::listeners::serve::Listener;
use crate::metrics::Metrics;
use crate::security::barred_cas::BarredCas;
use crate::security::tenants::TenantConnections;
use crate::security::tls::{self, ListenerTls};
use core_threads::CoreThreads;
use holdfast_config::{CertificateFiles, Config, MetricsDetail};
use holdfast_node::Node;
use holdfast_node::cluster::{self, PeerRequestHandler};
use holdfast_node::lifecycle::FatalError;
use holdfast_peer::PeerListener;
use holdfast_proto::ServerExit;
use holdfast_runtime::diagnostics::with_causes;
use holdfast_storage::datadir::DataDir;
use listeners::{ClientSockets, bind_peer_ports};
use notify::Notifier;
use quickstart::QuickStart;
use startup::get_ready;
use std::future::Future;
use std::io::{IsTerminal, Write};
use std::path::PathBuf;
use std::pin::Pin;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;
use stop_signals::EarlyStop;
use supervisor::{Signals, Supervisor};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender};
use workers::Workers;

type AnyError = Box<dyn std::error::Error + Send + Sync>;

/// Runs the node until shutdown.
pub(crate) fn run(mut config: Config) -> ExitCode {
    if std::io::stderr().is_terminal() {
        config.adapt_log_to_terminal(holdfast_runtime::terminal::width_of(std::io::stderr()));
    }
    let logging = match holdfast_runtime::logs::init(&config.log) {
        Ok(logging) => logging,
        Err(error) => {
            // The log is unavailable, so report the error on stderr.
            let _ = writeln!(std::io::stderr(), "holdfast: cannot open the log: {error}");
            return ExitCode::FAILURE;
        }
    };
    for warning in &logging.warnings {
        tracing::warn!("{warning}");
    }
    abort_on_panic();
    for notice in &config.notices {
        tracing::warn!("{notice}");
    }
    tracing::info!(
        holdfast = holdfast_node::version::HOLDFAST,
        etcd_compatible = holdfast_node::version::COMPATIBLE,
        name = config.name,
        data_dir = %config.data_dir.display(),
        allow_plaintext = config.allow_plaintext,
        "starting"
    );
    if cfg!(debug_assertions) {
        tracing::warn!("this is a slow debug build: for real use, build with --release");
    }
    if config.unsafe_no_fsync {
        tracing::warn!(
            "the log is not synced (--unsafe-no-fsync): a power cut loses acknowledged writes"
        );
    }
    if config.core_files {
        tracing::warn!(
            "core files are permitted (--core-files): they hold keys, values and private keys"
        );
    } else {
        process_limits::forbid_core_files();
    }
    let workers = config.workers.map_or_else(
        || std::thread::available_parallelism().map_or(1, usize::from),
        usize::from,
    );
    let result = process_limits::reserve_files(&mut config, workers)
        .map_err(AnyError::from)
        .and_then(|()| prepare_quick_start(&mut config))
        .and_then(|quick_start| serve(config, workers, quick_start));
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // The Kubernetes operator reads the field `lost_member`.
            let lost_member = exit_code::lost_member(&*error).map(|id| format!("{id:x}"));
            tracing::error!(error = %with_causes(&*error), lost_member, "stopping because of a fatal error");
            exit_code::of(&*error).code().into()
        }
    }
}

/// Makes a panic on any thread abort the process, after it was logged.
fn abort_on_panic() {
    std::panic::set_hook(Box::new(|panic| {
        match holdfast_state::applying_tenant() {
            Some(tenant) => {
                tracing::error!(%panic, %tenant, "panic: aborting the process; if this recurs, start with --quarantine-tenants={tenant}")
            }
            None => tracing::error!(%panic, "panic: aborting the process"),
        }
        std::process::abort();
    }));
}

fn prepare_quick_start(config: &mut Config) -> Result<Option<QuickStart>, AnyError> {
    if !config.quick_start {
        return Ok(None);
    }
    // An earlier start with settings of its own may have created this directory.
    let other = PathBuf::from(format!("{}.etcd", config.name));
    if !DataDir::has_member(&config.data_dir) && DataDir::has_member(&other) {
        let other = other.display();
        return Err(format!(
            "refusing to create a new, empty cluster in {}, because {other} has a member's data: give --data-dir={other} to use it, or move it away",
            config.data_dir.display()
        )
        .into());
    }
    quickstart::claim(&config.data_dir)?;
    DataDir::check_format(&config.data_dir)?;
    let quick_start = quickstart::prepare(config)?;
    let certificates = &quick_start.certificates;
    for warning in &certificates.warnings {
        tracing::warn!("{warning}");
    }
    config.client_tls.certificate = Some(CertificateFiles {
        cert_file: certificates.server_cert.clone(),
        key_file: certificates.server_key.clone(),
    });
    config.client_tls.trusted_ca_file = Some(certificates.ca_cert.clone());
    config.client_tls.client_cert_auth = true;
    Ok(Some(quick_start))
}

/// How long a removed member keeps running, so that the client that removed it gets a response.
const EXIT_DELAY_AFTER_REMOVAL: Duration = Duration::from_secs(2);

/// How long shutdown waits for the leadership transfer.
const LEADER_TRANSFER_TIMEOUT: Duration = Duration::from_millis(500);

/// Starts the parts of the node in order, serves until shutdown or a failure, and stops them.
fn serve(config: Config, workers: usize, quick_start: Option<QuickStart>) -> Result<(), AnyError> {
    let backup_keys = backup_keys::read(&config)?;
    let config = Arc::new(config);
    let notifier = Notifier::from_environment();
    let metrics = Metrics::new(config.metrics == MetricsDetail::Extensive);
    metrics.export_feature_gates(&config.feature_gates);
    // Bind ports first, to detect conflicts before the data directory is changed.
    let client_sockets = ClientSockets::bind(&config)?;
    let fleet_socket = crate::moves::bind(&config)?;
    let archive = continuous_backup::open_archive(&config, backup_keys.clone())?;
    if let Some(quick_start) = &quick_start {
        DataDir::check_free(&config.data_dir)?;
        quick_start.write_variable_files();
    }
    sandbox::enter(&config, quick_start.as_ref().map(|quick| &*quick.directory))?;
    allocator::prepare().map_err(|error| format!("cannot restart jemalloc's thread: {error}"))?;
    let (failed, failures) = tokio::sync::mpsc::unbounded_channel();
    let (rejection_tx, rejection_rx) = tokio::sync::mpsc::unbounded_channel();
    let early_stop = EarlyStop::while_waiting(&config)?;
    let key = startup::wait_for_root_key(&config, &notifier)?;
    startup::fetch_backup_key(backup_keys.as_ref())?;
    backup_keys::start(backup_keys.clone())?;
    let Booted {
        node,
        data_dir,
        hub,
        checkpointer,
        store_repair,
    } = boot::boot(
        config.clone(),
        key,
        backup_keys,
        &metrics,
        workers,
        rejection_tx,
    )?;
    let banner = quick_start.as_ref().map(|quick_start| {
        quick_start.banner(holdfast_runtime::terminal::width_of(std::io::stdout()))
    });
    let peer_listeners = bind_peer_ports(&node)?;
    let tenants = Arc::new(TenantConnections::default());
    let known_tenants = tenants.start(&node);
    let tls = ListenerTls::load(&config, node.identity.profile, tenants.cas.clone())?;
    let barred_cas = tls
        .as_ref()
        .map(|it| BarredCas::load(&it.tls, data_dir.root()));
    let barred_cas = barred_cas.transpose()?;
    let listeners = client_sockets.listeners(tls.as_ref())?;
    export_certificate_expiries(&node, &metrics, tls.as_deref());
    let uploader = continuous_backup::start_uploads(&node, archive, &metrics.registry)?;
    let core_threads = CoreThreads::start(
        &node,
        hub,
        checkpointer,
        store_repair,
        uploader.clone(),
        &failed,
    )?;
    crate::moves::start(&node, fleet_socket, tls.clone(), uploader.clone())?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let supervisor = Supervisor {
        node: &node,
        metrics: &metrics,
        data_dir: &data_dir,
        tls: tls.as_deref(),
        barred_cas,
        tenants: tenants.clone(),
        notifier: &notifier,
    };
    let serving = async {
        // Install signal handlers before reporting readiness, since a signal may follow at once.
        let signals = Signals::new()?;
        drop(early_stop);
        start_tasks(&node, peer_listeners, failed, rejection_rx)?;
        let followed = node.clone();
        tokio::spawn(async move { tenants.follow(&followed, known_tenants).await });
        serve_clients(
            &supervisor,
            client_sockets,
            listeners,
            signals,
            failures,
            banner.as_deref(),
        )
        .await
    };
    let outcome = runtime.block_on(serving);
    runtime.block_on(flush(&node, uploader.as_deref()));
    runtime.shutdown_background();
    node.cluster.net.stop();
    let outcome = core_threads.stop(&node, outcome);
    node.security.auditor.stop(boot::AUDIT_STOP_TIMEOUT);
    node.security.logins.stop();
    tracing::info!("stopped");
    outcome
}

/// Sends the last backups and traces.
async fn flush(node: &Node, uploader: Option<&holdfast_backup::continuous::Uploader>) {
    if let Some(uploader) = uploader {
        uploader.stop().await;
    }
    if let Some(traces) = &node.traces {
        traces.stop().await;
    }
}

fn export_certificate_expiries(node: &Node, metrics: &Metrics, tls: Option<&ListenerTls>) {
    if let Some(tls) = tls {
        tls::export_client_expiries(&tls.tls.report(), metrics);
    }
    if let Some(tls) = &node.cluster.tls {
        tls::export_peer_expiries(&tls.listener().report(), metrics);
    }
}

/// Starts the background tasks of the main thread and the peer network. `rejection_rx` receives the
/// reason if this member was removed, which stops it through `failed`.
fn start_tasks(
    node: &Arc<Node>,
    peer_listeners: Vec<PeerListener>,
    failed: UnboundedSender<FatalError>,
    mut rejection_rx: UnboundedReceiver<FatalError>,
) -> Result<(), AnyError> {
    let timeout = holdfast_node::request_timeout(&node.config);
    tokio::spawn(node.raft.mailbox.clone().serve(timeout));
    tokio::spawn(crate::background::tasks::review_accounts(node.clone()));
    if let Some(encryption) = &node.encryption {
        tokio::spawn(encryption.clone().probe_periodically());
    }
    for task in cluster_tasks(node) {
        tokio::spawn(task);
    }
    let (monitored, monitor_errors) = (node.clone(), failed.clone());
    tokio::spawn(async move {
        if let Err(error) = cluster::watch_health(&monitored).await {
            let reason = format!("cannot start the health probes: {error}");
            let _ = monitor_errors.send(FatalError::new(ServerExit::Other, reason));
        }
    });
    tokio::spawn(async move {
        if let Some(reason) = rejection_rx.recv().await {
            tokio::time::sleep(EXIT_DELAY_AFTER_REMOVAL).await;
            let _ = failed.send(reason);
        }
    });
    let handler = Arc::new(PeerRequestHandler::new(node.clone()));
    Ok(node.cluster.net.run(peer_listeners, handler)?)
}

/// Serves clients until shutdown, or until a core thread fails.
async fn serve_clients(
    supervisor: &Supervisor<'_>,
    client_sockets: ClientSockets,
    mut listeners: Vec<Listener>,
    signals: Signals,
    mut failures: UnboundedReceiver<FatalError>,
    banner: Option<&str>,
) -> Result<(), AnyError> {
    let ClientSockets { endpoints, sockets } = client_sockets;
    let node = supervisor.node;
    let root_socket = RootSocket::new(&node.config.data_dir);
    let root_listener = listeners.len();
    listeners.push(root_socket.listener());
    let workers = Workers::start(
        node,
        supervisor.metrics,
        supervisor.tenants.clone(),
        listeners,
    )?;
    let acceptor = workers.accept(node, sockets, 0)?;
    for endpoint in endpoints.iter().filter(|endpoint| !endpoint.apis.grpc) {
        for url in &endpoint.urls {
            tracing::info!(address = %url, "serving metrics and health");
        }
    }
    let start_up = async {
        get_ready(node).await?;
        announce_ready(node, &endpoints);
        supervisor.notifier.report_ready();
        if let Some(banner) = banner {
            // A closed stdout is no reason to stop.
            let _ = std::io::stdout().lock().write_all(banner.as_bytes());
        }
        std::future::pending().await
    };
    let accept = |sockets| workers.accept(node, sockets, root_listener);
    let outcome = tokio::select! {
        failed = start_up => failed,
        ended = supervisor.run_until_shutdown(signals, &mut failures) => ended,
        never = root_socket.run(&node.config, accept) => match never {},
    };
    supervisor.notifier.report_stopping();
    if outcome.is_ok() && node.lifecycle.is_ready() {
        node.transfer_before_shutdown(LEADER_TRANSFER_TIMEOUT).await;
    }
    acceptor.stop();
    node.lifecycle.shutdown.send_replace(true);
    workers.join();
    outcome
}

/// The background tasks of the main thread.
fn cluster_tasks(node: &Arc<Node>) -> Vec<Pin<Box<dyn Future<Output = ()> + Send>>> {
    let (members, leader, corruption) = (node.clone(), node.clone(), node.clone());
    let (contacts, votes) = (node.clone(), node.clone());
    let (forced, repairs) = (node.clone(), node.clone());
    let tokens = node.clone();
    vec![
        Box::pin(async move { cluster::follow_extended_tokens(&tokens).await }),
        Box::pin(async move { members.follow_members().await }),
        Box::pin(async move { cluster::watch_leader(&leader).await }),
        Box::pin(async move { cluster::discover_peers(&contacts).await }),
        Box::pin(async move { cluster::promote_ready_learners(&votes).await }),
        Box::pin(async move { cluster::remove_forced_members(&forced).await }),
        Box::pin(async move { cluster::watch_for_corruption(&corruption).await }),
        Box::pin(async move { cluster::repair_tenants(&repairs).await }),
    ]
}

/// Logs that the server is ready, and warnings about its configuration.
fn announce_ready(node: &Node, endpoints: &[ClientListener]) {
    for url in endpoints
        .iter()
        .filter(|endpoint| endpoint.apis.grpc)
        .flat_map(|endpoint| &endpoint.urls)
    {
        // Supervisors wait for this line (docs/internals/etcd-behaviour.md §6.1).
        tracing::info!(address = %url, "ready to serve client requests");
    }
    if !node.state.default_tenant.auth().is_enabled() {
        tracing::warn!(
            "authentication is off: anyone who can connect to this server can read and change everything, and become root"
        );
    }
    // Delete compacted rows that the previous process left, including those of replayed
    // compactions.
    node.store.compaction.request_all();
}
