//! Brings the access to restored tenants up to date with the history after their state.
//!
//! Keys, leases and users are those of the chosen state. Revocations follow the history to its end,
//! and CAs, mode and the need for certificates are those at the end of the chosen timeline, because
//! an earlier state is often chosen after credentials have leaked.

use std::{collections::HashMap, path::Path};

use holdfast_backup::continuous::{Archive, ArchiveError, LastReadable, Recovery, Wanted};
use holdfast_state::{MovePhase, TenantImage, TenantRecord, TenantUid};
use holdfast_storage::TenantId;

use super::found::Found;

/// Gives the tenants of an earlier second their last readable CAs and mode in its timeline.
pub(super) async fn take_last_settings(
    recovery: &Recovery,
    tenants: &mut [TenantImage],
    time_ms: u64,
) -> Result<(), ArchiveError> {
    let all = recovery.last_records(time_ms).await?;
    for tenant in tenants.iter_mut().filter(|it| it.id != TenantId::DEFAULT) {
        let record = &mut tenant.settings;
        if let Some(last) = all.value.get(&record.uid) {
            record.client_cas.clone_from(&last.client_cas);
            record.accepts_platform_ca = last.accepts_platform_ca;
            record.generation = last.generation;
            record.optional_certificates = last.optional_certificates;
            record.mode = last.mode;
        }
        let doubt = doubt_at_end(record, recovery, &all, "the timeline");
        tenant.doubts.extend(doubt);
    }
    Ok(())
}

/// Adds a doubt to each tenant that has other CAs in one of `timelines`, or has left it.
pub(super) async fn compare_settings(
    recovery: &Recovery,
    timelines: impl Iterator<Item = &Recovery>,
    tenants: &mut [TenantImage],
) -> Result<(), ArchiveError> {
    for timeline in timelines {
        let all = timeline.last_records(u64::MAX).await?;
        let name = recovery.name_of_timeline(timeline);
        for tenant in tenants.iter_mut().filter(|it| it.id != TenantId::DEFAULT) {
            // A restore may have left the tenant out.
            if !timeline.name_of(tenant.settings.uid).is_empty() {
                let doubt = doubt_at_end(&tenant.settings, timeline, &all, &name);
                tenant.doubts.extend(doubt);
            }
        }
    }
    Ok(())
}

fn doubt_at_end(
    record: &TenantRecord,
    timeline: &Recovery,
    all: &LastReadable<HashMap<TenantUid, TenantRecord>>,
    name: &str,
) -> Option<String> {
    let is_moving = |it: &TenantRecord| it.move_phase().is_some_and(MovePhase::is_sending);
    let cas = |it: &TenantRecord| {
        let keys = Vec::from_iter(it.client_cas.iter().map(|ca| ca.key_sha256));
        (keys, it.accepts_platform_ca)
    };
    Some(match all.value.get(&record.uid) {
        _ if !all.is_at_end => format!("the list of tenants at the end of {name} cannot be read"),
        Some(last) if last.is_elsewhere() || is_moving(last) => {
            "it was moved to another cluster later, which may serve it".to_owned()
        }
        Some(last) if !last.is_deleted() && !timeline.is_removed(record.uid) => {
            if record.optional_certificates.is_on() && !last.optional_certificates.is_on() {
                return Some(format!("it requires certificates at the end of {name}"));
            }
            return (cas(last) != cas(record))
                .then(|| format!("it has other CAs at the end of {name}"));
        }
        _ => format!("it is deleted at the end of {name}"),
    })
}

/// Applies the history that an archive has of the cluster which has written a snapshot file.
pub(super) async fn follow_snapshot(
    archive: Archive,
    found: &mut Found,
    wanted: &Wanted,
    directory: &Path,
) -> Result<(), ArchiveError> {
    let Some(file) = &found.file else {
        return Ok(());
    };
    // A file of etcd, or of an unnamed tenant, has no history there.
    if file.cluster_id == 0 || (file.label.is_none() && found.registry.is_none()) {
        return Ok(());
    }
    let opened = Recovery::of_cluster(archive, file.cluster_id, wanted, directory);
    let Some(recovery) = opened.await? else {
        if file.label.as_ref().is_some_and(|it| it.is_archived) {
            let text = "the file's cluster had a continuous backup, but that is not here";
            return Err(ArchiveError::NotFound(text.to_owned()));
        }
        return Ok(());
    };
    for tenants in [
        &mut found.tenants[..],
        found.excluded_default.as_mut_slice(),
    ] {
        recovery.apply_later_access(tenants, None).await?;
    }
    let last = recovery.later.last().unwrap_or(&recovery);
    compare_settings(&recovery, [last].into_iter(), &mut found.tenants).await?;
    found.heading += &format!("Its revocations follow timeline {}.\n", recovery.head);
    found.continued_timeline = Some(recovery.head);
    Ok(())
}
