//! Deleted data leaves the store's files, and its space returns: on a full disk, and across kills.

use futures::future::join_all;
use holdfast_harness::{
    PATIENCE, Raw, Server, ServerOptions, SmallDisk,
    cluster::{Cluster, ClusterOptions, Tenant},
    eventually,
    fault_disk::{Fault, FaultDisk},
    wire::{IntoOp, always, del, del_range, get, put, revision},
};
use holdfast_proto::{
    admin::{TenantDeleteRequest, tenants_client::TenantsClient},
    etcdserverpb as pb,
};
use rand::{Rng, SeedableRng, rngs::SmallRng};
use std::{fs, path::Path, sync::LazyLock, time::Duration};
use tonic::{Code, Status};

const VALUE_BYTES: usize = 128 << 10;
/// Consecutive rows are in different groups, so deleting some groups empties no segment.
const GROUPS: usize = 32;
const DISK_MIB: usize = 1536;
/// A whole disk may have to be copied.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(120);

fn key(number: usize) -> String {
    format!("{:02}/{number}", number % GROUPS)
}

/// The value of row `number`, which cannot be compressed.
fn value(number: usize) -> &'static [u8] {
    static RANDOM: LazyLock<Vec<u8>> = LazyLock::new(|| {
        let mut bytes = vec![0; 2 * VALUE_BYTES];
        SmallRng::seed_from_u64(0).fill_bytes(&mut bytes);
        bytes
    });
    &RANDOM[number..][..VALUE_BYTES]
}

async fn write(raw: &Raw, number: usize) -> Result<(), Status> {
    let request = pb::PutRequest {
        value: value(number).into(),
        ..put(&key(number), "")
    };
    raw.put(request).await.map(drop)
}

/// Writes up to `rows_max` rows, eight at a time. Returns the number of rows before the first batch
/// with a refusal.
async fn fill(raw: &Raw, rows_max: usize) -> usize {
    for first in (0..rows_max).step_by(8) {
        let written = join_all((first..first + 8).map(|number| write(raw, number))).await;
        if let Some(refusal) = written.into_iter().find_map(Result::err) {
            assert_eq!(refusal.code(), Code::ResourceExhausted, "{refusal}");
            return first;
        }
    }
    rows_max
}

/// Deletes and compacts all but the first groups.
async fn keep(raw: &Raw, groups: usize) {
    let deleted = raw
        .delete(del_range(&format!("{groups:02}"), "99"))
        .await
        .unwrap();
    raw.compact(revision(&deleted.header)).await.unwrap();
}

/// Checks that, of the first `rows` rows, exactly those in the first `groups` groups exist.
async fn check(raw: &Raw, rows: usize, groups: usize) {
    for number in 0..rows {
        let found = raw.range(get(&key(number))).await.unwrap().kvs;
        let expected = (number % GROUPS < groups).then(|| value(number));
        assert!(
            found.first().map(|kv| &kv.value[..]) == expected,
            "{number}"
        );
    }
}

async fn defragment(raw: &Raw) -> Result<(), Status> {
    raw.maintenance
        .clone()
        .defragment(pb::DefragmentRequest {})
        .await
        .map(drop)
}

