//! A rolling upgrade from the previous release, and a downgrade, under load.
//!
//! This test covers every change of a format: of the log, the store, snapshots and peer messages.

use super::{Kind, Plan, Work, number, snapshots};
use holdfast_proto::admin::{
    SetLimitsRequest, TenantCreateRequest, admin_client::AdminClient, tenants_client::TenantsClient,
};
use holdfast_tests::{
    PATIENCE,
    cluster::{Cluster, ClusterOptions},
    eventually, holdfast_only,
};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use std::{path::PathBuf, time::Duration};
use tonic::{Code, Status};

/// Path of the server binary of the previous release. `cargo xtask` builds it from the commit in
/// `tests/previous-release`.
const PREVIOUS: &str = "HOLDFAST_PREVIOUS_BIN";

/// How long a member is down: longer than the interval between two log compactions.
const AWAY: Duration = Duration::from_secs(4);

/// Number of requests served by members of both releases after each step.
const MIXED_CALLS: usize = 300;

/// Uses what the release before does not have.
async fn create_tenant(cluster: &Cluster, index: usize) -> Result<(), Status> {
    let root = cluster.raw_as(index, "root");
    let request = TenantCreateRequest {
        name: "acme".to_owned(),
        ..TenantCreateRequest::default()
    };
    let mut tenants = TenantsClient::new(root.carrier.clone());
    tenants.tenant_create(request).await.map(drop)
}

/// Uses format level 8.
async fn limit_user(cluster: &Cluster, index: usize) -> Result<(), Status> {
    let request = SetLimitsRequest {
        name: "root".to_owned(),
        limits: [("weight".to_owned(), 2)].into(),
        reset_limits: Vec::new(),
    };
    let mut admin = AdminClient::new(cluster.raw_as(index, "root").carrier);
    admin.set_user_limits(request).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long suite upgrade"]
async fn a_cluster_is_upgraded_member_by_member_and_goes_back() {
    holdfast_only!();
    let Some(previous) = std::env::var_os(PREVIOUS).map(PathBuf::from) else {
        panic!("this test needs the previous release's server in {PREVIOUS}");
    };
    let seed = number("HOLDFAST_SEED").unwrap_or_else(|| rand::rng().random());
    eprintln!("HOLDFAST_SEED={seed}");
    let mut random = StdRng::seed_from_u64(seed);
    let plan = Plan {
        members: 3,
        traffic: Kind::Kubernetes,
        auth: true,
        faults: &[],
    };
    // Each restarted member gets a snapshot from a member with the other release.
    let options = ClusterOptions::new()
        .tls()
        .flag("--watch-progress-notify-interval=300ms")
        .flag("--snapshot-count=50")
        .short_log(10)
        .binary(previous.clone());
    let mut cluster = Cluster::start(plan.members, options);
    let work = Work::start(&cluster, plan, &mut random).await;
    // Upgrade, downgrade before any new feature is used, and upgrade again.
    for binary in [None, Some(previous), None] {
        cluster.run_binary(binary.clone());
        for index in 0..plan.members {
            cluster.terminate(index);
            // Meanwhile, the other members compact their logs.
            tokio::time::sleep(AWAY).await;
            cluster.restart(index);
            cluster.wait_healthy().await;
            let before = work.load.recorder.answered();
            let answered = || work.load.recorder.answered() - before;
            eventually(PATIENCE, "both releases answer calls", async || {
                (answered() >= MIXED_CALLS).then_some(())
            })
            .await;
            eprintln!("m{index} runs {binary:?}: {} calls answered", answered());
            if binary.is_none() && index + 1 < plan.members {
                // Older members could not read the new commands, and would stop.
                let refused = create_tenant(&cluster, index).await.unwrap_err();
                assert_eq!(refused.code(), Code::FailedPrecondition, "{refused}");
                assert!(refused.message().contains("upgrade"), "{refused}");
                let refused = limit_user(&cluster, index).await.unwrap_err();
                assert!(refused.message().contains("upgrade"), "{refused}");
            }
        }
    }
    assert!(snapshots(&cluster) > 0, "no member got a snapshot");
    eventually(PATIENCE, "the first tenant", async || {
        create_tenant(&cluster, 0).await.ok()
    })
    .await;
    limit_user(&cluster, 0).await.unwrap();
    work.stop_and_check(&cluster).await;
}
