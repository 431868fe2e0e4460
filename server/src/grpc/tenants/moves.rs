//! The RPC `TenantMove`. It only changes the phase; `crate::moves` does the work.

use super::{TenantsService, refused};
use crate::calls::call::Call;
use crate::moves::{Client, MOVES_MAX, protections, status};
use holdfast_certs::Target;
use holdfast_connections::answer_body::Reply;
use holdfast_login::unix_now;
use holdfast_moves::{
    Assessment, FORCED_WARNING, Risk, check_levels, check_movable, confirm_moved, forced_step,
    inquiry,
};
use holdfast_proto::fleet::{TransferRequest, TransferResponse, transfer_request::Step};
use holdfast_proto::{Rpc, admin as pb};
use holdfast_state::{
    Command, MOVE_TEXT_BYTES_MAX, MOVE_URLS_MAX, Move, MovePhase, MoveStep, Tenant, TenantChange,
    TenantError, TenantRecord, TenantUid,
};
use holdfast_storage::TenantId;
use holdfast_storage::level::SECOND_LEVEL;
use std::sync::Arc;
use std::time::Duration;
use tonic::{Request, Status};

const REFERENCE_BYTES_MAX: usize = 64;
/// How long an order waits for a target that may be lost: less than a command's default timeout.
const INQUIRY_TIMEOUT: Duration = Duration::from_secs(3);

impl TenantsService<'_> {
    pub(crate) async fn tenant_move(
        &self,
        request: Request<pb::TenantMoveRequest>,
    ) -> Result<Reply<pb::TenantMoveResponse>, Status> {
        let (call, wire) = Call::begin(self.connection, Rpc::TenantMove, request).await;
        let urls = wire.target_urls[..wire.target_urls.len().min(MOVE_URLS_MAX)].join(",");
        let accepted = Risk::parse_all(&wire.accept)
            .map_err(|error| Status::invalid_argument(format!("etcdserver: {error}")));
        let mut object = format!("{}, {} {urls}", wire.name, wire.action().as_str_name());
        if let Ok(bits @ 1..) = accepted {
            object += &format!(" accepting {}", Risk::names(bits));
        }
        call.entry().object(object.trim_end());
        call.run(async {
            call.check_policy().await?;
            self.connection.linearizable().await?;
            let accepted = accepted?;
            loop {
                let (id, record) = self.record_named(&wire.name)?;
                let result = Box::pin(self.order(&call, (id, &record), &wire, accepted)).await;
                // If the leader has begun the copy again since the read, the steps had a stale id.
                // Each repetition needs a further restart, and restarts need a failed copy.
                if result.is_ok() || !was_restarted(&record, &self.record_named(&wire.name)?.1) {
                    return result;
                }
            }
        })
        .await
        .map(Reply::new)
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

    async fn order(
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
        let commit = |step| self.commit_step(call, record.uid, last.id, step);
        if let Abort | ForceAbort = wire.action() {
            let aborted = commit(MoveStep::Abort(
                "an administrator has aborted the move".to_owned(),
            ))
            .await?;
            let (_, now) = self.record_named(&wire.name)?;
            let is_closed = |it: &&Move| {
                it.id == last.id && matches!(it.phase, MovePhase::Aborting | MovePhase::Moved)
            };
            return match now.last_move.as_deref().filter(is_closed) {
                Some(last) if wire.action() == ForceAbort => {
                    self.force_open(call, record, last).await
                }
                _ => Ok(aborted),
            };
        }
        if accepted & !last.accepted_risks.unwrap_or(!Risk::SourceBackup.bit()) != 0 {
            commit(MoveStep::Accept(accepted)).await?;
        }
        let mut response = commit(if wire.action() == Finish {
            MoveStep::Finish
        } else {
            MoveStep::Start(Box::new(last.clone()))
        })
        .await?;
        if last.phase == MovePhase::Moved {
            match self.ask(record.uid, last).await {
                Some(answer) => confirm_moved(&answer).map_err(status)?,
                None => "the tenant has moved earlier, and the target does not answer now"
                    .clone_into(&mut response.warning),
            }
        }
        Ok(response)
    }

    async fn ask(&self, uid: TenantUid, last: &Move) -> Option<TransferResponse> {
        let mut target = Client::new(self.connection.node(), &last.target_urls);
        tokio::time::timeout(INQUIRY_TIMEOUT, target.call(&inquiry(uid, last)))
            .await
            .ok()?
            .ok()
    }

    async fn force_open(
        &self,
        call: &Call<'_>,
        record: &TenantRecord,
        last: &Move,
    ) -> Result<pb::TenantMoveResponse, Status> {
        let answer = self.ask(record.uid, last).await;
        let (step, is_forced) =
            forced_step(last, self.state.tenants.members().level(), answer.as_ref())
                .map_err(status)?;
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
        check_movable(&tenant, level).map_err(status)?;
        let mut new = Move {
            id: u128::from(unix_now()) << 64 | u128::from(rand::random::<u64>()),
            source_cluster: self.identity.cluster,
            hold: wire.hold,
            reference: wire.reference.clone(),
            target_urls: wire.target_urls.clone(),
            // Only the leader waits for the backup, so that override needs the record.
            accepted_risks: (level >= SECOND_LEVEL || Risk::SourceBackup.is_in(accepted))
                .then_some(accepted),
            ..Move::default()
        };
        let mut client = Client::new(node, &new.target_urls);
        client.check_settings().map_err(status)?;
        let mut request = TransferRequest {
            level,
            wants_protections: true,
            ..inquiry(record.uid, &new)
        };
        let target = client.call(&request).await.map_err(status)?;
        check_levels(level, target.level).map_err(status)?;
        new.target_cluster = target.cluster_id;
        if new.target_cluster == new.source_cluster {
            return Err(Status::failed_precondition(
                "the target is the cluster that has the tenant",
            ));
        }
        self.until_applied(&tenant).await?;
        let own = protections(node, self.connection.tls.as_deref());
        let found = Assessment::new(&tenant, record, &own, target.protections.as_ref());
        let mut response = pb::TenantMoveResponse::default();
        if wire.action() == pb::MoveAction::DryRun {
            record.check_startable().map_err(refused)?;
            request.step = Some(Step::Check(found.offer));
            client.call(&request).await.map_err(status)?;
        } else if let Some(objection) = found.objection(accepted).filter(|_| !target.serves()) {
            return Err(Status::failed_precondition(objection));
        } else {
            response = self
                .commit_step(call, record.uid, new.id, MoveStep::Start(Box::new(new)))
                .await?;
        }
        let shown = |(risk, description): (Risk, String)| pb::MoveRisk {
            name: risk.name().to_owned(),
            description,
        };
        response.risks = found.risks.into_iter().map(shown).collect();
        Ok(response)
    }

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
        && moves.is_some_and(|(old, new)| old.reference == new.reference && old.id < new.id)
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

pub(super) fn shown(last: &Move) -> pb::Move {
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
