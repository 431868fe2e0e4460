//! Copies leases, and ends an import.

use std::{
    collections::{BTreeSet, HashMap},
    time::{Duration, Instant},
};

use futures::{StreamExt, TryStreamExt, stream};
use holdfast_client::ErrorKind;
use holdfast_proto::{
    admin::{ImportFinishRequest, ImportLeasesRequest},
    etcdserverpb::{LeaseLeasesRequest, LeaseTimeToLiveRequest},
};
use holdfast_storage::lease::LeaseRecord;

use super::{keys::KeyMap, side::ImportClient};
use crate::Failure;

const REQUESTS_IN_FLIGHT: usize = 64;
/// A lease takes 24 bytes of a request.
const LEASES_IN_REQUEST: usize = 512;
/// Seconds that are added to a lease's remaining time, up to its TTL, so that its holder has time
/// to reconnect to the target.
const GRACE_SECONDS: i64 = 10;
/// Leases up to this TTL are observed until their renewal is overdue, however long that pauses
/// writes. It is twice the default TTL of the locks of etcd's clients.
const SHORT_TTL_SECONDS: u64 = 120;
/// Remaining times are whole seconds, so a renewal can take this long to show.
const DETECTION_SECONDS: u64 = 3;

/// A lease without its keys and its owner.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeaseTimes {
    pub(super) id: i64,
    pub(super) ttl_seconds: i64,
    /// 0, or more than the TTL, for the whole TTL.
    pub(super) remaining_seconds: i64,
}

impl LeaseTimes {
    pub(crate) fn of(id: i64, lease: &LeaseRecord) -> LeaseTimes {
        LeaseTimes {
            id,
            ttl_seconds: lease.ttl_secs,
            remaining_seconds: lease.checkpoint_secs,
        }
    }

    /// A lease with the longest TTL.
    fn endless(id: i64) -> LeaseTimes {
        LeaseTimes {
            id,
            ttl_seconds: i64::MAX,
            remaining_seconds: 0,
        }
    }
}

/// The source's leases with the ids `used`. If all keys are imported, also those without keys.
pub(super) async fn read(
    source: &ImportClient<'_>,
    map: &KeyMap,
    used: &BTreeSet<i64>,
) -> Result<Vec<LeaseTimes>, Failure> {
    let mut ids = used.clone();
    if !map.is_partial() {
        let request = LeaseLeasesRequest {};
        let all = source.call(|link| async move { link.lease().lease_leases(request).await });
        ids.extend(all.await?.leases.iter().map(|lease| lease.id));
    }
    let read = |id| async move {
        let request = LeaseTimeToLiveRequest { id, keys: false };
        let time_to_live =
            source.call(|link| async move { link.lease().lease_time_to_live(request).await });
        let time_to_live = time_to_live.await?;
        Ok::<_, Failure>(match time_to_live.granted_ttl {
            // A key whose lease does not exist never expires in etcd.
            0 => used.contains(&id).then(|| LeaseTimes::endless(id)),
            ttl_seconds => Some(LeaseTimes {
                id,
                ttl_seconds,
                remaining_seconds: time_to_live.ttl.max(0).saturating_add(GRACE_SECONDS),
            }),
        })
    };
    let all = stream::iter(ids).map(read).buffered(REQUESTS_IN_FLIGHT);
    let all: Vec<_> = all.try_collect().await?;
    Ok(all.into_iter().flatten().collect())
}

/// Detects lease renewals, which cause no watch events. It stores the first observed remaining time
/// of each lease, and when that was observed.
#[derive(Default)]
pub(super) struct RenewalDetector(HashMap<i64, (i64, Instant)>);

impl RenewalDetector {
    /// Returns a lease that has more time left than its first observation predicts. For example, a
    /// lease that had 50 s left 20 s ago, and has 45 s now, was renewed. `leases` were requested
    /// from the source after `requested_at`.
    pub(super) fn find(&mut self, leases: &[LeaseTimes], requested_at: Instant) -> Option<i64> {
        let renewed = leases.iter().find(|lease| {
            let remaining = lease.remaining_seconds;
            let (first, at) = *self
                .0
                .entry(lease.id)
                .or_insert((remaining, Instant::now()));
            let elapsed_seconds = requested_at.saturating_duration_since(at).as_secs();
            // One second is for the rounding.
            remaining > GRACE_SECONDS
                && remaining - 1 > first.saturating_sub_unsigned(elapsed_seconds)
        });
        renewed.map(|lease| lease.id)
    }
}

/// Whether a lease from [`read`] has half of its TTL left. etcd's clients renew after a third of
/// the TTL, so a lease with less has no such client.
pub(super) fn may_have_holder(lease: &LeaseTimes) -> bool {
    // One second is for the rounding.
    lease.remaining_seconds - GRACE_SECONDS + 1 >= lease.ttl_seconds / 2
}

/// How long the target stays closed for a renewal of this lease to show.
pub(super) fn observation_time(lease: &LeaseTimes, observe: Duration) -> Duration {
    match lease.ttl_seconds.unsigned_abs() {
        _ if !may_have_holder(lease) => Duration::ZERO,
        ttl @ ..=SHORT_TTL_SECONDS => Duration::from_secs(ttl / 2 + DETECTION_SECONDS),
        _ => observe,
    }
}

/// Creates the leases, and opens the target for writes. Returns its last imported revision, unless
/// an earlier attempt had ended the import.
pub(crate) async fn finish_with(
    target: &ImportClient<'_>,
    leases: &[LeaseTimes],
) -> Result<Option<i64>, Failure> {
    for some in leases.chunks(LEASES_IN_REQUEST) {
        let request = &request(some);
        target
            .call(|link| async move { link.import().import_leases(request.clone()).await })
            .await?;
    }
    let request = ImportFinishRequest {};
    let finish = target.try_call(|link| async move { link.import().import_finish(request).await });
    match finish.await? {
        Ok(response) => Ok(Some(response.revision)),
        Err(status) if ErrorKind::of(&status) == ErrorKind::NotImporting => Ok(None),
        Err(status) => Err(target.refused(&status)),
    }
}

pub(crate) fn request(leases: &[LeaseTimes]) -> ImportLeasesRequest {
    ImportLeasesRequest {
        ids: leases.iter().map(|lease| lease.id).collect(),
        ttl_seconds: leases.iter().map(|lease| lease.ttl_seconds).collect(),
        remaining_seconds: leases.iter().map(|lease| lease.remaining_seconds).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_lease_is_observed_until_its_renewal_is_overdue() {
        // Each case has the TTL, the remaining time and the time of observation, in seconds.
        for (ttl_seconds, remaining, expected) in [
            (60, 59, 33),
            (60, 39, 33),
            (60, 20, 0),
            (3_600, 3_000, 10),
            (3_600, 900, 0),
        ] {
            let lease = LeaseTimes {
                id: 1,
                ttl_seconds,
                remaining_seconds: remaining + GRACE_SECONDS,
            };
            let time = observation_time(&lease, Duration::from_secs(10));
            assert_eq!(time.as_secs(), expected, "{lease:?}");
        }
        assert!(!may_have_holder(&LeaseTimes::endless(1)));
    }
}
