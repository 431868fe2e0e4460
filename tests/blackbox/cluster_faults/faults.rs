//! Temporary faults of a cluster.

use super::traffic::Load;
use holdfast_harness::{
    SmallDisk,
    cluster::{Cluster, Link},
    fault_disk::{self, FaultDisk},
};
use rand::{RngExt, rngs::StdRng, seq::IndexedRandom};
use std::{env, ops::Range, time::Duration};

/// Long enough for a member to be found degraded or unavailable.
const SICKNESS_MS: Range<u64> = 6_000..8_000;

/// A kind of fault. *Kill* is SIGKILL, *stop* a clean shutdown, and *pause* SIGSTOP. A *mute*
/// member cannot send to its peers, and a *deaf* member receives nothing from them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    KillLeader,
    KillFollower,
    KillAll,
    StopLeader,
    StopFollower,
    PauseLeader,
    PauseFollower,
    IsolateLeader,
    IsolateFollower,
    MuteLeader,
    DeafenLeader,
    DeafenFollower,
    CutOnePair,
    ResetConnections,
    SlowLinks,
    NarrowLinks,
    FullDisk,
    Replace,
    MoveLeader,
    Sick(Sickness),
}

/// A lasting fault of one member, which may be the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sickness {
    SlowLog,
    HungLog,
    SlowStore,
    HungStore,
    SlowLinks,
    Deaf,
}

impl Fault {
    pub(crate) const ALL: &'static [Self] = &[
        Self::KillLeader,
        Self::KillFollower,
        Self::KillAll,
        Self::StopLeader,
        Self::StopFollower,
        Self::PauseLeader,
        Self::PauseFollower,
        Self::IsolateLeader,
        Self::IsolateFollower,
        Self::MuteLeader,
        Self::DeafenLeader,
        Self::DeafenFollower,
        Self::CutOnePair,
        Self::ResetConnections,
        Self::SlowLinks,
        Self::NarrowLinks,
        Self::FullDisk,
        Self::Replace,
        Self::MoveLeader,
        Self::Sick(Sickness::SlowLog),
        Self::Sick(Sickness::HungLog),
        Self::Sick(Sickness::SlowStore),
        Self::Sick(Sickness::HungStore),
        Self::Sick(Sickness::SlowLinks),
        Self::Sick(Sickness::Deaf),
    ];

    /// The faults for a cluster of one member.
    pub(crate) const OF_ONE: &'static [Self] =
        &[Self::KillLeader, Self::StopLeader, Self::PauseLeader];

    /// The fault selected by `HOLDFAST_FAULT`, such as `KillAll` or `Sick(HungLog)`.
    pub(crate) fn wanted() -> Option<Self> {
        let name = env::var("HOLDFAST_FAULT").ok()?;
        let found = Self::ALL.iter().find(|fault| format!("{fault:?}") == name);
        Some(*found.expect("a kind of fault"))
    }
}

