//! An interrupted recovery at startup must not prevent the next start.

use holdfast_harness::{
    PATIENCE, Server,
    cluster::{Cluster, ClusterOptions},
    eventually,
    fault_disk::{Fault, FaultDisk},
    wire::{keys, put, random_value, range},
};
use rustix::io::Errno;

const VALUE_BYTES: usize = 400_000;
/// Enough data that the store has written tables since its last checkpoint.
const PUTS: usize = 90;
/// More than the number of store writes during a start.
const WRITES: u64 = 60;

const FORCE: &str = "--force-new-cluster";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts the server 44 times"]
async fn a_start_that_is_interrupted_at_any_write_loses_no_data() {
    for error in [Errno::NOSPC, Errno::IO] {
        let disk = FaultDisk::new();
        let mut server = Server::start_with(disk.options());
        let raw = server.raw().await;
        for index in 0..PUTS {
            let mut request = put(&format!("k/{index:04}"), "");
            request.value = random_value(VALUE_BYTES);
            raw.put(request).await.unwrap();
        }
        server.kill();
        for write in (0..WRITES).step_by(3) {
            disk.inject(&Fault::failed_write("/store/", error).after(write).times(1));
            // The server may start or exit.
            let _ = server.try_restart();
            server.kill();
            disk.heal();
        }
        server.restart();
        let found = server.raw().await.range(range("k/", "k0")).await.unwrap();
        assert_eq!(keys(&found).len(), PUTS);
    }
}

/// The identity is written last in a first start.
#[tokio::test]
#[ignore = "slow: starts a cluster for one more case"]
async fn the_member_list_of_an_interrupted_first_start_is_discarded() {
    let disk = FaultDisk::new();
    let options = ClusterOptions::new().steady().disk(0, &disk).missing(3);
    let mut cluster = Cluster::start(3, options);
    let alone = format!("--initial-cluster=m0={}", cluster.member(0).peer_url());
    disk.inject(&Fault::failed_write("/identity", Errno::NOSPC));
    for flag in [alone.as_str(), FORCE] {
        let exit = cluster.try_restart_with(0, flag).unwrap_err();
        assert!(exit.failed() && exit.logged("identity: "), "{exit:#?}");
    }
    disk.heal();

    cluster.restart_all(&[0, 1, 2]);
    for member in 0..3 {
        let members = cluster.raw(member).member_list().await.unwrap();
        assert_eq!(members.len(), 3, "m{member} knows {members:?}");
    }
}

#[tokio::test]
#[ignore = "slow: starts a cluster for one more case"]
async fn a_member_can_join_a_cluster_after_its_own_bootstrap_was_interrupted() {
    let disk = FaultDisk::new();
    let mut cluster = Cluster::start(1, ClusterOptions::new().steady().disk(1, &disk));
    let (joiner, _) = cluster.add_unstarted(false).await;
    let alone = format!("--initial-cluster=m1={}", cluster.member(joiner).peer_url());
    disk.inject(&Fault::failed_write("/identity", Errno::NOSPC));
    cluster.add_flag("--initial-cluster-state=new");
    cluster.try_restart_with(joiner, &alone).unwrap_err();
    disk.heal();

    cluster.restart_with(joiner, "--initial-cluster-state=existing");
    let members = cluster.raw(joiner).member_list().await.unwrap();
    assert_eq!(members.len(), 2, "{members:?}");
}

#[tokio::test]
#[cfg_attr(
    not(all(target_os = "linux", target_env = "gnu")),
    ignore = "needs Linux with glibc"
)]
async fn an_interrupted_first_start_with_force_new_cluster_can_be_repeated() {
    let disk = FaultDisk::new();
    let options = ClusterOptions::new().steady().disk(0, &disk).missing(3);
    let mut cluster = Cluster::start(3, options);
    disk.inject(&Fault::failed_write("/identity", Errno::NOSPC));
    cluster.try_restart_with(0, FORCE).unwrap_err();
    disk.heal();
    cluster.restart_with(0, FORCE);
    let members = cluster.raw(0).member_list().await.unwrap();
    assert_eq!(members.len(), 1, "{members:?}");
}

#[tokio::test]
#[ignore = "slow: starts a cluster for one more case"]
async fn a_member_that_never_received_the_data_starts_again() {
    let disk = FaultDisk::new();
    let mut cluster = Cluster::start(1, ClusterOptions::new().steady().disk(1, &disk));
    let (joiner, _) = cluster.add_unstarted(false).await;
    let fault = disk.inject(&Fault::failed_write("/generation-", Errno::IO));
    cluster.launch(joiner);
    eventually(PATIENCE, "a snapshot arrives", async || {
        (disk.hits(fault) > 0).then_some(())
    })
    .await;
    cluster.kill(joiner);
    disk.heal();
    cluster.restart(joiner);
    let members = cluster.raw(joiner).member_list().await.unwrap();
    assert_eq!(members.len(), 2, "{members:?}");
}
