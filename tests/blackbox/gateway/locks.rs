//! The Lock service over gRPC.
//!
//! A call creates the key `<name>/<lease in hex>`, and waits until no older key with that prefix
//! exists.

use holdfast_harness::{
    PATIENCE, Raw, Running, Server, SharedServer,
    cluster::{Cluster, ClusterOptions},
    eventually, is_reference, refused, require_program, soon,
    wire::{b, del, get, keys, put, range, revision, values},
};
use holdfast_proto::{
    etcdserverpb as pb,
    v3lockpb::{LockRequest, LockResponse, UnlockRequest, lock_client::LockClient},
};
use rustix::process::{Pid, Signal, kill_process};
use std::{fmt::Debug, process::Command, time::Duration};
use tokio::task::JoinHandle;
use tonic::{Code, Status};

pub(crate) const NO_LEASE: &str = "etcdserver: requested lease not found";

/// Grants leases that outlast the test.
pub(crate) async fn grant(raw: &Raw, ids: impl IntoIterator<Item = i64>) {
    for id in ids {
        let request = pb::LeaseGrantRequest { ttl: 600, id };
        raw.grant(request).await.unwrap();
    }
}

pub(crate) async fn lock(raw: &Raw, name: &str, lease: i64) -> Result<LockResponse, Status> {
    let mut client = LockClient::new(raw.carrier.clone());
    let name = b(name);
    let response = soon("a lock", client.lock(LockRequest { name, lease })).await;
    Ok(response?.into_inner())
}

/// Returns the revision in the response.
pub(crate) async fn unlock(raw: &Raw, key: &str) -> Result<i64, Status> {
    let mut client = LockClient::new(raw.carrier.clone());
    let response = soon("an unlock", client.unlock(UnlockRequest { key: b(key) })).await;
    Ok(revision(&response?.into_inner().header))
}

/// Waits until a key exists, or until it does not.
pub(crate) async fn until_exists(raw: &Raw, key: &str, exists: bool) {
    eventually(PATIENCE, &format!("{key} exists: {exists}"), async || {
        let found = raw.range(get(key)).await.unwrap().count == 1;
        (found == exists).then_some(())
    })
    .await;
}

/// A call that waits for its turn. Dropping it cancels the call.
pub(crate) struct Waiter<T>(JoinHandle<Result<T, Status>>);

impl<T: Debug + Send + 'static> Waiter<T> {
    /// Starts the call and waits until it has created its key.
    pub(crate) async fn start(
        raw: &Raw,
        key: &str,
        call: impl Future<Output = Result<T, Status>> + Send + 'static,
    ) -> Self {
        let waiter = Self(tokio::spawn(call));
        until_exists(raw, key, true).await;
        waiter
    }

    /// Checks that there is no response for a moment.
    pub(crate) async fn assert_waiting(&mut self) {
        let response = tokio::time::timeout(Duration::from_millis(100), &mut self.0).await;
        assert!(response.is_err(), "answered before its turn: {response:?}");
    }

    pub(crate) async fn response(mut self) -> Result<T, Status> {
        (&mut self.0).await.unwrap()
    }
}

impl<T> Drop for Waiter<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Joins the queue of a lock.
pub(crate) async fn queue(raw: &Raw, name: &'static str, lease: i64) -> Waiter<LockResponse> {
    let client = raw.clone();
    let call = async move { lock(&client, name, lease).await };
    Waiter::start(raw, &format!("{name}/{lease:x}"), call).await
}

/// Starts `etcdctl` for a server.
pub(crate) fn etcdctl(server: &Server, arguments: &[&str]) -> Running {
    let mut command = Command::new(require_program("etcdctl"));
    command.env_clear().env("ETCDCTL_API", "3");
    command.arg(format!("--endpoints={}", server.endpoint()));
    Running::start(command.args(arguments))
}

/// Makes `etcdctl` release what it holds.
pub(crate) fn interrupt(program: &Running) {
    kill_process(Pid::from_child(&program.process), Signal::INT).unwrap();
}

