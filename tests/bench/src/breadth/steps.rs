//! What a kind of call consists of, and the client that sends it.

use crate::{
    client::{
        grpc::{Connection, frame},
        requests::{KEEP_ALIVE, WATCH},
    },
    servers::{Deployment, Identity},
};
use anyhow::{Result, ensure};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use holdfast_proto::{encoded, etcdserverpb as pb};
use std::{ops::Range, time::Duration};

/// A call that takes longer has failed.
const TIMEOUT: Duration = Duration::from_secs(120);

pub(super) enum Step {
    /// A request of gRPC or the gateway, whose responses must have at least this many bytes.
    Call(&'static str, Bytes, usize),
    /// Many requests of gRPC, 16 at a time.
    Calls(&'static str, Vec<Bytes>),
    /// Creates watches on one stream, and receives this many events.
    Watch(Vec<pb::WatchRequest>, usize),
    /// Renews these leases on one stream, without waiting between them.
    Renew(Range<i64>),
    /// Runs `etcdctl` or `holdfastctl`, which must print at least this many bytes.
    Command(String, usize),
}

pub(super) struct Caller<'a> {
    pub(super) connection: Connection,
    deployment: &'a Deployment,
    identity: &'a Identity,
    member: usize,
}

impl<'a> Caller<'a> {
    /// `member` is the position among the identity's dialers.
    pub(super) async fn connect(
        deployment: &'a Deployment,
        identity: &'a Identity,
        member: usize,
    ) -> Result<Caller<'a>> {
        Ok(Caller {
            connection: Connection::open(&identity.dialers[member]).await?,
            deployment,
            identity,
            member,
        })
    }

    pub(super) async fn run(&mut self, steps: Vec<Step>) -> Result<()> {
        for step in steps {
            tokio::time::timeout(TIMEOUT, Box::pin(self.step(step))).await??;
        }
        Ok(())
    }

    async fn step(&mut self, step: Step) -> Result<()> {
        let connection = &mut self.connection;
        let (found, wanted) = match step {
            Step::Call(path, body, bytes) if path.starts_with("/v3/") => {
                (connection.post_json(path, body).await?, bytes)
            }
            Step::Call(path, body, bytes) => (
                connection.start(path, body, true).await?.discard().await?,
                bytes,
            ),
            Step::Calls(path, bodies) => {
                let connection = &*connection;
                let send = |body| async move { connection.clone().execute(path, body).await };
                let bodies = stream::iter(bodies).map(Ok);
                return bodies.try_for_each_concurrent(4, send).await;
            }
            Step::Watch(requests, events) => return watch(connection, &requests, events).await,
            Step::Renew(leases) => return renew(connection, leases).await,
            Step::Command(line, bytes) => {
                let arguments = Vec::from_iter(line.split(' '));
                (
                    self.deployment
                        .ctl_at(self.member, self.identity, &arguments)?
                        .len(),
                    bytes,
                )
            }
        };
        ensure!(
            found >= wanted,
            "the response has {found} of {wanted} bytes"
        );
        Ok(())
    }
}

async fn watch(
    connection: &mut Connection,
    requests: &[pb::WatchRequest],
    events: usize,
) -> Result<()> {
    let all = Vec::from_iter(requests.iter().flat_map(frame));
    let (_outbound, mut inbound) = connection
        .start(WATCH, all.into(), false)
        .await?
        .begin()
        .await?;
    let (mut created, mut received) = (0, 0);
    while created < requests.len() || received < events {
        let response: encoded::WatchResponse = inbound.message().await?;
        ensure!(
            !response.canceled,
            "a watch was canceled: {}",
            response.cancel_reason
        );
        created += usize::from(response.created);
        received += response.events.len();
    }
    ensure!(received == events, "{received} events instead of {events}");
    Ok(())
}

async fn renew(connection: &mut Connection, leases: Range<i64>) -> Result<()> {
    let request = |id| frame(&pb::LeaseKeepAliveRequest { id });
    let all = Vec::from_iter(leases.clone().flat_map(request));
    let (_outbound, mut inbound) = connection
        .start(KEEP_ALIVE, all.into(), false)
        .await?
        .begin()
        .await?;
    for id in leases {
        let response: pb::LeaseKeepAliveResponse = inbound.message().await?;
        ensure!(
            response.id == id && response.ttl > 0,
            "lease {id} was not renewed"
        );
    }
    Ok(())
}
