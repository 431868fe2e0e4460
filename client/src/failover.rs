//! Chooses the member that gets a request, and moves on to the next one after a failure.

use std::{collections::VecDeque, sync::atomic::Ordering, time::Duration};

use holdfast_proto::health::{
    HealthCheckRequest, health_check_response::ServingStatus, health_client::HealthClient,
};
use holdfast_proto::{TENANT_HEALTH_HEADER, WithoutDetails};
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Request, Response, Status, metadata::MetadataValue};

use crate::retry::{Outcome, Retry};
use crate::{client::Client, error::Error, error_kind::ErrorKind, link::Link};

/// Delay before all endpoints are tried again.
const ROUND_DELAY: Duration = Duration::from_millis(100);

impl Client {
    /// Sends a request to the first member that serves it. `request` is called for each attempt:
    ///
    /// ```text
    /// client.call(Retry::Safe, |link| async move { link.maintenance().status(request).await })
    /// ```
    ///
    /// As far as `retry` permits, the call tries the kept connection, and then each endpoint. If a
    /// member may be restarting or electing a leader, it starts over until the retry timeout has
    /// passed. A rate limit ends the call. Each attempt has the full request timeout.
    ///
    /// # Errors
    ///
    /// The error of the last attempt. One of a member that was reached in the last round is
    /// preferred to a failed connection.
    pub async fn call<T, R>(&self, retry: Retry, request: impl Fn(Link) -> R) -> Result<T, Error>
    where
        R: Future<Output = Result<Response<T>, Status>>,
    {
        let mut attempts = Attempts::new(self, retry);
        loop {
            let (index, link) = Box::pin(attempts.next_link()).await?;
            match attempts.client.attempt_at(index, link, &request).await {
                Ok(response) => return Ok(response.into_inner()),
                Err(error) => attempts.record_failure(error).await?,
            }
        }
    }

    /// Connects to the member that [`Client::call`] would choose.
    pub async fn connect_any(&self) -> Result<Link, Error> {
        let link = self.call(Retry::Safe, |link| async { Ok(Response::new(link)) });
        let link = link.await?;
        // No request was sent.
        link.has_worked.store(false, Ordering::Relaxed);
        Ok(link)
    }

    /// Sends a request once, to the current endpoint. After a temporary error, the next endpoint
    /// becomes the current one. This is for callers that decide themselves how long to keep trying.
    /// They must ask [`Outcome::permits`] before each further attempt.
    pub async fn attempt<T, R>(&self, request: impl Fn(Link) -> R) -> Result<T, Error>
    where
        R: Future<Output = Result<T, Status>>,
    {
        let (index, kept_link) = self.current.lock().clone();
        let link = match kept_link {
            Some(link) => link,
            None => {
                let link = Box::pin(self.connect_to(&self.endpoints()[index])).await;
                let link = link.inspect_err(|_| self.fail_over_from(index))?;
                *self.current.lock() = (index, Some(link.clone()));
                link
            }
        };
        self.attempt_at(index, link, request).await
    }

    async fn attempt_at<T, R>(
        &self,
        index: usize,
        link: Link,
        request: impl Fn(Link) -> R,
    ) -> Result<T, Error>
    where
        R: Future<Output = Result<T, Status>>,
    {
        let request = |link| self.with_timeout(Box::pin(request(link)));
        let result = self.send_without_timeout(link, request).await;
        if matches!(&result, Err(error) if error.outcome().is_temporary()) {
            self.fail_over_from(index);
        }
        result
    }

    /// The index of the endpoint that gets the next request.
    pub fn current_endpoint(&self) -> usize {
        self.current.lock().0
    }

    /// Makes the next request open a new connection to the endpoint with this index.
    pub fn select_endpoint(&self, index: usize) {
        *self.current.lock() = (index % self.endpoints().len(), None);
    }

    /// Makes the next request use the next endpoint, for example after a stream has broken.
    pub fn fail_over(&self) {
        self.fail_over_from(self.current_endpoint());
    }

    /// Concurrent requests fail together, and only the first of them must change the endpoint.
    fn fail_over_from(&self, index: usize) {
        if self.current_endpoint() == index {
            self.select_endpoint(index + 1);
        }
    }
}

