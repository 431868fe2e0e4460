//! Random requests to one tenant, whose responses are checked.

use super::{Checker, Operation, Outcome, Request, Watcher, send_request};
use crate::{
    PATIENCE, Raw, eventually,
    history::{History, mod_revision},
    wire::{
        CompareOperand, IntoOp, always, cmp, del, del_range, everything, get, put, put_leased,
        revision, txn,
    },
};
use holdfast_proto::{etcdserverpb as pb, mvccpb::Event};
use pb::compare::CompareResult;
use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant, SystemTime},
};
use tokio::{
    task::JoinSet,
    time::{MissedTickBehavior, interval, sleep, timeout},
};

const CLIENTS: u32 = 20;
const KEYS: u32 = 300;
/// No revision is checked completely while an earlier call is in flight.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause after a call without a response. The checker has to keep each such write.
const BACK_OFF: Duration = Duration::from_millis(100);
const RENEWAL_INTERVAL: Duration = Duration::from_millis(100);
/// The TTL of the leases that have keys. They are not renewed.
const LEASE_SECONDS: i64 = 900;
const CHECK_TIMEOUT: Duration = Duration::from_secs(60);

/// An acknowledged write.
#[derive(Clone, Copy)]
pub struct Write {
    /// The position of its server in the list that the load was started with.
    pub server: usize,
    /// The revision of the response.
    pub revision: i64,
    /// When the request was sent.
    pub sent: SystemTime,
    /// When the response arrived.
    pub acknowledged: SystemTime,
}

/// Clients and a watcher, which outlast restarts of their servers, and stop on drop. The checks
/// pass only if nothing else changes the tenant's keys. A test may compact the revisions that the
/// watcher has reached.
pub struct Load {
    /// Supplies the checker's history.
    pub watcher: Watcher,
    servers: Vec<Raw>,
    shared: Arc<Shared>,
    clients: JoinSet<()>,
}

struct Shared {
    checker: Mutex<Checker>,
    writes: Mutex<Vec<Write>>,
    is_stopped: AtomicBool,
}

impl Load {
    /// Starts clients on all `servers`, at least one of which must serve the tenant. Together, they
    /// send at most `per_second` requests a second.
    pub async fn start(servers: &[Raw], per_second: u32) -> Load {
        let all = eventually(PATIENCE, "a server lists all keys", async || {
            for raw in servers {
                if let Ok(all) = raw.range(everything()).await {
                    return Some(all);
                }
            }
            None
        })
        .await;
        let first = revision(&all.header);
        let shared = Arc::new(Shared {
            checker: Mutex::new(Checker::new(first, all.kvs, Instant::now())),
            writes: Mutex::default(),
            is_stopped: AtomicBool::new(false),
        });
        let mut clients = JoinSet::new();
        let period = Duration::from_secs(1) * CLIENTS / per_second;
        for (server, raw) in servers.iter().enumerate().cycle().take(CLIENTS as usize) {
            clients.spawn(shared.clone().run_client(server, raw.clone(), period));
        }
        let watched = shared.clone();
        let extend = move |events: &[Event]| {
            let through = events.last().map_or(0, mod_revision);
            watched
                .checker
                .lock()
                .unwrap()
                .extend(events, through, Instant::now());
        };
        Load {
            watcher: Watcher::start_with(servers, first + 1, Arc::new(extend)),
            servers: servers.to_vec(),
            shared,
            clients,
        }
    }

    /// Grants a lease on `raw`, and keeps renewing it on all servers. It must not end earlier than
    /// a renewal has promised.
    pub async fn keep_lease(&mut self, raw: &Raw, ttl: i64) {
        let id = eventually(PATIENCE, "a lease", || self.shared.grant(raw, ttl)).await;
        for raw in self.servers.clone() {
            let shared = self.shared.clone();
            self.clients.spawn(async move {
                while !shared.is_stopped.load(Ordering::Relaxed) {
                    shared.call(&raw, Request::Renew(id)).await;
                    sleep(RENEWAL_INTERVAL).await;
                }
            });
        }
    }

    /// Waits until `count` writes are acknowledged that were sent after this call.
    pub async fn wait_for_writes(&self, count: usize) {
        let (now, before) = (SystemTime::now(), self.shared.writes.lock().unwrap().len());
        eventually(CHECK_TIMEOUT, "writes are acknowledged", async || {
            let writes = self.shared.writes.lock().unwrap();
            let new = writes[before..].iter().filter(|write| write.sent > now);
            (new.count() >= count).then_some(())
        })
        .await;
    }

    /// Ends the clients, but not the watcher. Returns the writes in the order of their responses.
    pub async fn stop(&mut self) -> Vec<Write> {
        self.shared.is_stopped.store(true, Ordering::Relaxed);
        while let Some(ended) = self.clients.join_next().await {
            ended.unwrap();
        }
        self.shared.writes.lock().unwrap().clone()
    }

