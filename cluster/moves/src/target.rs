//! The target of a move. Its leader commits the source's steps, and keeps nothing between them.

use super::level::check_request;
use super::local::{commit, failed, find, leading_term, read};
use crate::security::tls::ListenerTls;
use bytes::Bytes;
use holdfast_certs::{CaCertificate, certificate_pem};
use holdfast_config::Profile;
use holdfast_login::tenant_identity::RegistrationError;
use holdfast_login::unix_now;
use holdfast_node::Node;
use holdfast_proto::fleet::fleet_server::Fleet;
use holdfast_proto::fleet::transfer_request::Step;
use holdfast_proto::fleet::{CopyState, Offer, TransferRequest, TransferResponse};
use holdfast_state::{
    Command, ImportStep, MoveStep, REGISTRY_ID, RequestKind, Tenant, TenantChange, TenantLimit,
    TenantRecord, TenantUid,
};
use holdfast_storage::TenantId;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};
use tonic::{Request, Response, Status};

const DISK_SHORT: &str = "its disks have no room for a tenant of this size";

/// The handler of `holdfast.fleet.v1.Fleet`.
pub(super) struct Receiver {
    pub(super) node: Arc<Node>,
    /// Knows the CAs of this cluster's clients.
    pub(super) client_tls: Option<Arc<ListenerTls>>,
}

#[tonic::async_trait]
impl Fleet for Receiver {
    async fn transfer(
        &self,
        request: Request<TransferRequest>,
    ) -> Result<Response<TransferResponse>, Status> {
        let request = request.into_inner();
        if ![0, self.node.identity.cluster].contains(&request.cluster_id) {
            return Err(Status::unavailable(
                "this is not the cluster with which the move began",
            ));
        }
        let number = |bytes: &[u8]| {
            bytes
                .try_into()
                .map(u128::from_be_bytes)
                .map_err(|_| unreadable())
        };
        let term = leading_term(&self.node).ok_or_else(|| {
            Status::aborted("this member does not lead; the URLs must lead to all members")
        })?;
        let mut call = Transfer {
            node: &self.node,
            client_tls: self.client_tls.as_deref(),
            term,
            uid: TenantUid(number(&request.tenant_uid)?),
            id: number(&request.move_id)?,
        };
        self.node.raft.linearizable().await.map_err(failed)?;
        if let Some(Step::DiscardSeconds(0)) = request.step {
            // A source that aborts before its fence may not have offered its latest copy yet.
            call.id = call.earlier_copy().unwrap_or(call.id);
        }
        if let Some((_, tenant)) = call.copy() {
            self.node.until_applied(&tenant).await.map_err(failed)?;
        }
        let level = self.node.state.tenants.members().level();
        check_request(&request, level)?;
        let mut response = TransferResponse {
            level,
            cluster_id: self.node.identity.cluster,
            ..TransferResponse::default()
        };
        if let Some(step) = request.step {
            response.hash = call.run(step).await?;
        }
        if let Some((state, tenant)) = call.copy() {
            response.set_state(state);
            (response.revision, response.compacted) =
                (tenant.revision(), tenant.compacted().max(0));
        }
        Ok(Response::new(response))
    }
}

fn unreadable() -> Status {
    Status::failed_precondition("it cannot read the request; the source may have a newer release")
}

/// One call.
struct Transfer<'a> {
    node: &'a Node,
    client_tls: Option<&'a ListenerTls>,
    term: u64,
    uid: TenantUid,
    id: u128,
}

