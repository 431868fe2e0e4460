//! One call: authentication, authorization, audit log and metrics.
//!
//! Every unary call follows these steps, of which the dispatcher runs all but the third:
//!
//! 1. [`Call::begin`] authenticates the caller, and starts the audit record. It never fails: errors
//!    are kept for the next step, so that they are audited, too.
//! 2. [`Call::run`] checks that this member may serve the call, and awaits the handler.
//! 3. The handler calls [`Call::authorize`] before it reads or proposes anything.
//! 4. `run` records the result in the audit log and the metrics.
//!
//! A handler that names the object of its audit record is no `async fn`: it does so before it
//! returns its future, so that a call which step 2 refuses has the object, too.
//!
//! Streams begin with [`Call::begin_stream`], and their handlers call [`Call::open`].

mod execution;

use super::audit::CallAudit;
use super::connection::Connection;
use super::index_load::{load_index, pin_index};
use super::payer::Payer;
use super::report::Reporter;
use super::request_kind::{is_served_in_quarantine, request_kind};
use super::stream::{StreamGuard, StreamSlot};
use super::tasks::boxed;
use holdfast_api::grpc::status;
use holdfast_auth::{
    AuthState, Authorized, Caller, Denied, KeyRange, Policy, RequiredAccess, Verb,
};
use holdfast_connections::connection_memory::over_share;
use holdfast_consensus::Failure;
use holdfast_login::{AuthenticatedBy, Identified, token_of};
use holdfast_node::audit::AuditEntry;
use holdfast_proto::rpc::{Kind, ServedBy, Streaming};
use holdfast_proto::{MIGRATION_HEADER, Rpc};
use holdfast_runtime::shares::{Account, Charge, Resource, units};
use holdfast_runtime::traces::{Phase, TraceContext, during, enter};
use holdfast_state::{IndexPin, RequestKind, ServingState};
use prost::Message;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;
use tonic::metadata::MetadataMap;
use tonic::{Code, Request, Status};

/// The header of clients that want an error instead of a wait when there is no leader.
static HAS_LEADER: http::HeaderName = http::HeaderName::from_static("hasleader");

/// A call in progress.
pub(crate) struct Call<'a> {
    pub(super) connection: &'a Arc<Connection>,
    pub(super) rpc: Rpc,
    metadata: MetadataMap,
    started_at: Instant,
    identity: Result<Arc<Identified>, Denied>,
    /// Why `identity` is an error, if the client may know.
    reason: Option<String>,
    /// Replaces `identity` if authentication was enabled since: see [`Call::identify_again`].
    late_identity: OnceLock<Arc<Identified>>,
    payer: Arc<Payer>,
    /// The charge for a stream.
    stream_charge: Option<Arc<Charge>>,
    /// Why the call cannot be served: its account is at a limit, or this member could not catch up
    /// to check the caller.
    early_error: Option<Status>,
    /// Whether the caller's token was valid until its user or the membership changed.
    is_token_outdated: bool,
    has_token: bool,
    /// Whether the request is a transaction without writes.
    is_read_only: AtomicBool,
    wants_leader: bool,
    /// See [`MIGRATION_HEADER`].
    is_migration: bool,
    /// Whether learners serve the call, too.
    is_local_read: AtomicBool,
    index_pin: Option<IndexPin<'a>>,
    /// [`holdfast_state::Quarantine::changes`] at the start of the call.
    quarantine_changes: u64,
    entry: AuditEntry,
    /// `None` unless the call is traced.
    trace: Option<TraceContext>,
}

impl<'a> Call<'a> {
    /// Starts a unary call.
    pub(crate) async fn begin<M: Message>(
        connection: &'a Arc<Connection>,
        rpc: Rpc,
        request: Request<M>,
    ) -> (Call<'a>, M) {
        let (metadata, _, wire) = request.into_parts();
        let mut call = Call::new(connection, rpc, metadata).await;
        call.trace = Reporter::new(connection).sample(&call.metadata);
        let metrics = &connection.metrics.calls;
        metrics.count_started(rpc);
        metrics.count_received(rpc, 1);
        call.entry.set_request_bytes(|| wire.encoded_len());
        (call, wire)
    }

