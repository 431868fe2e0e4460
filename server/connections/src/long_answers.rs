//! The memory shared by large responses: large reads, and watch events of large transactions.
//!
//! While a call waits for memory, clients that stop reading or read too slowly are disconnected,
//! since their unread responses use that memory. If no call waits, clients may read at any speed.
//! So may those whose account holds little, unless it waits itself.

use crate::connection_memory::ConnectionMemory;
use holdfast_shares::{Account, Charge, Pool, Resource};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long a client may stop reading while other calls wait for memory.
const PAUSE_MAX: Duration = Duration::from_secs(3);
/// A client that reads this many bytes counts as reading.
const READ_MIN: u64 = 256 << 10;
/// Minimum average rate after [`PAUSE_MAX`].
const READ_BYTES_PER_SECOND: f64 = (2 << 20) as f64;
/// How often waiting calls check for clients that read too slowly.
const READERS_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The memory shared by large responses.
pub struct LongAnswers {
    sent: Mutex<Sent>,
}

/// Large responses that clients have not read completely.
struct Sent {
    next: u64,
    due: BTreeMap<u64, Due>,
    looked: Instant,
    /// The accounts that have waited since then.
    waiting: BTreeSet<u64>,
}

/// A large response that its client has not read completely.
struct Due {
    account: Arc<Account>,
    memory: Arc<ConnectionMemory>,
    /// Since when other calls wait for memory, and how many bytes the client had read by then.
    since: (Instant, u64),
    /// When the client last made progress, and how many bytes it had read by then.
    reading: (Instant, u64),
}

impl Due {
    fn new(memory: Arc<ConnectionMemory>) -> Due {
        let now = (Instant::now(), memory.all_taken());
        Due {
            account: memory.account(),
            memory,
            since: now,
            reading: now,
        }
    }

    /// Restarts the measurement, since no call waited for memory until now.
    fn begin(&mut self, now: Instant) {
        self.since = (now, self.memory.all_taken());
        self.reading = self.since;
    }

    /// Whether its account holds so much that others may be waiting because of it.
    fn holds_much(&self) -> bool {
        let held = self.account.tenant().holdings().in_pool(Pool::Memory);
        let own = self.account.holdings().in_pool(Pool::Memory);
        !self
            .account
            .has_room(Resource::LongReads, held.min(4 * own))
    }

    fn is_late(&mut self, now: Instant) -> bool {
        let taken = self.memory.all_taken();
        if taken - self.reading.1 >= READ_MIN {
            self.reading = (now, taken);
        }
        let late = |since: Instant| {
            now.saturating_duration_since(since)
                .saturating_sub(PAUSE_MAX)
        };
        let wanted = late(self.since.0).as_secs_f64() * READ_BYTES_PER_SECOND;
        !late(self.reading.0).is_zero() || ((taken - self.since.1) as f64) < wanted
    }
}

/// The memory reserved for one response, released on drop.
pub struct Share {
    pool: Arc<LongAnswers>,
    memory: Arc<ConnectionMemory>,
    /// Its key in [`Sent::due`].
    place: Mutex<Option<u64>>,
    charge: Mutex<Charge>,
}

/// A response that needs more than any account can have reserves all of that.
fn attainable(account: &Account, resource: Resource, bytes: u64) -> u64 {
    // Indexes reduce the capacity.
    bytes.min(resource.ceiling(account.ledger().capacity(resource.pool())))
}

impl LongAnswers {
    /// Without any response.
    pub fn new() -> Arc<LongAnswers> {
        Arc::new(LongAnswers {
            sent: Mutex::new(Sent {
                next: 0,
                due: BTreeMap::new(),
                looked: Instant::now(),
                waiting: BTreeSet::new(),
            }),
        })
    }

    fn share(self: &Arc<Self>, charge: Charge, memory: &Arc<ConnectionMemory>) -> Share {
        Share {
            pool: self.clone(),
            memory: memory.clone(),
            place: Mutex::new(None),
            charge: Mutex::new(charge),
        }
    }

    /// Reserves memory for a response on a connection, if its account need not wait for it.
    pub fn try_take(
        self: &Arc<Self>,
        resource: Resource,
        bytes: u64,
        memory: &Arc<ConnectionMemory>,
    ) -> Option<Share> {
        let account = memory.account();
        let charge = account.try_take(resource, attainable(&account, resource, bytes));
        Some(self.share(charge.ok()?, memory))
    }

