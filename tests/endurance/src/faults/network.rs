//! Faults of the links between members, and outages of the outside services.

use super::draw::{duration, one_of, shuffled_members};
use crate::activity::{Activity, Outcome};
use crate::world::{ServiceLink, World};
use anyhow::Result;
use holdfast_harness::{Route, cluster::Link};
use rand::RngExt;
use tokio::time::sleep;

/// Sets of directions between three members. The first member is isolated, cannot send, cannot
/// receive, or has one bad link in both directions or in one.
const PATTERNS: [&[(usize, usize)]; 5] = [
    &[(0, 1), (0, 2), (1, 0), (2, 0)],
    &[(0, 1), (0, 2)],
    &[(1, 0), (2, 0)],
    &[(0, 1), (1, 0)],
    &[(0, 1)],
];
const DOWN: (&str, Route) = ("down", Route::Nowhere);
const SILENT: (&str, Route) = ("silent", Route::Hang);

pub(super) async fn slow_down(activity: &mut Activity) -> Result<Outcome> {
    let delay = duration(&mut activity.random, 0.02..0.8);
    let rate = one_of(&mut activity.random, [20_000, 200_000, 100_000_000]);
    let begin =
        |link: &mut Link| (link.delay, link.bytes_per_second) = (link.delay + delay, Some(rate));
    let end = |link: &mut Link| {
        (link.delay, link.bytes_per_second) = (link.delay.saturating_sub(delay), None)
    };
    impair(activity, &format!("{delay:.0?} and {rate} B/s"), begin, end).await
}

pub(super) async fn lose_packets(activity: &mut Activity) -> Result<Outcome> {
    let percent = one_of(&mut activity.random, [1, 5, 30]);
    let set = |percent| move |link: &mut Link| link.loss_percent = percent;
    impair(activity, &format!("{percent} %"), set(percent), set(0)).await
}

pub(super) async fn cut(activity: &mut Activity) -> Result<Outcome> {
    let resets = activity.random.random_ratio(1, 3);
    let set = |state: (bool, bool)| move |link: &mut Link| (link.cut, link.refused) = state;
    let manner = if resets { "resets" } else { "silence" };
    impair(
        activity,
        manner,
        set((!resets, resets)),
        set((false, false)),
    )
    .await
}

async fn impair(
    activity: &mut Activity,
    manner: &str,
    begin: impl Fn(&mut Link),
    end: impl Fn(&mut Link),
) -> Result<Outcome> {
    let members = shuffled_members(activity).await;
    let mut names = Vec::new();
    let pattern = one_of(&mut activity.random, PATTERNS);
    let network = activity.cluster.network.clone();
    for &(from, to) in pattern {
        network.update(members[from].index, members[to].index, &begin);
        names.push(format!("{} to {}", members[from].name, members[to].name));
    }
    activity.begin(format_args!("{manner} from {}", names.join(", ")));
    sleep(duration(&mut activity.random, 1.0..35.0)).await;
    for &(from, to) in pattern {
        network.update(members[from].index, members[to].index, &end);
    }
    Ok(Outcome::Completed)
}

pub(super) async fn cut_off_bucket(activity: &mut Activity) -> Result<Outcome> {
    let full = (
        "full",
        Route::Full(activity.world.services.bucket_link.target),
    );
    let outage = one_of(&mut activity.random, [DOWN, SILENT, full]);
    cut_off(activity, outage, |world| &world.services.bucket_link).await
}

pub(super) async fn cut_off_key_service(activity: &mut Activity) -> Result<Outcome> {
    let outage = one_of(&mut activity.random, [DOWN, SILENT]);
    cut_off(activity, outage, |world| &world.services.key_service_link).await
}

pub(super) async fn cut_off_issuer(activity: &mut Activity) -> Result<Outcome> {
    let outage = one_of(&mut activity.random, [DOWN, SILENT]);
    cut_off(activity, outage, |world| &world.services.issuer_link).await
}

async fn cut_off(
    activity: &mut Activity,
    (manner, route): (&str, Route),
    service: fn(&World) -> &ServiceLink,
) -> Result<Outcome> {
    activity.begin_in_both(manner);
    let link = service(&activity.world);
    link.proxy.set(route);
    sleep(duration(&mut activity.random, 5.0..60.0)).await;
    link.proxy.set(Route::To(link.target));
    Ok(Outcome::Completed)
}
