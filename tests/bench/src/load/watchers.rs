//! The watches of a job. They must receive the event of each put once, and in order.

use super::{
    record::{Class, Record},
    workload::{Job, Watches},
};
use crate::client::{
    grpc::Connection,
    operations::{Watch, current_revision},
    requests::{REQUEST_TIMEOUT, get, list, numbered, with_timeout},
};
use anyhow::{Result, ensure};
use bytes::{Buf, Bytes};
use holdfast_proto::{
    etcdserverpb::{self as pb, watch_request::RequestUnion},
    mvccpb::{Event, event::EventType},
};
use std::{
    cell::{Cell, RefCell},
    convert::Infallible,
    rc::Rc,
    sync::LazyLock,
    time::{Duration, Instant},
};
use tokio::{task::spawn_local, time::sleep};

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The origin of the timestamps in values.
static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Replaces the first eight bytes of a value by the current time.
pub(super) fn with_timestamp(value: &[u8]) -> Bytes {
    let timestamp = (EPOCH.elapsed().as_nanos() as u64).to_be_bytes();
    let rest = value.get(timestamp.len()..).unwrap_or_default();
    [&timestamp, rest].concat().into()
}

pub(super) struct Watchers {
    events_per_put: usize,
    received: Cell<usize>,
    record: Rc<RefCell<Record>>,
}

impl Watchers {
    /// Creates the watches, and spawns a task for each.
    pub(super) async fn start(
        job: &Job,
        connections: &mut [Connection],
        record: Rc<RefCell<Record>>,
    ) -> Result<Rc<Self>> {
        let kind = job.workload.watches;
        let (count, events_per_put) = match kind {
            Watches::None => (0, 0),
            Watches::Prefix(count) | Watches::Kubernetes(count) => (count, count),
            Watches::EachKey => (job.workload.keys, 1),
        };
        let watchers = Rc::new(Self {
            events_per_put,
            received: Cell::new(0),
            record,
        });
        // Without a start revision, a follower that lags would send the events of stored keys.
        let revision = with_timeout(current_revision(&mut connections[0], &job.prefix)).await?;
        for number in 0..count {
            let keys = match kind {
                Watches::EachKey => get(&numbered(&job.prefix, number)),
                _ => list(&job.prefix),
            };
            let request = pb::WatchRequest {
                request_union: Some(RequestUnion::CreateRequest(pb::WatchCreateRequest {
                    key: keys.key,
                    range_end: keys.range_end,
                    start_revision: revision + 1,
                    prev_kv: matches!(kind, Watches::Kubernetes(_)),
                    progress_notify: matches!(kind, Watches::Kubernetes(_)),
                    ..Default::default()
                })),
            };
            let connection = &mut connections[number % connections.len()];
            let watch = with_timeout(Watch::create(connection, &request)).await?;
            let (watchers, prefix) = (watchers.clone(), job.prefix.clone());
            spawn_local(async move {
                let Err(error) = watchers.receive(watch, revision).await;
                watchers.record.borrow_mut().fail(&prefix, &error);
            });
        }
        Ok(watchers)
    }

    async fn receive(&self, mut watch: Watch, mut revision: i64) -> Result<Infallible> {
        loop {
            let events = watch.receive().await?.events;
            let now = Instant::now();
            for event in events {
                if let Some(sent) = check(event, &mut revision)? {
                    self.record.borrow_mut().succeed(Class::Event, sent..now);
                    self.received.update(|count| count + 1);
                }
            }
        }
    }

    /// Waits for the events of `puts` puts, as long as events arrive.
    pub(super) async fn finish(&self, puts: usize) -> Result<()> {
        let expected = puts * self.events_per_put;
        let (mut received, mut last_progress) = (self.received.get(), Instant::now());
        while received < expected && last_progress.elapsed() < REQUEST_TIMEOUT {
            sleep(POLL_INTERVAL).await;
            if self.received.get() > received {
                (received, last_progress) = (self.received.get(), Instant::now());
            }
        }
        ensure!(
            received == expected,
            "the watches received {received} of {expected} events"
        );
        Ok(())
    }
}

/// Checks that an event follows `revision`, and advances it. For a put, returns when it was sent.
fn check(event: Event, revision: &mut i64) -> Result<Option<Instant>> {
    let is_put = event.r#type() == EventType::Put;
    let mut row = event.kv.unwrap_or_default();
    // Only the deletions of an expired lease share a revision.
    let earliest = *revision + i64::from(is_put);
    ensure!(
        row.mod_revision >= earliest,
        "an event is repeated or out of order"
    );
    *revision = row.mod_revision;
    if !is_put {
        return Ok(None);
    }
    Ok(Some(
        *EPOCH + Duration::from_nanos(row.value.try_get_u64()?),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_proto::mvccpb::KeyValue;

    #[test]
    fn repeated_and_reordered_events_are_errors() {
        let mut revision = 5;
        let mut accepts = |kind, mod_revision| {
            let mut event = Event::default();
            event.set_type(kind);
            event.kv = Some(KeyValue {
                mod_revision,
                value: with_timestamp(b""),
                ..Default::default()
            });
            check(event, &mut revision).is_ok()
        };
        assert!(accepts(EventType::Put, 6));
        assert!(!accepts(EventType::Put, 6));
        assert!(accepts(EventType::Delete, 8));
        assert!(accepts(EventType::Delete, 8));
        assert!(!accepts(EventType::Delete, 7));
    }
}
