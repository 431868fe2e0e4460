//! `--force-new-cluster`: one member continues alone, even if its log ends with an uncommitted
//! membership change.

use super::holdfastctl;
use holdfast_harness::{
    PATIENCE, Raw,
    cluster::{Cluster, ClusterOptions, Link},
    eventually, free_port, holdfast_only,
    wire::{get, put, values},
};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use std::time::Duration;

const FORCE: &str = "--force-new-cluster";
/// The last occurrence of a flag counts.
const NO_FORCE: &str = "--force-new-cluster=false";
/// The log message after which the operation cannot be undone.
const FORCED: &str = "this member is now the only one of its cluster";

/// How long messages about the last member's log entries are delayed. All members are killed within
/// this time.
const MESSAGE_DELAY: Duration = Duration::from_secs(2);

/// A membership change in the log of the last member that no member knows to be committed.
#[derive(Clone, Copy, Debug)]
enum PendingChange {
    /// Adds a member that is never started.
    Add,
    /// Removes the last member itself.
    Remove,
    /// Promotes the last member itself from a learner to a voter.
    Promote,
}

/// A cluster without running members, with the index and id of the member that has the pending
/// change.
struct LostCluster {
    cluster: Cluster,
    last: usize,
    id: u64,
}

/// Kills a cluster when one member has a membership change in its log, but the leader does not know
/// this yet. Key `k` was acknowledged.
async fn kill_with_pending(pending: PendingChange) -> LostCluster {
    // Heartbeats are delayed too, which must not cause an election.
    let options = ClusterOptions::new()
        .flag("--election-timeout=5000")
        .idle_neighbour()
        .links()
        .flag("--strict-reconfig-check=false");
    let is_learner = matches!(pending, PendingChange::Promote);
    let mut cluster = Cluster::start(if is_learner { 2 } else { 3 }, options);
    let leader = cluster.leader().await;
    let (last, delayed) = if is_learner {
        let (learner, _) = cluster.add(true).await;
        (learner, 1 - leader)
    } else {
        // Without the third member, each commit needs the last one.
        let mut followers = (0..3).filter(|index| *index != leader);
        let (last, third) = (followers.next().unwrap(), followers.next().unwrap());
        cluster.kill(third);
        (last, last)
    };
    let id = cluster.id(last).await;
    let raw = cluster.raw(leader);
    raw.put(put("k", "v")).await.unwrap();
    let at_last = cluster.raw(last);
    eventually(PATIENCE, "the last member has everything", async || {
        let mut request = get("k");
        request.serializable = true;
        let found = at_last.range(request).await.ok()?;
        (values(&found) == ["v"]).then_some(())
    })
    .await;
    let before = syncs(&cluster, last).await;
    // Delay the acknowledgement that the leader needs to commit the change.
    let late = Link {
        delay: MESSAGE_DELAY,
        ..Link::default()
    };
    cluster.network().set(delayed, leader, late);
    let admin = cluster.admin(leader);
    let asked = tokio::spawn(async move { change(&admin, pending, id).await });
    eventually(PATIENCE, "the change is in its log", async || {
        (syncs(&cluster, last).await > before).then_some(())
    })
    .await;
    // Kill the leader first, so that it does not receive the response.
    let rest = cluster.running().into_iter();
    let rest: Vec<_> = rest.filter(|index| *index != leader).collect();
    for index in [&[leader], &rest[..]].concat() {
        cluster.kill(index);
    }
    assert!(
        asked.await.unwrap().is_err(),
        "nobody was told of {pending:?}"
    );
    LostCluster { cluster, last, id }
}

async fn change(raw: &Raw, pending: PendingChange, id: u64) -> Result<(), tonic::Status> {
    let url = format!("https://127.0.0.1:{}", free_port());
    match pending {
        PendingChange::Add => raw.member_add(&[&url], false).await.map(drop),
        PendingChange::Remove => raw.member_remove(id).await.map(drop),
        PendingChange::Promote => raw.member_promote(id).await.map(drop),
    }
}

/// Number of log syncs of a member.
async fn syncs(cluster: &Cluster, index: usize) -> u64 {
    let page = cluster.page(index, "/metrics").await.unwrap().text;
    let count = "etcd_disk_wal_fsync_duration_seconds_count ";
    let line = page.lines().find_map(|line| line.strip_prefix(count));
    line.expect("the count of syncs").parse().unwrap()
}

/// Checks that the member runs alone as a voter, has all acknowledged data and accepts writes.
async fn assert_serves_alone(lost: &LostCluster) {
    lost.cluster.wait_healthy().await;
    let raw = lost.cluster.raw(lost.last);
    let listed = raw.member_list().await.unwrap();
    assert_eq!(listed.len(), 1, "{listed:?}");
    assert_eq!(listed[0].id, lost.id);
    assert!(!listed[0].is_learner);
    assert_eq!(values(&raw.range(get("k")).await.unwrap()), ["v"]);
    raw.put(put("more", "w")).await.unwrap();
}

