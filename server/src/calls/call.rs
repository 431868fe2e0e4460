//! One call: authentication, authorization, audit log and metrics.

use super::audit::CallAudit;
use super::connection::Connection;
use super::index_load::{load_index, pin_index};
use super::payer::Payer;
use super::report::{Ended, Reporter};
use super::request_kind::{
    is_administration, is_served_in_quarantine, request_kind, tells_how_the_cluster_is,
    waits_for_clients,
};
use super::stream::{HeldStream, StreamGuard};
use super::tasks::boxed;
use holdfast_auth::{
    AuthState, Authorized, Caller, Denied, KeyRange, Policy, RequiredAccess, Verb, policy,
};
use holdfast_connections::connection_memory::over_share;
use holdfast_consensus::Failure;
use holdfast_grpc_api::status;
use holdfast_login::{How, Identified, token_of};
use holdfast_node::audit::Entry;
use holdfast_proto::{MIGRATION_HEADER, Rpc, RpcKind};
use holdfast_shares::{Account, Charge, Resource, units};
use holdfast_state::{IndexPin, RequestKind, ServingState};
use holdfast_traces::{Phase, Timeline, TraceContext, during, enter};
use prost::Message;
use std::future::Future;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock, OnceLock};
use std::time::{Duration, Instant};
use tonic::metadata::MetadataMap;
use tonic::{Code, Request, Status};

/// The header of clients that want an error instead of a wait when there is no leader.
static HAS_LEADER: http::HeaderName = http::HeaderName::from_static("hasleader");

/// The policy of an RPC.
pub(crate) fn policy_of(rpc: Rpc) -> Option<Policy> {
    static TABLE: LazyLock<Vec<Option<Policy>>> =
        LazyLock::new(|| Rpc::ALL.iter().map(|rpc| policy(rpc.path())).collect());
    TABLE.get(rpc as usize).copied().flatten()
}

