//! The operations. Each follows its page in `docs/operations` with the real `holdfastctl`.
//!
//! A command that a fault has defeated may still have had its effect. So an operation reads the
//! state before it repeats a command, as an administrator would, and must reach its goal.

mod backups;
mod final_restore;
mod members;
mod moves;
mod revocations;
mod revoked;
mod subject;
mod tenants;

pub(crate) use final_restore::final_restore;
pub(crate) use members::remove_and_add;
pub(crate) use revoked::probe_revoked_credentials;
pub(crate) use subject::is_claimed;

use crate::activity::Kind;

pub(crate) static KINDS: &[Kind] = &[
    Kind {
        name: "move",
        needs_new_level: false,
        run: |activity| Box::pin(moves::move_tenant(activity)),
    },
    Kind {
        name: "rollback",
        needs_new_level: false,
        run: |activity| Box::pin(backups::roll_back(activity)),
    },
    Kind {
        name: "restore",
        needs_new_level: true,
        run: |activity| Box::pin(backups::restore_into_other_cluster(activity)),
    },
    Kind {
        name: "undelete",
        needs_new_level: false,
        run: |activity| Box::pin(tenants::delete_and_undelete(activity)),
    },
    Kind {
        name: "rename",
        needs_new_level: false,
        run: |activity| Box::pin(tenants::rename(activity)),
    },
    Kind {
        name: "access-apply",
        needs_new_level: false,
        run: |activity| Box::pin(revocations::grant_and_withdraw(activity)),
    },
    Kind {
        name: "revocation",
        needs_new_level: true,
        run: |activity| Box::pin(revocations::revoke(activity)),
    },
    Kind {
        name: "tenant-ca",
        needs_new_level: false,
        run: |activity| Box::pin(revocations::replace_tenant_ca(activity)),
    },
    Kind {
        name: "peer-ca",
        needs_new_level: false,
        run: |activity| Box::pin(members::replace_peer_ca(activity)),
    },
    Kind {
        name: "keys",
        needs_new_level: false,
        run: |activity| Box::pin(members::rotate_keys(activity)),
    },
    Kind {
        name: "backup-key",
        needs_new_level: false,
        run: |activity| Box::pin(members::change_backup_key(activity)),
    },
    Kind {
        name: "replace-member",
        needs_new_level: false,
        run: |activity| Box::pin(members::replace(activity)),
    },
];
