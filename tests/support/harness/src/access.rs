//! The Access service: its calls, and the parts of its requests.

use crate::{Kind, MetadataChannel, Permission, Raw, soon, wire::b};
use holdfast_proto::{
    admin::{self as pb, access_client::AccessClient},
    authpb,
};
use tonic::{Response, Status};

impl Raw {
    fn access(&self) -> AccessClient<MetadataChannel> {
        AccessClient::new(self.carrier.clone())
    }

    /// Access.AccessExport, which must succeed. Returns the spec and the auth revision.
    pub async fn access_export(&self) -> (pb::AccessSpec, u64) {
        let request = pb::AccessExportRequest {};
        let export = await_response(self.access().access_export(request))
            .await
            .unwrap();
        (export.spec.unwrap(), export.auth_revision)
    }

    /// Access.AccessApply.
    pub async fn access_apply(
        &self,
        request: pb::AccessApplyRequest,
    ) -> Result<pb::AccessApplyResponse, Status> {
        await_response(self.access().access_apply(request)).await
    }

    /// Access.Revoke, without its flags. Returns the number of new entries.
    pub async fn revoke_credentials(
        &self,
        targets: Vec<pb::RevocationTarget>,
    ) -> Result<u64, Status> {
        let request = pb::RevokeRequest {
            targets,
            ..Default::default()
        };
        Ok(await_response(self.access().revoke(request)).await?.changed)
    }

    /// The targets of Access.ListRevocations, which must succeed.
    pub async fn revocations(&self) -> Vec<pb::RevocationTarget> {
        let list = await_response(
            self.access()
                .list_revocations(pb::ListRevocationsRequest {}),
        )
        .await;
        list.unwrap()
            .revocations
            .into_iter()
            .filter_map(|entry| entry.target)
            .collect()
    }

    /// Access.WhoAmI.
    pub async fn who_am_i(&self) -> Result<pb::WhoAmIResponse, Status> {
        await_response(self.access().who_am_i(pb::WhoAmIRequest {})).await
    }

    /// Access.CanI. The empty name means the caller.
    pub async fn can_i(
        &self,
        user: &str,
        asked: Permission<'_>,
    ) -> Result<pb::CanIResponse, Status> {
        let request = pb::CanIRequest {
            permission: Some(permission(asked)),
            user: user.to_owned(),
        };
        await_response(self.access().can_i(request)).await
    }

    /// Access.WhoCan.
    pub async fn who_can(&self, asked: Permission<'_>) -> Result<pb::WhoCanResponse, Status> {
        let request = pb::WhoCanRequest {
            permission: Some(permission(asked)),
        };
        await_response(self.access().who_can(request)).await
    }
}

/// Waits for the response of a call. The box keeps the futures of the tests small.
fn await_response<T>(
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> impl Future<Output = Result<T, Status>> {
    let call = Box::pin(call);
    async move { soon("an answer", call).await.map(Response::into_inner) }
}

/// A permission as a message.
pub fn permission((kind, key, end): Permission<'_>) -> authpb::Permission {
    authpb::Permission {
        perm_type: kind.into(),
        key: b(key),
        range_end: b(end),
    }
}

/// The certificates with this serial number.
pub fn serial(hex: &str) -> pb::RevocationTarget {
    pb::RevocationTarget {
        serial: hex.to_owned(),
        ..Default::default()
    }
}

/// A role without limits.
pub fn role(name: &str, permissions: &[Permission<'_>]) -> pb::RoleSpec {
    pb::RoleSpec {
        name: name.to_owned(),
        permissions: permissions.iter().copied().map(permission).collect(),
        ..Default::default()
    }
}

/// A user without limits.
pub fn user(name: &str, roles: &[&str]) -> pb::UserSpec {
    pb::UserSpec {
        name: name.to_owned(),
        roles: roles.iter().map(|role| (*role).to_owned()).collect(),
        ..Default::default()
    }
}

/// Gives a role to a subject or group.
pub fn binding(name: &str, role: &str) -> pb::RoleBinding {
    pb::RoleBinding {
        name: name.to_owned(),
        roles: vec![role.to_owned()],
    }
}

/// A spec without issuers.
pub fn spec(roles: Vec<pb::RoleSpec>, users: Vec<pb::UserSpec>) -> pb::AccessSpec {
    pb::AccessSpec {
        roles,
        users,
        issuers: Vec::new(),
    }
}

/// A spec with an issuer for the audience `holdfast`. Its group `developers` has the role `app`,
/// which reads and writes the key `a`.
pub fn trusting(name: &str, url: &str) -> pb::AccessSpec {
    let issuer = pb::IssuerSpec {
        name: name.to_owned(),
        url: url.to_owned(),
        audience: "holdfast".to_owned(),
        groups: vec![binding("developers", "app")],
        ..Default::default()
    };
    pb::AccessSpec {
        roles: vec![role("app", &[(Kind::Readwrite, "a", "")])],
        users: Vec::new(),
        issuers: vec![issuer],
    }
}

/// An apply that keeps what `spec` does not name.
pub fn merging(spec: pb::AccessSpec) -> pb::AccessApplyRequest {
    pb::AccessApplyRequest {
        spec: Some(spec),
        ..Default::default()
    }
}

/// An apply that deletes what `spec` does not name.
pub fn pruning(spec: pb::AccessSpec) -> pb::AccessApplyRequest {
    pb::AccessApplyRequest {
        prune: true,
        ..merging(spec)
    }
}
