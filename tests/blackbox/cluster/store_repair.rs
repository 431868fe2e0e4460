//! Damage outside of a tenant's files, in the store's catalog or in the Raft log. Copying a single
//! tenant from another member cannot repair it.

use holdfast_harness::{
    PATIENCE,
    cluster::{Cluster, ClusterOptions, Tenant},
    eventually,
    fault_disk::{Fault, FaultDisk},
    holdfast_only,
    wire::{get, put, values},
};
use holdfast_proto::admin::{
    HealthRequest, TenantDeleteRequest, admin_client::AdminClient, tenants_client::TenantsClient,
};
use holdfast_storage::Change;
use holdfast_storage::backend::{Store, StoreOptions};
use std::path::{Path, PathBuf};
use std::{fs, os::unix::fs::FileExt, time::Duration};

const DAMAGED_STORE_DIR: &str = "store.damaged-1";

fn files(path: &Path) -> Vec<PathBuf> {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().flat_map(|it| files(&it.path())).collect(),
        Err(_) => vec![path.to_owned()],
    }
}

/// Changes one byte in each file for which `find_offset` returns an offset.
fn flip(files: Vec<PathBuf>, find_offset: impl Fn(&[u8]) -> Option<usize>) {
    let flipped = files.iter().filter_map(|path| {
        let bytes = fs::read(path).ok()?;
        let at = find_offset(&bytes)?;
        let file = fs::File::options().write(true).open(path).ok()?;
        file.write_all_at(&[!*bytes.get(at)?], at as u64).ok()
    });
    assert!(flipped.count() > 0);
}

/// Byte 60 of a table is in its first block of records.
fn damage_catalog(data: &Path) {
    let mut all = files(&data.join("store"));
    all.retain(|path| {
        path.strip_prefix(data)
            .unwrap()
            .to_string_lossy()
            .contains("/catalog")
    });
    flip(all, |_| Some(60));
}

fn damage_log_entry(data: &Path, value: &str) {
    flip(files(&data.join("log")), |bytes| {
        bytes
            .windows(value.len())
            .take(1 << 20)
            .position(|it| it == value.as_bytes())
    });
}

#[track_caller]
fn wait_logged(cluster: &Cluster, member: usize, text: &str) {
    let log = cluster.member(member).log();
    assert!(log.wait_after(0, text, PATIENCE).is_some(), "{text}");
}

async fn write(cluster: &Cluster, member: usize, value: &str) {
    let raw = cluster.raw(member);
    eventually(PATIENCE, "a put", async || {
        raw.put(put("k", value)).await.ok()
    })
    .await;
}

async fn expect_value(cluster: &Cluster, member: usize, value: &str) {
    let raw = cluster.raw(member);
    let found = eventually(PATIENCE, "a read", async || raw.range(get("k")).await.ok()).await;
    assert_eq!(values(&found), [value]);
}

