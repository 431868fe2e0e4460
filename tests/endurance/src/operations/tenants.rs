//! Renames and deletions (`docs/operations/tenants.md`).

use super::subject::{Claim, Subject, text};
use crate::activity::{Activity, Outcome};
use anyhow::Result;
use rand::RngExt;
use serde_json::Value;
use std::time::Duration;
use tokio::time::sleep;

pub(super) async fn rename(activity: &mut Activity) -> Result<Outcome> {
    let Some(subject) = Subject::choose(activity, Claim::Nothing) else {
        return Ok(Outcome::Abandoned);
    };
    activity.begin(subject.name());
    serve_under_new_name(activity, &subject).await
}

pub(super) async fn delete_and_undelete(activity: &mut Activity) -> Result<Outcome> {
    let Some(subject) = Subject::choose(activity, Claim::Everything) else {
        return Ok(Outcome::Abandoned);
    };
    let name = subject.name();
    activity.begin(&name);
    subject
        .converge(|record| (!is_deleted(record)).then(|| format!("tenant delete {name} --force")))
        .await?;
    sleep(Duration::from_secs(activity.random.random_range(0..20))).await;
    // A deletion that has timed out may still arrive, but does not find the new name.
    serve_under_new_name(activity, &subject).await
}

fn is_deleted(record: &Value) -> bool {
    !record["purged_at_unix"].is_null() && record["last_move"]["phase"] != "moved"
}

async fn serve_under_new_name(activity: &Activity, subject: &Subject) -> Result<Outcome> {
    let (index, span) = (subject.tenant.index, activity.span.unwrap_or_default());
    let new_name = format!("tenant-{index}-{span}");
    subject
        .converge(|record| match text(&record["name"]) {
            name if is_deleted(record) => Some(format!("tenant undelete {name}")),
            name => (name != new_name).then(|| format!("tenant rename {name} {new_name}")),
        })
        .await?;
    subject.tenant.update(|access| access.name = new_name);
    subject.revision().await?;
    Ok(Outcome::Completed)
}