    /// Reads all keys from `raw`, and waits until that read and all earlier calls are checked.
    /// Returns the revision of the read. The clients may be running.
    ///
    /// # Panics
    /// If any check has failed since the start.
    pub async fn check(&self, raw: &Raw) -> i64 {
        let last = eventually(CHECK_TIMEOUT, "all keys", async || {
            match self.shared.call(raw, Request::Range(everything())).await {
                Outcome::Range(all) => Some(revision(&all.header)),
                _ => None,
            }
        })
        .await;
        eventually(CHECK_TIMEOUT, "the watcher has all events", async || {
            let mut checker = self.shared.checker.lock().unwrap();
            if let Some((check, error)) = checker.violations.first() {
                let count = checker.violations.len();
                panic!("the first of {count} violations is of the check {check}: {error:#}");
            }
            (checker.explained >= last).then(|| checker.prune(Instant::now()))
        })
        .await;
        last
    }

    /// Like [`Self::check`], and also compares HashKV with the hash of the watcher's events. The
    /// load must have started at revision 1. Returns the response to HashKV.
    pub async fn check_with_hash(&self, raw: &Raw) -> pb::HashKvResponse {
        let last = self.check(raw).await;
        let mut history = History::default();
        history.extend(self.watcher.through(last).await);
        let found = raw.hash_kv(last).await.unwrap();
        let expected = history.hash_kv(last, found.compact_revision);
        assert_eq!(found.hash, expected, "HashKV at revision {last}");
        found
    }
}

impl Shared {
    async fn run_client(self: Arc<Self>, server: usize, raw: Raw, period: Duration) {
        let mut ticks = interval(period);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let mut lease = None;
        while !self.is_stopped.load(Ordering::Relaxed) {
            ticks.tick().await;
            let Some(id) = lease else {
                lease = self.grant(&raw, LEASE_SECONDS).await;
                continue;
            };
            let (request, sent) = (random_request(id), SystemTime::now());
            if matches!(request, Request::Revoke(_)) {
                lease = None;
            }
            if let Outcome::Txn(response) = self.call(&raw, request).await {
                self.writes.lock().unwrap().push(Write {
                    server,
                    revision: revision(&response.header),
                    sent,
                    acknowledged: SystemTime::now(),
                });
            }
        }
    }

    /// Returns the id of a new lease.
    async fn grant(&self, raw: &Raw, ttl: i64) -> Option<i64> {
        let id = rand::random_range(1..i64::MAX);
        let outcome = self
            .call(raw, Request::Grant(pb::LeaseGrantRequest { id, ttl }))
            .await;
        matches!(outcome, Outcome::Lease(_)).then_some(id)
    }

    /// Sends a request once, and reports it to the checker.
    async fn call(&self, raw: &Raw, request: Request) -> Outcome {
        let start = self.checker.lock().unwrap().begin_call(Instant::now());
        let sent = timeout(CALL_TIMEOUT, Box::pin(send_request(raw, request.clone())));
        let outcome = match sent.await {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(status)) => Outcome::of_error(&status),
            Err(_) => Outcome::Unknown,
        };
        let call = Operation {
            called: start.time,
            returned: Instant::now(),
            request,
            outcome: outcome.clone(),
        };
        self.checker.lock().unwrap().end_call(start, call);
        if matches!(outcome, Outcome::Unknown) {
            sleep(BACK_OFF).await;
        }
        outcome
    }
}

/// Every write is a transaction. `lease` is the client's present lease.
fn random_request(lease: i64) -> Request {
    let number = rand::random_range(0..KEYS);
    let key_at = |offset: u32| format!("k{:03}", number + offset);
    let (key, value) = (key_at(0), format!("{:x}", rand::random::<u64>()));
    let operations = match rand::random_range(0..100) {
        0 => return Request::Revoke(lease),
        1..10 => return Request::Range(get(&key)),
        // This key changes most often, so a stale read of it shows.
        10..15 => return Request::Range(get("z")),
        15..20 => {
            let is_young = cmp(&key, CompareResult::Less, CompareOperand::Version(3));
            let (update, delete) = (put(&key, &value).op(), del(&key).op());
            return Request::Txn(txn(vec![is_young], vec![update], vec![delete]));
        }
        20 => vec![del_range(&key, &key_at(9)).op()],
        21..28 => vec![del(&key).op()],
        28..32 => vec![put_leased(&key, &value, lease).op()],
        // This value spans several pages of a file.
        32 => vec![put(&key, &value.repeat(1_000)).op()],
        33..50 => vec![
            put(&key, &value).op(),
            del(&key_at(1)).op(),
            put("z", &value).op(),
        ],
        _ => vec![put(&key, &value).op()],
    };
    Request::Txn(always(operations))
}
