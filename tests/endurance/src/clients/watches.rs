//! Watches that resume after errors.

use super::{
    client::{Client, Connection},
    control_plane::PODS,
};
use anyhow::{Context, Result, bail, ensure};
use holdfast_harness::{
    PATIENCE,
    checker::{Observation, text},
    history::mod_revision,
    watch_prefix,
    wire::{b, everything, get, revision},
};
use holdfast_proto::{
    etcdserverpb::{self as pb, watch_request::RequestUnion},
    mvccpb::Event,
};
use std::time::{Duration, Instant};
use tokio::{sync::mpsc, time::timeout};
use tokio_stream::wrappers::ReceiverStream;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// A watch is stuck if it lags silently for this many intervals while its connection serves
/// linearizable reads. That is longer than a disk hangs.
const SILENT_INTERVALS_MAX: u32 = 10;
/// The watch of pods resumes up to this many revisions early, to read them from the store.
const REPLAYED_REVISIONS_MAX: u64 = 10;

/// Supplies the checker's history, for ever.
pub(super) async fn watch_everything(client: &Client) {
    let tenant = &client.tenant;
    loop {
        let Some(connection) = client.connection().await else {
            continue;
        };
        let ended: Result<()> = async {
            let request = pb::WatchCreateRequest {
                key: b("\0"),
                range_end: b("\0"),
                ..Default::default()
            };
            let mut position = tenant.checked_revision();
            let compacted = follow(
                client,
                &connection,
                request,
                &mut position,
                |_, through, events| {
                    client.log(
                        &connection.member,
                        &format!("history to {through}: {}", text::events(&events)),
                    );
                    tenant.check(|checker| checker.extend(&events, through, Instant::now()))
                },
            )
            .await?;
            ensure!(
                compacted > position + 1,
                "canceled at {position} as compacted at {compacted}"
            );
            // Exactly this revision has the result of a rewind, without later writes.
            let all = connection
                .raw
                .range(pb::RangeRequest {
                    revision: compacted,
                    ..everything()
                })
                .await?;
            tenant.check(|checker| checker.skip_to(compacted, all.kvs, Instant::now()));
            Ok(())
        }
        .await;
        if let Err(error) = ended {
            client.retire(&connection, error.context("watch of everything"));
            client.back_off().await;
        }
    }
}

/// Watches the pods with their previous values, for ever.
pub(super) async fn watch_pods(client: &Client) {
    let mut position = client.tenant.checked_revision();
    loop {
        let Some(connection) = client.connection().await else {
            continue;
        };
        let request = pb::WatchCreateRequest {
            prev_kv: true,
            ..watch_prefix(PODS)
        };
        let ended = follow(
            client,
            &connection,
            request,
            &mut position,
            |after, through, events| {
                client.log(
                    &connection.member,
                    &format!("pods from {after} to {through}: {} events", events.len()),
                );
                let watched = Observation::Watched {
                    prefix: PODS,
                    after,
                    events,
                };
                client
                    .tenant
                    .check(|checker| checker.observe(through, watched));
                true
            },
        );
        match ended.await {
            Ok(compacted) => position = compacted,
            Err(error) => {
                client.retire(&connection, error.context("watch of pods"));
                position = (position - client.draw(0..REPLAYED_REVISIONS_MAX) as i64).max(1);
            }
        }
        client.back_off().await;
    }
}

/// Watches after `position` until that is compacted, and returns the compacted revision. `accept`
/// gets the old and the new position with the events between them.
async fn follow(
    client: &Client,
    connection: &Connection,
    mut request: pb::WatchCreateRequest,
    position: &mut i64,
    accept: impl Fn(i64, i64, Vec<Event>) -> bool,
) -> Result<i64> {
    let (sender, requests) = mpsc::channel(2);
    let send = |request| {
        sender
            .try_send(pb::WatchRequest {
                request_union: Some(request),
            })
            .ok()
            .context("the stream takes no requests")
    };
    request.start_revision = *position + 1;
    send(RequestUnion::CreateRequest(request))?;
    let mut service = connection.raw.watch.clone();
    let opened = timeout(
        PATIENCE,
        Box::pin(service.watch(ReceiverStream::new(requests))),
    );
    let mut responses = opened.await??.into_inner();
    let mut silent_intervals = 0;
    loop {
        let Ok(response) = timeout(PROGRESS_INTERVAL, responses.message()).await else {
            if client.tenant.check(|checker| checker.floor) > *position {
                if silent_intervals > 0 {
                    connection.raw.range(get("/")).await?;
                }
                silent_intervals += 1;
                if silent_intervals > SILENT_INTERVALS_MAX {
                    let text = format!("a watch on {} is stuck at {position}", connection.member);
                    client.tenant.finding("watch", &text);
                    bail!(text);
                }
                send(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}))?;
            }
            continue;
        };
        let response = response?.context("the stream has ended")?;
        if let compacted @ 1.. = response.compact_revision {
            client.log(
                &connection.member,
                &format!("watch at {position} compacted at {compacted}"),
            );
            return Ok(compacted);
        }
        ensure!(!response.canceled, "canceled: {}", response.cancel_reason);
        let through = match response.events.last() {
            Some(event) => mod_revision(event),
            None if response.created || revision(&response.header) <= *position => continue,
            None => revision(&response.header),
        };
        ensure!(
            accept(*position, through, response.events),
            "events are missing"
        );
        (*position, silent_intervals) = (through, 0);
    }
}