/// Whether any file below `path` has `text`. The server may remove files meanwhile.
pub(crate) fn contains(path: &Path, text: &str) -> bool {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().any(|entry| contains(&entry.path(), text)),
        Err(_) => {
            memchr::memmem::find(&fs::read(path).unwrap_or_default(), text.as_bytes()).is_some()
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn deleting_and_compacting_brings_writes_back_on_a_full_disk() {
    // `live_percent` is the part of the disk that the remaining rows take. With `has_filler`,
    // another program takes all the space that the member has left, and keeps it.
    for (live_percent, has_filler) in [(0, true), (50, true), (70, false)] {
        let disk = SmallDisk::mount(&format!("{DISK_MIB}m"));
        let server = Server::start_with(ServerOptions::new().idle_neighbour().data(disk.data()));
        let (raw, capacity) = (server.raw().await, (DISK_MIB << 20) / VALUE_BYTES);
        let mut rows = fill(&raw, capacity).await;
        // A refusal is final only when the log has given its space back.
        while rows * 100 < capacity * 74 {
            eventually(PATIENCE, "the disk takes more", async || {
                write(&raw, rows).await.ok()
            })
            .await;
            rows += 1;
        }
        while write(&raw, rows).await.is_ok() {
            rows += 1;
        }
        if has_filler {
            disk.fill();
        }
        let groups = (capacity * live_percent / 100 * GROUPS).div_ceil(rows);
        eprintln!("{rows} of {capacity} rows were accepted; {groups} of {GROUPS} groups stay");
        keep(&raw, groups).await;
        for number in rows..rows + 100 {
            eventually(RECOVERY_TIMEOUT, "writes are back", async || {
                write(&raw, number).await.ok()
            })
            .await;
        }
        check(&raw, rows, groups).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: writes hundreds of megabytes"]
async fn a_compaction_frees_space_if_the_disk_was_filled_while_the_store_lagged() {
    const CAPACITY: u64 = 512 << 20;
    let disk = FaultDisk::new();
    disk.set_capacity(CAPACITY);
    disk.set_foreign(70 << 20);
    let server = Server::start_with(disk.options().idle_neighbour());
    let raw = server.raw().await;
    let mut rows = fill(&raw, CAPACITY as usize / VALUE_BYTES).await;
    // These rows fit only after the log has returned its space, so it has none to return later.
    while rows * VALUE_BYTES < 240 << 20 {
        eventually(RECOVERY_TIMEOUT, "the disk takes more", async || {
            write(&raw, rows).await.ok()
        })
        .await;
        rows += 1;
    }
    disk.inject(&Fault::hung_write("/store/"));
    disk.set_foreign(0);
    // The loop ends when a put is refused, or waits for the store.
    while let Ok(Ok(())) = tokio::time::timeout(Duration::from_secs(2), write(&raw, rows)).await {
        rows += 1;
    }
    disk.set_foreign(CAPACITY - disk.used());
    disk.heal();
    keep(&raw, GROUPS / 2).await;
    wait_until_writable(&raw).await;
    check(&raw, rows, GROUPS / 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: writes hundreds of megabytes"]
async fn kills_and_power_cuts_during_reclaiming_lose_nothing() {
    let disk = FaultDisk::new();
    let mut server = Server::start_with(disk.options().idle_neighbour());
    let rows = fill(&server.raw().await, 160).await;
    // Each round ends in a later sync: of a new segment, of its name, or of the catalog.
    for (syncs, groups) in (0..16).zip((0..GROUPS).rev()) {
        let raw = server.raw().await;
        keep(&raw, groups).await;
        let fault = disk.inject(&Fault::slow_sync("/store/", 2 * PATIENCE).after(syncs));
        let call = tokio::spawn(async move { defragment(&raw).await });
        let is_there = async || (disk.hits(fault) > 0 || call.is_finished()).then_some(());
        eventually(PATIENCE, "the store is in that sync", is_there).await;
        server.kill();
        disk.heal();
        if syncs % 3 > 0 {
            disk.power_cut(syncs);
        }
        server.restart();
        check(&server.raw().await, rows, groups).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn defragment_and_the_removal_of_a_tenant_erase_its_data_on_each_member() {
    holdfast_harness::holdfast_only!();
    const SECRETS: [&str; 4] = ["Zq8#Lw2!", "Xv5%Jk7&", "Hb3@Nm9$", "Tc6*Yd4^"];
    let cluster = Cluster::start(3, ClusterOptions::new().idle_neighbour().unencrypted());
    let stored = |member| {
        SECRETS.map(|text| contains(&cluster.member(member).data_dir().join("store"), text))
    };
    let raw = cluster.raw(0);
    for pair in SECRETS.chunks(2) {
        raw.put(put(pair[0], pair[1])).await.unwrap();
    }
    let is_stored = async || {
        (0..3)
            .all(|member| stored(member) == [true; 4])
            .then_some(())
    };
    eventually(PATIENCE, "the rows are in the files", is_stored).await;
    raw.delete(del(SECRETS[0])).await.unwrap();
    // A compaction keeps a deletion at its own revision, for watches.
    let later = raw.put(put("later", "v")).await.unwrap();
    raw.compact(revision(&later.header)).await.unwrap();
    for member in 0..3 {
        cluster.raw(member).revision().await;
        defragment(&cluster.raw(member)).await.unwrap();
        assert_eq!(stored(member), [false, false, true, true]);
    }

    // The removal of the tenant erases the second key and value, too.
    let name = "inside".to_owned();
    let delete = TenantDeleteRequest {
        name,
        force: true,
        grace_seconds: Some(0),
    };
    TenantsClient::new(cluster.admin(0).carrier)
        .tenant_delete(delete)
        .await
        .unwrap();
    for member in 0..3 {
        let log = cluster.member(member).log();
        assert!(
            log.wait_after(0, "erased a removed tenant", PATIENCE)
                .is_some()
        );
        assert_eq!(stored(member), [false; 4]);
    }
    cluster.same_hash_in(Tenant::Default).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn the_removal_of_a_tenant_frees_its_files_on_a_disk_without_free_inodes() {
    let disk = SmallDisk::mount("1500m,nr_inodes=400");
    let cluster = Cluster::start(
        1,
        ClusterOptions::new().idle_neighbour().data(0, disk.data()),
    );
    let segments = disk.data().join("store/generation-0/segments");
    let files = || fs::read_dir(&segments).unwrap().count();
    fill(&cluster.raw(0), 72).await;
    // The defragmentation returns when the rows are in their two segments, of two files each.
    defragment(&cluster.raw(0)).await.unwrap();
    let before = files();
    disk.exhaust_inodes();
    let delete = TenantDeleteRequest {
        name: "inside".to_owned(),
        force: true,
        grace_seconds: Some(0),
    };
    TenantsClient::new(cluster.admin(0).carrier)
        .tenant_delete(delete)
        .await
        .unwrap();
    let log = cluster.member(0).log();
    assert!(
        log.wait_after(0, "erased a removed tenant", PATIENCE)
            .is_some()
    );
    assert!(files() <= before - 4);
}

async fn wait_until_writable(raw: &Raw) {
    eventually(RECOVERY_TIMEOUT, "writes are back", async || {
        write(raw, 0).await.ok()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn tombstones_that_do_not_fit_on_the_disk_block_no_compaction() {
    let disk = SmallDisk::mount("400m");
    let server = Server::start_with(ServerOptions::new().idle_neighbour().data(disk.data()));
    let (raw, mut random) = (server.raw().await, SmallRng::seed_from_u64(0));
    let mut long_key = |number| {
        let mut name = [0; 1_000];
        random.fill_bytes(&mut name);
        pb::PutRequest {
            key: [key(number).as_bytes(), &name].concat().into(),
            ..put("", "")
        }
        .op()
    };
    while raw
        .txn(always((0..128).map(&mut long_key).collect()))
        .await
        .is_ok()
    {}
    disk.fill();
    for group in (0..GROUPS).rev() {
        // Beyond the limit of rows in memory, the deletions go on after a compaction.
        let delete = async || {
            let deleted = raw.delete(del_range(&format!("{group:02}"), "99")).await;
            if deleted.is_err() {
                let _ = raw.compact(raw.revision().await).await;
            }
            deleted.ok()
        };
        eventually(RECOVERY_TIMEOUT, "the deletion is accepted", delete).await;
    }
    raw.compact(raw.revision().await).await.unwrap();
    wait_until_writable(&raw).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn a_member_on_a_disk_that_clients_have_filled_takes_a_small_snapshot() {
    let disk = SmallDisk::mount("400m");
    let options = ClusterOptions::new().idle_neighbour().data(1, disk.data());
    let mut cluster = Cluster::start(1, options);
    // The reserve for optional work is 100 MiB.
    let free = disk.data().with_file_name("free");
    fs::write(&free, vec![0; 95 << 20]).unwrap();
    disk.fill();
    fs::remove_file(free).unwrap();
    write(&cluster.raw(0), 0).await.unwrap();
    cluster.add(true).await;
    assert!(
        cluster
            .member(1)
            .log()
            .contains("store replaced by a snapshot")
    );
}
