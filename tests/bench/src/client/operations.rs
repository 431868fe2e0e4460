//! Calls and sequences of calls whose responses are checked.

use super::{
    dialer::Dialer,
    grpc::{Connection, Inbound, Outbound, frame},
    requests::*,
    thread::runtime,
};
use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use holdfast_proto::{etcdserverpb as pb, mvccpb::KeyValue};
use prost::Message;

/// The bytes of values in a transaction of [`store_keys`], well below `--max-request-bytes`.
const BATCH_BYTES: usize = 256 << 10;

/// A `RangeResponse` whose rows stay encoded. Decoding them would cost the client more than the
/// range costs some servers.
#[derive(Message)]
pub(crate) struct Page {
    #[prost(message, required, tag = "1")]
    pub(crate) header: pb::ResponseHeader,
    #[prost(bytes = "bytes", repeated, tag = "2")]
    pub(crate) rows: Vec<Bytes>,
    #[prost(bool, tag = "3")]
    more: bool,
    #[prost(uint64, tag = "4")]
    pub(crate) count: u64,
}

/// Reads a range in pages of its limit, all at the revision of the first. Returns the encoded rows.
pub(crate) async fn read_pages(
    connection: &mut Connection,
    mut request: pb::RangeRequest,
) -> Result<Vec<Bytes>> {
    let mut rows = Vec::new();
    loop {
        let page: Page = connection.unary(RANGE, &request).await?;
        let last = page.rows.last().cloned();
        rows.extend(page.rows);
        if !page.more {
            return Ok(rows);
        }
        let last = KeyValue::decode(last.context("a page has no keys")?)?;
        request.key = [&last.key[..], b"\0"].concat().into();
        if request.revision == 0 {
            request.revision = page.header.revision;
        }
    }
}

/// The current revision, from a linearizable read of `key`.
pub(crate) async fn current_revision(connection: &mut Connection, key: &str) -> Result<i64> {
    let page: Page = connection.unary(RANGE, &get(key)).await?;
    Ok(page.header.revision)
}

/// Sends a transaction whose comparisons must hold. Returns its revision.
pub(crate) async fn commit(connection: &mut Connection, request: &pb::TxnRequest) -> Result<i64> {
    let response: pb::TxnResponse = connection.unary(TXN, request).await?;
    ensure!(response.succeeded, "the comparison of a transaction failed");
    Ok(response.header.unwrap_or_default().revision)
}

/// Returns the id of a new lease.
pub(crate) async fn grant_lease(connection: &mut Connection, ttl_seconds: i64) -> Result<i64> {
    let lease: pb::LeaseGrantResponse = connection.unary(GRANT, &grant(ttl_seconds)).await?;
    ensure!(lease.id != 0, "a lease was granted without an id");
    Ok(lease.id)
}

/// A stream that renews one lease.
pub(crate) struct KeepAlive {
    request: Bytes,
    outbound: Outbound,
    inbound: Inbound,
}

impl KeepAlive {
    /// Opens the stream with a first renewal.
    pub(crate) async fn open(connection: &mut Connection, id: i64) -> Result<Self> {
        let request = frame(&pb::LeaseKeepAliveRequest { id });
        let stream = connection.start(KEEP_ALIVE, request.clone(), false).await?;
        let (outbound, inbound) = stream.begin().await?;
        let mut stream = Self {
            request,
            outbound,
            inbound,
        };
        stream.receive().await?;
        Ok(stream)
    }

    pub(crate) async fn renew(&mut self) -> Result<()> {
        self.outbound.send(self.request.clone())?;
        self.receive().await
    }

    async fn receive(&mut self) -> Result<()> {
        let response: pb::LeaseKeepAliveResponse = self.inbound.message().await?;
        ensure!(response.ttl > 0, "the lease has expired");
        Ok(())
    }
}

/// A stream with one watch.
pub(crate) struct Watch {
    _outbound: Outbound,
    inbound: Inbound,
}

impl Watch {
    /// Returns when the server has confirmed the watch.
    pub(crate) async fn create(
        connection: &mut Connection,
        request: &pb::WatchRequest,
    ) -> Result<Self> {
        let stream = connection.start(WATCH, frame(request), false).await?;
        let (_outbound, inbound) = stream.begin().await?;
        let mut watch = Self { _outbound, inbound };
        ensure!(watch.receive().await?.created, "the watch was not created");
        Ok(watch)
    }

    /// The next response. A cancellation is an error.
    pub(crate) async fn receive(&mut self) -> Result<pb::WatchResponse> {
        let response: pb::WatchResponse = self.inbound.message().await?;
        let (compacted, reason) = (response.compact_revision, &response.cancel_reason);
        ensure!(compacted == 0, "the watch was compacted at {compacted}");
        ensure!(!response.canceled, "the watch was canceled: {reason}");
        Ok(response)
    }
}

/// Sends requests on a new connection, until the first one fails. Blocks the thread.
pub(crate) fn send_all(
    dialer: &Dialer,
    in_flight: usize,
    requests: impl IntoIterator<Item = (&'static str, Bytes)>,
) -> Result<()> {
    runtime()?.block_on(async {
        let connection = Connection::open(dialer).await?;
        let send = |(path, request)| {
            let mut connection = connection.clone();
            with_timeout(async move { connection.execute(path, request).await })
        };
        let requests = stream::iter(requests).map(Ok);
        requests.try_for_each_concurrent(in_flight, send).await
    })
}

/// Writes `count` numbered keys with different random values. Blocks the thread.
pub(crate) fn store_keys(
    dialer: &Dialer,
    prefix: &str,
    count: usize,
    value_bytes: usize,
) -> Result<()> {
    let batch = (BATCH_BYTES / value_bytes).clamp(1, MAX_TXN_OPERATIONS);
    let write = |number| {
        let request = put(&numbered(prefix, number), &random_value(value_bytes));
        pb::request_op::Request::RequestPut(request)
    };
    let requests = (0..count).step_by(batch).map(|first| {
        let numbers = first..count.min(first + batch);
        (TXN, frame(&txn(numbers.map(write))))
    });
    send_all(dialer, 16, requests).with_context(|| format!("cannot store keys below {prefix}"))
}
