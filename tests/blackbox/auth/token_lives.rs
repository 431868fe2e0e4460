//! How long a token lives in profile `strict`.

use crate::tenants::login_floods::BCRYPT_14;
use holdfast_harness::{
    Kind, PATIENCE, Raw, RawWatch, bad_token,
    cluster::{Cluster, ClusterOptions},
    eventually, holdfast_only, password_of, watch_key,
    wire::{get, put},
};
use holdfast_proto::admin::{WhoAmIRequest, access_client::AccessClient};
use holdfast_proto::etcdserverpb::{AuthUserAddRequest, LeaseGrantRequest};
use std::time::Duration;
use tokio::{task::JoinSet, time::sleep};

const TTL: Duration = Duration::from_secs(10);
const LONGER_THAN_TTL: Duration = Duration::from_secs(12);

async fn cluster_with_user(size: usize) -> Cluster {
    let options = ClusterOptions::new().idle_neighbour();
    let ttl = format!("--auth-token-ttl={}", TTL.as_secs());
    let cluster = Cluster::start(size, options.flag(ttl));
    let root = cluster.raw(0);
    root.user_add("u", &password_of("u")).await.unwrap();
    root.role_add("a").await.unwrap();
    root.role_grant("a", (Kind::Readwrite, "a", ""))
        .await
        .unwrap();
    root.user_grant_role("u", "a").await.unwrap();
    cluster
}

/// Tokens of one second are equal, so this takes a second.
async fn new_token(cluster: &Cluster) -> String {
    sleep(Duration::from_secs(1)).await;
    let anyone = cluster.raw_as(0, "");
    anyone.authenticate("u", &password_of("u")).await.unwrap()
}

fn holder(cluster: &Cluster, member: usize, token: &str) -> Raw {
    cluster.raw_as(member, "").with_token(token)
}

#[track_caller]
fn wrong_password(login: Result<String, tonic::Status>) {
    let refusal = login.unwrap_err();
    assert!(
        refusal.message().contains("authentication failed"),
        "{refusal}"
    );
}

