//! Faults that destroy synced data.
//!
//! No cluster survives the loss of all copies. So each of these faults holds the cluster's lock
//! `redundancy` until its damage is repaired. It damages a tenant on at most two members, or the
//! catalog or log of one. That leaves one good copy of each tenant, and a majority of sound logs.

use super::draw::{duration, names, one_of, shuffled_members, victim};
use crate::activity::{Activity, Outcome};
use crate::world::{Cluster, Member};
use crate::{
    operations::{is_claimed, remove_and_add},
    retry::{RECOVERY_TIMEOUT, retry},
};
use anyhow::{Context, Result, ensure};
use bytes::Buf;
use holdfast_harness::security::sample;
use holdfast_proto::etcdserverpb::SnapshotRequest;
use rand::{RngExt, seq::IndexedRandom};
use rustix::process::Signal;
use std::{
    fs,
    ops::Range,
    path::{Path, PathBuf},
    time::Duration,
};
use tokio::{
    sync::MutexGuard,
    time::{sleep, timeout},
};

/// See `docs/reference/exit-codes.md`.
const DAMAGED_LOG_EXIT_CODE: i32 = 88;
/// A fault that waits takes the place of one that could run.
const REDUNDANCY_TIMEOUT: Duration = Duration::from_secs(15);

/// `None` while a copy is missing.
async fn take_redundancy(cluster: &Cluster) -> Option<MutexGuard<'_, ()>> {
    timeout(REDUNDANCY_TIMEOUT, cluster.redundancy.lock())
        .await
        .ok()
}

/// In half of the calls, the number of a tenant on which an operation is acting. Among all tenants,
/// damage would hardly ever meet a move or a rollback.
async fn claimed_tenant(activity: &mut Activity) -> Option<String> {
    let mut tenants = activity.tenants.to_vec();
    tenants.retain(|tenant| is_claimed(tenant));
    let chosen = tenants.choose(&mut activity.random);
    let name = chosen
        .filter(|_| activity.random.random_bool(0.5))?
        .access()
        .name;
    let (ctl, command) = (activity.cluster.ctl(), format!("tenant get {name}"));
    Some(ctl.json(&command).await.ok()?["id"].to_string())
}

/// Damages the rows of one tenant on running members, or its headers on stopped ones.
pub(super) async fn damage_tenant(activity: &mut Activity) -> Result<Outcome> {
    let cluster = activity.cluster.clone();
    let Some(_redundancy) = take_redundancy(&cluster).await else {
        return Ok(Outcome::Abandoned);
    };
    let members = shuffled_members(activity).await;
    let claimed = claimed_tenant(activity).await;
    // The check of the repair does not read the copies of a move, so their damage can stay.
    let count_max = if claimed.is_some() { 1 } else { 2 };
    let members = &members[..one_of(&mut activity.random, [1, 1, count_max])];
    // The name of a segment begins with the number of its tenant.
    let segments = store_files(&members[0], "/segments/");
    let chosen = segments.choose(&mut activity.random);
    let number = chosen.and_then(|path| path.file_name()?.to_str()?.split('-').next());
    let Some(number) = claimed.as_deref().or(number) else {
        return Ok(Outcome::Abandoned);
    };
    let extension = one_of(&mut activity.random, ["rows", "rows", "headers"]);
    activity.begin(format_args!(
        "{extension} of tenant {number} on {}",
        names(members)
    ));
    let mut is_damaged = false;
    for member in members {
        let _control = member.control.lock().await;
        // A running member reads its headers only in a verification.
        if extension == "headers" {
            member.stop(Signal::KILL).await;
        }
        let mut files = store_files(member, &format!("/segments/{number}-"));
        files.retain(|path| path.extension() == Some(extension.as_ref()));
        is_damaged |= corrupt_each(activity, member, &files);
        member.start()?;
    }
    // Clients, backups and moves get the first chance to meet the damage.
    sleep(duration(&mut activity.random, 3.0..30.0)).await;
    for member in members {
        retry(|| check_repaired(&cluster, member)).await?;
    }
    Ok(Outcome::completed_if(is_damaged))
}

pub(super) async fn damage_catalog(activity: &mut Activity) -> Result<Outcome> {
    let cluster = activity.cluster.clone();
    let member = victim(activity).await;
    let (Some(_redundancy), Ok(control)) =
        (take_redundancy(&cluster).await, member.control.try_lock())
    else {
        return Ok(Outcome::Abandoned);
    };
    activity.begin(&member.name);
    member.stop(Signal::KILL).await;
    let files = store_files(&member, "/catalog");
    let count = one_of(&mut activity.random, [1, 2, 4]);
    let files = Vec::from_iter(files.sample(&mut activity.random, count).cloned());
    let is_damaged = corrupt_each(activity, &member, &files);
    member.start()?;
    drop(control);
    retry(|| member.page("/readyz")).await?;
    Ok(Outcome::completed_if(is_damaged))
}

