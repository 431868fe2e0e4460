//! Faults of a member's process or machine.

use super::draw::{duration, names, one_of, victims};
use crate::activity::{Activity, Outcome};
use crate::world::Member;
use anyhow::Result;
use futures::future::join_all;
use rand::RngExt;
use rustix::process::Signal;
use std::sync::Arc;
use tokio::{sync::MutexGuard, task::block_in_place, time::sleep};

/// `None` if another activity has stopped or paused one of the members.
fn take_control(members: &[Arc<Member>]) -> Option<Vec<MutexGuard<'_, ()>>> {
    members
        .iter()
        .map(|member| member.control.try_lock().ok())
        .collect()
}

pub(super) async fn kill(activity: &mut Activity) -> Result<Outcome> {
    restart(activity, Signal::KILL, |_, _| {}).await
}

pub(super) async fn shut_down(activity: &mut Activity) -> Result<Outcome> {
    restart(activity, Signal::TERM, |_, _| {}).await
}

pub(super) async fn cut_power(activity: &mut Activity) -> Result<Outcome> {
    restart(activity, Signal::KILL, |member, seed| {
        block_in_place(|| member.disk().power_cut(seed))
    })
    .await
}

/// Stops and starts members, sometimes a second time while they recover from the first.
async fn restart(
    activity: &mut Activity,
    signal: Signal,
    while_down: fn(&Member, u64),
) -> Result<Outcome> {
    let members = victims(activity).await;
    let Some(_control) = take_control(&members) else {
        return Ok(Outcome::Abandoned);
    };
    activity.begin(names(&members));
    let random = &mut activity.random;
    for _ in 0..one_of(random, [1, 1, 1, 2]) {
        join_all(members.iter().map(|member| member.stop(signal))).await;
        for member in &members {
            while_down(member, random.random());
        }
        sleep(duration(random, 0.3..20.0)).await;
        members.iter().try_for_each(|member| member.start())?;
        sleep(duration(random, 0.2..5.0)).await;
    }
    Ok(Outcome::Completed)
}

pub(super) async fn pause(activity: &mut Activity) -> Result<Outcome> {
    let members = victims(activity).await;
    let Some(_control) = take_control(&members) else {
        return Ok(Outcome::Abandoned);
    };
    activity.begin(names(&members));
    let signal_all = |signal| members.iter().for_each(|member| member.signal(signal));
    signal_all(Signal::STOP);
    sleep(duration(&mut activity.random, 0.5..25.0)).await;
    signal_all(Signal::CONT);
    Ok(Outcome::Completed)
}

pub(super) async fn step_clock(activity: &mut Activity) -> Result<Outcome> {
    let members = victims(activity).await;
    // A new certificate is valid from five minutes before its creation.
    let seconds = one_of(&mut activity.random, [-240, -30, -2, 2, 30, 600]);
    activity.begin(format_args!("{} by {seconds:+} s", names(&members)));
    let set_all = |ahead| {
        members
            .iter()
            .for_each(|member| member.disk().set_clock(ahead))
    };
    set_all(seconds);
    sleep(duration(&mut activity.random, 5.0..40.0)).await;
    set_all(0);
    Ok(Outcome::Completed)
}
