//! Faults of disks that lose no synced data.

use super::draw::{duration, names, one_of, victim, victims};
use crate::activity::{Activity, Outcome};
use crate::world::Member;
use anyhow::Result;
use holdfast_harness::fault_disk::Fault;
use rand::RngExt;
use rustix::io::Errno;
use std::{
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::time::sleep;

/// The parts of a data directory that can have disks of their own, and the whole.
const PATHS: [&str; 4] = ["/data/log", "/data/store", "/data/audit", "/data"];
/// The size of a full disk, unless the preset has one. From 1 GiB, the reserves have the sizes that
/// the handbook lists.
const CAPACITY_BYTES: u64 = 16 << 30;
/// Free space below each of these reserves (`docs/operations/disk-space.md`), and none.
const FREE_MIB: [u64; 7] = [220, 160, 100, 30, 1, 0, 0];
const REFILL_INTERVAL: Duration = Duration::from_millis(200);

pub(super) async fn slow_down(activity: &mut Activity) -> Result<Outcome> {
    let members = victims(activity).await;
    let path = one_of(&mut activity.random, PATHS);
    let delay = duration(&mut activity.random, 0.02..1.0);
    activity.begin(format_args!("{path} of {} by {delay:.0?}", names(&members)));
    Ok(inject(activity, &members, Fault::slow_sync(path, delay)).await)
}

pub(super) async fn hang(activity: &mut Activity) -> Result<Outcome> {
    let members = victims(activity).await;
    let path = one_of(&mut activity.random, PATHS);
    let faults = [
        ("syncs", Fault::hung_sync(path)),
        ("writes", Fault::hung_write(path)),
    ];
    let (calls, fault) = one_of(&mut activity.random, faults);
    activity.begin(format_args!("{calls} in {path} of {}", names(&members)));
    Ok(inject(activity, &members, fault).await)
}

/// Lets a few calls of one member fail with EIO, or write only a part of their data. Some calls
/// succeed first, so that the fault also meets the later steps of a checkpoint.
pub(super) async fn fail(activity: &mut Activity) -> Result<Outcome> {
    let member = victim(activity).await;
    let path = one_of(&mut activity.random, PATHS);
    let faults = [
        ("syncs", Fault::failed_sync(path)),
        ("writes", Fault::failed_write(path, Errno::IO)),
        ("short writes", Fault::short_write(path)),
    ];
    let (calls, fault) = one_of(&mut activity.random, faults);
    let times = one_of(&mut activity.random, [1, 1, 3, 20]);
    activity.begin(format_args!("{times} {calls} in {path} of {}", member.name));
    let fault = fault.after(activity.random.random_range(0..6)).times(times);
    Ok(inject(activity, &[member], fault).await)
}

/// A fault that has affected no call does not count as completed.
async fn inject(activity: &mut Activity, members: &[Arc<Member>], fault: Fault) -> Outcome {
    let disks = Vec::from_iter(members.iter().map(|member| member.disk()));
    let injected = Vec::from_iter(disks.iter().map(|disk| disk.inject(&fault)));
    sleep(duration(&mut activity.random, 2.0..30.0)).await;
    let mut outcome = Outcome::Abandoned;
    for (disk, injected) in disks.iter().zip(injected) {
        if disk.hits(injected) > 0 {
            outcome = Outcome::Completed;
        }
        disk.remove(injected);
    }
    outcome
}

/// Acts as another program that fills the disk. A greedy one also takes what the member frees.
pub(super) async fn fill(activity: &mut Activity) -> Result<Outcome> {
    let members = victims(activity).await;
    let free_mib = one_of(&mut activity.random, FREE_MIB);
    let is_greedy: bool = activity.random.random();
    let manner = if is_greedy { "continuously" } else { "once" };
    activity.begin(format_args!(
        "{} to {free_mib} MiB, {manner}",
        names(&members)
    ));
    let end = Instant::now() + duration(&mut activity.random, 5.0..45.0);
    let disk_bytes = activity.world.options.preset.disk_bytes;
    let capacity = disk_bytes.unwrap_or(CAPACITY_BYTES);
    let mut disks = Vec::from_iter(members.iter().map(|member| (member.disk(), 0)));
    while Instant::now() < end {
        for (disk, taken) in &mut disks {
            if is_greedy || *taken == 0 {
                *taken = capacity
                    .saturating_sub(disk.used() + (free_mib << 20))
                    .max(*taken);
                disk.set_foreign(*taken);
                disk.set_capacity(capacity);
            }
        }
        sleep(REFILL_INTERVAL).await;
    }
    for (disk, _) in disks {
        disk.set_foreign(0);
        disk.set_capacity(disk_bytes.unwrap_or(0));
    }
    Ok(Outcome::Completed)
}
