//! Reads: short ones on the worker, long ones on a blocking thread with reserved memory.

use super::connection::Connection;
use super::errors::refuse;
use super::report::{count_keys_of_txn, encoded};
use super::work::{Estimator, LONG_RANGE_BYTES, Work};
use holdfast_auth::{Authorized, Policy, RequiredAccess};
use holdfast_connections::answer_body::Reply;
use holdfast_connections::connection_memory::{self, ConnectionMemory};
use holdfast_connections::long_answers::Share;
use holdfast_grpc_api::{status, to_wire};
use holdfast_node::state::State;
use holdfast_proto::etcdserverpb as pb;
use holdfast_shares::Resource;
use holdfast_state::request::{Range, Txn};
use holdfast_state::{Refusal, Tenant};
use holdfast_traces::{Phase, count, during, enter};
use std::sync::Arc;
use std::time::Instant;
use tonic::Status;

/// Smaller responses need no reservation after they are built.
pub(crate) const SHORT_ANSWER_BYTES: u64 = 64 << 10;

/// If a read exceeds its estimated size, it is retried with a limit multiplied by this factor.
const LONGER_READ_FACTOR: u64 = 4;

/// Memory of a long read for each key, besides its name and value: selection, row and message.
const READ_KEY_BYTES: u64 = 128;

/// Why a read failed.
pub(crate) enum Unread {
    /// The response would exceed the given limit.
    TooLong,
    Failed(Status),
}

impl From<Refusal> for Unread {
    fn from(refusal: Refusal) -> Unread {
        match refusal {
            Refusal::AnswerTooLarge { .. } => Self::TooLong,
            refusal => Self::Failed(refuse(refusal)),
        }
    }
}

impl From<Status> for Unread {
    fn from(status: Status) -> Unread {
        Self::Failed(status)
    }
}

/// Reads from the tenant of a connection, within the limits of its account.
pub(crate) struct Reader<'a> {
    connection: &'a Arc<Connection>,
    tenant: &'a Arc<Tenant>,
    memory: &'a Arc<ConnectionMemory>,
    state: &'a State,
}

impl<'a> Reader<'a> {
    pub(crate) fn new(connection: &'a Arc<Connection>) -> Self {
        Reader {
            connection,
            tenant: &connection.tenant,
            memory: &connection.memory,
            state: &connection.node().state,
        }
    }

    /// The size up to which a response is built on the runtime, without reserving memory.
    fn short_read_bytes(&self) -> u64 {
        match self.memory.is_crowded() {
            true => connection_memory::INCLUDED_BYTES as u64,
            false => LONG_RANGE_BYTES,
        }
    }

    fn spend_for(&self, work: Work) {
        self.memory.spend(work.units());
        count(|counts| counts.keys_examined = Some(work.keys));
    }

    pub(crate) async fn read(
        &self,
        range: Authorized<Range>,
    ) -> Result<Reply<pb::RangeResponse>, Status> {
        let work = Estimator::new(self.connection).work(range.request());
        self.spend_for(work);
        if !work.is_long() {
            match self.read_now(&range, self.short_read_bytes()) {
                Err(Unread::TooLong) => {}
                Err(Unread::Failed(status)) => return Err(status),
                Ok(answer) => return Ok(self.reply(answer)),
            }
        }
        let range = Arc::new(range);
        // Also encode off the runtime, which takes as long as the read.
        let read = |connection: Arc<Connection>, most| {
            let range = range.clone();
            move || Reader::new(&connection).read_now(&range, most).map(encoded)
        };
        let (reply, share) = Box::pin(self.read_long(work, read)).await?;
        Ok(reply.with_share(share))
    }

