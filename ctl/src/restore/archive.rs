//! Reads one state of an archive.

use std::path::Path;

use holdfast_backup::{
    continuous::{Archive, ArchiveError, Recovery, Target, Wanted, time_text},
    file::ProgressBar,
};
use holdfast_state::{Origin, Registry, TenantImage, TenantRecord, TenantUid};
use holdfast_storage::TenantId;

use super::{
    Error,
    found::{Found, Selection, Timeline},
    in_parallel, later, runtime, summary,
};

/// Downloads and verifies the selected tenants.
pub(super) fn read(
    archive: Archive,
    wanted: &Wanted,
    selection: &Selection,
    directory: &Path,
) -> Result<Found, Error> {
    let runtime = runtime()?;
    let target = wanted.target;
    let recovery = runtime.block_on(Recovery::open(archive, wanted, directory.to_owned()))?;
    let mut found = describe_timeline(&recovery, target);
    let mut records = runtime.block_on(select(&recovery, target, selection, &mut found))?;
    if matches!(target, Target::Revision(_)) && records.len() + found.failures.len() != 1 {
        return Err("a revision as --at needs a single --tenant".into());
    }
    records.sort_by_key(|(id, _)| *id);
    let uids = Vec::from_iter(records.iter().map(|(_, record)| record.uid));
    if selection.needs_platform_revocations && !uids.contains(&TenantUid::default()) {
        found.excluded_default = Some(TenantImage::of_reset(
            TenantId::DEFAULT,
            1,
            Origin::default(),
        )?);
    }
    let has_others = [&recovery.later, &recovery.parallel]
        .iter()
        .any(|it| !it.is_empty());
    let has_later = target != Target::Newest || has_others || !recovery.unreadable.is_empty();
    let progress = recovery.archive.downloaded.clone();
    progress.begin(recovery.download_bytes(&uids, target));
    let _bar = ProgressBar::show("downloading", progress);
    let batches = recovery.batches(&uids, target);
    for batch in &batches {
        let mut downloaded = runtime.block_on(recovery.download(batch, target))?;
        downloaded.copies_rows = batches.len() > 1;
        let results = in_parallel(records.drain(..batch.len()).collect(), |(id, settings)| {
            let recovered = recovery.recover(settings.uid, &downloaded);
            let mut image = recovered.map_err(|it| (settings.name.clone(), it.to_string()))?;
            (image.id, image.settings) = (id, settings);
            Ok(image)
        });
        let first = found.tenants.len();
        for result in results {
            match result {
                Ok(tenant) => found.tenants.push(tenant),
                Err(failure) => found.failures.push(failure),
            }
        }
        if has_later {
            let tenants = &mut found.tenants[first..];
            runtime.block_on(recovery.apply_later_access(tenants, Some(&downloaded)))?;
        }
    }
    runtime.block_on(recovery.apply_later_access(found.excluded_default.as_mut_slice(), None))?;
    if found.registry.is_some() {
        let tenants = &mut found.tenants;
        if let Target::Second(second) = target {
            let time_ms = second.saturating_mul(1_000);
            runtime.block_on(later::take_last_settings(&recovery, tenants, time_ms))?;
        }
        runtime.block_on(later::compare_settings(
            &recovery,
            recovery.later.iter(),
            tenants,
        ))?;
    }
    Ok(found)
}

fn describe_timeline(recovery: &Recovery, target: Target) -> Found {
    let id = &recovery.head;
    let head = recovery.head_manifest();
    let mut heading = format!("Timeline {id} until {}\n", time_text(head.time()));
    if recovery.timeline != *id {
        heading += &format!("The state is from its ancestor {}.\n", recovery.timeline);
    }
    Found {
        heading,
        timeline: Some(Timeline {
            id: id.clone(),
            end_ms: head.end_ms(),
            interval_ms: head.interval_ms,
            is_newest_state: recovery.is_newest && target == Target::Newest,
        }),
        continued_timeline: Some(id.clone()),
        ..Found::default()
    }
}

