//! A connection for commands that run for long: it moves to the next endpoint when one fails.

use std::{future::Future, time::Duration};

use futures::{StreamExt, stream};
use holdfast_proto::etcdserverpb::{
    WatchCreateRequest, WatchRequest, WatchResponse, watch_request::RequestUnion,
};
use tokio::time::sleep;
use tonic::{Code, Request, Status, Streaming, metadata::MetadataValue};

use crate::{
    Exit, Failure,
    connect::{Client, Link, LinkError, is_outage},
    login::{is_stale, is_stale_reason},
    output,
};

/// Delay before a failed request is repeated.
pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(200);
/// After this many failures in a row, the user is told that the command still tries.
const FAILURES_BEFORE_WARNING: u32 = 10;

/// Why one attempt failed.
pub(crate) enum AttemptError {
    /// The request was not executed, and a later attempt may succeed.
    NotExecuted(Failure),
    /// The request may have been executed, and a later attempt may succeed.
    Unknown(Failure),
    /// Every attempt would fail.
    Final(Failure),
}

impl From<AttemptError> for Failure {
    fn from(error: AttemptError) -> Failure {
        match error {
            AttemptError::NotExecuted(failure)
            | AttemptError::Unknown(failure)
            | AttemptError::Final(failure) => failure,
        }
    }
}

/// A connection that is kept between requests.
#[derive(Clone)]
pub(crate) struct Failover<'a> {
    client: &'a Client<'a>,
    link: Option<Link>,
    /// The index of the endpoint for the next connection.
    next: usize,
}

impl<'a> Failover<'a> {
    /// Connects. A cluster that cannot be reached at the start is an error, not an outage.
    pub(crate) async fn connect(client: &'a Client<'a>) -> Result<Failover<'a>, Failure> {
        Ok(Failover {
            client,
            link: Some(client.any_link().await?),
            next: 0,
        })
    }

    /// Sends `request` once, within the command timeout. After a failure, or if the future is
    /// dropped, the next attempt uses a new connection.
    pub(crate) async fn attempt<T, R>(
        &mut self,
        request: impl Fn(Link) -> R,
    ) -> Result<T, AttemptError>
    where
        R: Future<Output = Result<T, Status>>,
    {
        let client = self.client;
        let mut link = match self.link.take() {
            Some(link) => link,
            None => self.reconnect().await?,
        };
        let mut outcome = client.limited(request(link.clone())).await;
        if outcome.as_ref().is_err_and(is_stale) && client.can_renew() {
            let renewed = client.renewed(&link).await;
            link = renewed.map_err(|status| match classify(&status) {
                AttemptError::Unknown(failure) => AttemptError::NotExecuted(failure),
                error => error,
            })?;
            outcome = client.limited(request(link.clone())).await;
        }
        let response = outcome.map_err(|status| classify(&status))?;
        self.link = Some(link);
        Ok(response)
    }

    /// Makes the next attempt use the next endpoint.
    pub(crate) fn disconnect(&mut self) {
        self.link = None;
    }

    async fn reconnect(&mut self) -> Result<Link, AttemptError> {
        let endpoints = &self.client.globals().endpoints;
        self.next = (self.next + 1) % endpoints.len().max(1);
        let endpoint = endpoints.get(self.next).map_or("", String::as_str);
        let link = self.client.link(endpoint).await;
        link.map_err(|error| match error {
            LinkError::Unreachable(failure) | LinkError::Misconfigured(failure) => {
                AttemptError::NotExecuted(failure)
            }
            LinkError::Refused(failure) => AttemptError::Final(failure),
        })
    }

    /// Repeats an idempotent request until it succeeds or is refused. The caller, or the user's
    /// signal, ends the attempts.
    pub(crate) async fn repeat<T, R>(&mut self, request: impl Fn(Link) -> R) -> Result<T, Failure>
    where
        R: Future<Output = Result<T, Status>>,
    {
        self.retry(true, request).await
    }

    /// Like [`Self::repeat`], but fails if the request may have been executed.
    pub(crate) async fn at_most_once<T, R>(
        &mut self,
        request: impl Fn(Link) -> R,
    ) -> Result<T, Failure>
    where
        R: Future<Output = Result<T, Status>>,
    {
        self.retry(false, request).await
    }

    async fn retry<T, R>(
        &mut self,
        is_idempotent: bool,
        request: impl Fn(Link) -> R,
    ) -> Result<T, Failure>
    where
        R: Future<Output = Result<T, Status>>,
    {
        let mut failures = 0_u32;
        loop {
            let failure = match self.attempt(&request).await {
                Ok(response) => return Ok(response),
                Err(AttemptError::NotExecuted(failure)) => failure,
                Err(AttemptError::Unknown(failure)) if is_idempotent => failure,
                Err(AttemptError::Unknown(failure) | AttemptError::Final(failure)) => {
                    return Err(failure);
                }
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
    let yes = MetadataValue::from_static("true");
    request.metadata_mut().insert("hasleader", yes);
    let mut responses = link.watch().watch(request).await?.into_inner();
    match responses.message().await? {
        Some(first) if first.canceled => Err(refusal(&first.cancel_reason)),
        Some(_) => Ok(responses),
        None => Err(Status::unavailable("the server ended the watch")),
    }
}

/// The status in the reason of a refused watch, which has the format of grpc-go.
fn refusal(reason: &str) -> Status {
    let message = reason
        .split_once("desc = ")
        .map_or(reason, |(_, rest)| rest);
    match is_stale_reason(reason) {
        true => Status::unauthenticated(message),
        false => Status::failed_precondition(message),
    }
}

fn classify(status: &Status) -> AttemptError {
    let failure = Failure::rpc(Exit::Error, status);
    let mut causes = std::iter::successors(std::error::Error::source(status), |e| e.source());
    if causes.any(|cause| cause.is::<holdfast_certs::ConnectError>()) {
        return AttemptError::NotExecuted(failure);
    }
    match status.code() {
        Code::ResourceExhausted if status.message().contains("too many requests") => {
            AttemptError::NotExecuted(failure)
        }
        Code::Unavailable if status.message().starts_with("etcdserver: not ready") => {
            AttemptError::NotExecuted(failure)
        }
        code if is_outage(code) => AttemptError::Unknown(failure),
        _ => AttemptError::Final(failure),
    }
}
