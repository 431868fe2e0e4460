//! Worker threads. Each has its own runtime and handles its connections from the handshake to the
//! end.

use super::draining::{self, AwayClients};
use super::protocols;
use super::router::{Router, Surfaces};
use crate::background::{auto_compaction, tasks};
use crate::calls::connection::Connection;
use crate::calls::drain::{Drain, DrainReason};
use crate::calls::payer::Payer;
use crate::gateway::Upgraded;
use crate::metrics::Metrics;
use crate::monitoring::probe::NodeProbe;
use crate::security::client_identity::ClientIdentity;
use crate::security::tenants::{self, TenantConnections};
use crate::security::tls::ListenerTls;
use holdfast_certs::CertificateIdentity;
use holdfast_connections::connection_memory::{self, ConnectionMemory};
use holdfast_connections::listen::{
    self, Incoming, PendingHandshakes, Permit, Purpose, Throttle, TlsMode,
};
use holdfast_connections::scheduler::{Scheduler, Tasks};
use holdfast_node::admission::accounts::blocking_threads;
use holdfast_node::admission::tenant_traffic::{OpenConnection, TenantTraffic};
use holdfast_node::raft::worker::Worker;
use holdfast_node::{Node, audit, request_timeout};
use holdfast_shares::Resource;
use holdfast_state::ServingState;
use holdfast_threads::lower_thread_priority;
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
    pub(crate) speaks_plaintext: bool,
    pub(crate) surfaces: Surfaces,
    /// The fixed user of all clients while the flag is true; otherwise clients authenticate.
    pub(crate) user: Option<(Arc<str>, watch::Receiver<bool>)>,
}

impl Listener {
    /// The permit, if a login frees it from the limit of its address. Listeners for metrics have
    /// fewer connections than one account's share, so their limit stays.
    fn movable(&self, permit: &Arc<Mutex<Permit>>) -> Weak<Mutex<Permit>> {
        match self.surfaces.purpose == Purpose::Clients {
            true => Arc::downgrade(permit),
            false => Weak::new(),
        }
    }

    /// Whether another member can serve its clients. Metrics and the root socket are of this one.
    fn is_drainable(&self) -> bool {
        self.surfaces.purpose == Purpose::Clients && self.user.is_none()
    }

    fn tls_mode(&self) -> TlsMode<'_> {
        match &self.tls {
            None => TlsMode::Plaintext,
            Some(listening) if self.speaks_plaintext => TlsMode::Either(&listening.tls),
            Some(listening) => TlsMode::Tls(&listening.tls),
        }
    }
}

/// State shared by all workers.
pub(crate) struct Shared {
    pub(crate) node: Arc<Node>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) probe: Arc<NodeProbe>,
    pub(crate) listeners: Vec<Listener>,
    pub(crate) handshakes: PendingHandshakes,
    pub(crate) tenants: Arc<TenantConnections>,
    pub(crate) away_clients: AwayClients,
    /// Rate limit for log lines about clients that are rejected after the handshake.
    pub(crate) refusals: Throttle,
}

/// Channel for new connections of a worker.
pub(crate) type Dealer = mpsc::UnboundedSender<Incoming>;

/// How long connections may take to finish at shutdown, which must take at most 1.5 s
/// (docs/internals/etcd-behaviour.md §6.1).
const DRAIN: Duration = Duration::from_millis(700);

/// Starts a worker thread. It ends at shutdown, when its connections are closed.
pub(crate) fn spawn_worker(
    index: usize,
    shared: Arc<Shared>,
) -> io::Result<(Dealer, JoinHandle<()>)> {
    let (dealer, incoming) = mpsc::unbounded_channel();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .max_blocking_threads(blocking_threads(shared.node.raft.mailboxes.workers()))
        .on_thread_start(lower_thread_priority)
        .thread_name(format!("hf-blocking-{index}"))
        .build()?;
    let thread = std::thread::Builder::new()
        .name(format!("hf-worker-{index}"))
        .spawn(move || {
            let scheduler = Arc::new(Scheduler::default());
            runtime.block_on(work(index, shared, &scheduler, incoming));
            // Long reads in progress must not delay shutdown.
            runtime.shutdown_background();
            scheduler.clear();
        })?;
    Ok((dealer, thread))
}