/// Checks that the flag has no effect in later starts. Without it, the cluster works normally and
/// can grow again.
async fn assert_restarts_and_grows(mut lost: LostCluster) {
    let last = lost.last;
    lost.cluster.kill(last);
    lost.cluster.restart(last);
    assert_serves_alone(&lost).await;
    lost.cluster.kill(last);
    lost.cluster.add_flag(NO_FORCE);
    lost.cluster.restart(last);
    assert_serves_alone(&lost).await;
    let (added, _) = lost.cluster.add(false).await;
    let raw = lost.cluster.raw(added);
    assert_eq!(raw.member_list().await.unwrap().len(), 2);
    assert_eq!(values(&raw.range(get("k")).await.unwrap()), ["v"]);
    // A member added now stays, whatever pending change was discarded.
    lost.cluster.kill(added);
    lost.cluster.kill(last);
    lost.cluster.restart_all(&[last, added]);
    assert_eq!(raw.member_list().await.unwrap().len(), 2);
    lost.cluster.same_hash().await;
}

async fn check_forced_start(pending: PendingChange) {
    let mut lost = kill_with_pending(pending).await;
    lost.cluster.add_flag(FORCE);
    lost.cluster.restart(lost.last);
    assert_serves_alone(&lost).await;
    assert_restarts_and_grows(lost).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for election timeouts"]
async fn an_uncommitted_member_addition_does_not_block_the_new_cluster() {
    holdfast_only!();
    check_forced_start(PendingChange::Add).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for election timeouts"]
async fn a_member_with_an_uncommitted_removal_can_force_a_new_cluster() {
    holdfast_only!();
    check_forced_start(PendingChange::Remove).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for election timeouts"]
async fn a_learner_with_an_uncommitted_promotion_can_force_a_new_cluster() {
    holdfast_only!();
    check_forced_start(PendingChange::Promote).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for election timeouts"]
async fn a_member_that_was_just_added_does_not_block_the_new_cluster() {
    // Like above, but the change is committed and acknowledged. The end of the log is applied again
    // at each start.
    holdfast_only!();
    let mut cluster = Cluster::start(
        3,
        ClusterOptions::new()
            .flag("--election-timeout=5000")
            .flag("--strict-reconfig-check=false"),
    );
    let leader = cluster.leader().await;
    let last = cluster.follower().await;
    let id = cluster.id(last).await;
    let raw = cluster.raw(leader);
    raw.put(put("k", "v")).await.unwrap();
    change(&cluster.admin(last), PendingChange::Add, id)
        .await
        .unwrap();
    for index in 0..3 {
        cluster.kill(index);
    }
    cluster.add_flag(FORCE);
    cluster.restart(last);
    let lost = LostCluster { cluster, last, id };
    assert_serves_alone(&lost).await;
    assert_restarts_and_grows(lost).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for election timeouts"]
async fn a_forced_start_may_be_killed_at_any_moment() {
    holdfast_only!();
    let mut lost = kill_with_pending(PendingChange::Add).await;
    let last = lost.last;
    lost.cluster.add_flag(FORCE);
    let mut random = StdRng::seed_from_u64(4);
    let log_mark = lost.cluster.member(last).log().len();
    for line in 0..12 {
        let log = lost.cluster.member(last).log().clone();
        let mark = log.len();
        lost.cluster.launch(last);
        // Stop during startup: after this number of log lines, or after a timeout if there are
        // fewer.
        let limit = Duration::from_millis(random.random_range(1..150));
        tokio::task::block_in_place(|| log.wait_after(mark + line, "", limit));
        lost.cluster.kill(last);
    }
    // After this message, possibly in an earlier start, the flag is no longer needed.
    lost.cluster.launch(last);
    let log = lost.cluster.member(last).log().clone();
    let logged = tokio::task::block_in_place(|| log.wait_after(log_mark, FORCED, PATIENCE));
    logged.expect("it says that it is alone");
    lost.cluster.kill(last);
    lost.cluster.add_flag(NO_FORCE);
    lost.cluster.restart(last);
    assert_serves_alone(&lost).await;
    assert_restarts_and_grows(lost).await;
}

/// Two of three members are a majority of the abandoned cluster.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for the request timeout"]
async fn force_removed_members_do_not_serve_beside_the_new_cluster() {
    holdfast_only!();
    let mut cluster = Cluster::start(3, ClusterOptions::new());
    cluster.raw(0).put(put("k", "v")).await.unwrap();
    for index in 0..3 {
        cluster.kill(index);
    }
    cluster.restart_with(0, FORCE);
    let raw = cluster.raw(0);
    raw.put(put("k", "alone")).await.unwrap();
    for index in [1, 2] {
        cluster.launch(index);
    }
    for index in [1, 2] {
        let given_up = async || {
            let page = cluster.page(index, "/readyz").await.ok()?.text;
            page.contains("member m0 was started with --force-new-cluster")
                .then_some(())
        };
        eventually(PATIENCE, "it knows that it was given up", given_up).await;
    }
    // The removed members accept no write, even while the new cluster is down.
    cluster.kill(0);
    for index in [1, 2] {
        cluster
            .raw(index)
            .put(put("k", "beside"))
            .await
            .unwrap_err();
    }
    cluster.restart(0);
    assert_eq!(values(&raw.range(get("k")).await.unwrap()), ["alone"]);
    // To undo a mistaken use of the flag, restart all remaining members without it.
    for index in 0..3 {
        cluster.kill(index);
    }
    cluster.restart_all(&[1, 2]);
    let found = cluster.raw(1).range(get("k")).await.unwrap();
    assert_eq!(values(&found), ["v"]);
}

/// Like two machines that come back with new disks. Together, they could bootstrap an empty
/// cluster.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wiped_members_do_not_bootstrap_a_cluster_beside_the_surviving_member() {
    holdfast_only!();
    let mut cluster = Cluster::start(3, ClusterOptions::new().steady());
    cluster.raw(0).put(put("k", "v")).await.unwrap();
    cluster.wait_healthy().await;
    for index in 0..3 {
        cluster.kill(index);
    }
    cluster.wipe(1);
    cluster.wipe(2);
    for index in 0..3 {
        cluster.launch(index);
    }
    for index in [1, 2] {
        let ended = tokio::task::block_in_place(|| cluster.wait_exit(index, PATIENCE));
        assert!(ended, "m{index} goes on without its data");
    }
    // The same applies when a supervisor restarts them.
    for index in [1, 2] {
        cluster.launch(index);
    }
    for index in [1, 2] {
        let ended = tokio::task::block_in_place(|| cluster.wait_exit(index, PATIENCE));
        assert!(ended, "m{index} goes on without its data");
    }
    cluster.kill(0);
    cluster.restart_with(0, FORCE);
    let found = cluster.raw(0).range(get("k")).await.unwrap();
    assert_eq!(values(&found), ["v"]);
}

/// After a crash, the supervisor restarts the member with the forgotten flag.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for election timeouts"]
async fn a_forgotten_flag_removes_no_new_members() {
    holdfast_only!();
    let mut cluster = Cluster::start(1, ClusterOptions::new().steady());
    cluster.kill(0);
    cluster.restart_with(0, FORCE);
    let (added, _) = cluster.add(false).await;
    cluster.kill(0);
    cluster.restart_with(0, FORCE);
    cluster.wait_healthy().await;
    for index in [0, added] {
        let members = cluster.raw(index).member_list().await.unwrap();
        assert_eq!(members.len(), 2, "{members:?}");
    }
    let log = cluster.member(0).log();
    assert!(log.contains("was already applied at an earlier start"));
}

/// A remaining member without a leader does not answer status requests, and its text log may be
/// lost.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopped_members_are_compared_by_their_data() {
    holdfast_only!();
    let mut cluster = Cluster::start(3, ClusterOptions::new().steady());
    let early = cluster.follower().await;
    let folder = |cluster: &Cluster, index: usize| {
        let folder = cluster.member(index).data_dir();
        format!("--data-dir={}", folder.display())
    };
    let busy = holdfastctl(&["recover", "status", &folder(&cluster, early)]).await;
    let process = format!("pid {}", cluster.member(early).pid());
    let busy = busy.unwrap_err();
    assert!(busy.contains(&process), "{busy}");
    cluster.kill(early);
    let others: Vec<usize> = cluster.running();
    cluster.raw(others[0]).put(put("k", "v")).await.unwrap();
    cluster.same_hash().await;
    cluster.kill(others[0]);
    cluster.kill(others[1]);
    // The last term and index of each log. The member that stopped early must have the lowest.
    let mut reaches = Vec::new();
    for index in [early, others[0], others[1]] {
        let output = holdfastctl(&["recover", "status", &folder(&cluster, index)]).await;
        let output = output.unwrap();
        let value = |name: &str| {
            let line = output.lines().find_map(|line| line.strip_prefix(name));
            line.unwrap().to_owned()
        };
        assert_eq!(value("name: "), cluster.member(index).name());
        let last = [value("last_term: "), value("last_index: ")];
        reaches.push(last.map(|number| number.parse::<u64>().unwrap()));
    }
    assert!(
        reaches[0] < reaches[1] && reaches[0] < reaches[2],
        "{reaches:?}"
    );
    // The command must not change any data.
    cluster.restart_all(&[early, others[0], others[1]]);
    cluster.wait_healthy().await;
}
