//! Handles requests of other members.

use super::ChangeError;
use super::audit_search::AuditSearch;
use super::usage::usage_report;
use crate::Node;
use crate::lifecycle::FatalError;
use crate::raft::errors::propose_error_status;
use crate::state::lease_renewal::{self, renew_leases};
use bytes::Bytes;
use holdfast_api::grpc::status;
use holdfast_auth::{Caller, Denied, Duty};
use holdfast_consensus::MemberChange;
use holdfast_peer::{
    ChangeMembers, DescribedMember, Description, HashAt, Hashes, Hello, KeepAlive, KnownMember,
    LeaseTimes, MembershipChange, PeerAddress, PeerHandler, Refusal, RefusedPeer, ResponseFuture,
    SnapshotPieces, SnapshotSink, StoreState, TimeToLive, VerifiedTenants,
};
use holdfast_proto::ServerExit;
use holdfast_proto::peer::{
    AuditRequest, AuditResponse, CertificatesRequest, CertificatesResponse, ExtendedToken,
    ExtendedTokensResponse, QuarantinesResponse, RevocationsRequest, RevocationsResponse,
    UsageResponse,
};
use holdfast_replica::{member_change, security_change};
use holdfast_state::{Command, IncomingState, Tenant, caller_from_bytes};
use holdfast_storage::TenantId;
use holdfast_storage::snapshot::Installer;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use tonic::Status;

/// Handles requests of other members for this node.
pub struct PeerRequestHandler {
    node: Arc<Node>,
}

impl PeerRequestHandler {
    /// Handles requests to `node`.
    pub fn new(node: Arc<Node>) -> PeerRequestHandler {
        PeerRequestHandler { node }
    }

    fn tenant(&self, id: u32) -> Result<Arc<Tenant>, Status> {
        if self.node.raft.status.is_state_lost() {
            return Err(Status::unavailable("its store is damaged"));
        }
        let tenant = self.node.state.tenants.get(TenantId(id));
        tenant.ok_or_else(|| Status::not_found("unknown tenant"))
    }

    /// Fails unless this member leads. Only the leader knows the remaining TTL of leases.
    fn check_leader(&self) -> Result<(), Status> {
        if self.node.raft.status.leads() {
            Ok(())
        } else {
            Err(Status::failed_precondition("etcdserver: not leader"))
        }
    }
}

/// Checks a client for which another member asks. That member may lag behind a revocation, and this
/// one has newer information to disclose.
async fn authorize(
    node: &Node,
    tenant: &Tenant,
    caller: Bytes,
    duty: Duty,
) -> Result<Caller, Status> {
    let caller =
        caller_from_bytes(caller).map_err(|error| Status::invalid_argument(error.to_string()))?;
    let check = || {
        if node.state.tenants.has_removed_ca(tenant.id, &caller) {
            return Err(Denied::Revoked);
        }
        let has_duty = tenant.auth().stream_access(&caller)?.has_duty(duty);
        has_duty.then_some(()).ok_or(Denied::NotPermitted)
    };
    if check().is_err() {
        // This member may lag behind a grant.
        let readable = node.linearizable(tenant).await;
        readable.map_err(|error| propose_error_status(node, error))?;
        check().map_err(status::denied)?;
    }
    Ok(caller)
}

impl PeerHandler for PeerRequestHandler {
    fn check(&self, hello: &Hello) -> Result<KnownMember, Refusal> {
        let members = self.node.peer_members();
        if members.is_removed(hello.from) {
            return Err(Refusal::Removed);
        }
        if hello.version.level < members.level() {
            return Err(Refusal::Level);
        }
        let known = members.get(hello.from);
        let cluster = &self.node.cluster;
        // An unknown sender is accepted only as a contact of a member that is joining, or if a
        // known member has reported it.
        if known.is_none() {
            let is_contact = |contact: &PeerAddress| contact.id == hello.from;
            if members.is_empty() && cluster.contacts.iter().any(is_contact) {
                // The first snapshot contains the member's name.
                return Ok(KnownMember::default());
            }
            let discovered = cluster.discovered_peers.identify(hello, &members);
            return discovered.ok_or(Refusal::UnknownMember);
        }
        // Another instance means that the sender has lost or replaced its data directory.
        if known.is_some_and(|member| member.instance != 0 && member.instance != hello.instance) {
            return Err(Refusal::Wiped);
        }
        Ok(KnownMember {
            name: known
                .filter(|member| member.is_started())
                .map(|member| member.name.clone()),
            named_elsewhere: members
                .iter()
                .any(|member| member.id != hello.from && member.name == hello.name),
            key: known.and_then(|member| member.key),
        })
    }

