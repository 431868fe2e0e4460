//! Membership: listing, adding, learners, promotion, removal, URL changes, leadership transfer and
//! rolling restarts.

use holdfast_harness::{
    PATIENCE, Raw, RawWatch,
    cluster::{Cluster, ClusterOptions, Tenant},
    copy_folder, eventually, holdfast_only, is_reference, refused,
    security::sample,
    watch_key,
    wire::{del, get, put, revision, values},
};
use holdfast_proto::etcdserverpb as pb;
use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};
use tonic::{Code, Status};

const NOT_FOUND: &str = "etcdserver: member not found";
const UNHEALTHY: &str = "etcdserver: unhealthy cluster";
const NOT_FOR_LEARNERS: &str = "etcdserver: rpc not supported for learner";
const TOO_FEW: &str = "etcdserver: re-configuration failed due to not enough started members";

/// After this time, members count as connected, and the strict checks allow changes.
const CONNECTED_TIMEOUT: Duration = Duration::from_secs(30);

fn start_three() -> Cluster {
    Cluster::start(3, ClusterOptions::new().steady())
}

/// Asserts that the change was refused because it could cost the quorum. etcd returns the code
/// Unknown here, whatever its error table says.
#[track_caller]
fn assert_too_few_members<T: std::fmt::Debug>(response: Result<T, Status>) {
    let status = response.expect_err("the cluster would be in danger");
    assert_eq!(status.message(), TOO_FEW);
    assert!(
        matches!(status.code(), Code::Unknown | Code::FailedPrecondition),
        "{status:?}"
    );
}

/// Retries a request while the cluster reports that members have only just connected.
async fn retry_until_connected<T>(call: impl AsyncFn() -> Result<T, Status>) -> Result<T, Status> {
    eventually(
        CONNECTED_TIMEOUT,
        "the members are taken for connected",
        async || {
            let response = call().await;
            let waits = matches!(&response, Err(status) if status.message() == UNHEALTHY);
            (!waits).then_some(response)
        },
    )
    .await
}