async fn remove_neighbour(cluster: &Cluster, member: usize) {
    let request = TenantDeleteRequest {
        name: "neighbour".to_owned(),
        force: true,
        grace_seconds: Some(0),
    };
    let mut tenants = TenantsClient::new(cluster.admin(member).carrier);
    tenants.tenant_delete(request).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn a_new_member_can_repair_its_catalog_as_soon_as_it_is_ready() {
    holdfast_only!();
    let disk = FaultDisk::new();
    disk.inject(&Fault::slow_sync("/peers", Duration::from_secs(1)));
    let options = ClusterOptions::new().idle_neighbour().disk(2, &disk);
    let mut cluster = Cluster::start(2, options);
    write(&cluster, 0, "before").await;
    let (new, _) = cluster.add(false).await;
    cluster.kill(new);
    damage_catalog(&disk.data());

    cluster.launch(new);
    wait_logged(&cluster, new, "repaired the store");
    expect_value(&cluster, new, "before").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_with_a_damaged_catalog_votes_serves_nothing_and_is_repaired() {
    holdfast_only!();
    let mut cluster = Cluster::start(3, ClusterOptions::new().idle_neighbour());
    write(&cluster, 0, "before").await;
    let (id, data) = (cluster.id(0).await, cluster.member(0).data_dir().to_owned());
    cluster.terminate(0);
    write(&cluster, 1, "missed").await;
    cluster.kill(1);
    cluster.kill(2);
    damage_catalog(&data);

    // The first start moves the damaged store aside. The second start finds an empty store, and
    // must still know that a repair is needed.
    for is_first in [true, false] {
        cluster.launch(0);
        wait_logged(&cluster, 0, "moved aside");
        let is_reported = async || {
            let page = cluster.page(0, "/readyz").await.ok()?;
            (page.status == 503 && page.text.contains("the store was damaged")).then_some(())
        };
        eventually(PATIENCE, "it is not ready", is_reported).await;
        if is_first {
            cluster.kill(0);
        }
    }

    // While these files exist, no snapshot can be stored.
    let obstacles = (1..200).map(|n| data.join(format!("store/generation-{n}")));
    obstacles
        .clone()
        .for_each(|path| fs::write(path, "").unwrap());
    // Member 2 stays down, so this write needs the vote of the damaged member.
    cluster.restart(1);
    write(&cluster, 1, "during").await;
    let is_in_status = async || {
        let mut admin = AdminClient::new(cluster.admin(1).carrier);
        let health = admin.health(HealthRequest::default()).await.ok()?;
        format!("{health:?}")
            .contains("repair on member m0")
            .then_some(())
    };
    eventually(PATIENCE, "the status names it", is_in_status).await;
    obstacles.for_each(|path| fs::remove_file(path).unwrap());

    expect_value(&cluster, 0, "during").await;
    assert_eq!(cluster.id(0).await, id);
    cluster.restart(2);
    cluster.same_hash().await;
    let is_audited =
        |path: &PathBuf| fs::read_to_string(path).is_ok_and(|it| it.contains("store was repaired"));
    eventually(PATIENCE, "an audit record", async || {
        files(&data.join("audit")).into_iter().find(is_audited)
    })
    .await;
    // The damaged store is kept until the erasure of a tenant, whose data it may contain.
    assert!(data.join(DAMAGED_STORE_DIR).exists());
    remove_neighbour(&cluster, 1).await;
    wait_logged(&cluster, 0, "erased a removed tenant");
    assert!(!data.join(DAMAGED_STORE_DIR).exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn a_catalog_that_is_damaged_while_it_is_used_is_repaired_by_the_next_start() {
    holdfast_only!();
    let mut cluster = Cluster::start(3, ClusterOptions::new().steady().idle_neighbour());
    write(&cluster, 0, "v").await;
    cluster.terminate(0);
    cluster.restart(0);
    let data = cluster.member(0).data_dir().to_owned();
    damage_catalog(&data);
    // An erasure rewrites the catalog.
    remove_neighbour(&cluster, 1).await;
    assert!(cluster.wait_exit(0, PATIENCE));
    for flag in ["--auto-repair=false", "--force-new-cluster"] {
        let exit = cluster.try_restart_with(0, flag).unwrap_err();
        assert!(exit.logged("is not repaired, because --"), "{exit:#?}");
        assert!(!data.join(DAMAGED_STORE_DIR).exists());
    }
    cluster.restart(0);
    expect_value(&cluster, 0, "v").await;
    wait_logged(&cluster, 0, "removed a damaged store");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn the_only_member_leaves_its_damaged_store_in_place() {
    holdfast_only!();
    let mut cluster = Cluster::start(
        1,
        ClusterOptions::new()
            .idle_neighbour()
            .flag("--snapshot-count=1")
            .flag("--log-level=debug"),
    );
    wait_logged(&cluster, 0, "saved snapshot");
    cluster.terminate(0);
    damage_catalog(cluster.member(0).data_dir());
    let exit = cluster.try_restart(0).unwrap_err();
    assert!(exit.logged("restore a backup"), "{exit:#?}");
    assert!(
        !cluster
            .member(0)
            .data_dir()
            .join(DAMAGED_STORE_DIR)
            .exists()
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn early_log_damage_and_invalid_records_are_repaired_but_late_log_damage_is_refused() {
    holdfast_only!();
    let mut cluster = Cluster::start(
        3,
        ClusterOptions::new()
            .steady()
            .idle_neighbour()
            .unencrypted(),
    );
    let data = cluster.member(0).data_dir().to_owned();
    // First case: damage in a log entry that the store's checkpoint covers is cut away.
    for value in ["Zq8#Lw2!", "second", "third"] {
        write(&cluster, 0, value).await;
    }
    cluster.terminate(0);
    damage_log_entry(&data, "Zq8#Lw2!");
    cluster.restart(0);
    wait_logged(&cluster, 0, "cut away a damaged part of the raft log");

    // Second case: the store has a state record of an unknown kind.
    cluster.terminate(0);
    let (store, opened) = Store::open(&data.join("store"), StoreOptions::default()).unwrap();
    store.stage(
        opened.applied,
        vec![Change::PutMeta(vec![0xfe].into(), "".into())],
    );
    store.persist().unwrap();
    store.checkpoint().unwrap();
    drop(store);
    cluster.restart(0);
    wait_logged(&cluster, 0, "repaired the store");
    cluster.same_hash().await;

    // Third case: the store is replaced by an earlier copy, so it needs the damaged entry.
    cluster.terminate(0);
    holdfast_harness::copy_folder(&data.join("store"), &data.join("copy"));
    cluster.restart(0);
    write(&cluster, 0, "Xv5%Jk7&").await;
    write(&cluster, 0, "last").await;
    cluster.kill(0);
    fs::remove_dir_all(data.join("store")).unwrap();
    fs::rename(data.join("copy"), data.join("store")).unwrap();
    damage_log_entry(&data, "Xv5%Jk7&");
    // While the store cannot be opened for another reason than damage, the member is not given up.
    let generations = fs::read_dir(data.join("store")).unwrap().flatten();
    let mut folders = generations.map(|entry| entry.path());
    let generation = folders.find(|path| path.join("segments").exists());
    let obstacle = generation.unwrap().join("fingerprint");
    fs::create_dir(&obstacle).unwrap();
    let exit = cluster.try_restart(0).unwrap_err();
    assert!(
        exit.code() == Some(1) && exit.logged("fingerprint"),
        "{exit:#?}"
    );
    fs::remove_dir(obstacle).unwrap();
    let exit = cluster.try_restart(0).unwrap_err();
    assert_eq!(exit.code(), Some(88), "{exit:#?}");
    assert!(
        exit.logged("damaged at offset") && exit.logged("add it again as a new one"),
        "{exit:#?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_that_can_be_cut_is_not_given_up_while_the_store_cannot_be_opened() {
    holdfast_only!();
    let options = ClusterOptions::new().idle_neighbour().unencrypted();
    let mut cluster = Cluster::start(1, options);
    let data = cluster.member(0).data_dir().to_owned();
    for value in ["Zq8#Lw2!", "second", "third"] {
        write(&cluster, 0, value).await;
    }
    cluster.terminate(0);
    damage_log_entry(&data, "Zq8#Lw2!");

    // The lock stands for any passing failure, such as a full disk. After the code 88, the
    // operator would delete the member's data.
    let locked = Store::open(&data.join("store"), StoreOptions::default()).unwrap();
    let exit = cluster.try_restart(0).unwrap_err();
    assert_eq!(exit.code(), Some(1), "{exit:#?}");
    assert!(exit.logged("in use by another process"), "{exit:#?}");
    drop(locked);
    cluster.restart(0);
    expect_value(&cluster, 0, "third").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_needs_the_users_of_its_quarantined_default_tenant_gets_a_snapshot() {
    holdfast_only!();
    let mut cluster = Cluster::start(3, ClusterOptions::new().steady().idle_neighbour());
    cluster.terminate(0);
    // Unlike damage, this quarantine is not repaired before the commands below.
    cluster.restart_with(0, "--quarantine-tenants=default");
    let admin = cluster.admin(1);
    admin.user_add_without_password("ops").await.unwrap();
    admin.user_grant_role("ops", "root").await.unwrap();
    remove_neighbour(&cluster, 1).await;
    write(&cluster, 1, "after").await;
    wait_logged(&cluster, 0, "installed a snapshot");
    expect_value(&cluster, 0, "after").await;
    cluster.same_hash_in(Tenant::Inside).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_erasure_leaves_only_the_segments_of_quarantined_tenants_in_a_damaged_store() {
    holdfast_only!();
    let mut cluster = Cluster::start(1, ClusterOptions::new().idle_neighbour());
    write(&cluster, 0, "v").await;
    let neighbour = cluster.client(Tenant::Neighbour, 0, "root");
    neighbour.put(put("k", "v")).await.unwrap();
    cluster.terminate(0);
    let data = cluster.member(0).data_dir().to_owned();
    let damaged = data.join(DAMAGED_STORE_DIR);
    holdfast_harness::copy_folder(&data.join("store"), &damaged);
    cluster.restart_with(0, "--quarantine-tenants=inside");
    remove_neighbour(&cluster, 0).await;
    wait_logged(&cluster, 0, "erased a removed tenant");
    let left = files(&damaged);
    let is_of_inside = |path: &PathBuf| path.to_string_lossy().contains("/segments/3-");
    assert!(left.len() == 2 && left.iter().all(is_of_inside), "{left:?}");
}

#[test]
fn a_store_stops_writing_after_a_read_has_met_damage_in_its_catalog() {
    let data = tempfile::tempdir().unwrap();
    let open = || {
        Store::open(&data.path().join("store"), StoreOptions::default())
            .unwrap()
            .0
    };
    let store = open();
    let record = |n: u32| {
        Change::PutMeta(
            n.to_string().into(),
            holdfast_harness::wire::random_value(1000),
        )
    };
    store.stage_between_entries((0..500).map(record).collect());
    store.persist().unwrap();
    store.checkpoint().unwrap();
    drop(store);
    let store = open();
    flip(files(data.path()), |_| Some(250_000));
    store.check_catalog().unwrap();
    assert!(store.meta(&[]).unwrap_err().is_catalog_damage());
    let error = store.check_catalog().unwrap_err().to_string();
    assert!(error.contains("its catalog is damaged"), "{error}");
}
