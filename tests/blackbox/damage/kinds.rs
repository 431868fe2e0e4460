//! Each kind of damage to a tenant's files, on running and on stopped members.

use super::{REPAIRED, file_prefix, logged, options, repaired, segment};
use holdfast_harness::{
    checker::Load,
    cluster::{Cluster, Tenant},
    fault_disk::{Fault, FaultDisk},
    holdfast_only,
    wire::put,
};
use rustix::io::Errno;
use std::{fs, os::unix::fs::FileExt, path::Path, time::Duration};

const TENANT: Tenant = Tenant::Inside;
const REQUESTS_PER_SECOND: u32 = 50;

#[derive(Clone, Copy, Debug)]
enum Damage {
    Flip,
    Zero,
    Truncate,
    Delete,
    ReadError,
    WriteError,
    SyncError,
}

impl Damage {
    /// Damages the middle of `file`, or lets the next call on one of the tenant's files fail.
    fn inflict(self, file: &Path, disk: &FaultDisk) {
        let bytes = fs::read(file).unwrap();
        let middle = bytes.len() / 2;
        let open = fs::File::options().write(true).open(file).unwrap();
        let overwrite = |with: &[u8]| open.write_all_at(with, middle as u64).unwrap();
        let files = format!("segments/{}", file_prefix(TENANT));
        let fault = match self {
            Damage::Flip => return overwrite(&[bytes[middle] ^ 4]),
            Damage::Zero => return overwrite(&vec![0; middle.min(4096)]),
            Damage::Truncate => return open.set_len(middle as u64).unwrap(),
            Damage::Delete => return fs::remove_file(file).unwrap(),
            Damage::ReadError => Fault::failed_read(&files),
            Damage::WriteError => Fault::failed_write(&files, Errno::IO),
            Damage::SyncError => Fault::failed_sync(&files),
        };
        disk.inject(&fault.times(1));
    }
}

/// The damage, the extension of its file, and whether the member is stopped for it.
const CASES: [(Damage, &str, bool); 11] = [
    (Damage::Flip, "rows", true),
    (Damage::Zero, "headers", true),
    (Damage::Truncate, "rows", true),
    (Damage::Delete, "headers", true),
    (Damage::Flip, "headers", false),
    (Damage::Zero, "rows", false),
    (Damage::Truncate, "headers", false),
    (Damage::Delete, "rows", false),
    (Damage::ReadError, "rows", false),
    (Damage::WriteError, "rows", false),
    (Damage::SyncError, "rows", false),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long suite faults"]
async fn all_damage_is_repaired_without_wrong_responses_or_errors_for_the_neighbour() {
    holdfast_only!();
    let disks = [(); 3].map(|()| FaultDisk::new());
    let options = (0..3).fold(options().flag("--corrupt-check-time=1s"), |all, member| {
        all.disk(member, &disks[member])
    });
    let mut cluster = Cluster::start(3, options);
    let load = Load::start(&cluster.clients(TENANT, "root"), REQUESTS_PER_SECOND).await;
    for ((damage, extension, is_stopped), member) in CASES.into_iter().zip((0..3).cycle()) {
        eprintln!("{damage:?} in {extension} on m{member}, stopped: {is_stopped}");
        load.wait_for_writes(20).await;
        let repairs = logged(&cluster, member, REPAIRED);
        if is_stopped {
            cluster.terminate(member);
        }
        damage.inflict(
            &segment(&cluster, member, TENANT, extension),
            &disks[member],
        );
        if is_stopped {
            cluster.restart(member);
        }
        let neighbour = cluster.client(Tenant::Neighbour, member, "root");
        let write_for_ever = async {
            loop {
                neighbour
                    .put(put("k", "v"))
                    .await
                    .expect("the neighbour is served");
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::select! {
            () = repaired(&cluster, member, repairs + 1) => {}
            () = write_for_ever => {}
        }
        disks[member].heal();
        load.check(&cluster.client(TENANT, member, "root")).await;
        cluster.same_hash_in(TENANT).await;
    }
}
