//! The source or the target of an import: a connection that outlasts restarts and leader changes.

use std::time::Duration;

use holdfast_client::Error;
use holdfast_proto::{
    MIGRATION_HEADER,
    admin::{ImportStatusRequest, ImportStatusResponse},
    etcdserverpb::{RangeRequest, ResponseHeader},
};
use tokio::time::{Instant, sleep};
use tonic::{Code, Request, Response, Status, metadata::MetadataValue};

use super::failed;
use crate::{
    Failure,
    cli::{Globals, RetryArgs},
    connect::{Client, Link},
    failure::status_text,
    output,
};

const RETRY_DELAY: Duration = Duration::from_millis(200);
/// The timeout of a request, unless `--command-timeout` is longer. Some carry many megabytes.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// The client of the source or of the target. It retries requests until `retry_timeout`.
pub(crate) struct ImportClient<'a> {
    /// "source" or "target".
    name: &'static str,
    globals: &'a Globals,
    client: holdfast_client::Client,
    /// How long requests are repeated while they fail.
    retry_timeout: Duration,
}

/// The repetitions of one request.
#[derive(Default)]
pub(super) struct RetryState {
    failing_since: Option<Instant>,
    count: u64,
}

impl<'a> ImportClient<'a> {
    /// Connects. Unlike later requests, this fails if no endpoint answers within the dial timeout.
    pub(crate) async fn connect(
        name: &'static str,
        globals: &'a Globals,
        retry: &RetryArgs,
    ) -> Result<ImportClient<'a>, Failure> {
        let named = |failure: Failure| failure.map_text(|text| format!("{name}: {text}"));
        let client = Client::new(globals).map_err(named)?;
        let client = client.fork(|options| options.reuses_connection = true);
        let connected = client.connect_any().await;
        connected.map_err(|error| named(error.into()))?;
        let timeout = REQUEST_TIMEOUT.max(globals.command_timeout);
        Ok(ImportClient {
            name,
            globals,
            client: client.fork(|options| options.request_timeout = timeout),
            retry_timeout: retry.timeout,
        })
    }

    /// Sends a request that can be repeated.
    pub(crate) async fn call<T, R>(&self, request: impl Fn(Link) -> R) -> Result<T, Failure>
    where
        R: Future<Output = Result<Response<T>, Status>>,
    {
        let response = self.try_call(request).await?;
        response.map_err(|status| self.refused(&status))
    }

    /// Like [`ImportClient::call`]. The inner error is the server's refusal.
    pub(super) async fn try_call<T, R>(
        &self,
        request: impl Fn(Link) -> R,
    ) -> Result<Result<T, Status>, Failure>
    where
        R: Future<Output = Result<Response<T>, Status>>,
    {
        let mut retries = RetryState::default();
        loop {
            match self.client.attempt(&request).await {
                Ok(response) => return Ok(Ok(response.into_inner())),
                Err(error) if error.outcome().is_temporary() => {
                    self.wait(&mut retries, &status_text(&error.into())).await?;
                }
                Err(Error::Request(status)) => return Ok(Err(status)),
                Err(error) => {
                    let name = self.name;
                    return Err(Failure::from(error).map_text(|text| format!("{name}: {text}")));
                }
            }
        }
    }

    /// Waits after a stream has broken. The next request uses the next endpoint.
    pub(super) async fn retry(
        &self,
        retries: &mut RetryState,
        reason: &str,
    ) -> Result<(), Failure> {
        self.client.fail_over();
        self.wait(retries, reason).await
    }

    /// Waits before the next attempt, or fails if the retry timeout has passed.
    async fn wait(&self, retries: &mut RetryState, reason: &str) -> Result<(), Failure> {
        let name = self.name;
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

    /// The status of the target's import. Fails if the credentials are of another tenant than
    /// `wanted`, unless that is empty.
    pub(crate) async fn checked_status(
        &self,
        wanted: &str,
    ) -> Result<ImportStatusResponse, Failure> {
        let status = self.status().await?;
        if !wanted.is_empty() && status.tenant != wanted {
            return Err(failed(format!(
                "the credentials are of tenant {:?}, not of {wanted:?}. Use those of its root, \
                 such as the etcdctl.env that was written when that tenant was created",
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
        self.globals
    }

    pub(crate) async fn status(&self) -> Result<ImportStatusResponse, Failure> {
        self.call(|link| async move { link.import().import_status(ImportStatusRequest {}).await })
            .await
    }
}

/// The cheapest read of a revision; 0 for the current one.
pub(super) fn count_at(revision: i64) -> Request<RangeRequest> {
    migration_request(RangeRequest {
        key: vec![0].into(),
        revision,
        count_only: true,
        ..RangeRequest::default()
    })
}

/// A read or a watch that an importing or fenced tenant serves, too.
pub(super) fn migration_request<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request
        .metadata_mut()
        .insert(MIGRATION_HEADER, MetadataValue::from_static("true"));
    request
}
