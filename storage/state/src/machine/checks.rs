//! What is checked before a command is executed: the permission of its caller, and the alarms.

use crate::command::Command;
use crate::leases::reservation::collect_leases;
use crate::leases::rules::LeaseUse;
use crate::request::Txn;
use crate::request::response::{AlarmKind, Refusal};
use crate::tenant_registry::TenantChange;
use crate::tenant_state::Tenant;
use crate::tenant_state::alarms::Alarms;
use crate::transfer::import::ImportStep;
use crate::transfer::rollback::RollbackStep;
use holdfast_auth::{Access, Caller, Denied, Policy};
use holdfast_storage::TenantId;
use holdfast_storage::planted::{Defect, is_planted};
use std::collections::HashSet;

/// Whether the caller has the permission now. The server checked it before, perhaps with an older
/// state.
pub(super) fn permit(tenant: &Tenant, caller: &Caller, command: &Command) -> Result<(), Denied> {
    if command.affects_group() && tenant.id != TenantId::DEFAULT {
        // A tenant's root has no rights outside of its tenant.
        return Err(Denied::NotPermitted);
    }
    if *caller == Caller::Server || is_planted(Defect::StaleAuthAtApply) {
        return Ok(());
    }
    if matches!(
        command,
        Command::PublishTokenKey { .. }
            | Command::MemberPublish { .. }
            | Command::MemberKey { .. }
            | Command::Tenant(TenantChange::Purge { .. } | TenantChange::BeginTimeline(_))
            | Command::Import(ImportStep::Rollback(RollbackStep::Continue(_)))
            | Command::Import(
                ImportStep::Adopt | ImportStep::AdoptAll | ImportStep::RaiseRevision(_)
            )
            | Command::Verify(_)
    ) || matches!(command, Command::Tenant(TenantChange::Move { step, .. }) if !step.is_for_administrator())
    {
        // A caller who could publish a key could impersonate everyone, in every tenant. One who
        // could publish a member could lock it out. Only the server itself does this.
        return Err(Denied::NotPermitted);
    }
    let auth = tenant.auth.read();
    if !auth.is_enabled() {
        return auth.check_certificate(caller);
    }
    let access = auth.access(caller)?;
    access.permits(Policy::Authenticated, command)?;
    match command {
        Command::Put(put) => may_attach(tenant, &access, caller, put.lease),
        Command::Txn(txn) => may_attach_all(tenant, &access, caller, txn),
        Command::LeaseRevoke { id } => tenant.leases.permit(&access, caller, *id, LeaseUse::Revoke),
        _ => Ok(()),
    }
}

fn may_attach(
    tenant: &Tenant,
    access: &Access<'_>,
    caller: &Caller,
    lease: i64,
) -> Result<(), Denied> {
    if lease == 0 {
        return Ok(());
    }
    tenant
        .leases
        .permit(access, caller, lease, LeaseUse::Attach)
}

/// Checks both arms, at any depth (CVE-2026-44283), on the state before the transaction: no step
/// makes another one permitted. Each lease is checked once, because that may visit all its keys.
fn may_attach_all(
    tenant: &Tenant,
    access: &Access<'_>,
    caller: &Caller,
    txn: &Txn,
) -> Result<(), Denied> {
    let mut leases = HashSet::new();
    collect_leases(txn, &mut leases);
    leases
        .into_iter()
        .try_for_each(|lease| may_attach(tenant, access, caller, lease))
}

/// Refuses a command that a raised alarm forbids. CORRUPT forbids all but a few commands, and
/// NOSPACE those that add data.
pub(super) fn check_alarms(alarms: &Alarms, command: &Command) -> Result<(), Refusal> {
    if alarms.has(AlarmKind::Corrupt)
        && !matches!(
            command,
            Command::RaiseAlarm(_)
                | Command::ClearAlarm(_)
                | Command::LeaseCheckpoint(_)
                | Command::Import(ImportStep::RaiseRevision(_))
                // The alarm must not block a rollback: a tenant can raise it itself, and gets no
                // backups until the rollback has ended.
                | Command::Import(ImportStep::Rollback(
                    RollbackStep::Continue(_) | RollbackStep::Discard(_)
                ))
                // Changes of permissions must not wait until the data is repaired. etcd accepts
                // these, too.
                | Command::Auth(_)
        )
    {
        return Err(Refusal::Corrupt);
    }
    let needs_space = || match command {
        Command::Put(_) | Command::LeaseGrant { .. } => true,
        Command::Import(ImportStep::Rows { .. } | ImportStep::Leases(_)) => true,
        Command::Txn(txn) => txn.has_put(),
        _ => false,
    };
    if alarms.has(AlarmKind::NoSpace) && needs_space() {
        return Err(Refusal::NoSpace);
    }
    Ok(())
}
