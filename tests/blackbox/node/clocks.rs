//! Members with different clocks, and clock changes while a server runs.

use holdfast_doubles::TestLeaf;
use holdfast_harness::security::Site;
use holdfast_harness::{
    AuthServer, FakeClock, PATIENCE, ROOT_PASSWORD, RawWatch, ServerOptions, bad_token,
    cluster::{Cluster, ClusterOptions},
    eventually, holdfast_only, soon, watch_key,
    wire::put,
};
use holdfast_proto::admin::{
    TenantDeleteRequest, TenantUndeleteRequest, tenants_client::TenantsClient,
};
use std::time::{Duration, SystemTime};

const HOUR: i64 = 3_600;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs libfaketime"]
async fn a_token_is_valid_on_members_whose_clocks_differ() {
    holdfast_only!();
    let (ahead, behind) = (FakeClock::new(), FakeClock::new());
    ahead.set(400);
    behind.set(-400);
    // Without TLS, because new certificates are not valid yet for the member that is behind.
    let options = ClusterOptions::etcd().clock(1, &ahead).clock(2, &behind);
    let cluster = Cluster::start(3, options);
    cluster.wait_healthy().await;
    let raw = cluster.raw(0);
    raw.user_add("root", ROOT_PASSWORD).await.unwrap();
    raw.user_grant_role("root", "root").await.unwrap();
    raw.enable_auth().await.unwrap();
    for giver in 0..3 {
        // Right after its start, a member may not know the clocks of the others yet.
        eventually(PATIENCE, "a token is good everywhere", async || {
            let giver = cluster.raw(giver);
            let token = giver.authenticate("root", ROOT_PASSWORD).await.ok()?;
            for asked in 0..3 {
                let asked = cluster.raw(asked).with_token(&token);
                asked.put(put("a", "1")).await.ok()?;
            }
            Some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs libfaketime"]
async fn a_token_expires_by_the_clock_of_the_member_that_issued_it() {
    holdfast_only!();
    let ahead = FakeClock::new();
    ahead.set(HOUR);
    let options = ClusterOptions::new().clock(1, &ahead);
    let cluster = Cluster::start(3, options.flag("--auth-token-ttl=4"));
    cluster.wait_healthy().await;
    let raw = cluster.raw(0);
    raw.change_password("root", ROOT_PASSWORD).await.unwrap();
    let token = cluster.raw(1).authenticate("root", ROOT_PASSWORD).await;
    let other = cluster.raw(2).with_token(&token.unwrap());
    let end = eventually(PATIENCE, "it ends", async || {
        // Wait without requests, because each use extends the lifetime of the token.
        tokio::time::sleep(Duration::from_secs(6)).await;
        let response = other.put(put("a", "1")).await;
        response.is_err().then_some(response)
    });
    bad_token(end.await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs libfaketime"]
async fn a_clock_that_is_set_ahead_ends_connections_at_once() {
    holdfast_only!();
    let clock = FakeClock::new();
    let site = Site::new();
    let tls_server = site.strict_with_clock(&clock);
    let short = site.issue(&TestLeaf {
        not_after: SystemTime::now() + Duration::from_secs(HOUR as u64),
        ..TestLeaf::client("root")
    });
    let raw = tls_server.raw(&short).await;
    let (mut watch, _) = RawWatch::on(&raw, watch_key("a")).await;
    raw.put(put("a", "1")).await.unwrap();
    clock.set(2 * HOUR);
    soon("the end of the watch", async {
        while let Ok(Some(_)) = watch.message().await {}
    })
    .await;
    raw.put(put("a", "2")).await.unwrap_err();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs libfaketime"]
async fn a_token_from_a_clock_that_was_ahead_ends_when_it_is_set_right() {
    holdfast_only!();
    let clock = FakeClock::new();
    clock.set(24 * HOUR);
    let environment = clock.environment();
    let environment = environment.iter();
    let options = environment.fold(ServerOptions::etcd(), |options, (name, value)| {
        options.env(name, value)
    });
    let auth_server = AuthServer::start_with(options).await;
    auth_server.root.put(put("a", "1")).await.unwrap();
    clock.set(0);
    let end = eventually(PATIENCE, "it ends", async || {
        let response = auth_server.root.put(put("a", "2")).await;
        response.is_err().then_some(response)
    });
    bad_token(end.await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs libfaketime"]
async fn a_key_that_was_rotated_with_a_clock_ahead_retires_when_it_is_set_right() {
    use holdfast_proto::admin::{RotateTokenKeyRequest, admin_client::AdminClient};
    holdfast_only!();
    let (clock, site) = (FakeClock::new(), Site::new());
    let tls_server = site.strict_with_clock(&clock);
    let root = tls_server.root().await;
    root.change_password("root", ROOT_PASSWORD).await.unwrap();
    let old = root.login("root", ROOT_PASSWORD).await.unwrap();
    clock.set(HOUR / 2);
    let is_refused = async || old.put(put("a", "1")).await.err();
    eventually(PATIENCE, "the clock is ahead", is_refused).await;
    let rotation = RotateTokenKeyRequest { overlap_seconds: 1 };
    let mut admin = AdminClient::new(root.carrier.clone());
    admin.rotate_token_key(rotation).await.unwrap();
    clock.set(0);
    eventually(PATIENCE, "only one key is left", async || {
        let request = holdfast_proto::admin::ListTokenKeysRequest {};
        let keys = admin.clone().list_token_keys(request).await.unwrap();
        let now = SystemTime::UNIX_EPOCH
            .elapsed()
            .unwrap()
            .as_secs()
            .cast_signed();
        let mut keys = keys.get_ref().keys.iter();
        keys.all(|key| key.retires_at_unix <= now).then_some(())
    })
    .await;
    bad_token(old.put(put("a", "2")).await);
    let new = root.login("root", ROOT_PASSWORD).await.unwrap();
    new.put(put("a", "3")).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs libfaketime"]
async fn a_leader_whose_clock_is_ahead_does_not_end_the_grace_period_of_a_deleted_tenant() {
    holdfast_only!();
    let clock = FakeClock::new();
    let options = ClusterOptions::new().steady().idle_neighbour();
    let cluster = Cluster::start(3, options.clock(0, &clock));
    cluster.lead(0).await;
    let mut tenants = TenantsClient::new(cluster.admin(1).carrier);
    let deletion = |name: &str, seconds| TenantDeleteRequest {
        name: name.to_owned(),
        force: true,
        grace_seconds: Some(seconds),
    };
    let request = deletion("inside", HOUR);
    tenants.tenant_delete(request).await.unwrap();
    clock.set(2 * HOUR);

    // The removal of the other tenant shows that the leader has looked for due tenants since.
    let request = deletion("neighbour", 2);
    tenants.tenant_delete(request).await.unwrap();
    let log = cluster.member(0).log();
    let removal = log.wait_after(0, "removed a deleted tenant", PATIENCE);
    assert!(removal.is_some());
    let name = "inside".to_owned();
    let undeleted = tenants.tenant_undelete(TenantUndeleteRequest { name });
    undeleted.await.unwrap();
}
