//! Validates log entries that other members propose.
//!
//! The leader runs these checks before it appends a forwarded proposal. An entry that cannot be
//! applied would stop every member, and a command without a caller is applied without a check of
//! permissions.

use bytes::Bytes;
use holdfast_auth::{AuthChange, Caller, KeyRange};
use holdfast_consensus::Admission;
use holdfast_state::request::{Op, Txn};
use holdfast_state::{Command, ImportStep, RollbackStep, Tenant, TenantChange, Tenants};
use holdfast_storage::level::newest_level;
use std::sync::Arc;

/// Called for each forwarded security change, with the sending member, the tenant, the caller
/// according to the sender, and a description.
pub type NoteForwarded = dyn Fn(u64, &Tenant, &Caller, &str) + Send + Sync;

/// Decides which proposals may enter the log. Clones share their state.
#[derive(Clone)]
pub struct LogAdmission {
    tenants: Arc<Tenants>,
    staged_bytes_max: usize,
    note: Arc<NoteForwarded>,
}

impl LogAdmission {
    /// The log accepts no further proposals while more than `staged_bytes_max` bytes of applied
    /// rows wait for the store.
    pub fn new(
        tenants: Arc<Tenants>,
        staged_bytes_max: usize,
        note: Arc<NoteForwarded>,
    ) -> LogAdmission {
        LogAdmission {
            tenants,
            staged_bytes_max,
            note,
        }
    }

    /// Whether a command changes nothing of a member but its level, to one that this program reads.
    /// The member that finalizes an upgrade proposes that for all members.
    fn is_finalization(&self, command: &Command) -> bool {
        let Command::MemberPublish { id, version, .. } = command else {
            return false;
        };
        let members = self.tenants.members();
        let expected = members
            .get(*id)
            .map(|member| member.publish_level(version.level));
        version.level <= newest_level() && expected.as_ref() == Some(command)
    }
}

impl Admission for LogAdmission {
    fn check(&self, from: u64, data: &Bytes) -> Result<(), String> {
        let mut rest = data.clone();
        let mut changes = Vec::new();
        loop {
            match Command::decode_next(&mut rest) {
                Ok(None) => break,
                Ok(Some((tenant, caller, command))) => {
                    if changes_votes(&command) {
                        return Err("a membership change must be an entry of its own".to_owned());
                    }
                    // An unknown tenant is no error here: it may just have been created or removed.
                    // Applying the command decides that.
                    let tenant = self.tenants.get(tenant);
                    if caller == Caller::Server
                        && !may_member_propose(&command, from)
                        && !self.is_finalization(&command)
                    {
                        return Err("a command that needs a caller has none".to_owned());
                    }
                    self.tenants
                        .check_readable(&command)
                        .map_err(|refusal| refusal.to_string())?;
                    if let (Some(tenant), Some(change)) = (tenant, security_change(&command)) {
                        changes.push((tenant, caller, change));
                    }
                }
                Err(error) => return Err(error.to_string()),
            }
        }
        // Report the security changes only now that the whole entry is accepted.
        for (tenant, caller, change) in changes {
            (self.note)(from, &tenant, &caller, &change);
        }
        Ok(())
    }

    fn is_behind(&self) -> bool {
        self.tenants.store().staged_entry_bytes() > self.staged_bytes_max
    }
}

/// Whether member `from` may propose this command without a client: information about itself, or a
/// condition that any member may detect first. Only the leader may propose other commands without a
/// caller.
fn may_member_propose(command: &Command, from: u64) -> bool {
    match command {
        Command::MemberPublish { id, .. } | Command::MemberKey { id, .. } => *id == from,
        Command::PublishTokenKey { key, .. } => key.member == from,
        Command::RaiseAlarm(alarm) => alarm.member == from,
        // The member that resets a tenant copies its revocations, which grant nothing.
        Command::Auth(AuthChange::Revoke(_)) => true,
        // The member of a lock's waiter deletes its key after the waiter has lost its permission.
        Command::Txn(txn) => deletes_one_key_at_most(txn),
        Command::Compact { .. }
        | Command::Auth(AuthChange::UpgradePassword { .. } | AuthChange::RecordWriters) => true,
        _ => false,
    }
}

fn deletes_one_key_at_most(txn: &Txn) -> bool {
    match Vec::from_iter(txn.arms())[..] {
        [Op::DeleteRange(delete)] => matches!(delete.keys, KeyRange::Point(_)),
        [Op::Txn(inner)] => deletes_one_key_at_most(inner),
        _ => false,
    }
}

