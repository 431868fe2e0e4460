//! The suite `faults/damage`: every kind of damage, on running and stopped members, under load.
//! `HOLDFAST_SEED` repeats the choices.

use super::{REPAIRED, file_prefix, logged, options, repaired, segment};
use holdfast_harness::cluster::{Cluster, Tenant};
use holdfast_harness::fault_disk::{Fault, FaultDisk};
use holdfast_harness::wire::{
    CompareOperand, IntoOp, always, b, cmp, everything, put, revision, txn, values,
};
use holdfast_harness::{Raw, holdfast_only};
use holdfast_proto::etcdserverpb::compare::CompareResult;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use rustix::io::Errno;
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};
use std::{fs, path::Path, sync::Arc};
use tokio::sync::RwLock;
use tonic::Status;

const KEYS: u64 = 20;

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
    fn inflict(self, file: &Path, tenant: Tenant, disk: &FaultDisk, random: &mut StdRng) {
        let bytes = fs::read(file).unwrap();
        let (at, open) = (
            random.random_range(0..bytes.len() - 16),
            fs::File::options().write(true).open(file).unwrap(),
        );
        let files = format!("segments/{}", file_prefix(tenant));
        let fault = match self {
            Damage::Flip => return open.write_all_at(&[bytes[at] ^ 4], at as u64).unwrap(),
            Damage::Zero => {
                return open
                    .write_all_at(&vec![0; 4096.min(bytes.len() - at)], at as u64)
                    .unwrap();
            }
            Damage::Truncate => return open.set_len(at as u64).unwrap(),
            Damage::Delete => return fs::remove_file(file).unwrap(),
            Damage::ReadError => Fault::failed_read(&files),
            Damage::WriteError => Fault::failed_write(&files, Errno::IO),
            Damage::SyncError => Fault::failed_sync(&files),
        };
        disk.inject(&fault.times(1));
    }
}

/// Checks the keys, and makes the next write. Write `n` replaces the value `n - KEYS` by `n`, so
/// the values are always the last `KEYS` numbers. `known` is the number of the last acknowledged
/// write. Returns the number of this write.
async fn read_and_write(raw: &Raw, known: u64, compacts: bool) -> Result<u64, Status> {
    let found = raw.range(everything()).await?;
    let mut numbers: Vec<u64> = values(&found)
        .iter()
        .map(|value| value.parse().unwrap())
        .collect();
    numbers.sort_unstable();
    let next = numbers[0] + KEYS;
    assert!(
        next > known && numbers.iter().copied().eq(numbers[0]..next),
        "{numbers:?} after {known}"
    );
    if compacts && next.is_multiple_of(50) {
        raw.compact(revision(&found.header)).await?;
    }
    let key = (next % KEYS).to_string();
    let is_oldest = cmp(
        &key,
        CompareResult::Equal,
        CompareOperand::Value(b(&numbers[0].to_string())),
    );
    // If the comparison fails, an earlier attempt has written the same.
    raw.txn(txn(
        vec![is_oldest],
        vec![put(&key, &next.to_string()).op()],
        Vec::new(),
    ))
    .await?;
    Ok(next)
}

/// Uses all members in turn while `runs` is true. Holding its write lock pauses the load. The
/// neighbour is never damaged, and must get no error.
async fn load(tenant: Tenant, members: Vec<Raw>, runs: Arc<RwLock<bool>>) {
    let (mut known, mut errors, is_bystander) = (0, 0, tenant == Tenant::Neighbour);
    for raw in members.iter().cycle() {
        let runs = runs.read().await;
        if !*runs {
            return eprintln!("{tenant:?}: {known} writes, {errors} errors");
        }
        match read_and_write(raw, known, is_bystander).await {
            Ok(written) => known = written,
            Err(status) if is_bystander => panic!("the neighbour got {status}"),
            Err(_) => errors += 1,
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "long suite faults"]
async fn all_damage_is_repaired_without_wrong_responses_or_errors_for_the_neighbour() {
    holdfast_only!();
    let variable = |name| {
        std::env::var(name)
            .ok()
            .map(|value| value.parse::<u64>().unwrap())
    };
    let seed = variable("HOLDFAST_SEED").unwrap_or_else(rand::random);
    eprintln!("HOLDFAST_SEED={seed}");
    let (mut random, disks) = (
        StdRng::seed_from_u64(seed),
        [(); 3].map(|()| FaultDisk::new()),
    );
    let options = (0..3).fold(options().flag("--corrupt-check-time=1s"), |all, member| {
        all.disk(member, &disks[member])
    });
    let (mut cluster, mut loads) = (Cluster::start(3, options), Vec::new());
    let (runs, bystander_runs) = (Arc::new(RwLock::new(true)), Arc::new(RwLock::new(true)));
    for (tenant, runs) in [
        (Tenant::Default, &runs),
        (Tenant::Inside, &runs),
        (Tenant::Neighbour, &bystander_runs),
    ] {
        let members = cluster.clients(tenant, "root");
        let first = (0..KEYS).map(|n| put(&n.to_string(), &n.to_string()).op());
        members[0].txn(always(first.collect())).await.unwrap();
        loads.push(tokio::spawn(load(tenant, members, runs.clone())));
    }
    let of_files = [Damage::Flip, Damage::Zero, Damage::Truncate, Damage::Delete];
    let all =
        of_files
            .into_iter()
            .chain([Damage::ReadError, Damage::WriteError, Damage::SyncError]);
    // Each case has a kind of damage, and says whether the member is stopped for it.
    let cases: Vec<_> = of_files
        .map(|it| (it, true))
        .into_iter()
        .chain(all.map(|it| (it, false)))
        .collect();
    let end = Instant::now() + Duration::from_secs(variable("HOLDFAST_FAULT_SECONDS").unwrap_or(0));
    for round in (0..).take_while(|round| *round < cases.len() || Instant::now() < end) {
        let ((damage, is_stopped), member) =
            (cases[round % cases.len()], random.random_range(0..3));
        let tenant = [Tenant::Inside, Tenant::Inside, Tenant::Default][random.random_range(0..3)];
        let extension = ["rows", "headers"][random.random_range(0..2)];
        eprintln!("{damage:?} in {extension} of {tenant:?} on m{member}, stopped: {is_stopped}");
        cluster.same_hash_in(tenant).await;
        // Pause the neighbour's load, which would get errors from a stopped member.
        let (paused, before) = (
            bystander_runs.write().await,
            logged(&cluster, member, REPAIRED),
        );
        if is_stopped {
            cluster.terminate(member);
        }
        damage.inflict(
            &segment(&cluster, member, tenant, extension),
            tenant,
            &disks[member],
            &mut random,
        );
        if is_stopped {
            cluster.restart(member);
        }
        drop(paused);
        repaired(&cluster, member, before + 1).await;
        disks[member].heal();
    }
    (*runs.write().await, *bystander_runs.write().await) = (false, false);
    for (load, tenant) in
        loads
            .into_iter()
            .zip([Tenant::Default, Tenant::Inside, Tenant::Neighbour])
    {
        load.await.unwrap();
        cluster.same_hash_in(tenant).await;
    }
}
