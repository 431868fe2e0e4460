//! The RPCs for the encryption at rest. Each member has its own keyring, so they need no quorum.

use super::AdminService;
use crate::calls::call::Call;
use crate::grpc::requirements::PolicyOnly;
use holdfast_node::Node;
use holdfast_node::encryption::{recovery_key_of, root_key_of};
use holdfast_proto::admin as pb;
use holdfast_storage::keyring::KeyOwner;
use std::time::Duration;
use tonic::Status;

/// Shorter than the default timeout of holdfastctl.
const PROBE_TIMEOUT: Duration = Duration::from_secs(4);

impl AdminService<'_> {
    pub(crate) async fn encryption_status(
        &self,
        call: &Call<'_>,
        _: pb::EncryptionStatusRequest,
    ) -> Result<pb::EncryptionStatusResponse, Status> {
        call.authorize(PolicyOnly).await?;
        Ok(status(self.node).await)
    }

    pub(crate) async fn rotate_root_key(
        &self,
        call: &Call<'_>,
        _: pb::RotateRootKeyRequest,
    ) -> Result<pb::RotateRootKeyResponse, Status> {
        call.authorize(PolicyOnly).await?;
        let Some(encryption) = &self.node.encryption else {
            return Err(Status::failed_precondition(
                "etcdserver: this member is not encrypted: start it with --encryption-key",
            ));
        };
        let rotation = encryption.rotate().await.map_err(|error| {
            Status::failed_precondition(format!("etcdserver: cannot rotate the root key: {error}"))
        })?;
        Ok(pb::RotateRootKeyResponse {
            member_id: self.node.identity.member,
            previous_root_key: rotation.previous,
            root_key: rotation.current,
        })
    }
}

async fn status(node: &Node) -> pb::EncryptionStatusResponse {
    let mut status = pb::EncryptionStatusResponse {
        member_id: node.identity.member,
        enabled: node.encryption.is_some(),
        ..pb::EncryptionStatusResponse::default()
    };
    let Some(encryption) = &node.encryption else {
        return status;
    };
    match tokio::time::timeout(PROBE_TIMEOUT, encryption.probe()).await {
        Ok(Ok(is_current)) => status.is_current = is_current,
        Ok(Err(error)) => status.probe_error = error.to_string(),
        Err(_) => status.probe_error = format!("no answer within {} s", PROBE_TIMEOUT.as_secs()),
    }
    let wrapping = encryption.keyring.wrapping();
    status.root_key = root_key_of(&wrapping);
    status.recovery_key = recovery_key_of(&wrapping).unwrap_or_default();
    status.rotated_at_unix = i64::try_from(wrapping.rotated_at).unwrap_or(i64::MAX);
    for (_, owner) in encryption.keyring.list() {
        match owner {
            KeyOwner::Member => {}
            KeyOwner::Log => status.log_keys += 1,
            KeyOwner::Tenant(id) if node.state.tenants.get(id).is_some() => status.tenant_keys += 1,
            KeyOwner::Tenant(id) => status.removed_tenants.push(id.0.into()),
        }
    }
    status
}
