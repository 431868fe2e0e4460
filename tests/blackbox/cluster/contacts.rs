//! Members that were down while others were added, moved or removed, and members that another one
//! wrongly considers removed.

use holdfast_harness::{
    PATIENCE,
    cluster::{Cluster, ClusterOptions},
    eventually, holdfast_only,
    wire::{get, put, values},
    within,
};
use std::time::Duration;
use tonic::{Code, Status};

/// How long a member must keep running to show that it does not exit.
const NO_EXIT_PERIOD: Duration = Duration::from_secs(4);

/// Retries a request while the cluster reports that members have only just connected.
async fn retry_until_connected<T>(call: impl AsyncFn() -> Result<T, Status>) -> T {
    let limit = Duration::from_secs(30);
    eventually(limit, "the cluster takes a change", async || {
        match call().await {
            Err(status) if status.message().contains("unhealthy cluster") => None,
            response => Some(response.unwrap()),
        }
    })
    .await
}

/// A cluster with certificates that name the members. Members can be added while one of three is
/// down.
fn with_certificates() -> Cluster {
    let options = ClusterOptions::new().steady();
    Cluster::start(3, options.flag("--strict-reconfig-check=false"))
}

/// Checks that a member has received the missed writes and accepts new ones.
async fn assert_caught_up(cluster: &Cluster, member: usize) {
    cluster.wait_healthy().await;
    let raw = cluster.raw(member);
    let found = raw.range(get("while it was away")).await.unwrap();
    assert_eq!(values(&found), ["v"]);
    raw.put(put("back", "v")).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for election timeouts"]
async fn a_returning_member_follows_a_leader_that_joined_during_its_downtime() {
    let mut cluster = with_certificates();
    cluster.kill(2);
    let (fourth, id) = cluster.add(true).await;
    cluster.promote(id).await;
    cluster.lead(fourth).await;
    let raw = cluster.raw(fourth);
    raw.put(put("while it was away", "v")).await.unwrap();
    cluster.restart(2);
    assert_caught_up(&cluster, 2).await;
    assert_eq!(cluster.leader().await, fourth);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for election timeouts"]
async fn a_returning_member_follows_a_leader_whose_url_has_changed() {
    let mut cluster = Cluster::start(3, ClusterOptions::new().steady());
    cluster.kill(2);
    let id = cluster.id(0).await;
    cluster.move_peer(0);
    let url = cluster.member(0).peer_url();
    let by = cluster.admin(1);
    retry_until_connected(async || by.member_update(id, &[&url]).await).await;
    cluster.terminate(0);
    cluster.restart(0);
    cluster.lead(0).await;
    cluster
        .raw(1)
        .put(put("while it was away", "v"))
        .await
        .unwrap();
    cluster.restart(2);
    assert_caught_up(&cluster, 2).await;
    assert_eq!(cluster.leader().await, 0);
}

/// No known member is left that could introduce the new ones, so the operator configures them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for election timeouts"]
async fn a_member_whose_peers_were_all_replaced_finds_the_new_ones_in_its_flags() {
    let mut cluster = with_certificates();
    cluster.kill(2);
    let old = [cluster.id(0).await, cluster.id(1).await];
    for (index, id) in old.into_iter().enumerate() {
        cluster.add(false).await;
        cluster.wait_healthy().await;
        cluster.remove(index, id).await;
    }
    let raw = cluster.raw(cluster.leader().await);
    raw.put(put("while it was away", "v")).await.unwrap();
    cluster.use_current_members(2);
    cluster.restart(2);
    assert_caught_up(&cluster, 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for election timeouts"]
async fn a_removed_member_learns_of_its_removal_from_its_last_known_peer() {
    // In etcd, the member is rejected too, but keeps retrying.
    holdfast_only!();
    let options = ClusterOptions::new().flag("--strict-reconfig-check=false");
    let mut cluster = Cluster::start(3, options);
    let ids = [cluster.id(0).await, cluster.id(2).await];
    cluster.kill(2);
    cluster.leader().await;
    let by = cluster.admin(1);
    retry_until_connected(async || by.member_remove(ids[1]).await).await;
    cluster.add(false).await;
    cluster.remove(0, ids[0]).await;
    let exit = cluster.try_restart(2).unwrap_err();
    assert!(exit.logged("was removed"), "{exit:#?}");
    by.put(put("k", "v")).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: watches the members for 24 s"]
async fn one_member_cannot_declare_the_majority_removed() {
    holdfast_only!();
    let mut cluster = Cluster::start(3, ClusterOptions::new());
    cluster.kill(0);
    cluster.raw(1).put(put("k", "v")).await.unwrap();
    cluster.restart_with(0, "--force-new-cluster");
    // Member 0 now claims that the other two are removed. They must not believe that, even while
    // they have no leader, as after the restarts below.
    let raw = cluster.raw(1);
    let parted = async || {
        let members = raw.member_list().await.ok()?;
        (members.len() == 2).then_some(())
    };
    eventually(PATIENCE, "the others have removed it", parted).await;
    assert_keep_running(&mut cluster).await;
    cluster.kill(1);
    cluster.restart(1);
    assert_keep_running(&mut cluster).await;
    for index in [1, 2] {
        cluster.kill(index);
    }
    cluster.restart_all(&[1, 2]);
    assert_keep_running(&mut cluster).await;
}

/// Checks that the second and third member keep running.
async fn assert_keep_running(cluster: &mut Cluster) {
    for index in [1, 2] {
        // A member that believes that it was removed exits after two seconds.
        let ended = tokio::task::block_in_place(|| cluster.wait_exit(index, NO_EXIT_PERIOD));
        assert!(!ended, "m{index} has stopped");
        let raw = cluster.raw(index);
        let found = eventually(PATIENCE, "a read", async || raw.range(get("k")).await.ok()).await;
        assert_eq!(values(&found), ["v"]);
        raw.put(put("k", "v")).await.unwrap();
    }
}

/// Like an operator who replaces the machine of the leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_are_changed_right_after_their_leader_is_lost() {
    let mut cluster = Cluster::start(3, ClusterOptions::new().steady());
    cluster.wait_healthy().await;
    let leader = cluster.leader().await;
    let others: Vec<_> = cluster.all().into_iter().filter(|i| *i != leader).collect();
    let [one, two] = [others[0], others[1]].map(|index| cluster.admin(index));
    cluster.kill(leader);
    let ask = async { tokio::join!(one.member_remove(1234), two.member_remove(1234)) };
    // A request that waited for the old leader would end only with the request timeout.
    let responses = within(PATIENCE, "the next leader's answer", ask).await;
    for response in [responses.0, responses.1] {
        assert_eq!(response.unwrap_err().code(), Code::NotFound);
    }
}
