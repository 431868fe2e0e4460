//! Attacks with reads, writes and transactions.

use super::data::{HOT_KEY, LONG_TTL_SECONDS, MANY_USERS, STORED, WRITTEN, big_values_prefix};
use crate::{
    client::{grpc::frame, operations::grant_lease, requests::*},
    hostile::attacker::Attacker,
};
use holdfast_harness::{Call, attacks::Attack, wire::prefix_end};
use holdfast_proto::etcdserverpb as pb;

fn on_stored_keys(attack: &Attack) -> Call {
    attack.on(
        STORED,
        &String::from_utf8_lossy(&prefix_end(STORED.as_bytes())),
    )
}

pub(super) fn is_plain_read(attack: &Attack) -> bool {
    matches!(on_stored_keys(attack), Call::Range(_) | Call::Stream(_))
}

/// Keeps 2,000 reads in flight, or 32 other requests.
pub(super) fn flood(attacker: &Attacker, attack: &Attack) {
    match on_stored_keys(attack) {
        Call::Range(request) => attacker.flood(8, 2_000, RANGE, &request),
        Call::Stream(request) => attacker.flood(8, 2_000, RANGE_STREAM, &request),
        Call::Delete(request) => attacker.flood(4, 32, DELETE, &request),
        Call::Txn(request) => attacker.flood(4, 32, TXN, &request),
        Call::Put(_) | Call::Watch(_) => unreachable!("{} has no range of keys", attack.name),
    }
}

pub(super) fn puts(attacker: &Attacker, connections: usize, in_flight: usize, value_bytes: usize) {
    attacker.flood(
        connections,
        in_flight,
        PUT,
        &put(HOT_KEY, &random_value(value_bytes)),
    );
}

/// Each connection has another user, and none of them uses much.
pub(super) fn many_users(attacker: &Attacker) {
    let write = frame(&put(HOT_KEY, &random_value(256)));
    let read = frame(&get(HOT_KEY));
    attacker.repeat(MANY_USERS, MANY_USERS, async move |_, connection| {
        connection.execute(PUT, write.clone()).await?;
        connection.execute(RANGE, read.clone()).await
    });
}

/// Each connection has another user, and all of them are busy.
pub(super) fn many_busy_users(attacker: &Attacker) {
    puts(attacker, MANY_USERS, 5_000, 256);
}

/// Writes new keys until the quota is used up. The attack has its full size at the first refusal.
pub(super) fn fill_quota(attacker: &Attacker) {
    attacker.set_building_up(true);
    let value = random_value(100_000);
    attacker.repeat(4, 64, async move |attacker, connection| {
        let request = put(&numbered(WRITTEN, attacker.next_number()), &value);
        let result = connection.execute(PUT, frame(&request)).await;
        result.inspect_err(|_| attacker.set_building_up(false))
    });
}

/// Reads a few large values that lie among many small ones, so that an estimate from the mean value
/// size is far too low.
pub(super) fn huge_reads(attacker: &Attacker) {
    attacker.flood(4, 4, RANGE, &list(&big_values_prefix(attacker.scale)));
}

/// Each round writes new keys with one lease. Even rounds delete them with a range delete, odd
/// rounds by revoking the lease.
pub(super) fn mass_deletes(attacker: &Attacker) {
    let value = random_value(8);
    attacker.repeat(4, 4, async move |attacker, connection| {
        let round = attacker.next_number();
        let prefix = numbered(WRITTEN, round);
        let id = grant_lease(connection, LONG_TTL_SECONDS).await?;
        let mut writes = Vec::new();
        for first in (0..attacker.scale.of(24_000)).step_by(MAX_TXN_OPERATIONS) {
            let request = put_all(&prefix, first..first + MAX_TXN_OPERATIONS, &value, id);
            writes.push(connection.start(TXN, frame(&request), true).await?);
        }
        for write in writes {
            // A refused write only makes the deletion smaller.
            if let Err(error) = write.finish().await {
                attacker.count_refusal(&error);
            }
        }
        if round.is_multiple_of(2) {
            let pb::RangeRequest { key, range_end, .. } = list(&prefix);
            let request = pb::DeleteRangeRequest {
                key,
                range_end,
                prev_kv: false,
            };
            connection.execute(DELETE, frame(&request)).await?;
        }
        connection
            .execute(REVOKE, frame(&pb::LeaseRevokeRequest { id }))
            .await
    });
}
