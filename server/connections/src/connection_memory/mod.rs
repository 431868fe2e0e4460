//! Memory accounting of one connection: unfinished requests and unsent responses.
//!
//! HTTP/2 lets a client open thousands of streams without reading any response. Without limits one
//! connection can use gigabytes: the responses to 2,000 gets of one 1 MiB value took 4 GiB. A
//! connection at its limit gets backpressure: its new calls wait until the client has read. A
//! client that stops reading for too long is disconnected. Other connections are not affected.
//!
//! The bytes are also charged to the connection's *account*: its user, certificate or address. An
//! account may hold only its *share* of the member's memory, so more connections gain it nothing
//! (docs/internals/admission-control.md).

use crate::large_responses::ResponseReservation;
use crate::unread::UnreadBytes;
use bytes::Bytes;
use holdfast_runtime::shares::{Account, OverShare, Resource, SteppedCharge};
use parking_lot::Mutex;
use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, SemaphorePermit, watch};
use tonic::Status;

/// Bytes of unsent responses of one connection at which its next calls wait.
const UNSENT_BYTES_MAX: usize = 16 << 20;
/// Bytes of requests, and of responses, that a connection may hold even if its account has used up
/// its share. So keep-alives, logins and administration always get through.
pub const INCLUDED_BYTES: usize = 16 << 10;
/// Bytes of unsent responses to large reads of one connection at which its next large reads wait.
/// [`LargeResponsePool`](crate::large_responses::LargeResponsePool) also limits the total of all
/// connections.
const LARGE_UNSENT_BYTES_MAX: usize = 64 << 20;
/// Bytes of unfinished requests of one connection; more are rejected. A hundred requests of the
/// default maximum size fit.
const REQUEST_BYTES_MAX: usize = 192 << 20;
/// Concurrent commands of one connection that return rows. The threads that build their responses
/// cannot wait for the client to read them.
const FEW_ROWS_PERMITS: u32 = 128;
/// Like [`FEW_ROWS_PERMITS`], for commands that may return more than a few rows: up to 64 MiB.
const MANY_ROWS_PERMITS: u32 = 4;

/// Concurrent long reads of one connection. Each may overshoot the limit of unsent bytes, because
/// that limit is checked before a response is built.
const READ_PERMITS: usize = 8;
/// Memory of a call besides its headers: its stream, its task and their table entries.
const CALL_BYTES: usize = 4 << 10;
/// Memory of a header besides its name and its value. An entry of a `HeaderMap` has about 110
/// bytes, and the map may have room for twice as many entries as it holds.
pub(crate) const HEADER_BYTES: usize = 256;

/// How often each connection is checked for a client that stopped reading.
pub const READ_PROGRESS_INTERVAL: Duration = Duration::from_secs(30);
/// A client with fewer unread bytes than this is never stalled.
const STALLED_BYTES_MIN: usize = 8 << 20;
/// Between two checks, a client must read `unread bytes / STALLED_READ_DIVISOR`: with 64 MiB
/// unread, that is 2 MiB.
const STALLED_READ_DIVISOR: u64 = 32;

/// How often waiting calls check whether other connections of the account have made room.
const ROOM_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Memory of a small response that HTTP/2 has not sent, with its stream.
pub(crate) const SMALL_RESPONSE_BYTES: usize = 2 << 10;
/// Responses are sent in pieces, which shows the client's read progress.
const PIECE_BYTES: usize = 256 << 10;
/// Smaller frames do not count as unsent. Such a response to a unary call keeps
/// [`SMALL_RESPONSE_BYTES`] of its request's charge instead.
pub(crate) const COUNTED_BYTES_MIN: usize = 1 << 10;

/// What a connection's account is charged for its requests and responses.
struct AccountCharges {
    account: Arc<Account>,
    request_bytes: usize,
    requests: SteppedCharge,
    responses: SteppedCharge,
}

/// Memory accounting of one connection.
pub struct ConnectionMemory {
    charges: Mutex<AccountCharges>,
    /// Received bytes that no handler has read yet.
    unread: Arc<UnreadBytes>,
    unsent_bytes: AtomicUsize,
    large_unsent_bytes: AtomicUsize,
    /// Bytes that the client has read so far.
    delivered_bytes: AtomicU64,
    /// Bytes that the client has sent so far.
    received_bytes: AtomicU64,
    /// Notified when half of a limit of unsent bytes is free again.
    room_freed: Notify,
    /// Permits for commands that return few or many rows.
    few_rows_permits: Arc<Semaphore>,
    many_rows_permits: Arc<Semaphore>,
    read_permits: Semaphore,
    /// Whether the connection must be closed.
    closing: watch::Sender<bool>,
}

