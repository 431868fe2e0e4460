//! RangeStream: reads a range page by page at one revision.

use crate::calls::connection::Connection;
use crate::calls::errors::background_failed;
use crate::calls::work::{CostEstimator, LONG_RANGE_KEYS};
use holdfast_api::grpc::{status, to_wire};
use holdfast_auth::{Authorized, Denied, KeyRange, Policy};
use holdfast_connections::connection_memory::ResponseSize;
use holdfast_connections::large_responses::ResponseReservation;
use holdfast_login::Identified;
use holdfast_node::admission::detached::detached;
use holdfast_proto::etcdserverpb as pb;
use holdfast_runtime::shares::Resource;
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
const SNAPSHOT_LIFETIME: Duration = Duration::from_secs(5);

/// A range that is read page by page at one revision.
pub(crate) struct RangePages {
    connection: Arc<Connection>,
    /// Dropped after [`SNAPSHOT_LIFETIME`].
    snapshot: Arc<Mutex<Option<Snapshot>>>,
    /// The store's revision when the stream was opened.
    revision: i64,
    /// The rest of the range, at a fixed revision.
    remaining_range: Option<Range>,
    /// Whether the next page is short enough to be read on the runtime.
    is_short: bool,
    page_keys: u64,
    /// Number of keys that may still be sent; `None` without a limit.
    remaining_keys: Option<u64>,
    total_keys: u64,
    /// The memory of the last page, until the connection has room for the next.
    reservation: Option<ResponseReservation>,
    /// The caller. Each page is authorized again.
    identity: Arc<Identified>,
}

impl RangePages {
    /// Counts the keys of the range. At an old revision, that may take long, and so may the search
    /// for the keys of the first page. Both then run off the runtime.
    ///
    /// # Errors
    /// The same as for a range.
    pub(crate) async fn open(
        connection: Arc<Connection>,
        range: Authorized<Range>,
        identity: Arc<Identified>,
    ) -> Result<RangePages, Status> {
        let range = range.into_request();
        let is_short =
            range.revision <= 0 || !CostEstimator::new(&connection).range_cost(&range).is_long();
        let counting = connection.clone();
        let count = move || RangePages::count(counting, range, identity, is_short);
        let opened = match is_short {
            true => count(),
            false => {
                connection
                    .run_blocking(Resource::ReadThreads, count)
                    .await?
            }
        };
        opened.map_err(|refusal| status::refused(&refusal))
    }

