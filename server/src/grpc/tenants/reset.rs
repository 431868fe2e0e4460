//! Resets a tenant of which no member has a good copy: it is replaced by an empty one, into which
//! its root user can roll back a backup.
//!
//! The tenant's CAs stay, so the platform's administrator gains no access to it.

use super::audit::failure_reason;
use super::{TenantsService, refused, usage};
use crate::calls::call::Call;
use crate::grpc::requirements::PolicyOnly;
use holdfast_proto::admin as pb;
use holdfast_state::{
    Command, CopyPath, CopyState, REVISION_STEP, ServingState, Tenant, TenantChange, TenantError,
    Validator, raised_revision, stored_revision,
};
use holdfast_storage::TenantId;
use tonic::Status;

impl TenantsService<'_> {
    pub(crate) fn tenant_reset(
        &self,
        call: &Call<'_>,
        wire: pb::TenantResetRequest,
    ) -> impl Future<Output = Result<pb::TenantResetResponse, Status>> {
        call.audit().set_object(&wire.name);
        async move {
            call.check_policy().await?;
            self.connection.linearizable().await?;
            let (id, record) = self.record_named(&wire.name)?;
            let old = self.state.tenants.get(id);
            let old = old.ok_or_else(|| refused(TenantError::NotFound))?;
            // A repeated request finds the tenant already reset, and changes nothing.
            if old.serving.is(ServingState::AwaitingRollback) && !old.quarantine.is_active() {
                call.authorize(PolicyOnly).await?;
                let tenant = Some(self.tenant_to_wire(id, &record));
                return Ok(pb::TenantResetResponse { tenant });
            }
            self.check_no_good_copy(id, wire.force).await?;
            // The new tenant inherits the revocations, so that revoked credentials stay so.
            let revocations = self.connection.worker.node.collect_revocations(id).await;
            let revocations = revocations.map_err(|(member, error)| {
                Status::failed_precondition(format!(
                    "etcdserver: a reset needs the tenant's revocations from all members, but \
                     member {member:x} has not sent them: {}. Upgrade, repair or remove it",
                    failure_reason(&error)
                ))
            })?;
            // A tenant that awaits a rollback has no data to lose.
            if !wire.force && !old.serving.is(ServingState::AwaitingRollback) {
                self.check_has_backup(self.tenant_to_wire(id, &record))
                    .await?;
            }
            let last_revision = self.last_revision(&old, wire.last_revision)?;
            let raised = raised_revision(last_revision.cast_signed(), super::unix_ms());
            call.audit()
                .set_platform_action(Some(record.uid), "reset".to_owned());
            let command = Command::Tenant(TenantChange::Reset {
                id,
                last_revision: (raised - REVISION_STEP).max(0).unsigned_abs(),
                revocations: revocations.into(),
            });
            let new = self.change_tenant(call, command).await?;
            tracing::warn!(
                tenant = new.name,
                last_revision,
                "reset a tenant that was damaged on all members; it awaits a rollback"
            );
            Ok(pb::TenantResetResponse { tenant: Some(new) })
        }
    }

    /// Refuses a tenant of which a member may have a good copy. `is_forced` gives up the copies
    /// that a setting holds, because their waiting commands may crash every member.
    async fn check_no_good_copy(&self, id: TenantId, is_forced: bool) -> Result<(), Status> {
        let copies = self.connection.node().possible_copies(id).await;
        let member_with = |state| copies.iter().find(|(_, it)| *it == state).map(|(id, _)| id);
        if let Some(member) = member_with(CopyState::Serving) {
            return Err(Status::failed_precondition(format!(
                "etcdserver: member {member} may have a good copy of the tenant: a reset needs \
                 all members to run, and to have it in quarantine"
            )));
        }
        match member_with(CopyState::Held) {
            Some(member) if !is_forced => Err(Status::failed_precondition(format!(
                "etcdserver: member {member} has an intact copy of the tenant: start it without \
                 --quarantine-tenants. To erase that copy, verify the backup, and add --force"
            ))),
            _ => Ok(()),
        }
    }

    /// Refuses a tenant of which the leader knows no intact continuous backup.
    async fn check_has_backup(&self, mut tenant: pb::Tenant) -> Result<(), Status> {
        usage::collect(self.connection, std::slice::from_mut(&mut tenant)).await?;
        if tenant
            .cluster_usage
            .is_some_and(|it| it.last_backup_at_unix > 0)
        {
            return Ok(());
        }
        Err(Status::failed_precondition(
            "etcdserver: the leader knows no continuous backup of the tenant, and a reset erases \
             its data. Repeat the command if the leader is new. If you have verified a snapshot \
             or another backup that has the tenant, add --force",
        ))
    }

    /// The tenant's highest revision that this member or the caller knows. The new tenant continues
    /// above it.
    fn last_revision(&self, tenant: &Tenant, given: u64) -> Result<u64, Status> {
        let max = Validator(CopyPath::Move).counter_max().unsigned_abs();
        if given > max {
            return Err(Status::invalid_argument(format!(
                "etcdserver: the last revision must be at most {max}"
            )));
        }
        let stored = stored_revision(&self.state.tenants.store().view(), tenant.id);
        let known = stored.unwrap_or(1).max(tenant.revision()).unsigned_abs();
        // An import can begin at any revision, so a missing one cannot be estimated.
        if known <= 1 && given == 0 {
            return Err(Status::failed_precondition(
                "etcdserver: this member knows no revision of the tenant: give that of its newest \
                 backup as --last-revision",
            ));
        }
        Ok(known.max(given))
    }
}