    fn on_key_learned(&self, member: u64, name: &str) {
        tracing::info!(
            "remote-peer-id" = %format_args!("{member:x}"),
            name,
            "learned the key of a member at its peer URL"
        );
        self.node.cluster.audit.record_new_key(member, name);
    }

    fn on_inbound_refused(&self, refused: &RefusedPeer<'_>) {
        self.node.cluster.audit.record_refusal(refused);
    }

    fn receive(&self, from: u64, messages: Vec<Bytes>, are_late: bool) {
        self.node.raft.group.deliver(from, messages, are_late);
    }

    fn on_connected(&self, peer: u64) {
        self.node.cluster.rejected_by.lock().remove(&peer);
        self.node.record_revocation(peer, false);
        // The peer connection itself has already logged this at a higher level.
        tracing::debug!(member = format!("{peer:x}"), "connected to a member");
    }

    fn on_messages_lost(&self, peer: u64) {
        self.node.raft.group.report_unreachable(peer);
    }

    fn on_process_ended(&self, peer: u64) {
        self.node.raft.group.report_process_ended(peer);
    }

    fn on_refused(&self, peer: u64, refusal: Refusal) {
        let (exit, reason) = match refusal {
            Refusal::Removed => (
                ServerExit::Settings,
                format!(
                    "member {peer:x} reports that this member was removed from the cluster. Delete this member's data directory, and add it again as a new one \
                 if it is still needed. But keep the data if member {peer:x} was started with --force-new-cluster by mistake"
                ),
            ),
            Refusal::Wiped => (
                ServerExit::Wiped,
                format!(
                    "member {peer:x} rejects this member: {refusal}. Remove this member from the cluster, delete its data directory, and add it again as a new \
                 one"
                ),
            ),
            Refusal::Level => (
                ServerExit::Settings,
                format!("member {peer:x} rejects this member: {refusal}"),
            ),
            _ => return,
        };
        let cluster = &self.node.cluster;
        // Members that were wiped together can form a quorum and serve an empty cluster beside the
        // one with the data. So a member without data stops at the first such rejection.
        let tenants = self.node.state.tenants.all();
        let has_no_data = tenants.len() == 1 && tenants.iter().all(|tenant| tenant.revision() == 1);
        let must_stop =
            self.node.must_stop_after_rejection(peer) || refusal == Refusal::Wiped && has_no_data;
        if refusal == Refusal::Removed && (must_stop || self.node.raft.status.leader() == peer) {
            cluster.is_removal_reported.store(true, Ordering::Relaxed);
        }
        if !must_stop {
            return;
        }
        let _ = cluster.rejection_tx.send(FatalError::new(exit, reason));
    }

    fn on_certificate_revoked(&self, peer: u64) {
        self.node.record_revocation(peer, true);
    }

    fn store_state(&self) -> StoreState {
        let node = &self.node;
        StoreState {
            is_disk_low: node.store.disks.is_low(),
            bytes: node.state.tenants.store().disk_bytes(),
        }
    }

    fn on_snapshot_sent(&self, to: u64, ok: bool) {
        self.node.raft.group.snapshot_sent(to, ok);
    }

    fn begin_snapshot(&self, from: u64, message: Bytes) -> Result<Box<dyn SnapshotSink>, Status> {
        let node = &self.node;
        let is_needed = node
            .raft
            .group
            .needs_snapshot(from, message.clone())
            .map_err(|fault| Status::invalid_argument(fault.to_string()))?;
        if !is_needed {
            return Err(stale_snapshot());
        }
        let installer = node
            .state
            .tenants
            .store()
            .incoming(Some(node.identity.cluster))
            .map_err(|error| Status::internal(error.to_string()))?;
        Ok(Box::new(IncomingSnapshotSink {
            node: node.clone(),
            from,
            message,
            installer,
            need_checked_at: Instant::now(),
        }))
    }

