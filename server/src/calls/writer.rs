//! Commits a call's command through the log, and completes the rows that it returns.

use super::admission::{ResponsePermit, RowsShare, WriteAdmission};
use super::call::Call;
use super::connection::Connection;
use super::errors::refuse;
use super::reader::{Reader, SHORT_ANSWER_BYTES, Unread};
use super::report::encoded;
use super::work::{Estimator, LONG_RANGE_BYTES, Work};
use holdfast_auth::Authorized;
use holdfast_connections::answer_body::Reply;
use holdfast_connections::connection_memory::ConnectionMemory;
use holdfast_node::admission::Admission;
use holdfast_node::raft::worker::Worker;
use holdfast_shares::{Account, Resource};
use holdfast_state::{
    ANSWER_BYTES_MAX, Answer, AnswerSize, Command, DeferredAnswer, Refusal, Tenant,
};
use holdfast_traces::{Phase, enter};
use std::sync::Arc;
use std::time::Instant;
use tonic::Status;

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

/// Writes to the tenant of a connection. Each command passes admission first.
pub(crate) struct Writer<'a> {
    connection: &'a Arc<Connection>,
    tenant: &'a Arc<Tenant>,
    memory: &'a Arc<ConnectionMemory>,
    worker: &'a Arc<Worker>,
    admission: &'a Admission,
}

impl<'a> Writer<'a> {
    pub(crate) fn new(connection: &'a Arc<Connection>) -> Self {
        Writer {
            connection,
            tenant: &connection.tenant,
            memory: &connection.memory,
            worker: &connection.worker,
            admission: &connection.node().admission,
        }
    }

    /// Admits a command, commits it through the log and waits for its result.
    ///
    /// # Errors
    /// The command was rejected, or its result is unknown.
    pub(crate) async fn write(
        &self,
        account: &Arc<Account>,
        command: Authorized<Command>,
    ) -> Result<(Answer, Option<ResponsePermit>), Status> {
        let permit = WriteAdmission::new(self.connection)
            .admit_write(account, &command)
            .await?;
        let proposed = self.worker.propose(self.tenant, account, command, permit);
        let (answer, permit) = proposed
            .await
            .map_err(|error| self.connection.unanswered(error))?;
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
        &self,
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

    /// Replaces a reservation that is too small, because commands before this one in the log have
    /// added keys.
    async fn enlarged(&self, share: RowsShare, size: AnswerSize) -> Result<RowsShare, Status> {
        let bytes = (size.bytes + Estimator::new(self.connection).bytes_of_rows(size.missing_rows))
            .min(ANSWER_BYTES_MAX);
        let (RowsShare::UntilMade(held) | RowsShare::UntilRead(held)) = &share;
        if held.is_for(bytes) {
            return Ok(share);
        }
        let answers = &self.admission.long_answers;
        if let Some(larger) = answers.try_take(Resource::ManyRows, bytes, self.memory) {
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
                let taken = answers.try_take(Resource::FewRows, size.bytes, self.memory);
                taken.ok_or_else(lost)?
            }
        };
        meanwhile.shrink(size.bytes);
        let share = self.connection.share_of(Resource::ManyRows, bytes).await;
        share.map(RowsShare::UntilRead).map_err(|_| lost())
    }

    /// Reads the remaining rows of a command's response off the runtime, like a long read.
    async fn complete(
        &self,
        deferred: DeferredAnswer,
        share: RowsShare,
    ) -> Result<(Answer, RowsShare), Status> {
        self.memory.spend(deferred.missing_rows());
        let deferred = Arc::new(deferred);
        let read = |connection: Arc<Connection>, most| {
            let deferred = deferred.clone();
            move || {
                enter(Phase::Store, Instant::now());
                let tenants = &connection.node().state.tenants;
                tenants
                    .complete(&connection.tenant, &deferred, most)
                    .map_err(Unread::from)
            }
        };
        let first = read(self.connection.clone(), ANSWER_BYTES_MAX);
        // A cancelled call does not stop the read, so the read owns the reservation.
        let (answer, share) = self
            .connection
            .in_turn(Resource::ReadThreads, move || (first(), share))
            .await?;
        match answer {
            Ok(answer) => return Ok((answer, share)),
            Err(Unread::Failed(status)) => return Err(status),
            Err(Unread::TooLong) => drop(share),
        }
        let work = Work {
            keys: deferred.missing_rows(),
            bytes: 2 * ANSWER_BYTES_MAX,
        };
        let reader = Reader::new(self.connection);
        let limit = reader.long_read_bytes_max();
        match reader.read_long(work, read).await {
            Ok((answer, share)) => Ok((answer, RowsShare::UntilRead(share))),
            // Each error must say that the command was executed.
            Err(status) if status.message() == (Refusal::AnswerTooLarge { limit }).to_string() => {
                Err(refuse(Refusal::AnswerLeftOut {
                    limit: limit.max(ANSWER_BYTES_MAX),
                }))
            }
            Err(_) => Err(refuse(Refusal::AnswerLost)),
        }
    }

    /// Encodes a response that may have reserved memory; large ones are encoded off the runtime.
    pub(crate) async fn answer<M: prost::Message + 'static>(
        &self,
        answer: M,
        share: Option<RowsShare>,
    ) -> Result<Reply<M>, Status> {
        let share = match share {
            None => return Ok(encoded(answer)),
            Some(RowsShare::UntilMade(_)) if !self.memory.is_crowded() => {
                return Ok(Reader::new(self.connection).reply(answer));
            }
            Some(RowsShare::UntilMade(share) | RowsShare::UntilRead(share)) => share,
        };
        let bytes = answer.encoded_len() as u64;
        if bytes < SHORT_ANSWER_BYTES {
            return Ok(encoded(answer));
        }
        share.shrink(bytes);
        let encode = || {
            enter(Phase::Encoding, Instant::now());
            encoded(answer)
        };
        let reply = match bytes > LONG_RANGE_BYTES {
            true => {
                self.connection
                    .in_turn(Resource::ReadThreads, encode)
                    .await?
            }
            false => encode(),
        };
        Ok(reply.with_share(share))
    }
}
