//! lease grant, revoke, timetolive, list and keep-alive.

use std::time::Duration;

use holdfast_client::{ErrorKind, Outcome};
use holdfast_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesRequest,
    LeaseRevokeRequest, LeaseTimeToLiveRequest,
};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep, timeout_at},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::{Context, bad_arguments};
use crate::{
    Exit, Failure,
    cli::LeaseCommand,
    connect::Link,
    failure::DEADLINE,
    go_syntax::parse_int,
    output::{self, CommandOutput, Format},
};

/// Delay before a broken keep-alive stream is reopened, as in etcd's client.
const RECONNECT_DELAY: Duration = Duration::from_millis(500);
const NOT_FOUND: &str = "etcdserver: requested lease not found";

pub(super) async fn run(context: &Context<'_>, command: &LeaseCommand) -> Result<(), Failure> {
    match command {
        LeaseCommand::Grant { ttl } => grant(context, ttl).await,
        LeaseCommand::Revoke { id } => revoke(context, id).await,
        LeaseCommand::Timetolive { id, keys } => time_to_live(context, id, *keys).await,
        LeaseCommand::List => list(context).await,
        LeaseCommand::KeepAlive { id, once } => keep_alive(context, id, *once).await,
    }
}

async fn grant(context: &Context<'_>, ttl: &str) -> Result<(), Failure> {
    let ttl = match parse_int(ttl, 10) {
        Ok(ttl) => ttl,
        Err(reason) => return bad_arguments(format!("bad TTL ({reason})")),
    };
    let request = LeaseGrantRequest { ttl, id: 0 };
    let result = context.client.lease_grant(&request).await;
    let response = result.map_err(|error| {
        Failure::from(error).map_text(|text| format!("failed to grant lease ({text})"))
    })?;
    context.show(CommandOutput::Grant(&response))
}

async fn revoke(context: &Context<'_>, id: &str) -> Result<(), Failure> {
    let id = lease_id(id)?;
    let request = LeaseRevokeRequest { id };
    let result = context.client.lease_revoke(&request).await;
    let response = result.map_err(|error| {
        Failure::from(error).map_text(|text| format!("failed to revoke lease ({text})"))
    })?;
    context.show(CommandOutput::Revoke(id, &response))
}

async fn time_to_live(context: &Context<'_>, id: &str, keys: bool) -> Result<(), Failure> {
    let id = lease_id(id)?;
    let request = LeaseTimeToLiveRequest { id, keys };
    let result = context.client.lease_time_to_live(&request).await;
    let response = result.map_err(|error| Failure::from(error).with_exit(Exit::BadConnection))?;
    context.show(CommandOutput::TimeToLive {
        response: &response,
        keys,
    })
}

async fn list(context: &Context<'_>) -> Result<(), Failure> {
    let result = context.client.lease_leases(&LeaseLeasesRequest {}).await;
    let response = result.map_err(|error| Failure::from(error).with_exit(Exit::BadConnection))?;
    context.show(CommandOutput::Leases(&response))
}

