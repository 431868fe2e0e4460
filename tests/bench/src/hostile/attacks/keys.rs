//! Attacks with reads, writes and transactions.

use super::data::{
    HOT_KEY, LONG_TTL_SECONDS, MANY_USERS, SHORT_PREFIX, STORED, WRITTEN, big_values_prefix,
};
use crate::{
    client::{grpc::frame, operations::grant_lease, requests::*},
    hostile::attacker::Attacker,
};
use bytes::Bytes;
use holdfast_proto::etcdserverpb::{
    self as pb,
    compare::{CompareResult, CompareTarget, TargetUnion},
    range_request::{SortOrder, SortTarget},
    request_op::Request,
};
use std::{cell::Cell, future::pending};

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

pub(super) fn sorted_reads(attacker: &Attacker) {
    let request = pb::RangeRequest {
        limit: 1,
        sort_order: SortOrder::Descend.into(),
        sort_target: SortTarget::Value.into(),
        ..list(STORED)
    };
    attacker.flood(8, 200, RANGE, &request);
}

/// Groups operations into nested transactions, until one short list is left.
fn nest(mut operations: Vec<Request>) -> Vec<Request> {
    // A list can have as many operations as its parents leave of `--max-txn-ops`.
    const WIDTH: usize = MAX_TXN_OPERATIONS / 5;
    while operations.len() > WIDTH {
        let group = |chunk: &[Request]| Request::RequestTxn(txn(chunk.to_vec()));
        operations = operations.chunks(WIDTH).map(group).collect();
    }
    operations
}

/// Sends a transaction with a put and many nested counts. The put sends the transaction through the
/// log, so every member applies it.
pub(super) fn nested_ranges(attacker: &Attacker) {
    attacker.flood_largest_txn(1, 1, 96_000, |count| {
        let range = pb::RangeRequest {
            count_only: true,
            ..list(SHORT_PREFIX)
        };
        let write = Request::RequestPut(put(HOT_KEY, &Bytes::new()));
        txn([write]
            .into_iter()
            .chain(nest(vec![Request::RequestRange(range); count])))
    });
}

/// Many puts, a read of all stored keys, and a compare of all their values.
pub(super) fn huge_txns(attacker: &Attacker) {
    let value = random_value(100);
    attacker.flood_largest_txn(4, 32, 4_000, |count| {
        let write = |number| put(&numbered(WRITTEN, number), &random_value(100));
        txn(nest(
            (0..count).map(write).map(Request::RequestPut).collect(),
        ))
    });
    let both = [
        Request::RequestPut(put(HOT_KEY, &value)),
        Request::RequestRange(list(STORED)),
    ];
    attacker.flood(4, 32, TXN, &txn(both));
    let are_not_empty = pb::Compare {
        result: CompareResult::NotEqual.into(),
        target: CompareTarget::Value.into(),
        key: STORED.into(),
        range_end: list(STORED).range_end,
        target_union: Some(TargetUnion::Value(Bytes::new())),
    };
    let compares = pb::TxnRequest {
        compare: vec![are_not_empty],
        ..txn([Request::RequestPut(put(HOT_KEY, &value))])
    };
    attacker.flood(4, 32, TXN, &compares);
}

/// Deletes all stored keys at once. New keys are deleted in smaller rounds, because a short attack
/// cannot write as many.
pub(super) fn mass_deletes(attacker: &Attacker) {
    let is_deleted = Cell::new(false);
    attacker.repeat(1, 1, async move |_, connection| {
        if is_deleted.get() {
            return pending().await;
        }
        let request = pb::DeleteRangeRequest {
            key: STORED.into(),
            range_end: list(STORED).range_end,
            prev_kv: true,
        };
        connection.execute(DELETE, frame(&request)).await?;
        is_deleted.set(true);
        Ok(())
    });
    // Each round writes new keys with one lease. Even rounds delete them with a range delete, odd
    // rounds by revoking the lease.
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
