//! The format level that each command needs (`docs/internals/upgrades.md`). During a rolling
//! upgrade, a command must not be proposed before all members can decode it.

use super::Command;
use crate::tenant_registry::{MoveStep, OptionalCertificates, TenantChange};
use holdfast_auth::AuthChange;
use holdfast_storage::level::{
    OLDEST_LEVEL, OPTIONAL_CERTIFICATES_LEVEL, TEST_LEVEL, newest_level,
};

impl Command {
    /// The format level that the cluster needs for this command. A member below it stops at the
    /// entry and cannot continue. A new kind of command, or a new flag in one, needs a new level,
    /// and so do the records and snapshot parts that result from it.
    pub(crate) fn level(&self) -> u32 {
        match self {
            // Stands for a new command in the test of upgrades.
            Command::Auth(AuthChange::RoleAdd { name })
                if name == "next-level" && newest_level() == TEST_LEVEL =>
            {
                TEST_LEVEL
            }
            Command::SetOptionalCertificates(..) => OPTIONAL_CERTIFICATES_LEVEL,
            Command::Tenant(change) if names_optional_certificates(change) => {
                OPTIONAL_CERTIFICATES_LEVEL
            }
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
            | Command::Import(_) => OLDEST_LEVEL,
        }
    }
}

fn names_optional_certificates(change: &TenantChange) -> bool {
    match change {
        TenantChange::Create {
            has_optional_certificates,
            ..
        } => *has_optional_certificates,
        TenantChange::Update(update) => update.has_optional_certificates.is_some(),
        TenantChange::Move {
            step: MoveStep::Receive(record) | MoveStep::Open(record),
            ..
        } => record.optional_certificates != OptionalCertificates::default(),
        _ => false,
    }
}
