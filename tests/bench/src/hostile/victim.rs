//! The well-behaved client B, which is measured while A attacks. B never retries: each failure is
//! an error.
//!
//! Besides its requests, B holds one lock that it renews and must never lose. B also abandons locks
//! (*ending locks*), which must expire on time.

use crate::{
    client::{
        grpc::{Connection, frame},
        operations::{KeepAlive, Watch, commit, grant_lease, store_keys},
        requests::*,
        thread::{ClientThread, StopSignal},
    },
    servers::Identity,
};
use anyhow::{Result, ensure};
use bytes::{Buf, Bytes};
use holdfast_proto::{
    etcdserverpb::{
        self as pb,
        compare::{CompareTarget, TargetUnion},
        request_op::Request,
    },
    mvccpb::{self, event::EventType},
};
use std::{
    cell::{Cell, RefCell},
    collections::{BTreeSet, HashMap},
    fmt::Display,
    ops::Range,
    rc::Rc,
    time::{Duration, Instant},
};
use tokio::{
    task::spawn_local,
    time::{interval, sleep},
};

/// 200 requests a second.
const REQUEST_INTERVAL: Duration = Duration::from_millis(5);

/// Requests between two locks that are left to end, and between two long lists.
const REQUESTS_PER_LOCK: usize = 100;
const REQUESTS_PER_LONG_LIST: usize = 200;

pub(super) const LOCK_TTL: Duration = Duration::from_secs(5);

/// How much earlier or later than its TTL an abandoned lock may expire.
pub(super) const LOCK_TOLERANCE: Duration = Duration::from_secs(1);

const STORED: &str = "/bob/stored/";
const STORED_KEYS: usize = 20;
const LONG_LIST: &str = "/bob/list/";
const WATCHED: &str = "/bob/watched/";
const WRITTEN: &str = "/bob/watched/key/";
const ENDING_LOCKS: &str = "/bob/watched/lock/";
const HELD_LOCK: &str = "/bob/watched/held";
const VALUE_BYTES: usize = 256;

/// Durations, each with the time at which it began.
#[derive(Default)]
pub(super) struct Samples(Vec<(Instant, Duration)>);

impl Samples {
    fn record_since(&mut self, started_at: Instant) {
        self.0.push((started_at, started_at.elapsed()));
    }

    /// A percentile of the samples that began in `period`; `None` if there are none.
    pub(super) fn percentile(&self, period: &Range<Instant>, percent: usize) -> Option<Duration> {
        let within = self
            .0
            .iter()
            .filter(|(started_at, _)| period.contains(started_at));
        let mut durations: Vec<_> = within.map(|(_, duration)| *duration).collect();
        durations.sort_unstable();
        let rank = (durations.len() * percent).div_ceil(100);
        durations.get(rank.checked_sub(1)?).copied()
    }
}

/// What B has noticed.
#[derive(Default)]
pub(super) struct Observations {
    pub(super) requests: Samples,
    /// From sending a write to receiving its event.
    pub(super) events: Samples,
    /// From the time at which a lock should end to the event of its deletion.
    pub(super) lock_lateness: Samples,
    pub(super) long_lists: Samples,
    /// The raft terms in the responses to reads. A second one means an election.
    pub(super) terms: BTreeSet<u64>,
    pub(super) errors: u64,
    pub(super) first_error: Option<String>,
}

struct Victim {
    identity: Identity,
    ending_lock_ttl: Duration,
    long_list_keys: usize,
    observations: RefCell<Observations>,
    in_flight: Cell<usize>,
    /// When each write was sent whose event has not arrived, by the number in its value.
    awaited_events: RefCell<HashMap<u64, Instant>>,
    /// When each lock should end, by key.
    ending_locks: RefCell<HashMap<Bytes, Instant>>,
}

/// Stores B's keys and starts B. Without `long_list_keys`, B reads no long list.
pub(super) fn start(
    identity: Identity,
    ending_lock_ttl: Duration,
    long_list_keys: usize,
) -> Result<ClientThread<Observations>> {
    store_keys(identity.dialer(), STORED, STORED_KEYS, 100)?;
    store_keys(identity.dialer(), LONG_LIST, long_list_keys, 100)?;
    let connect = async move || {
        let victim = Rc::new(Victim {
            identity,
            ending_lock_ttl,
            long_list_keys,
            observations: RefCell::default(),
            in_flight: Cell::new(0),
            awaited_events: RefCell::default(),
            ending_locks: RefCell::default(),
        });
        let connections = with_timeout(victim.connect()).await?;
        Ok((victim, connections))
    };
    ClientThread::spawn(connect, async |(victim, connections), stop| {
        victim.send_until(stop, &connections).await;
        victim.finish().await
    })
}

