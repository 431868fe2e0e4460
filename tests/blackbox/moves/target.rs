//! What the target of a move has already, and what it records.

use super::side::{fails_with, pair, pair_with, succeeds};
use holdfast_doubles::TestCa;
use holdfast_harness::{
    PATIENCE,
    access::{merging, trusting},
    cluster::{ClusterOptions, Tenant},
    eventually, holdfast_only, register_ca,
};
use serde_json::Value;

const ISSUER: &str = "https://issuer.test";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dry_run_names_an_audience_with_the_uid_of_a_tenant_of_the_target() {
    holdfast_only!();
    let options = || ClusterOptions::new().flag(format!("--oidc-allowed-origins={ISSUER}"));
    let (source, target) = pair_with(1, options(), options()).await;
    let shown = target.run(Tenant::Default, "tenant get neighbour -w json");
    let shown: Value = serde_json::from_str(&shown).unwrap();
    let mut spec = trusting("corp", ISSUER);
    spec.issuers[0].audience = format!("app-{}", shown["uid"].as_str().unwrap().to_uppercase());
    source.root().access_apply(merging(spec)).await.unwrap();
    let dry_run = source.order(&format!("{} --dry-run", target.to()));
    fails_with(dry_run, "needs --accept=single-sign-on").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dry_run_names_a_ca_whose_subject_eight_tenants_of_the_target_have() {
    holdfast_only!();
    let (source, target) = pair(1).await;
    let dry_run = || source.order_for("t0", &format!("{} --dry-run", target.to()));
    for number in 0..=8 {
        let side = if number == 0 { &source } else { &target };
        if number == 8 {
            succeeds(dry_run()).await;
        }
        let (name, ca) = (format!("t{number}"), TestCa::new("etcd-ca").unwrap());
        let file = ca.write_cert(&side.path(""), &name).unwrap();
        let create = format!("tenant create {name} --client-ca={}", file.display());
        side.run(Tenant::Default, &create);
        Box::pin(register_ca(&side.admin(), &name, &ca))
            .await
            .unwrap();
    }
    fails_with(dry_run(), "needs --accept=certificates").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_target_audits_a_copy_that_was_held_and_aborted() {
    holdfast_only!();
    let (source, target) = pair(1).await;
    source.hold_for(&target).await;
    succeeds(source.order("--abort")).await;
    let records = eventually(PATIENCE, "the discarded copy has a record", async || {
        let records = target.run(Tenant::Default, "tenant audit --rpc=Peer/Move");
        records
            .contains("its copy was discarded")
            .then_some(records)
    })
    .await;
    assert!(
        records.contains("tenant inside is being copied from cluster"),
        "{records}"
    );
}