/// A client's counters at the last call of [`ConnectionMemory::is_stalled`].
#[derive(Debug, Default)]
pub struct ReadProgress {
    undelivered_bytes: usize,
    delivered_bytes: u64,
}

/// The limit that a response counts against.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResponseSize {
    /// The limit of ordinary responses.
    Ordinary,
    /// The limit of responses that have a
    /// [`ResponseReservation`](crate::large_responses::ResponseReservation).
    Large,
}

impl ConnectionMemory {
    /// Starts the accounting of a new connection.
    pub fn new(account: Arc<Account>) -> Arc<ConnectionMemory> {
        let charge = |resource| SteppedCharge::new(&account, resource, INCLUDED_BYTES as u64);
        Arc::new(ConnectionMemory {
            unread: UnreadBytes::new(&account),
            charges: Mutex::new(AccountCharges {
                request_bytes: 0,
                requests: charge(Resource::Requests),
                responses: charge(Resource::Responses),
                account,
            }),
            unsent_bytes: AtomicUsize::new(0),
            large_unsent_bytes: AtomicUsize::new(0),
            delivered_bytes: AtomicU64::new(0),
            received_bytes: AtomicU64::new(0),
            room_freed: Notify::new(),
            few_rows_permits: Arc::new(Semaphore::new(FEW_ROWS_PERMITS as usize)),
            many_rows_permits: Arc::new(Semaphore::new(MANY_ROWS_PERMITS as usize)),
            read_permits: Semaphore::new(READ_PERMITS),
            closing: watch::Sender::new(false),
        })
    }

    /// The account that is charged for the connection.
    pub fn account(&self) -> Arc<Account> {
        self.charges.lock().account.clone()
    }

    /// Moves all charges to `account`, because the client has authenticated as another user.
    /// `move_other_charges` moves those that the caller keeps for the connection.
    ///
    /// # Errors
    /// The charges exceed the share of `account`, and nothing has moved. Without this check, a user
    /// could repeatedly fill the share of its address and then log in, to exceed its own share.
    pub fn move_to(
        &self,
        account: &Arc<Account>,
        move_other_charges: impl FnOnce() -> Result<(), OverShare>,
    ) -> Result<(), OverShare> {
        let (charges, mut unread) = (&mut *self.charges.lock(), self.unread.charge());
        let mut all = [&mut charges.requests, &mut charges.responses, &mut *unread];
        let moved = all
            .iter_mut()
            .try_for_each(|each| each.try_move_to(account));
        let moved = moved.and_then(|()| move_other_charges());
        match moved {
            Ok(()) => charges.account = account.clone(),
            Err(_) => all
                .iter_mut()
                .for_each(|each| each.move_to(&charges.account)),
        }
        moved
    }

    /// Charges the account for request units, the common measure of a request's cost.
    pub fn spend(&self, units: u64) {
        if units > 0 {
            self.charges.lock().account.spend(units);
        }
    }

    /// Whether the account has used up its share for unsent responses. A response of more than
    /// [`INCLUDED_BYTES`] must then reserve its memory before it is built.
    pub fn is_response_share_full(&self) -> bool {
        let account = &self.charges.lock().account;
        account.holdings().of(Resource::Responses) > 0 && !account.has_room(Resource::Responses, 1)
    }

    /// Whether the connection may build another response of this kind.
    pub fn has_room(&self, size: ResponseSize) -> bool {
        match size {
            ResponseSize::Ordinary => {
                let unsent_bytes = self.unsent_bytes.load(Ordering::Relaxed);
                unsent_bytes < INCLUDED_BYTES || unsent_bytes < self.unsent_max()
            }
            ResponseSize::Large => {
                self.large_unsent_bytes.load(Ordering::Relaxed) < LARGE_UNSENT_BYTES_MAX
            }
        }
    }

    /// Whether the connection may keep a response that was built without waiting for room.
    pub(crate) fn has_room_for(&self, bytes: usize) -> bool {
        self.unsent_bytes.load(Ordering::Relaxed) + bytes <= INCLUDED_BYTES
            || !self.is_response_share_full()
    }

