//! `snapshot restore --to-tenant`: imports a snapshot file into a running cluster.

use std::sync::Arc;

use holdfast_backup::file::{Backup, HashCheck, LOST_REVOCATIONS_WARNING};
use holdfast_proto::admin::ImportPhase;

use super::{
    copy, failed,
    keys::KeyMap,
    leases, print_line,
    side::ImportClient,
    users::{self, ImportedNames},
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
    let target = ImportClient::connect("target", globals, &args.retry).await?;
    let status = target.checked_status(tenant).await?;
    let check = match args.restore.snapshot.skip_hash_check {
        true => HashCheck::Skipped,
        false => HashCheck::Required,
    };
    let mut backup = copy::open(&args.restore.snapshot.file, check).await?;
    check_single_tenant(args, &backup)?;
    let (hash, before) = (backup.contents.hash, backup.contents.revisions());
    let source = format!("snapshot {hash:x} at revision {}", before.0);
    copy::check_target(&status, &source)?;
    let bump = backup.contents.bump_revision(
        args.restore.bump.bump_revision,
        args.restore.bump.mark_compacted,
    );
    bump.map_err(|error| failed(error.to_string()))?;
    // `own` are the users and roles that this import may change. `foreign` ones stay as they are.
    let (source_users, mut own) = (backup.contents.users(), ImportedNames::default());
    let foreign = match status.phase() {
        ImportPhase::None => users::names(&target).await?,
        // An interrupted run may have created incomplete users, so only administrators stay.
        _ => users::administrators(&target).await?,
    };
    let backup = Arc::new(backup);
    users::check_target_auth(&target, source_users.is_enabled).await?;

    copy::begin(&target, &source, &backup).await?;
    own.extend(&source_users, &foreign)?;
    // The rows of an interrupted run name their writers by id, so those users must stay.
    if status.revision <= 1 {
        users::prune(&target, &source_users, &own).await?;
    }
    users::copy(&target, &source_users, &own).await?;
    if !args.without_revocations {
        users::copy_revocations(&target, &source_users).await?;
    }
    copy::copy(&target, &backup, &KeyMap::default(), true).await?;
    let (revision, compacted) = backup.contents.revisions();
    copy::follow(&target, compacted).await?;
    leases::finish_with(&target, &backup.contents.leases()).await?;
    for note in &source_users.notes {
        print_line(format!("Note: {note}"))?;
    }
    print_line(LOST_REVOCATIONS_WARNING)?;
    print_line(format!(
        "Restored revision {revision} with {} keys into tenant {:?}.",
        backup.contents.keys, status.tenant
    ))?;
    // The issuers are copied last, because the target platform may not allow them.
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
    let snapshot = &args.restore.snapshot;
    let decrypts = snapshot.backup_key.is_some()
        || snapshot.backup_key_file.is_some()
        || !snapshot.exclude.is_empty()
        || args.restore.output.is_some();
    let tenant = snapshot.tenant.as_deref().unwrap_or_default();
    match (tenant, has_others, decrypts) {
        ("default", _, false) | ("", false, false) => Ok(()),
        _ => Err(failed(
            "--to-tenant needs the snapshot of one tenant. Of a platform's snapshot, choose --tenant=default, or first save another tenant with --tenant, --backup-key-file and --output".to_owned(),
        )),
    }
}
