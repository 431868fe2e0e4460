//! Commits a call's command through the log, and completes the rows that it returns.

use super::admission::ResponsePermit;
use super::call::Call;
use crate::grpc::Connection;
use crate::grpc::kv::refuse;
use holdfast_auth::Authorized;
use holdfast_connections::long_answers::Share;
use holdfast_shares::{Account, Resource};
use holdfast_state::{ANSWER_BYTES_MAX, Answer, AnswerSize, Command, DeferredAnswer, Refusal};
use holdfast_traces::{Phase, enter};
use std::sync::Arc;
use std::time::Instant;
use tonic::Status;

/// The memory reserved for the rows that a command returns.
pub(crate) enum RowsShare {
    UntilMade(Share),
    UntilRead(Share),
}

/// Assumed maximum length of a value, to reserve memory before it is read.
const VALUE_BYTES_ASSUMED: u64 = 2 << 20;

/// The store revision in a response.
fn revision_of(answer: &Answer) -> i64 {
    match answer {
        Answer::Put(answer) => answer.revision,
        Answer::Delete(answer) => answer.revision,
        Answer::Txn(answer) => answer.revision,
        Answer::Deferred(_) => revision_of(answer.so_far()),
        Answer::Compacted { revision }
        | Answer::LeaseGranted { revision, .. }
        | Answer::LeaseRevoked { revision }
        | Answer::Done { revision, .. } => *revision,
        // Changes of members and tenants have no revision.
        Answer::Members(_) | Answer::Tenant(..) => 0,
    }
}

impl Connection {
    /// Admits a command, commits it through the log and waits for its result.
    ///
    /// # Errors
    /// The command was rejected, or its result is unknown.
    pub(crate) async fn write(
        &self,
        account: &Arc<Account>,
        command: Authorized<Command>,
    ) -> Result<(Answer, Option<ResponsePermit>), Status> {
        let permit = self.admit_write(account, &command).await?;
        let proposed = self.worker.propose(&self.tenant, account, command, permit);
        let (answer, permit) = proposed.await.map_err(|error| self.unanswered(error))?;
        Ok((answer, permit.applied()))
    }

    /// Like [`write`](Self::write), for a call that returns no rows. Its audit record gets the revision.
    pub(crate) async fn commit(
        &self,
        call: &Call<'_>,
        command: Authorized<Command>,
    ) -> Result<Answer, Status> {
        let (answer, _) = self.write(call.account(), command).await?;
        call.entry().revision(revision_of(&answer));
        Ok(answer)
    }

    /// Like [`commit`](Self::commit), for commands that may return rows.
    pub(crate) async fn commit_rows(
        self: &Arc<Self>,
        call: &Call<'_>,
        command: Authorized<Command>,
    ) -> Result<(Answer, Option<RowsShare>), Status> {
        let (answer, permit) = self.write(call.account(), command).await?;
        call.entry().revision(revision_of(&answer));
        let Some(ResponsePermit {
            rows, mut share, ..
        }) = permit
        else {
            return Ok((answer, None));
        };
        let size = answer.size();
        if size.rows + size.missing_rows > rows {
            share = Box::pin(self.enlarged(share, size)).await?;
        }
        let (answer, share) = match answer {
            Answer::Deferred(deferred) => Box::pin(self.complete(*deferred, share)).await?,
            answer => (answer, share),
        };
        Ok((answer, Some(share)))
    }

    /// The memory to reserve for rows of unknown size.
    pub(crate) fn bytes_of_rows(&self, rows: u64) -> u64 {
        // A value is at most as long as a request. If that limit is above 2 MiB, assume that few
        // values are longer.
        let value = (self.node().config.max_request_bytes as u64).min(VALUE_BYTES_ASSUMED);
        rows.saturating_mul(value).min(ANSWER_BYTES_MAX)
    }

    /// Replaces a reservation that is too small, because commands before this one in the log have
    /// added keys.
    async fn enlarged(&self, share: RowsShare, size: AnswerSize) -> Result<RowsShare, Status> {
        let bytes = (size.bytes + self.bytes_of_rows(size.missing_rows)).min(ANSWER_BYTES_MAX);
        let (RowsShare::UntilMade(held) | RowsShare::UntilRead(held)) = &share;
        if held.is_for(bytes) {
            return Ok(share);
        }
        let answers = &self.node().admission.long_answers;
        if let Some(larger) = answers.try_take(Resource::ManyRows, bytes, &self.memory) {
            return Ok(RowsShare::UntilRead(larger));
        }
        // `too many requests` would say that the command was not executed.
        let lost = || refuse(Refusal::AnswerLost);
        // What the answer has already must count during the wait. As `ManyRows`, it could block
        // the calls that wait for more of them.
        let meanwhile = match share {
            RowsShare::UntilMade(held) if held.is_for(size.bytes) => held,
            other => {
                drop(other);
                let taken = answers.try_take(Resource::FewRows, size.bytes, &self.memory);
                taken.ok_or_else(lost)?
            }
        };
        meanwhile.shrink(size.bytes);
        let share = self.share_of(Resource::ManyRows, bytes).await;
        share.map(RowsShare::UntilRead).map_err(|_| lost())
    }

    /// Reads the remaining rows of a command's response off the runtime, like a long read.
    async fn complete(
        self: &Arc<Self>,
        deferred: DeferredAnswer,
        share: RowsShare,
    ) -> Result<(Answer, RowsShare), Status> {
        self.memory.spend(deferred.missing_rows());
        let connection = self.clone();
        // A cancelled call does not stop the read, so the read owns the reservation.
        let read = move || {
            enter(Phase::Store, Instant::now());
            let tenants = &connection.node().state.tenants;
            (tenants.complete(&connection.tenant, deferred), share)
        };
        let (answer, share) = self.in_turn(Resource::ReadThreads, read).await?;
        Ok((answer.map_err(refuse)?, share))
    }
}
