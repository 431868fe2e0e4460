//! The RPCs `UpgradeStatus` and `FinalizeUpgrade`.

use super::AdminService;
use crate::calls::call::Call;
use crate::grpc::requirements::PolicyOnly;
use holdfast_node::cluster::FinalizeError;
use holdfast_proto::admin as pb;
use holdfast_storage::level::first_release;
use tonic::Status;

impl AdminService<'_> {
    pub(crate) async fn upgrade_status(
        &self,
        call: &Call<'_>,
        _: pb::UpgradeStatusRequest,
    ) -> Result<pb::UpgradeStatusResponse, Status> {
        call.authorize(PolicyOnly).await?;
        Ok(self.node.upgrade_status().await)
    }

    pub(crate) async fn finalize_upgrade(
        &self,
        call: &Call<'_>,
        _: pb::FinalizeUpgradeRequest,
    ) -> Result<pb::FinalizeUpgradeResponse, Status> {
        call.check_policy().await?;
        self.connection.linearizable().await?;
        let status = self.node.upgrade_status().await;
        let (previous_level, level) = (status.level, status.target_level);
        call.audit()
            .set_object(&format!("format level {previous_level} to {level}"));
        // The server proposes the finalization in its own name, so the permission is not
        // checked again when it is applied.
        call.authorize(PolicyOnly).await?;
        match self.node.finalize_upgrade(&status).await {
            Ok(()) => Ok(pb::FinalizeUpgradeResponse {
                previous_level,
                level,
                oldest_release: first_release(level).to_owned(),
            }),
            Err(FinalizeError::Propose(error)) => Err(self.connection.propose_error_status(error)),
            Err(error @ FinalizeError::Members(_)) => {
                Err(Status::failed_precondition(format!("etcdserver: {error}")))
            }
            Err(error) => Err(Status::aborted(format!("etcdserver: {error}"))),
        }
    }
}