    /// Waits until the connection may build another response of this kind.
    pub async fn wait_for_room(&self, size: ResponseSize) {
        while !self.has_room(size) {
            // Boxed, because few calls get here.
            let room_freed = Box::pin(tokio::time::timeout(
                ROOM_POLL_INTERVAL,
                self.room_freed.notified(),
            ));
            if !self.has_room(size) {
                let _ = room_freed.await;
            }
        }
    }

    fn rows_permits(&self, returns_many: bool) -> &Arc<Semaphore> {
        match returns_many {
            true => &self.many_rows_permits,
            false => &self.few_rows_permits,
        }
    }

    /// Whether a permit is available without waiting.
    pub fn has_rows_permit(&self, returns_many: bool) -> bool {
        self.rows_permits(returns_many).available_permits() > 0
    }

    /// Waits for a permit to send a command that returns rows. The semaphore is never closed, so
    /// this returns `Some`.
    pub async fn acquire_rows_permit(&self, returns_many: bool) -> Option<OwnedSemaphorePermit> {
        self.rows_permits(returns_many)
            .clone()
            .acquire_owned()
            .await
            .ok()
    }

    /// Like [`Self::acquire_rows_permit`], for a long read or a page of a streamed range.
    pub async fn acquire_read_permit(&self) -> Option<SemaphorePermit<'_>> {
        self.read_permits.acquire().await.ok()
    }

    fn unsent_max(&self) -> usize {
        if self.is_response_share_full() {
            INCLUDED_BYTES
        } else {
            UNSENT_BYTES_MAX
        }
    }

    fn charge_unsent(&self) {
        let mut charges = self.charges.lock();
        charges
            .responses
            .set(self.unsent_bytes.load(Ordering::Relaxed) as u64);
    }

    fn add_unsent(&self, size: ResponseSize, bytes: usize) {
        match size {
            ResponseSize::Ordinary => {
                self.unsent_bytes.fetch_add(bytes, Ordering::Relaxed);
                self.charge_unsent();
            }
            ResponseSize::Large => {
                self.large_unsent_bytes.fetch_add(bytes, Ordering::Relaxed);
            }
        }
    }

    fn remove_unsent(&self, size: ResponseSize, bytes: usize) {
        let remaining = match size {
            ResponseSize::Ordinary => {
                let before = self.unsent_bytes.fetch_sub(bytes, Ordering::Relaxed);
                self.charge_unsent();
                before - bytes
            }
            ResponseSize::Large => {
                self.large_unsent_bytes.fetch_sub(bytes, Ordering::Relaxed) - bytes
            }
        };
        // Thousands of calls may wait. They are woken when half of the limit is free, not for each
        // piece.
        let wake_threshold = match size {
            ResponseSize::Ordinary => self.unsent_max() / 2,
            ResponseSize::Large => LARGE_UNSENT_BYTES_MAX / 2,
        };
        if remaining <= wake_threshold {
            self.room_freed.notify_waiters();
        }
    }

    /// Bytes that the client has not read yet.
    pub(crate) fn undelivered_bytes(&self) -> usize {
        self.unsent_bytes.load(Ordering::Relaxed) + self.large_unsent_bytes.load(Ordering::Relaxed)
    }

    /// Bytes that the client has read so far.
    pub(crate) fn delivered_bytes(&self) -> u64 {
        self.delivered_bytes.load(Ordering::Relaxed)
    }

    /// Closes the connection, because other clients wait for memory that its unread responses use.
    pub(crate) fn close(&self) {
        self.closing.send_replace(true);
    }

    /// Whether the connection must be closed.
    #[cfg(test)]
    pub(crate) fn is_closed(&self) -> bool {
        *self.closing.borrow()
    }

    /// Waits until the connection must be closed.
    pub async fn closed(&self) {
        // `self` holds the sender, so only `close` ends this wait.
        let _ = self.closing.subscribe().wait_for(|closing| *closing).await;
    }

    /// Counts bytes that the client has sent. Closes the connection if the bytes that no handler
    /// has read exceed the account's share.
    pub(crate) fn count_received(&self, bytes: usize) {
        self.received_bytes
            .fetch_add(bytes as u64, Ordering::Relaxed);
        if !self.unread.count_received(bytes) {
            self.close();
        }
    }

    /// Bytes that the client has sent so far.
    pub fn received_bytes(&self) -> u64 {
        self.received_bytes.load(Ordering::Relaxed)
    }

    /// Whether the client has read too little since the last check.
    pub fn is_stalled(&self, last: &mut ReadProgress) -> bool {
        let delivered_bytes = self.delivered_bytes.load(Ordering::Relaxed);
        let required_bytes =
            (PIECE_BYTES as u64).max(last.undelivered_bytes as u64 / STALLED_READ_DIVISOR);
        let stalled = last.undelivered_bytes >= STALLED_BYTES_MIN
            && delivered_bytes - last.delivered_bytes < required_bytes;
        *last = ReadProgress {
            undelivered_bytes: self.undelivered_bytes(),
            delivered_bytes,
        };
        stalled
    }
}