async fn keep_alive(context: &Context<'_>, id: &str, once: bool) -> Result<(), Failure> {
    let id = lease_id(id)?;
    let bad = |status: &Status| Failure::rpc(Exit::BadConnection, status);
    // The stream counts as open after its first response, because only that shows whether the token
    // is valid.
    let open = |link: Link| async move {
        let mut renewals = KeepAliveStream::open(&link, id).await?;
        let response = renewals.next().await?;
        Ok((renewals, response))
    };
    let client = &context.client;
    let mut link = client.connect_any().await?;
    if once {
        let renewed = client.send_without_timeout(link, |link| client.with_timeout(open(link)));
        let (_, response) = renewed.await.map_err(|error| bad(&error.into()))?;
        if response.ttl <= 0 {
            return Err(Failure::new(Exit::BadConnection, NOT_FOUND));
        }
        return context.show(CommandOutput::KeepAlive(&response));
    }

    // Until the first response, the TTL is unknown: an error before that does not mean that the
    // lease has expired.
    let mut expiry = Instant::now() + client.globals().command_timeout;
    let mut has_response = false;
    // Each round opens a stream, and renews the lease on it after every third of the TTL. A broken
    // stream is replaced until the lease must have expired.
    'connection: loop {
        let mut next =
            match timeout_at(expiry, client.send_without_timeout(link.clone(), open)).await {
                Ok(Ok(opened)) => Some(opened),
                Ok(Err(error)) if !has_response || !error.outcome().is_temporary() => {
                    return Err(bad(&error.into()));
                }
                Ok(Err(_)) => None,
                Err(_) => break,
            };
        while let Some((mut renewals, response)) = next.take() {
            if response.ttl <= 0 {
                break 'connection;
            }
            context.show(CommandOutput::KeepAlive(&response))?;
            has_response = true;
            let ttl = Duration::from_secs(response.ttl.unsigned_abs());
            expiry = Instant::now() + ttl;
            sleep(ttl / 3).await;
            match timeout_at(expiry, renewals.next()).await {
                Ok(Ok(response)) => next = Some((renewals, response)),
                // If the token is stale, the new stream gets a new token, if possible.
                Ok(Err(status))
                    if !Outcome::of(&status).is_temporary()
                        && !ErrorKind::of(&status).needs_login() =>
                {
                    return Err(bad(&status));
                }
                Ok(Err(_)) => {}
                Err(_) => break 'connection,
            }
        }
        if Instant::now() + RECONNECT_DELAY >= expiry {
            break;
        }
        sleep(RECONNECT_DELAY).await;
        link = match timeout_at(expiry, client.connect_any()).await {
            Ok(Ok(link)) => link,
            // Retry until the lease must have expired.
            Ok(Err(_)) => continue,
            Err(_) => break,
        };
    }
    if !has_response && Instant::now() >= expiry {
        return Err(Failure::new(Exit::BadConnection, DEADLINE));
    }
    if context.style.format == Format::Simple {
        output::write_stdout(format!("lease {id:016x} expired or revoked.\n").as_bytes())?;
    }
    Ok(())
}

/// A keep-alive stream with at most one request in flight.
struct KeepAliveStream {
    id: i64,
    requests: mpsc::Sender<LeaseKeepAliveRequest>,
    responses: Streaming<LeaseKeepAliveResponse>,
    /// Whether a request has been sent whose response has not been read.
    is_pending: bool,
}

impl KeepAliveStream {
    /// Opens a stream and sends the first request, because servers send nothing before that.
    async fn open(link: &Link, id: i64) -> Result<KeepAliveStream, Status> {
        let (requests, receiver) = mpsc::channel(1);
        let is_pending = requests.try_send(LeaseKeepAliveRequest { id }).is_ok();
        let responses = link
            .lease()
            .lease_keep_alive(ReceiverStream::new(receiver))
            .await?
            .into_inner();
        Ok(KeepAliveStream {
            id,
            requests,
            responses,
            is_pending,
        })
    }

    async fn next(&mut self) -> Result<LeaseKeepAliveResponse, Status> {
        let stream_ended = || Status::unavailable("the server ended the stream");
        if !self.is_pending {
            let request = LeaseKeepAliveRequest { id: self.id };
            self.requests
                .send(request)
                .await
                .map_err(|_| stream_ended())?;
            self.is_pending = true;
        }
        let response = self.responses.message().await?.ok_or_else(stream_ended)?;
        self.is_pending = false;
        Ok(response)
    }
}

fn lease_id(text: &str) -> Result<i64, Failure> {
    parse_int(text, 16).map_err(|reason| {
        Failure::new(
            Exit::BadArguments,
            format!("bad lease ID arg ({reason}), expecting ID in Hex"),
        )
    })
}
