//! Attacks with leases. A is the attacker. The *build-up* is the time in which an attack grows to
//! its full size.

use super::data::{LONG_TTL_SECONDS, WRITTEN};
use crate::{
    client::{grpc::frame, operations::grant_lease, requests::*},
    hostile::attacker::Attacker,
};
use bytes::Bytes;
use holdfast_proto::etcdserverpb as pb;
use std::{future::pending, time::Duration};
use tokio::{
    task::spawn_local,
    time::{Instant, sleep, sleep_until},
};

const RENEWALS_IN_FLIGHT: usize = 500;

const LARGE_LEASES: usize = 8;

/// The time in which A grants leases and attaches keys. At small scales, this time must still
/// exceed [`EXPIRY_MARGIN`].
const FILLING_TIME: Duration = Duration::from_secs(8);
const MIN_FILLING_TIME: Duration = Duration::from_secs(2);

/// The build-up ends this long before the first lease ends.
const EXPIRY_MARGIN: Duration = Duration::from_millis(500);

/// Grants leases without pause, and after the build-up also lists them.
pub(super) fn hoard(attacker: &Attacker) {
    attacker.build_up(578_000);
    attacker.flood(4, 2_000, GRANT, &grant(LONG_TTL_SECONDS));
    attacker.repeat(4, 32, async |attacker, connection| {
        // Earlier calls would slow down the grants.
        while attacker.is_building_up() {
            sleep(Duration::from_millis(50)).await;
        }
        connection
            .execute(LEASES, frame(&pb::LeaseLeasesRequest {}))
            .await
    });
}

/// Returns when A's leases must end. The build-up lasts until just before.
fn build_up_until_expiry(attacker: &Attacker) -> Instant {
    let end = Instant::now() + FILLING_TIME.mul_f64(attacker.scale.0).max(MIN_FILLING_TIME);
    attacker.set_building_up(true);
    let attacker = attacker.clone();
    spawn_local(async move {
        sleep_until(end - EXPIRY_MARGIN).await;
        attacker.set_building_up(false);
    });
    end
}

/// Grants many leases that expire together. TTLs are whole seconds, so the expiries spread over one
/// second.
pub(super) fn expire_together(attacker: &Attacker) {
    let end = build_up_until_expiry(attacker);
    attacker.repeat(4, 2_000, async move |attacker, connection| {
        let left = end.saturating_duration_since(Instant::now());
        if left.is_zero() || attacker.next_number() >= attacker.scale.of(100_000) {
            return pending().await;
        }
        connection
            .execute(GRANT, frame(&grant(left.as_secs() as i64 + 1)))
            .await
    });
}

/// Lets a few leases with many keys expire together. A lease has fewer keys if A cannot write them
/// all in time.
pub(super) fn expire_large(attacker: &Attacker) {
    let end = build_up_until_expiry(attacker);
    let value = random_value(8);
    attacker.repeat(4, 4, async move |attacker, connection| {
        let left = end.saturating_duration_since(Instant::now());
        let round = attacker.next_number();
        if left.is_zero() || round >= LARGE_LEASES {
            return pending().await;
        }
        let prefix = numbered(WRITTEN, round);
        let id = grant_lease(connection, left.as_secs() as i64 + 1).await?;
        let firsts = (0..attacker.scale.of(100_000)).step_by(MAX_TXN_OPERATIONS);
        for first in firsts.take_while(|_| Instant::now() < end) {
            let request = put_all(&prefix, first..first + MAX_TXN_OPERATIONS, &value, id);
            connection.execute(TXN, frame(&request)).await?;
        }
        Ok(())
    });
}

pub(super) fn keep_alives(attacker: &Attacker) {
    attacker.repeat(8, 200, async |attacker, connection| {
        let id = grant_lease(connection, LONG_TTL_SECONDS).await?;
        let renewal = frame(&pb::LeaseKeepAliveRequest { id });
        let batch = Bytes::from(renewal.repeat(RENEWALS_IN_FLIGHT));
        let stream = connection.start(KEEP_ALIVE, batch.clone(), false).await?;
        let (mut outbound, mut inbound) = stream.begin().await?;
        loop {
            for _ in 0..RENEWALS_IN_FLIGHT {
                inbound.message::<()>().await?;
                attacker.count_ok();
            }
            outbound.send(batch.clone())?;
        }
    });
}
