//! The table that says which kinds of request a tenant serves in each [`ServingState`].
//!
//! Commands are checked against the table when they are applied, so all members must have the same
//! rows for them. Changing such a row needs a new format level.

use crate::command::Command;
use crate::request::response::Refusal;
use crate::serving::state::ServingState;
use crate::tenant_registry::TenantError;
use crate::transfer::import::{ImportError, ImportStep};
use crate::transfer::rollback::RollbackStep;
use holdfast_auth::{AuthChange, Caller};
use holdfast_storage::TenantId;

/// Requests that each [`ServingState`] treats alike.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestKind {
    /// A client keeps its connection to this cluster.
    Connect,
    /// Any RPC. Most RPCs are of a further kind, too.
    Call,
    /// A serializable read of keys.
    Read,
    /// A new watch. At a fenced source, it would stay silent while the target changes.
    Watch,
    /// A request that needs the leases, which an import adds last. A snapshot is one.
    ReadLeases,
    /// A linearizable read, or the renewal of a lease. No other store may have later writes.
    LinearizableRead,
    /// A client changes keys or leases, or compacts.
    Write,
    /// A client changes users, roles or issuers.
    ChangeAccess,
    /// A client revokes credentials, with which a thief could read even a read-only tenant.
    Revoke,
    /// A client changes alarms, client CAs or the platform.
    Administer,
    /// A client's step of an import.
    Import,
    /// A client sets or lifts the fence of a migration.
    Fence,
    /// A client stages a part of a rollback.
    StageRollback,
    /// A client commits a rollback, or repeats that.
    CommitRollback,
    /// The leader looks for expired leases. Their holders must be able to renew them.
    ExpireLeases,
    /// The leader revokes an expired lease, or decides to compact.
    ServerWrite,
    /// The leader's compaction is applied. It is refused while an import copies the history:
    /// members prune at their own pace, and would then disagree on whether further imported rows
    /// are valid.
    ServerCompact,
    /// A member checkpoints leases, or improves the hash of a password.
    ServerUpkeep,
    /// The leader of a move's target applies a step of the source.
    ServerImport,
    /// A member changes an alarm, continues a rollback, or raises the revision.
    ServerControl,
}

impl RequestKind {
    /// This kind's row of the table: 1 for each state that permits it.
    #[rustfmt::skip]
    fn row(self) -> [u8; ServingState::ALL.len()] {
        match self {
            //                         Active
            //                         │  ReadOnly
            //                         │  │  Suspended
            //                         │  │  │  FencedForMove
            //                         │  │  │  │  Elsewhere
            //                         │  │  │  │  │  Copying
            //                         │  │  │  │  │  │  Following
            //                         │  │  │  │  │  │  │  RollingBack
            //                         │  │  │  │  │  │  │  │  FencedForMigration
            //                         │  │  │  │  │  │  │  │  │  AwaitingRollback
            Self::Connect          => [1, 1, 1, 0, 0, 1, 1, 1, 1, 1],
            Self::Call             => [1, 1, 0, 0, 0, 1, 1, 1, 1, 1],
            Self::Read             => [1, 1, 0, 0, 0, 0, 1, 0, 1, 0],
            Self::Watch            => [1, 1, 0, 0, 0, 0, 1, 0, 0, 0],
            Self::ReadLeases       => [1, 1, 0, 0, 0, 0, 0, 0, 1, 0],
            Self::LinearizableRead => [1, 1, 0, 0, 0, 0, 0, 0, 0, 0],
            Self::Write            => [1, 0, 0, 0, 0, 0, 0, 0, 0, 0],
            Self::ChangeAccess     => [1, 0, 0, 0, 0, 1, 1, 1, 0, 1],
            Self::Revoke           => [1, 1, 0, 0, 0, 1, 1, 1, 0, 1],
            Self::Administer       => [1, 0, 0, 0, 0, 1, 1, 1, 1, 1],
            Self::Import           => [1, 0, 0, 0, 0, 1, 1, 0, 0, 0],
            Self::Fence            => [1, 0, 0, 0, 0, 0, 0, 0, 1, 0],
            Self::StageRollback    => [1, 0, 0, 0, 0, 0, 0, 0, 0, 1],
            Self::CommitRollback   => [1, 0, 0, 0, 0, 0, 0, 1, 0, 1],
            Self::ExpireLeases     => [1, 1, 0, 0, 0, 0, 0, 0, 0, 0],
            Self::ServerWrite      => [1, 1, 1, 0, 0, 0, 0, 0, 0, 0],
            Self::ServerCompact    => [1, 1, 1, 0, 0, 0, 1, 0, 1, 0],
            Self::ServerUpkeep     => [1, 1, 1, 0, 0, 1, 1, 1, 1, 1],
            Self::ServerImport     => [1, 1, 1, 1, 1, 1, 1, 0, 0, 0],
            Self::ServerControl    => [1, 1, 1, 1, 1, 1, 1, 1, 1, 1],
        }
    }

