//! Memory accounting of one connection: unfinished requests and unsent responses.
//!
//! HTTP/2 lets a client open thousands of streams without reading any response. Without limits one
//! connection can use gigabytes: the responses to 2,000 gets of one 1 MiB value took 4 GiB. A
//! connection at its limit gets backpressure: its new calls wait until the client has read. A
//! client that stops reading for too long is disconnected. Other connections are not affected.

use crate::long_answers::Share;
use crate::unread::UnreadBytes;
use bytes::Bytes;
use holdfast_shares::{Account, OverShare, Resource, SteppedCharge};
use parking_lot::Mutex;
use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, SemaphorePermit, watch};
use tonic::Status;

/// Bytes of unsent responses of one connection at which its next calls wait.
const UNSENT_MAX: usize = 16 << 20;
/// Bytes of requests, and of responses, that a connection may have whatever its account holds. So
/// keep-alives, logins and administration always get through.
pub const INCLUDED_BYTES: usize = 16 << 10;
/// Bytes of unsent responses to large reads of one connection at which its next large reads wait.
/// [`LongAnswers`](crate::long_answers::LongAnswers) also limits the total of all connections.
const LONG_UNSENT_MAX: usize = 64 << 20;
/// Bytes of unfinished requests of one connection; more are rejected. A hundred requests of the
/// default maximum size fit.
const INBOUND_MAX: usize = 192 << 20;
/// Concurrent commands of one connection that return rows. The threads that build their responses
/// cannot wait for the client to read them.
const PERMITS: u32 = 128;
/// The same limit for commands that may return more than a few rows: up to 64 MiB.
const MANY_ROWS_PERMITS: u32 = 4;

/// Concurrent long reads of one connection. Each may exceed its limit of unsent bytes.
const READ_PERMITS: usize = 8;
/// Memory of a call besides its headers: its stream, its task and their table entries.
const CALL_BYTES: usize = 4 << 10;
/// Memory of a header besides its name and its value.
const HEADER_BYTES: usize = 80;

/// How often each connection is checked for a client that stopped reading.
pub const READ_PROGRESS_INTERVAL: Duration = Duration::from_secs(30);
/// A client with fewer unread bytes than this is never stalled.
const STALLED_MIN: usize = 8 << 20;
/// A client must read at least one part in this many of its unread bytes between two checks.
const STALLED_PART: u64 = 32;

/// How often waiting calls check whether other connections of the account have made room.
const ROOM_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Memory of a small response that HTTP/2 has not sent, with its stream.
pub(crate) const SMALL_ANSWER_BYTES: usize = 2 << 10;
/// Responses are sent in pieces, which shows the client's read progress.
const PIECE: usize = 256 << 10;
/// Smaller frames do not count as unsent. The response to a unary call then counts as its request.
pub(crate) const COUNTED_MIN: usize = 1 << 10;

/// What a connection holds of its account's share.
struct Charges {
    account: Arc<Account>,
    inbound: usize,
    requests: SteppedCharge,
    responses: SteppedCharge,
}

/// Memory accounting of one connection.
pub struct ConnectionMemory {
    charges: Mutex<Charges>,
    unread: Arc<UnreadBytes>,
    unsent: AtomicUsize,
    long: AtomicUsize,
    /// Bytes that the client has read so far.
    taken: AtomicU64,
    /// Bytes that the client has sent so far.
    received: AtomicU64,
    /// Notified when the client has read enough.
    read: Notify,
    /// Permits for commands that return few or many rows.
    few_rows_permits: Arc<Semaphore>,
    many_rows_permits: Arc<Semaphore>,
    read_permits: Semaphore,
    /// Whether the connection must be closed.
    closing: watch::Sender<bool>,
}

/// What a client had to read at the last check.
#[derive(Debug, Default)]
pub struct ReadProgress {
    had: usize,
    taken: u64,
}

/// The limit that a response counts against.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The limit of ordinary responses.
    Short,
    /// The limit of responses with a share of [`LongAnswers`](crate::long_answers::LongAnswers).
    Long,
}

