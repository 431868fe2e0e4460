//! The memory shared by large responses: large reads, and watch events of large transactions.
//!
//! A call reserves memory before it builds a large response, and holds it until its client has read
//! the response. So clients that do not read could block all other large responses.
//!
//! Therefore, while a call waits for memory, a slow reader is disconnected if its account holds
//! much memory, or if the waiting call is of the same account. While no call waits, clients may
//! read at any speed.

use crate::connection_memory::ConnectionMemory;
use holdfast_runtime::shares::{Account, Charge, Pool, Resource};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long a client may stop reading while other calls wait for memory.
const READ_PAUSE_MAX: Duration = Duration::from_secs(3);
/// A pause ends when the client has read this many bytes.
const PROGRESS_BYTES_MIN: u64 = 256 << 10;
/// Minimum average rate after the first [`READ_PAUSE_MAX`]. For example, when calls have waited for
/// 5 s, a client must have read 4 MiB in that time.
const READ_BYTES_PER_SECOND: f64 = (2 << 20) as f64;
/// How often waiting calls check for clients that read too slowly.
const READERS_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The memory shared by large responses.
pub struct LargeResponsePool {
    unread: Mutex<UnreadResponses>,
}

/// Large responses that clients have not read completely.
struct UnreadResponses {
    next_id: u64,
    by_id: BTreeMap<u64, UnreadResponse>,
    checked_at: Instant,
    /// The accounts that have waited for memory since `checked_at`.
    waiting_accounts: BTreeSet<u64>,
}

/// A large response that its client has not read completely.
struct UnreadResponse {
    account: Arc<Account>,
    memory: Arc<ConnectionMemory>,
    /// Since when other calls wait for memory, and how many bytes the client had read by then.
    since: (Instant, u64),
    /// When the client last made progress, and how many bytes it had read by then.
    last_progress: (Instant, u64),
}

impl UnreadResponse {
    fn new(memory: Arc<ConnectionMemory>) -> UnreadResponse {
        let now = (Instant::now(), memory.delivered_bytes());
        UnreadResponse {
            account: memory.account(),
            memory,
            since: now,
            last_progress: now,
        }
    }

    /// Restarts the measurement, since no call waited for memory until now.
    fn restart_measurement(&mut self, now: Instant) {
        self.since = (now, self.memory.delivered_bytes());
        self.last_progress = self.since;
    }

    /// Whether the account holds so much memory that other calls may be waiting because of it: its
    /// share has no room for `min(4 × its own memory, its tenant's memory)` more.
    fn holds_much_memory(&self) -> bool {
        let tenant_bytes = self.account.tenant().holdings().in_pool(Pool::Memory);
        let account_bytes = self.account.holdings().in_pool(Pool::Memory);
        !self
            .account
            .has_room(Resource::LongReads, tenant_bytes.min(4 * account_bytes))
    }

    /// Whether the client has paused for too long, or reads below the minimum rate.
    fn reads_too_slowly(&mut self, now: Instant) -> bool {
        let delivered = self.memory.delivered_bytes();
        if delivered - self.last_progress.1 >= PROGRESS_BYTES_MIN {
            self.last_progress = (now, delivered);
        }
        let time_beyond_pause = |since: Instant| {
            now.saturating_duration_since(since)
                .saturating_sub(READ_PAUSE_MAX)
        };
        let required_bytes = time_beyond_pause(self.since.0).as_secs_f64() * READ_BYTES_PER_SECOND;
        !time_beyond_pause(self.last_progress.0).is_zero()
            || ((delivered - self.since.1) as f64) < required_bytes
    }
}

/// The memory reserved for one response, released on drop.
pub struct ResponseReservation {
    pool: Arc<LargeResponsePool>,
    memory: Arc<ConnectionMemory>,
    /// The key in [`UnreadResponses::by_id`], once the response is sent.
    response_id: Mutex<Option<u64>>,
    charge: Mutex<Charge>,
}

/// Caps `bytes` at the most that an account can ever hold. A larger reservation would wait forever.
fn cap_at_ceiling(account: &Account, resource: Resource, bytes: u64) -> u64 {
    // The capacity is not constant: it shrinks as the tenants' indexes grow.
    bytes.min(resource.ceiling(account.ledger().capacity(resource.pool())))
}

impl LargeResponsePool {
    /// Creates a pool without reservations.
    pub fn new() -> Arc<LargeResponsePool> {
        Arc::new(LargeResponsePool {
            unread: Mutex::new(UnreadResponses {
                next_id: 0,
                by_id: BTreeMap::new(),
                checked_at: Instant::now(),
                waiting_accounts: BTreeSet::new(),
            }),
        })
    }

    fn new_reservation(
        self: &Arc<Self>,
        charge: Charge,
        memory: &Arc<ConnectionMemory>,
    ) -> ResponseReservation {
        ResponseReservation {
            pool: self.clone(),
            memory: memory.clone(),
            response_id: Mutex::new(None),
            charge: Mutex::new(charge),
        }
    }

    /// Reserves memory for a response on a connection, if its account need not wait for it.
    pub fn try_reserve(
        self: &Arc<Self>,
        resource: Resource,
        bytes: u64,
        memory: &Arc<ConnectionMemory>,
    ) -> Option<ResponseReservation> {
        let account = memory.account();
        let charge = account.try_take(resource, cap_at_ceiling(&account, resource, bytes));
        Some(self.new_reservation(charge.ok()?, memory))
    }