/// Whether a command changes voters or learners, and needs a Raft configuration change.
fn changes_votes(command: &Command) -> bool {
    matches!(
        command,
        Command::MemberAdd { .. } | Command::MemberPromote { .. } | Command::MemberRemove { .. }
    )
}

/// Describes a command that changes users, permissions, keys or members. The leader logs it,
/// because only the member that forwarded it has verified the caller.
pub fn security_change(command: &Command) -> Option<String> {
    let change = match command {
        Command::Auth(change) => match change {
            AuthChange::Enable => "enable authentication".to_owned(),
            AuthChange::Disable => "disable authentication".to_owned(),
            AuthChange::UserAdd { name, .. } => format!("add user {name:?}"),
            AuthChange::UserDelete { name } => format!("delete user {name:?}"),
            AuthChange::UserChangePassword { name, .. } => {
                format!("change the password of user {name:?}")
            }
            AuthChange::UserGrantRole { user, role } => {
                format!("grant role {role:?} to user {user:?}")
            }
            AuthChange::UserRevokeRole { user, role } => {
                format!("revoke role {role:?} from user {user:?}")
            }
            AuthChange::RoleAdd { name } => format!("add role {name:?}"),
            AuthChange::RoleDelete { name } => format!("delete role {name:?}"),
            AuthChange::RoleGrantPermission { role, .. }
            | AuthChange::RoleRevokePermission { role, .. } => {
                format!("change the permissions of role {role:?}")
            }
            AuthChange::UserSetLimits { name, .. } => format!("change the limits of user {name:?}"),
            AuthChange::RoleSetLimits { name, .. } => format!("change the limits of role {name:?}"),
            AuthChange::Batch(changes) => {
                format!("change {} users, roles and issuers", changes.count())
            }
            AuthChange::Revoke(all) => format!("add {} revocations", all.len()),
            AuthChange::Unrevoke(ids) => format!("remove {} revocations", ids.len()),
            AuthChange::RecordWriters => return None,
            AuthChange::UpgradePassword { user, .. } => {
                format!("replace the password hash of user {}", user.0)
            }
        },
        Command::PublishTokenKey { key, .. } => format!("add token key {:?}", key.kid),
        Command::MemberAdd { id, .. } => format!("add member {id:x}"),
        Command::MemberPromote { id } => format!("promote member {id:x}"),
        Command::MemberRemove { id } => format!("remove member {id:x}"),
        Command::MemberUpdate { id, .. } => format!("change the URLs of member {id:x}"),
        Command::Tenant(change) => match change {
            TenantChange::Create { name, .. } => format!("create tenant {name:?}"),
            TenantChange::Register { uid, .. } => format!("register client CAs of tenant {uid}"),
            TenantChange::Update(update) => {
                format!("change the settings of tenant {:?}", update.name)
            }
            TenantChange::Move { uid, .. } => {
                format!("start, finish or abort the move of tenant {uid}")
            }
            TenantChange::BeginTimeline(_) => "begin a timeline of backups".to_owned(),
            TenantChange::Rename { name, new_name } => {
                format!("rename tenant {name:?} to {new_name:?}")
            }
            TenantChange::SetMode { name, .. } => format!("change the mode of tenant {name:?}"),
            TenantChange::Delete { name, .. } => format!("delete tenant {name:?}"),
            TenantChange::Undelete { name } => format!("restore tenant {name:?}"),
            TenantChange::Reset { id, .. } => format!("reset tenant {id}"),
            TenantChange::Purge { id, .. } => format!("remove tenant {id}"),
        },
        Command::Import(ImportStep::Begin { .. }) => "begin an import".to_owned(),
        Command::Import(ImportStep::Fence { .. }) => "set or lift the fence".to_owned(),
        Command::Import(ImportStep::Rollback(RollbackStep::Commit { .. })) => {
            "roll the tenant back".to_owned()
        }
        Command::Import(ImportStep::Rollback(RollbackStep::CommitWithAccess { .. })) => {
            "roll the tenant back, with its users, roles and issuers".to_owned()
        }
        Command::SetClientCas(..) => "replace the client CAs of the tenant".to_owned(),
        Command::SetOptionalCertificates(..) => {
            "change whether the tenant's clients need certificates".to_owned()
        }
        _ => return None,
    };
    Some(change)
}
