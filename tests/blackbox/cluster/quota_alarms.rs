//! The leader clears the alarm NOSPACE of a tenant that has space again.

use crate::tenants::limits::limit;
use holdfast_harness::{
    PATIENCE,
    cluster::{Cluster, ClusterOptions, Tenant},
    eventually, holdfast_only,
    wire::put,
};
use holdfast_proto::etcdserverpb::AlarmRequest;
use tonic::Code;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_leader_clears_the_alarm_of_a_dead_member_only_for_a_tenant_with_space() {
    holdfast_only!();
    let mut cluster = Cluster::start(3, ClusterOptions::new().steady().idle_neighbour());
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let admin = cluster.admin(follower);
    let [inside, neighbour] =
        [Tenant::Inside, Tenant::Neighbour].map(|it| cluster.client(it, follower, "root"));
    let value = "v".repeat(2_000);
    for (tenant, name) in [(Tenant::Inside, "inside"), (Tenant::Neighbour, "neighbour")] {
        let raw = cluster.client(tenant, leader, "root");
        raw.put(put("k", &value)).await.unwrap();
        limit(&admin, name, &[("bytes", 1_000)]).await.unwrap();
        eventually(PATIENCE, "the alarm", async || {
            let refusal = raw.put(put("k", &value)).await.err()?;
            assert_eq!(refusal.code(), Code::ResourceExhausted, "{refusal}");
            raw.alarm(AlarmRequest::default()).await.ok()?.alarms.pop()
        })
        .await;
    }

    cluster.kill(leader);
    cluster.leader().await;
    eventually(PATIENCE, "a larger quota", async || {
        limit(&admin, "inside", &[("bytes", 1 << 20)]).await.ok()
    })
    .await;
    eventually(PATIENCE, "a put", async || {
        inside.put(put("k", &value)).await.ok()
    })
    .await;
    let alarms = neighbour.alarm(AlarmRequest::default()).await.unwrap();
    assert_eq!(alarms.alarms.len(), 1);
}