    /// Waits for memory for a response on a connection.
    pub async fn reserve(
        self: &Arc<Self>,
        resource: Resource,
        bytes: u64,
        memory: &Arc<ConnectionMemory>,
    ) -> ResponseReservation {
        let account = memory.account();
        let mut charge = pin!(account.take(resource, cap_at_ceiling(&account, resource, bytes)));
        loop {
            match tokio::time::timeout(READERS_POLL_INTERVAL, charge.as_mut()).await {
                Ok(charge) => return self.new_reservation(charge, memory),
                Err(_) => self.close_slow_readers(&account, Instant::now()),
            }
        }
    }

    /// Disconnects clients that read too slowly while other calls wait for memory.
    fn close_slow_readers(&self, waiter: &Account, now: Instant) {
        let mut unread = self.unread.lock();
        unread.waiting_accounts.insert(waiter.flow().user);
        let elapsed = now.saturating_duration_since(unread.checked_at);
        if elapsed < READERS_POLL_INTERVAL / 2 {
            return;
        }
        unread.checked_at = now;
        // Only waiting calls run this check, so a long gap means that no call has waited.
        let is_new_shortage = elapsed > 3 * READERS_POLL_INTERVAL;
        let waiting_accounts = std::mem::take(&mut unread.waiting_accounts);
        for response in unread.by_id.values_mut() {
            if is_new_shortage {
                response.restart_measurement(now);
            } else if response.reads_too_slowly(now)
                && (waiting_accounts.contains(&response.account.flow().user)
                    || response.holds_much_memory())
            {
                response.memory.close();
            }
        }
    }
}

impl ResponseReservation {
    /// Releases the memory that a response of `bytes` does not need.
    pub fn shrink(&self, bytes: u64) {
        let mut charge = self.charge.lock();
        let needed = bytes.min(charge.amount());
        charge.set(needed);
    }

    /// Whether the reservation is large enough for `bytes`.
    pub fn covers(&self, bytes: u64) -> bool {
        let charge = self.charge.lock();
        charge.amount() >= cap_at_ceiling(charge.account(), charge.resource(), bytes)
    }

    /// Records that the response is built. From now on, the client's read progress is measured.
    pub fn mark_sent(&self) {
        let mut unread = self.pool.unread.lock();
        let response_id = unread.next_id;
        unread.next_id += 1;
        unread
            .by_id
            .insert(response_id, UnreadResponse::new(self.memory.clone()));
        if let Some(before) = self.response_id.lock().replace(response_id) {
            unread.by_id.remove(&before);
        }
    }
}

impl Drop for ResponseReservation {
    fn drop(&mut self) {
        if let Some(response_id) = self.response_id.get_mut().take() {
            self.pool.unread.lock().by_id.remove(&response_id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_runtime::shares::{AccountClass, Ledger, TenantAccount};

    const EVENTS: Resource = Resource::LongEvents;

    #[tokio::test]
    async fn the_largest_read_gets_memory_when_indexes_have_taken_a_quarter() {
        let ledger = Ledger::new(|_| 1 << 30, Duration::default);
        ledger.set_capacity(Resource::LongReads.pool(), 3 << 28);
        let memory = ConnectionMemory::new(Account::new(
            TenantAccount::new(ledger),
            AccountClass::User,
            "alice".into(),
        ));
        assert!(
            LargeResponsePool::new()
                .try_reserve(Resource::LongReads, u64::MAX, &memory)
                .is_some()
        );
    }

    #[tokio::test]
    async fn only_slow_readers_are_disconnected_while_a_call_waits_for_memory() {
        let tenant = TenantAccount::new(Ledger::new(|_| 3_200, Duration::default));
        let user = |name: &str| Account::new(tenant.clone(), AccountClass::User, name.into());
        let (pool, account) = (LargeResponsePool::new(), user("alice"));
        let memory = || ConnectionMemory::new(account.clone());
        let (reads, does_not) = (memory(), memory());
        // This account holds too little to make other calls wait.
        let small = ConnectionMemory::new(user("bob"));
        let little = pool.try_reserve(EVENTS, 10, &small).expect("room");
        little.mark_sent();
        let read = pool.try_reserve(EVENTS, 400, &reads).expect("half of it");
        let unread = pool.try_reserve(EVENTS, 400, &does_not).expect("the rest");
        assert!(pool.try_reserve(EVENTS, 1, &reads).is_none());
        read.mark_sent();
        unread.mark_sent();
        drop(read);
        // The first check only starts the measurement.
        let started_at = Instant::now() + READ_PAUSE_MAX;
        pool.close_slow_readers(&account, started_at + READERS_POLL_INTERVAL);
        assert!(!does_not.is_closed());
        pool.close_slow_readers(&account, started_at + 2 * READERS_POLL_INTERVAL);
        pool.close_slow_readers(&account, started_at + 4 * READERS_POLL_INTERVAL);
        pool.close_slow_readers(
            &account,
            started_at + 2 * READERS_POLL_INTERVAL + READ_PAUSE_MAX,
        );
        assert!(does_not.is_closed() && !reads.is_closed());
        assert!(!small.is_closed());
        drop((unread, little));
        assert!(pool.unread.lock().by_id.is_empty());
        // A request for more than the total reserves all of it.
        let all = pool.reserve(EVENTS, u64::MAX, &memory()).await;
        assert!(all.covers(u64::MAX) && pool.try_reserve(EVENTS, 1, &reads).is_none());
    }
}