/// A response of which HTTP/2 has not taken any byte yet, because the client's flow control window
/// is empty.
pub struct UnsentGuard {
    memory: Arc<ConnectionMemory>,
    bytes: usize,
}

impl UnsentGuard {
    /// Counts a response of `bytes` bytes.
    pub fn new(memory: Arc<ConnectionMemory>, bytes: usize) -> UnsentGuard {
        memory.add_unsent(ResponseSize::Ordinary, bytes);
        UnsentGuard { memory, bytes }
    }
}

impl Drop for UnsentGuard {
    fn drop(&mut self) {
        self.memory
            .remove_unsent(ResponseSize::Ordinary, self.bytes);
    }
}

/// The memory of a response that HTTP/2 is sending. It is one allocation, freed when the last piece
/// is written.
struct UnsentFrame {
    memory: Arc<ConnectionMemory>,
    size: ResponseSize,
    bytes: usize,
    _reservation: Option<Arc<ResponseReservation>>,
}

impl Drop for UnsentFrame {
    fn drop(&mut self) {
        self.memory.remove_unsent(self.size, self.bytes);
    }
}

/// A piece of a response. The last reference is dropped when the piece is written; then it counts
/// as read by the client.
struct FramePiece {
    bytes: Bytes,
    frame: Arc<UnsentFrame>,
}

impl AsRef<[u8]> for FramePiece {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for FramePiece {
    fn drop(&mut self) {
        let delivered_bytes = &self.frame.memory.delivered_bytes;
        delivered_bytes.fetch_add(self.bytes.len() as u64, Ordering::Relaxed);
    }
}

/// A response that is sent in counted pieces.
pub struct CountedResponse {
    memory: Arc<ConnectionMemory>,
    size: ResponseSize,
    rest: Bytes,
    frame: Option<Arc<UnsentFrame>>,
    /// The reservation in the memory for large responses.
    reservation: Option<Arc<ResponseReservation>>,
}

impl CountedResponse {
    /// Starts without a frame. With a `reservation`, frames count as [`ResponseSize::Large`].
    pub fn new(
        memory: Arc<ConnectionMemory>,
        reservation: Option<Arc<ResponseReservation>>,
    ) -> CountedResponse {
        let size = match &reservation {
            Some(_) => ResponseSize::Large,
            None => ResponseSize::Ordinary,
        };
        CountedResponse {
            memory,
            size,
            rest: Bytes::new(),
            frame: None,
            reservation,
        }
    }

    /// The connection's memory accounting.
    pub fn memory(&self) -> &Arc<ConnectionMemory> {
        &self.memory
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    /// Starts to send a frame's bytes and returns the first piece.
    pub(crate) fn begin_frame(&mut self, bytes: Bytes) -> Bytes {
        if bytes.len() < COUNTED_BYTES_MIN {
            return bytes;
        }
        self.memory.add_unsent(self.size, bytes.len());
        self.frame = Some(Arc::new(UnsentFrame {
            memory: self.memory.clone(),
            size: self.size,
            bytes: bytes.len(),
            _reservation: self.reservation.clone(),
        }));
        self.rest = bytes;
        self.next_piece().unwrap_or_default()
    }

    /// The next piece of the current frame.
    pub(crate) fn next_piece(&mut self) -> Option<Bytes> {
        let frame = self.frame.clone()?;
        let bytes = self.rest.split_to(PIECE_BYTES.min(self.rest.len()));
        if self.rest.is_empty() {
            self.frame = None;
        }
        Some(Bytes::from_owner(FramePiece { bytes, frame }))
    }
}

/// etcd's error for overload.
pub const TOO_MANY_REQUESTS: &str = "etcdserver: too many requests";

/// The error for an account that has used up its share of a resource.
pub fn over_share(over: OverShare) -> Status {
    Status::resource_exhausted(format!("{TOO_MANY_REQUESTS}: {over}"))
}

/// The error for a request that would be accepted after `wait`.
pub fn retry_after(wait: Duration, reason: impl Display) -> Status {
    let mut status = Status::resource_exhausted(format!("{TOO_MANY_REQUESTS}: {reason}"));
    let millis = wait.as_millis() as u64 + 1;
    status
        .metadata_mut()
        .insert("retry-after-ms", millis.into());
    status
}

/// The memory of a request's headers. A name or value that the client sent once counts for each
/// header that refers to it in HPACK's table.
pub fn header_bytes(headers: &http::HeaderMap) -> usize {
    let each = headers.iter();
    each.map(|(name, value)| HEADER_BYTES + name.as_str().len() + value.len())
        .sum()
}

/// Memory accounting of one request, until it is dropped.
pub struct CountedRequest {
    memory: Arc<ConnectionMemory>,
    bytes: AtomicUsize,
}

impl CountedRequest {
    /// A request without any bytes yet.
    pub fn new(memory: Arc<ConnectionMemory>) -> CountedRequest {
        CountedRequest {
            memory,
            bytes: AtomicUsize::new(0),
        }
    }