/// Waits until this many keys are queued under a name.
pub(crate) async fn until_queued(raw: &Raw, name: &str, count: i64) {
    let all = range(&format!("{name}/"), &format!("{name}0"));
    eventually(PATIENCE, &format!("{count} keys of {name}"), async || {
        (raw.range(all.clone()).await.unwrap().count == count).then_some(())
    })
    .await;
}

#[tokio::test]
async fn the_key_of_a_lock_is_its_name_and_its_lease() {
    let server = SharedServer::join().await;
    let raw = server.raw().await;
    for (name, lease, key) in [
        ("m", 1234, "m/4d2"),
        ("n/", i64::MAX, "n//7fffffffffffffff"),
        ("o", -255, "o/-ff"),
        ("", 10, "/a"),
    ] {
        grant(&raw, [lease]).await;
        let held = lock(&raw, name, lease).await.unwrap();
        assert_eq!(held.key, key);
        let found = raw.range(get(key)).await.unwrap().kvs.remove(0);
        assert_eq!((found.lease, &*found.value), (lease, &b""[..]));
        assert_eq!(found.create_revision, revision(&held.header));
        // The same lease gets the lock again, with the same key.
        assert_eq!(lock(&raw, name, lease).await.unwrap().key, key);
        let again = raw.range(get(key)).await.unwrap().kvs.remove(0);
        assert_eq!(again.create_revision, found.create_revision);
    }
}

#[tokio::test]
async fn without_a_lease_the_server_grants_one_and_an_unknown_one_is_an_error() {
    let server = SharedServer::join().await;
    let raw = server.raw().await;
    refused(lock(&raw, "m", 404).await, Code::Unknown, NO_LEASE);
    assert_eq!(raw.revision().await, 1);
    let held = lock(&raw, "m", 0).await.unwrap();
    let id = raw.leases().await.unwrap()[0];
    assert_eq!(held.key, format!("m/{id:x}"));
    let request = pb::LeaseTimeToLiveRequest { id, keys: true };
    let lease = raw.time_to_live(request).await.unwrap();
    assert_eq!((lease.granted_ttl, lease.keys), (60, vec![held.key]));
}

#[tokio::test]
async fn unlock_deletes_any_key_and_a_missing_one_is_no_error() {
    let server = SharedServer::join().await;
    let raw = server.raw().await;
    raw.put(put("plain", "1")).await.unwrap();
    assert_eq!(unlock(&raw, "plain").await.unwrap(), 3);
    assert_eq!(unlock(&raw, "plain").await.unwrap(), 3);
    let no_key = "etcdserver: key is not provided";
    refused(unlock(&raw, "").await, Code::Unknown, no_key);
}

#[tokio::test]
async fn waiters_get_the_lock_in_the_order_of_their_arrival() {
    let server = SharedServer::join().await;
    let raw = server.raw().await;
    grant(&raw, [9, 3, 7, 1]).await;
    lock(&raw, "m", 9).await.unwrap();
    let mut second = queue(&raw, "m", 3).await;
    let mut third = queue(&raw, "m", 7).await;
    let mut fourth = queue(&raw, "m", 1).await;
    // A new value does not move the holder to the end, and a compaction changes nothing.
    let rewrite = holdfast_harness::wire::put_leased("m/9", "x", 9);
    let rewritten = revision(&raw.put(rewrite).await.unwrap().header);
    // In etcd, a compaction can end a call that has just begun to wait.
    if !is_reference() {
        raw.compact(rewritten).await.unwrap();
    }
    second.assert_waiting().await;

    // The lock passes on after an unlock, a revoked lease, and a deleted key.
    let released = unlock(&raw, "m/9").await.unwrap();
    let held = second.response().await.unwrap();
    assert_eq!((revision(&held.header), held.key), (released, b("m/3")));
    third.assert_waiting().await;
    raw.revoke(3).await.unwrap();
    third.response().await.unwrap();
    fourth.assert_waiting().await;
    raw.delete(del("m/7")).await.unwrap();
    fourth.response().await.unwrap();
}

