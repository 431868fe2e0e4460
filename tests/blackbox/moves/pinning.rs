//! A tenant's root must not be able to prevent a move with an alarm, a fence or an import.

use super::{
    client::{OTHER_STORE, fence, import_revision, import_status, importer, raise_alarm},
    side::{Side, pair, succeeds},
};
use holdfast_harness::{
    PATIENCE,
    cluster::Tenant,
    eventually, holdfast_only,
    wire::{everything, keys, put},
};
use holdfast_proto::{
    admin::{ImportFinishRequest, ImportFollowRequest, ImportPhase, ImportStatusResponse},
    etcdserverpb::AlarmType,
};

/// Suspends, moves and resumes the tenant. Returns its import status on the target, which must
/// survive a crash.
async fn move_suspended(source: &Side, target: &mut Side) -> ImportStatusResponse {
    source.run(Tenant::Default, "tenant suspend inside");
    succeeds(source.order(&target.to())).await;
    target.run(Tenant::Default, "tenant resume inside");
    let arrived = status(target).await;
    target.crash();
    assert_eq!(status(target).await, arrived);
    arrived
}

async fn status(side: &Side) -> ImportStatusResponse {
    let root = side.root();
    eventually(PATIENCE, "the tenant answers", || import_status(&root)).await
}

async fn keys_after_a_write(side: &Side) -> Vec<String> {
    side.serves().await;
    side.run(Tenant::Inside, "put later x");
    keys(&side.root().range(everything()).await.unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_suspended_tenant_that_has_raised_the_alarm_corrupt_moves() {
    holdfast_only!();
    let (source, mut target) = pair(1).await;
    source.run(Tenant::Inside, "put earlier x");
    raise_alarm(&source.root(), AlarmType::Corrupt).await;
    move_suspended(&source, &mut target).await;
    assert_eq!(keys_after_a_write(&target).await, ["earlier", "later"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_suspended_tenant_moves_with_its_fence_and_lifts_it_on_the_target() {
    holdfast_only!();
    let (source, mut target) = pair(1).await;
    source.run(Tenant::Inside, "put earlier x");
    fence(&source.root()).await;
    let arrived = move_suspended(&source, &mut target).await;
    assert_eq!(arrived.fenced_for, OTHER_STORE);
    let error = target.root().put(put("refused", "")).await.unwrap_err();
    assert!(error.message().contains("is fenced"), "{error}");
    target.run(Tenant::Inside, "migrate unfence --target-is-abandoned");
    assert_eq!(keys_after_a_write(&target).await, ["earlier", "later"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_suspended_tenant_moves_with_its_import_and_finishes_it_on_the_target() {
    holdfast_only!();
    let (source, mut target) = pair(1).await;
    import_revision(&source.root(), 2).await;
    let arrived = move_suspended(&source, &mut target).await;
    assert_eq!(
        (arrived.phase(), &*arrived.source, arrived.revision),
        (ImportPhase::Copying, OTHER_STORE, 2)
    );
    import_revision(&target.root(), 3).await;
    let mut import = importer(&target.root());
    import
        .import_follow(ImportFollowRequest::default())
        .await
        .unwrap();
    import.import_finish(ImportFinishRequest {}).await.unwrap();
    assert_eq!(keys_after_a_write(&target).await, ["k2", "k3", "later"]);
}