impl ConnectionMemory {
    /// Starts the accounting of a new connection.
    pub fn new(account: Arc<Account>) -> Arc<ConnectionMemory> {
        let charge = |resource| SteppedCharge::new(&account, resource, INCLUDED_BYTES as u64);
        Arc::new(ConnectionMemory {
            unread: UnreadBytes::new(&account),
            charges: Mutex::new(Charges {
                inbound: 0,
                requests: charge(Resource::Requests),
                responses: charge(Resource::Responses),
                account,
            }),
            unsent: AtomicUsize::new(0),
            long: AtomicUsize::new(0),
            taken: AtomicU64::new(0),
            received: AtomicU64::new(0),
            read: Notify::new(),
            few_rows_permits: Arc::new(Semaphore::new(PERMITS as usize)),
            many_rows_permits: Arc::new(Semaphore::new(MANY_ROWS_PERMITS as usize)),
            read_permits: Semaphore::new(READ_PERMITS),
            closing: watch::Sender::new(false),
        })
    }

    /// The account that is charged for the connection.
    pub fn account(&self) -> Arc<Account> {
        self.charges.lock().account.clone()
    }

    /// Charges another account, because the client has turned out to be someone else. `also` moves
    /// what else the connection holds.
    ///
    /// # Errors
    /// That account's share does not permit it, and nothing has moved. Otherwise a user could fill
    /// the share of its address again and again, and take it over each time.
    pub fn move_to(
        &self,
        account: &Arc<Account>,
        also: impl FnOnce() -> Result<(), OverShare>,
    ) -> Result<(), OverShare> {
        let (charges, mut unread) = (&mut *self.charges.lock(), self.unread.charge());
        let mut all = [&mut charges.requests, &mut charges.responses, &mut *unread];
        let moved = all
            .iter_mut()
            .try_for_each(|each| each.try_move_to(account));
        let moved = moved.and_then(|()| also());
        match moved {
            Ok(()) => charges.account = account.clone(),
            Err(_) => all
                .iter_mut()
                .for_each(|each| each.move_to(&charges.account)),
        }
        moved
    }

    /// Counts request units.
    pub fn spend(&self, units: u64) {
        if units > 0 {
            self.charges.lock().account.spend(units);
        }
    }

    /// Whether the account has its whole share of unsent responses. Those of more than
    /// [`INCLUDED_BYTES`] must then reserve their memory before they are built.
    pub fn is_crowded(&self) -> bool {
        let account = &self.charges.lock().account;
        account.holdings().of(Resource::Responses) > 0 && !account.has_room(Resource::Responses, 1)
    }

    /// Whether the connection may build another response of this kind.
    pub fn has_room(&self, kind: Kind) -> bool {
        match kind {
            Kind::Short => {
                let unsent = self.unsent.load(Ordering::Relaxed);
                unsent < INCLUDED_BYTES || unsent < self.unsent_max()
            }
            Kind::Long => self.long.load(Ordering::Relaxed) < LONG_UNSENT_MAX,
        }
    }

    /// Whether the connection may keep a response that was built without waiting for room.
    pub(crate) fn has_room_for(&self, bytes: usize) -> bool {
        self.unsent.load(Ordering::Relaxed) + bytes <= INCLUDED_BYTES || !self.is_crowded()
    }

    /// Waits until the connection may build another response of this kind.
    pub async fn room(&self, kind: Kind) {
        while !self.has_room(kind) {
            // Boxed, because few calls get here.
            let read = Box::pin(tokio::time::timeout(
                ROOM_POLL_INTERVAL,
                self.read.notified(),
            ));
            if !self.has_room(kind) {
                let _ = read.await;
            }
        }
    }

    fn permits(&self, returns_many: bool) -> &Arc<Semaphore> {
        match returns_many {
            true => &self.many_rows_permits,
            false => &self.few_rows_permits,
        }
    }

    /// Whether a permit is available without waiting.
    pub fn has_permits(&self, returns_many: bool) -> bool {
        self.permits(returns_many).available_permits() > 0
    }

    /// Waits for a permit to send a command that returns rows. The semaphore is never closed, so
    /// this returns `Some`.
    pub async fn permit(&self, returns_many: bool) -> Option<OwnedSemaphorePermit> {
        self.permits(returns_many)
            .clone()
            .acquire_owned()
            .await
            .ok()
    }

