//! RangeStream: reads a range page by page at one revision.

use crate::calls::connection::Connection;
use crate::calls::errors::background_failed;
use crate::calls::work::{Estimator, LONG_RANGE_KEYS};
use holdfast_auth::{Authorized, Denied, KeyRange, Policy};
use holdfast_connections::connection_memory::Kind;
use holdfast_connections::long_answers::Share;
use holdfast_grpc_api::{status, to_wire};
use holdfast_login::Identified;
use holdfast_node::admission::detached::detached;
use holdfast_proto::etcdserverpb as pb;
use holdfast_shares::Resource;
use holdfast_state::Refusal;
use holdfast_state::request::Range;
use holdfast_storage::mvcc::Snapshot;
use parking_lot::Mutex;
use prost::Message;
use std::sync::Arc;
use std::time::Duration;
use tonic::Status;

/// Keys in the first message of a RangeStream, as in etcd.
const FIRST_PAGE_KEYS: u64 = 10;
/// Maximum number of keys in a message, so that a page of small values does not block the runtime.
const PAGE_KEYS_MAX: u64 = LONG_RANGE_KEYS;

/// How long a stream keeps its first snapshot. The snapshot keeps replaced index pages in memory,
/// so clients that do not read their streams could fill the memory.
const SNAPSHOT_LIFE: Duration = Duration::from_secs(5);

/// A range that is read page by page at one revision.
pub(crate) struct Pages {
    connection: Arc<Connection>,
    /// Dropped after [`SNAPSHOT_LIFE`].
    snapshot: Arc<Mutex<Option<Snapshot>>>,
    /// The store's revision when the stream was opened.
    revision: i64,
    /// The rest of the range, at a fixed revision.
    rest: Option<Range>,
    /// Whether the next page is short enough to be read on the runtime.
    is_short: bool,
    page_keys: u64,
    /// Number of keys that may still be sent; `None` without a limit.
    left: Option<u64>,
    total: u64,
    /// The memory of the last page, until the connection has room for the next.
    share: Option<Share>,
    /// The caller. Each page is authorized again.
    who: Arc<Identified>,
}

impl Pages {
    /// Counts the keys of the range. At an old revision, that may take long, and so may the search
    /// for the keys of the first page. Both then run off the runtime.
    ///
    /// # Errors
    /// The same as for a range.
    pub(crate) async fn open(
        connection: Arc<Connection>,
        range: Authorized<Range>,
        who: Arc<Identified>,
    ) -> Result<Pages, Status> {
        let range = range.into_request();
        let is_short = range.revision <= 0 || !Estimator::new(&connection).work(&range).is_long();
        let counting = connection.clone();
        let count = move || Pages::count(counting, range, who, is_short);
        let opened = match is_short {
            true => count(),
            false => connection.in_turn(Resource::ReadThreads, count).await?,
        };
        opened.map_err(|refusal| status::refused(&refusal))
    }

    fn count(
        connection: Arc<Connection>,
        mut range: Range,
        who: Arc<Identified>,
        is_short: bool,
    ) -> Result<Pages, Refusal> {
        let node = connection.node();
        let snapshot = node.state.tenants.snapshot(&connection.tenant)?;
        let count = Range {
            count_only: true,
            ..range.clone()
        };
        let total = node
            .state
            .tenants
            .range_in(connection.tenant.id, &snapshot, &count, u64::MAX)?
            .count;
        if range.revision <= 0 {
            range.revision = snapshot.revision();
        }
        let revision = snapshot.revision();
        let snapshot = Arc::new(Mutex::new(Some(snapshot)));
        let kept = Arc::downgrade(&snapshot);
        tokio::spawn(async move {
            tokio::time::sleep(SNAPSHOT_LIFE).await;
            if let Some(kept) = kept.upgrade() {
                kept.lock().take();
            }
        });
        Ok(Pages {
            snapshot,
            revision,
            left: (range.limit != 0).then_some(range.limit),
            rest: Some(range),
            is_short,
            page_keys: FIRST_PAGE_KEYS,
            total,
            share: None,
            connection,
            who,
        })
    }

    /// Reads the next page, `None` after the last one, and returns the rest. At most the first page
    /// is read on the runtime: a client that reads fast would otherwise block other clients of the
    /// same thread.
    ///
    /// # Errors
    /// The same as for a range; also if the caller has lost the permission since the previous page.
    pub(crate) async fn next_page(
        mut self,
    ) -> Result<(Option<pb::RangeStreamResponse>, Pages), Status> {
        self.share = None;
        let connection = self.connection.clone();
        let is_short = std::mem::take(&mut self.is_short) && !connection.memory.is_crowded();
        if is_short || self.rest.is_none() {
            return Ok((self.read_next()?, self));
        }
        while let Err(over) = connection.memory.account().check_rate() {
            // In steps, because the limit may be raised.
            tokio::time::sleep(over.wait.min(Duration::from_secs(1))).await;
        }
        // Few streams of one connection read at once, so that its limit of unsent bytes holds.
        let _permit = connection.memory.read_permit().await;
        connection.memory.room(Kind::Short).await;
        // A stream is not polled while it cannot send. Its memory must count as sent by then, so that
        // others can have it disconnected.
        let page = detached(self.read_off_runtime()).await;
        page.ok_or_else(background_failed)?
    }

