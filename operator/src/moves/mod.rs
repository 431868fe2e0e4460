//! The controller of TenantMoves, and the draining of clusters.

mod drain;
mod drive;
mod reconcile;
mod routes;
mod step;

use crate::api::tenant_move::TenantMove;
use crate::controller;
use crate::status::COMPLETE;
use crate::tenant::fleet::Fleet;
use kube::Api;
use kube::runtime::{Config, Controller, watcher};
use std::sync::Arc;
use std::time::Duration;

/// The interval of the scans for drains and for moves whose TenantMove is gone. They read caches.
const SCAN_INTERVAL: Duration = Duration::from_secs(2);
/// Each report of progress triggers the next reconciliation, which may find more progress.
const DEBOUNCE: Duration = Duration::from_millis(100);

pub(crate) async fn run(fleet: Arc<Fleet>) {
    let context = fleet.context.clone();
    let moves = Controller::new(Api::all(context.client.clone()), watcher::Config::default())
        .with_config(Config::default().debounce(DEBOUNCE));
    let store = moves.store();
    let reconciling = controller::run(moves, context, COMPLETE, |object: Arc<TenantMove>| {
        let fleet = fleet.clone();
        async move { Box::pin(reconcile::reconcile(&fleet, &object)).await }
    });
    let scanning = async {
        // The cache may be incomplete: both scans tolerate that.
        loop {
            tokio::time::sleep(SCAN_INTERVAL).await;
            let mut moves: Vec<_> = store
                .state()
                .iter()
                .filter_map(|object| object.valid().cloned())
                .collect();
            moves.retain(|object| {
                object.metadata.namespace.as_ref() == Some(&fleet.context.settings.namespace)
            });
            if let Err(error) = drain::advance(&fleet, &moves).await {
                tracing::warn!(%error, "a step of a drain failed and is retried");
            }
            if let Err(error) = Box::pin(reconcile::abort_abandoned(&fleet, &moves)).await {
                tracing::warn!(%error, "the abort of a deleted TenantMove failed and is retried");
            }
        }
    };
    tokio::join!(reconciling, scanning);
}