impl Victim {
    /// Connects to each member, creates the watch and takes the lock that must never be lost.
    async fn connect(self: &Rc<Self>) -> Result<Vec<Connection>> {
        let mut connections = Vec::new();
        for dialer in &self.identity.dialers {
            connections.push(Connection::open(dialer).await?);
        }
        let stream = Watch::create(&mut connections[0], &watch(list(WATCHED))).await?;
        let victim = self.clone();
        spawn_local(async move { victim.check("watch", victim.receive_events(stream).await) });
        // In a cluster this is a follower, which must forward the renewals.
        let mut last = connections[connections.len() - 1].clone();
        let lease = lock(&mut last, HELD_LOCK, LOCK_TTL).await?;
        let victim = self.clone();
        spawn_local(async move { victim.check("keep-alive", keep_alive(last, lease).await) });
        Ok(connections)
    }

    /// An open loop: no request waits for an earlier one.
    async fn send_until(self: &Rc<Self>, mut stop: StopSignal, connections: &[Connection]) {
        let mut ticks = interval(REQUEST_INTERVAL);
        for (number, connection) in connections.iter().cycle().enumerate() {
            tokio::select! {
                _ = &mut stop => return,
                _ = ticks.tick() => {}
            }
            let connection = connection.clone();
            self.spawn("request", async move |victim| {
                let started_at = Instant::now();
                let result = with_timeout(victim.request(connection, number)).await;
                victim
                    .observations
                    .borrow_mut()
                    .requests
                    .record_since(started_at);
                result
            });
            if number.is_multiple_of(REQUESTS_PER_LOCK) {
                self.spawn("new connection, watch and lock", async move |victim| {
                    with_timeout(victim.abandon_lock(number)).await
                });
            }
            if self.long_list_keys > 0 && number % REQUESTS_PER_LONG_LIST == REQUESTS_PER_LOCK / 2 {
                self.spawn("long list", async |victim| {
                    with_timeout(victim.long_list()).await
                });
            }
        }
    }

    fn spawn(
        self: &Rc<Self>,
        what: &'static str,
        task: impl AsyncFnOnce(&Self) -> Result<()> + 'static,
    ) {
        let victim = self.clone();
        victim.in_flight.update(|count| count + 1);
        spawn_local(async move {
            victim.check(what, task(&victim).await);
            victim.in_flight.update(|count| count - 1);
        });
    }

    fn check(&self, what: &str, result: Result<()>) {
        if let Err(error) = result {
            self.count_error(format_args!("{what}: {error:#}"));
        }
    }

    fn count_error(&self, error: impl Display) {
        let mut observations = self.observations.borrow_mut();
        observations.errors += 1;
        observations
            .first_error
            .get_or_insert_with(|| error.to_string());
    }

    /// Of ten requests, four are gets, four are puts, one is a list and one a transaction.
    async fn request(&self, mut connection: Connection, number: usize) -> Result<()> {
        if number.is_multiple_of(2) {
            let (request, keys) = match number % 10 {
                0 => (list(STORED), STORED_KEYS),
                _ => (get(&numbered(STORED, number % STORED_KEYS)), 1),
            };
            let response: pb::RangeResponse = connection.unary(RANGE, &request).await?;
            let term = response.header.map(|header| header.raft_term);
            self.observations.borrow_mut().terms.extend(term);
            ensure!(response.kvs.len() == keys, "keys are missing");
            return Ok(());
        }
        // The value starts with the request's number, by which `observe` recognizes the event.
        let id = number as u64;
        let mut value = id.to_be_bytes().to_vec();
        value.resize(VALUE_BYTES, 0);
        let write = put(&numbered(WRITTEN, number % 200), &value.into());
        let (path, request) = match number % 10 {
            5 => {
                let read = Request::RequestRange(get(HELD_LOCK));
                (TXN, frame(&txn([read, Request::RequestPut(write)])))
            }
            _ => (PUT, frame(&write)),
        };
        self.awaited_events.borrow_mut().insert(id, Instant::now());
        let result = connection.execute(path, request).await;
        if result.is_err() {
            self.awaited_events.borrow_mut().remove(&id);
        }
        result
    }

