//! Converts the store's catalog from the format of 0.1.0 to fjall, once the cluster's format level
//! permits it. Members convert one after the other: see [`Node::may_convert_catalog`].

use holdfast_node::Node;
use holdfast_storage::datadir::DataDir;
use holdfast_storage::level::SECOND_LEVEL;
use std::sync::Arc;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Retries are rare, because an attempt may copy the whole catalog, and no rows are written
/// meanwhile.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// How long a new cluster's member waits for the others to start, which decides the format level.
const LEVEL_TIMEOUT: Duration = Duration::from_secs(2);
const LEVEL_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Converts before a member serves for the first time. It does not wait for other members'
/// conversions, because no client depends on it yet. If the level is unknown or too low, or after a
/// failure, [`run`] converts later.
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

/// Converts the catalog as soon as this member may. Keeps checking afterwards, because a snapshot
/// that began before the conversion brings the old format back.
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

/// Converts the catalog, and returns whether that succeeded. If a failure stops the store, the
/// persister's next write ends the process.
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
