//! The conversion of the store's catalog from its old format to fjall. A newly created member also
//! goes through this conversion.

use super::{
    Release::{New, Old},
    finalize,
};
use holdfast_harness::{
    PATIENCE, Server,
    cluster::{Cluster, ClusterOptions},
    eventually,
    fault_disk::{Fault, FaultDisk},
    holdfast_only,
    wire::{get, put},
};
use rustix::io::Errno;
use std::{path::Path, time::SystemTime};

const CONVERTED: &str = "converted the store's catalog";

/// Two moments during the conversion.
fn conversion_times(data: &Path) -> Option<[SystemTime; 2]> {
    let catalog = data.join("store/generation-0/catalog");
    let changed_at = |name| catalog.join(name).metadata().ok()?.modified().ok();
    Some([changed_at("fjall/lock")?, changed_at("fjall/0.jnl")?])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(
    not(all(target_os = "linux", target_env = "gnu")),
    ignore = "needs Linux with glibc"
)]
async fn members_convert_their_catalogs_in_the_order_of_their_ids() {
    holdfast_only!();
    let disks = [FaultDisk::new(), FaultDisk::new(), FaultDisk::new()];
    let mut options = Old.with(ClusterOptions::new());
    for (index, disk) in disks.iter().enumerate() {
        // Otherwise a new member of this build converts at its first start.
        disk.inject(&Fault::failed_write(
            "/fjall.new/keyspaces/1/tables/",
            Errno::NOSPC,
        ));
        options = options.disk(index, disk);
    }
    let mut cluster = Cluster::start(3, options);
    cluster.raw(0).put(put("k", "v")).await.unwrap();
    New.roll_out(&mut cluster, &[0, 1, 2]);
    finalize(&cluster, 0).await;
    for index in 0..3 {
        cluster.terminate(index);
    }
    disks.iter().for_each(FaultDisk::heal);
    cluster.restart_all(&[0, 1, 2]);
    let mut members = Vec::new();
    for index in 0..3 {
        let times = async || conversion_times(cluster.member(index).data_dir());
        members.push((
            cluster.id(index).await,
            eventually(PATIENCE, "the conversion", times).await,
        ));
        assert_eq!(cluster.raw(index).range(get("k")).await.unwrap().count, 1);
    }
    members.sort();
    assert!(
        members.iter().flat_map(|(_, times)| times).is_sorted(),
        "{members:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: restarts a member in several syncs of the conversion"]
async fn a_full_disk_or_a_power_cut_during_the_conversion_loses_nothing() {
    // Each round fails a later sync, until a conversion completes. The first 40 syncs only create
    // the empty database, so few of them are tried.
    let step = if holdfast_harness::full_size() { 1 } else { 5 };
    for syncs in (0..40).step_by(13 * step).chain((40..).step_by(step)) {
        let disk = FaultDisk::new();
        disk.inject(&Fault::failed_write(
            "/fjall.new/keyspaces/1/tables/",
            Errno::NOSPC,
        ));
        let mut server = Server::start_with(disk.options());
        assert!(
            server
                .log()
                .wait_after(0, "keeps its old catalog", PATIENCE)
                .is_some()
        );
        server.raw().await.put(put("k", "v")).await.unwrap();
        server.terminate();
        disk.heal();
        let fault = disk.inject(&Fault::failed_sync("/catalog").after(syncs));
        let mut is_converted = false;
        if server.try_restart().is_ok() {
            let has_ended =
                async || (disk.hits(fault) > 0 || server.log().contains(CONVERTED)).then_some(());
            eventually(PATIENCE, "the conversion ends", has_ended).await;
            is_converted = server.log().contains(CONVERTED);
            server.kill();
        }
        disk.heal();
        disk.power_cut(syncs);
        server.restart();
        assert!(!disk.data().join("store.damaged-1").exists(), "{syncs}");
        assert_eq!(server.raw().await.range(get("k")).await.unwrap().count, 1);
        eventually(PATIENCE, "the conversion", async || {
            conversion_times(&disk.data())
        })
        .await;
        if is_converted {
            break;
        }
    }
}
