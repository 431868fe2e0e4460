//! A watch of several ranges that notices a hung member, and resumes on another one.

use std::{error::Error, time::Duration};

use futures::{StreamExt, stream};
use holdfast_client::{Retry, status::is_member_failure, status_of_cancel_reason};
use holdfast_proto::{
    etcdserverpb::{self as pb, watch_request::RequestUnion},
    mvccpb::Event,
};
use tokio::time::{sleep, timeout};
use tonic::{Request, Status, Streaming, metadata::MetadataValue};

use crate::console::{
    cluster::{Cluster, Problem},
    span::KeySpan,
};

/// The member is asked for its progress at this interval, so that a quiet watch has responses.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
/// A member that sends nothing for this time has failed.
const SILENCE_MAX: Duration = Duration::from_secs(6);

/// Why no further changes arrive.
pub(crate) enum Interruption {
    /// [`Changes::connect`] continues without a gap.
    MemberFailed(Problem),
    /// The watch cannot continue.
    Ended(Problem),
}

impl From<Status> for Interruption {
    fn from(status: Status) -> Self {
        if status.source().is_some() {
            Self::MemberFailed("The connection to the member has failed.".into())
        } else if is_member_failure(&status) {
            Self::MemberFailed(status.into())
        } else {
            Self::Ended(status.into())
        }
    }
}

pub(crate) struct Changes {
    /// Each range, and the revision up to which its changes have been received; 0 at first. A
    /// range's position plus 1 is the ID of its watch.
    spans: Vec<(KeySpan, i64)>,
    responses: Option<Streaming<pb::WatchResponse>>,
}

impl Changes {
    pub(crate) fn new(spans: Vec<KeySpan>) -> Self {
        Self {
            spans: spans.into_iter().map(|span| (span, 0)).collect(),
            responses: None,
        }
    }

    pub(crate) fn is_connected(&self) -> bool {
        self.responses.is_some()
    }

    /// Opens a stream, which begins after the changes that have been received.
    pub(crate) async fn connect(&mut self, cluster: &Cluster) -> Result<(), Interruption> {
        let creates = self.spans.iter().zip(1..).map(|((span, seen), watch_id)| {
            let (key, range_end) = span.to_wire();
            RequestUnion::CreateRequest(pb::WatchCreateRequest {
                key,
                range_end,
                watch_id,
                // A watch that begins in the future would get no progress.
                start_revision: *seen,
                fragment: true,
                ..Default::default()
            })
        });
        let opened = cluster.call(Retry::Safe, Vec::from_iter(creates), |link, creates| {
            Box::pin(async move {
                let mut responses = link.watch().watch(with_progress(creates)).await?;
                // A watch reports a rejected token in its first response, and not as a status.
                match responses.get_mut().message().await? {
                    Some(first) if first.canceled => {
                        Err(status_of_cancel_reason(&first.cancel_reason))
                    }
                    Some(first) => Ok(responses.map(|rest| (revision_of(&first), rest))),
                    None => Err(Status::unavailable("the watch was not confirmed")),
                }
            })
        });
        let Ok(opened) = timeout(SILENCE_MAX, opened).await else {
            cluster.client.fail_over();
            return Err(silence());
        };
        let (revision, responses) = opened?;
        for (_, seen) in self.spans.iter_mut().filter(|(_, seen)| *seen == 0) {
            *seen = revision;
        }
        self.responses = Some(responses);
        Ok(())
    }

    /// The new events of the next response, which may have none. Cancelling this loses nothing.
    pub(crate) async fn next(&mut self, cluster: &Cluster) -> Result<Vec<Event>, Interruption> {
        let responses = self.responses.as_mut().ok_or_else(silence)?;
        let interruption = match timeout(SILENCE_MAX, responses.message()).await {
            Ok(Ok(Some(response))) if !response.canceled => return Ok(self.new_events(response)),
            Ok(Ok(Some(cancel))) => Interruption::Ended(match cancel.compact_revision {
                0 => status_of_cancel_reason(&cancel.cancel_reason).into(),
                _ => "It may have missed changes, which are compacted now.".into(),
            }),
            Ok(Ok(None)) => Interruption::MemberFailed("The member has closed it.".into()),
            Ok(Err(status)) => status.into(),
            Err(_) => silence(),
        };
        self.responses = None;
        if matches!(interruption, Interruption::MemberFailed(_)) {
            cluster.client.fail_over();
        }
        Err(interruption)
    }

    fn new_events(&mut self, mut response: pb::WatchResponse) -> Vec<Event> {
        if response.watch_id == -1 && !response.created {
            for (_, seen) in &mut self.spans {
                *seen = revision_of(&response).max(*seen);
            }
        }
        let position = usize::try_from(response.watch_id)
            .ok()
            .and_then(|id| id.checked_sub(1));
        if let Some((_, seen)) = position.and_then(|at| self.spans.get_mut(at)) {
            let revision = |event: &Event| event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
            response.events.retain(|event| revision(event) > *seen);
            if let Some(last) = response.events.last() {
                // The next fragment may have further events of that revision.
                *seen = revision(last) - i64::from(response.fragment);
            }
        }
        response.events
    }
}

fn silence() -> Interruption {
    Interruption::MemberFailed("There is no answer in time.".into())
}

fn revision_of(response: &pb::WatchResponse) -> i64 {
    response.header.as_ref().map_or(0, |it| it.revision)
}

/// The requests of a stream. A member that is cut off from the others ends it.
fn with_progress(
    creates: Vec<RequestUnion>,
) -> Request<impl futures::Stream<Item = pb::WatchRequest>> {
    let progress = stream::repeat(()).then(|()| async {
        sleep(PROGRESS_INTERVAL).await;
        RequestUnion::ProgressRequest(pb::WatchProgressRequest {})
    });
    let all = stream::iter(creates).chain(progress);
    let mut request = Request::new(all.map(|it| pb::WatchRequest {
        request_union: Some(it),
    }));
    let require_leader = MetadataValue::from_static("true");
    request.metadata_mut().insert("hasleader", require_leader);
    request
}