fn ids(members: &[pb::Member]) -> BTreeSet<u64> {
    members.iter().map(|member| member.id).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn every_member_lists_all_members() {
    let cluster = start_three();
    for asked in 0..3 {
        let found = eventually(PATIENCE, "all are published", async || {
            let found = cluster.admin(asked).member_list().await.unwrap();
            found
                .iter()
                .all(|member| !member.name.is_empty())
                .then_some(found)
        })
        .await;
        assert_eq!(found.len(), 3);
        for index in 0..3 {
            let id = cluster.id(index).await;
            let member = found.iter().find(|member| member.id == id).unwrap();
            assert_eq!(member.name, cluster.member(index).name());
            assert_eq!(member.peer_ur_ls, [cluster.member(index).peer_url()]);
            assert_eq!(member.client_ur_ls, [cluster.member(index).endpoint()]);
            assert!(!member.is_learner);
        }
        let local = pb::MemberListRequest {
            linearizable: false,
        };
        let local = cluster.admin(asked).member_list_call(local).await.unwrap();
        assert_eq!(ids(&local.members), ids(&found));
        assert_eq!(revision(&local.header), 0);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn a_member_is_added_and_removed() {
    let mut cluster = start_three();
    let first = cluster.raw(0);
    for index in 0..100 {
        first.put(put(&format!("k/{index}"), "v")).await.unwrap();
    }
    let (fourth, id) = cluster.add(false).await;
    cluster.wait_healthy().await;
    let raw = cluster.raw(fourth);
    assert_eq!(values(&raw.range(get("k/99")).await.unwrap()), ["v"]);
    raw.put(put("k/100", "by the fourth")).await.unwrap();
    for index in cluster.all() {
        let raw = cluster.raw(index);
        assert_eq!(raw.member_list().await.unwrap().len(), 4);
        assert_eq!(
            values(&raw.range(get("k/100")).await.unwrap()),
            ["by the fourth"]
        );
    }
    cluster.same_hash().await;
    let follower = cluster.follower().await;
    let url = cluster.member(fourth).peer_url();
    let again =
        retry_until_connected(async || cluster.admin(follower).member_add(&[&url], false).await)
            .await;
    let text = match &again {
        // etcd derives member ids from the URLs and the time in seconds. Within the same second,
        // the error is about the id instead of the URL.
        Err(status) if is_reference() && status.message().contains("member ID") => {
            "etcdserver: member ID already exist"
        }
        _ => "etcdserver: Peer URLs already exists",
    };
    refused(again, Code::FailedPrecondition, text);
    cluster.remove(fourth, id).await;
    for index in cluster.all() {
        let raw = cluster.admin(index);
        assert_eq!(raw.member_list().await.unwrap().len(), 3);
        for id in [id, 0] {
            refused(raw.member_remove(id).await, Code::NotFound, NOT_FOUND);
            refused(
                raw.member_update(id, &["https://127.0.0.1:1"]).await,
                Code::NotFound,
                NOT_FOUND,
            );
            refused(raw.member_promote(id).await, Code::NotFound, NOT_FOUND);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_member_exits_and_cannot_rejoin() {
    let mut cluster = start_three();
    let out = cluster.follower().await;
    let id = cluster.id(out).await;
    let by = cluster.admin(cluster.leader().await);
    retry_until_connected(async || by.member_remove(id).await)
        .await
        .unwrap();
    assert!(
        cluster.wait_exit(out, PATIENCE),
        "a removed member ends by itself"
    );
    let exit = cluster.try_restart(out).unwrap_err();
    assert!(exit.logged("removed"), "{exit:#?}");
    assert_eq!(by.member_list().await.unwrap().len(), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn a_member_responds_to_the_request_for_its_own_removal_and_exits() {
    for of_leader in [false, true] {
        let mut cluster = start_three();
        let out = match of_leader {
            true => cluster.leader().await,
            false => cluster.follower().await,
        };
        let id = cluster.id(out).await;
        let itself = cluster.admin(out);
        let removed = retry_until_connected(async || itself.member_remove(id).await).await;
        let left = removed.unwrap().members;
        assert!(left.len() == 2 && left.iter().all(|member| member.id != id));
        // The member stops shortly after its removal. Only the code Unavailable makes clients
        // switch to another member.
        let refused = itself.range(get("k")).await.unwrap_err();
        let is_gone = std::error::Error::source(&refused).is_some();
        assert!(is_gone || refused.code() == Code::Unavailable, "{refused}");
        assert!(
            cluster.wait_exit(out, PATIENCE),
            "a removed member ends by itself"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn the_leader_can_be_removed() {
    let mut cluster = start_three();
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let id = cluster.id(leader).await;
    let by = cluster.admin(follower);
    retry_until_connected(async || by.member_remove(id).await)
        .await
        .unwrap();
    assert!(
        cluster.wait_exit(leader, PATIENCE),
        "a removed member ends by itself"
    );
    cluster.wait_healthy().await;
    by.put(put("k", "v")).await.unwrap();
    assert_eq!(by.member_list().await.unwrap().len(), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn peer_urls_are_validated_and_can_be_updated() {
    let cluster = start_three();
    let raw = cluster.admin(cluster.follower().await);
    for (urls, reason) in [
        (&[][..], "at least one URL is needed"),
        (&["nonsense"], "nonsense"),
        (&["https://127.0.0.1"], "port"),
        (&["https://127.0.0.1:0"], "port"),
        (&["ftp://127.0.0.1:1"], "ftp"),
        (&["https://127.0.0.1:1/path"], "path"),
        (&["http://10.0.0.1:1"], "plaintext"),
    ] {
        if is_reference() && reason.contains("plaintext") {
            continue;
        }
        let refusal = raw.member_add(urls, false).await.unwrap_err();
        assert_eq!(refusal.code(), Code::InvalidArgument);
        let text = "etcdserver: given member URLs are invalid";
        let detail = refusal.message().strip_prefix(text).unwrap();
        let has_reason = detail.contains(reason) || is_reference();
        assert!(has_reason, "{urls:?}: {detail:?}");
        raw.member_update(5, urls).await.unwrap_err();
    }
    refused(
        raw.member_update(5, &["https://127.0.0.1:1"]).await,
        Code::NotFound,
        NOT_FOUND,
    );
    let id = cluster.id(2).await;
    let taken = cluster.member(1).peer_url();
    let text = "etcdserver: Peer URLs already exists";
    refused(
        raw.member_update(id, &[&taken]).await,
        Code::FailedPrecondition,
        text,
    );
    let (own, second) = (cluster.member(2).peer_url(), "https://127.0.0.1:9");
    let response = raw.member_update(id, &[&own, second]).await.unwrap();
    let changed = response
        .members
        .iter()
        .find(|member| member.id == id)
        .unwrap();
    let wanted: BTreeSet<_> = [own.as_str(), second].into_iter().collect();
    assert_eq!(
        changed
            .peer_ur_ls
            .iter()
            .map(String::as_str)
            .collect::<BTreeSet<_>>(),
        wanted
    );
    for index in 0..3 {
        let found = cluster.admin(index).member_list().await.unwrap();
        let found = found.iter().find(|member| member.id == id).unwrap();
        assert_eq!(found.peer_ur_ls, changed.peer_ur_ls);
    }
    raw.put(put("k", "v")).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changes_that_endanger_the_quorum_are_refused() {
    let mut cluster = start_three();
    let raw = cluster.admin(0);
    for url in ["https://127.0.0.1:1", "https://127.0.0.1:2"] {
        let added = retry_until_connected(async || raw.member_add(&[url], false).await).await;
        added.unwrap();
    }
    // Three of five members are running, which is not a majority of six.
    assert_too_few_members(raw.member_add(&["https://127.0.0.1:3"], false).await);
    let follower = cluster.follower().await;
    let listed = raw.member_list().await.unwrap();
    let unstarted = listed.iter().filter(|member| member.name.is_empty());
    let unstarted: Vec<_> = unstarted.collect();
    assert_eq!(unstarted.len(), 2);
    for member in unstarted {
        assert!(member.client_ur_ls.is_empty());
        raw.member_remove(member.id).await.unwrap();
    }
    let leader = cluster.leader().await;
    let raw = cluster.admin(leader);
    let running = (0..3)
        .find(|index| *index != leader && *index != follower)
        .unwrap();
    let (down, running) = (cluster.id(follower).await, cluster.id(running).await);
    cluster.kill(follower);
    let waiting = eventually(PATIENCE, "the loss is seen", async || {
        raw.member_add(&["https://127.0.0.1:3"], false).await.err()
    });
    refused::<()>(Err(waiting.await), Code::Unavailable, UNHEALTHY);
    // Two of three members are running. After the removal of one of them, only one of two would be.
    let status = raw.member_remove(running).await.unwrap_err();
    assert!(
        [TOO_FEW, UNHEALTHY].contains(&status.message()),
        "{status:?}"
    );
    raw.member_remove(down).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_member_cannot_be_removed() {
    let cluster = Cluster::start(1, ClusterOptions::new());
    let raw = cluster.admin(0);
    assert_too_few_members(raw.member_remove(cluster.id(0).await).await);
    assert_eq!(raw.member_list().await.unwrap().len(), 1);
}

/// Checks all RPCs that a learner refuses. It serves Status, serializable ranges and snapshots.
async fn check_learner(raw: &Raw) {
    let code = Code::FailedPrecondition;
    // tonic does not distinguish an error of the stream from an error of its first response.
    let any_code = |status: &Status| assert_eq!(status.message(), NOT_FOR_LEARNERS, "{status:?}");
    refused(raw.put(put("k", "v")).await, code, NOT_FOR_LEARNERS);
    refused(raw.range(get("k")).await, code, NOT_FOR_LEARNERS);
    refused(raw.delete(del("k")).await, code, NOT_FOR_LEARNERS);
    refused(raw.compact(2).await, code, NOT_FOR_LEARNERS);
    refused(
        raw.grant(pb::LeaseGrantRequest { ttl: 60, id: 0 }).await,
        code,
        NOT_FOR_LEARNERS,
    );
    refused(raw.leases().await, code, NOT_FOR_LEARNERS);
    refused(raw.member_list().await, code, NOT_FOR_LEARNERS);
    refused(raw.user_list().await, code, NOT_FOR_LEARNERS);
    refused(
        raw.alarm(pb::AlarmRequest::default()).await,
        code,
        NOT_FOR_LEARNERS,
    );
    refused(raw.hash_kv(0).await, code, NOT_FOR_LEARNERS);
    any_code(&raw.keep_alive(5).await.unwrap_err());
    any_code(&raw.range_chunks(get("k")).await.unwrap_err());
    let mut watch = RawWatch::open(raw);
    watch.request(watch_key("k")).await;
    any_code(&watch.message().await.unwrap_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_refuses_most_rpcs_until_it_is_promoted() {
    let mut cluster = start_three();
    let leader = cluster.admin(cluster.leader().await);
    let writer = cluster.raw(0);
    for index in 0..50 {
        writer.put(put(&format!("k/{index}"), "v")).await.unwrap();
    }
    let (learner, id) = cluster.add_unstarted(true).await;
    let text = "etcdserver: can only promote a learner member which is in sync with leader";
    refused(
        leader.member_promote(id).await,
        Code::FailedPrecondition,
        text,
    );
    let follower = cluster.admin(cluster.follower().await);
    refused(
        follower.member_promote(id).await,
        Code::FailedPrecondition,
        text,
    );
    let voter = cluster.id(0).await;
    let not_learner = "etcdserver: can only promote a learner member";
    refused(
        leader.member_promote(voter).await,
        Code::FailedPrecondition,
        not_learner,
    );
    refused(leader.member_promote(7).await, Code::NotFound, NOT_FOUND);
    let too_many = "etcdserver: too many learner members in cluster";
    let second =
        retry_until_connected(async || leader.member_add(&["https://127.0.0.1:1"], true).await)
            .await;
    refused(second, Code::FailedPrecondition, too_many);
    let listed = leader.member_list().await.unwrap();
    let listed = listed.iter().find(|member| member.id == id).unwrap();
    assert_eq!((listed.is_learner, listed.name.as_str()), (true, ""));
    let bad = "etcdserver: bad leader transferee";
    refused(leader.move_leader(id).await, Code::FailedPrecondition, bad);

    cluster.restart(learner);
    let raw = cluster.raw(learner);
    check_learner(&raw).await;
    let status = raw.status().await.unwrap();
    assert!(status.is_learner);
    let local = pb::RangeRequest {
        serializable: true,
        ..get("k/49")
    };
    eventually(PATIENCE, "the learner catches up", async || {
        let found = raw.range(local.clone()).await.unwrap();
        (found.kvs.len() == 1).then_some(())
    })
    .await;
    let mut snapshot = raw
        .maintenance
        .clone()
        .snapshot(pb::SnapshotRequest {})
        .await
        .unwrap()
        .into_inner();
    assert!(snapshot.message().await.unwrap().is_some());
    drop(snapshot);
    // Even a learner that has caught up cannot become the leader.
    let refused_leader = leader.move_leader(id).await;
    refused(refused_leader, Code::FailedPrecondition, bad);
    cluster.promote(id).await;
    cluster.wait_healthy().await;
    raw.put(put("k", "by the new voter")).await.unwrap();
    let listed = raw.member_list().await.unwrap();
    assert!(listed.iter().all(|member| !member.is_learner));
    cluster.lead(learner).await;
    raw.put(put("k", "by the new leader")).await.unwrap();
    cluster.same_hash().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn a_lost_disk_is_replaced_under_a_new_id() {
    let mut cluster = start_three();
    let first = cluster.raw(0);
    for index in 0..200 {
        first.put(put(&format!("k/{index}"), "v")).await.unwrap();
    }
    for lost in 0..3 {
        let old = cluster.id(lost).await;
        let new = cluster.replace(lost).await;
        assert_ne!(old, new);
        cluster.wait_healthy().await;
        let raw = cluster.raw(lost);
        assert_eq!(cluster.id(lost).await, new);
        assert_eq!(values(&raw.range(get("k/199")).await.unwrap()), ["v"]);
        raw.put(put("by", &lost.to_string())).await.unwrap();
        let listed = raw.member_list().await.unwrap();
        assert_eq!(listed.len(), 3);
        assert!(listed.iter().any(|member| member.id == new));
    }
    cluster.same_hash().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wiped_member_is_refused_under_its_old_id() {
    // etcd accepts the member, although its votes and acknowledgements were lost with its disk.
    holdfast_only!();
    let mut cluster = start_three();
    let wiped = cluster.follower().await;
    let id = cluster.id(wiped).await;
    cluster.raw(0).put(put("k", "v")).await.unwrap();
    cluster.kill(wiped);
    cluster.wipe(wiped);
    let exit = cluster.try_restart(wiped).unwrap_err();
    assert!(
        exit.logged("add it again") || exit.logged("remove"),
        "{exit:#?}"
    );
    cluster.leader().await;
    let by = cluster.raw(cluster.running()[0]);
    by.put(put("k", "w")).await.unwrap();
    assert!(
        by.member_list()
            .await
            .unwrap()
            .iter()
            .any(|member| member.id == id)
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn a_member_on_an_old_copy_of_its_data_reports_the_loss_and_stops() {
    // etcd continues without the entries that it had acknowledged.
    holdfast_only!();
    let mut cluster = start_three();
    let old = cluster.follower().await;
    cluster.terminate(old);
    let data = cluster.member(old).data_dir().to_owned();
    let copy = tempfile::tempdir().unwrap();
    copy_folder(&data, copy.path());
    cluster.restart(old);
    cluster.wait_healthy().await;
    let raw = cluster.raw(old);
    for n in 0..50 {
        raw.put(put("k", &n.to_string())).await.unwrap();
    }
    cluster.terminate(old);
    cluster.wipe(old);
    copy_folder(copy.path(), &data);
    let exit = cluster.try_restart(old).unwrap_err();
    assert!(exit.logged("its disk lost data"), "{exit:#?}");
    assert!(exit.log.len() < 200, "{} lines", exit.log.len());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn leadership_moves_when_asked() {
    let cluster = start_three();
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let (own, other) = (cluster.id(leader).await, cluster.id(follower).await);
    let text = "etcdserver: not leader";
    refused(
        cluster.admin(follower).move_leader(other).await,
        Code::FailedPrecondition,
        text,
    );
    let text = "etcdserver: bad leader transferee";
    refused(
        cluster.admin(leader).move_leader(99).await,
        Code::FailedPrecondition,
        text,
    );
    refused(
        cluster.admin(leader).move_leader(0).await,
        Code::FailedPrecondition,
        text,
    );
    cluster.admin(leader).move_leader(own).await.unwrap();
    assert_eq!(cluster.leader().await, leader);
    let term = cluster.admin(leader).status().await.unwrap().raft_term;
    cluster.admin(leader).move_leader(other).await.unwrap();
    assert_eq!(cluster.leader().await, follower);
    assert_eq!(
        cluster.admin(leader).status().await.unwrap().raft_term,
        term + 1
    );
    cluster.admin(leader).put(put("k", "v")).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_transfers_its_leadership_at_shutdown() {
    let mut cluster = start_three();
    let leader = cluster.leader().await;
    let term = cluster.raw(leader).status().await.unwrap().raft_term;
    let exit = tokio::task::block_in_place(|| cluster.terminate(leader));
    assert!(exit.status.is_some(), "it has ended");
    assert!(is_reference() || exit.logged("transferred leadership before shutdown"));
    let next = cluster.leader().await;
    assert_eq!(
        cluster.raw(next).status().await.unwrap().raft_term,
        term + 1
    );
}

/// Writes increasing values to any member that responds. Returns the last acknowledged value and
/// the longest gap.
async fn writer(clients: Vec<Raw>, done: Arc<AtomicBool>) -> (u64, Duration) {
    let (mut at, mut last, mut value) = (0, 0, 0);
    let (mut since, mut longest) = (Instant::now(), Duration::ZERO);
    while !done.load(Ordering::Relaxed) {
        value += 1;
        let text = value.to_string();
        let write = clients[at % clients.len()].put(put("rolling", &text));
        match tokio::time::timeout(Duration::from_millis(500), write).await {
            Ok(Ok(_)) => {
                last = value;
                longest = longest.max(since.elapsed());
                since = Instant::now();
            }
            _ => {
                at += 1;
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        }
    }
    (last, longest)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn a_rolling_restart_loses_no_write() {
    let mut cluster = start_three();
    let clients: Vec<_> = (0..3).map(|index| cluster.raw(index)).collect();
    let done = Arc::new(AtomicBool::new(false));
    let writing = tokio::spawn(writer(clients, done.clone()));
    for index in 0..3 {
        tokio::task::block_in_place(|| {
            cluster.terminate(index);
            cluster.restart(index);
        });
        cluster.wait_healthy().await;
    }
    done.store(true, Ordering::Relaxed);
    let (last, longest) = writing.await.unwrap();
    eprintln!("{last} writes, the longest gap {longest:?}");
    for index in 0..3 {
        let found = cluster.raw(index).range(get("rolling")).await.unwrap();
        let found: u64 = values(&found)[0].parse().unwrap();
        assert!(found >= last, "{found} after {last} was acknowledged");
    }
    cluster.same_hash().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn members_under_tls_come_back_after_all_were_killed() {
    let options = ClusterOptions::new().steady();
    let mut cluster = Cluster::start(3, options);
    cluster.enable_auth(&[("worker", "k/")]).await;
    let worker = cluster.raw_as(1, "worker");
    worker.put(put("k/a", "v")).await.unwrap();
    let text = "etcdserver: permission denied";
    refused(
        worker.put(put("other", "v")).await,
        Code::PermissionDenied,
        text,
    );
    for index in 0..3 {
        cluster.kill(index);
    }
    cluster.restart_all(&[0, 1, 2]);
    cluster.wait_healthy().await;
    for index in 0..3 {
        let worker = cluster.raw_as(index, "worker");
        assert_eq!(values(&worker.range(get("k/a")).await.unwrap()), ["v"]);
        refused(
            worker.put(put("other", "v")).await,
            Code::PermissionDenied,
            text,
        );
    }
    cluster.same_hash().await;
}

/// Each member has a separate key, and any of them may have leaked.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn the_token_keys_of_all_endpoints_are_rotated() {
    holdfast_only!();
    let cluster = start_three();
    let endpoints = [0, 1, 2].map(|index| cluster.member(index).endpoint());
    let rotate = ["--endpoints", &endpoints.join(","), "token-key", "rotate"];
    let output = super::holdfastctl_in(&cluster, Tenant::Default, &rotate)
        .await
        .unwrap();
    for endpoint in endpoints {
        assert!(output.contains(&format!("made at {endpoint}")), "{output}");
    }
}

/// With a second voter that cannot be reached, a single server would lose its quorum for good.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for election timeouts"]
async fn a_second_member_votes_when_it_has_caught_up() {
    holdfast_only!();
    let mut cluster = Cluster::start(1, ClusterOptions::new());
    let raw = cluster.admin(0);
    raw.put(put("a", "1")).await.unwrap();
    let mut nowhere = Vec::new();
    for port in 7..10 {
        let url = format!("https://127.0.0.1:{port}");
        let added = raw.member_add(&[&url], false).await.unwrap();
        nowhere.push(added.member.unwrap().id);
    }
    raw.put(put("a", "2")).await.unwrap();
    // The server may be restarted before the operator notices.
    cluster.kill(0);
    cluster.restart(0);
    raw.put(put("a", "3")).await.unwrap();

    let (second, id) = cluster.add_unstarted(false).await;
    raw.put(put("a", "4")).await.unwrap();
    cluster.restart(second);
    // The member reports readiness only when it really is ready.
    let own = cluster.admin(second);
    own.put(put("a", "5")).await.unwrap();
    let members = own.member_list().await.unwrap();
    let is_voter = |member: &pb::Member| member.id == id && !member.is_learner;
    assert!(members.iter().any(is_voter), "{members:?}");
    for id in nowhere {
        raw.member_remove(id).await.unwrap();
    }
    cluster.kill(0);
    let alone = tokio::time::timeout(Duration::from_secs(1), own.put(put("a", "6"))).await;
    assert!(!matches!(alone, Ok(Ok(_))), "one of two voters commits");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_joins_with_an_unrelated_file_in_its_data_directory() {
    let mut cluster = Cluster::start(1, ClusterOptions::new());
    let (index, id) = cluster.add_unstarted(true).await;
    let folder = cluster.member(index).data_dir().to_owned();
    std::fs::create_dir_all(&folder).unwrap();
    let file = folder.join("new_member_envs");
    std::fs::write(&file, "x").unwrap();
    cluster.restart(index);
    cluster.promote(id).await;
    assert_eq!(std::fs::read_to_string(file).unwrap(), "x");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for an election"]
async fn a_leader_that_was_paused_counts_late_heartbeats() {
    holdfast_only!();
    let mut cluster = Cluster::start(3, ClusterOptions::platform());
    // The member may learn of its successor before its next tick, and then counts nothing.
    for attempt in 0.. {
        assert!(attempt < 20, "no leader has counted a late heartbeat");
        let old = cluster.leader().await;
        cluster.pause(old);
        assert_ne!(cluster.leader().await, old);
        cluster.resume(old);
        cluster.wait_healthy().await;
        let page = cluster.page(old, "/metrics").await.unwrap();
        if sample(page.body(), "etcd_server_heartbeat_send_failures_total").unwrap() > 0.0 {
            return;
        }
    }
}