    /// Starts a streaming call. A [`crate::calls::stream::StreamGuard`] counts its end.
    pub(crate) async fn begin_stream<M>(
        connection: &'a Arc<Connection>,
        rpc: Rpc,
        request: Request<M>,
    ) -> (Call<'a>, M) {
        let (metadata, _, input) = request.into_parts();
        let mut call = Call::new(connection, rpc, metadata).await;
        let resource = match rpc {
            Rpc::LeaseKeepAlive => Resource::KeepAliveStreams,
            _ => Resource::Streams,
        };
        match call.account().try_take(resource, 1) {
            Ok(charge) => call.stream_charge = Some(Arc::new(charge)),
            Err(over) => call.early_error = Some(over_share(over)),
        }
        connection.metrics.calls.count_started(rpc);
        (call, input)
    }

    /// Authenticates the caller of an RPC. For the cluster's status, a valid certificate suffices
    /// even without a user.
    fn identify_for(
        connection: &Connection,
        rpc: Rpc,
        metadata: &MetadataMap,
    ) -> Result<Arc<Identified>, Denied> {
        let identity = connection.identify(metadata.as_ref());
        if matches!(identity, Err(Denied::NotPermitted))
            && rpc.row().kind == Kind::ClusterStatus
            && let Some(holder) = connection.identity.without_user(metadata.as_ref())
        {
            return Ok(holder);
        }
        identity
    }