    /// Acts like a client that starts, takes a lock and crashes. It needs a new connection, watch
    /// and lease, which A may have used up.
    async fn abandon_lock(&self, number: usize) -> Result<()> {
        let key = numbered(ENDING_LOCKS, number);
        let mut connection = self.identity.connect().await?;
        let _watch = Watch::create(&mut connection, &watch(get(&key))).await?;
        let end = Instant::now() + self.ending_lock_ttl;
        // The event of the deletion could arrive before a delayed response.
        self.ending_locks
            .borrow_mut()
            .insert(key.clone().into(), end);
        let result = lock(&mut connection, &key, self.ending_lock_ttl).await;
        if result.is_err() {
            self.ending_locks.borrow_mut().remove(key.as_bytes());
        }
        result.map(drop)
    }

    async fn long_list(&self) -> Result<()> {
        let mut connection = self.identity.connect().await?;
        let started_at = Instant::now();
        connection.execute(RANGE, frame(&list(LONG_LIST))).await?;
        self.observations
            .borrow_mut()
            .long_lists
            .record_since(started_at);
        Ok(())
    }

    async fn receive_events(&self, mut stream: Watch) -> Result<()> {
        loop {
            for event in stream.receive().await?.events {
                self.observe(event);
            }
        }
    }

    fn observe(&self, event: mvccpb::Event) {
        let is_deletion = event.r#type() == EventType::Delete;
        let mut row = event.kv.unwrap_or_default();
        if !is_deletion {
            if let Ok(id) = row.value.try_get_u64()
                && let Some(sent) = self.awaited_events.borrow_mut().remove(&id)
            {
                self.observations.borrow_mut().events.record_since(sent);
            }
        } else if row.key == HELD_LOCK {
            self.count_error("the lock was lost although it was kept alive");
        } else if let Some(end) = self.ending_locks.borrow_mut().remove(&row.key) {
            self.observations
                .borrow_mut()
                .lock_lateness
                .record_since(end);
            if end > Instant::now() + LOCK_TOLERANCE {
                self.count_error("a lock ended too early");
            }
        }
    }

    /// Waits for outstanding responses and events, and for the locks that should have ended.
    async fn finish(&self) -> Observations {
        let stopped = Instant::now();
        let is_waiting = || {
            self.ending_locks
                .borrow_mut()
                .retain(|_, end| *end < stopped);
            !self.ending_locks.borrow().is_empty() || !self.awaited_events.borrow().is_empty()
        };
        while self.in_flight.get() > 0 || (is_waiting() && stopped.elapsed() < REQUEST_TIMEOUT) {
            sleep(REQUEST_INTERVAL).await;
        }
        for sent in self.awaited_events.take().into_values() {
            self.observations.borrow_mut().events.record_since(sent);
            self.count_error("an event did not arrive");
        }
        for end in self.ending_locks.take().into_values() {
            self.observations
                .borrow_mut()
                .lock_lateness
                .record_since(end);
            self.count_error("a lock did not end");
        }
        self.observations.take()
    }
}

/// Creates a key with a new lease unless it exists, as etcd's lock recipe does. Returns the lease.
async fn lock(connection: &mut Connection, key: &str, ttl: Duration) -> Result<i64> {
    let lease = grant_lease(connection, ttl.as_secs() as i64).await?;
    let write = pb::PutRequest {
        lease,
        ..put(key, &Bytes::new())
    };
    let is_free = pb::Compare {
        target: CompareTarget::Create.into(),
        key: write.key.clone(),
        target_union: Some(TargetUnion::CreateRevision(0)),
        ..Default::default()
    };
    let request = pb::TxnRequest {
        compare: vec![is_free],
        ..txn([Request::RequestPut(write)])
    };
    commit(connection, &request).await?;
    Ok(lease)
}

/// Renews a lease after each third of its TTL, as etcd's client does.
async fn keep_alive(mut connection: Connection, id: i64) -> Result<()> {
    let mut stream = with_timeout(KeepAlive::open(&mut connection, id)).await?;
    loop {
        sleep(LOCK_TTL / 3).await;
        with_timeout(stream.renew()).await?;
    }
}