async fn work(
    index: usize,
    shared: Arc<Shared>,
    scheduler: &Arc<Scheduler>,
    mut incoming: mpsc::UnboundedReceiver<Incoming>,
) {
    let node = &shared.node;
    let worker = Arc::new(Worker::new(node.clone(), index));
    tokio::spawn(worker.mailbox.clone().serve(request_timeout(&node.config)));
    tokio::spawn(worker.clone().flush_commands());
    tokio::spawn(scheduler.clone().run());
    if index == 0 {
        tokio::spawn(tasks::leases(worker.clone()));
        tokio::spawn(auto_compaction::run(worker.clone()));
        tokio::spawn(tasks::rollbacks(worker.clone()));
        tokio::spawn(tasks::purge_tenants(worker.clone()));
        tokio::spawn(crate::grpc::correct_rotations(worker.clone()));
        tokio::spawn(crate::background::quota_alarms::clear_when_free(
            worker.node.clone(),
        ));
    }
    let mut shutdown = node.lifecycle.shutdown.subscribe();
    // Every connection holds a clone, so the channel closes with the last connection.
    let (alive, mut all_done) = mpsc::channel::<()>(1);
    loop {
        tokio::select! {
            arrival = incoming.recv() => match arrival {
                Some(arrival) => {
                    let tasks = scheduler.tasks(node.admission.accounts.of_client(None, None, arrival.peer));
                    let (shared, worker) = (shared.clone(), worker.clone());
                    let served = connection(shared, worker, tasks.clone(), arrival, alive.clone());
                    // So the end of the runtime cancels it.
                    tokio::spawn(tasks.spawn(served).fallible());
                }
                None => break,
            },
            _ = shutdown.wait_for(|stopping| *stopping) => break,
        }
    }
    drop(alive);
    if tokio::time::timeout(DRAIN / 2, all_done.recv())
        .await
        .is_err()
    {
        // Requests may still wait for other members. Fail them, and then close the remaining
        // connections.
        worker.mailbox.stop();
        let _ = tokio::time::timeout(DRAIN / 2, all_done.recv()).await;
    }
}

async fn connection(
    shared: Arc<Shared>,
    worker: Arc<Worker>,
    tasks: Tasks,
    arrival: Incoming,
    _alive: mpsc::Sender<()>,
) {
    let Some(listener) = shared.listeners.get(arrival.listener) else {
        return;
    };
    let address = arrival.peer;
    let handshaken = listen::establish(
        arrival,
        listener.tls_mode(),
        shared.node.config.tls_handshake_timeout,
        &shared.handshakes,
        &shared.metrics.connections,
    )
    .await;
    let Some((stream, identity, mut permit)) = handshaken else {
        return;
    };
    let identity = identity.map(Arc::new);
    let node = &shared.node;
    let (certificate, host) = (identity.as_deref(), stream.requested_host());
    let client = identify(&shared, &worker, listener, address, certificate, host);
    let Some(client) = client else {
        return;
    };
    // This precedes the choice of the account, because a tenant's users arrive last in a move.
    let away_grace = shared
        .away_clients
        .wait(node, &client.tenant, address)
        .await;
    let traffic = node.admission.traffic.of(client.tenant.id);
    let (payer, open) = match count(&shared, &client, address, &mut permit, &traffic) {
        Ok(counted) => counted,
        Err(excess) => {
            excess.log(&shared.refusals, address);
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
        metrics: shared.metrics.clone(),
        identity: client.authentication(node.identity.profile),
        certificate: identity,
        tls: shared.listeners.iter().find_map(|other| other.tls.clone()),
        plans: Mutex::default(),
        client_address: address,
        memory,
        tasks,
        drain: Drain::default(),
        payer: Mutex::new(payer),
        permit: listener.movable(&permit),
    });
    serve(&shared, listener, stream, &connection, client, away_grace).await;
}