/// Injects a fault for some time and ends it. Afterwards, all members are running.
pub(crate) async fn inject(
    cluster: &mut Cluster,
    fault: Fault,
    disk: Option<&SmallDisk>,
    fault_disks: &[FaultDisk],
    load: &Load,
    random: &mut StdRng,
) {
    let leader = cluster.leader().await;
    let followers: Vec<_> = cluster
        .all()
        .into_iter()
        .filter(|index| *index != leader)
        .collect();
    let follower = followers.choose(random).copied().unwrap_or(leader);
    let time = Duration::from_millis(random.random_range(300..3_500));
    let lasting = || tokio::time::sleep(time);
    match fault {
        Fault::KillLeader => kill(cluster, &[leader], time).await,
        Fault::KillFollower => kill(cluster, &[follower], time).await,
        Fault::KillAll => kill(cluster, &cluster.all(), time / 4).await,
        Fault::StopLeader => stop(cluster, leader, time).await,
        Fault::StopFollower => stop(cluster, follower, time).await,
        Fault::PauseLeader => pause(cluster, leader, time).await,
        Fault::PauseFollower => pause(cluster, follower, time).await,
        Fault::IsolateLeader => {
            cluster.network().isolate(leader);
            lasting().await;
        }
        Fault::IsolateFollower => {
            cluster.network().isolate(follower);
            lasting().await;
        }
        Fault::MuteLeader => {
            cluster.network().mute(leader);
            lasting().await;
        }
        Fault::DeafenLeader => {
            cluster.network().deafen(leader);
            lasting().await;
        }
        Fault::DeafenFollower => {
            cluster.network().deafen(follower);
            lasting().await;
        }
        Fault::CutOnePair => {
            let cut = Link {
                cut: true,
                ..Link::default()
            };
            cluster.network().set(leader, follower, cut);
            cluster.network().set(follower, leader, cut);
            lasting().await;
        }
        Fault::ResetConnections => {
            let refused = Link {
                refused: true,
                ..Link::default()
            };
            for _ in 0..3 {
                cluster.network().set_all_links(leader, refused);
                tokio::time::sleep(time / 6).await;
                cluster.network().heal();
                tokio::time::sleep(time / 6).await;
            }
        }
        Fault::SlowLinks => {
            let slow = Link {
                delay: Duration::from_millis(random.random_range(20..250)),
                ..Link::default()
            };
            cluster.network().set_all_links(leader, slow);
            lasting().await;
        }
        Fault::NarrowLinks => {
            let narrow = Link {
                bytes_per_second: Some(20_000),
                ..Link::default()
            };
            cluster.network().set_all_links(follower, narrow);
            lasting().await;
        }
        Fault::FullDisk => fill(cluster, disk.expect("a member on a small disk"), load).await,
        Fault::Replace => {
            cluster.replace(follower).await;
        }
        Fault::MoveLeader => cluster.lead(follower).await,
        Fault::Sick(sickness) => make_sick(cluster, sickness, fault_disks, random).await,
    }
    if cluster.all().len() > 1 {
        cluster.network().heal();
    }
}

/// Affects one of the first members, which have the `disks`.
async fn make_sick(
    cluster: &Cluster,
    sickness: Sickness,
    disks: &[FaultDisk],
    random: &mut StdRng,
) {
    let member = random.random_range(0..disks.len());
    let slow_sync = |path| fault_disk::Fault::slow_sync(path, Duration::from_millis(300));
    let hung_sync = fault_disk::Fault::hung_sync;
    let slow_link = Link {
        delay: Duration::from_millis(100),
        ..Link::default()
    };
    let inject = |fault| {
        disks[member].inject(&fault);
    };
    match sickness {
        Sickness::SlowLog => inject(slow_sync("/log/")),
        Sickness::HungLog => inject(hung_sync("/log/")),
        Sickness::SlowStore => inject(slow_sync("/store/")),
        Sickness::HungStore => inject(hung_sync("/store/")),
        Sickness::SlowLinks => cluster.network().set_all_links(member, slow_link),
        Sickness::Deaf => cluster.network().deafen(member),
    }
    tokio::time::sleep(Duration::from_millis(random.random_range(SICKNESS_MS))).await;
    disks[member].heal();
}

async fn kill(cluster: &mut Cluster, members: &[usize], time: Duration) {
    for index in members {
        cluster.kill(*index);
    }
    tokio::time::sleep(time).await;
    tokio::task::block_in_place(|| cluster.restart_all(members));
}

async fn stop(cluster: &mut Cluster, index: usize, time: Duration) {
    let exit = tokio::task::block_in_place(|| cluster.terminate(index));
    assert!(
        exit.status.is_some(),
        "m{index} did not stop when it was asked to"
    );
    tokio::time::sleep(time).await;
    tokio::task::block_in_place(|| cluster.restart(index));
}

async fn pause(cluster: &mut Cluster, index: usize, time: Duration) {
    cluster.pause(index);
    tokio::time::sleep(time).await;
    cluster.resume(index);
}

/// Fills the disk of the last member with large values, until it refuses writes or exits.
async fn fill(cluster: &mut Cluster, disk: &SmallDisk, load: &Load) {
    let index = cluster.all().len() - 1;
    tokio::task::block_in_place(|| disk.fill());
    // Both servers have preallocated files, so a full disk still accepts some of these writes.
    load.write_bytes(12 << 20).await;
    let ended = tokio::task::block_in_place(|| cluster.wait_exit(index, Duration::from_secs(1)));
    disk.remove_ballast();
    eprintln!("m{index} ended by itself on a full disk: {ended}");
    if !ended {
        // After a restart, it is certain which writes were not stored.
        cluster.kill(index);
    }
    tokio::task::block_in_place(|| cluster.restart(index));
}