    /// The same for a long read, or a page of a streamed range.
    pub async fn read_permit(&self) -> Option<SemaphorePermit<'_>> {
        self.read_permits.acquire().await.ok()
    }

    fn unsent_max(&self) -> usize {
        if self.is_crowded() {
            INCLUDED_BYTES
        } else {
            UNSENT_MAX
        }
    }

    fn charge_unsent(&self) {
        let mut charges = self.charges.lock();
        charges
            .responses
            .set(self.unsent.load(Ordering::Relaxed) as u64);
    }

    fn to_send(&self, kind: Kind, bytes: usize) {
        match kind {
            Kind::Short => {
                self.unsent.fetch_add(bytes, Ordering::Relaxed);
                self.charge_unsent();
            }
            Kind::Long => {
                self.long.fetch_add(bytes, Ordering::Relaxed);
            }
        }
    }

    fn uncount(&self, kind: Kind, bytes: usize) {
        let left = match kind {
            Kind::Short => {
                let before = self.unsent.fetch_sub(bytes, Ordering::Relaxed);
                self.charge_unsent();
                before - bytes
            }
            Kind::Long => self.long.fetch_sub(bytes, Ordering::Relaxed) - bytes,
        };
        // Thousands of calls may wait. They are woken when half of the limit is free, not for each
        // piece.
        let enough = match kind {
            Kind::Short => self.unsent_max() / 2,
            Kind::Long => LONG_UNSENT_MAX / 2,
        };
        if left <= enough {
            self.read.notify_waiters();
        }
    }

    /// Bytes that the client has not read yet.
    pub(crate) fn to_read(&self) -> usize {
        self.unsent.load(Ordering::Relaxed) + self.long.load(Ordering::Relaxed)
    }

    /// Bytes that the client has read so far.
    pub(crate) fn all_taken(&self) -> u64 {
        self.taken.load(Ordering::Relaxed)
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

    /// Counts bytes that the client has sent.
    pub(crate) fn received(&self, bytes: usize) {
        self.received.fetch_add(bytes as u64, Ordering::Relaxed);
        if !self.unread.received(bytes) {
            self.close();
        }
    }

    /// Bytes that the client has sent so far.
    pub fn all_received(&self) -> u64 {
        self.received.load(Ordering::Relaxed)
    }

    /// Whether the client has read too little since the last check.
    pub fn is_stalled(&self, last: &mut ReadProgress) -> bool {
        let taken = self.taken.load(Ordering::Relaxed);
        let wanted = (PIECE as u64).max(last.had as u64 / STALLED_PART);
        let stalled = last.had >= STALLED_MIN && taken - last.taken < wanted;
        *last = ReadProgress {
            had: self.to_read(),
            taken,
        };
        stalled
    }
}

/// A response of which HTTP/2 has not taken any byte yet, because the client's flow control window
/// is empty.
pub struct PendingAnswer {
    memory: Arc<ConnectionMemory>,
    bytes: usize,
}

impl PendingAnswer {
    /// Counts a response of `bytes` bytes.
    pub fn new(memory: Arc<ConnectionMemory>, bytes: usize) -> PendingAnswer {
        memory.to_send(Kind::Short, bytes);
        PendingAnswer { memory, bytes }
    }
}

impl Drop for PendingAnswer {
    fn drop(&mut self) {
        self.memory.uncount(Kind::Short, self.bytes);
    }
}

/// The memory of a response that HTTP/2 is sending. It is one allocation, freed when the last piece
/// is written.
struct Whole {
    memory: Arc<ConnectionMemory>,
    kind: Kind,
    bytes: usize,
    _share: Option<Arc<Share>>,
}

impl Drop for Whole {
    fn drop(&mut self) {
        self.memory.uncount(self.kind, self.bytes);
    }
}

/// A piece of a response. The last reference is dropped when the piece is written; then it counts
/// as read by the client.
struct Piece {
    bytes: Bytes,
    whole: Arc<Whole>,
}

