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
    Kind::new("move", |it| Box::pin(moves::move_tenant(it))),
    Kind::new("snapshot", |it| Box::pin(backups::save_snapshot(it))),
    Kind::new("rollback", |it| Box::pin(backups::roll_back(it))),
    Kind::new("restore", |it| {
        Box::pin(backups::restore_into_other_cluster(it))
    }),
    Kind::new("undelete", |it| Box::pin(tenants::delete_and_undelete(it))),
    Kind::new("rename", |it| Box::pin(tenants::rename(it))),
    Kind::new("access-apply", |it| {
        Box::pin(revocations::grant_and_withdraw(it))
    }),
    Kind::new("revocation", |it| Box::pin(revocations::revoke(it))),
    Kind::new("tenant-ca", |it| {
        Box::pin(revocations::replace_tenant_ca(it))
    }),
    Kind::new("peer-ca", |it| Box::pin(members::replace_peer_ca(it))),
    Kind::new("keys", |it| Box::pin(members::rotate_keys(it))),
    Kind::new("backup-key", |it| Box::pin(members::change_backup_key(it))),
    Kind::new("move-leader", |it| Box::pin(members::move_leader(it))),
    Kind::new("replace-member", |it| Box::pin(members::replace(it))),
];
