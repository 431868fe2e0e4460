//! Snapshots, and the two uses of the continuous backup: rollbacks, and restores into the other
//! cluster (`docs/operations/restore.md`).

use super::subject::{Claim, Subject, create_directory, items, text};
use crate::{
    activity::{Activity, Outcome},
    retry::retry,
    world::{Cluster, url},
};
use anyhow::{Result, ensure};
use rand::RngExt;
use serde_json::Value;
use std::{fs, sync::atomic::Ordering::Relaxed, time::Duration};
use tokio::time::sleep;

/// With the pause of `retry`, this is half of the interval between two uploads.
const BACKUP_POLL_DELAY: Duration = Duration::from_secs(4);
const ROLLBACK_TIMEOUT: Duration = Duration::from_secs(60);

/// Saves a snapshot of one member (`docs/operations/backup.md`). The command verifies its checksum.
pub(super) async fn save_snapshot(activity: &mut Activity) -> Result<Outcome> {
    let cluster = activity.cluster.clone();
    let member = &cluster.members[activity.random.random_range(0..cluster.members.len())];
    activity.begin(&member.name);
    let directory = create_directory(activity)?;
    let ctl = cluster
        .ctl()
        .env("ETCDCTL_ENDPOINTS", url(member.ports.client));
    let command = format!("snapshot save {}/backup.db", directory.display());
    retry(|| ctl.run(&command)).await?;
    fs::remove_dir_all(directory)?;
    Ok(Outcome::Completed)
}

fn key_flag(cluster: &Cluster) -> String {
    format!("--backup-key-file=certs/{}/backup.key", cluster.name)
}

/// The flags with which a command reads a cluster's archive.
pub(super) fn archive_flags(cluster: &Cluster) -> String {
    format!(
        "--backup-url={} {}",
        cluster.backup_url(),
        key_flag(cluster)
    )
}

/// The revision of a tenant's newest backup in the output of `backup list`, or 0.
pub(super) fn newest_revision(list: &Value, uid: &str) -> i64 {
    let chains = items(&list["timelines"]).flat_map(|timeline| items(&timeline["chains"]));
    let own = chains.filter(|chain| chain["uid"] == uid);
    let revisions = own.filter_map(|chain| chain["last_revision"].as_i64());
    revisions.max().unwrap_or_default()
}

/// No tenant during the upgrade, because two releases then write the archive by turns.
fn choose_backed_up(activity: &mut Activity, claim: Claim) -> Option<Subject> {
    if activity.world.is_upgrading.load(Relaxed) {
        return None;
    }
    Subject::choose(activity, claim)
}

/// Waits for a backup that is newer than this call. Returns its archive's flags and its revision.
async fn next_backup(subject: &Subject) -> Result<(String, i64)> {
    let (present, uid) = (subject.revision().await?, &subject.tenant.uid);
    retry(|| async {
        sleep(BACKUP_POLL_DELAY).await;
        let archive = archive_flags(subject.home());
        let command = format!("backup list {archive} --tenant={uid}");
        let newest = newest_revision(&subject.ctl().json(&command).await?, uid);
        ensure!(
            newest > present,
            "the backup of {uid} ends at revision {newest}"
        );
        Ok((archive, newest))
    })
    .await
}

/// The backup is newer than the claim, so its users bring no revoked credential back.
pub(super) async fn roll_back(activity: &mut Activity) -> Result<Outcome> {
    let (claim, flag) = if activity.random.random_bool(0.4) {
        (Claim::Credentials, " --with-users")
    } else {
        (Claim::Nothing, "")
    };
    let Some(subject) = choose_backed_up(activity, claim) else {
        return Ok(Outcome::Abandoned);
    };
    let (archive, revision) = next_backup(&subject).await?;
    activity.begin(format!("{} to revision {revision}{flag}", subject.name()));
    subject.tenant.begin_rewind();
    // The short timeout ends an attempt at a cluster that the tenant has left. Once an attempt has
    // staged its keys, no earlier one can commit.
    let flags = format!("{archive} --at={revision}{flag}");
    let attempt = || async {
        let command = format!("restore tenant {} {flags}", subject.name());
        subject.ctl().timeout(ROLLBACK_TIMEOUT).run(&command).await
    };
    if attempt().await.is_err() {
        // A moving tenant refuses a rollback, and one move could follow another for ever.
        let _alone = subject.exclude_others();
        retry(attempt).await?;
    }
    subject.tenant.end_rewind(revision);
    Ok(Outcome::Completed)
}

/// Loses one tenant instead of a site: copies its archive, removes the tenant from its cluster, and
/// restores the copy. The command would refuse the archive itself, which is still written.
pub(super) async fn restore_into_other_cluster(activity: &mut Activity) -> Result<Outcome> {
    let Some(subject) = choose_backed_up(activity, Claim::Everything) else {
        return Ok(Outcome::Abandoned);
    };
    let (world, tenant, source) = (&subject.world, &subject.tenant, subject.home());
    let (target, uid) = (world.other_cluster(source), &tenant.uid);
    // A round uploads the list of tenants first. So only the second one is sure to have the name
    // and the CAs of this moment.
    for _ in 0..2 {
        next_backup(&subject).await?;
    }
    activity.begin_in_both(format!("{} into {}", subject.name(), target.name));
    let copy = create_directory(activity)?;
    let others = || activity.tenants.iter().filter(|other| other.uid != *uid);
    world.services.copy_bucket(&copy, |name| {
        name.starts_with(source.name) && !others().any(|other| name.contains(&other.uid))
    })?;
    let archive = format!(
        "--backup-url=file://{} {} --tenant={uid}",
        copy.join(source.name).display(),
        key_flag(source)
    );
    let list = source.ctl().json(&format!("backup list {archive}")).await?;

    tenant.begin_rewind();
    subject
        .converge(|record| match text(&record["name"]) {
            "" => None,
            name => Some(format!("tenant delete {name} --force --grace=0s")),
        })
        .await?;
    tenant.update(|access| access.cluster = target.index);
    let fleet = format!("certs/fleet/{}/fleet", source.name);
    let ctl = target
        .ctl()
        .env("ETCDCTL_ENDPOINTS", target.urls(|ports| ports.fleet))
        .env("ETCDCTL_CACERT", format!("{fleet}-ca.crt"))
        .env("ETCDCTL_CERT", format!("{fleet}.crt"))
        .env("ETCDCTL_KEY", format!("{fleet}.key"));
    let command = format!("restore site {archive}");
    retry(|| ctl.run(&command)).await?;
    tenant.end_rewind(newest_revision(&list, uid));
    fs::remove_dir_all(copy)?;
    Ok(Outcome::Completed)
}