    /// Waits for memory for a response on a connection.
    pub async fn take(
        self: &Arc<Self>,
        resource: Resource,
        bytes: u64,
        memory: &Arc<ConnectionMemory>,
    ) -> Share {
        let account = memory.account();
        let mut charge = pin!(account.take(resource, attainable(&account, resource, bytes)));
        loop {
            match tokio::time::timeout(READERS_POLL_INTERVAL, charge.as_mut()).await {
                Ok(charge) => return self.share(charge, memory),
                Err(_) => self.close_late(&account, Instant::now()),
            }
        }
    }

    /// Disconnects clients that read too slowly while other calls wait for memory.
    fn close_late(&self, waiting: &Account, now: Instant) {
        let mut sent = self.sent.lock();
        sent.waiting.insert(waiting.flow().user);
        let passed = now.saturating_duration_since(sent.looked);
        if passed < READERS_POLL_INTERVAL / 2 {
            return;
        }
        sent.looked = now;
        let is_new = passed > 3 * READERS_POLL_INTERVAL;
        let waiting = std::mem::take(&mut sent.waiting);
        for due in sent.due.values_mut() {
            if is_new {
                due.begin(now);
            } else if due.is_late(now)
                && (waiting.contains(&due.account.flow().user) || due.holds_much())
            {
                due.memory.close();
            }
        }
    }
}

impl Share {
    /// Releases the memory that a response of `bytes` does not need.
    pub fn shrink(&self, bytes: u64) {
        let mut charge = self.charge.lock();
        let needed = bytes.min(charge.amount());
        charge.set(needed);
    }

    /// Whether the reservation is large enough for `bytes`.
    pub fn is_for(&self, bytes: u64) -> bool {
        let charge = self.charge.lock();
        charge.amount() >= attainable(charge.account(), charge.resource(), bytes)
    }

    /// The response is built: from now on the client's read progress is measured.
    pub fn sent(&self) {
        let mut sent = self.pool.sent.lock();
        let place = sent.next;
        sent.next += 1;
        sent.due.insert(place, Due::new(self.memory.clone()));
        if let Some(before) = self.place.lock().replace(place) {
            sent.due.remove(&before);
        }
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        if let Some(place) = self.place.get_mut().take() {
            self.pool.sent.lock().due.remove(&place);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_shares::{Class, Ledger, TenantAccount};

    const EVENTS: Resource = Resource::LongEvents;

    #[tokio::test]
    async fn the_largest_read_gets_memory_when_indexes_have_taken_a_quarter() {
        let ledger = Ledger::new(|_| 1 << 30, Duration::default);
        ledger.set_capacity(Resource::LongReads.pool(), 3 << 28);
        let memory = ConnectionMemory::new(Account::new(
            TenantAccount::new(ledger),
            Class::User,
            "alice".into(),
        ));
        assert!(
            LongAnswers::new()
                .try_take(Resource::LongReads, u64::MAX, &memory)
                .is_some()
        );
    }

    #[tokio::test]
    async fn who_reads_in_time_is_left_in_peace_and_who_does_not_is_not() {
        let tenant = TenantAccount::new(Ledger::new(|_| 3_200, Duration::default));
        let user = |name: &str| Account::new(tenant.clone(), Class::User, name.into());
        let (pool, account) = (LongAnswers::new(), user("alice"));
        let memory = || ConnectionMemory::new(account.clone());
        let (reads, does_not) = (memory(), memory());
        // Nobody waits because of this one.
        let small = ConnectionMemory::new(user("bob"));
        let little = pool.try_take(EVENTS, 10, &small).expect("room");
        little.sent();
        let read = pool.try_take(EVENTS, 400, &reads).expect("half of it");
        let unread = pool.try_take(EVENTS, 400, &does_not).expect("the rest");
        assert!(pool.try_take(EVENTS, 1, &reads).is_none());
        read.sent();
        unread.sent();
        drop(read);
        // The first check only starts the measurement.
        let begun = Instant::now() + PAUSE_MAX;
        pool.close_late(&account, begun + READERS_POLL_INTERVAL);
        assert!(!does_not.is_closed());
        pool.close_late(&account, begun + 2 * READERS_POLL_INTERVAL);
        pool.close_late(&account, begun + 4 * READERS_POLL_INTERVAL);
        pool.close_late(&account, begun + 2 * READERS_POLL_INTERVAL + PAUSE_MAX);
        assert!(does_not.is_closed() && !reads.is_closed());
        assert!(!small.is_closed());
        drop((unread, little));
        assert!(pool.sent.lock().due.is_empty());
        // A request for more than the total reserves all of it.
        let all = pool.take(EVENTS, u64::MAX, &memory()).await;
        assert!(all.is_for(u64::MAX) && pool.try_take(EVENTS, 1, &reads).is_none());
    }
}
