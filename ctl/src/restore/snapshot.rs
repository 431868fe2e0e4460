//! Reads a snapshot file. That of the tenant `default` also has all other tenants, encrypted.

use std::{path::Path, sync::Arc, time::UNIX_EPOCH};

use holdfast_backup::continuous::{RestoredAccess, time_text};
use holdfast_backup::file::{
    Backup, Format, HashCheck, Platform, encryption::KeySet, with_progress,
};
use holdfast_state::{Registry, ServingState, TenantRecord, TenantRecords, TenantUid};
use holdfast_storage::TenantId;

use super::{
    Error,
    found::{Found, Selection, Tenant},
    summary,
};

/// Verifies the file, and the selected tenants in it. Errors do not name the file.
pub(super) fn read(
    path: &Path,
    check: HashCheck,
    keys: Option<&KeySet>,
    selection: &Selection,
) -> Result<Found, Error> {
    let backup = Arc::new(with_progress("verifying", |it| {
        Backup::open(path, check, it)
    })?);
    let platform = backup.platform()?;
    let registry = platform.as_ref().map(|it| it.registry.clone());
    let list = registry.clone().unwrap_or_default();
    let label = backup.contents.tenant.as_ref();
    let is_named = |name: &String| label.is_some_and(|label| label.is_named(name));
    let ids = match &registry {
        None if selection.accepts_unnamed || selection.only.iter().any(is_named) => {
            vec![TenantId::DEFAULT]
        }
        _ => select(&list, selection)?,
    };
    let others = Vec::from_iter(ids.iter().copied().filter(|id| *id != TenantId::DEFAULT));
    let writer = match backup.contents.format {
        Format::Holdfast => "Holdfast",
        Format::Etcd => "etcd",
    };
    let modified = path
        .metadata()?
        .modified()?
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    let time_ms = u64::try_from(modified.as_millis())?;
    let single = match (&registry, label) {
        (Some(_), _) => String::new(),
        (None, Some(it)) => format!(" of the tenant {} ({}), shown as default", it.name, it.uid),
        (None, None) => " of one unnamed tenant, shown as default".to_owned(),
    };
    let mut found = Found {
        heading: format!(
            "Snapshot {}{single}, written by {writer}; the file was last modified {}\n",
            path.display(),
            time_text(time_ms)
        ),
        snapshot: Some(backup.clone()),
        registry,
        ..Found::default()
    };
    let record = |id| {
        list.get(id)
            .map(|it| TenantRecord::clone(it))
            .unwrap_or_default()
    };
    if ids.contains(&TenantId::DEFAULT) {
        let id = TenantId::DEFAULT;
        let mut default = Tenant::new(id, record(id), backup.contents.clone());
        default.file = Some(backup.clone());
        if let Some(target) = platform.as_ref().and_then(|it| it.fence.clone()) {
            default.serving = ServingState::FencedForMigration;
            default
                .other_records
                .push((TenantRecords::fence_key(id), target.into()));
        }
        found.tenants.push(default);
    } else if selection.needs_platform_revocations {
        let auth = backup.contents.records.auth.clone();
        found.excluded_default = Some(RestoredAccess::new(TenantUid::default(), auth));
    }
    let names = Vec::from_iter(others.iter().map(|id| record(*id).name));
    if let Some((platform, keys)) = decryptable(platform.as_ref(), keys, &names.join(", "))? {
        found
            .heading
            .extend(platform.key().map(|key| format!("backup key: {key}\n")));
        for other in with_progress("decrypting", |it| platform.verify(keys, &others, it))? {
            found.tenants.push(Tenant {
                other_records: other.other_records,
                serving: other.serving,
                time_ms,
                ..Tenant::new(other.id, record(other.id), other.contents)
            });
        }
    }
    found.heading += &summary::left_out(&list, selection, |id| ids.contains(&id));
    Ok(found)
}

/// The numbers of the selected tenants, ascending.
fn select(registry: &Registry, selection: &Selection) -> Result<Vec<TenantId>, Error> {
    let present = || registry.iter().filter(|(_, record)| !record.is_elsewhere());
    let is_in = |names: &[String], record: &TenantRecord| {
        names.contains(&record.name) || names.contains(&record.uid.to_string())
    };
    for name in selection.only.iter().chain(&selection.excluded) {
        if !present().any(|(_, record)| is_in(std::slice::from_ref(name), record)) {
            return Err(format!(
                "it has no tenant {name:?}: give a --tenant from `holdfastctl snapshot status`, or default"
            )
            .into());
        }
    }
    let selected = present().filter(|(_, record)| {
        (selection.only.is_empty() || is_in(&selection.only, record))
            && !is_in(&selection.excluded, record)
            && !is_in(&selection.skipped, record)
    });
    Ok(selected.map(|(id, _)| id).collect())
}

/// The encrypted part with its keys, if both exist. Fails if the tenants with these `names` need
/// them.
fn decryptable<'a>(
    platform: Option<&'a Platform<'a>>,
    keys: Option<&'a KeySet>,
    names: &str,
) -> Result<Option<(&'a Platform<'a>, &'a KeySet)>, String> {
    match (platform.and_then(Platform::key), keys) {
        (None, _) if !names.is_empty() => Err(format!(
            "it was saved without the tenants {names}: give --tenant=default to accept that"
        )),
        (Some(key), None) if !names.is_empty() => Err(format!(
            "the tenants {names} are encrypted with the backup key {key}: give {}",
            key.envelope().map_or("--backup-key-file", |_| "--backup-key")
        )),
        // Otherwise a forged plain file would pass for an authenticated one.
        (None, Some(_)) => Err("it has a single tenant, and was not saved with a backup key: omit --backup-key-file and give --tenant=default to accept that".to_owned()),
        _ => Ok(platform.zip(keys)),
    }
}

/// Gives each tenant that is still in the encrypted part of the snapshot a file in `directory`.
pub(super) fn separate(
    found: &mut Found,
    keys: Option<&KeySet>,
    directory: &Path,
) -> Result<(), Error> {
    let mut others = Vec::from_iter(found.tenants.iter_mut().filter(|it| it.file.is_none()));
    let (Some(snapshot), Some(keys), false) = (&found.snapshot, keys, others.is_empty()) else {
        return Ok(());
    };
    let platform = snapshot.platform()?.ok_or("the snapshot has changed")?;
    let ids = Vec::from_iter(others.iter().map(|tenant| tenant.id));
    super::downloads::create(directory)?;
    let files = with_progress("extracting", |it| {
        platform.extract(keys, &ids, directory, it)
    })?;
    for (tenant, file) in others.iter_mut().zip(files) {
        tenant.file = Some(Arc::new(file));
    }
    Ok(())
}
