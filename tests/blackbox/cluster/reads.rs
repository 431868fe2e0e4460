//! Every RPC works on each of three members, and all members return the same data.

use holdfast_harness::{
    PATIENCE, Raw, RawWatch, bad_token,
    cluster::{Cluster, ClusterOptions, Link},
    event_text, eventually, holdfast_only, refused,
    security::{holds, snapshot},
    watch_prefix,
    wire::{
        CompareOperand, IntoOp, always, cmp, del, del_range, get, keys, put, put_response, range,
        revision, txn, values,
    },
};
use holdfast_proto::etcdserverpb as pb;
use pb::compare::CompareResult;
use tonic::Code;

fn start_three() -> (Cluster, Vec<Raw>) {
    let cluster = Cluster::start(3, ClusterOptions::new().steady());
    let members = (0..3).map(|index| cluster.raw(index)).collect();
    (cluster, members)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_member_reads_a_write_that_any_member_has_acknowledged() {
    let (_cluster, members) = start_three();
    for round in 0..20 {
        for (writer, member) in members.iter().enumerate() {
            let value = format!("{round}/{writer}");
            let written = revision(&member.put(put("k", &value)).await.unwrap().header);
            for reader in &members {
                let found = reader.range(get("k")).await.unwrap();
                assert_eq!(values(&found), [value.as_str()]);
                assert!(revision(&found.header) >= written);
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_key_value_call_works_on_each_member() {
    let (_cluster, members) = start_three();
    for (index, member) in members.iter().enumerate() {
        let key = |name: &str| format!("{index}/{name}");
        let first = revision(&member.put(put(&key("a"), "1")).await.unwrap().header);
        let request = pb::PutRequest {
            prev_kv: true,
            ..put(&key("a"), "2")
        };
        let response = member.put(request).await.unwrap();
        assert_eq!(revision(&response.header), first + 1);
        assert_eq!(&response.prev_kv.unwrap().value[..], b"1");
        let unchanged = cmp(
            &key("a"),
            CompareResult::Equal,
            CompareOperand::Mod(first + 1),
        );
        let both = vec![put(&key("b"), "3").op(), put(&key("c"), "4").op()];
        let response = member
            .txn(txn(vec![unchanged.clone()], both, vec![]))
            .await
            .unwrap();
        assert!(response.succeeded);
        assert_eq!(revision(&put_response(&response, 1).header), first + 2);
        let changed = put(&key("a"), "5").op();
        let response = member.txn(always(vec![changed])).await.unwrap();
        assert_eq!(revision(&response.header), first + 3);
        let read = vec![get(&key("a")).op()];
        let response = member
            .txn(txn(vec![unchanged], vec![], read))
            .await
            .unwrap();
        assert!(!response.succeeded);
        let all = range(&key(""), &format!("{index}0"));
        let chunks = member.range_chunks(all.clone()).await.unwrap();
        let found: Vec<_> = chunks.iter().flat_map(values).collect();
        assert_eq!(found, ["5", "3", "4"]);
        let past = pb::RangeRequest {
            revision: first,
            ..all.clone()
        };
        assert_eq!(values(&member.range(past.clone()).await.unwrap()), ["1"]);
        let response = member
            .delete(del_range(&key("b"), &key("d")))
            .await
            .unwrap();
        assert_eq!(response.deleted, 2);
        assert_eq!(keys(&member.range(all).await.unwrap()), [key("a")]);
        assert_eq!(member.delete(del(&key("b"))).await.unwrap().deleted, 0);
        member.compact(first + 3).await.unwrap();
        let text = "etcdserver: mvcc: required revision has been compacted";
        for reader in &members {
            // A linearizable read ensures that this member has applied the compaction.
            reader.range(get("a")).await.unwrap();
            refused(reader.range(past.clone()).await, Code::OutOfRange, text);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn headers_identify_the_responding_member() {
    let (cluster, members) = start_three();
    let mut ids = Vec::new();
    let mut clusters = Vec::new();
    for (index, member) in members.iter().enumerate() {
        let header = member.put(put("k", "v")).await.unwrap().header.unwrap();
        assert_eq!(header.member_id, cluster.id(index).await);
        assert!(header.raft_term > 0);
        ids.push(header.member_id);
        clusters.push(header.cluster_id);
    }
    ids.sort_unstable();
    ids.dedup();
    assert_eq!(ids.len(), 3);
    clusters.dedup();
    assert_eq!(clusters.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn watchers_on_all_members_get_the_same_events() {
    let (_cluster, members) = start_three();
    let mut watches = Vec::new();
    for member in &members {
        let request = pb::WatchCreateRequest {
            prev_kv: true,
            start_revision: 1,
            ..watch_prefix("w/")
        };
        watches.push(RawWatch::on(member, request).await.0);
    }
    for round in 0..10 {
        for (index, member) in members.iter().enumerate() {
            member
                .put(put(&format!("w/{index}"), &round.to_string()))
                .await
                .unwrap();
        }
        let ops = (0..3)
            .map(|index| put(&format!("w/{index}"), "t").op())
            .collect();
        members[round % 3].txn(always(ops)).await.unwrap();
        members[round % 3].delete(del("w/1")).await.unwrap();
    }
    let mut seen = Vec::new();
    for watch in &mut watches {
        let events = watch.events(70).await;
        let with_previous = |event| {
            (
                event_text(event),
                event.prev_kv.as_ref().map(|kv| kv.value.clone()),
            )
        };
        seen.push(events.iter().map(with_previous).collect::<Vec<_>>());
    }
    assert_eq!(seen[0].len(), 70);
    assert_eq!(seen[0], seen[1]);
    assert_eq!(seen[0], seen[2]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_resumes_on_another_member() {
    let (mut cluster, members) = start_three();
    let leader = cluster.leader().await;
    let follower = cluster.follower().await;
    for index in 0..20 {
        members[follower]
            .put(put(&format!("w/{index}"), "v"))
            .await
            .unwrap();
    }
    let (mut watch, _) = RawWatch::on(
        &members[leader],
        pb::WatchCreateRequest {
            start_revision: 2,
            ..watch_prefix("w/")
        },
    )
    .await;
    let mut events = watch.events(10).await;
    cluster.kill(leader);
    let next = events.last().unwrap().kv.as_ref().unwrap().mod_revision + 1;
    let request = pb::WatchCreateRequest {
        start_revision: next,
        ..watch_prefix("w/")
    };
    let (mut watch, _) = RawWatch::on(&members[follower], request).await;
    cluster.leader().await;
    let last = members[follower].put(put("w/last", "v")).await.unwrap();
    let wanted = usize::try_from(revision(&last.header)).unwrap() - 1 - events.len();
    events.extend(watch.events(wanted).await);
    let at: Vec<_> = events
        .iter()
        .map(|event| event.kv.as_ref().unwrap().mod_revision)
        .collect();
    assert_eq!(at, (2..=revision(&last.header)).collect::<Vec<_>>());
}

/// A progress notification guarantees that all events up to its revision were sent, also on a
/// follower that is behind.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn progress_on_a_follower_never_overtakes_its_events() {
    let (cluster, members) = start_three();
    let follower = cluster.follower().await;
    let (mut watch, _) = RawWatch::on(&members[follower], watch_prefix("w/")).await;
    let leader = members[cluster.leader().await].clone();
    let writing = tokio::spawn(async move {
        for index in 0..300 {
            leader.put(put("w/k", &index.to_string())).await.unwrap();
        }
    });
    let (mut last, mut notified, mut events) = (1, 1, 0);
    while events < 300 {
        watch.progress().await;
        let response = watch.next().await;
        if response.events.is_empty() {
            notified = revision(&response.header).max(notified);
            assert!(
                notified >= last,
                "progress fell back to {notified} after {last}"
            );
        }
        for event in &response.events {
            let at = event.kv.as_ref().unwrap().mod_revision;
            assert!(
                at > notified,
                "an event at {at} after progress was told to be at {notified}"
            );
            assert!(at > last, "an event at {at} after one at {last}");
            last = at;
            events += 1;
        }
    }
    writing.await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn members_have_the_same_hash() {
    let (cluster, members) = start_three();
    for index in 0..200 {
        let member = &members[index % 3];
        member
            .put(put(&format!("k/{}", index % 20), &index.to_string()))
            .await
            .unwrap();
        if index % 10 == 0 {
            member
                .delete(del(&format!("k/{}", index % 7)))
                .await
                .unwrap();
        }
        if index == 100 {
            member.compact(60).await.unwrap();
        }
    }
    let hash = cluster.same_hash().await;
    assert_eq!(hash.compact_revision, 60);
    assert_eq!(hash.hash_revision, members[0].revision().await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_and_tokens_are_valid_on_all_members() {
    let cluster = Cluster::start(3, ClusterOptions::new().steady());
    cluster.enable_auth(&[]).await;
    let members: Vec<_> = (0..3).map(|index| cluster.raw_as(index, "")).collect();
    let password = "a long password";
    cluster.raw(0).user_add("alice", password).await.unwrap();
    cluster
        .raw(1)
        .user_grant_role("alice", "root")
        .await
        .unwrap();
    for index in 0..3 {
        // A linearizable read ensures that this member has applied the changes.
        cluster.raw(index).range(get("k")).await.unwrap();
        assert_eq!(
            cluster.raw(index).auth_revision().await,
            cluster.raw(1).auth_revision().await
        );
    }
    for (index, member) in members.iter().enumerate() {
        let text = "etcdserver: user name is empty";
        refused(member.put(put("k", "v")).await, Code::InvalidArgument, text);
        bad_token(member.with_token("nonsense").put(put("k", "v")).await);
        let token = member.authenticate("alice", password).await.unwrap();
        for other in &members {
            let root = other.with_token(&token);
            // etcd replicates tokens through the log, so other members learn them a moment later.
            eventually(PATIENCE, "the token is known", async || {
                root.put(put("k", &index.to_string())).await.ok()
            })
            .await;
            assert_eq!(root.user_list().await.unwrap(), ["alice", "root"]);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_that_waits_while_auth_is_enabled_is_authorized_by_its_certificate() {
    let cluster = Cluster::start(3, ClusterOptions::new().steady().links());
    cluster.enable_auth(&[("worker", "k/")]).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let (root, worker) = (cluster.raw(leader), cluster.raw_as(follower, "worker"));
    root.put(put("k/a", "v")).await.unwrap();
    root.disable_auth().await.unwrap();
    worker.range(get("k/a")).await.unwrap();

    // The follower misses that authentication is enabled, so its linearizable reads must wait.
    cluster.network().deafen(follower);
    root.enable_auth().await.unwrap();
    let heal = async {
        // The follower has got the other reads before this one, with authentication still off.
        let local = pb::RangeRequest {
            serializable: true,
            ..get("other")
        };
        worker.range(local).await.unwrap();
        cluster.network().heal();
    };
    let (own, in_txn, chunks, other, ()) = tokio::join!(
        worker.range(get("k/a")),
        worker.txn(always(vec![get("k/a").op()])),
        worker.range_chunks(get("k/a")),
        worker.range(get("other")),
        heal
    );
    assert_eq!(values(&own.unwrap()), ["v"]);
    in_txn.unwrap();
    assert_eq!(values(&chunks.unwrap()[0]), ["v"]);
    let text = "etcdserver: permission denied";
    refused(other, Code::PermissionDenied, text);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn headers_name_the_leader_or_0_without_one() {
    holdfast_only!();
    let (mut cluster, members) = start_three();
    let named_by = async |member: &Raw| {
        let request = pb::RangeRequest {
            serializable: true,
            ..get("k")
        };
        Some(member.range(request).await.ok()?.header?.leader_id)
    };
    for member in &members {
        eventually(PATIENCE, "the leader's id", async || {
            let leader = cluster.id(cluster.leader().await).await;
            named_by(member).await.filter(|id| *id == leader)
        })
        .await;
    }
    cluster.kill(1);
    cluster.kill(2);
    eventually(PATIENCE, "no leader", async || {
        named_by(&members[0]).await.filter(|id| *id == 0)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_of_a_lagging_member_has_what_another_has_acknowledged() {
    holdfast_only!();
    let cluster = Cluster::start(3, ClusterOptions::new().steady().links());
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let lagging = cluster.raw(follower);
    lagging.range(get("k")).await.unwrap();
    let delay = std::time::Duration::from_millis(300);
    cluster.network().set(
        leader,
        follower,
        Link {
            delay,
            ..Link::default()
        },
    );
    cluster
        .raw(leader)
        .put(put("k", "acknowledged"))
        .await
        .unwrap();
    assert!(holds(&snapshot(&lagging).await, b"acknowledged"));
}
