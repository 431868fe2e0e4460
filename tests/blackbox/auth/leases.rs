//! Leases and the permissions on their attached keys
//! (docs/internals/etcd-behaviour.md §3.13, §3.8), and lease ownership in profile `strict`.

use holdfast_harness::{
    AuthServer,
    Kind::{Read, Readwrite, Write},
    PATIENCE, Raw, denied, eventually, holdfast_only, refused, soon, unidentified,
    wire::{IntoOp, always, everything, get, keys, put, put_leased},
};
use holdfast_proto::etcdserverpb as pb;
use tokio_stream::iter;
use tonic::{Code, Status};

async fn lease(by: &Raw, id: i64) {
    let request = pb::LeaseGrantRequest { ttl: 600, id };
    by.grant(request).await.unwrap();
}

/// Returns the sorted keys of the lease, which the response has only if `keys` is true.
async fn time_to_live(by: &Raw, id: i64, keys: bool) -> Result<Vec<String>, Status> {
    let request = pb::LeaseTimeToLiveRequest { id, keys };
    let response = by.time_to_live(request).await?;
    let text = |key: &bytes::Bytes| String::from_utf8(key.to_vec()).unwrap();
    let mut keys: Vec<_> = response.keys.iter().map(text).collect();
    keys.sort();
    Ok(keys)
}

#[tokio::test]
async fn any_user_may_use_a_lease_without_keys_as_in_etcd() {
    let auth_server = AuthServer::etcd().await;
    let root = &auth_server.root;
    let user = auth_server.user("u", &[]).await;
    let nobody = auth_server.anonymous();
    lease(&user, 10).await;
    lease(root, 11).await;
    for id in [10, 11] {
        assert_eq!(user.keep_alive(id).await.unwrap(), 600);
        assert!(time_to_live(&user, id, true).await.unwrap().is_empty());
    }
    assert_eq!(user.leases().await.unwrap().len(), 2);

    // An anonymous client may not use leases at all.
    unidentified(nobody.keep_alive(10).await);
    unidentified(time_to_live(&nobody, 10, false).await);
    unidentified(nobody.leases().await);
    unidentified(nobody.revoke(10).await);
    let request = pb::LeaseGrantRequest { ttl: 600, id: 12 };
    unidentified(nobody.grant(request).await);

    // The user may revoke even the lease of root.
    user.revoke(10).await.unwrap();
    user.revoke(11).await.unwrap();
    assert!(root.leases().await.unwrap().is_empty());
    refused(
        user.revoke(10).await,
        Code::NotFound,
        "etcdserver: requested lease not found",
    );
    assert_eq!(user.keep_alive(10).await.unwrap(), 0);
}

