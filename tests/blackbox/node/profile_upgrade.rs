//! Upgrades a cluster from profile `etcd` to `strict`.

use holdfast_harness::{
    AuthServer, PATIENCE, Raw,
    cluster::{Cluster, ClusterOptions},
    denied, eventually, holdfast_only, server_binary,
    wire::{get, put, values},
};
use holdfast_proto::admin as pb;
use holdfast_proto::{admin::admin_client::AdminClient, etcdserverpb::LeaseGrantRequest};
use std::path::Path;

async fn upgrade(raw: &Raw, check_only: bool) -> pb::UpgradeProfileResponse {
    let mut admin = AdminClient::new(raw.carrier.clone());
    let request = pb::UpgradeProfileRequest { check_only };
    let response = admin.upgrade_profile(request).await;
    response.unwrap().into_inner()
}

async fn lease(raw: &Raw) -> i64 {
    let granted = raw.grant(LeaseGrantRequest { ttl: 600, id: 0 });
    granted.await.unwrap().id
}

async fn becomes_strict(data: &Path) {
    let identity = data.join("identity");
    eventually(PATIENCE, "the directory has the new profile", async || {
        let text = std::fs::read_to_string(&identity).unwrap();
        text.contains("profile strict").then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_becomes_strict_member_by_member() {
    holdfast_only!();
    let mut cluster = Cluster::start(3, ClusterOptions::etcd().tls());
    cluster.wait_healthy().await;
    let early = upgrade(&cluster.raw(0), false).await;
    let off = "authentication is off";
    assert!(early.obstacles.iter().any(|found| found.contains(off)));
    assert!(!early.is_strict);
    cluster.enable_auth(&[("alice", "a"), ("bob", "b")]).await;

    // Before the upgrade, leases have no owner, so every user can use a lease without keys.
    let (alice, bob) = (cluster.raw_as(0, "alice"), cluster.raw_as(1, "bob"));
    let before = lease(&alice).await;
    bob.revoke(before).await.unwrap();
    denied(
        AdminClient::new(bob.carrier.clone())
            .upgrade_profile(pb::UpgradeProfileRequest { check_only: true })
            .await,
    );
    for index in 0..3 {
        let checked = upgrade(&cluster.raw(index), true).await;
        assert_eq!(checked.obstacles, [""; 0]);
        assert!(!checked.is_strict && !checked.changes.is_empty());
    }
    // After the upgrade, Bob can revoke neither an earlier nor a later lease of Alice.
    let old = lease(&alice).await;
    assert!(upgrade(&cluster.raw(1), false).await.is_strict);
    let new = lease(&alice).await;
    for lease in [old, new] {
        denied(bob.revoke(lease).await);
    }

    for index in 0..3 {
        becomes_strict(cluster.member(index).data_dir()).await;
        cluster.terminate(index);
        let others = cluster.raw((index + 1) % 3);
        others.put(put("a", "meanwhile")).await.unwrap();
        cluster.restart(index);
        cluster.wait_healthy().await;
        denied(cluster.raw_as(index, "bob").revoke(new).await);
        let found = cluster.raw(index).range(get("a")).await.unwrap();
        assert_eq!(values(&found), ["meanwhile"]);
    }
    cluster.raw_as(2, "alice").revoke(new).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upgrade_is_refused_with_the_settings_that_prevent_it() {
    holdfast_only!();
    let options = holdfast_harness::ServerOptions::etcd();
    let auth_server = AuthServer::start_with(options.flag("--profile=etcd")).await;
    let refused = upgrade(&auth_server.root, false).await;
    assert!(!refused.is_strict);
    let found = refused.obstacles.join("\n");
    assert!(found.contains("--profile=etcd"), "{found}");
}

/// A member that was not checked might fail at its next start.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_upgrade_check_names_members_whose_endpoint_is_missing() {
    holdfast_only!();
    let cluster = Cluster::start(3, ClusterOptions::etcd());
    cluster.wait_healthy().await;
    let check = async |endpoints: String| {
        let check = tokio::process::Command::new(server_binary().with_file_name("holdfastctl"))
            .envs(holdfast_harness::CTL_TIMEOUTS)
            .args(["--endpoints", &endpoints, "profile", "upgrade", "--check"])
            .output()
            .await
            .unwrap();
        assert!(!check.status.success(), "authentication is off");
        String::from_utf8(check.stderr).unwrap()
    };
    let endpoints = [0, 1, 2].map(|index| cluster.member(index).endpoint());
    let missing = "was not checked: add its endpoint";
    let found = check(endpoints[1].clone()).await;
    assert_eq!(found.matches(missing).count(), 2, "{found}");
    let found = check(endpoints.join(",")).await;
    assert_eq!(found.matches(missing).count(), 0, "{found}");
}
