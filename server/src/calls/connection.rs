//! A client's connection: its tenant, its identity, and the account that pays for its calls.

use super::drain::{Drain, DrainReason};
use super::errors::background_failed;
use super::payer::Payer;
use crate::metrics::Metrics;
use crate::security::tenant_domain;
use crate::security::tls::ListenerTls;
use holdfast_api::grpc::status;
use holdfast_auth::{Caller, Denied, IssuingCa, User, token::OidcToken};
use holdfast_certs::CertificateIdentity;
use holdfast_connections::connection_memory::{ConnectionMemory, over_share, retry_after};
use holdfast_connections::large_responses::ResponseReservation;
use holdfast_connections::listen::{ConnectionPermit, Slot};
use holdfast_connections::scheduler::ConnectionTasks;
use holdfast_consensus::Failure;
use holdfast_login::oidc::IssuerRules;
use holdfast_login::{AuthenticatedBy, ConnectionIdentity, Identified, token_of};
use holdfast_node::Node;
use holdfast_node::admission::detached::start_when_granted;
use holdfast_node::admission::tenant_traffic::{OpenConnection, TenantTraffic};
use holdfast_node::audit::AuditPlanCache;
use holdfast_node::raft::errors;
use holdfast_node::raft::propose::ProposeError;
use holdfast_node::raft::worker::Worker;
use holdfast_proto::{Rpc, etcdserverpb as pb};
use holdfast_runtime::shares::{Account, AccountClass, Charge, OverRate, Resource};
use holdfast_runtime::traces::{Phase, Timeline, during, enter};
use holdfast_state::{Refusal, Tenant, TenantRecord};
use parking_lot::Mutex;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use tonic::{Code, Status};

/// How long a call waits for memory. Other accounts may never release what it needs.
const MEMORY_TIMEOUT: Duration = Duration::from_secs(60);

/// A client's connection with its identity and tenant, which are fixed when it is accepted.
pub(crate) struct Connection {
    pub(crate) worker: Arc<Worker>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) tenant: Arc<Tenant>,
    /// The counters and limits that all clients of the tenant share.
    pub(crate) traffic: Arc<TenantTraffic>,
    /// Whether the client's certificate is of the tenant. Otherwise the client counts for the
    /// tenant once a token has authenticated it.
    pub(crate) is_of_tenant: bool,
    /// Counts the connection against the tenant's limit; `None` until the client is known to belong
    /// to the tenant.
    pub(crate) open: Mutex<Option<OpenConnection>>,
    /// The tenant's name. The connection ends when it changes.
    pub(crate) tenant_name: Arc<str>,
    pub(crate) identity: ConnectionIdentity,
    /// The client's certificate.
    pub(crate) certificate: Option<Arc<CertificateIdentity>>,
    /// The CA by which the certificate belongs to the tenant.
    pub(crate) ca: Option<IssuingCa>,
    /// The [`Tenant::ca_generation`] that was last found to accept the certificate.
    pub(crate) accepted_in_generation: AtomicU64,
    /// The TLS settings of the listeners, also for a connection without TLS.
    pub(crate) tls: Option<Arc<ListenerTls>>,
    pub(crate) audit_plans: Mutex<AuditPlanCache>,
    pub(crate) client_address: Option<SocketAddr>,
    /// Memory accounting of the connection.
    pub(crate) memory: Arc<ConnectionMemory>,
    pub(crate) tasks: ConnectionTasks,
    pub(crate) drain: Drain,
    pub(crate) payer: Mutex<Arc<Payer>>,
    /// Weak, because the slot is free when the socket closes, even if a call still runs.
    pub(crate) permit: Weak<Mutex<ConnectionPermit>>,
    /// Held by a connection that has omitted its certificate, until it counts for a user.
    pub(crate) login_slot: Mutex<Option<Slot>>,
}

impl Connection {
    pub(crate) fn node(&self) -> &Node {
        &self.worker.node
    }

    /// Begins to drain the connection, so that its client connects again, possibly to another
    /// member.
    pub(crate) fn begin_drain(&self, reason: DrainReason) {
        self.drain.begin(reason, &self.metrics.connections);
    }

