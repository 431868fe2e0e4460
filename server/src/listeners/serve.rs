//! Worker threads. Each has its own runtime and handles its connections from the handshake to the
//! end.
//!
//! A connection passes these steps: the handshake, the choice of its tenant and user, and the
//! connection limits. It is then served until its client leaves, its certificate or tenant is no
//! longer valid, or it stays idle or does not read.

use super::draining::{self, AwayClients};
use super::protocols::{self, poll_when_woken};
use super::router::{Router, ServedApis};
use crate::background::{auto_compaction, tasks};
use crate::calls::connection::Connection;
use crate::calls::drain::{Drain, DrainReason};
use crate::calls::payer::Payer;
use crate::gateway::Upgraded;
use crate::metrics::Metrics;
use crate::monitoring::probe::NodeProbe;
use crate::security::client_identity::{ClientIdentity, is_certificate_optional};
use crate::security::tenants::{self, TenantConnections};
use crate::security::tls::ListenerTls;
use holdfast_certs::CertificateIdentity;
use holdfast_connections::connection_memory::{self, ConnectionMemory};
use holdfast_connections::listen::{
    self, AcceptedConnection, ConnectionPermit, ListenerPurpose, PendingHandshakes, Slots, TlsMode,
};
use holdfast_connections::scheduler::{ConnectionTasks, Scheduler};
use holdfast_node::admission::accounts::blocking_threads;
use holdfast_node::admission::client_certificates::CertificateGuard;
use holdfast_node::admission::tenant_traffic::{OpenConnection, TenantTraffic};
use holdfast_node::raft::worker::Worker;
use holdfast_node::{Node, audit, request_timeout};
use holdfast_runtime::diagnostics::LogLimiter;
use holdfast_runtime::shares::Resource;
use holdfast_runtime::threads::lower_thread_priority;
use holdfast_state::ServingState;
use holdfast_storage::TenantId;
use parking_lot::Mutex;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;
use std::time::{Duration, Instant, SystemTime};
use tokio::sync::{mpsc, watch};

/// Settings of a listener for its connections.
pub(crate) struct Listener {
    pub(crate) tls: Option<Arc<ListenerTls>>,
    /// Whether plaintext clients are accepted, with or without TLS clients.
    pub(crate) accepts_plaintext: bool,
    pub(crate) apis: ServedApis,
    /// For the root socket: the user of all clients, and whether the socket is still open. With
    /// `None`, clients authenticate.
    pub(crate) user: Option<(Arc<str>, watch::Receiver<bool>)>,
}

impl Listener {
    /// A reference to the permit, with which a login can release the connection from the limit of
    /// its address. It is empty on listeners for metrics: they have fewer connections than one
    /// account's share, so that limit must stay.
    fn movable_permit(
        &self,
        permit: &Arc<Mutex<ConnectionPermit>>,
    ) -> Weak<Mutex<ConnectionPermit>> {
        match self.apis.purpose == ListenerPurpose::Clients {
            true => Arc::downgrade(permit),
            false => Weak::new(),
        }
    }

    /// Whether another member can serve this listener's clients. Metrics and the root socket
    /// concern only this member.
    fn is_drainable(&self) -> bool {
        self.apis.purpose == ListenerPurpose::Clients && self.user.is_none()
    }

    fn tls_mode(&self) -> TlsMode<'_> {
        match &self.tls {
            None => TlsMode::Plaintext,
            Some(listening) if self.accepts_plaintext => TlsMode::Either(&listening.tls),
            Some(listening) => TlsMode::Tls(&listening.tls),
        }
    }
}

/// State shared by all workers.
pub(crate) struct WorkerContext {
    pub(crate) node: Arc<Node>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) probe: Arc<NodeProbe>,
    pub(crate) listeners: Vec<Listener>,
    pub(crate) handshakes: PendingHandshakes,
    /// The connections that have omitted their certificate, until their clients log in.
    pub(crate) awaiting_login: Slots,
    pub(crate) tenants: Arc<TenantConnections>,
    pub(crate) away_clients: AwayClients,
    /// Rate limit for log lines about clients that are rejected after the handshake.
    pub(crate) refusals: LogLimiter,
}