    /// Counts a new call that keeps `head_bytes` of its head.
    ///
    /// # Errors
    /// Those of [`Self::add`].
    pub fn for_call(
        memory: &Arc<ConnectionMemory>,
        head_bytes: usize,
    ) -> Result<CountedRequest, Status> {
        let request = CountedRequest::new(memory.clone());
        request.add(CALL_BYTES + head_bytes)?;
        Ok(request)
    }

    pub(crate) fn unread(&self) -> &Arc<UnreadBytes> {
        &self.memory.unread
    }

    /// A new, empty count on the same connection.
    pub(crate) fn sibling(&self) -> CountedRequest {
        CountedRequest::new(self.memory.clone())
    }

    /// Moves up to `bytes` of this count to a new one, which can outlive it.
    pub fn split_off(&self, bytes: usize) -> CountedRequest {
        let bytes = bytes.min(self.bytes.load(Ordering::Relaxed));
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
        CountedRequest {
            memory: self.memory.clone(),
            bytes: AtomicUsize::new(bytes),
        }
    }

    /// Shrinks the count to [`SMALL_RESPONSE_BYTES`], and ties it to a small response. It is
    /// released when the returned bytes are dropped.
    pub(crate) fn attach_to_response(self: Arc<Self>, response: Bytes) -> Bytes {
        struct Counted {
            response: Bytes,
            _request: Arc<CountedRequest>,
        }
        impl AsRef<[u8]> for Counted {
            fn as_ref(&self) -> &[u8] {
                &self.response
            }
        }
        self.shrink(SMALL_RESPONSE_BYTES);
        Bytes::from_owner(Counted {
            response,
            _request: self,
        })
    }

    /// Counts more bytes.
    ///
    /// # Errors
    /// The connection exceeds its limit, or its account its share.
    pub fn add(&self, bytes: usize) -> Result<(), Status> {
        let mut charges = self.memory.charges.lock();
        let total = charges.request_bytes + bytes;
        if total > REQUEST_BYTES_MAX {
            return Err(Status::resource_exhausted(TOO_MANY_REQUESTS));
        }
        charges.requests.resize(total as u64).map_err(over_share)?;
        charges.request_bytes = total;
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        Ok(())
    }

    /// A message of the request is complete: starts to count the next one at zero.
    pub(crate) fn reset(&self) {
        self.shrink(0);
    }

    fn shrink(&self, max_bytes: usize) {
        let bytes = self
            .bytes
            .fetch_min(max_bytes, Ordering::Relaxed)
            .saturating_sub(max_bytes);
        let charges = &mut *self.memory.charges.lock();
        charges.request_bytes -= bytes;
        charges.requests.shrink(charges.request_bytes as u64);
    }
}

impl Drop for CountedRequest {
    fn drop(&mut self) {
        self.reset();
    }
}

/// For tests: the only account of a server with `bytes` of memory.
#[cfg(test)]
pub(crate) fn lone_account(bytes: u64) -> Arc<Account> {
    use holdfast_runtime::shares::{AccountClass, Ledger, TenantAccount};
    let tenant = TenantAccount::new(Ledger::new(|_| bytes, Duration::default));
    Account::new(tenant, AccountClass::User, "alice".into())
}

#[cfg(test)]
mod tests;