/// A call in progress.
pub(crate) struct Call<'a> {
    connection: &'a Arc<Connection>,
    rpc: Rpc,
    begun: Instant,
    who: Result<Arc<Identified>, Denied>,
    /// Why `who` is an error, if the client may know.
    reason: Option<String>,
    /// Replaces `who` if authentication was enabled since: see [`Call::identify_again`].
    certified: OnceLock<Arc<Identified>>,
    payer: Arc<Payer>,
    /// The charge for a stream.
    stream: Option<Arc<Charge>>,
    /// Why the call cannot be served: its account has no room for it, or this member could not check
    /// whether other members know the caller.
    failed: Option<Status>,
    /// Whether the caller's token was valid until its user or the membership changed.
    is_outdated: bool,
    has_token: bool,
    /// Whether the request is a transaction without writes.
    is_read_only: AtomicBool,
    wants_leader: bool,
    /// See [`MIGRATION_HEADER`].
    is_of_migration: bool,
    /// Whether learners serve the call, too.
    for_learners: bool,
    index_pin: Option<IndexPin<'a>>,
    /// [`holdfast_state::Quarantine::changes`] at the begin.
    quarantine_changes: u64,
    entry: Entry,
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
        let mut call = Call::new(connection, rpc, &metadata).await;
        call.trace = Reporter::new(connection).sample(&metadata);
        let metrics = &connection.metrics.calls;
        metrics.started(rpc);
        metrics.messages_received(rpc, 1);
        call.entry.request_bytes(|| wire.encoded_len());
        (call, wire)
    }

    /// Starts a streaming call. A [`crate::calls::stream::StreamGuard`] counts its end.
    pub(crate) async fn begin_stream(
        connection: &'a Arc<Connection>,
        rpc: Rpc,
        metadata: &MetadataMap,
    ) -> Call<'a> {
        let mut call = Call::new(connection, rpc, metadata).await;
        let resource = match rpc {
            Rpc::LeaseKeepAlive => Resource::KeepAliveStreams,
            _ => Resource::Streams,
        };
        match call.account().try_take(resource, 1) {
            Ok(charge) => call.stream = Some(Arc::new(charge)),
            Err(over) => call.failed = Some(over_share(over)),
        }
        connection.metrics.calls.started(rpc);
        call
    }

    /// Finds the caller of an RPC. Some RPCs are for every valid certificate.
    fn identify_for(
        connection: &Connection,
        rpc: Rpc,
        metadata: &MetadataMap,
    ) -> Result<Arc<Identified>, Denied> {
        let who = connection.identify(metadata.as_ref());
        if matches!(who, Err(Denied::NotPermitted))
            && tells_how_the_cluster_is(rpc)
            && let Some(holder) = connection.identity.without_user(metadata.as_ref())
        {
            return Ok(holder);
        }
        who
    }

    /// Authenticates the caller.
    async fn new(connection: &'a Arc<Connection>, rpc: Rpc, metadata: &MetadataMap) -> Call<'a> {
        let begun = Instant::now();
        enter(Phase::Other, begun);
        let is_public = policy_of(rpc) == Some(Policy::Public);
        let (mut failed, quarantine_changes) = (None, connection.tenant.quarantine.changes());
        // The leader decides about renewals, and its clock does not wait for this member.
        if rpc != Rpc::LeaseKeepAlive && connection.node().state.is_starting(&connection.tenant) {
            let started = connection.node().until_applied(&connection.tenant).await;
            failed = started.err().map(|error| connection.unanswered(error));
        }
        let mut who = Call::identify_for(connection, rpc, metadata);
        let may_be_outdated = matches!(
            who,
            Err(Denied::InvalidToken | Denied::NotPermitted | Denied::NeedsCertificate)
        );
        if may_be_outdated && failed.is_none() && !is_public && connection.may_lag() {
            // Another member may have just created the user, changed the password, or enabled
            // authentication.
            failed = connection.catch_up(rpc).await.err();
            who = Call::identify_for(connection, rpc, metadata);
        }
        if matches!(who, Err(Denied::InvalidToken))
            && failed.is_none()
            && !is_public
            && let Some(found) = boxed(connection.look_up_key(metadata.as_ref())).await
        {
            failed = found.err();
            who = Call::identify_for(connection, rpc, metadata);
        }
        let is_outdated =
            matches!(who, Err(Denied::InvalidToken)) && connection.is_outdated(metadata.as_ref());
        if let Err(denied) = &who
            && !is_public
        {
            connection.metrics.calls.denied(*denied);
        }
        let entry = CallAudit::new(connection).audit_entry(rpc, who.as_ref().ok());
        let payer = who.as_ref().ok().map(|who| connection.payer_for(who));
        let payer = payer.and_then(|payer| payer.map_err(|status| failed = Some(status)).ok());
        let payer = payer.unwrap_or_else(|| connection.payer.lock().clone());
        payer.account.count_request();
        Call {
            payer,
            stream: None,
            connection,
            rpc,
            begun,
            reason: who
                .as_ref()
                .err()
                .and_then(|_| connection.explain(metadata.as_ref())),
            who,
            certified: OnceLock::new(),
            has_token: token_of(metadata.as_ref()) != Ok(None),
            is_read_only: AtomicBool::new(false),
            failed,
            is_outdated,
            wants_leader: metadata
                .as_ref()
                .get(&HAS_LEADER)
                .is_some_and(|value| value == "true"),
            is_of_migration: !connection
                .tenant
                .serving
                .permits(RequestKind::LinearizableRead)
                && metadata.contains_key(MIGRATION_HEADER),
            for_learners: matches!(rpc, Rpc::Status | Rpc::Snapshot),
            index_pin: pin_index(connection, rpc),
            quarantine_changes,
            entry,
            trace: None,
        }
    }

    /// The account that is charged for the call.
    pub(crate) fn account(&self) -> &Arc<Account> {
        &self.payer.account
    }

    /// The call's audit record.
    pub(crate) fn entry(&self) -> &Entry {
        &self.entry
    }

    /// Whether the client wants its streams cancelled when there is no leader.
    pub(crate) fn wants_leader(&self) -> bool {
        self.wants_leader
    }

    /// Marks the call as a read of this member's local state, which learners serve, too.
    pub(crate) fn reads_locally(&mut self) {
        self.for_learners = true;
    }

    /// The caller.
    ///
    /// # Errors
    /// The caller is not authenticated.
    pub(crate) fn who(&self) -> Result<&Arc<Identified>, Status> {
        let who = self.certified.get().map_or(self.who.as_ref(), Ok);
        who.map_err(|denied| status::with_reason(status::denied(*denied), self.reason.as_deref()))
    }

    /// Checks that a client's token is not outdated. Clients log in for each stream that they open.
    /// Just then the user's roles may change, or the member that issued the token may be removed.
    /// UNAVAILABLE is the only code after which clients log in and open the stream again.
    ///
    /// # Errors
    /// The client must log in again.
    pub(crate) fn check_login(&self) -> Result<(), Status> {
        if self.is_outdated {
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
        let needs_user = self.who.is_err() || self.rpc == Rpc::Authenticate;
        if needs_user && serving.is(ServingState::AwaitingRollback) {
            // The rollback brings the caller's user back, so the client must retry.
            self.check_served(RequestKind::Read)?;
        }
        // Public RPCs neither reveal nor change data, so an expired token is no reason to reject
        // them.
        if policy_of(self.rpc) != Some(Policy::Public) {
            self.who()?;
        }
        Ok(())
    }

    /// Whether this member may serve the call.
    async fn check_member(&self) -> Result<(), Status> {
        self.check_served(RequestKind::Connect)?;
        self.check_quarantine()?;
        if let Some(status) = &self.failed {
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
        if !self.for_learners && node.is_learner() {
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

    /// Fails if the tenant was in quarantine at any time of the call, which may have seen wrong state.
    fn check_quarantine(&self) -> Result<(), Status> {
        let tenant = &self.connection.tenant;
        match tenant.quarantine.check_since(self.quarantine_changes) {
            Err(_) if is_served_in_quarantine(tenant, self.rpc) => Ok(()),
            checked => checked.map_err(|refusal| status::refused(&refusal)),
        }
    }

    /// Checks the tenant's serving state. A migration reads both of its sides in any case.
    pub(crate) fn check_served(&self, kind: RequestKind) -> Result<(), Status> {
        let kind = match kind {
            RequestKind::Watch if self.is_of_migration => RequestKind::Read,
            RequestKind::LinearizableRead if self.is_of_migration => RequestKind::Call,
            kind => kind,
        };
        let served = self.connection.tenant.serving.check(kind);
        served.map_err(|refusal| status::refused(&refusal))
    }

    /// Charges for the call, unless the account has used too many units. Even then its leases must
    /// stay alive, and an administrator must be able to change the limit.
    fn spend_units(&self) -> Result<(), Status> {
        let is_reserved = || match self.rpc {
            Rpc::LeaseKeepAlive | Rpc::Authenticate => true,
            rpc if is_administration(rpc) => self.who.as_ref().is_ok_and(|who| {
                let auth = self.connection.tenant.auth();
                let access = auth.access(&who.caller);
                access.is_ok_and(|access| access.is_admin() || access.is_platform_admin())
            }),
            _ => false,
        };
        match self.connection.check_units(self.account()) {
            Err(status) if !is_reserved() => return Err(status),
            _ => self.account().spend(units::REQUEST),
        }
        Ok(())
    }

    /// Whether the call counts for the limits of the tenant. Whoever only knows its host name must not
    /// use them up.
    fn counts_for_tenant(&self) -> bool {
        let is_known = |who: &Arc<Identified>| who.how != How::Nothing;
        self.connection.is_of_tenant || self.who.as_ref().is_ok_and(is_known)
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
        let streams = match self.rpc.kind() {
            RpcKind::Unary => Ok(()),
            _ => traffic.check_streams(tenant),
        };
        streams
            .and_then(|()| traffic.check_rate(tenant))
            .map_err(|refusal| status::refused(&refusal))
    }

    /// Counts the stream of this call until the result is dropped.
    pub(crate) fn guard(&self) -> StreamGuard {
        let traffic = &self.connection.traffic;
        StreamGuard {
            open: self.counts_for_tenant().then(|| traffic.open_stream()),
            charge: self.stream.clone(),
            connection: self.connection.clone(),
            rpc: self.rpc,
            begun: Instant::now(),
            // If the stream is dropped early, the client has cancelled it.
            code: Code::Cancelled,
        }
    }

    /// Counts a unary call as a stream, because it may have to wait.
    ///
    /// # Errors
    /// Its account or its tenant has too many streams.
    pub(crate) fn hold_stream(&self) -> Result<HeldStream, Status> {
        let (traffic, counts) = (&self.connection.traffic, self.counts_for_tenant());
        let open = counts.then(|| traffic.open_stream());
        if counts {
            let checked = traffic.check_streams(&self.connection.tenant);
            checked.map_err(|refusal| status::refused(&refusal))?;
        }
        let charge = self.account().try_take(Resource::Streams, 1);
        Ok(HeldStream {
            charge: Some(Arc::new(charge.map_err(over_share)?)),
            _open: open,
        })
    }

    /// If a strict audit rule applies, waits until the audit log has accepted the begin record.
    async fn check_audit(&self) -> Result<(), Status> {
        if self.entry.is_strict() {
            let taken = CallAudit::new(self.connection)
                .record_begin(&self.entry)
                .await;
            taken.map_err(|()| status::audit_unavailable())?;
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
        // A read of local state is authorized by local state, without catching up.
        if !self.for_learners && self.connection.may_lag() && self.is_refused(&request) {
            self.connection.linearizable().await?;
        }
        let authorized = self.authorize_now(request)?;
        self.entry.authorized(self.rpc, policy_of(self.rpc));
        self.check_audit().await?;
        Ok(authorized)
    }

    /// Waits until an authorized read is linearizable.
    ///
    /// This member may learn only then that authentication is enabled. The read is then of the user
    /// whom the certificate names. A client with a token is refused later, and logs in again.
    ///
    /// # Errors
    /// The wait failed, or that user may not make the request.
    pub(crate) async fn linearize<T: RequiredAccess>(
        &self,
        read: Authorized<T>,
    ) -> Result<Authorized<T>, Status> {
        self.connection.linearizable().await?;
        self.check_served(RequestKind::LinearizableRead)?;
        if *read.caller() != Caller::Anonymous {
            return Ok(read);
        }
        let auth = self.connection.tenant.auth();
        let Some(who) = self.identify_again(&auth)? else {
            return Ok(read);
        };
        self.decide(&auth, &who.caller, read.into_request())
    }

    /// Returns the user of the certificate, if authentication was enabled after the call began.
    /// The audit record stays valid: it has the certificate's name already.
    ///
    /// # Errors
    /// The certificate names no user.
    fn identify_again(&self, auth: &AuthState) -> Result<Option<&Arc<Identified>>, Status> {
        let Connection {
            identity, tenant, ..
        } = &**self.connection;
        let is_unchecked = |who| Arc::ptr_eq(who, identity.unchecked());
        if !auth.is_enabled()
            || self.has_token
            || !self.who.as_ref().is_ok_and(is_unchecked)
            || policy_of(self.rpc) == Some(Policy::Public)
        {
            return Ok(None);
        }
        let tokens = &self.connection.node().security.tokens;
        let who = identity.identify(auth, tenant, tokens, &http::HeaderMap::new());
        let who = who.map_err(|denied| self.deny(denied))?;
        Ok(Some(self.certified.get_or_init(|| who)))
    }

    /// Makes the decision. A denial says what the caller lacks.
    fn decide<T: RequiredAccess>(
        &self,
        auth: &AuthState,
        caller: &Caller,
        request: T,
    ) -> Result<Authorized<T>, Status> {
        let policy = policy_of(self.rpc);
        auth.authorize_or(caller, policy, request, |denied, request| {
            let reason = || {
                let missing = auth.access(caller).ok()?.missing(policy?, request)?;
                Some(format!(
                    "user {} {missing}",
                    self.who().ok()?.name.as_ref()?
                ))
            };
            status::with_reason(self.deny(denied), reason().as_deref())
        })
    }

    /// Counts a denial, and returns its error.
    fn deny(&self, denied: Denied) -> Status {
        self.connection.metrics.calls.denied(denied);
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
        if self.connection.may_lag() && self.is_refused(&Nothing) {
            self.connection.linearizable().await?;
        }
        let who = self.who()?;
        let auth = self.connection.tenant.auth();
        let who = self.identify_again(&auth)?.unwrap_or(who);
        who.check(&auth).map_err(status::denied)?;
        self.decide(&auth, &who.caller, Nothing).map(drop)
    }

    fn is_refused(&self, request: &impl RequiredAccess) -> bool {
        let (Ok(who), Some(policy)) = (&self.who, policy_of(self.rpc)) else {
            return false;
        };
        let auth = self.connection.tenant.auth();
        let access = auth.access(&who.caller);
        access.and_then(|access| access.permits(policy, request)) == Err(Denied::NotPermitted)
    }

    fn authorize_now<T: RequiredAccess>(&self, request: T) -> Result<Authorized<T>, Status> {
        let nobody;
        let caller = match &self.who {
            Ok(who) => &who.caller,
            Err(denied) if policy_of(self.rpc) != Some(Policy::Public) => {
                return Err(status::denied(*denied));
            }
            Err(_) => {
                nobody = Caller::Anonymous;
                &nobody
            }
        };
        self.entry.required_access(&request);
        let auth = self.connection.tenant.auth();
        let caller = self
            .identify_again(&auth)?
            .map_or(caller, |who| &who.caller);
        // Authentication may have been switched off since the caller was identified.
        let checked = self.who.as_ref().map_or(Ok(()), |who| who.check(&auth));
        checked.map_err(|denied| self.deny(denied))?;
        self.decide(&auth, caller, request)
    }

    /// Marks a transaction without writes, which has its own type in the metrics.
    pub(crate) fn mark_read_only(&self) {
        self.is_read_only.store(true, Ordering::Relaxed);
    }

    /// Counts a unary call that has ended.
    fn handled(&self, code: Code, took: Duration) {
        let counts = self.counts_for_tenant();
        self.connection.handled(self.rpc, code, took, counts);
        let is_read_only = self.is_read_only.load(Ordering::Relaxed);
        let durations = &self.connection.metrics.request_durations;
        durations.record(self.rpc, is_read_only, code, took);
    }

    /// Executes a unary call and records it in the audit log and the metrics.
    ///
    /// # Errors
    /// The error of `work`, or of the checks before it.
    pub(crate) async fn run<T>(
        &self,
        work: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        let unfinished = Unfinished(Some(self));
        let result = match self.check().await {
            Ok(()) => {
                let result = work.await;
                self.check_quarantine().and(result)
            }
            Err(status) => Err(status),
        };
        unfinished.done();
        let code = result.as_ref().err().map_or(Code::Ok, Status::code);
        let took = self.begun.elapsed();
        self.handled(code, took);
        if code == Code::Ok {
            self.connection.metrics.calls.messages_sent(self.rpc, 1);
        }
        self.record(result.as_ref().err(), took);
        self.report(result.as_ref().err(), took);
        result
    }

    /// Reports where the time of a unary call went, if it was slow or is traced.
    fn report(&self, error: Option<&Status>, took: Duration) {
        let (now, config) = (self.begun + took, &self.connection.node().config);
        let waited = Timeline::arrival().map_or(took, |at| now.saturating_duration_since(at));
        // Logins are slow on purpose.
        let may_be_slow = self.rpc == Rpc::Authenticate || waits_for_clients(self.rpc);
        let is_slow = waited > config.warning_unary_request_duration && !may_be_slow;
        // Clients without an identity must not use up the tenant's reports.
        if (is_slow || self.trace.is_some())
            && self.counts_for_tenant()
            && let Ok(who) = &self.who
        {
            // A certificate without a user has an account for each of its addresses.
            let is_user = matches!(who.caller, Caller::User { .. }) || who.how == How::External;
            let has_own_share = is_user || !self.connection.tenant.auth().is_enabled();
            Reporter::new(self.connection).report(&Ended {
                rpc: self.rpc,
                error,
                user: who.name.as_deref(),
                account: has_own_share.then(|| self.account().flow().user),
                entry: &self.entry,
                context: self.trace,
                is_slow,
                now,
            });
        }
    }

    /// Opens a stream like [`Call::run`], but a success does not end the call yet.
    ///
    /// # Errors
    /// The error of `open`, or of the checks before it.
    pub(crate) async fn open<T>(
        &self,
        open: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        let unfinished = Unfinished(Some(self));
        let result = match self.check().await {
            Ok(()) => {
                let result = open.await;
                self.check_quarantine().and(result)
            }
            Err(status) => Err(status),
        };
        unfinished.done();
        self.record(result.as_ref().err(), self.begun.elapsed());
        result
    }

    /// Opens a stream whose requests are authorized one by one.
    ///
    /// # Errors
    /// This member is a learner, the client requires a leader and there is none, or the audit log
    /// is unavailable.
    pub(crate) async fn open_unidentified(&self) -> Result<(), Status> {
        self.check_member().await?;
        self.check_audit().await
    }

    fn record(&self, error: Option<&Status>, took: Duration) {
        if let Some(reason) = self.reason.as_ref().filter(|_| self.has_token)
            && policy_of(self.rpc) != Some(Policy::Public)
        {
            // The record has no principal, and the same error for all tokens.
            self.entry.object(reason);
        }
        CallAudit::new(self.connection).record(&self.entry, error, took);
    }
}

/// Records a call even if its client cancels it. The future is then dropped, but its command may
/// still be executed.
struct Unfinished<'a, 'b>(Option<&'a Call<'b>>);

impl Unfinished<'_, '_> {
    fn done(mut self) {
        self.0 = None;
    }
}

impl Drop for Unfinished<'_, '_> {
    fn drop(&mut self) {
        let Some(call) = self.0 else { return };
        let status =
            Status::cancelled("the client canceled the request, which may have been carried out");
        let took = call.begun.elapsed();
        if call.rpc.kind() == RpcKind::Unary {
            call.handled(status.code(), took);
            call.report(Some(&status), took);
        }
        call.record(Some(&status), took);
    }
}
