//! Which members can read a command.

use super::Command;
use crate::answer::Refusal;
use crate::import::ImportStep;
use crate::membership::{
    IMPORT_LEVEL, LATER_VOTES_LEVEL, LEASE_OWNERSHIP_LEVEL, MEMBER_KEYS_LEVEL, Membership,
    TENANT_UIDS_LEVEL, TENANTS_LEVEL, USER_LIMITS_LEVEL,
};
use holdfast_auth::{AuthChange, PLATFORM_ADMIN};

/// The level of the first release that ran in clusters.
const FIRST_LEVEL: u32 = 1;

impl Command {
    /// The lowest [`crate::MEMBER_LEVEL`] of a member that can read this command. A member below it
    /// stops at the entry and cannot continue. A new kind of command, or a new flag in one, needs a
    /// new level, and so do the records and snapshot parts that result from it.
    pub fn level(&self) -> u32 {
        match self {
            Command::MemberAdd {
                wants_vote: true, ..
            } => LATER_VOTES_LEVEL,
            Command::Import(ImportStep::Fence { .. } | ImportStep::Rollback(_)) => {
                TENANT_UIDS_LEVEL
            }
            Command::Import(_) => IMPORT_LEVEL,
            Command::EnableLeaseOwnership => LEASE_OWNERSHIP_LEVEL,
            Command::MemberKey { .. } => MEMBER_KEYS_LEVEL,
            Command::Verify(_) => TENANT_UIDS_LEVEL,
            Command::Auth(
                AuthChange::UserSetLimits { .. }
                | AuthChange::RoleSetLimits { .. }
                | AuthChange::RecordWriters,
            ) => USER_LIMITS_LEVEL,
            Command::Tenant(_) | Command::SetClientCas(_) => TENANT_UIDS_LEVEL,
            // Older members would not let the user administer the platform.
            Command::Auth(AuthChange::UserGrantRole { role, .. }) if role == PLATFORM_ADMIN => {
                TENANTS_LEVEL
            }
            Command::Put(_)
            | Command::DeleteRange(_)
            | Command::Txn(_)
            | Command::Compact { .. }
            | Command::LeaseGrant { .. }
            | Command::LeaseRevoke { .. }
            | Command::LeaseCheckpoint(_)
            | Command::RaiseAlarm(_)
            | Command::ClearAlarm(_)
            | Command::Auth(_)
            | Command::PublishTokenKey { .. }
            | Command::MemberAdd {
                wants_vote: false, ..
            }
            | Command::MemberPromote { .. }
            | Command::MemberRemove { .. }
            | Command::MemberUpdate { .. }
            | Command::MemberPublish { .. } => FIRST_LEVEL,
        }
    }
}

impl Command {
    /// Whether every member that ever ran in a cluster can read this command.
    pub fn is_known_to_all(&self) -> bool {
        self.level() == FIRST_LEVEL
    }
}

impl Membership {
    /// Checks that every member that has published its attributes can read a command. Must be
    /// called before the command is proposed.
    ///
    /// # Errors
    /// [`Refusal::OlderMembers`].
    pub fn check_readable(&self, command: &Command) -> Result<(), Refusal> {
        let level = command.level();
        if level == FIRST_LEVEL {
            return Ok(());
        }
        let older: Vec<&str> = self
            .iter()
            .filter(|member| member.has_published() && member.version.level < level)
            .map(|member| &*member.name)
            .collect();
        match older[..] {
            [] => Ok(()),
            _ => Err(Refusal::OlderMembers(older.join(", "))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{MemberVersion, TenantChange, TenantLimit};

    #[test]
    fn nothing_is_proposed_that_a_member_cannot_read() {
        let member = |id: u64, level| {
            let url = vec![format!("http://m{id}")];
            let add = Command::MemberAdd {
                id,
                peer_urls: url.clone(),
                is_learner: false,
                max_learners: 0,
                wants_vote: false,
            };
            let publish = Command::MemberPublish {
                id,
                name: format!("m{id}"),
                client_urls: url,
                instance: id,
                version: MemberVersion {
                    level,
                    text: "3.7.1".to_owned(),
                },
            };
            [add, publish]
        };
        let members = |levels: &[u32]| {
            let commands = (1..).zip(levels).flat_map(|(id, level)| member(id, *level));
            commands.fold(Membership::default(), |members, command| {
                members.after(&command).expect("a change")
            })
        };
        let reset = |limit| {
            Command::Tenant(TenantChange::Limit {
                name: "a".to_owned(),
                set: [].into(),
                reset: vec![limit],
            })
        };
        let of_user = Command::Auth(AuthChange::UserSetLimits {
            name: "a".to_owned(),
            changes: [].into(),
        });
        for (command, level) in [(of_user, 8), (reset(TenantLimit::Weight), 10)] {
            let refused = members(&[level, level - 1]).check_readable(&command);
            assert_eq!(refused, Err(Refusal::OlderMembers("m2".to_owned())));
            assert_eq!(members(&[level, level]).check_readable(&command), Ok(()));
        }
        let mixed = members(&[3, 2, 3, 2]);
        let refused = mixed.check_readable(&Command::EnableLeaseOwnership);
        assert_eq!(refused, Err(Refusal::OlderMembers("m2, m4".to_owned())));
        let text = refused.expect_err("refused").to_string();
        assert!(
            text.contains("m2, m4") && text.contains("upgrade"),
            "{text}"
        );
        assert_eq!(
            mixed.check_readable(&Command::Compact { revision: 1 }),
            Ok(())
        );
        assert_eq!(
            members(&[3, 4]).check_readable(&Command::EnableLeaseOwnership),
            Ok(())
        );
    }
}