#[tokio::test]
async fn revoking_and_keeping_alive_need_write_on_all_attached_keys() {
    let auth_server = AuthServer::join().await;
    let root = &auth_server.root;
    lease(root, 10).await;
    for key in ["a", "b", "c"] {
        root.put(put_leased(key, "1", 10)).await.unwrap();
    }
    let user = auth_server.user("u", &[]).await;
    let too_little: [&[holdfast_harness::Permission<'_>]; 4] = [
        &[],
        &[(Read, "a", "d")],
        &[(Write, "a", ""), (Write, "b", "")],
        &[(Readwrite, "a", "c"), (Read, "c", "")],
    ];
    for grants in too_little {
        root.role_set("u", grants).await;
        denied(user.revoke(10).await);
        denied(user.keep_alive(10).await);
    }
    assert_eq!(keys(&root.range(everything()).await.unwrap()).len(), 3);
    root.role_set(
        "u",
        &[(Write, "a", ""), (Write, "b", "c"), (Write, "c", "")],
    )
    .await;
    assert_eq!(user.keep_alive(10).await.unwrap(), 600);
    user.revoke(10).await.unwrap();
    assert!(root.range(everything()).await.unwrap().kvs.is_empty());
}

#[tokio::test]
async fn attaching_needs_write_on_all_keys_that_are_attached_already() {
    let auth_server = AuthServer::etcd().await;
    let root = &auth_server.root;
    lease(root, 10).await;
    let user = auth_server.user("u", &[(Write, "u", "v")]).await;
    user.put(put_leased("u1", "1", 10)).await.unwrap();
    user.put(put_leased("u2", "1", 10)).await.unwrap();
    root.put(put_leased("foreign", "1", 10)).await.unwrap();
    let before = root.revision().await;
    denied(user.put(put_leased("u3", "1", 10)).await);
    denied(user.put(put_leased("u1", "2", 10)).await);
    let within = always(vec![always(vec![put_leased("u3", "1", 10).op()]).op()]);
    denied(user.txn(within).await);
    assert_eq!(root.revision().await, before);
    // Detaching the key needs no permission on the lease's other keys. READ on the foreign key is
    // not enough to use the lease.
    user.put(put("u1", "3")).await.unwrap();
    root.role_grant("u", (Read, "foreign", "")).await.unwrap();
    denied(user.put(put_leased("u1", "4", 10)).await);
    root.role_grant("u", (Write, "foreign", "")).await.unwrap();
    user.put(put_leased("u1", "5", 10)).await.unwrap();
}

#[tokio::test]
async fn a_denied_put_does_not_reveal_whether_its_lease_exists() {
    let auth_server = AuthServer::join().await;
    let user = auth_server.user("u", &[(Write, "u", "")]).await;
    denied(user.put(put_leased("a", "1", 404)).await);
    refused(
        user.put(put_leased("u", "1", 404)).await,
        Code::NotFound,
        "etcdserver: requested lease not found",
    );
}

#[tokio::test]
async fn cve_2023_32082_time_to_live_does_not_tell_keys_without_read() {
    let auth_server = AuthServer::etcd().await;
    let root = &auth_server.root;
    lease(root, 10).await;
    for key in ["open", "secret"] {
        root.put(put_leased(key, "1", 10)).await.unwrap();
    }
    let user = auth_server.user("u", &[(Read, "open", "")]).await;
    denied(time_to_live(&user, 10, true).await);
    assert!(time_to_live(&user, 10, false).await.unwrap().is_empty());
    root.role_grant("u", (Write, "secret", "")).await.unwrap();
    denied(time_to_live(&user, 10, true).await);
    root.role_grant("u", (Read, "secret", "")).await.unwrap();
    assert_eq!(
        time_to_live(&user, 10, true).await.unwrap(),
        ["open", "secret"]
    );
    // Deleted keys are neither listed nor checked.
    root.delete(holdfast_harness::wire::del("secret"))
        .await
        .unwrap();
    root.role_revoke("u", "secret", "").await.unwrap();
    assert_eq!(time_to_live(&user, 10, true).await.unwrap(), ["open"]);
}

#[tokio::test]
async fn the_list_of_leases_needs_read_on_every_attached_key() {
    let auth_server = AuthServer::etcd().await;
    let root = &auth_server.root;
    for id in [10, 11, 12] {
        lease(root, id).await;
    }
    let user = auth_server.user("u", &[(Read, "a", "")]).await;
    assert_eq!(user.leases().await.unwrap().len(), 3);
    root.put(put_leased("a", "1", 10)).await.unwrap();
    assert_eq!(user.leases().await.unwrap().len(), 3);
    root.put(put_leased("b", "1", 11)).await.unwrap();
    denied(user.leases().await);
    root.role_grant("u", (Write, "b", "")).await.unwrap();
    denied(user.leases().await);
    root.role_grant("u", (Read, "b", "")).await.unwrap();
    assert_eq!(user.leases().await.unwrap().len(), 3);
}

#[tokio::test]
async fn a_lease_expires_regardless_of_its_creators_permissions() {
    let auth_server = AuthServer::join().await;
    let root = &auth_server.root;
    let user = auth_server.user("u", &[(Write, "u", "")]).await;
    // Long enough to write the keys of the lease.
    let request = pb::LeaseGrantRequest { ttl: 5, id: 10 };
    user.grant(request).await.unwrap();
    user.put(put_leased("u", "1", 10)).await.unwrap();
    root.put(put_leased("foreign", "1", 10)).await.unwrap();
    root.user_delete("u").await.unwrap();
    eventually(PATIENCE, "the lease ends", || async {
        let left = root.range(everything()).await.unwrap();
        left.kvs.is_empty().then_some(())
    })
    .await;
    assert!(root.leases().await.unwrap().is_empty());
}

#[tokio::test]
async fn a_stream_of_keep_alives_checks_each_lease_by_itself() {
    let auth_server = AuthServer::join().await;
    let root = &auth_server.root;
    let user = auth_server.user("u", &[(Write, "u", "")]).await;
    for (id, key) in [(10, "u"), (11, "foreign")] {
        lease(root, id).await;
        root.put(put_leased(key, "1", id)).await.unwrap();
    }
    let requests = iter([10, 10, 11].map(|id| pb::LeaseKeepAliveRequest { id }));
    let responses = user.lease.clone().lease_keep_alive(requests).await.unwrap();
    let mut responses = responses.into_inner();
    for _ in 0..2 {
        let response = soon("a keep-alive", responses.message()).await.unwrap();
        assert_eq!(response.unwrap().ttl, 600);
    }
    denied(soon("a refusal", responses.message()).await);
}

#[tokio::test]
async fn in_profile_strict_a_lease_belongs_to_its_creator() {
    holdfast_only!();
    let auth_server = AuthServer::join().await;
    let root = &auth_server.root;
    let owner = auth_server.user("owner", &[(Readwrite, "o", "p")]).await;
    let other = auth_server
        .user("other", &[(Readwrite, "o", "p"), (Readwrite, "x", "")])
        .await;
    lease(&owner, 10).await;
    // Without keys, only the owner can use the lease.
    denied(other.revoke(10).await);
    denied(other.keep_alive(10).await);
    denied(other.put(put_leased("x", "1", 10)).await);
    let within = always(vec![put_leased("x", "1", 10).op()]);
    denied(other.txn(within).await);
    assert!(other.leases().await.unwrap().is_empty());
    assert_eq!(owner.leases().await.unwrap(), [10]);
    assert_eq!(root.leases().await.unwrap(), [10]);
    assert_eq!(owner.keep_alive(10).await.unwrap(), 600);

    // With keys, everyone with write permission on all of them can use the lease.
    owner.put(put_leased("o1", "1", 10)).await.unwrap();
    assert_eq!(other.keep_alive(10).await.unwrap(), 600);
    assert!(other.leases().await.unwrap().is_empty());
    root.put(put_leased("z", "1", 10)).await.unwrap();
    denied(other.keep_alive(10).await);
    denied(other.revoke(10).await);
    assert!(other.leases().await.unwrap().is_empty());

    // The owner can still renew it, but not list foreign keys.
    assert_eq!(owner.keep_alive(10).await.unwrap(), 600);
    denied(time_to_live(&owner, 10, true).await);
    assert_eq!(owner.leases().await.unwrap(), [10]);
    owner.revoke(10).await.unwrap();
    assert!(root.range(everything()).await.unwrap().kvs.is_empty());
}

#[tokio::test]
async fn in_profile_strict_a_recreated_user_does_not_own_the_old_users_lease() {
    holdfast_only!();
    let auth_server = AuthServer::join().await;
    let root = &auth_server.root;
    let user = auth_server.user("u", &[]).await;
    lease(&user, 10).await;
    lease(root, 11).await;
    root.user_delete("u").await.unwrap();
    root.user_add("u", &holdfast_harness::password_of("u"))
        .await
        .unwrap();
    let user = auth_server.login("u").await;
    // The lease is refused to the new user until it has ended with the old one.
    assert!(user.revoke(10).await.is_err());
    assert!(!matches!(user.keep_alive(10).await, Ok(1..)));
    assert!(user.leases().await.unwrap().is_empty());
    let ended = async || (root.leases().await.unwrap() == [11]).then_some(());
    eventually(PATIENCE, "the lease ends with its owner", ended).await;
}

#[tokio::test]
async fn in_profile_strict_lease_ownership_survives_a_restart() {
    holdfast_only!();
    let mut auth_server = AuthServer::start().await;
    auth_server.add_user("u", &[]).await;
    auth_server.add_user("v", &[]).await;
    lease(&auth_server.login("u").await, 10).await;
    auth_server.server.kill();
    auth_server.server.restart();
    let raw = auth_server.server.raw().await;
    let password = holdfast_harness::password_of;
    let user = raw.login("u", &password("u")).await.unwrap();
    let other = raw.login("v", &password("v")).await.unwrap();
    denied(other.revoke(10).await);
    assert_eq!(user.keep_alive(10).await.unwrap(), 600);
    user.revoke(10).await.unwrap();
}

#[tokio::test]
async fn reading_a_leased_key_needs_no_permission_on_the_lease() {
    let auth_server = AuthServer::join().await;
    let root = &auth_server.root;
    lease(root, 10).await;
    root.put(put_leased("a", "1", 10)).await.unwrap();
    root.put(put_leased("b", "1", 10)).await.unwrap();
    let user = auth_server.user("u", &[(Readwrite, "a", "")]).await;
    let response = user.range(get("a")).await.unwrap();
    assert_eq!(response.kvs[0].lease, 10);
    // Deleting a key needs only the permission on the key.
    user.delete(holdfast_harness::wire::del("a")).await.unwrap();
}