impl AsRef<[u8]> for Piece {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Piece {
    fn drop(&mut self) {
        let taken = &self.whole.memory.taken;
        taken.fetch_add(self.bytes.len() as u64, Ordering::Relaxed);
    }
}

/// A response that is sent in counted pieces.
pub struct CountedAnswer {
    memory: Arc<ConnectionMemory>,
    kind: Kind,
    rest: Bytes,
    whole: Option<Arc<Whole>>,
    /// The reservation in the memory for large responses.
    share: Option<Arc<Share>>,
}

impl CountedAnswer {
    /// Empty, with the response's reservation in the memory for large responses.
    pub fn new(memory: Arc<ConnectionMemory>, share: Option<Arc<Share>>) -> CountedAnswer {
        let kind = match &share {
            Some(_) => Kind::Long,
            None => Kind::Short,
        };
        CountedAnswer {
            memory,
            kind,
            rest: Bytes::new(),
            whole: None,
            share,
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
    pub(crate) fn begin(&mut self, bytes: Bytes) -> Bytes {
        if bytes.len() < COUNTED_MIN {
            return bytes;
        }
        self.memory.to_send(self.kind, bytes.len());
        self.whole = Some(Arc::new(Whole {
            memory: self.memory.clone(),
            kind: self.kind,
            bytes: bytes.len(),
            _share: self.share.clone(),
        }));
        self.rest = bytes;
        self.next().unwrap_or_default()
    }

    /// The next piece of the current frame.
    pub(crate) fn next(&mut self) -> Option<Bytes> {
        let whole = self.whole.clone()?;
        let bytes = self.rest.split_to(PIECE.min(self.rest.len()));
        if self.rest.is_empty() {
            self.whole = None;
        }
        Some(Bytes::from_owner(Piece { bytes, whole }))
    }
}

/// etcd's error for overload.
pub const TOO_MANY_REQUESTS: &str = "etcdserver: too many requests";

/// The error for an account that has its whole share.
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

/// The memory of a request's headers.
pub(crate) fn header_bytes(headers: &http::HeaderMap) -> usize {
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

    pub(crate) fn unread(&self) -> &Arc<UnreadBytes> {
        &self.memory.unread
    }

    /// Another count on the same connection.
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

    /// Counts for a small response from now on, until that is sent.
    pub(crate) fn into_answer(self: Arc<Self>, answer: Bytes) -> Bytes {
        struct Counted {
            answer: Bytes,
            _request: Arc<CountedRequest>,
        }
        impl AsRef<[u8]> for Counted {
            fn as_ref(&self) -> &[u8] {
                &self.answer
            }
        }
        self.shrink(SMALL_ANSWER_BYTES);
        Bytes::from_owner(Counted {
            answer,
            _request: self,
        })
    }

    /// Counts the headers of a new call. A name or value that the client sent once counts for each
    /// header that refers to it in HPACK's table.
    ///
    /// # Errors
    /// The connection exceeds its limit, or its account its share.
    pub fn begin(&self, headers: &http::HeaderMap) -> Result<(), Status> {
        self.add(CALL_BYTES + header_bytes(headers))
    }

    /// Counts more bytes.
    ///
    /// # Errors
    /// Those of [`begin`](Self::begin).
    pub fn add(&self, bytes: usize) -> Result<(), Status> {
        let mut charges = self.memory.charges.lock();
        let all = charges.inbound + bytes;
        if all > INBOUND_MAX {
            return Err(Status::resource_exhausted(TOO_MANY_REQUESTS));
        }
        charges.requests.resize(all as u64).map_err(over_share)?;
        charges.inbound = all;
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        Ok(())
    }

    /// A message of the request is complete: starts to count the next one at zero.
    pub(crate) fn reset(&self) {
        self.shrink(0);
    }

    fn shrink(&self, to: usize) {
        let bytes = self
            .bytes
            .fetch_min(to, Ordering::Relaxed)
            .saturating_sub(to);
        let charges = &mut *self.memory.charges.lock();
        charges.inbound -= bytes;
        charges.requests.shrink(charges.inbound as u64);
    }
}

impl Drop for CountedRequest {
    fn drop(&mut self) {
        self.reset();
    }
}

/// The only account of a server with this much memory.
#[cfg(test)]
pub(crate) fn lone_account(bytes: u64) -> Arc<Account> {
    use holdfast_shares::{Class, Ledger, TenantAccount};
    let tenant = TenantAccount::new(Ledger::new(|_| bytes, Duration::default));
    Account::new(tenant, Class::User, "alice".into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::AtomicBool;
    use std::task::{Context, Wake, Waker};

    struct Flag(AtomicBool);

    impl Wake for Flag {
        fn wake(self: Arc<Flag>) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    #[tokio::test]
    async fn calls_continue_when_other_connections_of_the_account_have_made_room() {
        let account = lone_account(40 << 20);
        let memory = ConnectionMemory::new(account.clone());
        let _own = PendingAnswer::new(memory.clone(), 200 << 10);
        let others = PendingAnswer::new(ConnectionMemory::new(account), 10 << 20);
        let mut room = std::pin::pin!(memory.room(Kind::Short));
        assert!(futures::poll!(&mut room).is_pending());
        drop(others);
        tokio::select! {
            biased;
            () = tokio::time::sleep(Duration::from_secs(10)) => panic!("it was not woken"),
            () = room => {}
        }
    }

    #[tokio::test]
    async fn calls_wait_until_the_client_has_read() {
        let memory = ConnectionMemory::new(lone_account(1 << 30));
        let mut unsent = CountedAnswer::new(memory.clone(), None);
        let mut pieces = vec![unsent.begin(vec![0; UNSENT_MAX].into())];
        while let Some(piece) = unsent.next() {
            pieces.push(piece);
        }
        let flag = Arc::new(Flag(AtomicBool::new(false)));
        let waker = Waker::from(flag.clone());
        let mut room = std::pin::pin!(memory.room(Kind::Short));
        assert!(
            room.as_mut()
                .poll(&mut Context::from_waker(&waker))
                .is_pending()
        );
        assert!(memory.has_room(Kind::Long));
        pieces.truncate(pieces.len() / 2 + 1);
        assert!(!flag.0.load(Ordering::Relaxed));
        pieces.clear();
        assert!(flag.0.load(Ordering::Relaxed));
        assert!(memory.has_room(Kind::Short));
    }

    #[test]
    fn an_answer_that_is_given_up_is_no_longer_counted() {
        let account = lone_account(1 << 30);
        let memory = ConnectionMemory::new(account.clone());
        let mut unsent = CountedAnswer::new(memory.clone(), None);
        let piece = unsent.begin(vec![0; 3 * PIECE].into());
        assert_eq!(piece.len(), PIECE);
        assert_eq!(account.holdings().of(Resource::Responses), 3 * PIECE as u64);
        drop(unsent);
        drop(piece);
        assert_eq!(account.holdings().of(Resource::Responses), 0);
    }

    #[test]
    fn who_does_not_read_is_stalled_and_who_reads_slowly_is_not() {
        let memory = ConnectionMemory::new(lone_account(1 << 30));
        let mut unsent = CountedAnswer::new(memory.clone(), None);
        let first = unsent.begin(vec![0; 32 << 20].into());
        let mut look = ReadProgress::default();
        assert!(
            !memory.is_stalled(&mut look),
            "nothing to read at the look before"
        );
        assert!(memory.is_stalled(&mut look));
        drop(first);
        for _ in 0..3 {
            drop(unsent.next());
        }
        assert!(!memory.is_stalled(&mut look));
    }

    #[test]
    fn a_user_takes_over_no_connection_beyond_its_share() {
        use holdfast_shares::{Class, Ledger, TenantAccount};
        let ledger = Ledger::new(|_| 40 << 20, Duration::default);
        let [address, user] = ["address", "user"]
            .map(|name| Account::new(TenantAccount::new(ledger.clone()), Class::User, name.into()));
        let half_sent = || {
            let request = CountedRequest::new(ConnectionMemory::new(address.clone()));
            request.add(6 << 20).unwrap();
            request
        };
        let first = half_sent();
        first.memory.move_to(&user, || Ok(())).unwrap();
        let second = half_sent();
        second.memory.move_to(&user, || Ok(())).unwrap_err();
        let held = [&user, &address].map(|account| account.holdings().of(Resource::Requests));
        assert_eq!(held, [6 << 20; 2]);
        assert!(Arc::ptr_eq(&second.memory.account(), &address));
    }

    #[test]
    fn the_connections_of_an_account_have_one_share() {
        let account = lone_account(40 << 20);
        let one = CountedRequest::new(ConnectionMemory::new(account.clone()));
        one.add(10 << 20).unwrap();
        let two = CountedRequest::new(ConnectionMemory::new(account.clone()));
        two.add(INCLUDED_BYTES).unwrap();
        two.add(1).unwrap_err();
        drop(one);
        two.add(1 << 20).unwrap();
        two.reset();
        assert_eq!(account.holdings().of(Resource::Requests), 0);
    }
}
