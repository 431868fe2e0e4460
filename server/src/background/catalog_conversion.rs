//! Converts the store's catalog to fjall when it is this member's turn.

use holdfast_node::Node;
use holdfast_storage::datadir::DataDir;
use holdfast_storage::level::SECOND_LEVEL;
use std::sync::Arc;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// An attempt may copy the whole catalog, while no rows are written.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// How long a new cluster's member waits for the others to start, which decides the format level.
const LEVEL_TIMEOUT: Duration = Duration::from_secs(2);
const LEVEL_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Converts before a member serves for the first time. It needs no turn, because no client depends
/// on it yet. If the level is unknown or too low, or after a failure, [`run`] converts later.
pub(crate) async fn convert_new_member(node: &Arc<Node>, data_dir: &DataDir) {
    let (tenants, started_at) = (&node.state.tenants, Instant::now());
    let has_level = || tenants.members().level() >= SECOND_LEVEL;
    while !has_level()
        && tenants
            .members()
            .iter()
            .any(|member| !member.has_published())
        && started_at.elapsed() < LEVEL_TIMEOUT
    {
        tokio::time::sleep(LEVEL_POLL_INTERVAL).await;
    }
    // The supervisor records the level too, and logs a failure.
    if has_level() && tenants.store().has_old_catalog() && node.record_level(data_dir).is_ok() {
        let node = Arc::clone(node);
        let _ = tokio::task::spawn_blocking(move || convert(&node)).await;
    }
}

/// It goes on after a conversion, because a snapshot that began before it has the old format.
pub(crate) async fn run(node: Arc<Node>) {
    if !node.state.tenants.store().has_old_catalog() {
        return;
    }
    loop {
        if node.lifecycle.is_ready()
            && node.state.tenants.store().has_old_catalog()
            && node.may_convert_catalog().await
        {
            let node = Arc::clone(&node);
            let converted = tokio::task::spawn_blocking(move || convert(&node)).await;
            if !matches!(converted, Ok(true)) {
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// If the store stops, the persister's next call ends the process.
fn convert(node: &Node) -> bool {
    let started_at = Instant::now();
    let converted = node.state.tenants.store().convert_catalog();
    match &converted {
        Ok(()) => {
            tracing::info!(
                took_ms = started_at.elapsed().as_millis() as u64,
                "converted the store's catalog to fjall"
            );
        }
        Err(error) => tracing::warn!(%error, "the store keeps its old catalog; retrying later"),
    }
    converted.is_ok()
}