    /// Authenticates the caller.
    async fn new(connection: &'a Arc<Connection>, rpc: Rpc, metadata: MetadataMap) -> Call<'a> {
        let started_at = Instant::now();
        enter(Phase::Other, started_at);
        let is_public = rpc.row().policy == Policy::Public;
        let (mut early_error, quarantine_changes) = (None, connection.tenant.quarantine.changes());
        // After a start, wait until the tenant is loaded. Keep-alives do not wait: the leader
        // executes them, and its leases expire meanwhile.
        if rpc != Rpc::LeaseKeepAlive && connection.node().state.is_starting(&connection.tenant) {
            let started = connection
                .node()
                .wait_until_applied(&connection.tenant)
                .await;
            early_error = started
                .err()
                .map(|error| connection.propose_error_status(error));
        }
        let mut identity = Call::identify_for(connection, rpc, &metadata);
        let may_be_outdated = matches!(
            identity,
            Err(Denied::InvalidToken
                | Denied::NotPermitted
                | Denied::NeedsCertificate
                | Denied::Revoked)
        );
        if may_be_outdated && early_error.is_none() && !is_public && connection.may_lag() {
            // Another member may have just created the user, changed the password, or enabled
            // authentication.
            early_error = connection.catch_up(rpc).await.err();
            if early_error.is_none() && connection.node().raft.status.leader() != 0 {
                boxed(connection.node().learn_extended_tokens()).await;
            }
            identity = Call::identify_for(connection, rpc, &metadata);
        }
        // An OpenID Connect token may be signed by a key that this member has not fetched yet.
        if matches!(identity, Err(Denied::InvalidToken))
            && early_error.is_none()
            && !is_public
            && let Some(found) = boxed(connection.look_up_key(metadata.as_ref())).await
        {
            early_error = found.err();
            identity = Call::identify_for(connection, rpc, &metadata);
        }
        let is_token_outdated = matches!(identity, Err(Denied::InvalidToken))
            && connection.is_outdated(metadata.as_ref());
        if let Err(denied) = &identity
            && !is_public
        {
            connection.metrics.calls.count_denied(*denied);
        }
        let entry = CallAudit::new(connection).audit_entry(rpc, identity.as_ref().ok());
        // Charge the caller's account, or else the account that already pays for the connection.
        let payer = identity
            .as_ref()
            .ok()
            .map(|identity| connection.payer_for(identity));
        let payer = payer.and_then(|payer| payer.map_err(|status| early_error = Some(status)).ok());
        let payer = payer.unwrap_or_else(|| connection.payer.lock().clone());
        payer.account.count_request();
        Call {
            payer,
            stream_charge: None,
            connection,
            rpc,
            started_at,
            reason: identity
                .as_ref()
                .err()
                .and_then(|_| connection.explain(metadata.as_ref())),
            identity,
            late_identity: OnceLock::new(),
            has_token: token_of(metadata.as_ref()) != Ok(None),
            is_read_only: AtomicBool::new(false),
            early_error,
            is_token_outdated,
            wants_leader: metadata
                .as_ref()
                .get(&HAS_LEADER)
                .is_some_and(|value| value == "true"),
            is_migration: !connection
                .tenant
                .serving
                .permits(RequestKind::LinearizableRead)
                && metadata.contains_key(MIGRATION_HEADER),
            is_local_read: AtomicBool::new(rpc.row().served_by == ServedBy::AnyMember),
            index_pin: pin_index(connection, rpc),
            quarantine_changes,
            entry,
            trace: None,
            metadata,
        }
    }

    /// The account that is charged for the call.
    pub(crate) fn account(&self) -> &Arc<Account> {
        &self.payer.account
    }

    /// The call's audit record.
    pub(crate) fn audit(&self) -> &AuditEntry {
        &self.entry
    }

    /// Whether the client wants its streams cancelled when there is no leader.
    pub(crate) fn wants_leader(&self) -> bool {
        self.wants_leader
    }

    /// Marks the call as a read of this member's local state, which learners serve, too.
    pub(crate) fn mark_local_read(&self) {
        self.is_local_read.store(true, Ordering::Relaxed);
    }

    fn is_local_read(&self) -> bool {
        self.is_local_read.load(Ordering::Relaxed)
    }

    /// The headers of the request.
    pub(crate) fn metadata(&self) -> &MetadataMap {
        &self.metadata
    }

    /// The caller.
    ///
    /// # Errors
    /// The caller is not authenticated.
    pub(crate) fn identity(&self) -> Result<&Arc<Identified>, Status> {
        let identity = self.late_identity.get().map_or(self.identity.as_ref(), Ok);
        identity
            .map_err(|denied| status::with_reason(status::denied(*denied), self.reason.as_deref()))
    }

    /// Checks that a client's token is not outdated. Clients log in for each stream that they open.
    /// Just then the user's roles may change, or the member that issued the token may be removed.
    /// UNAVAILABLE is the only code after which clients log in and open the stream again.
    ///
    /// # Errors
    /// The client must log in again.
    pub(crate) fn check_login(&self) -> Result<(), Status> {
        if self.is_token_outdated {
            // Java's client logs in again when the message starts with these words.
            let text = "etcdserver: invalid auth token: log in again";
            return Err(Status::unavailable(text));
        }
        Ok(())
    }

    /// Checks that precede the handling of every call.
    async fn check(&self) -> Result<(), Status> {
        self.check_member().await?;
        let serving = &self.connection.tenant.serving;
        let needs_user = self.identity.is_err() || self.rpc == Rpc::Authenticate;
        if needs_user && serving.is(ServingState::AwaitingRollback) {
            // The rollback brings the caller's user back, so the client must retry.
            self.check_served(RequestKind::Read)?;
        }
        // Public RPCs neither reveal nor change data, so an expired token is no reason to reject
        // them. But a revoked certificate must not try passwords.
        if self.rpc.row().policy != Policy::Public || matches!(self.identity, Err(Denied::Revoked))
        {
            self.identity()?;
        }
        Ok(())
    }

    /// Whether this member may serve the call.
    async fn check_member(&self) -> Result<(), Status> {
        self.check_served(RequestKind::Connect)?;
        self.check_quarantine()?;
        self.connection.check_ca()?;
        if let Some(status) = &self.early_error {
            return Err(status.clone());
        }
        let node = self.connection.node();
        self.check_served(RequestKind::Call)?;
        self.spend_units()?;
        self.check_served(request_kind(self.rpc))?;
        self.check_traffic()?;
        if node.is_revoked() && self.rpc != Rpc::Status {
            return Err(status::revoked());
        }
        if !self.is_local_read() && node.is_learner() {
            // A removed member is about to stop, so send clients to another one.
            let members = node.state.tenants.members();
            return Err(if members.is_removed(node.identity.member) {
                status::failed(Failure::Stopped)
            } else {
                status::not_for_learners()
            });
        }
        if self.wants_leader && !during(Phase::Quorum, node.has_leader_soon()).await {
            return Err(status::failed(Failure::NoLeader));
        }
        if self.index_pin.is_some()
            && !self.connection.tenant.index.is_loaded()
            && self.counts_for_tenant()
        {
            during(Phase::Store, boxed(load_index(self.connection))).await?;
        }
        Ok(())
    }

    /// Fails if the tenant was in quarantine at any time of the call, which may have seen wrong
    /// state.
    fn check_quarantine(&self) -> Result<(), Status> {
        let tenant = &self.connection.tenant;
        match tenant.quarantine.check_since(self.quarantine_changes) {
            Err(_) if is_served_in_quarantine(tenant, self.rpc) => Ok(()),
            checked => checked.map_err(|refusal| status::refused(&refusal)),
        }
    }

    /// Checks that the tenant's serving state permits `kind`. The migration tool may also read a
    /// source that is fenced, and a target that is importing.
    pub(crate) fn check_served(&self, kind: RequestKind) -> Result<(), Status> {
        let kind = match kind {
            RequestKind::Watch if self.is_migration => RequestKind::Read,
            RequestKind::LinearizableRead if self.is_migration => RequestKind::Call,
            kind => kind,
        };
        let served = self.connection.tenant.serving.check(kind);
        served.map_err(|refusal| status::refused(&refusal))
    }

    /// Charges the account for the call, or refuses the call if the account exceeds its rate.
    /// Keep-alives, logins and administration are exempt: leases must stay alive, and an
    /// administrator must be able to change the limit.
    fn spend_units(&self) -> Result<(), Status> {
        let is_exempt = || match self.rpc {
            Rpc::LeaseKeepAlive | Rpc::Authenticate => true,
            rpc if rpc.row().kind.is_free_for_administrators() => {
                self.identity.as_ref().is_ok_and(|identity| {
                    let auth = self.connection.tenant.auth();
                    let access = auth.access(&identity.caller);
                    access.is_ok_and(|access| access.is_admin() || access.is_platform_admin())
                })
            }
            _ => false,
        };
        match self.connection.check_units(self.account()) {
            Err(status) if !is_exempt() => return Err(status),
            _ => self.account().spend(units::REQUEST),
        }
        Ok(())
    }

    /// Whether the call counts for the limits of the tenant. An unauthenticated client that only
    /// knows the tenant's host name must not use them up.
    fn counts_for_tenant(&self) -> bool {
        let is_known =
            |identity: &Arc<Identified>| identity.authenticated_by != AuthenticatedBy::Nothing;
        self.connection.is_of_tenant || self.identity.as_ref().is_ok_and(is_known)
    }

    /// Checks the tenant's limits of streams and of requests per second.
    fn check_traffic(&self) -> Result<(), Status> {
        if !self.counts_for_tenant() {
            return Ok(());
        }
        if !self.connection.is_of_tenant {
            self.connection.count_for_tenant()?;
        }
        if self.has_token {
            self.connection.leave_source()?;
        }
        let (traffic, tenant) = (&self.connection.traffic, &self.connection.tenant);
        let streams = match self.rpc.row().streaming {
            Streaming::Unary => Ok(()),
            _ => traffic.check_streams(tenant),
        };
        streams
            .and_then(|()| traffic.check_rate(tenant))
            .map_err(|refusal| status::refused(&refusal))
    }

    /// Counts the stream of this call until the result is dropped.
    fn guard(&self) -> StreamGuard {
        let traffic = &self.connection.traffic;
        StreamGuard {
            open: self.counts_for_tenant().then(|| traffic.open_stream()),
            charge: self.stream_charge.clone(),
            connection: self.connection.clone(),
            rpc: self.rpc,
            started_at: Instant::now(),
            // If the stream is dropped early, the client has cancelled it.
            code: Code::Cancelled,
        }
    }

    /// Counts a unary call as a stream, because it may wait for a long time, as for a lock.
    ///
    /// # Errors
    /// Its account or its tenant has too many streams.
    pub(crate) fn take_stream_slot(&self) -> Result<StreamSlot, Status> {
        let (traffic, counts_for_tenant) = (&self.connection.traffic, self.counts_for_tenant());
        let open = counts_for_tenant.then(|| traffic.open_stream());
        if counts_for_tenant {
            let checked = traffic.check_streams(&self.connection.tenant);
            checked.map_err(|refusal| status::refused(&refusal))?;
        }
        let charge = self.account().try_take(Resource::Streams, 1);
        Ok(StreamSlot {
            charge: Some(Arc::new(charge.map_err(over_share)?)),
            _open: open,
        })
    }

    /// If a strict audit rule applies, waits until the audit log has accepted the begin record.
    async fn check_audit(&self) -> Result<(), Status> {
        if self.entry.is_strict() {
            let recorded = CallAudit::new(self.connection)
                .record_begin(&self.entry)
                .await;
            recorded.map_err(|()| status::audit_unavailable())?;
        }
        Ok(())
    }

    /// Authorizes a request as a whole. If a strict audit rule applies, this also waits until the
    /// audit log has accepted the begin record.
    ///
    /// # Errors
    /// The request is denied, or the audit log is unavailable.
    pub(crate) async fn authorize<T: RequiredAccess>(
        &self,
        request: T,
    ) -> Result<Authorized<T>, Status> {
        // Catch up before a denial, because another member may just have granted the permission. A
        // read of local state is authorized by local state.
        if !self.is_local_read() && self.connection.may_lag() && self.lacks_permission(&request) {
            self.connection.linearizable().await?;
        }
        let authorized = self.authorize_now(request)?;
        self.entry.mark_authorized(self.rpc);
        self.check_audit().await?;
        Ok(authorized)
    }

    /// Waits until an authorized read is linearizable.
    ///
    /// This member may learn only during the wait that authentication is enabled. The read is then
    /// authorized again, for the user that the certificate names. A client with a token is refused
    /// later, and logs in again.
    ///
    /// # Errors
    /// The wait failed, or that user may not make the request.
    pub(crate) async fn linearize<T: RequiredAccess>(
        &self,
        read: Authorized<T>,
    ) -> Result<Authorized<T>, Status> {
        self.connection.linearizable().await?;
        self.check_served(RequestKind::LinearizableRead)?;
        if *read.caller().principal() != Caller::Anonymous {
            return Ok(read);
        }
        let auth = self.connection.tenant.auth();
        let Some(identity) = self.identify_again(&auth)? else {
            return Ok(read);
        };
        self.authorize_with(&auth, &identity.caller, read.into_request())
    }

    /// Returns the user of the certificate, if authentication was enabled after the call began.
    /// The audit record stays valid: it has the certificate's name already.
    ///
    /// # Errors
    /// The certificate names no user.
    fn identify_again(&self, auth: &AuthState) -> Result<Option<&Arc<Identified>>, Status> {
        let (connection_identity, tenant) = (&self.connection.identity, &self.connection.tenant);
        let is_unchecked = |identity| Arc::ptr_eq(identity, connection_identity.unchecked());
        if !auth.is_enabled()
            || self.has_token
            || !self.identity.as_ref().is_ok_and(is_unchecked)
            || self.rpc.row().policy == Policy::Public
        {
            return Ok(None);
        }
        let tokens = &self.connection.node().security.tokens;
        let identity = connection_identity.identify(auth, tenant, tokens, &http::HeaderMap::new());
        let identity = identity.map_err(|denied| self.deny(denied))?;
        Ok(Some(self.late_identity.get_or_init(|| identity)))
    }

    /// Authorizes a request against `auth`. A denial says which permission the caller lacks.
    fn authorize_with<T: RequiredAccess>(
        &self,
        auth: &AuthState,
        caller: &Caller,
        request: T,
    ) -> Result<Authorized<T>, Status> {
        let policy = self.rpc.row().policy;
        auth.authorize_or(caller, policy, request, |denied, request| {
            let reason = || {
                let missing = auth.access(caller).ok()?.missing(policy, request)?;
                Some(format!(
                    "user {} {missing}",
                    self.identity().ok()?.name.as_ref()?
                ))
            };
            status::with_reason(self.deny(denied), reason().as_deref())
        })
    }

    /// Counts a denial, and returns its error.
    fn deny(&self, denied: Denied) -> Status {
        self.connection.metrics.calls.count_denied(denied);
        status::denied(denied)
    }

    /// Refuses callers whom the RPC's policy excludes, before anything else in the request is
    /// checked: they should learn nothing from the errors.
    ///
    /// # Errors
    /// The refusal.
    pub(crate) async fn check_policy(&self) -> Result<(), Status> {
        struct Nothing;
        impl RequiredAccess for Nothing {
            fn required_access(&self, _: &mut dyn FnMut(Verb, &KeyRange)) {}
        }
        if self.connection.may_lag() && self.lacks_permission(&Nothing) {
            self.connection.linearizable().await?;
        }
        let identity = self.identity()?;
        let auth = self.connection.tenant.auth();
        let identity = self.identify_again(&auth)?.unwrap_or(identity);
        identity.check(&auth).map_err(status::denied)?;
        self.authorize_with(&auth, &identity.caller, Nothing)
            .map(drop)
    }

    /// Whether the caller is authenticated, but this member's state does not permit the request.
    fn lacks_permission(&self, request: &impl RequiredAccess) -> bool {
        let Ok(identity) = &self.identity else {
            return false;
        };
        let policy = self.rpc.row().policy;
        let auth = self.connection.tenant.auth();
        let access = auth.access(&identity.caller);
        access.and_then(|access| access.permits(policy, request)) == Err(Denied::NotPermitted)
    }

    /// Authorizes a request by this member's current state, without catching up.
    fn authorize_now<T: RequiredAccess>(&self, request: T) -> Result<Authorized<T>, Status> {
        let anonymous;
        let caller = match &self.identity {
            Ok(identity) => &identity.caller,
            Err(denied) if self.rpc.row().policy != Policy::Public => {
                return Err(status::denied(*denied));
            }
            Err(_) => {
                anonymous = Caller::Anonymous;
                &anonymous
            }
        };
        self.entry.set_required_access(&request);
        let auth = self.connection.tenant.auth();
        let caller = self
            .identify_again(&auth)?
            .map_or(caller, |identity| &identity.caller);
        // Authentication may have been switched off since the caller was identified.
        let checked = self
            .identity
            .as_ref()
            .map_or(Ok(()), |identity| identity.check(&auth));
        checked.map_err(|denied| self.deny(denied))?;
        self.authorize_with(&auth, caller, request)
    }

    /// Marks a transaction without writes, which has its own type in the metrics.
    pub(crate) fn mark_read_only(&self) {
        self.is_read_only.store(true, Ordering::Relaxed);
    }
}
