//! Attacks with watches.

use super::{
    connections,
    data::{HOT_KEY, STORED, WRITTEN},
    keys,
};
use crate::{
    client::{
        grpc::{Connection, Inbound, frame},
        requests::*,
    },
    hostile::attacker::Attacker,
};
use anyhow::Result;
use bytes::Bytes;
use holdfast_proto::etcdserverpb::{self as pb, watch_request::RequestUnion};
use std::time::Duration;
use tokio::time::{interval, timeout};

/// Creations that one stream has in flight.
const BATCH: usize = 500;

/// Few enough that small scales still have several streams.
const WATCHES_PER_STREAM: usize = 10 * BATCH;

/// Creates a very large number of watches on keys that are never written.
pub(super) fn hoard(attacker: &Attacker) {
    create(attacker, 1_100_000, || {
        let prefix = numbered(WRITTEN, rand::random_range(0..10_000_000));
        let requests = (0..BATCH).map(|number| frame(&watch(get(&numbered(&prefix, number)))));
        requests.collect::<Vec<_>>().concat().into()
    });
}

/// Creates many watches of one key, and then writes that key 20 times a second.
pub(super) fn fan_out(attacker: &Attacker) {
    create(attacker, 400_000, || {
        frame(&watch(get(HOT_KEY))).repeat(BATCH).into()
    });
    let request = frame(&put(HOT_KEY, &random_value(100)));
    attacker.repeat(1, 1, async move |attacker, connection| {
        let mut ticks = interval(Duration::from_millis(50));
        loop {
            ticks.tick().await;
            if !attacker.is_building_up() {
                connection.execute(PUT, request.clone()).await?;
            }
        }
    });
}

/// Creates watches on one connection, and then reads their events. Each stream repeats one `batch`.
fn create(attacker: &Attacker, count: usize, batch: fn() -> Bytes) {
    attacker.build_up(count);
    attacker.repeat(
        1,
        count / WATCHES_PER_STREAM,
        async move |attacker, connection| {
            let batch = batch();
            let stream = connection.start(WATCH, batch.clone(), false).await?;
            let (mut outbound, mut inbound) = stream.begin().await?;
            await_batch(attacker, &mut inbound).await?;
            for _ in 1..WATCHES_PER_STREAM / BATCH {
                outbound.send(batch.clone())?;
                await_batch(attacker, &mut inbound).await?;
            }
            inbound.finish().await
        },
    );
}

/// Counts the responses to [`BATCH`] creations.
async fn await_batch(attacker: &Attacker, inbound: &mut Inbound) -> Result<()> {
    let mut completed = 0;
    while completed < BATCH {
        let response: pb::WatchResponse = inbound.message().await?;
        match (response.created, response.canceled) {
            (false, _) => continue,
            (true, false) => attacker.count_ok(),
            (true, true) => attacker.count_refusal(&response.cancel_reason),
        }
        completed += 1;
    }
    Ok(())
}

/// Creates and cancels watches without pause.
pub(super) fn churn(attacker: &Attacker) {
    let mut batch = Vec::new();
    for watch_id in 1..=BATCH as i64 {
        let pb::RangeRequest { key, range_end, .. } = list(&format!("{WRITTEN}{watch_id}"));
        let create = pb::WatchCreateRequest {
            key,
            range_end,
            watch_id,
            ..Default::default()
        };
        let cancel = pb::WatchCancelRequest { watch_id };
        for request in [
            RequestUnion::CreateRequest(create),
            RequestUnion::CancelRequest(cancel),
        ] {
            batch.extend_from_slice(&frame(&pb::WatchRequest {
                request_union: Some(request),
            }));
        }
    }
    let batch = Bytes::from(batch);
    attacker.repeat(8, 64, async move |attacker, connection| {
        let stream = connection.start(WATCH, batch.clone(), false).await?;
        let (mut outbound, mut inbound) = stream.begin().await?;
        loop {
            await_batch(attacker, &mut inbound).await?;
            outbound.send(batch.clone())?;
        }
    });
}

pub(super) fn leave_unread(attacker: &Attacker) {
    connections::leave_unread(attacker, 200, 2_000, WATCH, &watch(get(HOT_KEY)));
    keys::puts(attacker, 1, 1, 100_000);
}

/// Reads and watches from the first revision of a long history.
pub(super) fn replay_history(attacker: &Attacker) {
    let oldest = pb::RangeRequest {
        revision: 2,
        ..list(STORED)
    };
    attacker.flood(4, 100, RANGE, &oldest);
    // The second watch makes the server search the history without sending anything.
    let unused = pb::RangeRequest {
        revision: 2,
        ..list(WRITTEN)
    };
    let requests = Bytes::from([frame(&watch(oldest)), frame(&watch(unused))].concat());
    attacker.repeat(8, 500, async move |_, connection| {
        read_briefly(connection, requests.clone()).await
    });
}

async fn read_briefly(connection: &mut Connection, requests: Bytes) -> Result<()> {
    let stream = connection.start(WATCH, requests, false).await?;
    timeout(Duration::from_secs(1), stream.finish())
        .await
        .unwrap_or(Ok(()))
}
