//! Who may move a tenant, and where to.

use super::{
    gate::{Rule, record},
    side::{Side, fails_with, pair, pair_with, succeeds},
};
use holdfast_doubles::TestCa;
use holdfast_harness::{
    Raw,
    cluster::{ClusterOptions, Tenant},
    denied, fails, holdfast_only, outcome,
    wire::put,
};
use holdfast_proto::admin::{
    ImportFenceRequest, MoveAction, MovePhase, TenantMoveRequest, import_client::ImportClient,
    tenants_client::TenantsClient,
};
use holdfast_proto::etcdserverpb::LeaseGrantRequest;
use tonic::{Code, Status};

async fn request(caller: &Raw, action: MoveAction, target: &Side) -> Result<(), Status> {
    let request = TenantMoveRequest {
        name: "inside".to_owned(),
        action: action.into(),
        reference: "another".to_owned(),
        target_urls: target.gate.urls.clone(),
        ..Default::default()
    };
    let mut tenants = TenantsClient::new(caller.carrier.clone());
    tenants.tenant_move(request).await.map(drop)
}

/// Sets the fence of a migration as the tenant's root, or removes the fence if `lift` is set.
async fn fence(side: &Side, lift: bool) -> Result<(), Status> {
    let target = "elsewhere".to_owned();
    let mut import = ImportClient::new(side.root().carrier);
    import
        .import_fence(ImportFenceRequest { target, lift })
        .await
        .map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "each refused start tries for some seconds"]
async fn a_cluster_of_another_ca_neither_receives_nor_sends_a_tenant() {
    holdfast_only!();
    let [fleet, other] = ["fleet"; 2].map(|name| TestCa::new(name).unwrap());
    let honest = Side::start(1, ClusterOptions::new(), &[&fleet]).await;
    // The attacker accepts both CAs, so each refusal is that of the honest cluster.
    let attacker = Side::start(1, ClusterOptions::new(), &[&other, &fleet]).await;
    for (source, target) in [(&honest, &attacker), (&attacker, &honest)] {
        let admin = source.admin();
        fails(
            request(&admin, MoveAction::Start, target).await,
            Code::Unavailable,
        );
        assert_eq!(record(&admin).await.unwrap().last_move, None);
    }
    attacker.remove_tenant().await;
    fails_with(honest.order(&attacker.to()), "certificate").await;
    assert_eq!(record(&attacker.admin()).await, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refused_move_leaves_the_tenant_on_the_source() {
    holdfast_only!();
    let small = ClusterOptions::new().flag("--quota-backend-bytes=100000");
    let (source, target) = pair_with(1, ClusterOptions::new(), small).await;
    let to = target.to();
    fails_with(source.order_for("default", &to), "default").await;
    fails_with(source.order(&to.replace("https", "http")), "https").await;
    fails_with(
        source.order(&source.to()),
        "the cluster that has the tenant",
    )
    .await;
    // The target has a tenant with the same name and, after the rename, still with the same CA.
    fails_with(source.order_for("neighbour", &to), "already exists").await;
    target.run(Tenant::Default, "tenant rename neighbour same-ca");
    fails_with(source.order_for("neighbour", &to), "CA").await;
    target.run(Tenant::Neighbour, "get a");
    source.run(Tenant::Neighbour, "get a");

    // The tenant exceeds the target's default quota, until it gets a quota of its own.
    source
        .root()
        .put(put("large", &"x".repeat(300_000)))
        .await
        .unwrap();
    fails_with(source.order(&to), "its quota would be 100000").await;
    source.serves().await;
    source.root().put(put("still", "here")).await.unwrap();
    target.refuses().await;
    source.run(Tenant::Default, "tenant update inside --limit=bytes=1M");
    source.move_to(&target).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tenants_root_neither_orders_nor_disturbs_a_move() {
    holdfast_only!();
    let (source, target) = pair(1).await;
    let (root, admin) = (source.root(), source.admin());
    let is_refused = |arguments| outcome(&mut source.ctl(Tenant::Default, arguments)).is_err();
    denied(request(&root, MoveAction::Start, &target).await);
    source.hold_for(&target).await;
    for action in [
        MoveAction::Start,
        MoveAction::Finish,
        MoveAction::Abort,
        MoveAction::ForceAbort,
    ] {
        denied(request(&root, action, &target).await);
        // Even the administrator is refused, because `request` refers to another move.
        fails(
            request(&admin, action, &target).await,
            Code::FailedPrecondition,
        );
    }
    fence(&source, false).await.unwrap_err();
    fence(&target, false).await.unwrap_err();
    assert!(is_refused("tenant delete inside --force"));

    // Neither the tenant's root nor the administrator can bypass the fence of the move.
    target
        .gate
        .set(Rule::CloseIn(MovePhase::Fenced, Box::new(admin)))
        .await;
    let command = source.order("--finish");
    target.gate.wait_closed().await;
    fence(&source, true).await.unwrap_err();
    assert!(is_refused("tenant rename inside other"));
    source.refuses().await;
    target.gate.set(Rule::Open).await;
    succeeds(command).await;
    assert!(is_refused("tenant undelete inside"));
    source.refuses().await;
    target.serves().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tenant_cannot_bring_more_leases_than_its_share_of_the_target() {
    holdfast_only!();
    let small = ClusterOptions::new().flag("--max-leases=20");
    let (source, target) = pair_with(1, ClusterOptions::new(), small).await;
    source.hold_for(&target).await;
    let root = source.root();
    for id in 1..=30 {
        root.grant(LeaseGrantRequest { id, ttl: 900 })
            .await
            .unwrap();
    }
    fails_with(source.order("--finish"), "has 30 leases").await;
    target.run(Tenant::Neighbour, "lease grant 60");
}
