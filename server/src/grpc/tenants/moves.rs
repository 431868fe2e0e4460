//! The RPC `TenantMove`. It only changes the phase; `crate::moves` does the work.

use super::{TenantsService, refused};
use crate::calls::call::Call;
use crate::moves::{MOVES_MAX, check_movable, check_target};
use holdfast_certs::Target;
use holdfast_connections::answer_body::Reply;
use holdfast_login::unix_now;
use holdfast_proto::{Rpc, admin as pb};
use holdfast_state::{
    Command, MOVE_TEXT_BYTES_MAX, MOVE_URLS_MAX, Move, MovePhase, MoveStep, TenantChange,
    TenantError, TenantRecord, TenantUid,
};
use holdfast_storage::TenantId;
use std::sync::Arc;
use tonic::{Request, Status};

const REFERENCE_BYTES_MAX: usize = 64;

impl TenantsService<'_> {
    pub(crate) async fn tenant_move(
        &self,
        request: Request<pb::TenantMoveRequest>,
    ) -> Result<Reply<pb::TenantMoveResponse>, Status> {
        let (call, wire) = Call::begin(self.connection, Rpc::TenantMove, request).await;
        let urls = wire.target_urls[..wire.target_urls.len().min(MOVE_URLS_MAX)].join(",");
        call.entry()
            .object(format!("{}, {} {urls}", wire.name, wire.action().as_str_name()).trim_end());
        call.run(async {
            call.check_policy().await?;
            self.connection.linearizable().await?;
            loop {
                let (id, record) = self.record_named(&wire.name)?;
                let (move_id, steps) = self.move_steps(id, &record, wire.clone()).await?;
                let result = self.commit_steps(&call, record.uid, move_id, steps).await;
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

    fn record_named(&self, name: &str) -> Result<(TenantId, Arc<TenantRecord>), Status> {
        let registry = self.state.tenants.registry();
        let found = registry
            .named(name)
            .map(|(id, record)| (id, record.clone()));
        found.ok_or_else(|| refused(TenantError::NotFound))
    }

    async fn commit_steps(
        &self,
        call: &Call<'_>,
        uid: TenantUid,
        id: u128,
        steps: Vec<MoveStep>,
    ) -> Result<pb::TenantMoveResponse, Status> {
        let mut tenant = None;
        for step in steps {
            let change = TenantChange::Move { uid, id, step };
            tenant = Some(self.change_tenant(call, Command::Tenant(change)).await?);
        }
        Ok(pb::TenantMoveResponse { tenant })
    }

    async fn move_steps(
        &self,
        id: TenantId,
        record: &TenantRecord,
        wire: pb::TenantMoveRequest,
    ) -> Result<(u128, Vec<MoveStep>), Status> {
        let last = record
            .last_move
            .as_deref()
            .filter(|last| wire.reference.is_empty() || last.reference == wire.reference);
        let abort = MoveStep::Abort("an administrator has aborted the move".to_owned());
        let steps = match wire.action() {
            pb::MoveAction::Unspecified => {
                return Err(Status::invalid_argument(
                    "etcdserver: unknown action of a move",
                ));
            }
            pb::MoveAction::Start => {
                let new = match last.filter(|_| !wire.reference.is_empty()) {
                    Some(repeated) => repeated.clone(),
                    None => Box::pin(self.new_move(id, wire)).await?,
                };
                return Ok((new.id, vec![MoveStep::Start(Box::new(new))]));
            }
            pb::MoveAction::Finish => vec![MoveStep::Finish],
            pb::MoveAction::Abort => vec![abort],
            pb::MoveAction::ForceAbort => vec![abort, MoveStep::Reopen],
        };
        Ok((
            last.ok_or_else(|| refused(TenantError::OtherMove))?.id,
            steps,
        ))
    }

    async fn new_move(&self, id: TenantId, wire: pb::TenantMoveRequest) -> Result<Move, Status> {
        if !(1..=MOVE_URLS_MAX).contains(&wire.target_urls.len())
            || wire.reference.len() > REFERENCE_BYTES_MAX
        {
            return Err(Status::invalid_argument(format!(
                "etcdserver: a move needs 1 to {MOVE_URLS_MAX} URLs, and its reference can have {REFERENCE_BYTES_MAX} bytes"
            )));
        }
        wire.target_urls.iter().try_for_each(|url| check_url(url))?;
        let tenant = self
            .state
            .tenants
            .get(id)
            .filter(|_| id != TenantId::DEFAULT);
        check_movable(&*tenant.ok_or_else(|| refused(TenantError::Default))?)?;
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
        Ok(Move {
            id: u128::from(unix_now()) << 64 | u128::from(rand::random::<u64>()),
            source_cluster: self.identity.cluster,
            target_cluster: check_target(self.connection.node(), &wire.target_urls).await?,
            hold: wire.hold,
            reference: wire.reference,
            target_urls: wire.target_urls,
            ..Move::default()
        })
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
