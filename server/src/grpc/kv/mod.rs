//! The KV service.

pub(crate) mod large_request;
pub(crate) mod range_stream;

use super::{AnswerStream, Connection};
use crate::calls::call::Call;
use crate::calls::report::{count_keys, count_keys_of_txn, encoded};
use crate::calls::work::{LONG_RANGE_BYTES, Work};
use crate::calls::writer::RowsShare;
use holdfast_auth::{Authorized, Policy, RequiredAccess};
use holdfast_connections::answer_body::Reply;
use holdfast_connections::connection_memory;
use holdfast_connections::long_answers::Share;
use holdfast_grpc_api::{from_wire, status, to_wire};
use holdfast_proto::{Rpc, etcdserverpb as pb};
use holdfast_shares::Resource;
use holdfast_state::request::{Order, Range, Txn};
use holdfast_state::{Answer, Command, Refusal};
use holdfast_traces::{Phase, count, during, enter};
use range_stream::Pages;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tonic::{Code, Request, Status};

/// The error for a response of the wrong type, which is a bug in the server.
pub(crate) fn unexpected() -> Status {
    Status::internal("etcdserver: unexpected response from the state machine")
}

pub(crate) fn refuse(refusal: Refusal) -> Status {
    status::refused(&refusal)
}

/// The Kv service.
impl Connection {
    pub(crate) async fn range(
        self: &Arc<Self>,
        request: Request<pb::RangeRequest>,
    ) -> Result<Reply<pb::RangeResponse>, Status> {
        let (mut call, wire) = self.begin(Rpc::Range, request).await;
        let serializable = wire.serializable;
        if serializable {
            call.reads_locally();
        }
        // Pinned here, so that `run` does not copy it.
        call.run(pin!(async {
            let range = from_wire::range(wire).map_err(refuse)?;
            let mut range = call.authorize(range).await?;
            if !serializable {
                range = call.linearize(range).await?;
            }
            // Other responses may have used up the connection's limit during the wait.
            during(
                Phase::Queue,
                self.memory.room(connection_memory::Kind::Short),
            )
            .await;
            self.read(range).await
        }))
        .await
    }

    pub(crate) async fn put(
        self: &Arc<Self>,
        request: Request<pb::PutRequest>,
    ) -> Result<Reply<pb::PutResponse>, Status> {
        let (call, wire) = self.begin(Rpc::Put, request).await;
        call.run(pin!(async {
            let command = call.authorize(Command::Put(from_wire::put(wire))).await?;
            let committed = self.commit_rows(&call, command).await?;
            let (Answer::Put(answer), share) = committed else {
                return Err(unexpected());
            };
            let answer = pb::PutResponse {
                header: Some(self.header_at(answer.revision)),
                prev_kv: answer.previous.map(to_wire::key_value),
            };
            self.answer(answer, share).await
        }))
        .await
    }

    pub(crate) async fn delete_range(
        self: &Arc<Self>,
        request: Request<pb::DeleteRangeRequest>,
    ) -> Result<Reply<pb::DeleteRangeResponse>, Status> {
        let (call, wire) = self.begin(Rpc::DeleteRange, request).await;
        call.run(async {
            let delete = from_wire::delete(wire).map_err(refuse)?;
            let command = call.authorize(Command::DeleteRange(delete)).await?;
            let committed = self.commit_rows(&call, command).await?;
            let (Answer::Delete(answer), share) = committed else {
                return Err(unexpected());
            };
            count_keys(answer.previous.len(), answer.deleted);
            let answer = pb::DeleteRangeResponse {
                header: Some(self.header_at(answer.revision)),
                deleted: answer.deleted as i64,
                prev_kvs: answer
                    .previous
                    .into_iter()
                    .map(to_wire::key_value)
                    .collect(),
            };
            self.answer(answer, share).await
        })
        .await
    }

    pub(crate) async fn txn(
        self: &Arc<Self>,
        request: Request<pb::TxnRequest>,
    ) -> Result<Reply<pb::TxnResponse>, Status> {
        let (call, wire) = self.begin(Rpc::Txn, request).await;
        call.run(pin!(self.execute_txn(&call, wire))).await
    }

