//! The source of a move. Its leader runs one task for each move, which can be cancelled anywhere:
//! the next task continues from the replicated state of both clusters.

use super::client::Client;
use super::local::{commit, failed, find, leading_term, read};
use holdfast_auth::Caller;
use holdfast_config::Profile;
use holdfast_login::unix_now;
use holdfast_node::Node;
use holdfast_proto::fleet::transfer_request::Step;
use holdfast_proto::fleet::{CopyState, Offer, TransferRequest, TransferResponse};
use holdfast_state::{
    AlarmKind, Command, Export, ImportStep, Move, MovePhase, MoveStep, ServingState, Tenant,
    TenantChange, TenantRecord, TenantUid,
};
use holdfast_storage::TenantId;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

/// How often leadership and phases are checked, and a held move sends its changes.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// How long one step is repeated. Afterwards the export is released, so that compaction continues.
const STEP_PATIENCE: Duration = Duration::from_secs(30);
/// The least time between two messages, each of which is an entry of the log.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// The fence follows a round that has sent at most this much. The last round is then short, too.
const FENCE_AFTER_BYTES: u64 = 4 << 20;
/// Histories that are copied at once. Each can keep a core busy on both sides.
const COPIES_MAX: usize = 2;
/// How long the moved copy stays, to send late clients away and to report the result.
const MOVED_KEPT_SECS: u64 = 3_600;
/// How long the target can confirm an abort again, if the source fails before it has reopened.
const DISCARDED_KEPT_SECS: u32 = 7 * 86_400;
const CATCHING_UP: &str =
    "catching up with new writes; if this lasts, lower the tenant's limit units-per-second";
const UNKNOWN: &str = "the tenant stays fenced, because the target may have opened: if another cluster serves it, delete it here; otherwise force the abort";

/// Refuses a tenant whose state is incomplete or doubtful.
pub(crate) fn check_movable(tenant: &Tenant) -> Result<(), Status> {
    if tenant.serving.transfers().import.is_some()
        || tenant.serving.is(ServingState::FencedForMigration)
    {
        Err(Status::failed_precondition(
            "the tenant cannot move during a migration, import or rollback",
        ))
    } else if tenant.alarms.has(AlarmKind::Corrupt) {
        Err(Status::failed_precondition(
            "the tenant cannot move while it has the alarm CORRUPT",
        ))
    } else {
        Ok(())
    }
}

/// Keeps a task running for each move, while this member leads. Never returns.
pub(super) async fn run(node: Arc<Node>) {
    let copies = Arc::new(Semaphore::new(COPIES_MAX));
    // A task is replaced if its term, the id of its move, or the wish to abort changes.
    let mut tasks = HashMap::<(u64, TenantUid, u128, bool), JoinHandle<()>>::new();
    let mut seen = None;
    loop {
        sleep(POLL_INTERVAL).await;
        let (term, registry) = (leading_term(&node), node.state.tenants.registry());
        if seen.replace((term, registry.changes())) == seen {
            continue;
        }
        let mut before = std::mem::take(&mut tasks);
        for (term, (_, record)) in term.into_iter().cycle().zip(registry.iter()) {
            let Some(last) = record.last_move.as_deref() else {
                continue;
            };
            let aborts = matches!(last.phase, MovePhase::Aborting | MovePhase::Aborted);
            let key = (term, record.uid, last.id, aborts);
            // The id is left out, because the copy may have begun again just before an abort.
            let was_sending = |&(old_term, uid, _, aborts): &_| {
                (old_term, uid, aborts) == (term, record.uid, false)
            };
            if let Some(task) = before.remove(&key) {
                tasks.extend((!task.is_finished()).then_some((key, task)));
            } else if last.phase.is_sending() || before.keys().any(was_sending) {
                let sender = Sender {
                    client: Client::new(&node, &last.target_urls),
                    node: node.clone(),
                    copies: copies.clone(),
                    term,
                    uid: record.uid,
                    id: last.id,
                    reported_at: None,
                };
                tasks.insert(key, tokio::spawn(sender.run()));
            }
        }
        before.values().for_each(JoinHandle::abort);
    }
}

struct Sender {
    node: Arc<Node>,
    client: Client,
    copies: Arc<Semaphore>,
    term: u64,
    uid: TenantUid,
    id: u128,
    reported_at: Option<Instant>,
}

