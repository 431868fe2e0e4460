//! Errors without a leader, and alarms in a cluster.

use holdfast_harness::{
    PATIENCE, Raw, RawWatch, SmallDisk,
    cluster::{Cluster, ClusterOptions},
    eventually, holdfast_only, refused, watch_key, watch_prefix,
    wire::{IntoOp, always, del, get, put, values},
    within,
};
use holdfast_proto::etcdserverpb as pb;
use holdfast_proto::health::{
    HealthCheckRequest, health_check_response::ServingStatus, health_client::HealthClient,
};
use std::time::Duration;
use tonic::{Code, Status};

fn start_three() -> Cluster {
    Cluster::start(3, ClusterOptions::new())
}

/// Kills all members but the leader. Returns its index and a client.
async fn kill_followers(cluster: &mut Cluster) -> (usize, Raw) {
    let last = cluster.leader().await;
    let raw = cluster.raw(last);
    for other in (0..3).filter(|index| *index != last) {
        cluster.kill(other);
    }
    (last, raw)
}

async fn no_leader(raw: &Raw) -> pb::StatusResponse {
    eventually(PATIENCE, "the member knows no leader", async || {
        let status = raw.status().await.unwrap();
        (status.leader == 0).then_some(status)
    })
    .await
}

/// Asserts one of the errors for a timeout or a missing leader.
#[track_caller]
fn assert_timed_out<T: std::fmt::Debug>(response: Result<T, Status>) {
    let status = response.expect_err("there is no quorum");
    let texts = [
        "etcdserver: request timed out",
        "etcdserver: request timed out, possibly due to previous leader failure",
        "etcdserver: request timed out, possibly due to connection lost",
        "etcdserver: leader changed",
        "etcdserver: no leader",
    ];
    let known = match status.code() {
        Code::Unavailable => texts.contains(&status.message()),
        // etcd returns this if there was no leader when the proposal arrived.
        Code::DeadlineExceeded => status.message() == "context deadline exceeded",
        _ => false,
    };
    assert!(known, "{status:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for the request timeout"]
async fn serializable_reads_continue_without_a_quorum() {
    let mut cluster = start_three();
    cluster
        .raw(cluster.leader().await)
        .put(put("k", "v"))
        .await
        .unwrap();
    let (last, raw) = kill_followers(&mut cluster).await;
    let write = within(PATIENCE, "a refused write", raw.put(put("k", "lost")));
    let read = within(PATIENCE, "a refused read", raw.range(get("k")));
    let (write, read) = tokio::join!(write, read);
    assert_timed_out(write);
    assert_timed_out(read);
    // The member drains its connections, and tonic may cancel the first request after that.
    let status = no_leader(&cluster.raw(last)).await;
    assert!(
        status.errors.contains(&"etcdserver: no leader".to_owned()),
        "{status:?}"
    );
    let local = pb::RangeRequest {
        serializable: true,
        ..get("k")
    };
    assert_eq!(
        values(&cluster.raw(last).range(local).await.unwrap()),
        ["v"]
    );
    let hash = within(PATIENCE, "a hash", cluster.raw(last).hash_kv(0))
        .await
        .unwrap();
    assert_eq!(hash.hash_revision, 2);
    let raw = cluster.raw(last);
    let calls = (
        within(
            PATIENCE,
            "a refused grant",
            raw.grant(pb::LeaseGrantRequest { ttl: 60, id: 5 }),
        ),
        within(PATIENCE, "a refused compaction", raw.compact(2)),
        within(PATIENCE, "a refused delete", raw.delete(del("k"))),
        within(
            PATIENCE,
            "a refused txn",
            raw.txn(always(vec![put("k", "lost").op()])),
        ),
        within(
            PATIENCE,
            "a refused user",
            raw.user_add("u", "a long password"),
        ),
        within(PATIENCE, "a refused member list", raw.member_list()),
    );
    let (grant, compact, delete, txn, user, members) =
        tokio::join!(calls.0, calls.1, calls.2, calls.3, calls.4, calls.5);
    assert_timed_out(grant);
    assert_timed_out(compact);
    assert_timed_out(delete);
    assert_timed_out(txn);
    assert_timed_out(user);
    assert_timed_out(members);
    let others: Vec<_> = (0..3).filter(|index| *index != last).collect();
    cluster.restart_all(&others);
    cluster.wait_healthy().await;
    raw.put(put("k", "after")).await.unwrap();
    for index in 0..3 {
        let found = cluster.raw(index).range(get("k")).await.unwrap();
        assert_eq!(values(&found), ["after"]);
    }
    cluster.same_hash().await;
}

/// Clients must use the other members, which still have a quorum.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn a_member_with_a_full_log_disk_sends_clients_to_other_members() {
    // etcd exits in this case.
    holdfast_only!();
    let disk = SmallDisk::mount("400m");
    let cluster = Cluster::start(3, ClusterOptions::new().data(2, disk.data()));
    if cluster.leader().await == 2 {
        cluster.lead(0).await;
    }
    let (full, other) = (cluster.admin(2), cluster.admin(0));
    let mut health = HealthClient::new(full.channel.clone());
    let mut watched = health
        .watch(HealthCheckRequest::default())
        .await
        .unwrap()
        .into_inner();
    let first = watched.message().await.unwrap().unwrap();
    assert_eq!(first.status(), ServingStatus::Serving);
    disk.fill();
    let value = "v".repeat(500_000);
    let no_room = "etcdserver: no space left on the log's disk";
    // The first time that the log is full, it may get a reused segment before health is checked.
    let write = async {
        loop {
            other.put(put("k", &value)).await.unwrap();
        }
    };
    let next = tokio::select! {
        next = within(Duration::from_secs(180), "health tells", watched.message()) => next,
        () = write => unreachable!(),
    };
    assert_eq!(next.unwrap().unwrap().status(), ServingStatus::NotServing);
    let errors = full.status().await.unwrap().errors;
    assert!(errors.iter().any(|error| error == no_room), "{errors:?}");
    refused(full.range(get("k")).await, Code::Unavailable, no_room);
    refused(full.put(put("k", "v")).await, Code::Unavailable, no_room);
    other.put(put("k", "after")).await.unwrap();
    assert_eq!(values(&other.range(get("k")).await.unwrap()), ["after"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for election timeouts"]
async fn health_pages_report_a_lost_quorum() {
    let mut cluster = start_three();
    let (last, raw) = kill_followers(&mut cluster).await;
    no_leader(&raw).await;
    let page = cluster.page(last, "/health").await.unwrap();
    assert_eq!(page.status, 503, "{}", page.text);
    assert!(page.text.contains(r#""health":"false""#), "{}", page.text);
    let local = cluster
        .page(last, "/health?serializable=true")
        .await
        .unwrap();
    assert_eq!(local.status, 200, "{}", local.text);
    assert_eq!(cluster.page(last, "/livez").await.unwrap().status, 200);
    assert_eq!(cluster.page(last, "/readyz").await.unwrap().status, 503);
}

/// A client that has lost the leader connects to another member at once. The error `no leader`
/// would end its watch.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn streams_that_need_a_leader_wait_for_the_next_one() {
    let mut cluster = Cluster::start(3, ClusterOptions::new().steady());
    let leader = cluster.leader().await;
    let followers: Vec<Raw> = (0..3)
        .filter(|index| *index != leader)
        .map(|index| cluster.raw(index).with_metadata(&[("hasleader", "true")]))
        .collect();
    let old = cluster.id(leader).await;
    cluster.kill(leader);
    let mut watches = Vec::new();
    within(PATIENCE, "the next leader", async {
        let mut now = old;
        while now == old || now == 0 {
            for raw in &followers {
                let watch = RawWatch::open(raw);
                watch.request(watch_prefix("k")).await;
                watches.push(watch);
            }
            now = followers[0].status().await.unwrap().leader;
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    })
    .await;
    for watch in &mut watches {
        assert!(watch.next().await.created);
    }
    followers[0].put(put("k", "v")).await.unwrap();
    for watch in &mut watches {
        assert_eq!(watch.events(1).await.len(), 1);
    }
}

/// Watches, keep-alives and reads can request an error if there is no leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for election timeouts"]
async fn streams_that_need_a_leader_end_without_one() {
    // Only this profile keeps the streams that need no leader.
    let mut cluster = Cluster::start(3, ClusterOptions::etcd().tls());
    let last = cluster.leader().await;
    let raw = cluster.raw(last);
    let needs = raw.with_metadata(&[("hasleader", "true")]);
    let (mut watch, _) = RawWatch::on(&needs, watch_prefix("k")).await;
    let (mut patient, _) = RawWatch::on(&raw, watch_prefix("k")).await;
    raw.put(put("k", "v")).await.unwrap();
    assert_eq!(watch.events(1).await.len(), 1);
    for other in (0..3).filter(|index| *index != last) {
        cluster.kill(other);
    }
    let ended = within(PATIENCE, "the watch ends", watch.message()).await;
    refused(ended, Code::Unavailable, "etcdserver: no leader");
    no_leader(&raw).await;
    let mut again = RawWatch::open(&needs);
    again.request(watch_key("k")).await;
    refused(
        again.message().await,
        Code::Unavailable,
        "etcdserver: no leader",
    );
    refused(
        needs.put(put("k", "v")).await,
        Code::Unavailable,
        "etcdserver: no leader",
    );
    let others: Vec<_> = (0..3).filter(|index| *index != last).collect();
    cluster.restart_all(&others);
    cluster.wait_healthy().await;
    // A watch without that option has waited.
    assert_eq!(patient.events(1).await.len(), 1);
    raw.put(put("k", "after")).await.unwrap();
    assert_eq!(patient.events(1).await.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_alarm_of_one_member_stops_writes_on_all() {
    let cluster = Cluster::start(3, ClusterOptions::new().steady());
    let members: Vec<_> = (0..3).map(|index| cluster.raw(index)).collect();
    let of = cluster.id(1).await;
    let change = |action: pb::alarm_request::AlarmAction| pb::AlarmRequest {
        action: action.into(),
        member_id: of,
        alarm: pb::AlarmType::Nospace.into(),
    };
    members[0]
        .alarm(change(pb::alarm_request::AlarmAction::Activate))
        .await
        .unwrap();
    for member in &members {
        // A linearizable read ensures that this member has applied the alarm.
        member.range(get("k")).await.unwrap();
        let text = "etcdserver: mvcc: database space exceeded";
        refused(
            member.put(put("k", "v")).await,
            Code::ResourceExhausted,
            text,
        );
        member.delete(del("k")).await.unwrap();
        let alarms = member
            .alarm(pb::AlarmRequest::default())
            .await
            .unwrap()
            .alarms;
        let found: Vec<_> = alarms
            .iter()
            .map(|alarm| (alarm.member_id, alarm.alarm))
            .collect();
        assert_eq!(found, [(of, pb::AlarmType::Nospace.into())]);
    }
    members[2]
        .alarm(change(pb::alarm_request::AlarmAction::Deactivate))
        .await
        .unwrap();
    for member in &members {
        member.range(get("k")).await.unwrap();
        member.put(put("k", "v")).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn one_member_that_is_full_stops_writes_on_all() {
    let mut cluster = Cluster::start(3, ClusterOptions::new().steady());
    let full = cluster.follower().await;
    cluster.kill(full);
    // Only this member gets the quota, because the flag applies to later starts.
    cluster.add_flag("--quota-backend-bytes=3000000");
    cluster.restart(full);
    cluster.wait_healthy().await;
    let raw = cluster.raw(full);
    let value = "v".repeat(100_000);
    let mut refusal = None;
    for index in 0..60 {
        if let Err(status) = raw.put(put(&format!("k/{index}"), &value)).await {
            refusal = Some(status);
            break;
        }
    }
    let text = "etcdserver: mvcc: database space exceeded";
    refused::<()>(Err(refusal.unwrap()), Code::ResourceExhausted, text);
    for index in 0..3 {
        let member = cluster.raw(index);
        let refusing = async || member.put(put("k", "v")).await.err();
        let status = eventually(PATIENCE, "all refuse", refusing).await;
        refused::<()>(Err(status), Code::ResourceExhausted, text);
    }
    let alarms = raw.alarm(pb::AlarmRequest::default()).await.unwrap().alarms;
    assert_eq!(alarms.len(), 1);
    assert_eq!(alarms[0].member_id, cluster.id(full).await);
}

/// After resuming, the member finds both the request and its cancellation.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for election timeouts"]
async fn a_resumed_member_does_not_execute_requests_canceled_during_its_pause() {
    let mut cluster = start_three();
    let away = cluster.follower().await;
    let other = (0..3).find(|index| *index != away).unwrap();
    let (away_raw, other_raw) = (cluster.raw(away), cluster.raw(other));
    for round in ["1", "2", "3"] {
        away_raw.put(put("k", "old")).await.unwrap();
        cluster.pause(away);
        let response = tokio::time::timeout(
            Duration::from_millis(1_300),
            away_raw.put(put("k", "given up")),
        );
        response.await.unwrap_err();
        other_raw.put(put("k", round)).await.unwrap();
        cluster.resume(away);
        away_raw.put(put("after", "v")).await.unwrap();
        let found = away_raw.range(get("k")).await.unwrap();
        assert_eq!(found.kvs[0].value, round);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for election timeouts"]
async fn a_canceled_write_does_not_overwrite_newer_writes() {
    let cluster = Cluster::start(3, ClusterOptions::new().links());
    // Cancel writes both while the member still knows its leader and after it has noticed the loss.
    check_canceled_writes(cluster, &["given up", "given up, too"]).await;
}

/// The interruption lasts longer than the leader trusts its measurement of the member's clock.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for election timeouts"]
async fn a_canceled_write_does_not_overwrite_newer_writes_after_a_long_partition() {
    holdfast_only!();
    let patient = ClusterOptions::new().flag("--raft-read-timeout=20s");
    let cluster = Cluster::start(3, patient.links());
    check_canceled_writes(cluster, &["1", "2", "3", "4"]).await;
}

/// Isolates a follower, and sends it a put for each of `values`, which the client cancels after two
/// seconds. None may be applied when the partition ends.
async fn check_canceled_writes(cluster: Cluster, values: &[&str]) {
    cluster.wait_healthy().await;
    let away = cluster.follower().await;
    let other = (0..3).find(|index| *index != away).unwrap();
    let (away_raw, other_raw) = (cluster.raw(away), cluster.raw(other));
    away_raw.put(put("k", "old")).await.unwrap();
    cluster.network().isolate(away);
    for value in values {
        // The member drains its connections, and tonic may cancel the first request after that.
        let writer = cluster.raw(away);
        let response = tokio::time::timeout(Duration::from_secs(2), writer.put(put("k", value)));
        response.await.unwrap_err();
    }
    other_raw.put(put("k", "new")).await.unwrap();
    cluster.network().heal();
    let settled = async || away_raw.put(put("after", "v")).await.ok();
    eventually(Duration::from_secs(30), "the member is back", settled).await;
    let found = away_raw.range(get("k")).await.unwrap();
    assert_eq!(found.kvs[0].value, "new");
    assert_eq!(found.kvs[0].version, 2);
}