/// Channel for new connections of a worker.
pub(crate) type ConnectionSender = mpsc::UnboundedSender<AcceptedConnection>;

/// How long connections may take to finish at shutdown, which must take at most 1.5 s
/// (docs/internals/etcd-behaviour.md §6.1).
const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(700);

/// All calls with a revoked certificate fail at once. Its connection stays this long, so that the
/// client gets the reason, or the answer to its own revocation.
const REVOKED_CLOSE_DELAY: Duration = Duration::from_secs(5);

/// Starts a worker thread. It ends at shutdown, when its connections are closed.
pub(crate) fn spawn_worker(
    index: usize,
    context: Arc<WorkerContext>,
) -> io::Result<(ConnectionSender, JoinHandle<()>)> {
    let (sender, incoming) = mpsc::unbounded_channel();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .max_blocking_threads(blocking_threads(context.node.raft.mailboxes.workers()))
        .on_thread_start(lower_thread_priority)
        .thread_name(format!("hf-blocking-{index}"))
        .build()?;
    let thread = std::thread::Builder::new()
        .name(format!("hf-worker-{index}"))
        .spawn(move || {
            let scheduler = Arc::new(Scheduler::default());
            runtime.block_on(run_worker(index, context, &scheduler, incoming));
            // Long reads in progress must not delay shutdown.
            runtime.shutdown_background();
            scheduler.clear();
        })?;
    Ok((sender, thread))
}

async fn run_worker(
    index: usize,
    context: Arc<WorkerContext>,
    scheduler: &Arc<Scheduler>,
    mut incoming: mpsc::UnboundedReceiver<AcceptedConnection>,
) {
    let node = &context.node;
    let worker = Arc::new(Worker::new(node.clone(), index));
    tokio::spawn(worker.mailbox.clone().serve(request_timeout(&node.config)));
    tokio::spawn(worker.clone().flush_commands());
    tokio::spawn(scheduler.clone().run());
    // The first worker also runs the background tasks that propose commands.
    if index == 0 {
        tokio::spawn(tasks::expire_leases(worker.clone()));
        tokio::spawn(auto_compaction::run(worker.clone()));
        tokio::spawn(tasks::drive_rollbacks(worker.clone()));
        tokio::spawn(tasks::purge_tenants(worker.clone()));
        tokio::spawn(crate::grpc::repeat_future_rotations(worker.clone()));
        tokio::spawn(crate::background::quota_alarms::clear_when_free(
            worker.node.clone(),
        ));
    }
    let mut shutdown = node.lifecycle.shutdown.subscribe();
    // Every connection holds a clone, so the channel closes with the last connection.
    let (alive, mut all_done) = mpsc::channel::<()>(1);
    loop {
        tokio::select! {
            accepted = incoming.recv() => match accepted {
                Some(accepted) => {
                    let tasks = scheduler.tasks(node.admission.accounts.of_client(None, None, accepted.peer));
                    let (context, worker) = (context.clone(), worker.clone());
                    let served = handle_connection(context, worker, tasks.clone(), accepted, alive.clone());
                    // Tokio owns the handle, so that the end of the runtime cancels the
                    // connection's task.
                    tokio::spawn(tasks.spawn(served).fallible());
                }
                None => break,
            },
            _ = shutdown.wait_for(|stopping| *stopping) => break,
        }
    }
    drop(alive);
    if tokio::time::timeout(SHUTDOWN_TIMEOUT / 2, all_done.recv())
        .await
        .is_err()
    {
        // Requests may still wait for other members. Fail them, and then close the remaining
        // connections.
        worker.mailbox.stop();
        let _ = tokio::time::timeout(SHUTDOWN_TIMEOUT / 2, all_done.recv()).await;
    }
}

