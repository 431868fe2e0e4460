//! The source of a move. Its leader runs [`send`] for each move, and can stop anywhere: the next
//! leader continues from the replicated state of both clusters.
//!
//! The source copies the tenant in *rounds*: each sends the rows that the target's copy lacks, and
//! compares a checksum. After a short round it commits the *fence*, which stops the tenant here. It
//! then sends the rest, and asks the target to *open* the copy for clients.
//! `docs/internals/moves.md` has the phases.

use crate::moves::error::{MoveError, refused, unavailable};
use crate::moves::leader::{Event, Leader, Link, commit_step, find};
use crate::moves::level::{check_request, target_protections};
use crate::moves::orders::{DISCARDED_KEPT_SECS, check_movable, inquiry};
use crate::moves::risks::{Assessment, Risk};
use holdfast_auth::{AuthChange, Caller, Revocation, bounds};
use holdfast_proto::fleet::transfer_request::Step;
use holdfast_proto::fleet::{BackupState, CopyState, Offer, TransferRequest, TransferResponse};
use holdfast_state::{
    AlarmKind, Command, Export, ImportStep, KEPT_FOR_EVER, Move, MovePhase, MoveStep, Refusal,
    ServingState, Tenant, TenantRecord, TenantUid,
};
use holdfast_storage::TenantId;
use holdfast_storage::planted::{Defect, is_planted};
use std::sync::Arc;
use std::time::Duration;

/// How often new changes are sent while the move waits before its fence.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// How long one step is repeated. Afterwards the export is released, so that compaction continues.
const STEP_RETRY_TIMEOUT: Duration = Duration::from_secs(30);
/// Minimum time between two progress messages, because each is an entry of the log.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// The fence follows a round that has sent at most this much. The last round is then short, too.
const FENCE_AFTER_BYTES: u64 = 4 << 20;
const CATCHING_UP: &str =
    "catching up with new writes; if this lasts, lower the tenant's limit units-per-second";
const NOT_IN_BACKUP: &str = "waiting until the source's continuous backup has the move; if it \
                             fails, repair it, or repeat the command with --accept=source-backup";
const DAMAGED_ON_LEADER: &str =
    "the tenant is damaged on the leader, and must be repaired first: see `holdfastctl status`";
const TARGET_LACKS_MOVE: &str = "the tenant stays fenced, because the target does not know the move and may \
                       have opened: if another cluster serves it, delete it here; otherwise force \
                       the abort";
const TARGET_SERVES_TENANT: &str =
    "the tenant stays fenced, because the target serves it: delete it here";

/// Does the source's work for the move `id` of a tenant. Returns when that move has ended or has
/// another id, or when [`Leader::pause`] fails.
pub fn send(leader: &dyn Leader, link: &dyn Link, uid: TenantUid, id: u128) {
    let Some((tenant, _)) = find(leader.tenants(), uid) else {
        return;
    };
    let mut sender = MoveSender {
        leader,
        link,
        tenant,
        uid,
        id,
        target_level: 0,
        reported_at: None,
    };
    while let Ok((_, last)) = sender.state()
        && last.phase.is_sending()
    {
        let result = match last.phase {
            MovePhase::Aborting => sender.confirm_abort(),
            // Only the cluster that began a move may continue it.
            _ if last.source_cluster != leader.cluster_id() => {
                Err(refused("the source was restored from a backup"))
            }
            _ => sender.transfer(),
        };
        match result {
            Ok(()) => continue,
            Err(MoveError::Refused(reason)) if last.phase != MovePhase::Aborting => {
                // If this fails, the next attempt meets the same refusal.
                leader.notify(&sender.tenant, Event::Aborted(&reason));
                let _ = sender.commit(MoveStep::Abort(reason));
            }
            Err(error) => sender.report(&error.to_string()),
        }
        if leader.pause(RETRY_PAUSE).is_err() {
            return;
        }
    }
}

struct MoveSender<'a> {
    leader: &'a dyn Leader,
    link: &'a dyn Link,
    tenant: Arc<Tenant>,
    uid: TenantUid,
    id: u128,
    /// The format level in the target's last response. It never falls.
    target_level: u32,
    reported_at: Option<Duration>,
}