    /// The kind of a command of a tenant.
    pub fn of(tenant: TenantId, caller: &Caller, command: &Command) -> RequestKind {
        let (of_client, of_server) = match command {
            Command::Put(_)
            | Command::DeleteRange(_)
            | Command::Txn(_)
            | Command::LeaseGrant { .. }
            | Command::LeaseRevoke { .. } => (Self::Write, Self::ServerWrite),
            Command::Compact { .. } => (Self::Write, Self::ServerCompact),
            // The users of `default` also administer the platform, which does not migrate.
            Command::Auth(_) if tenant == TenantId::DEFAULT => {
                (Self::Administer, Self::ServerUpkeep)
            }
            Command::Auth(AuthChange::Revoke(_)) => (Self::Revoke, Self::ServerUpkeep),
            Command::Auth(_) => (Self::ChangeAccess, Self::ServerUpkeep),
            Command::RaiseAlarm(_)
            | Command::ClearAlarm(_)
            | Command::Import(ImportStep::RaiseRevision(_)) => {
                (Self::Administer, Self::ServerControl)
            }
            Command::Import(ImportStep::Fence { .. }) => (Self::Fence, Self::Fence),
            Command::Import(ImportStep::Rollback(step)) => match step {
                RollbackStep::Stage(_) | RollbackStep::StageAccess { .. } => {
                    (Self::StageRollback, Self::ServerWrite)
                }
                RollbackStep::Commit { .. } | RollbackStep::CommitWithAccess { .. } => {
                    (Self::CommitRollback, Self::CommitRollback)
                }
                RollbackStep::Continue(_) | RollbackStep::Discard(_) => {
                    (Self::Administer, Self::ServerControl)
                }
            },
            Command::Import(
                ImportStep::Begin { .. }
                | ImportStep::Rows { .. }
                | ImportStep::Follow { .. }
                | ImportStep::Leases(_)
                | ImportStep::Finish { .. }
                | ImportStep::Adopt
                | ImportStep::AdoptAll,
            ) => (Self::Import, Self::ServerImport),
            Command::LeaseCheckpoint(_)
            | Command::EnableLeaseOwnership
            | Command::Verify(_)
            | Command::PublishTokenKey { .. }
            | Command::MemberAdd { .. }
            | Command::MemberPromote { .. }
            | Command::MemberRemove { .. }
            | Command::MemberUpdate { .. }
            | Command::MemberPublish { .. }
            | Command::MemberKey { .. }
            | Command::Tenant(_)
            | Command::SetClientCas(..)
            | Command::SetOptionalCertificates(..) => (Self::Administer, Self::ServerUpkeep),
        };
        if *caller == Caller::Server {
            of_server
        } else {
            of_client
        }
    }
}

impl ServingState {
    /// Whether a tenant in this state serves a request.
    pub fn permits(self, kind: RequestKind) -> bool {
        kind.row()[self as usize] == 1
    }

    /// Like [`ServingState::permits`].
    ///
    /// # Errors
    /// The [`TenantError`] or [`ImportError`] that names the state.
    pub fn check(self, kind: RequestKind) -> Result<(), Refusal> {
        if self.permits(kind) {
            return Ok(());
        }
        Err(match self {
            Self::Active | Self::ReadOnly | Self::Suspended => TenantError::Suspended.into(),
            Self::FencedForMove | Self::Elsewhere => TenantError::Away.into(),
            Self::Copying | Self::Following => match kind {
                RequestKind::Read | RequestKind::Watch => ImportError::Copying.into(),
                RequestKind::LinearizableRead => ImportError::Following.into(),
                _ => ImportError::Importing.into(),
            },
            Self::AwaitingRollback => ImportError::AwaitingRollback.into(),
            Self::RollingBack => ImportError::RollingBack.into(),
            Self::FencedForMigration => ImportError::Fenced.into(),
        })
    }
}