    async fn read_off_runtime(
        mut self,
    ) -> Result<(Option<pb::RangeStreamResponse>, Pages), Status> {
        let connection = self.connection.clone();
        let page_bytes = 2 * connection.node().config.max_request_bytes;
        let share = connection
            .share_of(Resource::LongReads, page_bytes as u64)
            .await?;
        let read = move || {
            let page = self.read_next()?;
            share.shrink(page.as_ref().map_or(0, Message::encoded_len) as u64);
            share.sent();
            self.share = Some(share);
            Ok((page, self))
        };
        connection.in_turn(Resource::ReadThreads, read).await?
    }

    fn read_next(&mut self) -> Result<Option<pb::RangeStreamResponse>, Status> {
        let Some(range) = self.rest.take() else {
            return Ok(None);
        };
        let asked = range.clone();
        let page = self.read(range);
        // Authorize after the read, so that the permissions are at least as recent as the data.
        let auth = self.connection.tenant.auth().clone();
        if auth.is_enabled() && self.who.has_expired() {
            // Watches may outlive their token, because clients would have to open them again. This
            // stream is finite.
            return Err(status::denied(Denied::InvalidToken));
        }
        self.who
            .stream_access(&auth)
            .and_then(|access| access.permits(Policy::KeyScoped, &asked))
            .map_err(status::denied)?;
        page.map_err(|refusal| status::refused(&refusal))
    }

    fn read(&mut self, mut range: Range) -> Result<Option<pb::RangeStreamResponse>, Refusal> {
        let connection = self.connection.clone();
        let tenants = &connection.node().state.tenants;
        let header = Some(connection.header_at(self.revision));
        if range.count_only {
            return Ok(Some(page(pb::RangeResponse {
                header,
                count: self.total as i64,
                ..pb::RangeResponse::default()
            })));
        }
        if connection.tenant.compacted() > range.revision {
            return Err(Refusal::Compacted);
        }
        range.limit = self
            .left
            .map_or(self.page_keys, |left| left.min(self.page_keys));
        // A newer snapshot also contains this revision; later changes do not affect the result.
        let kept = self.snapshot.lock().clone();
        let snapshot = kept.map_or_else(|| tenants.snapshot(&connection.tenant), Ok)?;
        let target = connection.node().config.max_request_bytes;
        let answer = loop {
            // A single row is always allowed, regardless of its length.
            let most = match range.limit {
                1 => u64::MAX,
                _ => 2 * target as u64,
            };
            match tenants.page_in(connection.tenant.id, &snapshot, &range, most) {
                Err(Refusal::AnswerTooLarge { .. }) => {
                    self.page_keys = (range.limit / 4).max(1);
                    range.limit = self.page_keys;
                }
                answer => break answer?,
            }
        };
        let sent = answer.rows.len() as u64;
        connection.memory.spend(sent);
        if let Some(left) = &mut self.left {
            *left -= sent;
        }
        let bytes: usize = answer
            .rows
            .iter()
            .map(|row| row.key.len() + row.value.len())
            .sum();
        if bytes < target / 2 {
            self.page_keys = (self.page_keys * 2).min(PAGE_KEYS_MAX);
        } else if bytes > target {
            self.page_keys = (self.page_keys / 2).max(1);
        }
        let is_last = !answer.more || self.left == Some(0);
        let mut response = pb::RangeResponse {
            kvs: Vec::new(),
            more: false,
            header: None,
            count: 0,
        };
        if is_last {
            response.header = header;
            response.more = answer.more;
            response.count = self.total as i64;
        } else if let Some(last) = answer.rows.last() {
            let mut next = last.key.to_vec();
            next.push(0);
            range.keys = after(&range.keys, next.into());
            self.rest = Some(range);
        }
        response.kvs = answer.rows.into_iter().map(to_wire::key_value).collect();
        Ok(Some(page(response)))
    }
}

fn page(response: pb::RangeResponse) -> pb::RangeStreamResponse {
    pb::RangeStreamResponse {
        range_response: Some(response),
    }
}

/// The rest of a range from `next` on. It is part of the authorized range, since only the start
/// moves forward.
fn after(keys: &KeyRange, next: bytes::Bytes) -> KeyRange {
    match keys {
        KeyRange::Span { end, .. } => KeyRange::Span {
            start: next,
            end: end.clone(),
        },
        KeyRange::From(_) | KeyRange::All => KeyRange::From(next),
        // A single key has no second page.
        KeyRange::Point(key) => KeyRange::Span {
            start: next,
            end: key.clone(),
        },
    }
}