impl Transfer<'_> {
    /// The copy of this move. No call reaches any other tenant.
    fn copy(&self) -> Option<(CopyState, Arc<Tenant>)> {
        let (tenant, record) = find(self.node, self.uid)?;
        let last = record.last_move.as_deref()?;
        let state = match last.id {
            _ if last.arrived_by == self.id => CopyState::Open,
            id if id != self.id || !record.is_receiving() => return None,
            _ if record.is_deleted() => CopyState::Discarded,
            _ if tenant.serving.transfers().import.is_none() => CopyState::Complete,
            _ if !tenant.serving.transfers().lacks_history() => CopyState::Following,
            _ if tenant.revision() > 1 || tenant.serving.transfers().held.bytes > 0 => {
                CopyState::Copying
            }
            _ => CopyState::Empty,
        };
        Some((state, tenant))
    }

    /// The id of an unopened copy that an offer of this move would replace.
    fn earlier_copy(&self) -> Option<u128> {
        let (_, record) = find(self.node, self.uid)?;
        let id = record.last_move.as_ref()?.id;
        (record.is_receiving() && id < self.id).then_some(id)
    }

    /// Returns the checksum, if the step asks for one.
    async fn run(&self, step: Step) -> Result<u32, Status> {
        use CopyState::{Complete, Copying, Empty, Following};
        let tenants = self.node.state.tenants.clone();
        match (step, self.copy()) {
            (Step::Offer(offer), None | Some((Empty | Copying | Following, _))) => {
                self.receive(offer).await?
            }
            (Step::Import(command), Some((Empty | Copying | Following, tenant))) => {
                self.import(&tenant, command).await?
            }
            (Step::HashRowsAfter(after), Some((Empty | Copying | Following, tenant))) => {
                return read(move || tenants.export(&tenant)?.hash_rows(after)).await;
            }
            (Step::HashState(_), Some((Complete, tenant))) => {
                return read(move || tenants.export(&tenant)?.hash_state()).await;
            }
            (Step::Open(offer), Some((Complete, tenant))) => {
                let copy = tenant.clone();
                let checked = read(move || Ok(tenants.export(&copy)?.validate())).await?;
                checked.map_err(|error| Status::failed_precondition(error.to_string()))?;
                let record = self.accept(offer)?;
                let source = record
                    .last_move
                    .as_ref()
                    .map_or(0, |last| last.source_cluster);
                self.commit(MoveStep::Open(record)).await?;
                if tenant.serving.permits(RequestKind::Connect) {
                    tracing::info!(tenant = %tenant.name(), source = format!("{source:x}"), "received a tenant");
                    self.node
                        .cluster
                        .audit
                        .moved(&tenant, &format!("has arrived from cluster {source:x}"));
                }
            }
            (Step::DiscardSeconds(seconds), Some((state, _))) if state != CopyState::Open => {
                self.commit(MoveStep::Discard(unix_now() + u64::from(seconds)))
                    .await?
            }
            _ => {}
        }
        Ok(0)
    }

    async fn commit(&self, step: MoveStep) -> Result<(), Status> {
        let change = TenantChange::Move {
            uid: self.uid,
            id: self.id,
            step,
        };
        commit(
            self.node,
            self.term,
            TenantId::DEFAULT,
            Command::Tenant(change),
        )
        .await
    }

    async fn receive(&self, offer: Offer) -> Result<(), Status> {
        let (bytes, leases) = (offer.bytes, offer.leases);
        let record = self.accept(offer)?;
        if self.copy().is_none() {
            // A copy that cannot fit would first take the space of the other tenants.
            if self
                .node
                .store
                .disks
                .store_space()
                .is_ok_and(|space| space.free < bytes)
            {
                return Err(Status::failed_precondition(DISK_SHORT));
            }
            self.commit(MoveStep::Receive(record)).await?;
        }
        match self
            .copy()
            .map(|(_, tenant)| tenant.leases_max(self.node.config.max_leases as u64))
        {
            Some(most) if leases > most => Err(Status::failed_precondition(format!(
                "the tenant has {leases} leases, but could have {most}: raise --max-leases or its limit"
            ))),
            _ => Ok(()),
        }
    }

    async fn import(&self, tenant: &Tenant, mut encoded: Bytes) -> Result<(), Status> {
        if !self.node.store.has_room_for(tenant) || self.node.store.takes_no_more() {
            return Err(Status::failed_precondition(DISK_SHORT));
        }
        self.node.pace_write(encoded.len() as u64).await;
        match Command::decode_next(&mut encoded) {
            Ok(Some((
                _,
                _,
                command @ Command::Import(
                    ImportStep::Rows { .. } | ImportStep::Follow { .. } | ImportStep::Adopt,
                ),
            ))) => commit(self.node, self.term, tenant.id, command).await,
            _ => Err(unreadable()),
        }
    }

    /// Checks what the registry cannot, because it depends on this member's settings.
    fn accept(&self, offer: Offer) -> Result<Box<TenantRecord>, Status> {
        let mut record = TenantRecord::from_bytes(offer.record).ok_or_else(unreadable)?;
        record.created_at = unix_now();
        let refuse = |text: String| Err(Status::failed_precondition(text));
        if offer.is_strict != (self.node.identity.profile == Profile::Strict) {
            return refuse("it has another profile than the source".to_owned());
        }
        let of_member = self.node.cluster.machine_options.quota_bytes;
        let limits = self
            .node
            .state
            .tenants
            .registry()
            .limits_of(REGISTRY_ID, &record, of_member);
        // A tenant that has filled its own quota is no worse off here.
        if let (None, Some(quota)) = (
            record.limits.get(&TenantLimit::Bytes),
            limits.get(&TenantLimit::Bytes),
        ) && offer.bytes > *quota
        {
            return refuse(format!(
                "the tenant has {} bytes, but its quota would be {quota}: give it a quota of its own",
                offer.bytes
            ));
        }
        let own = find(self.node, self.uid).map(|(tenant, _)| tenant.id.0);
        for ca in &record.client_cas {
            // An expired CA moves, too, so that its owner can still renew it.
            let valid_at =
                UNIX_EPOCH.checked_add(Duration::from_secs(ca.not_after.saturating_sub(1)));
            let parsed = CaCertificate::parse_all(
                certificate_pem(&ca.certificate).as_bytes(),
                valid_at.ok_or_else(unreadable)?,
            );
            for ca in parsed.map_err(|_| unreadable())? {
                if self
                    .client_tls
                    .is_some_and(|listener| listener.tls.overlaps(&ca, own))
                {
                    return refuse(RegistrationError::Overlap(ca.subject).to_string());
                }
            }
        }
        Ok(Box::new(record))
    }
}
