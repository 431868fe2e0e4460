//! A tenant's consent to clients without a certificate.

use super::{TenantsService, actions, for_own_users};
use crate::calls::call::Call;
use holdfast_proto::admin as pb;
use holdfast_state::Command;
use tonic::Status;

impl TenantsService<'_> {
    pub(crate) fn tenant_set_optional_certificates(
        &self,
        call: &Call<'_>,
        wire: pb::TenantSetOptionalCertificatesRequest,
    ) -> impl Future<Output = Result<pb::TenantSetOptionalCertificatesResponse, Status>> {
        let is_optional = wire.certificates_optional;
        call.audit()
            .set_object(actions::describe_certificates(is_optional));
        async move {
            call.check_policy().await?;
            self.check_host_names(is_optional)?;
            self.connection.linearizable().await?;
            // The command carries this log index, which says how recent the permissions were that
            // authorized it.
            let authorized_at = self.connection.node().raft.status.applied();
            self.wait_until_applied(self.tenant).await?;
            self.connection.check_ca()?;
            let command = Command::SetOptionalCertificates(is_optional, authorized_at);
            let tenant = Some(for_own_users(self.change_tenant(call, command).await?));
            Ok(pb::TenantSetOptionalCertificatesResponse { tenant })
        }
    }

    /// Refuses a consent that could have no effect.
    pub(super) fn check_host_names(&self, is_optional: bool) -> Result<(), Status> {
        if is_optional && self.config.tenant_domain.is_none() {
            return Err(Status::failed_precondition(
                "etcdserver: clients without a certificate connect to their tenant's host name, so all members need --tenant-domain",
            ));
        }
        Ok(())
    }
}
