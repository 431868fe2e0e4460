//! Reads the changes of the source from a watch.
//!
//! The watch is of all keys, even if only some are imported. So it shows every revision, and needs
//! no progress notifications, which etcd 3.4 may send ahead of events.

use std::time::Duration;

use futures::{FutureExt, StreamExt, stream};
use holdfast_client::{ErrorKind, Outcome, status_of_cancel_reason};
use holdfast_proto::{
    etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse, watch_request::RequestUnion},
    mvccpb::{Event, event::EventType},
};
use holdfast_storage::{Revision, Row};
use tokio::time::timeout;
use tonic::{Code, Response, Status, Streaming, metadata::MetadataValue};

use super::{
    failed,
    keys::KeyMap,
    side::{ImportClient, RetryState, count_at, migration_request},
    unrecoverable_error,
};
use crate::{Failure, connect::Link, failure::status_text};

/// The maximum number of already received responses that are combined into one batch.
const MAX_BATCH_RESPONSES: usize = 1_000;

/// Turns the source's watch events into rows for the target, and reopens a broken watch.
pub(super) struct ChangeFollower<'a> {
    source: &'a ImportClient<'a>,
    map: &'a KeyMap,
    stream: Option<Streaming<WatchResponse>>,
    retries: RetryState,
    /// The last revision that was returned.
    pub(super) revision: i64,
}

impl<'a> ChangeFollower<'a> {
    pub(super) fn after(
        source: &'a ImportClient<'a>,
        map: &'a KeyMap,
        revision: i64,
    ) -> ChangeFollower<'a> {
        ChangeFollower {
            source,
            map,
            stream: None,
            retries: RetryState::default(),
            revision,
        }
    }

    /// The imported rows of the next revisions. Waits at most `wait` for them.
    pub(super) async fn next(&mut self, wait: Duration) -> Result<Vec<Row>, Failure> {
        let mut stream = match self.stream.take() {
            Some(stream) => stream,
            None => {
                let from = self.revision + 1;
                self.source.call(|link| watch(link, &[0], from)).await?
            }
        };
        let mut rows = Vec::new();
        let mut next = timeout(wait, stream.message()).await.ok();
        let mut count = 0;
        while let Some(message) = next {
            if let Some(reason) = self.add_response(message, &mut rows)? {
                self.source.retry(&mut self.retries, &reason).await?;
                return Ok(rows);
            }
            count += 1;
            next = (count < MAX_BATCH_RESPONSES)
                .then(|| stream.message().now_or_never())
                .flatten();
        }
        self.retries = RetryState::default();
        self.stream = Some(stream);
        Ok(rows)
    }

    /// Adds the rows of a response. Returns a reason if the watch must be opened again.
    fn add_response(
        &mut self,
        message: Result<Option<WatchResponse>, Status>,
        rows: &mut Vec<Row>,
    ) -> Result<Option<String>, Failure> {
        let response = match message {
            Ok(Some(response)) => response,
            Ok(None) => return Ok(Some("the watch has ended".to_owned())),
            Err(status) if Outcome::of(&status).is_temporary() => {
                return Ok(Some(status_text(&status)));
            }
            Err(status) => return Err(self.source.refused(&status)),
        };
        if response.compact_revision != 0 {
            return Err(self.lost_revisions());
        }
        if response.canceled {
            let reason = response.cancel_reason.escape_debug();
            return Err(failed(format!("source: the watch was canceled: {reason}")));
        }
        let revision_of = |event: &Event| event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
        for events in response
            .events
            .chunk_by(|a, b| revision_of(a) == revision_of(b))
        {
            // Older etcds skip a revision with only deletions if they are compacted at it.
            if revision_of(&events[0]) != self.revision + 1 {
                return Err(self.lost_revisions());
            }
            self.revision += 1;
            rows.extend(
                (0..)
                    .zip(events)
                    .filter_map(|(sub, event)| self.row(sub, event)),
            );
        }
        Ok(None)
    }

    /// The row for an event, if its key is imported. `sub` is the event's index in its revision.
    fn row(&self, sub: u32, event: &Event) -> Option<Row> {
        let kv = event.kv.as_ref()?;
        let revision = Revision {
            main: kv.mod_revision,
            sub,
        };
        let deletion = Row::tombstone(revision, self.map.target_key(&kv.key)?);
        Some(match event.r#type() {
            EventType::Delete => deletion,
            EventType::Put => Row {
                tombstone: false,
                value: kv.value.clone(),
                create_revision: kv.create_revision,
                version: kv.version,
                lease: kv.lease,
                ..deletion
            },
        })
    }

    fn lost_revisions(&self) -> Failure {
        unrecoverable_error(&format!(
            "the source has compacted revision {}, which the target still needs",
            self.revision + 1
        ))
    }
}

/// The compacted revision of the source, if it is above `known`.
pub(super) async fn compaction_after(
    source: &ImportClient<'_>,
    known: i64,
) -> Result<Option<i64>, Failure> {
    // First check with a cheap read whether `known` is compacted. A watch from a revision that
    // still exists would read all later rows.
    let known = known.max(1);
    let read = source.try_call(|link| async move { link.kv().range(count_at(known)).await });
    match read.await? {
        Err(status) if status.code() == Code::OutOfRange => {}
        _ => return Ok(None),
    }
    // Only a watch reports the compacted revision, in the response after that to its creation.
    let compacted = source.call(|link| async move {
        let mut stream = watch(link, &[], known).await?.into_inner();
        let second = timeout(Duration::from_secs(1), stream.message()).await;
        let second = second.ok().transpose()?.flatten();
        Ok(Response::new(
            second.map(|response| response.compact_revision),
        ))
    });
    Ok(compacted.await?.filter(|compacted| *compacted > known))
}

/// Opens a watch from the first key to `range_end`, and reads the response to its creation.
async fn watch(
    link: Link,
    range_end: &'static [u8],
    start_revision: i64,
) -> Result<Response<Streaming<WatchResponse>>, Status> {
    let create = WatchCreateRequest {
        key: vec![0].into(),
        range_end: range_end.into(),
        start_revision,
        ..WatchCreateRequest::default()
    };
    let request_union = Some(RequestUnion::CreateRequest(create));
    let requests = stream::iter([WatchRequest { request_union }]).chain(stream::pending());
    let mut request = migration_request(requests);
    // Otherwise a member that is cut off from the others would just be silent.
    let required = MetadataValue::from_static("true");
    request.metadata_mut().insert("hasleader", required);
    let mut stream = link.watch().watch(request).await?.into_inner();
    match stream.message().await? {
        Some(created) if !created.canceled => Ok(Response::new(stream)),
        Some(refused)
            if ErrorKind::of(&status_of_cancel_reason(&refused.cancel_reason)).needs_login() =>
        {
            Err(Status::unauthenticated("etcdserver: invalid auth token"))
        }
        Some(refused) => Err(Status::permission_denied(refused.cancel_reason)),
        None => Err(Status::unavailable("the watch has ended")),
    }
}
