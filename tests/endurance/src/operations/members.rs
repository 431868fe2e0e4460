//! Operations on the members of a cluster, and on their keys.

use super::subject::{create_directory, items};
use crate::{
    activity::{Activity, Outcome},
    retry::retry,
    world::{Cluster, Member, url},
};
use anyhow::{Context, Result, bail, ensure};
use holdfast_certs::new_key_line;
use holdfast_harness::security::jwt::write_private;
use rand::RngExt;
use rustix::process::Signal;
use std::{fs, path::Path, sync::Arc};

/// A member logs one of these after it has read its TLS files.
const LOADED_MESSAGES: [&str; 2] = [
    "reloaded TLS files for peer connections",
    "ready to serve client requests",
];

/// Replaces a running or a lost member (`docs/operations/members.md`).
pub(super) async fn replace(activity: &mut Activity) -> Result<Outcome> {
    let cluster = activity.cluster.clone();
    let member = &cluster.members[activity.random.random_range(0..cluster.members.len())];
    let _redundancy = cluster.redundancy.lock().await;
    cluster.wait_ready().await?;
    let control = member.control.lock().await;
    activity.begin(&member.name);
    match activity.random.random_bool(0.5) {
        true => member.stop(Signal::KILL).await,
        false => member.expect_exit(),
    }
    remove_and_add(&cluster, member).await?;
    drop(control);
    cluster.wait_ready().await?;
    Ok(Outcome::Completed)
}

/// Gives a member a new id and an empty disk. The caller holds `redundancy` and `control`.
pub(crate) async fn remove_and_add(cluster: &Cluster, member: &Member) -> Result<()> {
    let old_id = retry(|| listed_id(cluster, member)).await?;
    let old_id = old_id.context("the member is not listed")?;
    change_membership(
        cluster,
        member,
        &format!("member remove {old_id:016x}"),
        false,
    )
    .await?;
    member.stop(Signal::KILL).await;
    member.replace_disk()?;
    let peer_url = url(member.ports.advertised_peer);
    let add = format!("member add {} --peer-urls={peer_url}", member.name);
    change_membership(cluster, member, &add, true).await?;
    member.start()
}

/// The id of the member that has this one's peer URL.
async fn listed_id(cluster: &Cluster, member: &Member) -> Result<Option<u64>> {
    let list = cluster.ctl().json("member list").await?;
    let peer_url = url(member.ports.advertised_peer);
    let listed = items(&list["members"]).find(|listed| listed["peerURLs"][0] == peer_url);
    Ok(listed.and_then(|listed| listed["ID"].as_u64()))
}

/// Repeats a command until the list of members has or lacks `member`.
async fn change_membership(
    cluster: &Cluster,
    member: &Member,
    command: &str,
    must_be_listed: bool,
) -> Result<()> {
    retry(|| async {
        if listed_id(cluster, member).await?.is_some() == must_be_listed {
            return Ok(());
        }
        cluster.ctl().run(command).await?;
        bail!("`{command}` has succeeded, but is needed again")
    })
    .await
}

/// Moves the leadership to a random member. A fault may prevent that.
pub(super) async fn move_leader(activity: &mut Activity) -> Result<Outcome> {
    let cluster = activity.cluster.clone();
    let member = &cluster.members[activity.random.random_range(0..cluster.members.len())];
    activity.begin(&member.name);
    let command = format!("move-leader {}", member.name);
    Ok(Outcome::completed_if(
        cluster.ctl().output(&command).await?.succeeded,
    ))
}

/// Rotates the root key (`docs/operations/encryption.md`), and the keys that sign tokens
/// (`docs/operations/users.md`).
pub(super) async fn rotate_keys(activity: &mut Activity) -> Result<Outcome> {
    let cluster = activity.cluster.clone();
    activity.begin(cluster.name);
    activity.world.services.rotate_root_key();
    retry(|| async { cluster.ctl().run("encryption rotate").await }).await?;
    for member in &cluster.members {
        let ctl = cluster
            .ctl()
            .env("ETCDCTL_ENDPOINTS", url(member.ports.client));
        retry(|| ctl.run("token-key rotate --overlap=10s")).await?;
    }
    Ok(Outcome::Completed)
}

/// Adds a backup key as the last line, and then makes it the first, each time with a restart of
/// all members (`docs/operations/backup.md`).
pub(super) async fn change_backup_key(activity: &mut Activity) -> Result<Outcome> {
    let cluster = activity.cluster.clone();
    activity.begin(cluster.name);
    let old = fs::read_to_string(cluster.certificates.join("backup.key"))?;
    let new = new_key_line()?;
    for keys in [
        [old.as_str(), new.as_str()].concat(),
        [new.as_str(), old.as_str()].concat(),
    ] {
        replace_file(&cluster.certificates, "backup.key", &keys)?;
        for member in &cluster.members {
            replace_file(
                &cluster.certificates.join(&member.name),
                "backup.key",
                &keys,
            )?;
            let control = member.control.lock().await;
            member.stop(Signal::TERM).await;
            member.start()?;
            drop(control);
            retry(|| member.page("/readyz")).await?;
        }
    }
    Ok(Outcome::Completed)
}

/// Replaces the CA of the members, and renews their server certificates
/// (`docs/operations/certificates.md`).
pub(super) async fn replace_peer_ca(activity: &mut Activity) -> Result<Outcome> {
    let cluster = activity.cluster.clone();
    activity.begin(cluster.name);
    let new = create_directory(activity)?;
    let host = |member: &Arc<Member>| format!("{}=127.0.0.1", member.name);
    let hosts = Vec::from_iter(cluster.members.iter().map(host)).join(" ");
    for command in [
        "create-ca".to_owned(),
        format!("create-peer {hosts}"),
        format!("create-server {hosts} --ca-dir=certs/{}", cluster.name),
    ] {
        cluster
            .ctl()
            .run(&format!("cert {command} --out={}", new.display()))
            .await?;
    }
    let new_ca = fs::read_to_string(new.join("peer-ca.crt"))?;
    change_tls_files(&cluster, |_, own| {
        let both = fs::read_to_string(own.join("peer-ca.crt"))? + new_ca.as_str();
        replace_file(own, "peer-ca.crt", &both)
    })
    .await?;
    change_tls_files(&cluster, |name, own| {
        for file in ["peer.crt", "peer.key", "server.crt", "server.key"] {
            fs::rename(new.join(name).join(file), own.join(file))?;
        }
        Ok(())
    })
    .await?;
    change_tls_files(&cluster, |_, own| replace_file(own, "peer-ca.crt", &new_ca)).await?;
    Ok(Outcome::Completed)
}

/// Calls `change` with each member's name and directory, and waits until it has loaded the files.
async fn change_tls_files(
    cluster: &Cluster,
    change: impl Fn(&str, &Path) -> Result<()>,
) -> Result<()> {
    for member in &cluster.members {
        let mark = member.log_mark();
        change(&member.name, &cluster.certificates.join(&member.name))?;
        retry(|| async {
            let log = member.log_since(mark)?;
            let has_loaded = LOADED_MESSAGES.iter().any(|message| log.contains(message));
            ensure!(has_loaded, "{} has not loaded its TLS files", member.name);
            Ok(())
        })
        .await?;
    }
    Ok(())
}

/// The replacement is atomic, because a member can start at any time.
fn replace_file(directory: &Path, name: &str, contents: &str) -> Result<()> {
    let new = write_private(directory, &format!("{name}.new"), contents);
    Ok(fs::rename(new, directory.join(name))?)
}
