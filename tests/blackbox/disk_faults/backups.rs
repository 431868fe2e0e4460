//! A snapshot is saved to, and restored on, a disk that fails or loses power.

use holdfast_harness::{
    Server, encryption_key_flag,
    fault_disk::{Fault, FaultDisk},
    outcome,
    security::holdfastctl,
    wire::put,
};
use rustix::io::Errno;
use std::{fs, os::unix::process::CommandExt, path::Path, process::Command};

const VALUE_BYTES: usize = 1 << 20;

async fn server_with(values: usize) -> Server {
    let server = Server::start();
    let (raw, value) = (server.raw().await, "v".repeat(VALUE_BYTES));
    for number in 0..values {
        raw.put(put(&number.to_string(), &value)).await.unwrap();
    }
    server
}

/// `holdfastctl snapshot COMMAND FILE`.
fn snapshot(command: &str, file: &Path) -> Command {
    let mut ctl = Command::new(holdfastctl());
    ctl.args(["snapshot", command]).arg(file);
    ctl
}

fn save(server: &Server, file: &Path) -> Command {
    let mut save = snapshot("save", file);
    save.arg(format!("--endpoints={}", server.endpoint()));
    save
}

#[tokio::test]
#[cfg_attr(
    not(all(target_os = "linux", target_env = "gnu")),
    ignore = "needs Linux with glibc"
)]
async fn a_save_fails_if_one_of_its_syncs_does() {
    let disk = FaultDisk::new();
    let (server, file) = (server_with(4).await, disk.data());
    let save = || outcome(save(&server, &file).envs(disk.environment()));
    // Later syncs succeed, although the data of this one is lost.
    disk.inject(&Fault::failed_sync(".part").after(2).times(1));
    let error = save().unwrap_err();
    assert!(error.contains("Input/output error"), "{error}");
    assert_eq!(fs::read_dir(file.parent().unwrap()).unwrap().count(), 0);

    save().unwrap();
    disk.power_cut(0);
    outcome(&mut snapshot("verify", &file)).unwrap();
}

#[tokio::test]
#[ignore = "slow: writes hundreds of megabytes"]
async fn a_restore_of_several_batches_is_durable_or_leaves_nothing() {
    let disk = FaultDisk::new();
    let (server, folder) = (server_with(20).await, tempfile::tempdir().unwrap());
    let file = folder.path().join("backup.db");
    outcome(&mut save(&server, &file)).unwrap();
    let restore = || {
        let mut restore = snapshot("restore", &file);
        // Under this name, the program keeps the revisions, so that the hashes can be compared.
        restore.arg0("etcdutl");
        restore
            .arg(encryption_key_flag(folder.path()))
            .arg("--data-dir");
        outcome(restore.arg(disk.data()).envs(disk.environment()))
    };
    for (fault, reason) in [
        (Fault::failed_sync(".rows"), "Input/output error"),
        (
            Fault::failed_sync("generation-1/catalog"),
            "Input/output error",
        ),
        (Fault::failed_write(".rows", Errno::NOSPC), "space"),
        (
            Fault::failed_write("generation-1/catalog", Errno::NOSPC),
            "space",
        ),
    ] {
        disk.inject(&fault);
        let error = restore().unwrap_err();
        assert!(error.contains(reason), "{fault:?}: {error}");
        assert!(error.contains(disk.data().to_str().unwrap()), "{error}");
        assert!(!disk.data().exists(), "{fault:?}");
        disk.heal();
    }

    restore().unwrap();
    disk.power_cut(0);
    let restored = Server::start_with(disk.options());
    // The tenant has become `default`.
    let found = restored.admin().await.hash_kv(0).await.unwrap();
    let expected = server.raw().await.hash_kv(0).await.unwrap();
    assert_eq!(found.hash, expected.hash);
}