    fn keep_alive(&self, _from: u64, request: KeepAlive) -> ResponseFuture<'_, Vec<i64>> {
        Box::pin(async move {
            let tenant = self.tenant(request.tenant)?;
            let caller = caller_from_bytes(request.caller)
                .map_err(|error| Status::invalid_argument(error.to_string()))?;
            if caller == Caller::Server {
                return Err(Status::invalid_argument(
                    "a lease renewal must name its caller",
                ));
            }
            self.check_leader()?;
            renew_leases(&self.node, &tenant, &caller, &request.leases).await
        })
    }

    fn time_to_live(
        &self,
        _from: u64,
        request: TimeToLive,
    ) -> ResponseFuture<'_, Option<LeaseTimes>> {
        Box::pin(async move {
            let tenant = self.tenant(request.tenant)?;
            let node = &self.node;
            let readable = node.linearizable(&tenant).await;
            readable.map_err(|error| propose_error_status(node, error))?;
            self.check_leader()?;
            tenant
                .quarantine
                .check()
                .map_err(|error| status::refused(&error))?;
            Ok(lease_renewal::time_to_live(node, &tenant, request.lease).await)
        })
    }

    fn change_members(&self, from: u64, request: ChangeMembers) -> ResponseFuture<'_, u64> {
        Box::pin(async move {
            let mut bytes = request.command.clone();
            let decoded = Command::decode_next(&mut bytes)
                .map_err(|error| Status::invalid_argument(error.to_string()))?;
            // Accept exactly one membership command, and only in a client's name: `Server` would
            // pass every permission check.
            let is_change = |(_, caller, command): &(_, Caller, Command)| {
                bytes.is_empty() && command.changes_members() && *caller != Caller::Server
            };
            let Some((tenant, caller, command)) = decoded.filter(is_change) else {
                return Err(Status::invalid_argument("not a membership change"));
            };
            let announced = match request.change {
                MembershipChange::Voter => MemberChange::Voter(request.member),
                MembershipChange::Learner => MemberChange::Learner(request.member),
                MembershipChange::Remove => MemberChange::Remove(request.member),
            };
            let Some(change) = member_change(&command).filter(|c| *c == announced) else {
                return Err(Status::invalid_argument(
                    "the type of membership change differs from the command",
                ));
            };
            if let Some(change) = security_change(&command) {
                let tenant = self.tenant(tenant.0)?;
                let audit = &self.node.cluster.audit;
                audit.record_forwarded(from, &tenant, &caller, &change);
            }
            self.node
                .change_members_as_leader(&command, change, request.command.to_vec())
                .await
                .map_err(|error| match error {
                    ChangeError::FromLeader(status) => status,
                    ChangeError::Propose(error) => propose_error_status(&self.node, error),
                })
                .map_err(status::to_member)?;
            Ok(self.node.raft.status.applied())
        })
    }

    fn hash(&self, _from: u64, request: HashAt) -> ResponseFuture<'_, Hashes> {
        Box::pin(async move {
            let tenant = self.tenant(request.tenant)?;
            self.node.hashes_at(tenant, request.revision).await
        })
    }

    fn verify(&self, index: u64) -> ResponseFuture<'_, Option<VerifiedTenants>> {
        Box::pin(self.node.verify_step(index))
    }

    fn audit(&self, request: AuditRequest) -> ResponseFuture<'_, AuditResponse> {
        Box::pin(async move {
            let tenant = self.tenant(request.tenant)?;
            let caller =
                authorize(&self.node, &tenant, request.caller.clone(), Duty::Auditor).await?;
            let search = AuditSearch::new(&self.node, &tenant, &request)?;
            let accounts = &self.node.admission.accounts;
            let account = accounts.of_user(&tenant, request.account.into(), &caller);
            search.page(&account, request.cursor).await
        })
    }

    fn extended_tokens(&self) -> ExtendedTokensResponse {
        self.node.extended_tokens()
    }

    fn note_login(&self, token: ExtendedToken) {
        self.node.note_login(token);
    }

    fn usage(&self, tenants: Vec<u32>) -> ResponseFuture<'_, UsageResponse> {
        let node = self.node.clone();
        Box::pin(async move {
            // The tenants' locks must not delay the raft messages on this thread.
            let report = tokio::task::spawn_blocking(move || usage_report(&node, &tenants));
            report
                .await
                .map_err(|_| Status::unavailable("etcdserver: server stopped"))
        })
    }

    fn certificates(
        &self,
        request: CertificatesRequest,
    ) -> ResponseFuture<'_, CertificatesResponse> {
        Box::pin(async move {
            let tenant = self.tenant(request.tenant)?;
            authorize(&self.node, &tenant, request.caller, Duty::Monitoring).await?;
            let traffic = self.node.admission.traffic.of(tenant.id);
            // A long list must not delay the raft messages on this thread.
            let list = tokio::task::spawn_blocking(move || {
                traffic.certificates.list(request.user.as_deref())
            });
            list.await
                .map_err(|_| Status::unavailable("etcdserver: server stopped"))
        })
    }

    fn revocations(&self, request: RevocationsRequest) -> ResponseFuture<'_, RevocationsResponse> {
        Box::pin(
            self.node
                .revocations_page(TenantId(request.tenant), request.skip),
        )
    }

    fn settings(&self) -> &[holdfast_proto::peer::SettingDigest] {
        self.node.setting_digests()
    }

    fn memory_limit_bytes(&self) -> u64 {
        self.node.config.memory_limit.0
    }

    fn quarantines(&self) -> QuarantinesResponse {
        self.node.quarantines_response()
    }

    fn repair_diverged(&self, from: u64, tenant: u32) -> Result<(), Status> {
        let tenant = self.tenant(tenant)?;
        if from == self.node.raft.status.leader() && self.node.quarantine_diverged(&tenant) {
            return Ok(());
        }
        Err(Status::failed_precondition(
            "this member does not repair the tenant",
        ))
    }

    fn copy_tenant(
        &self,
        from: u64,
        tenant: u32,
        min_index: u64,
    ) -> ResponseFuture<'_, SnapshotPieces> {
        Box::pin(async move {
            self.node
                .copy_for(from, &*self.tenant(tenant)?, min_index)
                .await
        })
    }

    fn has_removed(&self, member: u64) -> bool {
        self.node.state.tenants.members().is_removed(member)
    }

    fn was_removed_meanwhile(&self, member: u64) -> ResponseFuture<'_, bool> {
        Box::pin(async move { Ok(self.node.was_removed_meanwhile(member).await) })
    }

    fn describe(&self) -> Description {
        let node = &self.node;
        let members = node.state.tenants.members();
        Description {
            cluster: node.identity.cluster,
            member: node.identity.member,
            name: node.config.name.clone(),
            instance: node.identity.instance,
            version: super::peer_version(),
            strict: node.is_cluster_strict(),
            leader: node.raft.status.leader(),
            members: members
                .iter()
                .map(|member| DescribedMember {
                    id: member.id,
                    name: member.name.clone(),
                    peer_urls: member.peer_urls.clone(),
                    client_urls: member.client_urls.clone(),
                    is_learner: member.is_learner,
                    instance: member.instance,
                    key: member.key,
                })
                .collect(),
            was_removed: false,
            release: crate::version::HOLDFAST.to_owned(),
            directory_level: node.cluster.directory_level.lock().level,
        }
    }
}

