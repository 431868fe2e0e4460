//! Orders of an administrator that arrive while the source's leader begins the copy again.

use super::{
    gate::{Rule, record},
    side::{Side, pair_with},
};
use holdfast_harness::{
    PATIENCE,
    cluster::ClusterOptions,
    eventually,
    fault_disk::{Fault, FaultDisk},
    holdfast_only,
    wire::put,
};
use holdfast_proto::admin::{
    MoveAction, MovePhase, TenantMoveRequest, tenants_client::TenantsClient,
};
use std::time::Duration;

/// Sends `action` while the command that restarts the copy is in the source's log, but not applied.
/// Returns the source and the target.
async fn order_during_restart(disk: &FaultDisk, action: MoveAction) -> (Side, Side) {
    let options = ClusterOptions::new().idle_neighbour().steady();
    let (mut source, target) = pair_with(1, options.clone().disk(0, disk), options).await;
    source.hold_for(&target).await;
    target.gate.set(Rule::Closed).await;
    // A new leader that has compacted further than the copy cannot continue it.
    let root = source.root();
    root.put(put("key", "value")).await.unwrap();
    root.compact(root.revision().await).await.unwrap();
    source.crash();
    let admin = source.admin();
    eventually(PATIENCE, "the lost link is reported", async || {
        let message = record(&admin).await?.last_move?.message;
        message.contains("cannot reach").then_some(())
    })
    .await;

    let slow = disk.inject(&Fault::slow_sync("log/0", Duration::from_secs(2)).times(1));
    target.gate.set(Rule::Open).await;
    let is_syncing = async || (disk.hits(slow) > 0).then_some(());
    eventually(PATIENCE, "the source logs the restart", is_syncing).await;
    target.gate.set(Rule::Closed).await;
    let request = TenantMoveRequest {
        name: "inside".to_owned(),
        action: action.into(),
        ..TenantMoveRequest::default()
    };
    let mut tenants = TenantsClient::new(admin.carrier.clone());
    tenants.tenant_move(request).await.unwrap();
    target.gate.set(Rule::Open).await;
    (source, target)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_finish_during_a_restart_of_the_copy_completes_the_move() {
    holdfast_only!();
    let disk = FaultDisk::new();
    let (source, target) = Box::pin(order_during_restart(&disk, MoveAction::Finish)).await;
    source.reaches(MovePhase::Moved).await;
    target.serves().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_abort_during_a_restart_of_the_copy_removes_the_earlier_copy() {
    holdfast_only!();
    let disk = FaultDisk::new();
    let (source, target) = Box::pin(order_during_restart(&disk, MoveAction::Abort)).await;
    source.reaches(MovePhase::Aborted).await;
    let admin = target.admin();
    let is_gone = async || record(&admin).await.is_none().then_some(());
    eventually(PATIENCE, "the target removes its copy", is_gone).await;
}