    /// Reads and encodes a list other than a range, off the runtime if it is long.
    pub(crate) async fn read_list<M: prost::Message + 'static>(
        &self,
        work: Work,
        read: impl Fn(&Arc<Connection>) -> Result<M, Status> + Clone + Send + 'static,
    ) -> Result<Reply<M>, Status> {
        self.spend_for(work);
        if !work.is_long() {
            return Ok(self.reply(read(self.connection)?));
        }
        let read = |connection: Arc<Connection>, _| {
            let read = read.clone();
            move || Ok(encoded(read(&connection)?))
        };
        let (reply, share) = Box::pin(self.read_long(work, read)).await?;
        Ok(reply.with_share(share))
    }

    /// The largest response exceeds its reservation by a third, but there is only one at a time.
    pub(crate) fn long_read_bytes_max(&self) -> u64 {
        self.memory.account().ceiling(Resource::LongReads) * 2 / 3
    }

    /// Reads off the runtime, with memory reserved for the response. The index does not know the
    /// size of rows, so the read counts them, and starts again with more memory if it must.
    pub(crate) async fn read_long<T, F>(
        &self,
        work: Work,
        read: impl Fn(Arc<Connection>, u64) -> F,
    ) -> Result<(T, Share), Status>
    where
        T: Send + 'static,
        F: FnOnce() -> Result<T, Unread> + Send + 'static,
    {
        let _permit = during(Phase::Queue, self.memory.read_permit()).await;
        let account = self.memory.account();
        let ceiling = account.ceiling(Resource::LongReads);
        let of_keys = work.keys.saturating_mul(READ_KEY_BYTES).min(ceiling / 4);
        // The response is in memory twice: as it was read, and as it is sent.
        let fitting = |memory: u64| memory.saturating_sub(of_keys) / 2;
        let limit = self.long_read_bytes_max();
        let (mut too_few, mut bytes) = (0, work.bytes.max(LONG_RANGE_BYTES));
        loop {
            // Do not wait for other accounts because of an estimate. Their holdings may still grow.
            let attainable = fitting(account.limit(Resource::LongReads)) * 3 / 4;
            let most = bytes
                .min(attainable.max(too_few * 3 / 2).max(SHORT_ANSWER_BYTES))
                .min(limit);
            // A client with many unread bytes has to read them first.
            during(
                Phase::Queue,
                self.memory.room(connection_memory::Kind::Long),
            )
            .await;
            let memory = self
                .connection
                .share_of(Resource::LongReads, 2 * most + of_keys)
                .await?;
            let read = read(self.connection.clone(), most);
            // A cancelled call does not stop the read, so the read owns the reservation.
            let (answer, memory) = self
                .connection
                .in_turn(Resource::ReadThreads, move || (read(), memory))
                .await?;
            match answer {
                Ok(answer) => return Ok((answer, memory)),
                Err(Unread::Failed(status)) => return Err(status),
                Err(Unread::TooLong) if most < limit => {
                    (too_few, bytes) = (most, most.saturating_mul(LONGER_READ_FACTOR));
                }
                Err(Unread::TooLong) => {
                    return Err(refuse(Refusal::AnswerTooLarge { limit }));
                }
            }
        }
    }

    pub(crate) async fn read_txn(
        &self,
        txn: Authorized<Txn>,
    ) -> Result<Reply<pb::TxnResponse>, Status> {
        let work = Estimator::new(self.connection).work_of_txn(txn.request());
        self.spend_for(work);
        if !work.is_long() {
            match self.read_txn_now(&txn, self.short_read_bytes()) {
                Err(Unread::TooLong) => {}
                Err(Unread::Failed(status)) => return Err(status),
                Ok(answer) => return Ok(self.reply(answer)),
            }
        }
        let txn = Arc::new(txn);
        let read = |connection: Arc<Connection>, most| {
            let txn = txn.clone();
            move || {
                Reader::new(&connection)
                    .read_txn_now(&txn, most)
                    .map(encoded)
            }
        };
        let (reply, share) = Box::pin(self.read_long(work, read)).await?;
        Ok(reply.with_share(share))
    }

    fn read_txn_now(&self, txn: &Authorized<Txn>, most: u64) -> Result<pb::TxnResponse, Unread> {
        let tenants = &self.state.tenants;
        enter(Phase::Store, Instant::now());
        let answer = tenants.read_txn(self.tenant, txn.request(), most);
        enter(Phase::Encoding, Instant::now());
        self.recheck(txn)?;
        let answer = answer?;
        count_keys_of_txn(&answer);
        let header = self.connection.header_at(answer.revision);
        Ok(to_wire::txn(answer, header))
    }

    fn read_now(&self, range: &Authorized<Range>, most: u64) -> Result<pb::RangeResponse, Unread> {
        let begun = Instant::now();
        enter(Phase::Store, begun);
        let answer = self
            .state
            .tenants
            .range_within(self.tenant, range.request(), most);
        let took = begun.elapsed();
        enter(Phase::Encoding, begun + took);
        self.state.metrics.ranged(took, answer.is_ok());
        self.recheck(range)?;
        let answer = answer?;
        count(|counts| counts.keys_returned = Some(answer.rows.len() as u64));
        let header = self.connection.header_at(answer.revision);
        Ok(to_wire::range(answer, header))
    }

    /// Authorizes a read again after it is done. It may have waited, and returned data written
    /// after the caller lost its permission. The state machine applies permission changes before
    /// later writes, so the permissions are at least as recent as the data.
    fn recheck<T: RequiredAccess>(&self, read: &Authorized<T>) -> Result<(), Status> {
        self.tenant
            .auth()
            .access(read.caller())
            .and_then(|access| access.permits(Policy::KeyScoped, read.request()))
            .map_err(status::denied)
    }

    /// Encodes a response and, unless it is small, counts it as unsent from now on.
    pub(crate) fn reply<M: prost::Message>(&self, answer: M) -> Reply<M> {
        let reply = encoded(answer);
        match reply.message_bytes() as u64 >= SHORT_ANSWER_BYTES {
            true => reply.pending(self.memory),
            false => reply,
        }
    }
}
