//! The platform's administrators need no access to keys, and one administrator of a tenant cannot
//! starve another.

use super::{create, get_tenant};
use futures::{StreamExt, stream::FuturesUnordered};
use holdfast_harness::{
    Kind, Raw,
    cluster::{Cluster, ClusterOptions, Link},
    denied,
    security::Site,
    watch_key,
    wire::{get, put},
};
use holdfast_proto::etcdserverpb as pb;
use std::time::Duration;

const ROLE: &str = "holdfast:platform-admin";

async fn may_read_nothing(raw: &Raw) {
    denied(raw.range(get("k")).await);
    denied(raw.put(put("k", "v")).await);
    denied(raw.compact(1).await);
    denied(raw.hash_kv(0).await);
    let snapshot = pb::SnapshotRequest::default();
    denied(raw.maintenance.clone().snapshot(snapshot).await);
    let mut watch = holdfast_harness::RawWatch::open(raw);
    assert!(watch.create(watch_key("k")).await.canceled);
}

#[tokio::test]
async fn an_administrator_of_the_platform_needs_no_access_to_keys() {
    let site = Site::new();
    let mut server = site.strict(&[]);
    let root = server.root().await;
    root.put(put("k", "v")).await.unwrap();
    for name in ["ops", "more-ops"] {
        root.user_add_without_password(name).await.unwrap();
        denied(get_tenant(&server.raw(&site.client(name)).await, "default").await);
    }
    root.user_grant_role("ops", ROLE).await.unwrap();
    server.server.kill();
    server.server.restart();

    let ops = server.raw(&site.client("ops")).await;
    let a = create(&ops, "a").await;
    get_tenant(&ops, "a").await.unwrap();
    may_read_nothing(&ops).await;
    // A platform administrator manages other administrators, but no users.
    denied(ops.user_add_without_password("alice").await);
    denied(ops.user_grant_role("ops", "root").await);
    denied(ops.user_grant_role("more-ops", "root").await);
    ops.user_grant_role("more-ops", ROLE).await.unwrap();
    let more = server.raw(&site.client("more-ops")).await;
    get_tenant(&more, "a").await.unwrap();
    more.user_revoke_role("ops", ROLE).await.unwrap();
    denied(get_tenant(&ops, "a").await);

    // The role means nothing in a tenant.
    let of_a = a.raw(&server, "root").await;
    denied(of_a.user_grant_role("root", ROLE).await);
    of_a.role_add(ROLE).await.unwrap();
    denied(of_a.user_grant_role("root", ROLE).await);
    let all = (Kind::Readwrite, "\0", "\0");
    of_a.role_grant(ROLE, all).await.unwrap();
    denied(get_tenant(&of_a, "a").await);
}

#[tokio::test]
async fn root_does_not_wait_behind_the_changes_of_another_administrator() {
    const CHANGES: usize = 900;
    let cluster = Cluster::start(3, ClusterOptions::new().links().steady());
    cluster.enable_auth(&[("alice", "k")]).await;
    let leader = cluster.leader().await;
    let [root, alice] = ["root", "alice"].map(|name| cluster.raw_as(leader, name));
    root.user_grant_role("alice", "root").await.unwrap();
    // With megabytes of permissions, each change of a role is alone in the log.
    let key = "k".repeat(100_000);
    for role in (0..30).map(|number| format!("large-{number}")) {
        root.role_add(&role).await.unwrap();
        root.role_set(&role, &[(Kind::Read, &key, "")]).await;
    }
    // With this delay, at most a hundred changes complete in a second, on any machine.
    let slow = Link {
        delay: Duration::from_millis(5),
        ..Link::default()
    };
    cluster.network().set_all_links(leader, slow);
    let mut changes: FuturesUnordered<_> =
        (0..CHANGES).map(|_| alice.role_delete("none")).collect();
    changes.by_ref().take(50).count().await;
    let deletion = async { root.user_delete("alice").await.unwrap() };
    let passed = changes.take_until(deletion).count().await;
    assert!(passed < CHANGES / 3, "root has waited for {passed} changes");
}