/// The selected tenants with their records. Adds the registry and the missing tenants to `found`.
async fn select(
    recovery: &Recovery,
    target: Target,
    selection: &Selection,
    found: &mut Found,
) -> Result<Vec<(TenantId, TenantRecord)>, Error> {
    let needs_settings = selection.needs_settings || selection.only.is_empty();
    let (registry, created) = match recovery.registry(target).await {
        Ok((registry, created)) => (Some(registry), created),
        Err(error @ ArchiveError::NotFound(_)) if needs_settings => return Err(error.into()),
        Err(error) if needs_settings => {
            return Err(format!(
                "the list of tenants: {error}. If it is damaged, give an earlier --at"
            )
            .into());
        }
        Err(error) => {
            found.heading += &format!(
                "Warning: the list of tenants cannot be read, so another tenant may have had that name earlier: {error}.\n"
            );
            (None, Vec::new())
        }
    };
    let find_all = |names: &[String]| -> Result<Vec<TenantUid>, Error> {
        names
            .iter()
            .map(|name| find(recovery, registry.as_ref(), name))
            .collect()
    };
    let mut uids = find_all(&selection.only)?;
    if selection.only.is_empty() {
        let present = registry
            .iter()
            .flat_map(Registry::iter)
            .filter(|(_, it)| !it.is_elsewhere());
        uids.extend(present.map(|(_, record)| record.uid).chain(created));
    }
    let mut seen = find_all(&selection.excluded)?;
    seen.extend(
        selection
            .skipped
            .iter()
            .filter_map(|uid| TenantUid::parse(uid)),
    );
    let mut records = Vec::new();
    for uid in uids {
        // A tenant that is named twice is read once.
        if seen.contains(&uid) {
            continue;
        }
        seen.push(uid);
        let name = recovery.name_of(uid).to_owned();
        match registry.as_ref().and_then(|all| all.with_uid(uid)) {
            Some((id, record)) if !record.is_elsewhere() => {
                records.push((id, TenantRecord::clone(record)))
            }
            _ if needs_settings => {
                let reason = "it was removed, had moved, or had no backup yet";
                found.failures.push((name, reason.to_owned()));
            }
            _ => records.push((
                TenantId::DEFAULT,
                TenantRecord {
                    uid,
                    name,
                    ..TenantRecord::default()
                },
            )),
        }
    }
    found.registry = registry.filter(|_| needs_settings);
    if let Some(registry) = &found.registry {
        let is_selected = |id| records.iter().any(|(own, _)| *own == id);
        found.heading += &summary::left_out(registry, selection, is_selected);
        for (uid, history) in recovery.manifest.tenants() {
            let is_later = |uid| !seen.contains(&uid) && registry.with_uid(uid).is_none();
            if selection.only.is_empty()
                && history.removed.is_none()
                && TenantUid::parse(uid).is_some_and(is_later)
            {
                found.heading += &format!("Tenant {}: created later; left out.\n", history.name);
            }
        }
    }
    Ok(records)
}

/// The tenant with this UID, with this name in `registry`, or with this last name.
///
/// # Errors
/// No tenant has this name, or it has passed from one tenant to another. A guess could then hand
/// one tenant's data to the owner of the other.
fn find(recovery: &Recovery, registry: Option<&Registry>, name: &str) -> Result<TenantUid, Error> {
    let earlier = registry
        .filter(|_| TenantUid::parse(name).is_none())
        .and_then(|registry| registry.named(name))
        .map(|(_, record)| record.uid);
    match (earlier, recovery.find(name)) {
        (Some(earlier), Ok(last)) if earlier != last => Err(format!(
            "the tenant {name:?} was {earlier} at that time, but is {last} at the end of the timeline. Give one of these UIDs instead of the name"
        )
        .into()),
        (Some(uid), _) => Ok(uid),
        (None, last) => Ok(last?),
    }
}