impl MoveSender<'_> {
    /// The tenant's record, and this move in it.
    fn state(&self) -> Result<(Arc<TenantRecord>, Move), MoveError> {
        let record = self
            .leader
            .tenants()
            .registry()
            .get(self.tenant.id)
            .cloned();
        let last = record
            .as_ref()
            .and_then(|record| record.last_move.as_deref().cloned());
        let found = record.zip(last.filter(|last| last.id == self.id));
        found.ok_or_else(|| unavailable("the move has changed"))
    }

    /// This move, unless it is being aborted.
    fn running_move(&self) -> Result<Move, MoveError> {
        let (_, last) = self.state()?;
        match last.phase {
            MovePhase::Copying | MovePhase::Following | MovePhase::Fenced => Ok(last),
            _ => Err(unavailable("the move is being aborted")),
        }
    }

    /// Runs the move: copies the history, follows new writes, fences the tenant, compares both
    /// copies, and lets the target open. Phases that are already complete are skipped.
    fn transfer(&mut self) -> Result<(), MoveError> {
        self.leader.linearize(self.uid)?;
        let last = self.running_move()?;
        let was_fenced = last.phase == MovePhase::Fenced;
        let mut copy = self.call(None)?;
        // After the fence, no new copy is begun: a missing copy may have served clients before it
        // was lost.
        if !was_fenced && copy.state() != CopyState::Open {
            // If the tenant moves back, the new copy replaces the old one that the target has kept
            // in case this cluster is lost.
            if copy.state() == CopyState::Missing
                && last.arrived_by != 0
                && self.waits_for_backup(&last, last.arrived_by)
            {
                return Err(unavailable(NOT_IN_BACKUP));
            }
            let offer = self.offer()?.map_err(unavailable)?;
            copy = self.call(Some(Step::Offer(offer)))?;
        }
        if copy.state() == CopyState::Open {
            return self.complete();
        }
        let mut copy_permit = (copy.state() == CopyState::Empty)
            .then(|| self.leader.acquire_copy_permit())
            .transpose()?;
        let quarantine_changes = self.tenant.quarantine.changes();
        let mut export = self.export()?;
        let mut compared = copy.revision;
        match copy.state() {
            CopyState::Empty | CopyState::Complete => {}
            // The last task may have ended before it compared its rows, or committed the abort.
            // The copy compacts only rows that were equal, and both sides have all later ones.
            CopyState::Following if export.compacted <= copy.compacted => compared = copy.compacted,
            // Rows that must be sent or compared may be pruned, among them deletions.
            CopyState::Copying | CopyState::Following if !was_fenced => {
                return self.commit(MoveStep::Restart);
            }
            _ => return Err(lost_copy()),
        }
        let mut is_final = was_fenced;
        loop {
            let bytes = self.send_round(&export, &mut copy, compared)?;
            compared = export.revision;
            drop(copy_permit.take());
            if is_final {
                return self.open(&export);
            }
            if bytes > FENCE_AFTER_BYTES {
                self.report(CATCHING_UP);
            } else if let Some(obstacle) = self.advance(quarantine_changes)? {
                self.report(&obstacle);
                self.leader.pause(POLL_INTERVAL)?;
            }
            is_final = self.running_move()?.phase == MovePhase::Fenced;
            export = self.export()?;
            // A repair installs the copy of a member that had no pin, and may have pruned rows that
            // the target lacks. The next attempt continues as a new leader does.
            self.tenant.quarantine.check_since(quarantine_changes)?;
        }
    }

    /// Whether the move must wait until this cluster's continuous backup has the move `move_id`.
    fn waits_for_backup(&self, last: &Move, move_id: u128) -> bool {
        self.leader.backup(self.tenant.id, move_id) == BackupState::Pending
            && !Risk::SourceBackup.is_in(last.accepted_risks.unwrap_or(0))
    }

    /// Commits the next phase after a short round, or returns why the source waits and serves.
    /// `quarantine_changes` is the count from the beginning of this attempt.
    fn advance(&mut self, quarantine_changes: u64) -> Result<Option<String>, MoveError> {
        let last = self.running_move()?;
        if last.phase == MovePhase::Copying {
            return self.commit(MoveStep::Follow).map(|()| None);
        } else if last.hold {
            // The administrator holds the move before the fence, which needs no message.
            return Ok(Some(String::new()));
        }
        // A source that is restored without the move would serve beside the target.
        if self.waits_for_backup(&last, self.id) && !is_planted(Defect::FenceBeforeBackup) {
            return Ok(Some(NOT_IN_BACKUP.to_owned()));
        }
        let offer = match self.offer()? {
            Ok(offer) => offer,
            Err(objection) => return Ok(Some(objection)),
        };
        // The tenant can raise this alarm itself, so only a comparison shows damage.
        if self.tenant.alarms.has(AlarmKind::Corrupt) {
            self.leader.verify(self.tenant.id)?;
        }
        self.adopt_revocations()?;
        // Repeat the offer, so that the tenant is not fenced for a target that is down or has no
        // space for it.
        if self.call(Some(Step::Offer(offer)))?.state() != CopyState::Following {
            return Err(lost_copy());
        }
        // After a repair the copy may have to begin again, which is possible only before the fence.
        self.tenant.quarantine.check_since(quarantine_changes)?;
        self.commit(MoveStep::Fence).map(|()| None)
    }

    /// Adds what this member's files revoke to the tenant's own list, which moves with it.
    fn adopt_revocations(&self) -> Result<(), MoveError> {
        for part in self
            .leader
            .departure(&self.tenant)
            .revocations
            .chunks(bounds::REVOCATIONS_PER_CHANGE)
        {
            let entries = part.iter().map(|target| Revocation {
                target: target.clone(),
                revoked_at: self.leader.unix_now(),
                revoked_by: Arc::default(),
            });
            self.leader.commit(
                self.tenant.id,
                Command::Auth(AuthChange::Revoke(entries.collect())),
            )?;
        }
        Ok(())
    }

    /// Sends the rows that the copy lacks, and compares those after the revision `compared`.
    /// Returns the bytes that it has sent.
    fn send_round(
        &mut self,
        export: &Export,
        copy: &mut TransferResponse,
        compared: i64,
    ) -> Result<u64, MoveError> {
        let (mut bytes, started_at) = (0, self.leader.elapsed());
        for step in export.row_steps(copy.revision) {
            bytes += self.import(step?)?;
            if self.leader.elapsed() > started_at + REPORT_INTERVAL {
                let [sent, all] = [bytes, self.tenant.size_bytes()].map(|it| it / 1_000_000);
                match copy.state() {
                    CopyState::Empty => {
                        self.report(&format!("sent {sent} MB; the tenant has {all} MB"))
                    }
                    _ => self.report(CATCHING_UP),
                }
            }
        }
        if compared < export.revision {
            self.compare(Step::HashRowsAfter(compared), || export.hash_rows(compared))?;
        }
        // Compact the copy only after the comparison, because the target would prune the compared
        // rows.
        if copy.state() == CopyState::Empty || copy.compacted < export.compacted {
            self.import(ImportStep::Follow {
                compacted: export.compacted,
            })?;
        }
        *copy = check_receiving(self.call(None)?)?;
        Ok(bytes)
    }

    /// After the fence: sends the state records, compares both copies, and lets the target serve.
    fn open(&mut self, export: &Export) -> Result<(), MoveError> {
        // The tenant may have changed its issuers or CAs just before the fence.
        let offer = self.offer()?.map_err(refused)?;
        if !self.leader.departure(&self.tenant).revocations.is_empty() {
            return Err(refused(
                "--client-crl-file revokes further certificates of the tenant since the fence: start the move again",
            ));
        }
        for step in export.final_steps()? {
            self.import(step)?;
        }
        self.compare(Step::HashState(true), || export.hash_state())?;
        self.running_move()?;
        match self.call(Some(Step::Open(offer)))?.state() {
            CopyState::Open => self.complete(),
            _ => Err(lost_copy()),
        }
    }

    /// Marks the tenant as moved. [`crate::moves::FollowUp`] decides later how long the old copy
    /// stays.
    fn complete(&self) -> Result<(), MoveError> {
        let (_, last) = self.state()?;
        self.commit(MoveStep::Complete(KEPT_FOR_EVER))?;
        self.leader
            .notify(&self.tenant, Event::Left(&last.target_urls));
        Ok(())
    }

    /// Asks the target to discard its copy. The target may have opened it first: the order in the
    /// target's log decides, and the source follows.
    fn confirm_abort(&mut self) -> Result<(), MoveError> {
        let copy = self.call(Some(Step::DiscardSeconds(DISCARDED_KEPT_SECS)))?;
        match copy.state() {
            _ if is_planted(Defect::ReopenWithoutDiscard) => self.commit(MoveStep::Reopen),
            CopyState::Discarded => self.commit(MoveStep::Reopen),
            CopyState::Open => self.complete(),

            _ if copy.serves() => Err(unavailable(TARGET_SERVES_TENANT)),
            _ => Err(unavailable(TARGET_LACKS_MOVE)),
        }
    }

    /// The tenant with all commands that this member has dispatched.
    fn export(&self) -> Result<Export, MoveError> {
        self.leader.linearize(self.uid)?;
        check_movable(&self.tenant)?;
        if self.tenant.serving.is(ServingState::RollingBack) {
            return Err(unavailable("waiting for the end of a rollback"));
        }
        // Without `--auto-repair`, damage begins no quarantine, and each attempt would copy all
        // rows before the damaged one again.
        let damage = self.leader.tenants().store().damage();
        if damage.iter().any(|it| it.tenant == self.tenant.id) {
            return Err(unavailable(DAMAGED_ON_LEADER));
        }
        let export = self.leader.tenants().export(&self.tenant)?;
        // `pause` fails if this member no longer leads. It may then have installed a snapshot,
        // which lacks the rows that the export needs.
        self.leader.pause(Duration::ZERO).map(|()| export)
    }

    /// The offer, or the objection if there are risks that the administrator has not accepted.
    fn offer(&mut self) -> Result<Result<Offer, String>, MoveError> {
        let target = self.call_with_retries(&TransferRequest {
            wants_protections: true,
            ..self.request(None)?
        })?;
        let ((record, last), own) = (
            self.state()?,
            self.leader.departure(&self.tenant).protections,
        );
        let found = Assessment::new(&self.tenant, &record, &own, target_protections(&target)?);
        // A target that has the tenant refuses in any case. The abort then leads to its report.
        let objection = found.objection(last.accepted_risks.unwrap_or(0));
        Ok(objection
            .filter(|_| !target.serves())
            .map_or(Ok(found.offer), Err))
    }

    /// Both sides compute their checksums at the same time.
    fn compare(
        &mut self,
        step: Step,
        own: impl FnOnce() -> Result<u32, Refusal>,
    ) -> Result<(), MoveError> {
        let response = self.link.send(self.request(Some(step.clone()))?);
        let own = own()?;
        match check_receiving(response().or_else(|_| self.call(Some(step)))?)?.hash == own {
            true => Ok(()),
            false => Err(refused("the copy differs from the source")),
        }
    }

    /// Returns the bytes that it has sent.
    fn import(&mut self, step: ImportStep) -> Result<u64, MoveError> {
        let mut encoded = Vec::new();
        Command::Import(step).encode(TenantId::DEFAULT, &Caller::Server, &mut encoded);
        let bytes = encoded.len() as u64;
        check_receiving(self.call(Some(Step::Import(encoded.into())))?)?;
        Ok(bytes)
    }

    fn request(&self, step: Option<Step>) -> Result<TransferRequest, MoveError> {
        let (_, last) = self.state()?;
        Ok(TransferRequest {
            cluster_id: last.target_cluster,
            level: self.leader.tenants().members().level(),
            step,
            ..inquiry(self.uid, &last)
        })
    }

    /// Sends a step, if the target can read it.
    fn call(&mut self, step: Option<Step>) -> Result<TransferResponse, MoveError> {
        let request = self.request(step)?;
        if check_request(&request, self.target_level).is_err() {
            // The target's level may have risen since its last response.
            self.call(None)?;
            check_request(&request, self.target_level)?;
        }
        self.call_with_retries(&request)
    }

    fn call_with_retries(
        &mut self,
        request: &TransferRequest,
    ) -> Result<TransferResponse, MoveError> {
        let deadline = self.leader.elapsed() + STEP_RETRY_TIMEOUT;
        loop {
            match self.link.send(request.clone())() {
                Err(MoveError::Unavailable(reason)) if self.leader.elapsed() < deadline => {
                    self.report(&reason)
                }
                result => return result.inspect(|copy| self.target_level = copy.level),
            }
            self.leader.pause(RETRY_PAUSE)?;
        }
    }

    /// Shows a message to the administrators of all members.
    fn report(&mut self, message: &str) {
        let is_new = self
            .state()
            .is_ok_and(|(_, last)| last.phase.is_sending() && last.message != message);
        let now = self.leader.elapsed();
        if is_new
            && self
                .reported_at
                .is_none_or(|at| now >= at + REPORT_INTERVAL)
        {
            self.reported_at = Some(now);
            // The message is only informational, so errors are ignored.
            let _ = self.commit(MoveStep::Report(message.to_owned()));
        }
    }

    fn commit(&self, step: MoveStep) -> Result<(), MoveError> {
        commit_step(self.leader, self.uid, self.id, step)
    }
}

/// Checks that the copy still takes steps.
fn check_receiving(copy: TransferResponse) -> Result<TransferResponse, MoveError> {
    match copy.state() {
        CopyState::Missing | CopyState::Discarded => Err(lost_copy()),
        // The next attempt completes the move.
        CopyState::Open => Err(unavailable("the target has opened")),
        CopyState::Empty | CopyState::Copying | CopyState::Following | CopyState::Complete => {
            Ok(copy)
        }
    }
}

fn lost_copy() -> MoveError {
    refused("the target has no copy that can be continued")
}
