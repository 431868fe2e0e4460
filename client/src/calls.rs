//! The typed calls, which are repeated as the table of RPCs permits. The files in `proto/proto/`
//! describe the fields, and the permissions that each RPC needs.

use holdfast_proto::Rpc;
use tonic::{Response, Status};

use crate::{client::Client, error::Error, link::Link, retry::Retry};

/// The messages of Holdfast's own API and of etcd's.
mod pb {
    pub(super) use holdfast_proto::{admin::*, etcdserverpb::*};
}

/// Defines a method for each row `<service>.<rpc>(<request>) -> <response>`.
macro_rules! calls {
    ($(#[$doc:meta] $service:ident.$rpc:ident($input:ident) -> $output:ident;)*) => {$(
        #[$doc]
        pub async fn $rpc(&self, request: &pb::$input) -> Result<pb::$output, Error> {
            let send = |link: Link| async move {
                link.$service().$rpc(Clone::clone(request)).await
            };
            let rpc = const { Rpc::of_client_method(stringify!($rpc)) };
            self.call(rpc.row().retry, send).await
        }
    )*};
}

impl Client {
    calls! {
        /// Creates a tenant. Its clients can connect once its CAs are registered.
        tenants.tenant_create(TenantCreateRequest) -> TenantCreateResponse;
        /// Returns one tenant, or one page of all tenants.
        tenants.tenant_list(TenantListRequest) -> TenantListResponse;
        /// Returns the caller's own tenant.
        tenants.tenant_get_own(TenantGetOwnRequest) -> TenantGetOwnResponse;
        /// Changes the limits, the client URL or the owner of a tenant.
        tenants.tenant_update(TenantUpdateRequest) -> TenantUpdateResponse;
        /// Gives a tenant another name.
        tenants.tenant_rename(TenantRenameRequest) -> TenantRenameResponse;
        /// Suspends a tenant, makes it read-only, or resumes it.
        tenants.tenant_set_mode(TenantSetModeRequest) -> TenantSetModeResponse;
        /// Deletes a tenant. Its data stays for a grace period.
        tenants.tenant_delete(TenantDeleteRequest) -> TenantDeleteResponse;
        /// Restores a deleted tenant within its grace period.
        tenants.tenant_undelete(TenantUndeleteRequest) -> TenantUndeleteResponse;
        /// Empties a tenant of which no member has a usable copy, to prepare a rollback.
        tenants.tenant_reset(TenantResetRequest) -> TenantResetResponse;
        /// Checks, starts, finishes or aborts a move. `Tenant::last_move` shows its progress.
        tenants.tenant_move(TenantMoveRequest) -> TenantMoveResponse;
        /// Registers a tenant's client CAs, with proof that the caller has their keys.
        tenants.tenant_register_client_cas(TenantRegisterClientCasRequest)
            -> TenantRegisterClientCasResponse;
        /// Gives or withdraws the consent of the caller's tenant to clients without a certificate.
        tenants.tenant_set_optional_certificates(TenantSetOptionalCertificatesRequest)
            -> TenantSetOptionalCertificatesResponse;
        /// Replaces the client CAs of the caller's tenant.
        tenants.tenant_set_client_cas(TenantSetClientCasRequest)
            -> TenantSetClientCasResponse;
        /// Lists the certificates that the tenant's clients use.
        tenants.tenant_certificates(TenantCertificatesRequest) -> TenantCertificatesResponse;
        /// Returns the users, roles and issuers of the caller's tenant.
        access.access_export(AccessExportRequest) -> AccessExportResponse;
        /// Revokes certificates, or the tokens of a subject.
        access.revoke(RevokeRequest) -> RevokeResponse;
        /// Removes revocations.
        access.unrevoke(UnrevokeRequest) -> RevokeResponse;
        /// Lists the revocations of the caller's tenant.
        access.list_revocations(ListRevocationsRequest) -> ListRevocationsResponse;
        /// Returns the caller's tenant, user and roles.
        access.who_am_i(WhoAmIRequest) -> WhoAmIResponse;
        /// Checks whether a user has a permission.
        access.can_i(CanIRequest) -> CanIResponse;
        /// Lists the users and groups that have a permission.
        access.who_can(WhoCanRequest) -> WhoCanResponse;
        /// Lists the keys that sign tokens.
        admin.list_token_keys(ListTokenKeysRequest) -> ListTokenKeysResponse;
        /// Returns the health report of one member. It needs no quorum.
        admin.health(HealthRequest) -> HealthResponse;
        /// Returns the cluster's format level, and the release of each member.
        admin.upgrade_status(UpgradeStatusRequest) -> UpgradeStatusResponse;
        /// Raises the format level, after which the previous release cannot run.
        admin.finalize_upgrade(FinalizeUpgradeRequest) -> FinalizeUpgradeResponse;
        /// Returns how far an import into the caller's tenant is.
        import.import_status(ImportStatusRequest) -> ImportStatusResponse;
        /// Begins an import into a tenant that was never written.
        import.import_begin(ImportBeginRequest) -> ImportResponse;
        /// Adds rows to an import.
        import.import_rows(ImportRowsRequest) -> ImportResponse;
        /// Declares the history of an import complete.
        import.import_follow(ImportFollowRequest) -> ImportResponse;
        /// Ends an import, so that clients can write.
        import.import_finish(ImportFinishRequest) -> ImportResponse;

        /// Enables authentication.
        auth.auth_enable(AuthEnableRequest) -> AuthEnableResponse;
        /// Disables authentication.
        auth.auth_disable(AuthDisableRequest) -> AuthDisableResponse;
        /// Returns whether authentication is enabled.
        auth.auth_status(AuthStatusRequest) -> AuthStatusResponse;
        /// Creates a user.
        auth.user_add(AuthUserAddRequest) -> AuthUserAddResponse;
        /// Returns the roles of a user.
        auth.user_get(AuthUserGetRequest) -> AuthUserGetResponse;
        /// Lists the names of the users.
        auth.user_list(AuthUserListRequest) -> AuthUserListResponse;
        /// Deletes a user.
        auth.user_delete(AuthUserDeleteRequest) -> AuthUserDeleteResponse;
        /// Sets a user's password, which invalidates that user's tokens.
        auth.user_change_password(AuthUserChangePasswordRequest)
            -> AuthUserChangePasswordResponse;
        /// Gives a role to a user.
        auth.user_grant_role(AuthUserGrantRoleRequest) -> AuthUserGrantRoleResponse;
        /// Takes a role from a user.
        auth.user_revoke_role(AuthUserRevokeRoleRequest) -> AuthUserRevokeRoleResponse;
        /// Creates a role.
        auth.role_add(AuthRoleAddRequest) -> AuthRoleAddResponse;
        /// Returns the permissions of a role.
        auth.role_get(AuthRoleGetRequest) -> AuthRoleGetResponse;
        /// Lists the names of the roles.
        auth.role_list(AuthRoleListRequest) -> AuthRoleListResponse;
        /// Deletes a role.
        auth.role_delete(AuthRoleDeleteRequest) -> AuthRoleDeleteResponse;
        /// Gives a role access to a range of keys.
        auth.role_grant_permission(AuthRoleGrantPermissionRequest)
            -> AuthRoleGrantPermissionResponse;
        /// Takes the access to a range of keys from a role.
        auth.role_revoke_permission(AuthRoleRevokePermissionRequest)
            -> AuthRoleRevokePermissionResponse;
        /// Lists the members.
        cluster.member_list(MemberListRequest) -> MemberListResponse;
        /// Adds a voter or a learner.
        cluster.member_add(MemberAddRequest) -> MemberAddResponse;
        /// Sets the peer URLs of a member.
        cluster.member_update(MemberUpdateRequest) -> MemberUpdateResponse;
        /// Makes a learner a voter.
        cluster.member_promote(MemberPromoteRequest) -> MemberPromoteResponse;
        /// Lists, raises or disarms alarms, all of which is idempotent.
        maintenance.alarm(AlarmRequest) -> AlarmResponse;
        /// Reads a key, or a range of keys.
        kv.range(RangeRequest) -> RangeResponse;
        /// Writes a key.
        kv.put(PutRequest) -> PutResponse;
        /// Deletes a key, or a range of keys.
        kv.delete_range(DeleteRangeRequest) -> DeleteRangeResponse;
        /// Executes a transaction.
        kv.txn(TxnRequest) -> TxnResponse;
        /// Discards the history before a revision.
        kv.compact(CompactionRequest) -> CompactionResponse;
        /// Creates a lease.
        lease.lease_grant(LeaseGrantRequest) -> LeaseGrantResponse;
        /// Ends a lease, and deletes its keys.
        lease.lease_revoke(LeaseRevokeRequest) -> LeaseRevokeResponse;
        /// Returns the remaining time of a lease.
        lease.lease_time_to_live(LeaseTimeToLiveRequest) -> LeaseTimeToLiveResponse;
        /// Lists the leases.
        lease.lease_leases(LeaseLeasesRequest) -> LeaseLeasesResponse;
    }

    /// Creates, replaces or deletes users, roles and issuers of the caller's tenant, all or none.
    pub async fn access_apply(
        &self,
        request: &pb::AccessApplyRequest,
    ) -> Result<pb::AccessApplyResponse, Error> {
        let send = |link: Link| async move {
            // Members accept more than for other requests, and name their limit.
            let mut access = link.access().max_encoding_message_size(usize::MAX);
            access.access_apply(request.clone()).await
        };
        // A repeated apply would report that nothing changed, or undo another client's change.
        let retry = match request.dry_run {
            true => Retry::Safe,
            false => Retry::Unsafe,
        };
        self.call(retry, send).await
    }

    /// One member's report about all tenants and its peers, for those who monitor the platform.
    pub async fn platform_health(&self) -> Result<pb::PlatformHealth, Error> {
        let send = |link: Link| async move {
            let response = link.admin().health(pb::HealthRequest {}).await?;
            let denied = || Status::permission_denied("the user may not monitor the platform");
            let report = response.into_inner().platform.ok_or_else(denied)?;
            Ok(Response::new(report))
        };
        self.call(Retry::Safe, send).await
    }
}
