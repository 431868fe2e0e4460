//! Restores a lost cluster from a snapshot of one member.

use super::{holdfastctl, holdfastctl_in};
use crate::data::{ctl, with_history};
use holdfast_harness::cluster::{Cluster, ClusterOptions, Tenant};
use holdfast_harness::wire::{get, put, put_leased, revision};
use holdfast_harness::{
    ROOT_PASSWORD, Raw, RawWatch, holdfast_only, outcome, require_root, soon, unidentified,
    watch_key,
};
use holdfast_proto::etcdserverpb as pb;
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::Path;

const WRITES: i64 = 50;

/// Restores the data directory of a member, with the history of the snapshot.
pub(super) fn restore(cluster: &Cluster, index: usize, file: &str) -> Result<String, String> {
    let named = |index: usize| {
        let member = cluster.member(index);
        format!("{}={}", member.name(), member.peer_url())
    };
    let members: Vec<String> = cluster.all().into_iter().map(named).collect();
    let member = cluster.member(index);
    let mut restore = ctl(&std::env::temp_dir(), "snapshot restore");
    outcome(with_history(&mut restore).args([
        file,
        &cluster.encryption_key().unwrap(),
        &format!("--data-dir={}", member.data_dir().display()),
        &format!("--name={}", member.name()),
        &format!("--initial-cluster={}", members.join(",")),
        &format!("--initial-advertise-peer-urls={}", member.peer_url()),
    ]))
}

async fn fill(raw: &Raw) {
    for number in 0..WRITES {
        raw.put(put("counter", &number.to_string())).await.unwrap();
    }
    let lease = pb::LeaseGrantRequest { ttl: 600, id: 77 };
    raw.grant(lease).await.unwrap();
    raw.put(put_leased("leased", "yes", 77)).await.unwrap();
    raw.change_password("root", ROOT_PASSWORD).await.unwrap();
}

/// Saves a snapshot of the tenant of the test.
async fn save(cluster: &Cluster, file: &str) {
    let endpoint = format!("--endpoints={}", cluster.member(0).endpoint());
    let arguments = [&endpoint, "--dial-timeout=20s", "snapshot", "save", file];
    holdfastctl_in(cluster, Tenant::Inside, &arguments)
        .await
        .unwrap();
}

async fn check_restore(size: usize) {
    let cluster = Cluster::start(size, ClusterOptions::new().steady());
    fill(&cluster.raw(0)).await;
    let root = cluster.raw(0).login("root", ROOT_PASSWORD).await.unwrap();
    let before = root.hash_kv(0).await.unwrap();
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("backup");
    let file = file.to_str().unwrap();
    // Another command may be writing a snapshot with the same name.
    let others = format!("{file}.part");
    fs::write(&others, "half").unwrap();
    save(&cluster, file).await;
    assert_eq!(fs::read(&others).unwrap(), b"half");
    // Written after the snapshot, so it will be lost.
    root.put(put("later", "no")).await.unwrap();
    let status = holdfastctl(&["snapshot", "status", file, "-w", "fields"]).await;
    let status = status.unwrap();
    assert!(
        status.contains(&format!("\"Revision\" : {}\n", WRITES + 2)),
        "{status}"
    );

    let refusal = restore(&cluster, 0, file).unwrap_err();
    assert!(refusal.contains("has a member's data"), "{refusal}");
    drop(cluster);
    // The tenant becomes `default` of a new cluster.
    let mut cluster = Cluster::start(size, ClusterOptions::new().steady().missing(size));
    for index in cluster.all() {
        restore(&cluster, index, file).unwrap();
    }
    // Simulates an interrupted restore: the member must not start, and the restore can be repeated.
    fs::remove_file(cluster.member(0).data_dir().join("identity")).unwrap();
    let exit = cluster.try_restart(0).unwrap_err();
    assert!(
        exit.logged("If `snapshot restore` was interrupted"),
        "{exit:#?}"
    );
    restore(&cluster, 0, file).unwrap();
    // Also start a second time, when the log has entries.
    for _ in 0..2 {
        cluster.restart_all(&cluster.all());
        for index in cluster.all() {
            check(&cluster.raw_as(index, ""), &before, size).await;
        }
        for index in cluster.all() {
            cluster.kill(index);
        }
    }
    // A restore must not mix a snapshot with existing data of a member.
    let identity = cluster.member(0).data_dir().join("identity");
    let kept = folder.path().join("identity");
    fs::copy(&identity, &kept).unwrap();
    fs::remove_file(&identity).unwrap();
    let refusal = restore(&cluster, 0, file).unwrap_err();
    assert!(refusal.contains("raft log of another member"), "{refusal}");
    fs::copy(&kept, &identity).unwrap();

    cluster.restart_all(&cluster.all());
    let root = cluster.raw(0).login("root", ROOT_PASSWORD).await.unwrap();
    let written = root.put(put("later", "again")).await.unwrap();
    assert_eq!(revision(&written.header), WRITES + 3);
    root.revoke(77).await.unwrap();
    assert!(root.range(get("leased")).await.unwrap().kvs.is_empty());
}

/// Checks that a restored member has the authentication, hash, lease and history of the snapshot,
/// and `size` members. `raw` is a client without a user.
async fn check(raw: &Raw, before: &pb::HashKvResponse, size: usize) {
    unidentified(raw.range(get("counter")).await);
    let root = raw.login("root", ROOT_PASSWORD).await.unwrap();
    let now = root.hash_kv(0).await.unwrap();
    assert_eq!((now.hash, revision(&now.header)), (before.hash, WRITES + 2));
    assert_eq!(root.leases().await.unwrap(), [77]);
    assert_eq!(root.member_list().await.unwrap().len(), size);
    let (mut watch, _) = RawWatch::on(
        &root,
        pb::WatchCreateRequest {
            start_revision: 2,
            ..watch_key("counter")
        },
    )
    .await;
    let events = soon("the history", watch.events(WRITES as usize)).await;
    assert_eq!(events.len() as i64, WRITES);
}

