//! Faults under writes that are so heavy that the store makes checkpoints.

use holdfast_harness::{
    PATIENCE, Raw, Server,
    fault_disk::{Fault, FaultDisk},
    wire::{get, put},
};
use rustix::io::Errno;

const WRITERS: usize = 8;
const VALUE_BYTES: usize = 256 << 10;
/// Enough entries for an early checkpoint.
const PUTS_MAX: usize = 30;

/// The acknowledged keys, with their revisions.
type Acknowledged = Vec<(String, i64)>;

fn value(key: &str) -> String {
    key.repeat(VALUE_BYTES / key.len())
}

/// Each writer puts `puts` new keys, or stops at its first error.
async fn flood(server: &Server, part: &str, puts: usize) -> Acknowledged {
    let raw = server.raw().await;
    let write = async |writer| {
        let mut acknowledged = Vec::new();
        for key in (0..puts).map(|index| format!("{part}/{writer}/{index}")) {
            let Ok(response) = raw.put(put(&key, &value(&key))).await else {
                break;
            };
            acknowledged.push((key, response.header.unwrap().revision));
        }
        acknowledged
    };
    let written = futures::future::join_all((0..WRITERS).map(write)).await;
    written.concat()
}

async fn check(raw: &Raw, acknowledged: &Acknowledged) {
    for (key, revision) in acknowledged {
        let found = &raw.range(get(key)).await.unwrap().kvs[0];
        assert_eq!((found.mod_revision, found.version), (*revision, 1), "{key}");
        assert!(found.value == value(key).as_bytes(), "{key}");
    }
}

/// Writes until `fault` stops the server, and checks the acknowledged keys after two restarts.
/// `power_cut` is the seed of a power cut before the first restart.
async fn survives(fault: Fault, power_cut: Option<u64>) {
    eprintln!("{fault:?}, power cut: {power_cut:?}");
    let disk = FaultDisk::new();
    let mut server = Server::start_with(disk.options().flag("--snapshot-count=50"));
    let injected = disk.inject(&fault);
    let mut acknowledged = flood(&server, "before", PUTS_MAX).await;
    assert!(server.wait_exit(PATIENCE).is_some());
    assert!(disk.hits(injected) > 0);
    disk.heal();
    if let Some(seed) = power_cut {
        disk.power_cut(seed);
    }

    server.restart();
    check(&server.raw().await, &acknowledged).await;
    acknowledged.extend(flood(&server, "after", 4).await);
    server.terminate();
    server.kill();
    assert_eq!(disk.unseen_changes(), [""; 0]);
    disk.power_cut(0);

    server.restart();
    check(&server.raw().await, &acknowledged).await;
}

#[tokio::test]
#[ignore = "slow: writes hundreds of megabytes"]
async fn a_failure_at_any_step_of_a_checkpoint_loses_nothing() {
    let syncs = (0..3).map(|after| Fault::failed_sync("/segments").after(after));
    let catalog = (0..7).map(|after| Fault::failed_sync("/catalog").after(after));
    let writes = [".rows", ".headers"].map(|file| Fault::failed_write(file, Errno::IO).after(2));
    for (seed, fault) in (0..).zip(syncs.chain(catalog).chain(writes)) {
        survives(fault, (seed % 3 > 0).then_some(seed)).await;
    }
}
