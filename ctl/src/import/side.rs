//! The source or the target of an import: a connection that outlasts restarts and leader changes.

use std::{
    cell::{Cell, RefCell},
    error::Error,
    time::Duration,
};

use holdfast_proto::{
    MIGRATION_HEADER,
    admin::{ImportStatusRequest, ImportStatusResponse},
    etcdserverpb::{RangeRequest, ResponseHeader},
};
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Request, Response, Status, metadata::MetadataValue};

use super::failed;
use crate::{
    Failure,
    cli::{Globals, RetryArgs},
    connect::{Client, Link, LinkError},
    failure::status_text,
    output,
};

const RETRY_DELAY: Duration = Duration::from_millis(200);
/// The timeout of a request, unless `--command-timeout` is longer. Some carry many megabytes.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct Side<'a> {
    /// "source" or "target".
    name: &'static str,
    client: Client<'a>,
    link: RefCell<Option<Link>>,
    next_endpoint: Cell<usize>,
    /// How long requests are repeated while they fail.
    retry_timeout: Duration,
}

/// The repetitions of one request.
#[derive(Default)]
pub(super) struct Retries {
    failing_since: Option<Instant>,
    count: u64,
}

impl<'a> Side<'a> {
    /// Connects. Unlike later requests, this fails if no endpoint answers within the dial timeout.
    pub(super) async fn connect(
        name: &'static str,
        globals: &'a Globals,
        retry: &RetryArgs,
    ) -> Result<Side<'a>, Failure> {
        let named = |failure: Failure| failure.wrapped(|text| format!("{name}: {text}"));
        let client = Client::new(globals).map_err(named)?;
        let link = client.any_link().await.map_err(named)?;
        Ok(Side {
            name,
            client,
            link: RefCell::new(Some(link)),
            next_endpoint: Cell::new(0),
            retry_timeout: retry.timeout,
        })
    }

    /// Sends a request that can be repeated.
    pub(super) async fn call<T, R>(&self, request: impl Fn(Link) -> R) -> Result<T, Failure>
    where
        R: Future<Output = Result<Response<T>, Status>>,
    {
        let answer = self.try_call(request).await?;
        answer.map_err(|status| self.refused(&status))
    }

    /// Like [`Side::call`]. The inner error is the server's refusal.
    pub(super) async fn try_call<T, R>(
        &self,
        request: impl Fn(Link) -> R,
    ) -> Result<Result<T, Status>, Failure>
    where
        R: Future<Output = Result<Response<T>, Status>>,
    {
        let limit = REQUEST_TIMEOUT.max(self.client.globals().command_timeout);
        let mut retries = Retries::default();
        loop {
            let link = self.link(&mut retries).await?;
            let answer = timeout(limit, self.client.with_token(link, &request)).await;
            match answer.unwrap_or_else(|_| Err(Status::deadline_exceeded(""))) {
                Err(status) if is_temporary(&status) => {
                    self.retry(&mut retries, &status_text(&status)).await?;
                }
                answer => return Ok(answer.map(Response::into_inner)),
            }
        }
    }

    async fn link(&self, retries: &mut Retries) -> Result<Link, Failure> {
        let endpoints = &self.client.globals().endpoints;
        loop {
            let known = self.link.borrow().clone();
            if let Some(link) = known {
                return Ok(link);
            }
            let next = self.next_endpoint.replace(self.next_endpoint.get() + 1);
            match self.client.link(&endpoints[next % endpoints.len()]).await {
                Ok(link) => *self.link.borrow_mut() = Some(link),
                Err(LinkError::Unreachable(failure) | LinkError::Misconfigured(failure)) => {
                    self.retry(retries, &failure.to_string()).await?;
                }
                Err(LinkError::Refused(failure)) => {
                    return Err(failure.wrapped(|text| format!("{}: {text}", self.name)));
                }
            }
        }
    }

    /// Waits after a failure that may pass. The next request uses a new connection.
    pub(super) async fn retry(&self, retries: &mut Retries, reason: &str) -> Result<(), Failure> {
        let name = self.name;
        self.link.take();
        let since = *retries.failing_since.get_or_insert_with(Instant::now);
        retries.count += 1;
        // A single failure is normal: a fence closes the connections of its tenant.
        if retries.count == 2 {
            output::write_stderr(format!("warning: {name}: {reason}; trying again\n").as_bytes());
        }
        if since.elapsed() >= self.retry_timeout {
            return Err(failed(format!(
                "{name}: {reason}. Run the same command again to continue"
            )));
        }
        sleep(RETRY_DELAY).await;
        Ok(())
    }

    pub(super) fn refused(&self, status: &Status) -> Failure {
        failed(format!("{}: {}", self.name, status_text(status)))
            .with_advice(crate::refusal::advice(status))
    }

    /// The header of a linearizable read.
    pub(super) async fn header(&self) -> Result<ResponseHeader, Failure> {
        let read = self.call(|link| async move { link.kv().range(count_at(0)).await });
        Ok(read.await?.header.unwrap_or_default())
    }

    /// The state of the target. `--to-tenant` guards against the credentials of another one.
    pub(super) async fn checked_status(
        &self,
        wanted: &str,
    ) -> Result<ImportStatusResponse, Failure> {
        let status = self.status().await?;
        if !wanted.is_empty() && status.tenant != wanted {
            return Err(failed(format!(
                "the credentials are of tenant {:?}, not of {wanted:?}. Use those of its root: \
                 `holdfastctl tenant create {wanted} --out DIR` writes them to DIR/etcdctl.env",
                status.tenant
            )));
        }
        Ok(status)
    }

    /// `None` if this side is an etcd.
    pub(super) async fn status_if_holdfast(&self) -> Result<Option<ImportStatusResponse>, Failure> {
        let request = ImportStatusRequest {};
        match self
            .try_call(|link| async move { link.import().import_status(request).await })
            .await?
        {
            Ok(status) => Ok(Some(status)),
            Err(status) if status.code() == Code::Unimplemented => Ok(None),
            Err(status) => Err(self.refused(&status)),
        }
    }

    pub(super) fn globals(&self) -> &'a Globals {
        self.client.globals()
    }

    pub(super) async fn status(&self) -> Result<ImportStatusResponse, Failure> {
        self.call(|link| async move { link.import().import_status(ImportStatusRequest {}).await })
            .await
    }
}

/// The cheapest read of a revision; 0 for the current one.
pub(super) fn count_at(revision: i64) -> Request<RangeRequest> {
    of_migration(RangeRequest {
        key: vec![0].into(),
        revision,
        count_only: true,
        ..RangeRequest::default()
    })
}

/// A read or a watch that an importing or fenced tenant serves, too.
pub(super) fn of_migration<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request
        .metadata_mut()
        .insert(MIGRATION_HEADER, MetadataValue::from_static("true"));
    request
}

/// Whether the same request may succeed later.
pub(super) fn is_temporary(status: &Status) -> bool {
    // Errors of the connection have a source, and any code.
    status.source().is_some()
        || matches!(
            status.code(),
            Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled
        )
        || status
            .message()
            .starts_with("etcdserver: too many requests")
        || status.message() == "etcdserver: rpc not supported for learner"
}