#[tokio::test]
async fn every_older_key_below_the_name_blocks_and_no_other() {
    let server = SharedServer::join().await;
    let raw = server.raw().await;
    grant(&raw, [1, 2]).await;
    // Only `m/x` and `m/sub/1` are both below `m/` and older than the waiter's key.
    for key in ["m", "m.", "m0", "mm/1", "m/x"] {
        raw.put(put(key, "")).await.unwrap();
    }
    lock(&raw, "m/sub", 1).await.unwrap();
    let mut waiter = queue(&raw, "m", 2).await;
    raw.put(put("m/0 is younger", "")).await.unwrap();
    unlock(&raw, "m/sub/1").await.unwrap();
    waiter.assert_waiting().await;
    raw.delete(del("m/x")).await.unwrap();
    waiter.response().await.unwrap();
}

#[tokio::test]
async fn the_lock_passes_on_when_the_holders_lease_expires() {
    let server = SharedServer::join().await;
    let raw = server.raw().await;
    grant(&raw, [2]).await;
    let short = pb::LeaseGrantRequest { ttl: 5, id: 1 };
    raw.grant(short).await.unwrap();
    lock(&raw, "m", 1).await.unwrap();
    lock(&raw, "m", 2).await.unwrap();
    assert_eq!(keys(&raw.range(range("m/", "m0")).await.unwrap()), ["m/2"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcdctl"]
async fn the_service_and_etcdctl_lock_share_one_queue() {
    let server = Server::start();
    let raw = server.raw().await;
    grant(&raw, [1, 2]).await;
    lock(&raw, "m", 1).await.unwrap();
    let program = etcdctl(&server, &["lock", "m"]);
    until_queued(&raw, "m", 2).await;
    let mut last = queue(&raw, "m", 2).await;
    assert!(program.output.is_empty());
    unlock(&raw, "m/1").await.unwrap();
    program.wait_for_line("m/");
    last.assert_waiting().await;
    interrupt(&program);
    last.response().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_of_three_members_exclude_each_other() {
    const CLIENTS: i64 = 6;
    const ROUNDS: i64 = 15;
    let cluster = Cluster::start(3, ClusterOptions::new().steady());
    cluster.wait_healthy().await;
    grant(&cluster.raw(0), 1..=CLIENTS).await;
    cluster.raw(0).put(put("counter", "0")).await.unwrap();
    // Without mutual exclusion, these reads and writes would lose increments.
    let count = async |lease: i64| {
        let raw = cluster.raw(lease as usize % 3);
        for _ in 0..ROUNDS {
            lock(&raw, "m", lease).await.unwrap();
            let old = values(&raw.range(get("counter")).await.unwrap()).remove(0);
            let new = old.parse::<i64>().unwrap() + 1;
            raw.put(put("counter", &new.to_string())).await.unwrap();
            unlock(&raw, &format!("m/{lease}")).await.unwrap();
        }
    };
    futures::future::join_all((1..=CLIENTS).map(count)).await;
    let counter = cluster.raw(0).range(get("counter")).await.unwrap();
    assert_eq!(values(&counter), [(CLIENTS * ROUNDS).to_string()]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiter_keeps_its_place_when_the_leader_fails() {
    let mut cluster = Cluster::start(3, ClusterOptions::new().steady());
    let leader = cluster.leader().await;
    let [one, other] = [1, 2].map(|step| cluster.raw((leader + step) % 3));
    grant(&one, 1..=3).await;
    lock(&cluster.raw(leader), "m", 1).await.unwrap();
    let mut second = queue(&one, "m", 2).await;
    let mut third = queue(&other, "m", 3).await;
    second.assert_waiting().await;
    cluster.kill(leader);
    cluster.wait_healthy().await;
    second.assert_waiting().await;
    unlock(&other, "m/1").await.unwrap();
    second.response().await.unwrap();
    third.assert_waiting().await;
    one.revoke(2).await.unwrap();
    third.response().await.unwrap();
}
