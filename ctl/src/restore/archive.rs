//! Reads one timeline of an archive.
//!
//! Keys, leases and users are those of the chosen second. CAs, revocations and mode are those at
//! the end of the timeline, because an earlier state is often chosen after credentials have leaked.

use std::{collections::HashMap, path::Path, sync::Arc};

use holdfast_auth::AuthChange;
use holdfast_backup::{
    continuous::{
        Archive, ArchiveError, Downloaded, LastReadable, Recovered, Recovery, Target, time_text,
        unix_ms,
    },
    file::ProgressBar,
};
use holdfast_state::{MovePhase, Registry, TenantRecord, TenantUid};
use holdfast_storage::TenantId;

use super::{
    Error,
    found::{Found, Selection, Tenant, Timeline},
    in_parallel, runtime, summary,
};

/// Downloads and verifies the selected tenants, as of `target`.
pub(super) fn read(
    archive: Archive,
    (timeline, target): (Option<&str>, Target),
    selection: &Selection,
    directory: &Path,
) -> Result<Found, Error> {
    let runtime = runtime()?;
    let recovery = runtime.block_on(Recovery::open(archive, timeline, directory.to_owned()))?;
    let (id, manifest) = (&recovery.timeline, &recovery.manifest);
    let mut found = Found {
        heading: format!("Timeline {id} until {}\n", time_text(manifest.time())),
        timeline: Some(Timeline {
            id: id.clone(),
            end_ms: unix_ms(manifest.time()),
            interval_ms: manifest.interval_ms,
            is_newest_state: recovery.is_newest && target == Target::Newest,
        }),
        ..Found::default()
    };
    let mut records = runtime.block_on(select(&recovery, target, selection, &mut found))?;
    if matches!(target, Target::Revision(_)) && records.len() + found.failures.len() != 1 {
        return Err("a revision as --at needs a single --tenant".into());
    }
    records.sort_by_key(|(id, _)| *id);
    let uids = Vec::from_iter(records.iter().map(|(_, record)| record.uid));
    let progress = recovery.archive.downloaded.clone();
    progress.begin(recovery.download_bytes(&uids, target));
    let _bar = ProgressBar::show("downloading", progress);
    let mut results = Vec::new();
    for batch in recovery.batches(&uids, target) {
        let downloaded = runtime.block_on(recovery.download(&batch, target))?;
        results.extend(in_parallel(
            records.drain(..batch.len()).collect(),
            |(id, record)| {
                let name = record.name.clone();
                let tenant =
                    runtime.block_on(read_tenant(&recovery, (&downloaded, target), id, record));
                tenant.map_err(|error| (name, error.to_string()))
            },
        ));
    }
    for result in results {
        match result {
            Ok(tenant) => found.tenants.push(tenant),
            Err(failure) => found.failures.push(failure),
        }
    }
    if let (Target::Second(second), Some(_)) = (target, &found.registry) {
        let last = runtime.block_on(recovery.last_records(second.saturating_mul(1_000)))?;
        for tenant in found
            .tenants
            .iter_mut()
            .filter(|it| it.id != TenantId::DEFAULT)
        {
            take_last_settings(tenant, &recovery, &last);
        }
    }
    Ok(found)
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
            "the tenant {name:?} was {earlier} in the last upload before --at, but is {last} at the end of the timeline. Give one of these UIDs instead of the name"
        )
        .into()),
        (Some(uid), _) => Ok(uid),
        (None, last) => Ok(last?),
    }
}

async fn read_tenant(
    recovery: &Recovery,
    (downloaded, target): (&Downloaded, Target),
    id: TenantId,
    record: TenantRecord,
) -> Result<Tenant, ArchiveError> {
    let recovered = recovery.recover(record.uid, downloaded)?;
    let (time_text, since_ms) = (describe_time(&recovered), recovered.records_time_ms);
    let mut tenant = Tenant {
        time_text,
        time_ms: recovered.time_ms.unwrap_or(since_ms),
        other_records: recovered.other_records,
        serving: recovered.serving,
        lacks_keys: recovered.is_importing,
        ..Tenant::new(id, record, recovered.backup.contents.clone())
    };
    tenant.file = Some(Arc::new(recovered.backup));
    if target != Target::Newest {
        let last = recovery
            .last_revocations(tenant.record.uid, since_ms, downloaded)
            .await?;
        let auth = &mut tenant.contents.records.auth;
        let add = |revocation| {
            auth.apply(&AuthChange::Revoke([revocation].into()))
                .is_err()
        };
        let refused = last
            .value
            .into_iter()
            .map(add)
            .filter(|is_refused| *is_refused)
            .count();
        if !last.is_at_end {
            tenant
                .doubts
                .push("its revocations at the end of the timeline cannot be read".to_owned());
        }
        if refused > 0 {
            tenant.doubts.push(format!(
                "{refused} later revocations do not fit into its list"
            ));
        }
    }
    Ok(tenant)
}

fn describe_time(recovered: &Recovered) -> String {
    let mut text = String::new();
    text.extend(
        recovered
            .time_ms
            .map(|time| format!(", as of {}", time_text(time))),
    );
    if recovered.time_ms != Some(recovered.records_time_ms) {
        text += &format!(
            "; users, roles and leases as of {}",
            time_text(recovered.records_time_ms)
        );
    }
    if recovered.is_interrupted {
        text += "; it was in quarantine then, and later changes have no backup";
    }
    text
}

/// Gives a tenant of an earlier second its last readable CAs and mode.
fn take_last_settings(
    tenant: &mut Tenant,
    recovery: &Recovery,
    all: &LastReadable<HashMap<TenantUid, TenantRecord>>,
) {
    let record = &mut tenant.record;
    let last = all.value.get(&record.uid);
    if let Some(last) = last {
        record.client_cas.clone_from(&last.client_cas);
        (record.accepts_platform_ca, record.generation) =
            (last.accepts_platform_ca, last.generation);
        record.mode = last.mode;
    }
    let is_moving = |it: &TenantRecord| it.move_phase().is_some_and(MovePhase::is_sending);
    let doubt = match last {
        _ if !all.is_at_end => "the list of tenants at the end of the timeline cannot be read",
        Some(last) if last.is_elsewhere() || is_moving(last) => {
            "it was moved to another cluster later, which may serve it"
        }
        Some(last) if !last.is_deleted() && !recovery.is_removed(record.uid) => return,
        _ => "it is deleted at the end of the timeline",
    };
    tenant.doubts.push(doubt.to_owned());
}