/// Writes a received snapshot next to the store.
struct IncomingSnapshotSink {
    node: Arc<Node>,
    from: u64,
    message: Bytes,
    installer: Installer,
    /// When this member last checked whether it still needs the snapshot.
    need_checked_at: Instant,
}

/// How often a member checks that it still needs the snapshot that it is receiving.
const NEED_CHECK_INTERVAL: Duration = Duration::from_secs(1);

fn stale_snapshot() -> Status {
    Status::failed_precondition("the snapshot is not newer than this member's data")
}

impl SnapshotSink for IncomingSnapshotSink {
    fn push(&mut self, piece: Bytes) -> Result<(), Status> {
        self.installer
            .push(&piece)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        if self.need_checked_at.elapsed() >= NEED_CHECK_INTERVAL {
            self.need_checked_at = Instant::now();
            // The snapshot may be obsolete after a leader change.
            let is_needed = self
                .node
                .raft
                .group
                .needs_snapshot(self.from, self.message.clone());
            if !is_needed.map_err(|fault| Status::invalid_argument(fault.to_string()))? {
                return Err(stale_snapshot());
            }
        }
        Ok(())
    }

    fn finish(self: Box<Self>) -> Result<(), Status> {
        let started_at = Instant::now();
        let incoming = self
            .installer
            .finish()
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        let node = &self.node;
        // Build the index on this thread, so that the raft thread is not blocked.
        let options = &node.cluster.machine_options;
        let dropped = node.make_room_for_snapshot();
        let mut state = IncomingState::read(incoming, options, node.state.clock.now())
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        state.in_place_of = dropped;
        if let Some(tenant) = state.omitted_copy(&node.state.tenants) {
            return Err(Status::failed_precondition(format!(
                "the snapshot omits tenant {}, of which the receiver may have the last good copy; it waits for the sender's repair",
                tenant.name()
            )));
        }
        let index = state.position().index;
        let read_duration = started_at.elapsed();
        let is_accepted = node
            .raft
            .group
            .deliver_snapshot(self.from, self.message, state)
            .map_err(|fault| Status::invalid_argument(fault.to_string()))?;
        if !is_accepted {
            return Err(stale_snapshot());
        }
        // Log it only after the snapshot was accepted. Otherwise a peer with a member's key could
        // fill the log.
        tracing::info!(
            index,
            took_ms = read_duration.as_millis() as u64,
            "read a received snapshot"
        );
        // Respond only after the snapshot is installed, since the sender then counts this member as
        // caught up.
        while node.raft.status.applied() < index {
            if started_at.elapsed() > read_duration + INSTALL_TIMEOUT {
                return Err(Status::deadline_exceeded(
                    "the snapshot was not installed in time",
                ));
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        Ok(())
    }
}

/// Timeout for the installation of a received snapshot.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(60);
