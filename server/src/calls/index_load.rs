//! Loads a tenant's index on demand. The indexes of idle tenants are unloaded to save memory, and
//! the first call that needs one rebuilds it on a blocking thread.

use super::connection::Connection;
use super::errors::background_failed;
use super::tasks::off_runtime;
use holdfast_api::grpc::status;
use holdfast_node::admission::detached::detached;
use holdfast_proto::Rpc;
use holdfast_state::IndexPin;
use holdfast_storage::TenantId;
use tonic::Status;

/// Keeps the index from being unloaded during a call. `None` if the RPC does not need the
/// index, and for `default`, which is unloaded only for a snapshot.
pub(crate) fn pin_index(connection: &Connection, rpc: Rpc) -> Option<IndexPin<'_>> {
    let needs_index = rpc.row().kind.needs_index();
    let may_be_unloaded = connection.tenant.id != TenantId::DEFAULT
        || connection.node().state.tenants.has_dropped_indexes();
    (needs_index && may_be_unloaded).then(|| connection.tenant.index.pin())
}

/// Waits until the index is loaded.
pub(crate) async fn load_index(connection: &Connection) -> Result<(), Status> {
    if connection.node().state.tenants.has_dropped_indexes() {
        let message = "etcdserver: this member is behind, and is loading a snapshot";
        return Err(Status::unavailable(message));
    }
    let (tenant, lock) = (
        connection.tenant.clone(),
        connection.traffic.index_load.clone(),
    );
    let loaded = detached(async move {
        let loading = lock.lock_owned().await;
        if tenant.index.is_loaded() {
            return Ok(());
        }
        let loaded = off_runtime(move || {
            // Held to the end, even if the client cancels its call.
            let _loading = loading;
            tenant.load_index()
        });
        loaded.await?.map_err(|refusal| status::refused(&refusal))
    });
    loaded.await.ok_or_else(background_failed)?
}
