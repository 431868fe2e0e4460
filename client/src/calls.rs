//! The typed calls. Each knows whether its RPC may be repeated. The files in `proto/proto/`
//! describe the fields, and the permissions that each RPC needs.

use tonic::{Response, Status};

use crate::{client::Client, error::Error, link::Link, retry::Retry};

/// The messages of Holdfast's own API and of etcd's.
mod pb {
    pub(super) use holdfast_proto::{admin::*, etcdserverpb::*};
}

/// Defines a method for each row `<retry> <service>.<rpc>(<request>) -> <response>`.
macro_rules! calls {
    ($(#[$doc:meta] $retry:ident $service:ident.$rpc:ident($input:ident) -> $output:ident;)*) => {$(
        #[$doc]
        pub async fn $rpc(&self, request: &pb::$input) -> Result<pb::$output, Error> {
            let send = |link: Link| async move {
                link.$service().$rpc(Clone::clone(request)).await
            };
            self.call(Retry::$retry, send).await
        }
    )*};
}

impl Client {
    calls! {
        /// Creates a tenant. Its clients can connect once its CAs are registered.
        Unsafe tenants.tenant_create(TenantCreateRequest) -> TenantCreateResponse;
        /// Returns one tenant, or one page of all tenants.
        Safe tenants.tenant_list(TenantListRequest) -> TenantListResponse;
        /// Returns the caller's own tenant.
        Safe tenants.tenant_get_own(TenantGetOwnRequest) -> TenantGetOwnResponse;
        /// Changes the limits, the client URL or the owner of a tenant.
        Unsafe tenants.tenant_update(TenantUpdateRequest) -> TenantUpdateResponse;
        /// Gives a tenant another name.
        Unsafe tenants.tenant_rename(TenantRenameRequest) -> TenantRenameResponse;
        /// Suspends a tenant, makes it read-only, or resumes it.
        Unsafe tenants.tenant_set_mode(TenantSetModeRequest) -> TenantSetModeResponse;
        /// Deletes a tenant. Its data stays for a grace period.
        Unsafe tenants.tenant_delete(TenantDeleteRequest) -> TenantDeleteResponse;
        /// Restores a deleted tenant within its grace period.
        Unsafe tenants.tenant_undelete(TenantUndeleteRequest) -> TenantUndeleteResponse;
        /// Empties a tenant of which no member has a usable copy, to prepare a rollback.
        Safe tenants.tenant_reset(TenantResetRequest) -> TenantResetResponse;
        /// Checks, starts, finishes or aborts a move. `Tenant::last_move` shows its progress.
        Unsafe tenants.tenant_move(TenantMoveRequest) -> TenantMoveResponse;
        /// Registers a tenant's client CAs, with proof that the caller has their keys.
        Unsafe tenants.tenant_register_client_cas(TenantRegisterClientCasRequest)
            -> TenantRegisterClientCasResponse;
        /// Replaces the client CAs of the caller's tenant.
        Unsafe tenants.tenant_set_client_cas(TenantSetClientCasRequest)
            -> TenantSetClientCasResponse;
        /// Lists the certificates that the tenant's clients use.
        Safe tenants.tenant_certificates(TenantCertificatesRequest) -> TenantCertificatesResponse;
        /// Returns the users, roles and issuers of the caller's tenant.
        Safe access.access_export(AccessExportRequest) -> AccessExportResponse;
        // Without a time, a repetition would also revoke certificates that were issued in between.
        /// Revokes certificates, or the tokens of a subject.
        Unsafe access.revoke(RevokeRequest) -> RevokeResponse;
        /// Removes revocations.
        Unsafe access.unrevoke(UnrevokeRequest) -> RevokeResponse;
        /// Lists the revocations of the caller's tenant.
        Safe access.list_revocations(ListRevocationsRequest) -> ListRevocationsResponse;
        /// Returns the caller's tenant, user and roles.
        Safe access.who_am_i(WhoAmIRequest) -> WhoAmIResponse;
        /// Checks whether a user has a permission.
        Safe access.can_i(CanIRequest) -> CanIResponse;
        /// Lists the users and groups that have a permission.
        Safe access.who_can(WhoCanRequest) -> WhoCanResponse;
        /// Returns the health report of one member. It needs no quorum.
        Safe admin.health(HealthRequest) -> HealthResponse;
        /// Returns the cluster's format level, and the release of each member.
        Safe admin.upgrade_status(UpgradeStatusRequest) -> UpgradeStatusResponse;
        /// Raises the format level, after which the previous release cannot run.
        Safe admin.finalize_upgrade(FinalizeUpgradeRequest) -> FinalizeUpgradeResponse;
        /// Returns how far an import into the caller's tenant is.
        Safe import.import_status(ImportStatusRequest) -> ImportStatusResponse;
        /// Begins an import into a tenant that was never written.
        Safe import.import_begin(ImportBeginRequest) -> ImportResponse;
        /// Adds rows to an import.
        Safe import.import_rows(ImportRowsRequest) -> ImportResponse;
        /// Declares the history of an import complete.
        Safe import.import_follow(ImportFollowRequest) -> ImportResponse;
        /// Ends an import, so that clients can write.
        Unsafe import.import_finish(ImportFinishRequest) -> ImportResponse;

        /// Enables authentication.
        Unsafe auth.auth_enable(AuthEnableRequest) -> AuthEnableResponse;
        /// Disables authentication.
        Unsafe auth.auth_disable(AuthDisableRequest) -> AuthDisableResponse;
        /// Returns whether authentication is enabled.
        Safe auth.auth_status(AuthStatusRequest) -> AuthStatusResponse;
        /// Creates a user.
        Unsafe auth.user_add(AuthUserAddRequest) -> AuthUserAddResponse;
        /// Returns the roles of a user.
        Safe auth.user_get(AuthUserGetRequest) -> AuthUserGetResponse;
        /// Lists the names of the users.
        Safe auth.user_list(AuthUserListRequest) -> AuthUserListResponse;
        /// Deletes a user.
        Unsafe auth.user_delete(AuthUserDeleteRequest) -> AuthUserDeleteResponse;
        /// Sets a user's password, which invalidates that user's tokens.
        Unsafe auth.user_change_password(AuthUserChangePasswordRequest)
            -> AuthUserChangePasswordResponse;
        /// Gives a role to a user.
        Unsafe auth.user_grant_role(AuthUserGrantRoleRequest) -> AuthUserGrantRoleResponse;
        /// Takes a role from a user.
        Unsafe auth.user_revoke_role(AuthUserRevokeRoleRequest) -> AuthUserRevokeRoleResponse;
        /// Creates a role.
        Unsafe auth.role_add(AuthRoleAddRequest) -> AuthRoleAddResponse;
        /// Returns the permissions of a role.
        Safe auth.role_get(AuthRoleGetRequest) -> AuthRoleGetResponse;
        /// Lists the names of the roles.
        Safe auth.role_list(AuthRoleListRequest) -> AuthRoleListResponse;
        /// Deletes a role.
        Unsafe auth.role_delete(AuthRoleDeleteRequest) -> AuthRoleDeleteResponse;
        /// Gives a role access to a range of keys.
        Unsafe auth.role_grant_permission(AuthRoleGrantPermissionRequest)
            -> AuthRoleGrantPermissionResponse;
        /// Takes the access to a range of keys from a role.
        Unsafe auth.role_revoke_permission(AuthRoleRevokePermissionRequest)
            -> AuthRoleRevokePermissionResponse;
        /// Lists the members.
        Safe cluster.member_list(MemberListRequest) -> MemberListResponse;
        /// Adds a voter or a learner.
        Unsafe cluster.member_add(MemberAddRequest) -> MemberAddResponse;
        /// Sets the peer URLs of a member.
        Safe cluster.member_update(MemberUpdateRequest) -> MemberUpdateResponse;
        /// Makes a learner a voter.
        Unsafe cluster.member_promote(MemberPromoteRequest) -> MemberPromoteResponse;
        /// Lists, raises or disarms alarms, all of which is idempotent.
        Safe maintenance.alarm(AlarmRequest) -> AlarmResponse;
        /// Reads a key, or a range of keys.
        Safe kv.range(RangeRequest) -> RangeResponse;
        /// Writes a key.
        Unsafe kv.put(PutRequest) -> PutResponse;
        /// Deletes a key, or a range of keys.
        Unsafe kv.delete_range(DeleteRangeRequest) -> DeleteRangeResponse;
        /// Executes a transaction.
        Unsafe kv.txn(TxnRequest) -> TxnResponse;
        /// Discards the history before a revision.
        Unsafe kv.compact(CompactionRequest) -> CompactionResponse;
        /// Creates a lease.
        Unsafe lease.lease_grant(LeaseGrantRequest) -> LeaseGrantResponse;
        /// Ends a lease, and deletes its keys.
        Unsafe lease.lease_revoke(LeaseRevokeRequest) -> LeaseRevokeResponse;
        /// Returns the remaining time of a lease.
        Safe lease.lease_time_to_live(LeaseTimeToLiveRequest) -> LeaseTimeToLiveResponse;
        /// Lists the leases.
        Safe lease.lease_leases(LeaseLeasesRequest) -> LeaseLeasesResponse;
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