    /// Authorizes and executes a transaction.
    pub(crate) async fn execute_txn(
        self: &Arc<Self>,
        call: &Call<'_>,
        wire: pb::TxnRequest,
    ) -> Result<Reply<pb::TxnResponse>, Status> {
        // A transaction without operations counts as serializable, like one with only
        // serializable reads (docs/etcd-behaviour.md §3.5).
        let needs_space = from_wire::has_put(&wire);
        let serializable = wire.success.iter().chain(&wire.failure).all(|op| {
            matches!(&op.request, Some(pb::request_op::Request::RequestRange(range)) if range.serializable)
        });
        let txn = match from_wire::txn(wire, self.node().config.max_txn_ops) {
            Ok(txn) => txn,
            Err(refusal) => {
                // As in etcd, the quota error takes precedence. Skip this with authentication
                // enabled, because the client may be unauthorized.
                if needs_space && !self.tenant.auth().is_enabled() {
                    self.check_growth()?;
                }
                return Err(refuse(refusal));
            }
        };
        if txn.is_read_only() {
            let mut txn = call.authorize(txn).await?;
            let checked = self.tenant.check_operations(txn.request());
            checked.map_err(refuse)?;
            if !serializable {
                txn = call.linearize(txn).await?;
            }
            // Other responses may have used up the connection's limit during the wait.
            during(
                Phase::Queue,
                self.memory.room(connection_memory::Kind::Short),
            )
            .await;
            return self.read_txn(txn).await;
        }
        let command = call.authorize(Command::Txn(txn)).await?;
        let committed = self.commit_rows(call, command).await?;
        let (Answer::Txn(answer), share) = committed else {
            return Err(unexpected());
        };
        count_keys_of_txn(&answer);
        let header = self.header_at(answer.revision);
        self.answer(to_wire::txn(answer, header), share).await
    }

    pub(crate) async fn compact(
        self: &Arc<Self>,
        request: Request<pb::CompactionRequest>,
    ) -> Result<Reply<pb::CompactionResponse>, Status> {
        let (call, wire) = self.begin(Rpc::Compact, request).await;
        call.run(async {
            let command = Command::Compact {
                revision: wire.revision,
            };
            let command = call.authorize(command).await?;
            let Answer::Compacted { revision } = self.commit(&call, command).await? else {
                return Err(unexpected());
            };
            if wire.physical {
                let compaction = &self.node().store.compaction;
                let removed = compaction.wait_until_removed(&self.tenant, wire.revision);
                during(Phase::Store, removed).await;
            }
            Ok(pb::CompactionResponse {
                header: Some(self.header_at(revision)),
            })
        })
        .await
        .map(Reply::new)
    }

    pub(crate) async fn range_stream(
        self: &Arc<Self>,
        request: Request<pb::RangeRequest>,
    ) -> Result<AnswerStream<pb::RangeStreamResponse>, Status> {
        let call = self
            .begin_stream(Rpc::RangeStream, request.metadata())
            .await;
        let mut guard = call.guard();
        let wire = request.into_inner();
        let opened = call.open(self.open_range_stream(&call, wire)).await;
        match opened {
            Ok(pages) => {
                let stream = futures::stream::unfold(Some((pages, guard)), |state| async move {
                    let (pages, mut guard) = state?;
                    match pages.next_page().await {
                        Ok((Some(page), pages)) => Some((Ok(page), Some((pages, guard)))),
                        Ok((None, _)) => {
                            guard.code = Code::Ok;
                            None
                        }
                        Err(status) => {
                            guard.code = status.code();
                            Some((Err(status), None))
                        }
                    }
                });
                Ok(Box::pin(stream))
            }
            Err(status) => {
                guard.code = status.code();
                Err(status)
            }
        }
    }
}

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

/// Smaller responses need no reservation after they are built.
const SHORT_ANSWER_BYTES: u64 = 64 << 10;

/// If a read exceeds its estimated size, it is retried with a limit multiplied by this factor.
const LONGER_READ_FACTOR: u64 = 4;
/// Memory of a long read for each key, besides its name and value: selection, row and message.
const READ_KEY_BYTES: u64 = 128;
/// How long a call waits for memory. Other accounts may never release what it needs.
const MEMORY_WAIT_MAX: Duration = Duration::from_secs(60);

impl Connection {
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

    async fn read(
        self: &Arc<Self>,
        range: Authorized<Range>,
    ) -> Result<Reply<pb::RangeResponse>, Status> {
        let work = self.work(range.request());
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
        let read = |connection: Arc<Self>, most| {
            let range = range.clone();
            move || connection.read_now(&range, most).map(encoded)
        };
        let (reply, share) = Box::pin(self.read_long(work, read)).await?;
        Ok(reply.with_share(share))
    }