/// The member cuts away damage before its checkpoint. After later damage, it exits with a code for
/// which the handbook orders its replacement.
pub(super) async fn damage_log(activity: &mut Activity) -> Result<Outcome> {
    let cluster = activity.cluster.clone();
    let member = victim(activity).await;
    let (Some(_redundancy), Ok(_control)) =
        (take_redundancy(&cluster).await, member.control.try_lock())
    else {
        return Ok(Outcome::Abandoned);
    };
    activity.begin(&member.name);
    member.stop(Signal::KILL).await;
    let tail_bytes = one_of(&mut activity.random, [16 << 10, u64::MAX]);
    let is_damaged = synced_log(&member).is_some_and(|(path, end)| {
        corrupt(
            activity,
            &member,
            &path,
            end.saturating_sub(tail_bytes)..end,
        )
    });
    member.start_expecting(Some(DAMAGED_LOG_EXIT_CODE))?;
    let needs_replacement = retry(|| async {
        match member.has_exited_as_expected() {
            true => Ok(true),
            false => member.page("/readyz").await.map(|_| false),
        }
    });
    match needs_replacement.await? {
        true => remove_and_add(&cluster, &member).await?,
        false => member.start_expecting(None)?,
    }
    cluster.wait_ready().await?;
    Ok(Outcome::completed_if(is_damaged))
}

/// The newest file of the log and its synced length. A power cut can lose the note that has them.
fn synced_log(member: &Member) -> Option<(PathBuf, u64)> {
    let log = member.disk().data().join("log");
    let note = fs::read(log.join("synced")).ok()?;
    let (sequence, length) = (
        note.get(8..16)?.get_u64_le(),
        note.get(24..28)?.get_u32_le(),
    );
    Some((log.join(format!("{sequence:016x}.log")), length.into()))
}

/// The files of a member's store whose paths contain `part`.
fn store_files(member: &Member, part: &str) -> Vec<PathBuf> {
    let (mut pending, mut files) = (vec![member.disk().data().join("store")], Vec::new());
    while let Some(path) = pending.pop() {
        match path.read_dir() {
            Ok(entries) => pending.extend(entries.flatten().map(|entry| entry.path())),
            Err(_) if path.to_string_lossy().contains(part) => files.push(path),
            Err(_) => {}
        }
    }
    files.sort();
    files
}

/// Returns whether any file was damaged.
fn corrupt_each(activity: &mut Activity, member: &Member, files: &[PathBuf]) -> bool {
    let mut is_damaged = false;
    for path in files {
        let length = path.metadata().map_or(0, |file| file.len());
        // The older rows of a segment are mostly compacted, and never read again.
        let tail_bytes = one_of(&mut activity.random, [4096, length]);
        is_damaged |= corrupt(
            activity,
            member,
            path,
            length.saturating_sub(tail_bytes)..length,
        );
    }
    is_damaged
}

/// Inverts a byte, a sector or a page within `range`. Returns `false` if the file is empty or gone.
fn corrupt(activity: &mut Activity, member: &Member, path: &Path, range: Range<u64>) -> bool {
    if range.is_empty() {
        return false;
    }
    let offset = activity.random.random_range(range.clone());
    let length = one_of(&mut activity.random, [1, 512, 4096]).min(range.end - offset);
    let text = format!("inverting {length} bytes at {offset} of {}", path.display());
    activity.world.journal.detail(text);
    member.disk().corrupt(path, offset, length as usize).is_ok()
}

/// A snapshot reads all rows of the member. So it finds the damage that no request has met.
async fn check_repaired(cluster: &Cluster, member: &Member) -> Result<()> {
    member.page("/readyz").await?;
    let quarantined = sample(
        &member.page("/metrics").await?,
        "holdfast_quarantined_tenants",
    );
    ensure!(
        quarantined == Some(0.0),
        "{} has a tenant in quarantine",
        member.name
    );
    let mut client = cluster.admin(member)?.maintenance;
    let read = timeout(RECOVERY_TIMEOUT, async {
        let mut pieces = client.snapshot(SnapshotRequest {}).await?.into_inner();
        while pieces.message().await?.is_some() {}
        anyhow::Ok(())
    });
    read.await?
        .with_context(|| format!("a snapshot of {}", member.name))
}