/// The attempts of one call. A round is one attempt at each endpoint.
struct Attempts {
    client: Client,
    retry: Retry,
    /// No round begins after this time.
    deadline: Instant,
    /// The connection of the previous call, with the index of its endpoint. It is tried first.
    kept_link: Option<(usize, Link)>,
    /// The endpoints that are left in this round, and whether each was postponed already.
    queue: VecDeque<(usize, bool)>,
    has_started_round: bool,
    /// Whether an error of this round is temporary, so that another round may succeed.
    may_recover: bool,
    /// The latest error of this round from a member that was reached. It says why the cluster does
    /// not serve, which a failed connection to another member does not.
    error_of_member: Option<Error>,
}

impl Attempts {
    fn new(client: &Client, retry: Retry) -> Self {
        let (index, link) = client.current.lock().clone();
        Self {
            client: match client.options().reuses_connection {
                true => client.clone(),
                false => client.fork(|_| {}),
            },
            retry,
            deadline: Instant::now() + client.options().retry_timeout,
            kept_link: link.map(|link| (index, link)),
            queue: VecDeque::new(),
            has_started_round: false,
            may_recover: false,
            error_of_member: None,
        }
    }

    /// The connection for the next attempt, with the index of its endpoint.
    async fn next_link(&mut self) -> Result<(usize, Link), Error> {
        if let Some(kept_link) = self.kept_link.take() {
            return Ok(kept_link);
        }
        loop {
            let client = &self.client;
            let Some((index, was_postponed)) = self.queue.pop_front() else {
                self.queue = (0..client.endpoints().len()).map(|i| (i, false)).collect();
                self.queue.rotate_left(client.current_endpoint());
                (self.has_started_round, self.may_recover) = (true, false);
                continue;
            };
            // A member that reports that it does not serve goes to the end of the round, once.
            let may_postpone = !was_postponed && !self.queue.is_empty();
            match client.connect_to(&client.endpoints()[index]).await {
                Ok(link) if may_postpone && !is_serving(client, &link).await => {
                    self.queue.push_back((index, true));
                }
                Ok(link) => {
                    *client.current.lock() = (index, Some(link.clone()));
                    return Ok((index, link));
                }
                Err(error) => self.record_failure(error).await?,
            }
        }
    }

    /// Returns `error` if the call must end with it. Waits if the next attempt begins a new round.
    async fn record_failure(&mut self, error: Error) -> Result<(), Error> {
        if !error.outcome().permits(self.retry) || error.kind() == ErrorKind::TooManyRequests {
            return Err(error);
        }
        if !self.has_started_round {
            // Only the kept connection has failed.
            return Ok(());
        }
        // Another round helps after a failed connection, or if a member was unavailable for a
        // repeatable request. It does not help with wrong settings or a learner.
        self.may_recover |= match (&error, error.code()) {
            _ if matches!(error.kind(), ErrorKind::Misconfigured | ErrorKind::Learner) => false,
            (Error::Request(_), code) => code == Code::Unavailable && self.retry == Retry::Safe,
            _ => true,
        };
        let is_unreachable = error.kind() == ErrorKind::Unreachable;
        if !self.queue.is_empty() {
            if !is_unreachable {
                self.error_of_member = Some(error);
            }
            return Ok(());
        }
        let earlier = self.error_of_member.take().filter(|_| is_unreachable);
        if !self.may_recover || Instant::now() + ROUND_DELAY >= self.deadline {
            return Err(earlier.unwrap_or(error));
        }
        sleep(ROUND_DELAY).await;
        Ok(())
    }
}

/// Asks a member whether it serves the client's tenant. A write that fails at an unhealthy member,
/// or at one that has the tenant in quarantine, cannot be repeated elsewhere. So such a member is
/// tried last. It is still tried, because it may be the only one left, and its error names the
/// cause.
async fn is_serving(client: &Client, link: &Link) -> bool {
    let mut request = Request::new(HealthCheckRequest::default());
    let header_value = MetadataValue::from_static("true");
    request
        .metadata_mut()
        .insert(TENANT_HEALTH_HEADER, header_value);
    let mut health = HealthClient::new(WithoutDetails(link.channel.clone()));
    let check_timeout = client.options().channel.connect_timeout;
    match timeout(check_timeout, health.check(request)).await {
        Ok(Ok(response)) => response.get_ref().status() != ServingStatus::NotServing,
        // A proxy may not offer health checks.
        Ok(Err(status)) => !Outcome::of(&status).is_temporary(),
        Err(_) => false,
    }
}