    /// Reads and encodes a list other than a range, off the runtime if it is long.
    pub(crate) async fn read_list<M: prost::Message + 'static>(
        self: &Arc<Self>,
        work: Work,
        read: impl Fn(&Connection) -> Result<M, Status> + Clone + Send + 'static,
    ) -> Result<Reply<M>, Status> {
        self.spend_for(work);
        if !work.is_long() {
            return Ok(self.reply(read(self)?));
        }
        let read = |connection: Arc<Self>, _| {
            let read = read.clone();
            move || Ok(encoded(read(&connection)?))
        };
        let (reply, share) = Box::pin(self.read_long(work, read)).await?;
        Ok(reply.with_share(share))
    }

    /// Reads off the runtime, with memory reserved for the response. The index does not know the
    /// size of rows, so the read counts them, and starts again with more memory if it must.
    pub(crate) async fn read_long<T, F>(
        self: &Arc<Self>,
        work: Work,
        read: impl Fn(Arc<Self>, u64) -> F,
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
        // The largest one exceeds its reservation by a third, but there is only one at a time.
        let limit = ceiling * 2 / 3;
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
                .share_of(Resource::LongReads, 2 * most + of_keys)
                .await?;
            let read = read(self.clone(), most);
            // A cancelled call does not stop the read, so the read owns the reservation.
            let (answer, memory) = self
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
        self: &Arc<Self>,
        txn: Authorized<Txn>,
    ) -> Result<Reply<pb::TxnResponse>, Status> {
        let work = self.work_of_txn(txn.request());
        self.spend_for(work);
        if !work.is_long() {
            match self.read_txn_now(&txn, self.short_read_bytes()) {
                Err(Unread::TooLong) => {}
                Err(Unread::Failed(status)) => return Err(status),
                Ok(answer) => return Ok(self.reply(answer)),
            }
        }
        let txn = Arc::new(txn);
        let read = |connection: Arc<Self>, most| {
            let txn = txn.clone();
            move || connection.read_txn_now(&txn, most).map(encoded)
        };
        let (reply, share) = Box::pin(self.read_long(work, read)).await?;
        Ok(reply.with_share(share))
    }

    fn read_txn_now(&self, txn: &Authorized<Txn>, most: u64) -> Result<pb::TxnResponse, Unread> {
        let tenants = &self.node().state.tenants;
        enter(Phase::Store, Instant::now());
        let answer = tenants.read_txn(&self.tenant, txn.request(), most);
        enter(Phase::Encoding, Instant::now());
        self.recheck(txn)?;
        let answer = answer?;
        count_keys_of_txn(&answer);
        let header = self.header_at(answer.revision);
        Ok(to_wire::txn(answer, header))
    }

    /// Reserves memory for a response.
    pub(crate) async fn share_of(&self, resource: Resource, bytes: u64) -> Result<Share, Status> {
        let share = self
            .node()
            .admission
            .long_answers
            .take(resource, bytes, &self.memory);
        // Boxed, because few calls get here.
        let share = Box::pin(tokio::time::timeout(MEMORY_WAIT_MAX, share));
        let share = during(Phase::Queue, share).await;
        share.map_err(|_| connection_memory::over_share(self.memory.account().refuse(resource)))
    }

    fn read_now(&self, range: &Authorized<Range>, most: u64) -> Result<pb::RangeResponse, Unread> {
        let begun = Instant::now();
        enter(Phase::Store, begun);
        let node = self.node();
        let answer = node
            .state
            .tenants
            .range_within(&self.tenant, range.request(), most);
        let took = begun.elapsed();
        enter(Phase::Encoding, begun + took);
        node.state.metrics.ranged(took, answer.is_ok());
        self.recheck(range)?;
        let answer = answer?;
        count(|counts| counts.keys_returned = Some(answer.rows.len() as u64));
        let header = self.header_at(answer.revision);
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
            true => reply.pending(&self.memory),
            false => reply,
        }
    }

    /// Encodes a response that may have reserved memory; large ones are encoded off the runtime.
    async fn answer<M: prost::Message + 'static>(
        &self,
        answer: M,
        share: Option<RowsShare>,
    ) -> Result<Reply<M>, Status> {
        let share = match share {
            None => return Ok(encoded(answer)),
            Some(RowsShare::UntilMade(_)) if !self.memory.is_crowded() => {
                return Ok(self.reply(answer));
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
            true => self.in_turn(Resource::ReadThreads, encode).await?,
            false => encode(),
        };
        Ok(reply.with_share(share))
    }

    async fn open_range_stream(
        self: &Arc<Self>,
        call: &Call<'_>,
        wire: pb::RangeRequest,
    ) -> Result<Pages, Status> {
        let serializable = wire.serializable;
        let mut range = from_wire::range(wire).map_err(refuse)?;
        // Without a sort order the sort target has no effect (etcd 3.7).
        let unordered = matches!(range.order, Order::Natural | Order::SortedPrefix(_));
        range.order = Order::Natural;
        if !unordered {
            return Err(Status::unimplemented(
                "RangeStream does not support custom sort orders",
            ));
        }
        if range.filter.is_set() {
            return Err(Status::unimplemented(
                "RangeStream does not support revision filters",
            ));
        }
        let mut range = call.authorize(range).await?;
        if !serializable {
            range = call.linearize(range).await?;
        }
        let who = call.who()?.clone();
        Pages::open(self.clone(), range, who).await
    }
}
