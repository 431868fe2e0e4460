//! A lease with one key, which is an entry in the queue of a lock or an election.

use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, stream};
use holdfast_proto::{
    etcdserverpb::{
        Compare, LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest, PutRequest,
        RangeRequest, RangeResponse, RequestOp, TxnRequest, WatchCreateRequest,
        compare::{CompareResult, CompareTarget, TargetUnion},
        range_request::{SortOrder, SortTarget},
        request_op,
    },
    mvccpb::KeyValue,
};
use tokio::{
    sync::watch,
    time::{Instant, sleep, sleep_until, timeout, timeout_at},
};
use tonic::{Code, Response, Status};

use crate::{
    Exit, Failure,
    connect::Link,
    failover::{Failover, RETRY_DELAY},
    key_range::prefix_range,
};

/// etcd's longest TTL. It keeps a server's number from overflowing the clock.
const MAX_TTL_SECONDS: i64 = 9_000_000_000;

pub(super) struct Session<'a> {
    connection: Failover,
    lease: i64,
    ttl: Duration,
    /// When the grant was sent. The server counts the TTL from a later moment.
    requested_at: Instant,
    expiry: watch::Sender<Instant>,
    prefix: Vec<u8>,
    key: Bytes,
    error_prefix: &'a str,
}

impl<'a> Session<'a> {
    pub(super) async fn grant(
        mut connection: Failover,
        name: &[u8],
        ttl: i64,
        error_prefix: &'a str,
    ) -> Result<Session<'a>, Failure> {
        let grant = |link: Link| async move {
            let (now, request) = (Instant::now(), LeaseGrantRequest { ttl, id: 0 });
            Ok((now, link.lease().lease_grant(request).await?.into_inner()))
        };
        let (requested_at, granted) = connection.attempt(grant).await?;
        let prefix = [name, b"/"].concat();
        let key = [&prefix, format!("{:x}", granted.id).as_bytes()].concat();
        Ok(Session {
            connection,
            lease: granted.id,
            ttl: seconds(granted.ttl),
            requested_at,
            expiry: watch::Sender::new(requested_at + seconds(granted.ttl)),
            prefix,
            key: key.into(),
            error_prefix,
        })
    }

    pub(super) fn key(&self) -> &[u8] {
        &self.key
    }

    /// How long before its expiry an unrenewed lease is given up. A command has this long to end
    /// before another client can get the lock.
    pub(super) fn grace(&self) -> Duration {
        self.ttl / 10
    }

    /// The earliest time at which the lease can expire. Each renewal changes it.
    pub(super) fn expiry(&self) -> watch::Receiver<Instant> {
        self.expiry.subscribe()
    }

    /// Renews the lease, and returns when that has failed.
    pub(super) async fn keep_alive(&self) -> Failure {
        let mut connection = self.connection.clone();
        let mut renewed_at = self.requested_at;
        loop {
            sleep_until(renewed_at + self.ttl / 3).await;
            let give_up_at = renewed_at + self.ttl.saturating_sub(self.grace());
            match timeout_at(give_up_at, self.renew(&mut connection)).await {
                Ok(Ok(sent_at)) => renewed_at = sent_at,
                Ok(Err(failure)) => return failure,
                Err(_) => return self.expired(),
            }
            self.expiry.send_replace(renewed_at + self.ttl);
        }
    }

    /// Renews the lease, and returns the time at which the successful request was sent.
    async fn renew(&self, connection: &mut Failover) -> Result<Instant, Failure> {
        let id = self.lease;
        let renew = |link: Link| async move {
            let requests = stream::iter([LeaseKeepAliveRequest { id }]).chain(stream::pending());
            let mut responses = link.lease().lease_keep_alive(requests).await?.into_inner();
            let response = responses.message().await?;
            response.ok_or_else(|| Status::unavailable("the server ended the stream"))
        };
        loop {
            let sent_at = Instant::now();
            // A member that hangs must leave time to ask another one.
            match timeout(self.ttl / 4, connection.attempt(renew)).await {
                Ok(Ok(response)) if response.ttl > 0 => return Ok(sent_at),
                Ok(Ok(_)) => return Err(self.expired()),
                Ok(Err(error)) if !error.outcome().is_temporary() => return Err(error.into()),
                Ok(Err(_)) => sleep(RETRY_DELAY).await,
                Err(_) => connection.disconnect(),
            }
        }
    }

    /// Joins the queue and waits until no older key is left. Returns the own key, at a revision at
    /// which it is the oldest.
    pub(super) async fn acquire(&self, value: &[u8]) -> Result<RangeResponse, Failure> {
        let mut connection = self.connection.clone();
        let own = self.enqueue(&mut connection, value).await?;
        let (key, range_end) = prefix_range(&self.prefix);
        let own_and_previous = RangeRequest {
            key,
            range_end,
            limit: 2,
            max_create_revision: own.create_revision,
            sort_order: SortOrder::Descend.into(),
            sort_target: SortTarget::Create.into(),
            ..RangeRequest::default()
        };
        loop {
            let response = read(&mut connection, &own_and_previous).await?;
            let revision = response.header.unwrap_or_default().revision;
            // Only the next older key is watched. If the own key is missing, its lease has ended.
            let previous = match response.kvs.as_slice() {
                [first] if first.key == self.key => {
                    return Ok(RangeResponse {
                        count: 1,
                        ..response
                    });
                }
                [first, previous] if first.key == self.key => previous.key.clone(),
                _ => return Err(self.expired()),
            };
            wait_for_change(&mut connection, (previous, Bytes::new()), revision).await?;
        }
    }

    async fn enqueue(&self, connection: &mut Failover, value: &[u8]) -> Result<KeyValue, Failure> {
        let put = PutRequest {
            key: self.key.clone(),
            value: Bytes::copy_from_slice(value),
            lease: self.lease,
            ..PutRequest::default()
        };
        // The condition makes a repetition harmless.
        let request = TxnRequest {
            compare: vec![Compare {
                key: self.key.clone(),
                result: CompareResult::Equal.into(),
                target: CompareTarget::Create.into(),
                target_union: Some(TargetUnion::CreateRevision(0)),
                ..Compare::default()
            }],
            success: vec![RequestOp {
                request: Some(request_op::Request::RequestPut(put)),
            }],
            failure: Vec::new(),
        };
        let send = |link: Link| {
            let request = request.clone();
            async move { link.kv().txn(request).await }
        };
        connection.repeat(send).await?;
        let found = read(connection, &self.own_key()).await?;
        found.kvs.into_iter().next().ok_or_else(|| self.expired())
    }

    /// Returns when the key is gone: its lease was revoked, or somebody has deleted it.
    pub(super) async fn wait_for_key_deletion(&self) -> Failure {
        let mut connection = self.connection.clone();
        loop {
            let revision = match read(&mut connection, &self.own_key()).await {
                Ok(found) if found.kvs.is_empty() => return self.expired(),
                Ok(found) => found.header.unwrap_or_default().revision,
                Err(failure) => return failure,
            };
            let range = (self.key.clone(), Bytes::new());
            if let Err(failure) = wait_for_change(&mut connection, range, revision).await {
                return failure;
            }
        }
    }

    /// Revokes the lease, which deletes the key.
    pub(super) async fn revoke(&self, limit: Duration) -> Result<(), Failure> {
        let id = self.lease;
        let revoke = |link: Link| async move {
            match link.lease().lease_revoke(LeaseRevokeRequest { id }).await {
                Err(status) if status.code() != Code::NotFound => Err(status),
                _ => Ok(()),
            }
        };
        let mut connection = self.connection.clone();
        let revoked = timeout(limit.min(self.ttl), connection.repeat(revoke)).await;
        revoked.unwrap_or_else(|_| {
            let seconds = self.ttl.as_secs();
            let text = format!("cannot revoke the lease; it expires within {seconds} s");
            Err(Failure::new(Exit::Error, text))
        })
    }

    fn own_key(&self) -> RangeRequest {
        RangeRequest {
            key: self.key.clone(),
            ..RangeRequest::default()
        }
    }

    pub(super) fn expired(&self) -> Failure {
        Failure::new(Exit::Error, format!("{}session expired", self.error_prefix))
    }
}

