//! Reads a snapshot file. That of the tenant `default` also has all other tenants, encrypted.

use std::{path::Path, time::UNIX_EPOCH};

use holdfast_backup::continuous::time_text;
use holdfast_backup::file::{
    Format, HashCheck, Platform, SnapshotFile, encryption::KeySet, with_progress,
};
use holdfast_state::{Registry, TenantRecord};
use holdfast_storage::TenantId;

use super::{
    Error,
    found::{Found, Selection},
    summary,
};

/// Verifies the file, and the selected tenants in it. Errors do not name the file.
pub(super) fn read(
    path: &Path,
    check: HashCheck,
    keys: Option<&KeySet>,
    selection: &Selection,
) -> Result<Found, Error> {
    let backup = with_progress("verifying", |it| SnapshotFile::open(path, check, it))?;
    let platform = backup.platform()?;
    let registry = platform.as_ref().map(|it| it.registry.clone());
    let list = registry.clone().unwrap_or_default();
    let label = backup.image.origin.label.as_ref();
    let is_named = |name: &String| label.is_some_and(|label| label.is_named(name));
    let ids = match &registry {
        None if selection.accepts_unnamed || selection.only.iter().any(is_named) => {
            vec![TenantId::DEFAULT]
        }
        _ => select(&list, selection)?,
    };
    let others = Vec::from_iter(ids.iter().copied().filter(|id| *id != TenantId::DEFAULT));
    let writer = match backup.format {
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
        file: Some(backup.image.origin.clone()),
        registry,
        ..Found::default()
    };
    let record = |id| {
        list.get(id)
            .map(|it| TenantRecord::clone(it))
            .unwrap_or_default()
    };
    let mut default = backup.image;
    default.settings = record(TenantId::DEFAULT);
    if let Some(target) = platform.as_ref().and_then(|it| it.fence.clone()) {
        default.fence(target);
    }
    if ids.contains(&TenantId::DEFAULT) {
        found.tenants.push(default);
    } else if selection.needs_platform_revocations {
        found.excluded_default = Some(default);
    }
    let names = Vec::from_iter(others.iter().map(|id| record(*id).name));
    if let Some((platform, keys)) = decryptable(platform.as_ref(), keys, &names.join(", "))? {
        found
            .heading
            .extend(platform.key().map(|key| format!("backup key: {key}\n")));
        let images = with_progress("decrypting", |it| platform.images(keys, &others, it))?;
        found.tenants.extend(images);
    }
    for tenant in &mut found.tenants {
        tenant.origin.time_ms = time_ms;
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
    platform: Option<&'a Platform>,
    keys: Option<&'a KeySet>,
    names: &str,
) -> Result<Option<(&'a Platform, &'a KeySet)>, String> {
    match (platform.and_then(Platform::key), keys) {
        (None, _) if !names.is_empty() => Err(format!(
            "it was saved without the tenants {names}: give --tenant=default to accept that"
        )),
        (Some(key), None) if !names.is_empty() => Err(format!(
            "the tenants {names} are encrypted with the backup key {key}: give {}",
            key.envelope().map_or("--backup-key-file", |_| "--backup-key")
        )),
        // Otherwise a forged plain file would pass for an authenticated one.
        (None, Some(_)) => Err("it has a single tenant, and was not saved with a backup key: to accept that, omit the key, or give --tenant=default if the key is among a member's settings".to_owned()),
        _ => Ok(platform.zip(keys)),
    }
}
