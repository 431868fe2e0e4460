//! The Lock service.

use super::key_queue::{delete, enqueue, with_etcd_code};
use crate::calls::call::Call;
use crate::calls::connection::Connection;
use crate::grpc::kv::KvService;
use bytes::Bytes;
use holdfast_connections::answer_body::Reply;
use holdfast_proto::{Rpc, etcdserverpb as pb, v3lockpb};
use std::sync::Arc;
use tonic::{Request, Status};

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
        request: Request<v3lockpb::LockRequest>,
    ) -> Result<Reply<v3lockpb::LockResponse>, Status> {
        let (call, wire) = Call::begin(self.connection, Rpc::Lock, request).await;
        let locked = call.run(async {
            let mut place =
                enqueue(self.connection, &call, wire.name, wire.lease, Bytes::new()).await?;
            let header = place.wait("mutex: session is expired").await?;
            Ok(Reply::new(v3lockpb::LockResponse {
                header: Some(header),
                key: place.key(),
            }))
        });
        locked.await.map_err(with_etcd_code)
    }

    pub(crate) async fn unlock(
        &self,
        request: Request<v3lockpb::UnlockRequest>,
    ) -> Result<Reply<v3lockpb::UnlockResponse>, Status> {
        let (call, wire) = Call::begin(self.connection, Rpc::Unlock, request).await;
        let unlocked = call.run(async {
            let request = Some(delete(&wire.key));
            let txn = pb::TxnRequest {
                success: vec![pb::RequestOp { request }],
                ..pb::TxnRequest::default()
            };
            let header = self.kv.execute_txn(&call, txn).await?.decode()?.header;
            Ok(Reply::new(v3lockpb::UnlockResponse { header }))
        });
        unlocked.await.map_err(with_etcd_code)
    }
}
