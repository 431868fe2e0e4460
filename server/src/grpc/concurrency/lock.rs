//! The Lock service.

use super::key_queue::{delete, enqueue};
use crate::calls::call::Call;
use crate::calls::connection::Connection;
use crate::grpc::kv::KvService;
use holdfast_connections::response_body::EncodedResponse;
use holdfast_proto::{etcdserverpb as pb, v3lockpb};
use std::sync::Arc;
use tonic::Status;

/// The handlers of `v3lockpb.Lock`.
pub(crate) struct LockService<'a> {
    connection: &'a Arc<Connection>,
    kv: KvService<'a>,
}

impl<'a> LockService<'a> {
    pub(crate) fn new(connection: &'a Arc<Connection>) -> Self {
        LockService {
            connection,
            kv: KvService::new(connection),
        }
    }

    pub(crate) async fn lock(
        &self,
        call: &Call<'_>,
        wire: v3lockpb::LockRequest,
    ) -> Result<EncodedResponse<v3lockpb::LockResponse>, Status> {
        let mut queue_entry = enqueue(self.connection, call, wire.name, wire.lease, None).await?;
        let header = queue_entry.wait("mutex: session is expired").await?;
        Ok(EncodedResponse::new(v3lockpb::LockResponse {
            header: Some(header),
            key: queue_entry.key(),
        }))
    }

    pub(crate) async fn unlock(
        &self,
        call: &Call<'_>,
        wire: v3lockpb::UnlockRequest,
    ) -> Result<EncodedResponse<v3lockpb::UnlockResponse>, Status> {
        let request = Some(delete(&wire.key));
        let txn = pb::TxnRequest {
            success: vec![pb::RequestOp { request }],
            ..pb::TxnRequest::default()
        };
        let header = self.kv.execute_txn(call, txn).await?.decode()?.header;
        Ok(EncodedResponse::new(v3lockpb::UnlockResponse { header }))
    }
}
