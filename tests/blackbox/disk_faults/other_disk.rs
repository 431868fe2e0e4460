//! Another disk with the data of another node is mounted over the data directory of a running
//! member.

use holdfast_harness::{
    PATIENCE, Server, ServerOptions, SmallDisk, copy_folder,
    wire::{get, put},
};
use std::{collections::BTreeMap, fs, path::Path};

const VALUE_BYTES: usize = 500_000;
/// More data than the store keeps in memory.
const PUTS: usize = 60;

/// The paths and contents of all files below a directory.
fn contents(folder: &Path) -> BTreeMap<String, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(contents(&path));
        } else {
            found.insert(path.display().to_string(), fs::read(&path).unwrap());
        }
    }
    found
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn a_disk_that_is_mounted_over_the_data_directory_is_not_modified() {
    let disk = SmallDisk::mount("600m");
    let mut server = Server::start_with(ServerOptions::new().data(disk.data()));
    let raw = server.raw().await;
    raw.put(put("who", "the other")).await.unwrap();
    server.terminate();
    let other = tempfile::tempdir().unwrap();
    let other = other.path().join("data");
    copy_folder(&disk.data(), &other);
    server.restart();

    let raw = server.raw().await;
    disk.cover();
    copy_folder(&other, &disk.data());
    let before = contents(&disk.data().join("store"));
    let value = "v".repeat(VALUE_BYTES);
    for index in 0..PUTS {
        // Write until the member has noticed the change.
        if raw.put(put(&format!("k/{index}"), &value)).await.is_err() {
            break;
        }
    }
    assert!(server.wait_exit(PATIENCE).is_some());
    let after = contents(&disk.data().join("store"));
    assert!(before == after, "the other member's store was changed");

    fs::set_permissions(
        disk.data(),
        std::os::unix::fs::PermissionsExt::from_mode(0o700),
    )
    .unwrap();
    server.restart();
    let found = server.raw().await.range(get("who")).await.unwrap();
    assert_eq!(found.kvs[0].value, "the other");
}
