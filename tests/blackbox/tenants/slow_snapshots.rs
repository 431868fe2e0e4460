//! The number of concurrent snapshots is limited. A stalled reader loses its snapshot only if
//! another client is waiting for one.

use super::create;
use holdfast_harness::security::{Site, snapshot};
use holdfast_harness::{soon, wire::put};
use holdfast_proto::etcdserverpb::{SnapshotRequest, maintenance_client::MaintenanceClient};
use std::time::Duration;

#[tokio::test]
#[ignore = "slow: pauses for longer than the server's read timeout"]
async fn a_paused_snapshot_ends_only_when_others_wait() {
    let site = Site::new();
    let server = site.strict(&[&site.backup_key()]);
    let admin = server.root().await;
    let paused = async |name| {
        let raw = create(&admin, name).await.raw(&server, "root").await;
        // More than the flow control windows hold.
        for key in 0..24 {
            raw.put(put(&key.to_string(), &"x".repeat(1 << 20)))
                .await
                .unwrap();
        }
        let mut client = MaintenanceClient::new(raw.carrier.clone());
        let mut stream = client
            .snapshot(SnapshotRequest {})
            .await
            .unwrap()
            .into_inner();
        stream.message().await.unwrap();
        (raw, stream)
    };
    // Four stalled snapshots reach the limit.
    let mut all = Vec::new();
    for name in ["a", "b", "c", "d"] {
        all.push(paused(name).await);
    }
    // No client waits, so the first snapshot can be completed even after a long pause.
    tokio::time::sleep(Duration::from_secs(33)).await;
    while all[0].1.message().await.unwrap().is_some() {}
    // At the limit again, a new snapshot displaces a stalled one.
    all.push(paused("e").await);
    soon("a place in the pool", snapshot(&admin)).await;
}
