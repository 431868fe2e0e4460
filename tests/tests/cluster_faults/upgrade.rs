//! A rolling upgrade from the previous release, and a downgrade, under load.
//!
//! This test covers every change of a format: of the log, the store, snapshots and peer messages.

use super::{Kind, Work, number, snapshots, stop_and_check_all};
use holdfast_proto::admin::{
    SetLimitsRequest, TenantCreateRequest, admin_client::AdminClient, tenants_client::TenantsClient,
};
use holdfast_tests::{
    PATIENCE,
    cluster::{Cluster, ClusterOptions, Tenant},
    eventually, holdfast_only,
};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use std::{path::PathBuf, time::Duration};
use tonic::{Code, Status};

/// Path of the server binary of the previous release. `cargo xtask` builds it from the commit in
/// `tests/previous-release`.
const PREVIOUS: &str = "HOLDFAST_PREVIOUS_BIN";

const MEMBERS: usize = 3;

/// How long a member is down: longer than the interval between two log compactions.
const AWAY: Duration = Duration::from_secs(4);

/// Number of requests served by members of both releases after each step.
const MIXED_CALLS: usize = 300;

/// Uses what the release before does not have.
async fn create_tenant(cluster: &Cluster, index: usize) -> Result<(), Status> {
    let root = cluster.admin(index);
    let request = TenantCreateRequest {
        name: "acme".to_owned(),
        ..TenantCreateRequest::default()
    };
    let mut tenants = TenantsClient::new(root.carrier.clone());
    tenants.tenant_create(request).await.map(drop)
}

async fn restart_under_load(cluster: &mut Cluster, index: usize, work: &Work) {
    cluster.terminate(index);
    // Meanwhile, the other members compact their logs.
    tokio::time::sleep(AWAY).await;
    cluster.restart(index);
    cluster.wait_healthy().await;
    let before = work.load.recorder.answered();
    let answered = || work.load.recorder.answered() - before;
    eventually(PATIENCE, "the members answer calls", async || {
        (answered() >= MIXED_CALLS).then_some(())
    })
    .await;
}

/// Uses format level 8.
async fn limit_user(cluster: &Cluster, index: usize) -> Result<(), Status> {
    let request = SetLimitsRequest {
        name: "root".to_owned(),
        limits: [("weight".to_owned(), 2)].into(),
        reset_limits: Vec::new(),
    };
    let mut admin = AdminClient::new(cluster.admin(index).carrier);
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
    // Each restarted member gets a snapshot from a member with the other release.
    let options = ClusterOptions::new()
        .missing(MEMBERS)
        .flag("--watch-progress-notify-interval=300ms")
        .flag("--snapshot-count=50")
        .short_log(10)
        .binary(previous.clone());
    let mut cluster = Cluster::start(MEMBERS, options);
    // The previous release has no tenants, so they are created after the upgrade.
    cluster.restart_all(&cluster.all());
    let work = Work::start(&cluster, Tenant::Default, Kind::Kubernetes, &mut random).await;
    // Upgrade, downgrade before any new feature is used, and upgrade again.
    for binary in [None, Some(previous), None] {
        cluster.run_binary(binary.clone());
        for index in 0..MEMBERS {
            restart_under_load(&mut cluster, index, &work).await;
            eprintln!("m{index} runs {binary:?}");
            if binary.is_none() && index + 1 < MEMBERS {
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
    cluster.create_tenants();
    limit_user(&cluster, 0).await.unwrap();
    // The stores that the previous release has created must hold several tenants.
    let inside = Work::start(&cluster, Tenant::Inside, Kind::Kubernetes, &mut random).await;
    for index in 0..MEMBERS {
        restart_under_load(&mut cluster, index, &inside).await;
    }
    stop_and_check_all(vec![work, inside], &cluster).await;
}
