//! The RPC `TenantMove`, which starts, finishes or aborts a move (docs/internals/moves.md). It only
//! changes the move's phase in the registry. The leader sees that, and does the work in
//! `crate::moves`.

use super::{TenantsService, actions, refused};
use crate::calls::call::Call;
use crate::moves::{MOVES_MAX, departure};
use holdfast_certs::Target;
use holdfast_node::cluster::fleet_client::{FleetConnection, new_move_id, status};
use holdfast_proto::admin as pb;
use holdfast_proto::fleet::{TransferRequest, TransferResponse, transfer_request::Step};
use holdfast_replica::moves::{
    Assessment, FORCED_WARNING, Risk, check_levels, check_movable, confirm_moved, forced_step,
    inquiry, target_protections,
};
use holdfast_state::{
    Command, MOVE_TEXT_BYTES_MAX, MOVE_URLS_MAX, Move, MovePhase, MoveStep, Tenant, TenantChange,
    TenantError, TenantRecord, TenantUid,
};
use holdfast_storage::TenantId;
use std::sync::Arc;
use std::time::Duration;
use tonic::Status;

const REFERENCE_BYTES_MAX: usize = 64;
/// How long a request waits for a target that may be lost: less than the default timeout of
/// `holdfastctl`.
const INQUIRY_TIMEOUT: Duration = Duration::from_secs(3);

