//! The upgrade, the way back, the second upgrade and the finalization, as in
//! `docs/operations/members.md`. Faults and operations continue meanwhile.

use crate::{
    journal::Class,
    retry::retry,
    world::{Cluster, Release, World},
};
use anyhow::Result;
use rand::{RngExt, rngs::StdRng, seq::SliceRandom};
use rustix::process::Signal;
use std::sync::atomic::Ordering::Relaxed;
use tokio::time::sleep;

const ROLLOUTS: [(&str, Release); 3] = [
    ("upgrade", Release::New),
    ("downgrade", Release::Previous),
    ("upgrade", Release::New),
];

/// The mean shares of the run's duration for which all members have one release, and for which
/// each mix of releases lasts. So the finalization comes after about 4 × 5% + 6 × 2% = 32%.
const UNIFORM_SHARE: f64 = 0.05;
const MIXED_SHARE: f64 = 0.02;

/// Upgrades both clusters, each at its own pace. If both releases have the same format level, the
/// finalization must succeed, and changes nothing.
pub(crate) async fn run(world: &World) {
    let upgrades = world.clusters.iter().map(async |cluster| {
        world
            .journal
            .check("upgrade", upgrade(world, cluster).await);
    });
    futures::future::join_all(upgrades).await;
    world.is_upgrading.store(false, Relaxed);
}

async fn upgrade(world: &World, cluster: &Cluster) -> Result<()> {
    let mut random = world.random(("upgrade", cluster.index));
    for (kind, release) in ROLLOUTS {
        pause(world, UNIFORM_SHARE, &mut random).await;
        record(
            world,
            cluster,
            kind,
            roll_out(world, cluster, release, &mut random),
        )
        .await?;
    }
    pause(world, UNIFORM_SHARE, &mut random).await;
    let ctl = cluster.ctl();
    record(
        world,
        cluster,
        "finalize",
        retry(|| ctl.run("upgrade finalize")),
    )
    .await?;
    Ok(())
}

async fn roll_out(
    world: &World,
    cluster: &Cluster,
    release: Release,
    random: &mut StdRng,
) -> Result<()> {
    let mut members = cluster.members.clone();
    members.shuffle(random);
    for (position, member) in members.iter().enumerate() {
        if position > 0 {
            pause(world, MIXED_SHARE, random).await;
        }
        // A new member of the previous release has an older level until it has caught up with the others. This
        // release refuses such a directory, so a replacement must end first.
        let redundancy = cluster.redundancy.lock().await;
        let control = member.control.lock().await;
        // After a kill, one release replays the log that the other has written.
        let signal = if random.random() {
            Signal::TERM
        } else {
            Signal::KILL
        };
        member.stop(signal).await;
        member.install(release);
        member.start()?;
        drop((control, redundancy));
        retry(|| member.page("/readyz")).await?;
    }
    Ok(())
}

async fn pause(world: &World, mean_share: f64, random: &mut StdRng) {
    let share = mean_share * random.random_range(0.5..1.5);
    sleep(world.options.duration().mul_f64(share)).await;
}

/// Runs `step` as a span of the journal.
async fn record<T>(
    world: &World,
    cluster: &Cluster,
    kind: &'static str,
    step: impl Future<Output = Result<T>>,
) -> Result<T> {
    let span = world
        .journal
        .begin(Class::Upgrade, kind, Some(cluster.index), cluster.name);
    let result = step.await;
    world.journal.end(span, result.is_ok());
    result
}