#[tokio::test]
async fn a_single_member_is_restored_from_a_backup() {
    holdfast_only!();
    check_restore(1).await;
}

#[tokio::test]
#[ignore = "slow: starts a cluster for one more case"]
async fn three_members_are_restored_from_one_backup() {
    holdfast_only!();
    check_restore(3).await;
}

#[tokio::test]
#[ignore = "slow: runs 50 restores"]
async fn the_restore_of_a_damaged_backup_is_refused() {
    holdfast_only!();
    let cluster = Cluster::start(1, ClusterOptions::new());
    fill(&cluster.raw(0)).await;
    let folder = tempfile::tempdir().unwrap();
    let at = |name: &str| folder.path().join(name);
    let saved = at("backup");
    save(&cluster, saved.to_str().unwrap()).await;
    let whole = fs::read(&saved).unwrap();
    let (file, data) = (at("damaged"), at("data"));
    let refusal = async |bytes: &[u8]| {
        fs::write(&file, bytes).unwrap();
        let data = format!("--data-dir={}", data.display());
        let output = holdfastctl(&["snapshot", "restore", file.to_str().unwrap(), &data]).await;
        assert!(!Path::exists(&at("data")), "nothing was made");
        output.unwrap_err()
    };
    // The file has one flipped bit, is cut short, or has extra bytes.
    for offset in (0..whole.len()).step_by(whole.len() / 40) {
        let mut changed = whole.clone();
        changed[offset] ^= 1;
        let output = refusal(&changed).await;
        assert!(
            output.contains(file.to_str().unwrap()),
            "{offset}: {output}"
        );
    }
    for length in [
        0,
        7,
        8,
        12,
        16,
        300,
        whole.len() / 2,
        whole.len() - 33,
        whole.len() - 1,
    ] {
        let output = refusal(&whole[..length]).await;
        assert!(
            output.contains(file.to_str().unwrap()),
            "{length}: {output}"
        );
    }
    let mut longer = whole.clone();
    longer.extend([0; 512]);
    refusal(&longer).await;
    // The header of an etcd database file.
    let mut database = vec![0; 32 << 10];
    database[8] = 4;
    database[16..20].copy_from_slice(&0xED0C_DAED_u32.to_le_bytes());
    assert!(
        refusal(&database)
            .await
            .contains("first two pages are damaged")
    );
}

/// Rows are written while the file is verified, and its checksum comes last.
#[tokio::test]
async fn the_failed_restore_of_a_large_backup_with_a_damaged_end_leaves_no_data() {
    holdfast_only!();
    let cluster = Cluster::start(1, ClusterOptions::new());
    for _ in 0..12 {
        let large = put("large", &"v".repeat(1 << 20));
        cluster.raw(0).put(large).await.unwrap();
    }
    let folder = tempfile::tempdir().unwrap();
    let at = |name: &str| folder.path().join(name).display().to_string();
    save(&cluster, &at("backup")).await;
    let mut bytes = fs::read(at("backup")).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(at("backup"), bytes).unwrap();
    fs::create_dir_all(at("volume/lost+found")).unwrap();
    for data in ["volume", "volume/new/data"] {
        let to = format!("--data-dir={}", at(data));
        let output = holdfastctl(&["snapshot", "restore", &at("backup"), &to]).await;
        assert!(output.unwrap_err().contains("does not match"));
        let left = fs::read_dir(at("volume")).unwrap();
        let left: Vec<_> = left.map(|entry| entry.unwrap().file_name()).collect();
        assert_eq!(left, ["lost+found"]);
    }
    // An existing directory for the store, such as a mount point, stays and is left empty.
    fs::create_dir(at("volume/store")).unwrap();
    let to = format!("--data-dir={}", at("volume"));
    let output = holdfastctl(&["snapshot", "restore", &at("backup"), &to]).await;
    assert!(output.unwrap_err().contains("does not match"));
    assert_eq!(fs::read_dir(at("volume/store")).unwrap().count(), 0);
}

/// Like an administrator who restores data as `root` for the service's user.
#[tokio::test]
#[ignore = "needs root"]
async fn restored_files_belong_to_the_owner_of_the_directory() {
    holdfast_only!();
    const OTHER_UID: u32 = 65_534;
    let cluster = Cluster::start(1, ClusterOptions::new());
    let folder = tempfile::tempdir().unwrap();
    let (file, data) = (folder.path().join("backup"), folder.path().join("data"));
    let file = file.to_str().unwrap();
    save(&cluster, file).await;
    fs::create_dir(&data).unwrap();
    fs::set_permissions(folder.path(), Permissions::from_mode(0o755)).unwrap();
    require_root();
    chown(&data, Some(OTHER_UID), Some(OTHER_UID)).unwrap();
    let to = format!("--data-dir={}", data.display());
    holdfastctl(&["snapshot", "restore", file, &to])
        .await
        .unwrap();
    let made = fs::read_dir(&data).unwrap();
    let made = made.map(|entry| entry.unwrap().metadata().unwrap().uid());
    let owners: Vec<u32> = made.collect();
    assert!(
        owners.len() > 3 && owners.iter().all(|owner| *owner == OTHER_UID),
        "{owners:?}"
    );
}
