//! The Lock service.

use super::key_queue::{delete, with_etcd_code};
use crate::grpc::Connection;
use bytes::Bytes;
use holdfast_connections::answer_body::Reply;
use holdfast_proto::{Rpc, etcdserverpb as pb, v3lockpb};
use std::sync::Arc;
use tonic::{Request, Status};

/// The Lock service.
impl Connection {
    pub(crate) async fn lock(
        self: &Arc<Self>,
        request: Request<v3lockpb::LockRequest>,
    ) -> Result<Reply<v3lockpb::LockResponse>, Status> {
        let (call, wire) = self.begin(Rpc::Lock, request).await;
        let locked = call.run(async {
            let mut place = self
                .enqueue(&call, wire.name, wire.lease, Bytes::new())
                .await?;
            let header = place.wait("mutex: session is expired").await?;
            Ok(Reply::new(v3lockpb::LockResponse {
                header: Some(header),
                key: place.key(),
            }))
        });
        locked.await.map_err(with_etcd_code)
    }

    pub(crate) async fn unlock(
        self: &Arc<Self>,
        request: Request<v3lockpb::UnlockRequest>,
    ) -> Result<Reply<v3lockpb::UnlockResponse>, Status> {
        let (call, wire) = self.begin(Rpc::Unlock, request).await;
        let unlocked = call.run(async {
            let request = Some(delete(&wire.key));
            let txn = pb::TxnRequest {
                success: vec![pb::RequestOp { request }],
                ..pb::TxnRequest::default()
            };
            let header = self.execute_txn(&call, txn).await?.decode()?.header;
            Ok(Reply::new(v3lockpb::UnlockResponse { header }))
        });
        unlocked.await.map_err(with_etcd_code)
    }
}
