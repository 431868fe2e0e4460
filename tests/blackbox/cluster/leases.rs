//! Leases in a cluster of three: every RPC works on each member, and a leader change ends no lease
//! early.

use holdfast_harness::{
    PATIENCE, Raw, RawWatch,
    cluster::{Cluster, ClusterOptions, Link, Stop},
    event_text, eventually, holdfast_only, refused, watch_prefix,
    wire::{get, keys, put_leased, revision},
    within,
};
use holdfast_proto::etcdserverpb as pb;
use std::time::{Duration, Instant};
use tonic::Code;

/// TTL of leases that clients renew, in seconds. Long enough for a few requests and an election on
/// a busy machine.
const RENEWED_TTL: i64 = 6;
const NOT_FOUND: &str = "etcdserver: requested lease not found";

fn start_three(options: ClusterOptions) -> (Cluster, Vec<Raw>) {
    let cluster = Cluster::start(3, options);
    let members = (0..3).map(|index| cluster.raw(index)).collect();
    (cluster, members)
}

fn grant(ttl: i64, id: i64) -> pb::LeaseGrantRequest {
    pb::LeaseGrantRequest { ttl, id }
}

async fn ttl(member: &Raw, id: i64) -> pb::LeaseTimeToLiveResponse {
    let request = pb::LeaseTimeToLiveRequest { id, keys: true };
    member.time_to_live(request).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_lease_call_works_on_each_member() {
    let (_cluster, members) = start_three(ClusterOptions::new().steady());
    for (index, member) in members.iter().enumerate() {
        let id = 100 + i64::try_from(index).unwrap();
        assert_eq!(member.grant(grant(600, id)).await.unwrap().ttl, 600);
        let taken = "etcdserver: lease already exists";
        for other in &members {
            refused(
                other.grant(grant(600, id)).await,
                Code::FailedPrecondition,
                taken,
            );
        }
        let key = format!("l/{index}");
        members[(index + 1) % 3]
            .put(put_leased(&key, "v", id))
            .await
            .unwrap();
        for other in &members {
            // Lease lists and TTLs show the applied state of the member. The linearizable read
            // waits for that.
            other.range(get("l")).await.unwrap();
            let renewed = Instant::now();
            assert_eq!(other.keep_alive(id).await.unwrap(), 600);
            let found = ttl(other, id).await;
            assert_eq!(
                (found.granted_ttl, &found.keys),
                (600, &vec![key.clone().into()])
            );
            let min_ttl = 599 - i64::try_from(renewed.elapsed().as_secs()).unwrap();
            assert!((min_ttl..=600).contains(&found.ttl), "{found:?}");
            assert!(other.leases().await.unwrap().contains(&id));
        }
        members[(index + 2) % 3].revoke(id).await.unwrap();
        for other in &members {
            assert_eq!(keys(&other.range(get(&key)).await.unwrap()), [""; 0]);
            assert_eq!(other.keep_alive(id).await.unwrap(), 0);
            assert_eq!(ttl(other, id).await.ttl, -1);
            refused(other.revoke(id).await, Code::NotFound, NOT_FOUND);
            refused(
                other.put(put_leased(&key, "v", id)).await,
                Code::NotFound,
                NOT_FOUND,
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_ends_once_and_on_all_members() {
    // The shortest TTL is one and a half election timeouts.
    let (_cluster, members) = start_three(ClusterOptions::new().flag("--election-timeout=5000"));
    let mut watches = Vec::new();
    for member in &members {
        watches.push(RawWatch::on(member, watch_prefix("l/")).await.0);
    }
    let granted = Instant::now();
    members[0].grant(grant(8, 7)).await.unwrap();
    let at = revision(
        &members[1]
            .put(put_leased("l/a", "v", 7))
            .await
            .unwrap()
            .header,
    );
    for watch in &mut watches {
        let events: Vec<_> = watch.events(2).await.iter().map(event_text).collect();
        assert_eq!(events, [format!("+l/a=v@{at}"), format!("-l/a@{}", at + 1)]);
        assert!(granted.elapsed() >= Duration::from_millis(7_950));
    }
    for member in &members {
        let gone = async || member.leases().await.unwrap().is_empty().then_some(());
        eventually(PATIENCE, "the lease is gone", gone).await;
    }
}

/// Stops the leader while clients renew leases through the other members.
async fn check_leases_survive(stop: Stop) {
    let (mut cluster, members) = start_three(ClusterOptions::new());
    let leader = cluster.leader().await;
    let others: Vec<_> = (0..3).filter(|index| *index != leader).collect();
    // One lease that is renewed and one that is not.
    members[leader].grant(grant(RENEWED_TTL, 1)).await.unwrap();
    members[leader]
        .put(put_leased("l/kept", "v", 1))
        .await
        .unwrap();
    let left = Instant::now();
    members[leader].grant(grant(7, 2)).await.unwrap();
    members[leader]
        .put(put_leased("l/left", "v", 2))
        .await
        .unwrap();
    // A linearizable read ensures that the watch starts after the puts.
    members[others[0]].range(get("l")).await.unwrap();
    let (mut watch, _) = RawWatch::on(&members[others[0]], watch_prefix("l/")).await;
    let keeper = {
        let clients: Vec<_> = others.iter().map(|index| members[*index].clone()).collect();
        tokio::spawn(async move {
            let mut completed = 0;
            for round in 0..100_usize {
                let call = clients[round % 2].keep_alive(1);
                if let Ok(Ok(ttl)) = tokio::time::timeout(Duration::from_millis(500), call).await {
                    assert_eq!(ttl, RENEWED_TTL, "the lease ended although it was kept");
                    completed += 1;
                }
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            completed
        })
    };
    match stop {
        Stop::Kill => cluster.kill(leader),
        Stop::Terminate => {
            tokio::task::block_in_place(|| cluster.terminate(leader));
        }
    }
    let event = within(Duration::from_secs(30), "a lease ends", watch.events(1)).await;
    assert!(event_text(&event[0]).starts_with("-l/left@"), "{event:?}");
    assert!(
        left.elapsed() >= Duration::from_millis(6_950),
        "{:?}",
        left.elapsed()
    );
    assert!(keeper.await.unwrap() > 20);
    let event = within(Duration::from_secs(30), "the other ends", watch.events(1)).await;
    assert!(event_text(&event[0]).starts_with("-l/kept@"), "{event:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for leases to expire"]
async fn renewed_leases_survive_a_kill_of_the_leader() {
    check_leases_survive(Stop::Kill).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for leases to expire"]
async fn renewed_leases_survive_a_shutdown_of_the_leader() {
    check_leases_survive(Stop::Terminate).await;
}

/// A suspended leader must not revoke leases that were renewed at its successor.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for leases to expire"]
async fn a_resumed_leader_does_not_revoke_leases_renewed_at_its_successor() {
    let (mut cluster, members) = start_three(ClusterOptions::new());
    let leader = cluster.leader().await;
    members[leader].grant(grant(RENEWED_TTL, 1)).await.unwrap();
    members[leader]
        .put(put_leased("l/kept", "v", 1))
        .await
        .unwrap();
    cluster.pause(leader);
    let other = cluster.leader().await;
    let keep = async |rounds: u32| {
        for _ in 0..rounds {
            assert_eq!(members[other].keep_alive(1).await.unwrap(), RENEWED_TTL);
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    keep(80).await;
    cluster.resume(leader);
    keep(20).await;
    cluster.wait_healthy().await;
    for member in &members {
        assert_eq!(
            keys(&member.range(get("l/kept")).await.unwrap()),
            ["l/kept"]
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for election timeouts"]
async fn a_keep_alive_moves_from_a_hung_leader_to_its_successor() {
    // etcd keeps asking the old leader until the request times out.
    holdfast_only!();
    let (mut cluster, members) = start_three(ClusterOptions::new());
    let leader = cluster.leader().await;
    let old = cluster.id(leader).await;
    let asked = members[(leader + 1) % 3].clone();
    asked.grant(grant(600, 1)).await.unwrap();
    cluster.pause(leader);
    let kept = tokio::spawn({
        let asked = asked.clone();
        async move { asked.keep_alive(1).await }
    });
    eventually(PATIENCE, "another leader", async || {
        let now = asked.status().await.unwrap().leader;
        (now != 0 && now != old).then_some(())
    })
    .await;
    // A keep-alive that waited for the old leader would fail with the request timeout.
    let kept = within(PATIENCE, "the keep-alive", kept).await;
    assert_eq!(kept.unwrap().unwrap(), 600);
    cluster.resume(leader);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leases_survive_a_restart_of_all_members() {
    let (mut cluster, members) = start_three(ClusterOptions::new().steady());
    members[1].grant(grant(600, 9)).await.unwrap();
    members[2].put(put_leased("l/a", "v", 9)).await.unwrap();
    for index in 0..3 {
        cluster.kill(index);
    }
    cluster.restart_all(&[0, 1, 2]);
    cluster.wait_healthy().await;
    for index in 0..3 {
        let member = cluster.raw(index);
        let found = eventually(PATIENCE, "a time to live", async || {
            let request = pb::LeaseTimeToLiveRequest { id: 9, keys: true };
            member.time_to_live(request).await.ok()
        });
        let found = found.await;
        assert_eq!(found.granted_ttl, 600);
        assert!(found.ttl > 500, "{found:?}");
        assert_eq!(found.keys, ["l/a"]);
        assert_eq!(member.keep_alive(9).await.unwrap(), 600);
    }
}

/// A client renews all its leases on one stream, each after a third of its TTL.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn one_stream_renews_thousands_of_leases_in_time() {
    const LEASES: i64 = 3_000;
    let (cluster, members) = start_three(ClusterOptions::new().steady().links());
    let follower = &members[cluster.follower().await];
    let mut grants = tokio::task::JoinSet::new();
    for id in 1..=LEASES {
        let member = follower.clone();
        grants.spawn(async move { member.grant(grant(600, id)).await.unwrap() });
    }
    grants.join_all().await;
    let requests = tokio_stream::iter((1..=LEASES).map(|id| pb::LeaseKeepAliveRequest { id }));
    // With one round trip to the leader for each lease, the renewals would take minutes.
    let distant = Link {
        delay: Duration::from_millis(20),
        ..Link::default()
    };
    cluster
        .network()
        .set_all_links(cluster.leader().await, distant);
    let mut lease = follower.lease.clone();
    let mut responses = lease.lease_keep_alive(requests).await.unwrap().into_inner();
    within(PATIENCE, "all renewals", async {
        for id in 1..=LEASES {
            let response = responses.message().await.unwrap().unwrap();
            assert_eq!((response.id, response.ttl), (id, 600));
        }
    })
    .await;
}

/// Clients wait for each renewal for a third of the TTL.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for the request timeout"]
async fn a_renewal_without_a_reachable_leader_ends_at_the_request_timeout() {
    holdfast_only!();
    // Profile `strict` drains the connection before the timeout.
    let cluster = Cluster::start(3, ClusterOptions::etcd().links());
    cluster.wait_healthy().await;
    let index = cluster.follower().await;
    let away = cluster.raw(index);
    away.grant(grant(600, 1)).await.unwrap();
    assert_eq!(away.keep_alive(1).await.unwrap(), 600);
    cluster.network().isolate(index);
    // Both calls have the same timeout, so the renewal must end before a read that starts later.
    let later_read = async {
        tokio::time::sleep(Duration::from_secs(2)).await;
        away.range(get("k")).await
    };
    tokio::select! {
        biased;
        renewal = away.keep_alive(1) => drop(renewal.unwrap_err()),
        read = later_read => panic!("a later request has ended first: {read:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn canceled_calls_on_a_follower_do_not_end_its_connection_to_the_leader() {
    let mut cluster = Cluster::start(3, ClusterOptions::new().steady());
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let client = cluster.raw(follower);
    client.grant(grant(600, 1)).await.unwrap();
    assert_eq!(client.keep_alive(1).await.unwrap(), 600);
    let log = cluster.member(follower).log().clone();
    let mark = log.len();

    // The leader finds all calls, and their resets, at once.
    cluster.pause(leader);
    for _ in 0..4 {
        let hostile = cluster.raw(follower);
        let call = async |_| {
            let request = pb::LeaseTimeToLiveRequest { id: 1, keys: false };
            tokio::time::timeout(Duration::from_millis(50), hostile.time_to_live(request)).await
        };
        futures::future::join_all((0..100).map(call)).await;
    }
    cluster.resume(leader);

    assert_eq!(client.keep_alive(1).await.unwrap(), 600);
    client.put(put_leased("k", "v", 1)).await.unwrap();
    let lost = log.wait_after(mark, "lost the stream to a member", Duration::ZERO);
    assert_eq!(lost, None);
}

/// The holder revokes its lease and a successor takes the id, just as the lease expires. The leader
/// has applied neither when it decides to revoke the lease.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_expiry_of_a_lease_does_not_end_the_next_lease_with_its_id() {
    holdfast_only!();
    let (mut cluster, members) = start_three(ClusterOptions::new().steady());
    let leader = cluster.leader().await;
    let raw = &members[leader];
    let followers = [(leader + 1) % 3, (leader + 2) % 3];
    let granted = raw.grant(grant(1, 7)).await.unwrap();
    let expiry = tokio::time::Instant::now() + Duration::from_secs(granted.ttl.unsigned_abs());
    let at = |millis| {
        tokio::time::sleep_until(expiry - Duration::from_secs(1) + Duration::from_millis(millis))
    };
    at(500).await;
    followers.into_iter().for_each(|index| cluster.pause(index));
    let successor = async {
        at(700).await;
        raw.grant(grant(600, 7)).await
    };
    let resume = async {
        // The leader looks for expired leases twice a second.
        at(2_000).await;
        followers
            .into_iter()
            .for_each(|index| cluster.resume(index));
    };
    let (_, successor, ()) = tokio::join!(raw.revoke(7), successor, resume);
    // The calls overlap, so the grant may come first. Only a granted lease must last.
    if let Err(status) = successor {
        assert_eq!(status.message(), "etcdserver: lease already exists");
        raw.grant(grant(600, 7)).await.unwrap();
    }
    raw.put(put_leased("lock", "successor", 7)).await.unwrap();
    assert_eq!(ttl(raw, 7).await.granted_ttl, 600);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_renewal_needs_one_round_between_the_members() {
    holdfast_only!();
    let (cluster, members) = start_three(ClusterOptions::new().steady().idle_neighbour());
    let leader = cluster.leader().await;
    members[leader].grant(grant(600, 1)).await.unwrap();
    let rounds = async || {
        cluster
            .metric(leader, "holdfast_raft_read_rounds_total")
            .await
    };
    let before = rounds().await;
    for _ in 0..100 {
        assert_eq!(members[leader].keep_alive(1).await.unwrap(), 600);
    }
    let rounds = rounds().await - before;
    assert!((100.0..200.0).contains(&rounds), "{rounds}");
}