    fn count(
        connection: Arc<Connection>,
        mut range: Range,
        identity: Arc<Identified>,
        is_short: bool,
    ) -> Result<RangePages, Refusal> {
        let node = connection.node();
        let snapshot = node.state.tenants.snapshot(&connection.tenant)?;
        let count = Range {
            count_only: true,
            ..range.clone()
        };
        let total_keys = node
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
            tokio::time::sleep(SNAPSHOT_LIFETIME).await;
            if let Some(kept) = kept.upgrade() {
                kept.lock().take();
            }
        });
        Ok(RangePages {
            snapshot,
            revision,
            remaining_keys: (range.limit != 0).then_some(range.limit),
            remaining_range: Some(range),
            is_short,
            page_keys: FIRST_PAGE_KEYS,
            total_keys,
            reservation: None,
            connection,
            identity,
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
    ) -> Result<(Option<pb::RangeStreamResponse>, RangePages), Status> {
        self.reservation = None;
        let connection = self.connection.clone();
        let is_short =
            std::mem::take(&mut self.is_short) && !connection.memory.is_response_share_full();
        if is_short || self.remaining_range.is_none() {
            return Ok((self.read_next()?, self));
        }
        while let Err(over) = connection.memory.account().check_rate() {
            // Sleep at most a second at a time, because the limit may be raised meanwhile.
            tokio::time::sleep(over.wait.min(Duration::from_secs(1))).await;
        }
        // Few streams of one connection read at once, so that its limit of unsent bytes holds.
        let _permit = connection.memory.acquire_read_permit().await;
        connection
            .memory
            .wait_for_room(ResponseSize::Ordinary)
            .await;
        // Detached, because a stream is not polled while its client does not read. The page's
        // reservation must be marked as sent even then, so that the client is disconnected if other
        // calls wait for memory.
        let page = detached(self.read_off_runtime()).await;
        page.ok_or_else(background_failed)?
    }

    async fn read_off_runtime(
        mut self,
    ) -> Result<(Option<pb::RangeStreamResponse>, RangePages), Status> {
        let connection = self.connection.clone();
        let page_bytes = 2 * connection.node().config.max_request_bytes;
        let reservation = connection
            .reserve_response_memory(Resource::LongReads, page_bytes as u64)
            .await?;
        let read = move || {
            let page = self.read_next()?;
            reservation.shrink(page.as_ref().map_or(0, Message::encoded_len) as u64);
            reservation.mark_sent();
            self.reservation = Some(reservation);
            Ok((page, self))
        };
        connection.run_blocking(Resource::ReadThreads, read).await?
    }

    fn read_next(&mut self) -> Result<Option<pb::RangeStreamResponse>, Status> {
        let Some(range) = self.remaining_range.take() else {
            return Ok(None);
        };
        let requested = range.clone();
        let page = self.read(range);
        // Authorize after the read, so that the permissions are at least as recent as the data.
        let auth = self.connection.tenant.auth().clone();
        if auth.is_enabled() && self.identity.has_expired() {
            // Watches may outlive their token, because clients would have to open them again. This
            // stream is finite.
            return Err(status::denied(Denied::InvalidToken));
        }
        self.identity
            .stream_access(&auth)
            .and_then(|access| access.permits(Policy::KeyScoped, &requested))
            .map_err(status::denied)?;
        page.map_err(|refusal| status::refused(&refusal))
    }

    /// Reads the first page of `range`, and keeps what follows it in `remaining_range`.
    fn read(&mut self, mut range: Range) -> Result<Option<pb::RangeStreamResponse>, Refusal> {
        let connection = self.connection.clone();
        let tenants = &connection.node().state.tenants;
        let header = Some(connection.header_at(self.revision));
        if range.count_only {
            return Ok(Some(page(pb::RangeResponse {
                header,
                count: self.total_keys as i64,
                ..pb::RangeResponse::default()
            })));
        }
        if connection.tenant.compacted() > range.revision {
            return Err(Refusal::Compacted);
        }
        range.limit = self
            .remaining_keys
            .map_or(self.page_keys, |remaining_keys| {
                remaining_keys.min(self.page_keys)
            });
        // A newer snapshot also contains this revision; later changes do not affect the result.
        let kept = self.snapshot.lock().clone();
        let snapshot = kept.map_or_else(|| tenants.snapshot(&connection.tenant), Ok)?;
        let target_bytes = connection.node().config.max_request_bytes;
        let result = loop {
            // A single row is always allowed, regardless of its length.
            let max_bytes = match range.limit {
                1 => u64::MAX,
                _ => 2 * target_bytes as u64,
            };
            match tenants.page_in(connection.tenant.id, &snapshot, &range, max_bytes) {
                Err(Refusal::ResponseTooLarge { .. }) => {
                    self.page_keys = (range.limit / 4).max(1);
                    range.limit = self.page_keys;
                }
                result => break result?,
            }
        };
        let sent = result.rows.len() as u64;
        connection.memory.spend(sent);
        if let Some(remaining_keys) = &mut self.remaining_keys {
            *remaining_keys -= sent;
        }
        let bytes: usize = result
            .rows
            .iter()
            .map(|row| row.key.len() + row.value.len())
            .sum();
        // Adapt the number of keys, so that the next page has about `target_bytes`.
        if bytes < target_bytes / 2 {
            self.page_keys = (self.page_keys * 2).min(PAGE_KEYS_MAX);
        } else if bytes > target_bytes {
            self.page_keys = (self.page_keys / 2).max(1);
        }
        let is_last = !result.more || self.remaining_keys == Some(0);
        let mut response = pb::RangeResponse {
            kvs: Vec::new(),
            more: false,
            header: None,
            count: 0,
        };
        // Only the last page has the header and the count. After any other page, continue at the
        // smallest key above the last one sent.
        if is_last {
            response.header = header;
            response.more = result.more;
            response.count = self.total_keys as i64;
        } else if let Some(last) = result.rows.last() {
            let mut next = last.key.to_vec();
            next.push(0);
            range.keys = range_from(&range.keys, next.into());
            self.remaining_range = Some(range);
        }
        response.kvs = result.rows.into_iter().map(to_wire::key_value).collect();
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
fn range_from(keys: &KeyRange, next: bytes::Bytes) -> KeyRange {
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