/// Serves a connection until it ends, or must be closed. For `away_grace`, see [`AwayClients::wait`].
async fn serve(
    shared: &Shared,
    listener: &Listener,
    stream: listen::Stream,
    connection: &Arc<Connection>,
    client: ClientIdentity,
    away_grace: Duration,
) {
    let (node, memory) = (&shared.node, &connection.memory);
    let client_address = connection.client_address;
    if away_grace.is_zero()
        && let Some(reason) = DrainReason::of_tenant(&client.tenant)
    {
        // So `GOAWAY` is written together with `SETTINGS`, before grpc-go sends a call.
        connection.begin_drain(reason);
    }
    let router = Router {
        connection: connection.clone(),
        probe: shared.probe.clone(),
        surfaces: listener.surfaces,
        is_plaintext: !stream.is_tls(),
        upgraded: Upgraded::default(),
        v2_login: Arc::default(),
    };
    let ended = ended(listener.tls.clone(), connection.certificate.clone());
    let tenant_ended = tenant_ended(shared, client, connection, away_grace);
    tokio::select! {
        () = protocols::serve(node, stream, router, listener.is_drainable(), &shared.refusals) => {}
        () = draining::supervise(connection), if listener.is_drainable() => {}
        // Close without draining: no request may outlive the client's certificate.
        () = closed(listener) => {}
        reason = ended => tracing::info!(%reason, "closing a connection whose client certificate is no longer valid"),
        reason = tenant_ended => tracing::info!(reason, "closing a connection of a tenant"),
        () = stalled(memory) => {
            shared.metrics.connections.connection_refused("does_not_read");
            tracing::warn!(
                "remote-addr" = client_address.map(tracing::field::display),
                "closing a connection whose client does not read its responses"
            );
        }
        () = silent(memory, listener.surfaces.purpose, node.config.tls_handshake_timeout) => {
            shared.metrics.connections.connection_refused("silent");
            tracing::debug!(
                "remote-addr" = client_address.map(tracing::field::display),
                "closing an idle connection: the client sent no request"
            );
        }
    }
}

/// A limit of connections that is reached.
struct Excess {
    /// Whose connections they are.
    identity: String,
    reason: &'static str,
    /// What sets the limit.
    setting: &'static str,
}

