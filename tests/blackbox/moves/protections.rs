//! A move loses no protection unless the administrator accepts that.

use super::{
    client::{Client, import_status},
    gate::record,
    side::{Side, fails_with, pair, pair_with, succeeds},
};
use holdfast_certs::LeafRequest;
use holdfast_harness::{
    PATIENCE,
    access::{merging, trusting},
    cluster::{ClusterOptions, Tenant},
    holdfast_only,
};
use serde_json::Value;

const ISSUER: &str = "https://issuer.test";
const RISKS: [&str; 4] = ["encryption", "audit", "single-sign-on", "certificates"];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_move_to_a_less_protected_cluster_is_refused_until_each_listed_risk_is_accepted() {
    holdfast_only!();
    let strong = ClusterOptions::new().flag(format!("--oidc-allowed-origins={ISSUER}"));
    let weak = ClusterOptions::new()
        .unencrypted()
        .flag("--audit-log=none")
        .flag("--client-cert-uri-trust-domain=other.test");
    let (source, target) = pair_with(1, strong, weak).await;
    let issuer = merging(trusting("corp", ISSUER));
    source.root().access_apply(issuer).await.unwrap();
    let (to, all) = (target.to(), format!("--accept={}", RISKS.join(",")));
    fails_with(source.order(&to), &format!("needs {all}:")).await;
    let partly = source.order(&format!("{to} --accept={}", RISKS[1..].join(",")));
    fails_with(partly, &format!("needs {all}: the target does not encrypt")).await;

    // A dry run lists the risks, and changes neither side.
    let dry_run = source.order(&format!("{to} --dry-run"));
    let output = dry_run.output.clone();
    fails_with(dry_run, "the move needs --accept=").await;
    output.wait_closed(PATIENCE);
    let lines = output.lines();
    let listed = lines.iter().map(|line| line.split_once(": ").unwrap().0);
    assert_eq!(Vec::from_iter(listed), RISKS);
    succeeds(source.order(&format!("{to} --dry-run {all}"))).await;
    assert_eq!(record(&source.admin()).await.unwrap().last_move, None);
    assert_eq!(record(&target.admin()).await, None);

    let accepted = source.order(&format!("{to} {all}"));
    let errors = accepted.errors.clone();
    succeeds(accepted).await;
    assert!(errors.contains("Warning: the target has no audit log"));
    target.serves().await;
}

/// The root of the tenant `acme`, by a certificate of the platform's CA of each side.
fn roots_by_platform_ca(sides @ [source, _]: [&Side; 2]) -> [Client; 2] {
    let shown = source.run(Tenant::Default, "tenant get acme -w json");
    let shown: Value = serde_json::from_str(&shown).unwrap();
    let uid = shown["uid"].as_str().unwrap();
    let request = LeafRequest {
        uris: vec![format!("spiffe://platform.test/tenant/{uid}/user/root")],
        ..LeafRequest::client("")
    };
    sides.map(|side| {
        let issued = side.cluster.certificates().clients().issue(&request);
        Client::new(side, 0, &issued.unwrap())
    })
}

async fn check_refused(client: &Client) {
    if let Ok(raw) = client.connect().await {
        let entered = import_status(&raw).await.map(|it| (it.tenant, it.user));
        assert_eq!(entered, None, "the CA of another platform names a root");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_platform_ca_of_the_target_never_becomes_root_of_a_moved_tenant() {
    holdfast_only!();
    let (source, target) = pair(1).await;
    source.run(
        Tenant::Default,
        "tenant create acme --out=acme --accept-platform-ca",
    );
    let [of_source, of_target] = roots_by_platform_ca([&source, &target]);
    of_source.wait_accepted().await;
    let (to, accepted) = (target.to(), format!("{} --accept=platform-ca", target.to()));
    let command = source.order_for("acme", &to);
    command.errors.wait_closed(3 * PATIENCE);
    check_refused(&of_target).await;
    fails_with(command, "needs --accept=platform-ca").await;

    succeeds(source.order_for("acme", &accepted)).await;
    let [cert, key] = ["crt", "key"].map(|kind| source.path(&format!("acme/client.{kind}")));
    let owner = Client {
        port: of_target.port,
        files: [of_target.files[0].clone(), cert, key],
    };
    owner.wait_accepted().await;
    check_refused(&of_target).await;

    // Without a CA of its own, the tenant would have no root on the target.
    source.run(Tenant::Default, "tenant create no-ca");
    let command = source.order_for("no-ca", &accepted);
    fails_with(command, "accepts only the platform's CA").await;
    // The administrator can accept that risk, or a tenant could prevent its own move.
    succeeds(source.order_for("no-ca", &format!("{to} --accept=lock-out"))).await;
}
