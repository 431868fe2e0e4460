//! The RPCs `UpgradeStatus` and `FinalizeUpgrade`.

use super::AdminService;
use crate::calls::call::Call;
use crate::grpc::requirements::Whole;
use holdfast_connections::answer_body::Reply;
use holdfast_node::cluster::FinalizeError;
use holdfast_proto::{Rpc, admin as pb};
use holdfast_storage::level::first_release;
use tonic::{Request, Status};

impl AdminService<'_> {
    pub(crate) async fn upgrade_status(
        &self,
        request: Request<pb::UpgradeStatusRequest>,
    ) -> Result<Reply<pb::UpgradeStatusResponse>, Status> {
        let (mut call, _) = Call::begin(self.connection, Rpc::UpgradeStatus, request).await;
        // A failed upgrade may have cost the quorum.
        call.reads_locally();
        call.run(async {
            call.authorize(Whole).await?;
            Ok(self.node.upgrade_status().await)
        })
        .await
        .map(Reply::new)
    }

    pub(crate) async fn finalize_upgrade(
        &self,
        request: Request<pb::FinalizeUpgradeRequest>,
    ) -> Result<Reply<pb::FinalizeUpgradeResponse>, Status> {
        let (call, _) = Call::begin(self.connection, Rpc::FinalizeUpgrade, request).await;
        call.run(async {
            call.check_policy().await?;
            self.connection.linearizable().await?;
            let status = self.node.upgrade_status().await;
            let (previous_level, level) = (status.level, status.target_level);
            call.entry()
                .object(&format!("format level {previous_level} to {level}"));
            // The entry names no caller, so this is the last check of the permission.
            call.authorize(Whole).await?;
            match self.node.finalize_upgrade(&status).await {
                Ok(()) => Ok(pb::FinalizeUpgradeResponse {
                    previous_level,
                    level,
                    oldest_release: first_release(level).to_owned(),
                }),
                Err(FinalizeError::Propose(error)) => Err(self.connection.unanswered(error)),
                Err(error @ FinalizeError::Members(_)) => {
                    Err(Status::failed_precondition(format!("etcdserver: {error}")))
                }
                Err(error) => Err(Status::aborted(format!("etcdserver: {error}"))),
            }
        })
        .await
        .map(Reply::new)
    }
}