impl TenantsService<'_> {
    pub(crate) fn tenant_move(
        &self,
        call: &Call<'_>,
        wire: pb::TenantMoveRequest,
    ) -> impl Future<Output = Result<pb::TenantMoveResponse, Status>> {
        let urls = wire.target_urls[..wire.target_urls.len().min(MOVE_URLS_MAX)].join(",");
        let accepted = Risk::parse_all(&wire.accept)
            .map_err(|error| Status::invalid_argument(format!("etcdserver: {error}")));
        let mut object = format!("{}, {} {urls}", wire.name, wire.action().as_str_name());
        if let Ok(bits @ 1..) = accepted {
            object += &format!(" accepting {}", Risk::names(bits));
        }
        call.audit().set_object(object.trim_end());
        async move {
            call.check_policy().await?;
            self.connection.linearizable().await?;
            let accepted = accepted?;
            loop {
                let (id, record) = self.record_named(&wire.name)?;
                let result =
                    Box::pin(self.execute_action(call, (id, &record), &wire, accepted)).await;
                // Retry if the leader has restarted the copy since the read, which gives the move a
                // new ID. The loop ends, because each restart needs a failed copy.
                if result.is_ok() || !was_restarted(&record, &self.record_named(&wire.name)?.1) {
                    return result;
                }
            }
        }
    }

    pub(super) fn record_named(&self, name: &str) -> Result<(TenantId, Arc<TenantRecord>), Status> {
        let registry = self.state.tenants.registry();
        let found = registry
            .named(name)
            .map(|(id, record)| (id, record.clone()));
        found.ok_or_else(|| refused(TenantError::NotFound))
    }

    async fn commit_step(
        &self,
        call: &Call<'_>,
        uid: TenantUid,
        id: u128,
        step: MoveStep,
    ) -> Result<pb::TenantMoveResponse, Status> {
        let change = TenantChange::Move { uid, id, step };
        Ok(pb::TenantMoveResponse {
            tenant: Some(self.change_tenant(call, Command::Tenant(change)).await?),
            ..Default::default()
        })
    }

    /// Executes the requested action. `accepted` has one bit for each [`Risk`] that the caller
    /// accepts. A *reference* is the client's own name for a move: a `Start` with the reference of
    /// the last move is a retry, and begins no new move.
    async fn execute_action(
        &self,
        call: &Call<'_>,
        (id, record): (TenantId, &TenantRecord),
        wire: &pb::TenantMoveRequest,
        accepted: u32,
    ) -> Result<pb::TenantMoveResponse, Status> {
        use pb::MoveAction::{Abort, DryRun, Finish, ForceAbort, Start, Unspecified};
        let last = record
            .last_move
            .as_deref()
            .filter(|last| wire.reference.is_empty() || last.reference == wire.reference);
        let last = match (wire.action(), last) {
            (Unspecified, _) => {
                return Err(Status::invalid_argument(
                    "etcdserver: unknown action of a move",
                ));
            }
            (Start, Some(repeated)) if !wire.reference.is_empty() => repeated,
            (Start | DryRun, _) => return self.start(call, (id, record), wire, accepted).await,
            (Finish | Abort | ForceAbort, last) => {
                last.ok_or_else(|| refused(TenantError::OtherMove))?
            }
        };
        let action = actions::describe_move(wire.action(), last, accepted);
        call.audit().set_platform_action(Some(record.uid), action);
        let commit = |step| self.commit_step(call, record.uid, last.id, step);
        if let Abort | ForceAbort = wire.action() {
            let aborted = commit(MoveStep::Abort(
                "an administrator has aborted the move".to_owned(),
            ))
            .await?;
            let (_, current) = self.record_named(&wire.name)?;
            // In these phases the source still does not serve the tenant. Only a forced abort goes
            // on to open it.
            let is_closed = |it: &&Move| {
                it.id == last.id && matches!(it.phase, MovePhase::Aborting | MovePhase::Moved)
            };
            return match current.last_move.as_deref().filter(is_closed) {
                Some(last) if wire.action() == ForceAbort => {
                    self.force_open(call, record, last).await
                }
                _ => Ok(aborted),
            };
        }
        // Record risks that the move has not accepted yet.
        if accepted & !last.accepted_risks.unwrap_or(0) != 0 {
            commit(MoveStep::Accept(accepted)).await?;
        }
        let mut response = commit(if wire.action() == Finish {
            MoveStep::Finish
        } else {
            MoveStep::Start(Box::new(last.clone()))
        })
        .await?;
        // If the move was already complete, check that the target confirms it.
        if last.phase == MovePhase::Moved {
            match self.query_target(record.uid, last).await {
                Some(target_state) => confirm_moved(&target_state).map_err(status)?,
                None => "the tenant has moved earlier, and the target does not answer now"
                    .clone_into(&mut response.warning),
            }
        }
        Ok(response)
    }

    /// Asks the target for its state of the move; `None` if it does not respond in time.
    async fn query_target(&self, uid: TenantUid, last: &Move) -> Option<TransferResponse> {
        let mut target =
            FleetConnection::new(self.connection.node().fleet_tls.clone(), &last.target_urls);
        tokio::time::timeout(INQUIRY_TIMEOUT, target.call(&inquiry(uid, last)))
            .await
            .ok()?
            .ok()
    }

    /// Serves the tenant here again after a forced abort, even if the target does not respond.
    async fn force_open(
        &self,
        call: &Call<'_>,
        record: &TenantRecord,
        last: &Move,
    ) -> Result<pb::TenantMoveResponse, Status> {
        let target_state = self.query_target(record.uid, last).await;
        let (step, is_forced) =
            forced_step(last, target_state.as_ref(), super::unix_ms()).map_err(status)?;
        let mut response = self.commit_step(call, record.uid, last.id, step).await?;
        if is_forced {
            tracing::warn!(tenant = record.name, "{FORCED_WARNING}");
            FORCED_WARNING.clone_into(&mut response.warning);
        }
        Ok(response)
    }

    /// Compares the clusters, and starts the move unless this is a dry run.
    async fn start(
        &self,
        call: &Call<'_>,
        (id, record): (TenantId, &TenantRecord),
        wire: &pb::TenantMoveRequest,
        accepted: u32,
    ) -> Result<pb::TenantMoveResponse, Status> {
        let (node, tenant) = (self.connection.node(), self.check_start(id, wire)?);
        let level = self.state.tenants.members().level();
        check_movable(&tenant).map_err(status)?;
        self.check_cas_not_shared(id)?;
        let mut new_move = Move {
            id: new_move_id(),
            source_cluster: self.identity.cluster,
            hold: wire.hold,
            reference: wire.reference.clone(),
            target_urls: wire.target_urls.clone(),
            accepted_risks: Some(accepted),
            ..Move::default()
        };
        let mut client = FleetConnection::new(node.fleet_tls.clone(), &new_move.target_urls);
        client.check_settings().map_err(status)?;
        let mut request = TransferRequest {
            level,
            wants_protections: true,
            ..inquiry(record.uid, &new_move)
        };
        let target = client.call(&request).await.map_err(status)?;
        check_levels(level, target.level).map_err(status)?;
        new_move.target_cluster = target.cluster_id;
        if new_move.target_cluster == new_move.source_cluster {
            return Err(Status::failed_precondition(
                "the target is the cluster that has the tenant",
            ));
        }
        self.wait_until_applied(&tenant).await?;
        let source_protections =
            departure(node, self.connection.tls.as_deref(), &tenant).protections;
        let assessment = Assessment::new(
            &tenant,
            record,
            &source_protections,
            target_protections(&target).map_err(status)?,
        );
        let mut response = pb::TenantMoveResponse::default();
        // A dry run only asks whether the target would take the tenant. A real start is refused for
        // risks that are not accepted, unless the target already serves the tenant.
        if wire.action() == pb::MoveAction::DryRun {
            record.check_startable().map_err(refused)?;
            request.step = Some(Step::Check(assessment.offer));
            client.call(&request).await.map_err(status)?;
        } else if let Some(objection) = assessment.objection(accepted).filter(|_| !target.serves())
        {
            return Err(Status::failed_precondition(objection));
        } else {
            let action = actions::describe_move(wire.action(), &new_move, accepted);
            call.audit().set_platform_action(Some(record.uid), action);
            response = self
                .commit_step(
                    call,
                    record.uid,
                    new_move.id,
                    MoveStep::Start(Box::new(new_move)),
                )
                .await?;
        }
        let risk_to_wire = |(risk, description): (Risk, String)| pb::MoveRisk {
            name: risk.name().to_owned(),
            description,
        };
        response.risks = assessment.risks.into_iter().map(risk_to_wire).collect();
        Ok(response)
    }

    /// Checks the request and the number of running moves, and returns the tenant to move.
    fn check_start(
        &self,
        id: TenantId,
        wire: &pb::TenantMoveRequest,
    ) -> Result<Arc<Tenant>, Status> {
        if !(1..=MOVE_URLS_MAX).contains(&wire.target_urls.len())
            || wire.reference.len() > REFERENCE_BYTES_MAX
        {
            return Err(Status::invalid_argument(format!(
                "etcdserver: a move needs 1 to {MOVE_URLS_MAX} URLs, and its reference can have \
                 {REFERENCE_BYTES_MAX} bytes"
            )));
        }
        wire.target_urls.iter().try_for_each(|url| check_url(url))?;
        let tenant = self
            .state
            .tenants
            .get(id)
            .filter(|_| id != TenantId::DEFAULT);

        let is_sending =
            |record: &TenantRecord| record.move_phase().is_some_and(MovePhase::is_sending);
        if self
            .state
            .tenants
            .registry()
            .iter()
            .filter(|(_, record)| is_sending(record))
            .count()
            >= MOVES_MAX
        {
            return Err(Status::resource_exhausted(format!(
                "etcdserver: {MOVES_MAX} tenants are being moved: wait until one of them is done"
            )));
        }
        tenant.ok_or_else(|| refused(TenantError::Default))
    }
}