async fn handle_connection(
    context: Arc<WorkerContext>,
    worker: Arc<Worker>,
    tasks: ConnectionTasks,
    accepted: AcceptedConnection,
    _alive: mpsc::Sender<()>,
) {
    let Some(listener) = context.listeners.get(accepted.listener) else {
        return;
    };
    let address = accepted.peer;
    let node = &context.node;
    let is_for_clients = listener.apis.purpose == ListenerPurpose::Clients;
    let established = listen::establish(
        accepted,
        listener.tls_mode(),
        |host| is_for_clients && is_certificate_optional(node, host),
        context.node.config.tls_handshake_timeout,
        &context.handshakes,
        &context.metrics.connections,
    )
    .await;
    let Some((stream, identity, mut permit)) = established else {
        return;
    };
    let identity = identity.map(Arc::new);
    let client = identify(
        &context,
        &worker,
        listener,
        address,
        identity.as_deref(),
        &stream,
    );
    let Some(client) = client else {
        return;
    };
    let awaiting_login = client
        .omits_certificate
        .then(|| context.awaiting_login.take(address));
    let (login_slot, evicted) = awaiting_login.unzip();
    // This precedes the choice of the account, because a tenant's users arrive last in a move.
    let away_grace = context
        .away_clients
        .wait(node, &client.tenant, address)
        .await;
    let traffic = node.admission.traffic.of(client.tenant.id);
    let (payer, open) = match admit_connection(&context, &client, address, &mut permit, &traffic) {
        Ok(counted) => counted,
        Err(exceeded) => {
            exceeded.log(&context.refusals, address);
            return;
        }
    };
    let memory = ConnectionMemory::new(payer.account.clone());
    tasks.move_to(&payer.account);
    let permit = Arc::new(Mutex::new(permit));
    let connection = Arc::new(Connection {
        tenant: client.tenant.clone(),
        tenant_name: client.tenant_name.clone(),
        traffic: traffic.clone(),
        is_of_tenant: client.is_of_tenant(),
        open: Mutex::new(open),
        worker,
        metrics: context.metrics.clone(),
        identity: client
            .authentication(node)
            .with_certificate(client.certificate_ids.as_ref()),
        certificate: identity,
        ca: client.certificate_ids.as_ref().and_then(|ids| ids.ca),
        accepted_in_generation: 0.into(),
        tls: context.listeners.iter().find_map(|other| other.tls.clone()),
        audit_plans: Mutex::default(),
        client_address: address,
        memory,
        tasks,
        drain: Drain::default(),
        payer: Mutex::new(payer),
        permit: listener.movable_permit(&permit),
        login_slot: Mutex::new(login_slot),
    });
    let served = std::pin::pin!(serve(
        &context,
        listener,
        stream,
        &connection,
        client,
        away_grace
    ));
    let Some(evicted) = evicted else {
        return served.await;
    };
    tokio::select! {
        () = served => {}
        () = evicted => context.metrics.connections.count_refused("no_login"),
    }
}

/// Serves a connection until it ends, or must be closed. For `away_grace`, see
/// [`AwayClients::wait`].
async fn serve(
    context: &WorkerContext,
    listener: &Listener,
    stream: listen::Stream,
    connection: &Arc<Connection>,
    client: ClientIdentity,
    away_grace: Duration,
) {
    let node = &context.node;
    if away_grace.is_zero()
        && let Some(reason) = DrainReason::of_tenant(&client.tenant)
    {
        // Drain before serving, so that `GOAWAY` is written together with `SETTINGS`, before
        // grpc-go sends a call.
        connection.begin_drain(reason);
    }
    let opened_at = SystemTime::now();
    let _in_use = (!client.is_revoked()).then(|| count_certificate(connection, opened_at));
    let router = Router {
        connection: connection.clone(),
        probe: context.probe.clone(),
        apis: listener.apis,
        is_plaintext: !stream.is_tls(),
        upgraded: Upgraded::default(),
        v2_login: Arc::default(),
    };
    let must_close = poll_when_woken(wait_until_must_close(
        context, listener, connection, client, away_grace, opened_at,
    ));
    tokio::select! {
        () = protocols::serve(node, stream, router, listener.is_drainable(), &context.refusals) => {}
        () = must_close => {}
    }
}