fn seconds(ttl: i64) -> Duration {
    Duration::from_secs(ttl.clamp(1, MAX_TTL_SECONDS).unsigned_abs())
}

pub(super) async fn read(
    connection: &mut Failover,
    request: &RangeRequest,
) -> Result<RangeResponse, Failure> {
    let send = |link: Link| {
        let request = request.clone();
        async move { link.kv().range(request).await.map(Response::into_inner) }
    };
    connection.repeat(send).await
}

/// Waits for the first change in a range after `revision`, and returns its revision. Returns `None`
/// if the watch has ended; the caller then reads again.
pub(super) async fn wait_for_change(
    connection: &mut Failover,
    (key, range_end): (Bytes, Bytes),
    revision: i64,
) -> Result<Option<i64>, Failure> {
    let create = WatchCreateRequest {
        key,
        range_end,
        start_revision: revision.saturating_add(1),
        ..WatchCreateRequest::default()
    };
    let mut responses = connection.watch(&create).await?;
    while let Ok(Some(response)) = responses.message().await {
        if let Some(event) = response.events.first() {
            return Ok(event.kv.as_ref().map(|pair| pair.mod_revision));
        }
        if response.canceled {
            break;
        }
    }
    connection.disconnect();
    sleep(RETRY_DELAY).await;
    Ok(None)
}