impl Sender {
    async fn run(mut self) {
        while let Ok((tenant, _, last)) = self.state() {
            let is_own = last.source_cluster == self.node.identity.cluster;
            let result = match last.phase {
                MovePhase::Aborted => {
                    tracing::warn!(tenant = %tenant.name(), reason = last.reason, "aborted a move");
                    if is_own
                        && !matches!(
                            timeout(STEP_PATIENCE, self.call(Some(Step::DiscardSeconds(0)))).await,
                            Ok(Ok(_))
                        )
                    {
                        tracing::warn!(tenant = %tenant.name(), "cannot remove the copy of an aborted move: delete the tenant on the target");
                    }
                    return;
                }
                phase if !phase.is_sending() => {
                    let target = last.target_urls.join(",");
                    tracing::info!(tenant = %tenant.name(), target, "moved a tenant");
                    return self
                        .node
                        .cluster
                        .audit
                        .moved(&tenant, "has moved to another cluster");
                }
                MovePhase::Aborting if !is_own => Err(Status::unavailable(UNKNOWN)),
                _ if !is_own => Err(Status::failed_precondition(
                    "the source was restored from a backup",
                )),
                MovePhase::Aborting => self.confirm_abort().await,
                _ => self.send(&tenant).await,
            };
            match result {
                Ok(()) => continue,
                Err(error)
                    if error.code() == Code::FailedPrecondition
                        && last.phase != MovePhase::Aborting =>
                {
                    // If this fails, the next attempt meets the same refusal.
                    let _ = self
                        .commit(MoveStep::Abort(error.message().to_owned()))
                        .await;
                }
                Err(error) => self.report(error.message()).await,
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// The tenant with its record and this move.
    fn state(&self) -> Result<(Arc<Tenant>, Arc<TenantRecord>, Move), Status> {
        let found = find(&self.node, self.uid).and_then(|(tenant, record)| {
            let last = record
                .last_move
                .as_deref()
                .filter(|last| last.id == self.id)?
                .clone();
            Some((tenant, record, last))
        });
        found.ok_or_else(|| Status::unavailable("the move has changed"))
    }

    /// Copies, follows, fences, compares and opens. It skips what is done already.
    async fn send(&mut self, tenant: &Arc<Tenant>) -> Result<(), Status> {
        let was_fenced = tenant.serving.is(ServingState::FencedForMove);
        // After the fence, a missing copy may have been open. A new one would hide that.
        let offer = (!was_fenced).then_some(Step::Offer(self.offer()?));
        let mut copy = self.call(offer).await?;
        if copy.state() == CopyState::Open {
            return self.complete().await;
        }
        let copies = self.copies.clone();
        let mut turn = match copy.state() {
            CopyState::Empty => Some(copies.acquire().await),
            _ => None,
        };
        let mut export = self.export(tenant).await?;
        let mut compared = copy.revision;
        match copy.state() {
            CopyState::Empty | CopyState::Complete => {}
            // The last task may have ended before it compared its rows, or committed the abort.
            // The copy compacts only rows that were equal, and both sides have all later ones.
            CopyState::Following if export.compacted <= copy.compacted => {
                compared = copy.compacted;
            }
            // Rows that must be sent or compared may be pruned, among them deletions.
            CopyState::Copying | CopyState::Following if !was_fenced => {
                return self.commit(MoveStep::Restart).await;
            }
            _ => return Err(lost_copy()),
        }
        let mut is_final = was_fenced;
        loop {
            let bytes = self.round(&export, &mut copy, compared).await?;
            compared = export.revision;
            drop(turn.take());
            if is_final {
                return self.open(export).await;
            }
            let (_, _, last) = self.state()?;
            match last.phase {
                _ if bytes > FENCE_AFTER_BYTES => self.report(CATCHING_UP).await,
                MovePhase::Copying => self.commit(MoveStep::Follow).await?,
                MovePhase::Following if !last.hold => self.fence().await?,
                _ => {
                    self.report("").await;
                    sleep(POLL_INTERVAL).await;
                }
            }
            is_final = tenant.serving.is(ServingState::FencedForMove);
            export = self.export(tenant).await?;
        }
    }

    /// A target that is down, or has no room for the tenant as it is now, must not stop it.
    async fn fence(&mut self) -> Result<(), Status> {
        match self.call(Some(Step::Offer(self.offer()?))).await?.state() {
            CopyState::Following => self.commit(MoveStep::Fence).await,
            _ => Err(lost_copy()),
        }
    }

    /// Sends the rows that the copy lacks, and compares those after the revision `compared`.
    /// Returns the bytes that it has sent.
    async fn round(
        &mut self,
        export: &Arc<Export>,
        copy: &mut TransferResponse,
        compared: i64,
    ) -> Result<u64, Status> {
        let (mut bytes, begun) = (0, Instant::now());
        let mut steps = export.row_steps(copy.revision);
        while let (Some(step), rest) = read(move || Ok((steps.next().transpose()?, steps))).await? {
            steps = rest;
            bytes += self.import(step).await?;
            if begun.elapsed() > REPORT_INTERVAL {
                let message = match copy.state() {
                    CopyState::Empty => {
                        let [sent, all] =
                            [bytes, self.state()?.0.size_bytes()].map(|it| it / 1_000_000);
                        format!("sent {sent} MB; the tenant has {all} MB")
                    }
                    _ => CATCHING_UP.to_owned(),
                };
                self.report(&message).await;
            }
        }
        if compared < export.revision {
            let export = export.clone();
            let own = read(move || export.hash_rows(compared));
            self.compare(Step::HashRowsAfter(compared), own).await?;
        }
        // Only now, because the target would prune rows that are compared.
        if copy.state() == CopyState::Empty || copy.compacted < export.compacted {
            self.import(ImportStep::Follow {
                compacted: export.compacted,
            })
            .await?;
        }
        *copy = self.exchange(None).await?;
        Ok(bytes)
    }

    async fn open(&mut self, export: Arc<Export>) -> Result<(), Status> {
        let records = export.clone();
        for step in read(move || records.final_steps()).await? {
            self.import(step).await?;
        }
        self.compare(Step::HashState(true), read(move || export.hash_state()))
            .await?;
        match self.call(Some(Step::Open(self.offer()?))).await?.state() {
            CopyState::Open => self.complete().await,
            _ => Err(lost_copy()),
        }
    }

    async fn complete(&self) -> Result<(), Status> {
        self.commit(MoveStep::Complete(unix_now() + MOVED_KEPT_SECS))
            .await
    }

    /// The target's log decides between its opening and the abort.
    async fn confirm_abort(&mut self) -> Result<(), Status> {
        match self
            .call(Some(Step::DiscardSeconds(DISCARDED_KEPT_SECS)))
            .await?
            .state()
        {
            CopyState::Discarded => self.commit(MoveStep::Reopen).await,
            CopyState::Open => self.complete().await,
            _ => Err(Status::unavailable(UNKNOWN)),
        }
    }

    /// The tenant with all commands that this member has dispatched.
    async fn export(&self, tenant: &Arc<Tenant>) -> Result<Arc<Export>, Status> {
        self.node.linearizable(tenant).await.map_err(failed)?;
        check_movable(tenant)?;
        let (tenants, tenant) = (self.node.state.tenants.clone(), tenant.clone());
        let export = read(move || tenants.export(&tenant)).await?;
        // A follower may have installed a snapshot, which lacks the pinned rows.
        match leading_term(&self.node) == Some(self.term) {
            true => Ok(Arc::new(export)),
            false => Err(Status::unavailable("the leader has changed")),
        }
    }

    fn offer(&self) -> Result<Offer, Status> {
        let (tenant, record, _) = self.state()?;
        Ok(Offer {
            record: record.encode(),
            bytes: tenant.size_bytes(),
            leases: tenant.leases.count() as u64,
            is_strict: self.node.identity.profile == Profile::Strict,
        })
    }

    async fn compare(
        &mut self,
        step: Step,
        own: impl Future<Output = Result<u32, Status>>,
    ) -> Result<(), Status> {
        let (copy, own) = tokio::try_join!(self.exchange(Some(step)), own)?;
        match copy.hash == own {
            true => Ok(()),
            false => Err(Status::failed_precondition(
                "the copy differs from the source",
            )),
        }
    }

    /// Returns the bytes that it has sent.
    async fn import(&mut self, step: ImportStep) -> Result<u64, Status> {
        let mut encoded = Vec::new();
        Command::Import(step).encode(TenantId::DEFAULT, &Caller::Server, &mut encoded);
        let bytes = encoded.len() as u64;
        self.exchange(Some(Step::Import(encoded.into()))).await?;
        Ok(bytes)
    }

    /// Like [`Sender::call`], for a copy that must still be receiving.
    async fn exchange(&mut self, step: Option<Step>) -> Result<TransferResponse, Status> {
        let copy = self.call(step).await?;
        match copy.state() {
            CopyState::Missing | CopyState::Open | CopyState::Discarded => Err(lost_copy()),
            _ => Ok(copy),
        }
    }

    async fn call(&mut self, step: Option<Step>) -> Result<TransferResponse, Status> {
        let request = TransferRequest {
            tenant_uid: self.uid.0.to_be_bytes().to_vec().into(),
            move_id: self.id.to_be_bytes().to_vec().into(),
            cluster_id: self.state()?.2.target_cluster,
            level: self.node.state.tenants.members().level(),
            step,
        };
        let begun = Instant::now();
        loop {
            match self.client.call(&request).await {
                Err(error)
                    if error.code() == Code::Unavailable && begun.elapsed() < STEP_PATIENCE =>
                {
                    self.report(error.message()).await
                }
                result => return result,
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Shows a message to the administrators of all members.
    async fn report(&mut self, message: &str) {
        let is_new = self
            .state()
            .is_ok_and(|(_, _, last)| last.phase.is_sending() && last.message != message);
        if is_new
            && self
                .reported_at
                .is_none_or(|at| at.elapsed() >= REPORT_INTERVAL)
        {
            self.reported_at = Some(Instant::now());
            // The move does not depend on it.
            let _ = self.commit(MoveStep::Report(message.to_owned())).await;
        }
    }

    async fn commit(&self, step: MoveStep) -> Result<(), Status> {
        let change = TenantChange::Move {
            uid: self.uid,
            id: self.id,
            step,
        };
        commit(
            &self.node,
            self.term,
            TenantId::DEFAULT,
            Command::Tenant(change),
        )
        .await
    }
}

fn lost_copy() -> Status {
    Status::failed_precondition("the target has no copy that can be continued")
}
