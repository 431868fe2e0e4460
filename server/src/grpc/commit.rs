//! Commits a call's command through the log, and reserves memory for the rows that it returns.

use super::Connection;
use super::call::Call;
use super::kv::refuse;
use super::work::returns_rows;
use holdfast_accounts::Resource;
use holdfast_auth::Authorized;
use holdfast_connections::connection_memory;
use holdfast_connections::long_answers::Share;
use holdfast_tenant::{
    ANSWER_BYTES_MAX, Answer, AnswerSize, Command, DeferredAnswer, KeyReservation,
    LeaseReservation, Refusal, SpaceReservation,
};
use holdfast_traces::{Phase, during, enter};
use std::sync::Arc;
use std::time::Instant;
use tonic::Status;

/// What a command may add to the tenant's keys, leases and size.
pub(super) type Reserved = (
    Option<KeyReservation>,
    Option<LeaseReservation>,
    Option<SpaceReservation>,
);

/// The memory reserved for the rows that a command returns.
pub(super) enum RowsShare {
    UntilMade(Share),
    UntilRead(Share),
}

/// Commands that may return more rows have a lower concurrency limit per connection.
const FEW_ROWS: u64 = 8;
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
    /// Commits a command through the log and waits for its result.
    ///
    /// # Errors
    /// The command was rejected, or its result is unknown.
    pub(super) async fn commit(
        &self,
        call: &Call<'_>,
        command: Authorized<Command>,
    ) -> Result<Answer, Status> {
        self.commit_reserved(call, command, ()).await
    }

    /// Like [`commit`](Self::commit), for commands that reserve a part of a limit.
    pub(super) async fn commit_reserved<R: Send + 'static>(
        &self,
        call: &Call<'_>,
        command: Authorized<Command>,
        reserved: R,
    ) -> Result<Answer, Status> {
        let proposed = self
            .worker
            .propose(&self.tenant, call.account(), command, reserved);
        let (answer, _reserved) = proposed.await.map_err(|error| self.unanswered(error))?;
        call.entry().revision(revision_of(&answer));
        Ok(answer)
    }

    /// Like [`commit`](Self::commit), for commands that may return rows. Such responses can be
    /// large, so their number is limited. If there may be more than a few rows, memory stays
    /// reserved until the client has read them.
    pub(super) async fn commit_rows(
        self: &Arc<Self>,
        call: &Call<'_>,
        command: Authorized<Command>,
        reserved: Reserved,
    ) -> Result<(Answer, Option<RowsShare>), Status> {
        if !returns_rows(command.request()) {
            let answer = match reserved {
                (None, None, None) => self.commit(call, command).await?,
                reserved => self.commit_reserved(call, command, reserved).await?,
            };
            return Ok((answer, None));
        }
        let rows = self.rows_answered(command.request());
        // Commands before it may add keys to ranges that are empty now.
        let most = self.bytes_of_rows(rows.max(1));
        let is_many = rows > FEW_ROWS;
        let resource = match is_many {
            true => Resource::ManyRows,
            // A separate resource, so that these writes do not wait for other clients to read.
            false => Resource::FewRows,
        };
        let mut waits = !self.memory.has_permits(is_many);
        let _turn = during(Phase::Queue, self.memory.permit(is_many)).await;
        let share = loop {
            during(
                Phase::Queue,
                self.memory.room(connection_memory::Kind::Short),
            )
            .await;
            let at_once = self
                .node()
                .long_answers
                .try_take(resource, most, &self.memory);
            waits |= at_once.is_none();
            let share = match at_once {
                Some(share) => share,
                None => self.share_of(resource, most).await?,
            };
            // Other responses of the connection may have been built during the wait.
            if self.memory.has_room(connection_memory::Kind::Short) {
                break share;
            }
        };
        if waits {
            // Let a cancelled call be dropped here. Otherwise, of thousands of cancelled calls,
            // each would still send its command.
            tokio::task::yield_now().await;
        }
        let held = (share, reserved);
        let proposed = self
            .worker
            .propose(&self.tenant, call.account(), command, held);
        let (answer, (share, reserved)) = proposed.await.map_err(|error| self.unanswered(error))?;
        drop(reserved);
        call.entry().revision(revision_of(&answer));
        let mut share = match is_many {
            true => RowsShare::UntilRead(share),
            false => RowsShare::UntilMade(share),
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
    fn bytes_of_rows(&self, rows: u64) -> u64 {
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
        let answers = &self.node().long_answers;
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
            let tenants = &connection.node().tenants;
            (tenants.complete(&connection.tenant, deferred), share)
        };
        let (answer, share) = self.in_turn(Resource::ReadThreads, read).await?;
        Ok((answer.map_err(refuse)?, share))
    }
}