/// Drains the connection when that is due, and returns when it must be closed.
async fn wait_until_must_close(
    context: &WorkerContext,
    listener: &Listener,
    connection: &Connection,
    client: ClientIdentity,
    away_grace: Duration,
    opened_at: SystemTime,
) {
    let (node, memory) = (&context.node, &connection.memory);
    let client_address = connection.client_address;
    let certificate_invalid =
        wait_for_invalid_certificate(listener.tls.clone(), connection.certificate.clone());
    let tenant_ended = wait_for_tenant_end(context, client, connection, away_grace);
    tokio::select! {
        () = draining::supervise(connection), if listener.is_drainable() => {}
        () = draining::drain_before_expiry(connection, opened_at) => {}
        // Close without draining: no request may outlive the client's certificate.
        () = wait_until_closed(listener) => {}
        reason = certificate_invalid => tracing::info!(%reason, "closing a connection whose client certificate is no longer valid"),
        reason = tenant_ended => tracing::info!(reason, "closing a connection of a tenant"),
        () = wait_until_stalled(memory) => {
            context.metrics.connections.count_refused("does_not_read");
            tracing::warn!(
                "remote-addr" = client_address.map(tracing::field::display),
                "closing a connection whose client does not read its responses"
            );
        }
        () = wait_until_idle(memory, listener.apis.purpose, node.config.tls_handshake_timeout) => {
            context.metrics.connections.count_refused("silent");
            tracing::debug!(
                "remote-addr" = client_address.map(tracing::field::display),
                "closing an idle connection: the client sent no request"
            );
        }
    }
}

/// Counts a connection for its certificate. A certificate that names no tenant counts for
/// `default`, even if the host name selects another tenant.
fn count_certificate(connection: &Connection, now: SystemTime) -> Option<CertificateGuard> {
    let (node, certificate) = (connection.node(), connection.certificate.as_ref()?);
    let traffic = match connection.is_of_tenant {
        true => connection.traffic.clone(),
        false => node.admission.traffic.of(TenantId::DEFAULT),
    };
    let named = certificate.named_user(node.config.client_cert_uri_trust_domain.as_deref());
    let user = named
        .ok()
        .flatten()
        .map(|named| named.user)
        .unwrap_or_default();
    Some(traffic.certificates.connect(certificate, &user, now))
}

/// A limit of connections that is reached.
struct ExceededLimit {
    /// The account or tenant that has reached the limit.
    identity: String,
    reason: &'static str,
    /// What sets the limit.
    setting: &'static str,
}

impl ExceededLimit {
    fn log(&self, refusals: &LogLimiter, client_address: Option<SocketAddr>) {
        if let Some(held_back) = refusals.admit(Instant::now()) {
            tracing::warn!(
                "remote-addr" = client_address.map(tracing::field::display),
                identity = self.identity,
                reason = self.reason,
                setting = self.setting,
                held_back,
                "refused connection"
            );
        }
    }
}

