//! Checks of the clusters after the last fault has ended. None of them changes anything.

use crate::{
    retry::retry,
    world::{Cluster, World},
};
use anyhow::{Result, ensure};
use serde_json::Value;
use std::time::Instant;

/// What no member may ever log, and the check that fails. A repair would hide a divergence, and a
/// requested stop would hide a panic.
const FORBIDDEN_MESSAGES: [(&str, &str); 3] = [
    ("hash differs", "divergence"),
    ("panic: aborting", "exit"),
    ("a message of another member was refused", "peers"),
];

/// The output of `holdfastctl status`, if it has no warning and all members are ready.
async fn healthy_status(cluster: &Cluster) -> Result<Value> {
    for member in &cluster.members {
        member.page("/readyz").await?;
    }
    let output = cluster.ctl().output("status -w json").await?;
    let status: Value = serde_json::from_str(&output.stdout).unwrap_or_default();
    ensure!(
        output.succeeded,
        "{}: {} {}",
        cluster.name,
        status["problems"],
        output.stderr
    );
    Ok(status)
}

/// Waits until both clusters are healthy.
pub(crate) async fn wait_healthy(world: &World) -> Result<()> {
    for cluster in &world.clusters {
        retry(|| healthy_status(cluster)).await?;
    }
    Ok(())
}

/// Waits until the members of each cluster have compared all their data after `since`.
pub(crate) async fn wait_verified(world: &World, since: Instant) -> Result<()> {
    for cluster in &world.clusters {
        retry(|| async {
            let age_max = since.elapsed().as_secs();
            let age = healthy_status(cluster).await?["verified_age_seconds"].as_u64();
            ensure!(
                age.is_some_and(|age| age < age_max),
                "{} is not verified",
                cluster.name
            );
            Ok(())
        })
        .await?;
    }
    Ok(())
}

/// Reports each line of the members' logs that has one of the [`FORBIDDEN_MESSAGES`].
pub(crate) fn check_logs(world: &World) -> Result<()> {
    for member in world.members() {
        let log = member.log_since(0)?;
        for (message, check) in FORBIDDEN_MESSAGES {
            for line in log.lines().filter(|line| line.contains(message)) {
                world
                    .journal
                    .finding(check, format_args!("{}: {line}", member.name));
            }
        }
    }
    Ok(())
}