    /// Fails once the tenant has removed the CA of the client's certificate. The connection is
    /// closed only later, and the holder of a stolen CA must not act meanwhile.
    pub(crate) fn check_ca(&self) -> Result<(), Status> {
        let generation = self.tenant.ca_generation();
        if self.accepted_in_generation.load(Ordering::Relaxed) != generation {
            if let Some(record) = self.node().state.tenants.registry().get(self.tenant.id) {
                self.check_ca_in(record)?;
            }
            self.accepted_in_generation
                .store(generation, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Like [`Self::check_ca`], for this record of the tenant. The code is that of a closed
    /// connection, because a call that was under way may have had its effect.
    pub(crate) fn check_ca_in(&self, record: &TenantRecord) -> Result<(), Status> {
        let is_accepted = self.ca.is_none_or(|ca| record.accepts(ca));
        is_accepted.then_some(()).ok_or_else(|| {
            Status::unavailable("etcdserver: the tenant has removed the client certificate's CA")
        })
    }

    /// Whether a request is for the host name of another tenant (`--tenant-domain`).
    pub(crate) fn is_misdirected(
        &self,
        authority: impl FnOnce() -> Option<http::uri::Authority>,
        headers: &http::HeaderMap,
    ) -> bool {
        let domain = self.node().config.tenant_domain.as_ref();
        domain.is_some_and(|domain| {
            let uri = authority().map(http::Uri::from).unwrap_or_default();
            tenant_domain::is_misdirected(&uri, headers, domain, &self.tenant_name, self.tenant.uid)
        })
    }

    /// A response header with the tenant's current revision.
    pub(crate) fn header(&self) -> pb::ResponseHeader {
        self.header_at(self.tenant.revision())
    }

    pub(crate) fn header_at(&self, revision: i64) -> pb::ResponseHeader {
        let node = self.node();
        pb::ResponseHeader {
            cluster_id: node.identity.cluster,
            member_id: node.identity.member,
            revision,
            raft_term: node.raft.status.term(),
            leader_id: node.raft.status.leader(),
        }
    }

    /// Authenticates a request by its headers.
    ///
    /// # Errors
    /// See [`ConnectionIdentity::identify`].
    pub(crate) fn identify(&self, headers: &http::HeaderMap) -> Result<Arc<Identified>, Denied> {
        let auth = self.tenant.auth();
        self.identity
            .identify(&auth, &self.tenant, &self.node().security.tokens, headers)
    }

    /// See [`ConnectionIdentity::explain`].
    pub(crate) fn explain(&self, headers: &http::HeaderMap) -> Option<String> {
        let tokens = &self.node().security.tokens;
        self.identity
            .explain(&self.tenant.auth(), &self.tenant, tokens, headers)
    }

    pub(crate) fn issuer_rules(&self) -> IssuerRules<'_> {
        let node = self.node();
        IssuerRules::new(&node.config, &node.state.tenants, &self.tenant)
    }

    /// Fetches the OpenID Connect key that a token names; `None` if no fetch can make the token
    /// valid.
    pub(crate) async fn look_up_key(
        &self,
        headers: &http::HeaderMap,
    ) -> Option<Result<(), Status>> {
        let (text, auth) = (token_of(headers).ok()??, self.tenant.auth().clone());
        // A parsed token can take many times its length, so a waiting call does not keep it.
        let read = || OidcToken::read(text, &auth);
        let (name, issuer) = read().map(|token| (token.issuer_name, token.issuer))?;
        if issuer.keys.is_some() || self.identity.selection.check(issuer).is_err() {
            return None;
        }
        let oidc = &self.node().security.tokens.oidc;
        let found = oidc
            .look_up(self.tenant.id, &issuer.url, |keys| {
                read().is_some_and(|token| token.needs_other_key(keys))
            })
            .await;
        Some(found.map_err(|error| {
            Status::unavailable(format!(
                "etcdserver: cannot fetch the keys of issuer {name}: {error}"
            ))
        }))
    }

    pub(crate) fn is_outdated(&self, headers: &http::HeaderMap) -> bool {
        let tokens = &self.node().security.tokens;
        self.identity
            .is_outdated(&self.tenant.auth(), &self.tenant, tokens, headers)
    }

    /// Waits until a read of local state is linearizable.
    pub(crate) async fn linearizable(&self) -> Result<(), Status> {
        if self.node().raft.status.leader() == 0 {
            // Boxed, because few calls get here.
            return Box::pin(self.linearizable_unless_drained()).await;
        }
        let readable = self.worker.linearizable(&self.tenant).await;
        readable.map_err(|error| self.propose_error_status(error))
    }

    /// Like [`Self::linearizable`], but fails when the connection is drained for lack of a leader.
    /// Clients retry a read on their next connection. They retry no write, so writes keep waiting.
    async fn linearizable_unless_drained(&self) -> Result<(), Status> {
        tokio::select! {
            readable = self.worker.linearizable(&self.tenant) => {
                readable.map_err(|error| self.propose_error_status(error))
            }
            _ = self.drain.wait_for(DrainReason::NoLeader) => Err(status::failed(Failure::NoLeader)),
        }
    }

    /// Counts an RPC that has ended, and with `is_of_tenant` also for the tenant.
    pub(crate) fn count_handled(&self, rpc: Rpc, code: Code, took: Duration, is_of_tenant: bool) {
        self.metrics.calls.count_handled(rpc, code, took);
        if is_of_tenant {
            self.traffic.count_request(code);
        }
    }

    /// Counts the connection of a client that a token has authenticated.
    ///
    /// # Errors
    /// The tenant has too many connections.
    pub(crate) fn count_for_tenant(&self) -> Result<(), Status> {
        let mut open = self.open.lock();
        if open.is_none() {
            let counted = self.traffic.connect(&self.tenant);
            *open = Some(counted.map_err(|_| status::refused(&Refusal::TooManyRequests))?);
        }
        Ok(())
    }

    /// The connection's permit, while it counts for its address.
    fn permit_of_source(&self) -> Option<Arc<Mutex<ConnectionPermit>>> {
        let permit = self.permit.upgrade()?;
        let counts = permit.lock().counts_for_source() || self.login_slot.lock().is_some();
        counts.then_some(permit)
    }

    /// Counts the connection for its user, if it has one, instead of its address. Many clients may
    /// share an address. Count it for the tenant first, so that it cannot evade both limits.
    ///
    /// # Errors
    /// The user has used up its share of connections. This one still counts for its address.
    pub(crate) fn leave_source(&self) -> Result<(), Status> {
        let Some(permit) = self.permit_of_source() else {
            return Ok(());
        };
        let payer = self.payer.lock();
        if payer.account.class() == AccountClass::User {
            let charge = payer.account.try_take(Resource::Connections, 1);
            *payer.connection.lock() = Some(charge.map_err(over_share)?);
            permit.lock().leave_source();
            *self.login_slot.lock() = None;
        }
        Ok(())
    }

    /// Like [`Self::leave_source`], after a correct password. An HTTP client may keep the
    /// connection of its login, and use the token only on other connections.
    pub(crate) fn move_to_user(&self, user: &User) {
        if self.permit_of_source().is_none() {
            return;
        }
        let caller = Caller::User {
            id: user.id,
            token: None,
        };
        let accounts = &self.node().admission.accounts;
        let account = accounts.of_user(&self.tenant, user.name.clone(), &caller);
        let changed = self.change_payer(&mut self.payer.lock(), None, account);
        // Beyond a limit the login succeeds, and the connection still counts for its address.
        let _ = changed
            .and_then(|()| self.count_for_tenant())
            .and_then(|()| self.leave_source());
    }

    /// Converts a proposal error to the status that the client gets.
    pub(crate) fn propose_error_status(&self, error: ProposeError) -> Status {
        errors::propose_error_status(self.node(), error)
    }

    /// The payer for a call of `identity`. If that is a user, the connection is charged to this
    /// user from now on.
    ///
    /// # Errors
    /// The connection, or the memory that it holds, would exceed that user's share.
    pub(crate) fn payer_for(&self, identity: &Arc<Identified>) -> Result<Arc<Payer>, Status> {
        let mut payer = self.payer.lock();
        if payer
            .identity
            .as_ref()
            .is_some_and(|last| Arc::ptr_eq(last, identity))
        {
            return Ok(payer.clone());
        }
        let is_user = matches!(identity.caller.principal(), Caller::User { .. })
            || identity.authenticated_by == AuthenticatedBy::External;
        let Some(name) = identity.name.as_ref().filter(|_| is_user) else {
            return Ok(payer.clone());
        };
        let accounts = &self.node().admission.accounts;
        let account = accounts.of_user(&self.tenant, name.clone(), &identity.caller);
        self.change_payer(&mut payer, Some(identity.clone()), account)?;
        Ok(payer.clone())
    }

    /// Moves all charges of the connection to `account`. After an error, none has moved.
    fn change_payer(
        &self,
        payer: &mut Arc<Payer>,
        identity: Option<Arc<Identified>>,
        account: Arc<Account>,
    ) -> Result<(), Status> {
        if !Arc::ptr_eq(&account, &payer.account) {
            let move_connection = || {
                if let Some(charge) = &mut *payer.connection.lock() {
                    // Released first, so that the connection does not compete with itself.
                    charge.set(0);
                    let moved = account.try_take(Resource::Connections, 1);
                    *charge = moved.inspect_err(|_| charge.set(1))?;
                }
                Ok(())
            };
            self.memory
                .move_to(&account, move_connection)
                .map_err(over_share)?;
            self.tasks.move_to(&account);
        }
        let connection = payer.connection.lock().take().into();
        *payer = Arc::new(Payer {
            identity,
            account,
            connection,
        });
        Ok(())
    }

    /// Checks the limits of units per second of an account and its tenant.
    pub(crate) fn check_units(&self, account: &Account) -> Result<(), Status> {
        let Err(OverRate {
            is_of_tenant,
            limit,
            wait,
        }) = account.check_rate()
        else {
            return Ok(());
        };
        let subject = match is_of_tenant {
            true => format!("tenant {}", self.tenant_name),
            false => account.to_string(),
        };
        let reason = format!("{subject} exceeds its limit of {limit} request units per second");
        Err(retry_after(wait, &reason))
    }

    /// Runs long work on a blocking thread, once the account's share of `threads` permits it.
    pub(crate) async fn run_blocking<T: Send + 'static>(
        &self,
        threads: Resource,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Status> {
        let (sender, result) = tokio::sync::oneshot::channel();
        // The receiver is gone if the call was cancelled.
        let work = Box::new(move || drop(sender.send(work())));
        self.run_boxed(threads, work).await?;
        result.await.map_err(|_| background_failed())
    }

    /// Not generic, because tokio compiles much code for each type of task.
    async fn run_boxed(
        &self,
        threads: Resource,
        work: Box<dyn FnOnce() + Send>,
    ) -> Result<(), Status> {
        enter(Phase::Queue, Instant::now());
        let timeline = Timeline::current().unwrap_or_else(|| Timeline::start(false));
        let work = || {
            timeline.sync_scope(|| {
                enter(Phase::Other, Instant::now());
                work()
            })
        };
        // A cancelled call does not stop the work, so the work owns the charge.
        let start = move |thread: Charge| {
            tokio::task::spawn_blocking(move || {
                let _thread = thread;
                work()
            })
        };
        let started = start_when_granted(&self.memory.account(), threads, start).await;
        let done = started.ok_or_else(background_failed)?.await;
        done.map_err(|_| background_failed())
    }

    /// Whether this member may not have applied a recent grant yet. Then it must catch up with the
    /// leader before it denies a request.
    pub(crate) fn may_lag(&self) -> bool {
        !self.node().raft.status.leads_alone() && !self.node().is_learner()
    }

    /// Waits until this member has applied everything that was committed before this call.
    ///
    /// # Errors
    /// The wait exceeded the request timeout, and the RPC cannot be served from local state.
    pub(crate) async fn catch_up(&self, rpc: Rpc) -> Result<(), Status> {
        if self.node().raft.status.leader() == 0
            && matches!(rpc, Rpc::Status | Rpc::Range | Rpc::Snapshot | Rpc::HashKv)
        {
            return Ok(());
        }
        self.linearizable().await
    }

    /// Reserves memory for a response, and waits for it at most [`MEMORY_TIMEOUT`].
    pub(crate) async fn reserve_response_memory(
        &self,
        resource: Resource,
        bytes: u64,
    ) -> Result<ResponseReservation, Status> {
        let reservation =
            self.node()
                .admission
                .large_responses
                .reserve(resource, bytes, &self.memory);
        // Boxed, because few calls get here.
        let reservation = Box::pin(tokio::time::timeout(MEMORY_TIMEOUT, reservation));
        let reservation = during(Phase::Queue, reservation).await;
        reservation.map_err(|_| over_share(self.memory.account().refuse(resource)))
    }
}