/// Counts a connection for its account and its tenant, or refuses it. A client that only knows a
/// tenant's host name does not count for that tenant, and so cannot use up its limit.
fn admit_connection(
    context: &WorkerContext,
    client: &ClientIdentity,
    address: Option<SocketAddr>,
    permit: &mut ConnectionPermit,
    traffic: &Arc<TenantTraffic>,
) -> Result<(Arc<Payer>, Option<OpenConnection>), ExceededLimit> {
    let (node, metrics) = (&context.node, &context.metrics.connections);
    let account = client.account(node, address);
    // A connection with a certificate counts for its account instead of its source address.
    let counts_for_account = client.has_certificate() && permit.leave_source();
    let charge = counts_for_account.then(|| account.try_take(Resource::Connections, 1));
    let charge = charge.transpose().map_err(|_| {
        let refusal = listen::ConnectionLimit::PerAccount;
        refusal.count(metrics);
        ExceededLimit {
            identity: format!("{account} of tenant {}", client.tenant_name),
            reason: refusal.reason(),
            setting: refusal.setting(),
        }
    })?;
    let payer = Payer::first(account, charge);
    if !client.is_of_tenant() {
        return Ok((payer, None));
    }
    let open = traffic.connect(&client.tenant).map_err(|_| {
        let reason = "too_many_of_tenant";
        metrics.count_refused(reason);
        ExceededLimit {
            identity: format!("tenant {}", client.tenant_name),
            reason,
            setting: "the tenant's limit `connections`",
        }
    })?;
    Ok((payer, Some(open)))
}

/// Determines the tenant and the user of a connection. With `None`, the connection must be closed;
/// the refusal is then counted, logged and audited.
fn identify(
    context: &WorkerContext,
    worker: &Worker,
    listener: &Listener,
    client_address: Option<SocketAddr>,
    certificate: Option<&CertificateIdentity>,
    stream: &listen::Stream,
) -> Option<ClientIdentity> {
    let node = &context.node;
    if let Some((user, _)) = &listener.user {
        return Some(ClientIdentity::fixed(node, user.clone()));
    }
    let tls = listener.tls.as_ref().filter(|_| stream.is_tls());
    let is_requested = tls.is_some_and(|it| it.tls.requests_certificates());
    let found = match certificate {
        None if is_requested => ClientIdentity::without_certificate(node, stream.requested_host()),
        _ => ClientIdentity::find(node, certificate, stream.requested_host()),
    };
    let reason = match found {
        Ok(client) => return Some(client),
        Err(reason) => reason,
    };
    context.metrics.connections.count_refused("identity");
    // Audit only clients with a certificate. Otherwise anyone could fill the audit log by trying
    // host names.
    if let Some(certificate) = certificate {
        audit::record_refused_client(
            &node.security.auditor,
            &worker.audit,
            certificate,
            client_address,
            &reason,
        );
    }
    if let Some(held_back) = context.refusals.admit(Instant::now()) {
        tracing::warn!(
            "remote-addr" = client_address.map(tracing::field::display),
            %reason,
            held_back,
            "rejected connection on client endpoint"
        );
    }
    None
}

/// Waits until the listener is closed, if it has a fixed user.
async fn wait_until_closed(listener: &Listener) {
    if let Some((_, is_open)) = &listener.user {
        // An error means that the node is shutting down.
        let _ = is_open.clone().wait_for(|is_open| !is_open).await;
    } else {
        std::future::pending().await
    }
}

/// Waits until the connection must end because its tenant has changed. Drains it if the tenant is
/// away.
async fn wait_for_tenant_end(
    context: &WorkerContext,
    client: ClientIdentity,
    connection: &Connection,
    away_grace: Duration,
) -> &'static str {
    let tenant = &client.tenant;
    let mut changes = context.tenants.subscribe(tenant.id);
    // Check once at the start, in case the tenant has changed since the client was identified.
    changes.mark_changed();
    let mut was_suspended = tenant.serving.is(ServingState::Suspended);
    let mut was_quarantined = tenant.quarantine.is_active();
    let mut was_fenced = tenant.serving.is(ServingState::FencedForMigration);
    loop {
        if changes.changed().await.is_err() {
            return std::future::pending().await;
        }
        if let Some(reason) = tenants::close_reason(&context.node, &client, was_suspended) {
            return reason;
        }
        if client.is_revoked() || connection.check_ca().is_err() {
            tokio::time::sleep(REVOKED_CLOSE_DELAY).await;
            return "its certificate is revoked, or its CA was removed";
        }
        was_suspended = tenant.serving.is(ServingState::Suspended);
        // A new quarantine also drains `default`, to end its streams, although that tenant accepts
        // new connections.
        let is_new_quarantine =
            !std::mem::replace(&mut was_quarantined, tenant.quarantine.is_active())
                && was_quarantined;
        if let Some(reason) =
            DrainReason::of_tenant(tenant).or(is_new_quarantine.then_some(DrainReason::Quarantine))
        {
            if !away_grace.is_zero() {
                tokio::time::sleep(away_grace).await;
            }
            connection.begin_drain(reason);
            continue;
        }
        // Close at a new fence. Clients then resolve their endpoints again, which may lead to the
        // target of the migration.
        let is_fenced = tenant.serving.is(ServingState::FencedForMigration);
        if is_fenced && !was_fenced {
            return "its tenant was fenced";
        }
        was_fenced = is_fenced;
    }
}