async fn expiry(raw: &Raw) -> u64 {
    let mut access = AccessClient::new(raw.carrier.clone());
    let response = access.who_am_i(WhoAmIRequest {}).await.unwrap();
    response.into_inner().expires_at_unix
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_login_with_a_valid_token_checks_the_password_and_gives_a_full_life() {
    holdfast_only!();
    let cluster = cluster_with_user(1).await;
    let old = holder(&cluster, 0, &new_token(&cluster).await);
    sleep(Duration::from_secs(2)).await;
    wrong_password(old.authenticate("u", "a wrong password").await);
    let new = old.authenticate("u", &password_of("u")).await.unwrap();
    assert!(expiry(&old.with_token(&new)).await >= expiry(&old).await + 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn behind_a_long_queue_a_valid_token_does_not_replace_the_password() {
    holdfast_only!();
    let cluster = cluster_with_user(1).await;
    let root = cluster.raw(0);
    let mut slow_users = Vec::new();
    for number in 0..40 {
        let user = AuthUserAddRequest {
            name: format!("slow-{number}"),
            hashed_password: BCRYPT_14.to_owned(),
            ..AuthUserAddRequest::default()
        };
        slow_users.push(user.name.clone());
        root.user_add_call(user).await.unwrap();
    }
    let user = holder(&cluster, 0, &new_token(&cluster).await);
    let mut queue = JoinSet::new();
    for name in slow_users {
        let anyone = cluster.raw_as(0, "");
        queue.spawn(async move { anyone.authenticate(&name, "a guess").await });
    }
    let waiting = async || cluster.metric(0, "holdfast_passwords_waiting").await;
    let is_long = async || (waiting().await >= 20.0).then_some(());
    eventually(PATIENCE, "a long queue", is_long).await;

    wrong_password(user.authenticate("u", "a wrong password").await);
    wrong_password(user.authenticate("root", &password_of("u")).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_password_is_hashed_once_for_all_members_and_through_a_rolling_restart() {
    holdfast_only!();
    let mut cluster = cluster_with_user(3).await;
    let password = password_of("u");
    let needs_no_hash = async |cluster: &Cluster, member| {
        let hashes = || cluster.metric(member, "holdfast_password_hashing_seconds_count");
        let (before, anyone) = (hashes().await, cluster.raw_as(member, ""));
        anyone.authenticate("u", &password).await.unwrap();
        assert_eq!(hashes().await, before, "m{member}");
        wrong_password(anyone.authenticate("u", "a wrong password").await);
    };
    let token = new_token(&cluster).await;
    for member in [1, 2] {
        needs_no_hash(&cluster, member).await;
    }
    for member in 0..3 {
        cluster.terminate(member);
        cluster.restart(member);
        needs_no_hash(&cluster, member).await;
    }

    let root = cluster.raw(2);
    root.change_password("u", "another long password")
        .await
        .unwrap();
    wrong_password(
        holder(&cluster, 2, &token)
            .authenticate("u", &password)
            .await,
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_stream_in_use_keeps_its_token_alive() {
    holdfast_only!();
    let cluster = cluster_with_user(1).await;
    let mut users = Vec::new();
    for _ in 0..4 {
        users.push(holder(&cluster, 0, &new_token(&cluster).await));
    }
    let [watching, renewing, cancelled, reading] = &users[..] else {
        unreachable!()
    };
    let _watch = RawWatch::on(watching, watch_key("a")).await;
    renewing
        .grant(LeaseGrantRequest { id: 1, ttl: 60 })
        .await
        .unwrap();
    let mut idle = RawWatch::open(cancelled);
    let id = idle.create(watch_key("a")).await.watch_id;
    idle.cancel(id).await;
    for _ in 0..LONGER_THAN_TTL.as_secs() {
        assert_eq!(renewing.keep_alive(1).await.unwrap(), 60);
        let _ = reading.range(get("a")).await;
        sleep(Duration::from_secs(1)).await;
    }
    watching.put(put("a", "")).await.unwrap();
    renewing.put(put("a", "")).await.unwrap();
    bad_token(cancelled.range(get("a")).await);
    bad_token(reading.range(get("a")).await);

    // An extension does not outlast a change of the user.
    cluster.raw(0).user_revoke_role("u", "a").await.unwrap();
    bad_token(watching.status().await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_extended_token_follows_its_stream_through_a_rolling_restart_and_then_expires() {
    holdfast_only!();
    let mut cluster = cluster_with_user(3).await;
    let token = new_token(&cluster).await;
    let mut watch = RawWatch::on(&holder(&cluster, 0, &token), watch_key("a")).await;
    sleep(LONGER_THAN_TTL).await;
    for member in 0..3 {
        cluster.terminate(member);
        let next = holder(&cluster, (member + 1) % 3, &token);
        watch = RawWatch::on(&next, watch_key("a")).await;
        cluster.restart(member);
        holder(&cluster, member, &token)
            .range(get("a"))
            .await
            .unwrap();
    }
    drop(watch);
    sleep(LONGER_THAN_TTL).await;
    for member in 0..3 {
        bad_token(holder(&cluster, member, &token).range(get("a")).await);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shared_certificate_works_with_any_password_until_its_name_is_a_user() {
    holdfast_only!();
    let cluster = cluster_with_user(1).await;
    let shared = cluster.raw_as(0, "etcd-client");
    let user = shared.login("u", &password_of("u")).await.unwrap();
    user.put(put("a", "")).await.unwrap();
    shared.range(get("a")).await.unwrap_err();

    let root = cluster.raw(0);
    root.user_add_without_password("etcd-client").await.unwrap();
    let refusal = user.put(put("a", "")).await.unwrap_err();
    assert!(refusal.message().contains("different users"), "{refusal}");
}
