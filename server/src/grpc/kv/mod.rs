//! The KV service.

pub(crate) mod large_request;
pub(crate) mod range_stream;

use crate::calls::call::Call;
use crate::calls::connection::Connection;
use crate::calls::errors::{refuse, unexpected_result};
use crate::calls::quota::QuotaCheck;
use crate::calls::reader::TenantReader;
use crate::calls::report::{count_keys, count_keys_of_txn};
use crate::calls::stream::ResponseStream;
use crate::calls::writer::TenantWriter;
use holdfast_api::grpc::{from_wire, to_wire};
use holdfast_config::Config;
use holdfast_connections::connection_memory::{self, ConnectionMemory};
use holdfast_connections::response_body::EncodedResponse;
use holdfast_node::raft::worker::Worker;
use holdfast_node::store::Store;
use holdfast_proto::etcdserverpb as pb;
use holdfast_runtime::traces::{Phase, during};
use holdfast_state::request::Order;
use holdfast_state::{Command, CommandResponse, Tenant};
use range_stream::RangePages;
use std::sync::Arc;
use tonic::{Code, Status};

/// The handlers of `etcdserverpb.KV`.
pub(crate) struct KvService<'a> {
    connection: &'a Arc<Connection>,
    tenant: &'a Arc<Tenant>,
    memory: &'a Arc<ConnectionMemory>,
    worker: &'a Arc<Worker>,
    store: &'a Store,
    config: &'a Config,
    reader: TenantReader<'a>,
    writer: TenantWriter<'a>,
}

impl<'a> KvService<'a> {
    pub(crate) fn new(connection: &'a Arc<Connection>) -> Self {
        KvService {
            connection,
            tenant: &connection.tenant,
            memory: &connection.memory,
            worker: &connection.worker,
            store: &connection.node().store,
            config: &connection.node().config,
            reader: TenantReader::new(connection),
            writer: TenantWriter::new(connection),
        }
    }

    pub(crate) fn range(
        &self,
        call: &Call<'_>,
        wire: pb::RangeRequest,
    ) -> impl Future<Output = Result<EncodedResponse<pb::RangeResponse>, Status>> {
        let serializable = wire.serializable;
        if serializable {
            call.mark_local_read();
        }
        async move {
            let range = from_wire::range(wire).map_err(refuse)?;
            let mut range = call.authorize(range).await?;
            if !serializable {
                range = call.linearize(range).await?;
            }
            // Other responses may have used up the connection's limit during the wait.
            during(
                Phase::Queue,
                self.memory
                    .wait_for_room(connection_memory::ResponseSize::Ordinary),
            )
            .await;
            self.reader.read(range).await
        }
    }

    pub(crate) async fn put(
        &self,
        call: &Call<'_>,
        wire: pb::PutRequest,
    ) -> Result<EncodedResponse<pb::PutResponse>, Status> {
        let command = call.authorize(Command::Put(from_wire::put(wire))).await?;
        let committed = self.writer.commit_rows(call, command).await?;
        let (CommandResponse::Put(result), reservation) = committed else {
            return Err(unexpected_result());
        };
        let response = pb::PutResponse {
            header: Some(self.connection.header_at(result.revision)),
            prev_kv: result.previous.map(to_wire::key_value),
        };
        self.writer.respond(response, reservation).await
    }

    pub(crate) async fn delete_range(
        &self,
        call: &Call<'_>,
        wire: pb::DeleteRangeRequest,
    ) -> Result<EncodedResponse<pb::DeleteRangeResponse>, Status> {
        let delete = from_wire::delete(wire).map_err(refuse)?;
        let command = call.authorize(Command::DeleteRange(delete)).await?;
        let committed = self.writer.commit_rows(call, command).await?;
        let (CommandResponse::Delete(result), reservation) = committed else {
            return Err(unexpected_result());
        };
        count_keys(result.previous.len(), result.deleted);
        let response = pb::DeleteRangeResponse {
            header: Some(self.connection.header_at(result.revision)),
            deleted: result.deleted as i64,
            prev_kvs: result
                .previous
                .into_iter()
                .map(to_wire::key_value)
                .collect(),
        };
        self.writer.respond(response, reservation).await
    }

    /// Authorizes and executes a transaction.
    pub(crate) async fn execute_txn(
        &self,
        call: &Call<'_>,
        wire: pb::TxnRequest,
    ) -> Result<EncodedResponse<pb::TxnResponse>, Status> {
        // A transaction without operations counts as serializable, like one with only
        // serializable reads (docs/internals/etcd-behaviour.md §3.5).
        let needs_space = from_wire::has_put(&wire);
        let serializable = wire.success.iter().chain(&wire.failure).all(|op| {
            matches!(&op.request, Some(pb::request_op::Request::RequestRange(range)) if range.serializable)
        });
        let txn = match from_wire::txn(wire, self.config.max_txn_ops) {
            Ok(txn) => txn,
            Err(refusal) => {
                // As in etcd, the quota error takes precedence. Skip this with authentication
                // enabled, because the client may be unauthorized.
                if needs_space && !self.tenant.auth().is_enabled() {
                    QuotaCheck::new(self.connection).check_growth()?;
                }
                return Err(refuse(refusal));
            }
        };
        if txn.is_read_only() {
            call.mark_read_only();
            let mut txn = call.authorize(txn).await?;
            let checked = self.tenant.check_operations(txn.request());
            checked.map_err(refuse)?;
            if !serializable {
                txn = call.linearize(txn).await?;
            }
            // Other responses may have used up the connection's limit during the wait.
            during(
                Phase::Queue,
                self.memory
                    .wait_for_room(connection_memory::ResponseSize::Ordinary),
            )
            .await;
            return self.reader.read_txn(txn).await;
        }
        let command = call.authorize(Command::Txn(txn)).await?;
        let committed = self.writer.commit_rows(call, command).await?;
        let (CommandResponse::Txn(result), reservation) = committed else {
            return Err(unexpected_result());
        };
        count_keys_of_txn(&result);
        let header = self.connection.header_at(result.revision);
        self.writer
            .respond(to_wire::txn(result, header), reservation)
            .await
    }

    pub(crate) async fn compact(
        &self,
        call: &Call<'_>,
        wire: pb::CompactionRequest,
    ) -> Result<pb::CompactionResponse, Status> {
        let command = Command::Compact {
            revision: wire.revision,
        };
        let command = call.authorize(command).await?;
        let CommandResponse::Compacted { revision } = self.writer.commit(call, command).await?
        else {
            return Err(unexpected_result());
        };
        if wire.physical {
            let compaction = &self.store.compaction;
            let removed = compaction.wait_until_removed(self.tenant, wire.revision);
            during(Phase::Store, removed).await;
        }
        Ok(pb::CompactionResponse {
            header: Some(self.connection.header_at(revision)),
        })
    }

    pub(crate) async fn range_stream(
        &self,
        call: &Call<'_>,
        wire: pb::RangeRequest,
    ) -> Result<ResponseStream<pb::RangeStreamResponse>, Status> {
        let opened = call.open(self.open_range_stream(call, wire)).await?;
        let stream = futures::stream::unfold(Some(opened), |state| async move {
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

    async fn open_range_stream(
        &self,
        call: &Call<'_>,
        wire: pb::RangeRequest,
    ) -> Result<RangePages, Status> {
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
        let identity = call.identity()?.clone();
        RangePages::open(self.connection.clone(), range, identity).await
    }
}