/// Whether both records have the same move, but another copy ([`MoveStep::Restart`]).
fn was_restarted(before: &TenantRecord, after: &TenantRecord) -> bool {
    let moves = before.last_move.as_ref().zip(after.last_move.as_ref());
    before.uid == after.uid
        && moves.is_some_and(|(old, new_move)| {
            old.reference == new_move.reference && old.id < new_move.id
        })
}

pub(super) fn check_url(url: &str) -> Result<(), Status> {
    if url.len() <= MOVE_TEXT_BYTES_MAX
        && url.starts_with("https://")
        && Target::parse(url, true).is_ok()
    {
        return Ok(());
    }
    let url = &url[..url.floor_char_boundary(MOVE_TEXT_BYTES_MAX)];
    Err(Status::invalid_argument(format!(
        "etcdserver: {url:?} is not a URL of the form https://host:port"
    )))
}

pub(super) fn move_to_wire(last: &Move) -> pb::Move {
    let phase = match last.phase {
        MovePhase::Copying => pb::MovePhase::Copying,
        MovePhase::Following => pb::MovePhase::Following,
        MovePhase::Fenced => pb::MovePhase::Fenced,
        MovePhase::Aborting => pb::MovePhase::Aborting,
        MovePhase::Aborted => pb::MovePhase::Aborted,
        MovePhase::Moved => pb::MovePhase::Moved,
        MovePhase::Receiving => pb::MovePhase::Receiving,
        MovePhase::Received => pb::MovePhase::Received,
    };
    let texts = [&*last.reason, &last.message]
        .into_iter()
        .filter(|text| !text.is_empty());
    pb::Move {
        phase: phase.into(),
        reference: last.reference.clone(),
        target_urls: last.target_urls.clone(),
        hold: last.hold,
        message: Vec::from_iter(texts).join("; "),
    }
}
