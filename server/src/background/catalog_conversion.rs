//! Converts the store's catalog to fjall when it is this member's turn.

use holdfast_node::Node;
use std::sync::Arc;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// An attempt may copy the whole catalog, while no rows are written.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// It goes on after a conversion, because a snapshot that began before it has the old format.
pub(crate) async fn run(node: Arc<Node>) {
    if !node.state.tenants.store().has_old_catalog() {
        return;
    }
    loop {
        if node.state.tenants.store().has_old_catalog() && node.may_convert_catalog().await {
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
            tracing::info!(took = ?started_at.elapsed(), "converted the store's catalog to fjall")
        }
        Err(error) => tracing::warn!(%error, "the store keeps its old catalog; retrying later"),
    }
    converted.is_ok()
}
