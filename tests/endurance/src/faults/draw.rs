//! The random choices that all faults make: which members, and for how long.

use crate::{activity::Activity, world::Member};
use rand::{RngExt, rngs::StdRng, seq::SliceRandom};
use std::{ops::Range, sync::Arc, time::Duration};

pub(super) fn one_of<T: Clone, const N: usize>(random: &mut StdRng, choices: [T; N]) -> T {
    choices[random.random_range(0..N)].clone()
}

/// The members in a random order, which favours the leader as the first.
pub(super) async fn shuffled_members(activity: &mut Activity) -> Vec<Arc<Member>> {
    let mut members = activity.cluster.members.clone();
    members.shuffle(&mut activity.random);
    if activity.random.random_ratio(1, 4)
        && let Some(leader) = activity.cluster.leader().await
    {
        members.sort_by_key(|member| member.index != leader.index);
    }
    members
}

/// Mostly one member, because a cluster without a quorum gives the checks little to see.
pub(super) async fn victims(activity: &mut Activity) -> Vec<Arc<Member>> {
    let count = one_of(&mut activity.random, [1, 1, 1, 1, 1, 1, 2, 3]);
    let mut members = shuffled_members(activity).await;
    members.truncate(count);
    members
}

pub(super) async fn victim(activity: &mut Activity) -> Arc<Member> {
    shuffled_members(activity).await.swap_remove(0)
}

pub(super) fn names(members: &[Arc<Member>]) -> String {
    Vec::from_iter(members.iter().map(|member| &*member.name)).join(", ")
}

/// A log-uniform duration: 1 to 2 s is as likely as 10 to 20 s. So faults end just before and just
/// after timeouts of every size.
pub(super) fn duration(random: &mut StdRng, seconds: Range<f64>) -> Duration {
    Duration::from_secs_f64(
        random
            .random_range(seconds.start.ln()..seconds.end.ln())
            .exp(),
    )
}
