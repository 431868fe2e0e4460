//! Moves between the clusters (`docs/operations/move-tenants.md`).

use super::subject::{Claim, Subject, text};
use crate::{
    activity::{Activity, Outcome},
    retry::retry,
};
use anyhow::{Result, ensure};
use rand::RngExt;
use serde_json::Value;
use std::time::Duration;
use tokio::time::sleep;

/// The documented reasons for which a move that meets a fault is aborted.
const PERMITTED_ABORTS: [&str; 3] = [
    "an administrator has aborted",
    "its disks have no room",
    // The leader has changed after the fence, and its successor has compacted further.
    "no copy that can be continued",
];

/// Moves a tenant at once, or holds the move first. Some held moves are aborted while they finish.
pub(super) async fn move_tenant(activity: &mut Activity) -> Result<Outcome> {
    let Some(subject) = Subject::choose(activity, Claim::Nothing) else {
        return Ok(Outcome::Abandoned);
    };
    let (world, source) = (&subject.world, subject.home());
    let target = world.other_cluster(source);
    let holds = activity.random.random_bool(0.6);
    let aborts = holds && activity.random.random_bool(0.4);
    activity.begin_in_both(format!("{} to {}", subject.name(), target.name));
    subject.tenant.update(|access| access.both_clusters = true);

    let mut start = format!("--to={}", target.urls(|ports| ports.fleet));
    start.extend(holds.then_some(" --hold"));
    let command = |record: &Value, flags| format!("tenant move {} {flags}", text(&record["name"]));
    let earlier = retry(|| subject.record()).await?;
    let has_started =
        |record: &Value| record["last_move"]["reference"] != earlier["last_move"]["reference"];
    let record = subject
        .converge(|record| (!has_started(record)).then(|| command(record, &*start)))
        .await?;

    if holds {
        sleep(Duration::from_secs(activity.random.random_range(0..30))).await;
    }
    if aborts {
        let head_start = Duration::from_millis(activity.random.random_range(0..600));
        let ctl = source.ctl().timeout(head_start);
        // The record shows how far this has come.
        let _ = ctl.run(&command(&record, "--finish")).await;
    }
    let end = if aborts { "--abort" } else { "--finish" };
    let record = subject
        .converge(|record| match text(&record["last_move"]["phase"]) {
            "moved" | "aborted" | "received" | "" => None,
            _ => Some(command(record, end)),
        })
        .await?;

    let has_moved = record["last_move"]["phase"] == "moved";
    let home = if has_moved { target } else { source };
    subject
        .tenant
        .update(|access| (access.cluster, access.both_clusters) = (home.index, false));
    subject.revision().await?;
    if has_moved {
        return Ok(Outcome::Completed);
    }
    let reason = text(&record["last_move"]["message"]);
    ensure!(
        !has_started(&record) || PERMITTED_ABORTS.iter().any(|part| reason.contains(part)),
        "the move of {} was aborted: {reason}",
        subject.name()
    );
    Ok(Outcome::Abandoned)
}