/// Every client sends at least this many bytes at once: the HTTP/2 preface has this length
/// (RFC 9113, section 3.4), and HTTP/1 requests are hardly shorter.
const FIRST_BYTES_MIN: u64 = 24;
/// Idle timeout of connections for metrics and health. Most scrapers send a request at least once a
/// minute.
const METRICS_IDLE_TIMEOUT: Duration = Duration::from_secs(120);

/// Waits until the client has sent too little for too long. HTTP/1 also has a timeout per request.
/// gRPC clients may be idle forever, because keepalive pings detect dead ones.
async fn wait_until_idle(
    memory: &ConnectionMemory,
    purpose: ListenerPurpose,
    first_bytes_timeout: Duration,
) {
    tokio::time::sleep(first_bytes_timeout).await;
    let mut received = memory.received_bytes();
    if received < FIRST_BYTES_MIN {
        return;
    }
    if purpose == ListenerPurpose::Clients {
        return std::future::pending().await;
    }
    loop {
        tokio::time::sleep(METRICS_IDLE_TIMEOUT).await;
        let before = std::mem::replace(&mut received, memory.received_bytes());
        if received == before {
            return;
        }
    }
}

/// Waits until the client has stopped reading, or reads too slowly while others wait for memory.
async fn wait_until_stalled(memory: &ConnectionMemory) {
    let mut progress = connection_memory::ReadProgress::default();
    while tokio::time::timeout(connection_memory::READ_PROGRESS_INTERVAL, memory.closed())
        .await
        .is_err()
    {
        if memory.is_stalled(&mut progress) {
            return;
        }
    }
}

/// Waits until the connection's certificate is expired or revoked, or its CA has another owner.
async fn wait_for_invalid_certificate(
    tls: Option<Arc<ListenerTls>>,
    identity: Option<Arc<CertificateIdentity>>,
) -> String {
    let (Some(tls), Some(identity)) = (tls, identity) else {
        return std::future::pending().await;
    };
    let mut reloads = tls.reloads.subscribe();
    let mut owner_changes = tls.owner_changes.subscribe();
    // Check now, since a reload between the handshake and `subscribe` sends no notification.
    if let Err(invalid) = tls.tls.still_valid(&identity, SystemTime::now()) {
        return invalid.to_string();
    }
    loop {
        let remaining = identity
            .not_after
            .duration_since(SystemTime::now())
            .unwrap_or(Duration::ZERO);
        if remaining.is_zero() {
            return "it has expired".to_owned();
        }
        // Check at least once an hour: timers have a maximum length, and the clock may be changed.
        let deadline = Instant::now() + remaining.min(Duration::from_secs(3600));
        tokio::select! {
            () = tokio::time::sleep_until(deadline.into()) => {}
            changed = reloads.changed() => {
                if changed.is_err() {
                    return std::future::pending().await;
                }
                if let Err(invalid) = tls.tls.still_valid(&identity, SystemTime::now()) {
                    return invalid.to_string();
                }
            }
            // The sender exists as long as `tls`.
            Ok(()) = owner_changes.changed() => {
                if let Err(invalid) = tls.tls.still_owned(&identity, SystemTime::now()) {
                    return invalid.to_string();
                }
            }
        }
    }
}
