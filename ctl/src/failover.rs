//! A connection for commands that run for long: it moves to the next endpoint when one fails.

use std::{future::Future, time::Duration};

use futures::{StreamExt, stream};
use holdfast_client::{Client, Error, Link, Retry, status_of_cancel_reason};
use holdfast_proto::etcdserverpb::{
    WatchCreateRequest, WatchRequest, WatchResponse, watch_request::RequestUnion,
};
use tokio::time::sleep;
use tonic::{Request, Status, Streaming, metadata::MetadataValue};

use crate::{Failure, output};

/// Delay before a failed request is repeated.
pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(200);
/// After this many failures in a row, the user is told that the command still tries.
const FAILURES_BEFORE_WARNING: u32 = 10;

/// A connection that is kept between requests, which are repeated without a time limit.
pub(crate) struct Failover(Client);

impl Clone for Failover {
    /// The clone fails over independently.
    fn clone(&self) -> Self {
        Self(self.0.fork(|_| {}))
    }
}

impl Failover {
    /// Connects. A cluster that cannot be reached at the start is an error, not an outage.
    pub(crate) async fn connect(client: &Client) -> Result<Failover, Failure> {
        let client = client.fork(|options| options.reuses_connection = true);
        client.connect_any().await?;
        // Looking for a wrong flag would delay each failover, and a lock could expire meanwhile.
        Ok(Failover(client.fork(|options| options.advisor = None)))
    }

    /// Sends `request` once, within the command timeout.
    pub(crate) async fn attempt<T, R>(&mut self, request: impl Fn(Link) -> R) -> Result<T, Error>
    where
        R: Future<Output = Result<T, Status>>,
    {
        self.0.attempt(request).await
    }

    /// Makes the next attempt use the next endpoint.
    pub(crate) fn disconnect(&mut self) {
        self.0.fail_over();
    }

    /// Repeats an idempotent request until it succeeds or is refused. The caller, or the user's
    /// signal, ends the attempts.
    pub(crate) async fn repeat<T, R>(&mut self, request: impl Fn(Link) -> R) -> Result<T, Failure>
    where
        R: Future<Output = Result<T, Status>>,
    {
        self.retry(Retry::Safe, request).await
    }

    /// Like [`Self::repeat`], but fails if the request may have been executed.
    pub(crate) async fn at_most_once<T, R>(
        &mut self,
        request: impl Fn(Link) -> R,
    ) -> Result<T, Failure>
    where
        R: Future<Output = Result<T, Status>>,
    {
        self.retry(Retry::Unsafe, request).await
    }

    async fn retry<T, R>(&mut self, retry: Retry, request: impl Fn(Link) -> R) -> Result<T, Failure>
    where
        R: Future<Output = Result<T, Status>>,
    {
        let mut failures = 0_u32;
        loop {
            let failure = match self.attempt(&request).await {
                Err(error) if error.outcome().permits(retry) => Failure::from(error),
                result => return Ok(result?),
            };
            failures = failures.saturating_add(1);
            if failures == FAILURES_BEFORE_WARNING {
                output::write_stderr(format!("warning: {failure}; still trying\n").as_bytes());
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Opens a watch, and returns its stream after the server has confirmed it.
    pub(crate) async fn watch(
        &mut self,
        create: &WatchCreateRequest,
    ) -> Result<Streaming<WatchResponse>, Failure> {
        self.repeat(|link| open_watch(link, create.clone())).await
    }
}

async fn open_watch(
    link: Link,
    create: WatchCreateRequest,
) -> Result<Streaming<WatchResponse>, Status> {
    let request_union = Some(RequestUnion::CreateRequest(create));
    let requests = stream::iter([WatchRequest { request_union }]).chain(stream::pending());
    let mut request = Request::new(requests);
    // A member that is cut off from the others then ends the stream, instead of staying silent.
    let require_leader = MetadataValue::from_static("true");
    request.metadata_mut().insert("hasleader", require_leader);
    let mut responses = link.watch().watch(request).await?.into_inner();
    match responses.message().await? {
        Some(first) if first.canceled => Err(status_of_cancel_reason(&first.cancel_reason)),
        Some(_) => Ok(responses),
        None => Err(Status::unavailable("the server ended the watch")),
    }
}
