//! snapshot restore --to-tenant

use std::sync::Arc;

use holdfast_backup_file::{Backup, HashCheck};
use holdfast_proto::admin::ImportPhase;

use super::{
    copy, failed,
    keys::KeyMap,
    leases, say,
    side::Side,
    users::{self, Imported},
};
use crate::{
    Failure,
    cli::{Globals, SnapshotRestoreArgs},
};

/// Imports a snapshot into a new tenant of a running cluster.
pub(crate) async fn restore(
    globals: &Globals,
    args: &SnapshotRestoreArgs,
    tenant: &str,
) -> Result<(), Failure> {
    let target = Side::connect("target", globals, &args.retry).await?;
    let status = target.checked_status(tenant).await?;
    let check = match args.snapshot.skip_hash_check {
        true => HashCheck::Skipped,
        false => HashCheck::Required,
    };
    let mut backup = copy::open(args.snapshot.file.as_ref(), check).await?;
    check_single_tenant(args, &backup)?;
    let (hash, before) = (backup.contents.hash, backup.contents.revisions());
    let source = format!("snapshot {hash:x} at revision {}", before.0);
    copy::check_target(&status, &source)?;
    let bump = backup
        .contents
        .bump_revision(args.bump.bump_revision, args.bump.mark_compacted);
    bump.map_err(|error| failed(error.to_string()))?;
    let (source_users, mut own) = (backup.contents.users(), Imported::default());
    let foreign = match status.phase() {
        ImportPhase::None => users::names(&target).await?,
        // The interrupted run may have left the others incomplete.
        _ => users::administrators(&target).await?,
    };
    let backup = Arc::new(backup);
    users::check_protection(&target, source_users.is_enabled).await?;

    copy::begin(&target, &source, &backup).await?;
    own.extend(&source_users, &foreign)?;
    // The rows of an interrupted run name their writers by id, so those users must stay.
    if status.revision <= 1 {
        users::prune(&target, &source_users, &own).await?;
    }
    users::copy(&target, &source_users, &own).await?;
    copy::copy(&target, &backup, &KeyMap::default(), true).await?;
    let (revision, compacted) = backup.contents.revisions();
    copy::follow(&target, compacted).await?;
    leases::finish_with(&target, &backup.contents.leases()).await?;
    for note in &source_users.notes {
        say(format!("Note: {note}"))?;
    }
    say(format!(
        "Restored revision {revision} with {} keys into tenant {:?}.",
        backup.contents.keys, status.tenant
    ))?;
    // Last, because this platform may not allow them.
    let copied = users::copy_issuers(&target, &source_users).await;
    copied.map_err(|error| {
        failed(format!(
            "the tenant lacks issuers of the backup; add them with `access apply`: {error}"
        ))
    })
}

/// Refuses to import `default` from a platform's snapshot if the user may mean another tenant.
fn check_single_tenant(args: &SnapshotRestoreArgs, backup: &Backup) -> Result<(), Failure> {
    let platform = backup
        .platform()
        .map_err(|error| failed(error.to_string()))?;
    let has_others = platform.is_some_and(|platform| platform.others().next().is_some());
    let snapshot = &args.snapshot;
    let decrypts = snapshot.backup_key.is_some()
        || snapshot.backup_key_file.is_some()
        || !snapshot.exclude.is_empty()
        || args.output.is_some();
    let tenant = snapshot.tenant.as_deref().unwrap_or_default();
    match (tenant, has_others, decrypts) {
        ("default", _, false) | ("", false, false) => Ok(()),
        _ => Err(failed(
            "--to-tenant needs the snapshot of one tenant. Of a platform's snapshot, choose --tenant=default, or first save another tenant with --tenant, --backup-key-file and --output".to_owned(),
        )),
    }
}
