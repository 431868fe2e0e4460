//! The format level that each command needs (`docs/internals/upgrades.md`). During a rolling
//! upgrade, a command must not be proposed before all members can decode it.

use super::Command;
use crate::tenant_registry::{Move, MoveStep, TenantChange, TenantLimit, TenantUpdate};
use crate::transfer::import::ImportStep;
use crate::transfer::rollback::RollbackStep;
use holdfast_auth::AuthChange;
use holdfast_storage::level::{FIRST_LEVEL, SECOND_LEVEL, TEST_LEVEL, newest_level};

impl Command {
    /// The format level that the cluster needs for this command. A member below it stops at the
    /// entry and cannot continue. A new kind of command, or a new flag in one, needs a new level,
    /// and so do the records and snapshot parts that result from it.
    pub(crate) fn level(&self) -> u32 {
        match self {
            Command::Import(ImportStep::AdoptAll | ImportStep::RaiseRevision) => SECOND_LEVEL,
            Command::Auth(AuthChange::Revoke(_) | AuthChange::Unrevoke(_)) => SECOND_LEVEL,
            Command::Tenant(TenantChange::Reset { .. }) => SECOND_LEVEL,
            Command::Tenant(TenantChange::Move { step, .. }) => step.level(),
            Command::Tenant(TenantChange::Create {
                limits,
                owner: Some(_),
                ..
            }) => level_of_limits(limits.keys()).max(SECOND_LEVEL),
            Command::Tenant(TenantChange::Create { limits, .. }) => level_of_limits(limits.keys()),
            Command::Tenant(TenantChange::Update(update)) => update.level(),
            // Stands for a new command in the test of upgrades.
            Command::Auth(AuthChange::RoleAdd { name })
                if name == "next-level" && newest_level() == TEST_LEVEL =>
            {
                TEST_LEVEL
            }
            Command::Auth(AuthChange::Batch(changes))
                if changes.issuers.values().flatten().any(|it| it.requires_uid) =>
            {
                SECOND_LEVEL
            }
            // A row's writer is the user whose quota it uses. Release 0.1.0 proposes no writers in
            // a rollback, and would drop those that it receives.
            Command::Import(step @ ImportStep::Rollback(_)) if step.has_writers() => SECOND_LEVEL,
            Command::Import(ImportStep::Rollback(
                RollbackStep::StageAccess { .. } | RollbackStep::CommitWithAccess { .. },
            )) => SECOND_LEVEL,
            Command::Put(_)
            | Command::DeleteRange(_)
            | Command::Txn(_)
            | Command::Compact { .. }
            | Command::LeaseGrant { .. }
            | Command::LeaseRevoke { .. }
            | Command::LeaseCheckpoint(_)
            | Command::EnableLeaseOwnership
            | Command::Verify(_)
            | Command::RaiseAlarm(_)
            | Command::ClearAlarm(_)
            | Command::Auth(_)
            | Command::PublishTokenKey { .. }
            | Command::MemberAdd { .. }
            | Command::MemberPromote { .. }
            | Command::MemberRemove { .. }
            | Command::MemberUpdate { .. }
            | Command::MemberPublish { .. }
            | Command::MemberKey { .. }
            | Command::Tenant(_)
            | Command::SetClientCas(..)
            | Command::Import(_) => FIRST_LEVEL,
        }
    }
}

fn level_of_limits<'a>(limits: impl Iterator<Item = &'a TenantLimit>) -> u32 {
    let levels = limits.map(|limit| match limit {
        TenantLimit::TotalKeyBytes => SECOND_LEVEL,
        _ => FIRST_LEVEL,
    });
    levels.fold(FIRST_LEVEL, u32::max)
}

impl TenantUpdate {
    fn level(&self) -> u32 {
        let level = level_of_limits(self.set.keys().chain(&self.reset));
        match self.has_only_limits() || self.only_client_url().is_some() {
            true => level,
            false => level.max(SECOND_LEVEL),
        }
    }
}

impl MoveStep {
    fn level(&self) -> u32 {
        let of_move = |last: &Move| last.accepted_risks.map_or(FIRST_LEVEL, |_| SECOND_LEVEL);
        match self {
            MoveStep::Accept(_) | MoveStep::ForceOpen(_) | MoveStep::Keep { .. } => SECOND_LEVEL,
            MoveStep::Start(new) => of_move(new),
            MoveStep::Receive(sent) | MoveStep::Open(sent) => {
                let level = sent.last_move.as_deref().map_or(FIRST_LEVEL, of_move);
                let of_owner = sent.owner.as_ref().map_or(FIRST_LEVEL, |_| SECOND_LEVEL);
                level.max(of_owner).max(level_of_limits(sent.limits.keys()))
            }
            MoveStep::Restart
            | MoveStep::Report(_)
            | MoveStep::Follow
            | MoveStep::Finish
            | MoveStep::Fence
            | MoveStep::Complete(_)
            | MoveStep::Abort(_)
            | MoveStep::Reopen
            | MoveStep::Discard(_) => FIRST_LEVEL,
        }
    }
}
