//! The health reports by which the operator decides whether a member may stop.

use super::Release::{New, Old};
use holdfast_client::{Client, Options, Target};
use holdfast_harness::cluster::{Cluster, ClusterOptions, Tenant};
use holdfast_harness::{PATIENCE, eventually, holdfast_only};
use std::collections::BTreeSet;

async fn wait_for_peers(cluster: &Cluster, member: usize, expected: &[u64]) {
    let target = Target::parse(&cluster.member(member).endpoint(), true).unwrap();
    let tls = cluster.certificates().client(Tenant::Default, "root", "h2");
    let client = Client::new(vec![target], Some(tls), None, Options::default()).unwrap();
    eventually(PATIENCE, "the member reports its peers", async || {
        let peers = client.platform_health().await.ok()?.connected_peers;
        (BTreeSet::from_iter(&peers) == BTreeSet::from_iter(expected)).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: restarts a member"]
async fn voters_and_learners_of_both_releases_report_their_connected_peers() {
    holdfast_only!();
    let mut cluster = Cluster::start(1, Old.with(ClusterOptions::new().steady()));
    let voter_id = cluster.id(0).await;
    let (learner, learner_id) = cluster.add(true).await;
    wait_for_peers(&cluster, 0, &[learner_id]).await;
    wait_for_peers(&cluster, learner, &[voter_id]).await;
    cluster.kill(learner);
    wait_for_peers(&cluster, 0, &[]).await;
    New.install(&mut cluster);
    cluster.restart(learner);
    wait_for_peers(&cluster, learner, &[voter_id]).await;
}
