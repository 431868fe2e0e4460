//! A cluster whose state has filled the members' memory.

#[cfg(feature = "all")]
mod peaks;

use crate::damage::{ctl, wait_for_status};
use holdfast_harness::{
    MIB, PATIENCE, Raw,
    cluster::{Cluster, ClusterOptions, Tenant},
    eventually, holdfast_only,
    wire::{del_range, get, in_groups, put, revision},
};
use holdfast_proto::etcdserverpb::LeaseGrantRequest;
use tonic::{Code, Status};

const REFUSAL: &str = "no memory left on the members";

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Result<T, Status>) {
    let status = result.unwrap_err();
    let is_refusal = status.code() == Code::ResourceExhausted && status.message().contains(REFUSAL);
    assert!(is_refusal, "{status}");
}

/// Writes long keys that begin with `k` until the cluster refuses them.
async fn fill(root: &Raw) {
    for round in 0..2_000 {
        let key = |number| format!("k{round}/{number:02000}");
        let puts = (0..50).map(|number| put(&key(number), ""));
        if let refused @ Err(_) = root.txn(in_groups(puts)).await {
            return assert_refused(refused);
        }
    }
    panic!("200 MB of keys were accepted");
}

#[tokio::test]
async fn the_smallest_voter_limits_the_largest_tenant_which_can_free_the_memory_again() {
    holdfast_only!();
    let limit = (64 * MIB).to_string();
    let options = ClusterOptions::new().idle_neighbour();
    let cluster = Cluster::start(
        3,
        options.member_env(2, "HOLDFAST_MEMORY_LIMIT_BYTES", &limit),
    );
    let root = cluster.raw(0);
    let grant = |id| root.grant(LeaseGrantRequest { id, ttl: 600 });
    grant(1).await.unwrap();
    fill(&root).await;
    let bound = cluster.metric(0, "holdfast_state_memory_max_bytes").await;
    let used = cluster.metric(0, "holdfast_state_memory_bytes").await;
    assert_eq!(bound as u64, 64 * MIB / 5 * 2);
    assert!(used > 0.9 * bound, "{used}");

    assert_refused(root.put(put("k", "")).await);
    assert_refused(grant(2).await);
    assert!(
        ctl(&cluster, Tenant::Default, "tenant create new")
            .1
            .contains(REFUSAL)
    );
    wait_for_status(&cluster, "Memory is short, so puts are refused").await;
    let status = ctl(&cluster, Tenant::Default, "status").1;
    let status = Vec::from_iter(status.split_whitespace()).join(" ");
    let blames = ["tenant inside has most", "fit into member m2"];
    assert!(blames.iter().all(|it| status.contains(it)), "{status}");
    let neighbour = cluster.client(Tenant::Neighbour, 0, "root");
    neighbour.put(put("k", "v")).await.unwrap();
    root.range(get("k")).await.unwrap();
    assert_eq!(root.keep_alive(1).await.unwrap(), 600);
    root.revoke(1).await.unwrap();
    let file = cluster.member(0).data_dir().with_file_name("full.db");
    for command in ["user add ada --no-password", "cert revoke --serial=abc"] {
        let (code, output) = ctl(&cluster, Tenant::Inside, command);
        assert_eq!(code, 0, "{output}");
    }
    let (code, output) = ctl(
        &cluster,
        Tenant::Inside,
        &format!("snapshot save {}", file.display()),
    );
    assert_eq!(code, 0, "{output}");
    ctl(
        &cluster,
        Tenant::Default,
        "tenant update neighbour --reset-limit=bytes",
    );
    let second_copy = format!(
        "restore tenant neighbour {} --tenant=inside",
        file.display()
    );
    let (_, output) = ctl(&cluster, Tenant::Neighbour, &second_copy);
    assert!(output.contains(REFUSAL), "{output}");

    // The first compaction keeps the tombstones of its own revision. The tenant stays too large.
    let deleted = root.delete(del_range("k2", "l")).await.unwrap();
    root.compact_physically(revision(&deleted.header))
        .await
        .unwrap();
    let written = async || root.put(put("k", "")).await.ok();
    let written = eventually(PATIENCE, "a small write is accepted", written).await;
    root.compact_physically(revision(&written.header))
        .await
        .unwrap();
    let is_free = async || {
        let used = cluster.metric(0, "holdfast_state_memory_bytes").await;
        (used < bound / 2.0).then_some(())
    };
    eventually(PATIENCE, "the memory is free", is_free).await;
    let (code, output) = ctl(&cluster, Tenant::Default, "tenant create new");
    assert_eq!(code, 0, "{output}");
}