impl Excess {
    fn log(&self, refusals: &Throttle, client_address: Option<SocketAddr>) {
        if let Some(held_back) = refusals.pass(Instant::now()) {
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

/// Counts a connection for its account and its tenant, or refuses it. Whoever only knows a tenant's
/// host name does not count for it, and so cannot use up its limit.
fn count(
    shared: &Shared,
    client: &ClientIdentity,
    address: Option<SocketAddr>,
    permit: &mut Permit,
    traffic: &Arc<TenantTraffic>,
) -> Result<(Arc<Payer>, Option<OpenConnection>), Excess> {
    let (node, metrics) = (&shared.node, &shared.metrics.connections);
    let account = client.account(node, address);
    let has_share = client.has_certificate() && permit.leave_source();
    let charge = has_share.then(|| account.try_take(Resource::Connections, 1));
    let charge = charge.transpose().map_err(|_| {
        let refusal = listen::Refusal::OfIdentity;
        refusal.count(metrics);
        Excess {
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
        metrics.connection_refused(reason);
        Excess {
            identity: format!("tenant {}", client.tenant_name),
            reason,
            setting: "the tenant's limit `connections`",
        }
    })?;
    Ok((payer, Some(open)))
}

/// Decides whose connection it is. If that is invalid, the connection must be closed; the refusal
/// is then counted, logged and in the audit log.
fn identify(
    shared: &Shared,
    worker: &Worker,
    listener: &Listener,
    client_address: Option<SocketAddr>,
    certificate: Option<&CertificateIdentity>,
    host: Option<&str>,
) -> Option<ClientIdentity> {
    let node = &shared.node;
    if let Some((user, _)) = &listener.user {
        return Some(ClientIdentity::fixed(node, user.clone()));
    }
    let reason = match ClientIdentity::find(node, certificate, host) {
        Ok(client) => return Some(client),
        Err(reason) => reason,
    };
    shared.metrics.connections.connection_refused("identity");
    // Without a certificate, anyone could fill the audit log with names of tenants.
    if let Some(certificate) = certificate {
        audit::client_refused(
            &node.security.auditor,
            &worker.audit,
            certificate,
            client_address,
            &reason,
        );
    }
    if let Some(held_back) = shared.refusals.pass(Instant::now()) {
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
async fn closed(listener: &Listener) {
    if let Some((_, is_open)) = &listener.user {
        // An error means that the node is shutting down.
        let _ = is_open.clone().wait_for(|is_open| !is_open).await;
    } else {
        std::future::pending().await
    }
}

/// Waits until the connection must end because its tenant has changed. Drains it if the tenant is
/// away.
async fn tenant_ended(
    shared: &Shared,
    client: ClientIdentity,
    connection: &Connection,
    away_grace: Duration,
) -> &'static str {
    let tenant = &client.tenant;
    let mut changes = shared.tenants.subscribe(tenant.id);
    // The first look finds a change since the tenant was found.
    changes.mark_changed();
    let mut was_frozen = tenant.serving.is(ServingState::Suspended);
    let mut was_quarantined = tenant.quarantine.is_active();
    let mut was_fenced = tenant.serving.is(ServingState::FencedForMigration);
    loop {
        if changes.changed().await.is_err() {
            return std::future::pending().await;
        }
        if let Some(reason) = tenants::end_of(&shared.node, &client, was_frozen) {
            return reason;
        }
        was_frozen = tenant.serving.is(ServingState::Suspended);
        // The streams of `default` must end, too, although it takes new connections.
        let is_new = !std::mem::replace(&mut was_quarantined, tenant.quarantine.is_active())
            && was_quarantined;
        if let Some(reason) =
            DrainReason::of_tenant(tenant).or(is_new.then_some(DrainReason::Quarantine))
        {
            if !away_grace.is_zero() {
                tokio::time::sleep(away_grace).await;
            }
            connection.begin_drain(reason);
            continue;
        }
        // Clients then resolve their endpoints again, which may lead to the target.
        let is_fenced = tenant.serving.is(ServingState::FencedForMigration);
        if is_fenced && !was_fenced {
            return "its tenant was fenced";
        }
        was_fenced = is_fenced;
    }
}

/// Every client sends at least this many bytes at once: the HTTP/2 preface has this length
/// (RFC 9113, section 3.4), and HTTP/1 requests are hardly shorter.
const GREETING_BYTES: u64 = 24;
/// Idle timeout of connections for metrics and health. Most scrapers send a request at least once a
/// minute.
const METRICS_IDLE: Duration = Duration::from_secs(120);

/// Waits until the client has sent too little for too long. HTTP/1 also has a timeout per request.
/// gRPC clients may be idle forever, because keepalive pings detect dead ones.
async fn silent(memory: &ConnectionMemory, purpose: Purpose, greeting: Duration) {
    tokio::time::sleep(greeting).await;
    let mut received = memory.all_received();
    if received < GREETING_BYTES {
        return;
    }
    if purpose == Purpose::Clients {
        return std::future::pending().await;
    }
    loop {
        tokio::time::sleep(METRICS_IDLE).await;
        let before = std::mem::replace(&mut received, memory.all_received());
        if received == before {
            return;
        }
    }
}

/// Waits until the client has stopped reading, or reads too slowly while others wait for memory.
async fn stalled(memory: &ConnectionMemory) {
    let mut look = connection_memory::ReadProgress::default();
    while tokio::time::timeout(connection_memory::READ_PROGRESS_INTERVAL, memory.closed())
        .await
        .is_err()
    {
        if memory.is_stalled(&mut look) {
            return;
        }
    }
}

/// Waits until the connection's certificate is expired or revoked, or its CA has another owner.
async fn ended(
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
        let left = identity
            .not_after
            .duration_since(SystemTime::now())
            .unwrap_or(Duration::ZERO);
        if left.is_zero() {
            return "it has expired".to_owned();
        }
        // Check at least once an hour: timers have a maximum length, and the clock may be changed.
        let deadline = Instant::now() + left.min(Duration::from_secs(3600));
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
