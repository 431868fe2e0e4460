//! Searches the single request that delays other tenants the most, among the table of attacks and
//! random requests. Requests that are cheap alone are also sent many times at once.
//!
//! `HOLDFAST_SEARCH_SECONDS` sets how long random requests are tried (60; 600 with
//! `HOLDFAST_FULL=1`). From a minute on, all messages of empty fields are tried instead of a sixth.
//! `HOLDFAST_SEED` repeats the random choices.

mod candidates;

use bytes::Bytes;
use candidates::{Generator, empty_fields, old_revision_reads, writes_with_old_reads};
use holdfast_harness::{
    AuthServer, Call, Kind, MIB, Permission, ROOT_PASSWORD, Raw, RawWatch, ServerOptions,
    assert_peak_rss_below,
    attacks::{ATTACKS, nested},
    eventually, full_size, holdfast_only, password_of, put_delay, watch_range,
    wire::{IntoOp, always, del_range, get, put_leased, range},
};
use holdfast_proto::{Rpc, etcdserverpb as pb};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use std::env;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// The default of `--memory-budget-bytes`.
const BUDGET_BYTES: u64 = 1_024 * MIB;
/// Memory that a server may use in addition to the budget: its store, cache and buffers.
const OVERHEAD_BYTES: u64 = 400 * MIB;

/// Number of keys in the store.
const KEYS: usize = 100_000;
/// Number of keys of the lease whose keys are listed.
const LEASE_KEYS: usize = 25_000;
/// Random requests name thousands of keys, so they are not made for longer names.
const LONG_NAME_BYTES: usize = 1_024;
/// The users who send requests, with their range and the keys in it.
const SEARCHERS: [(&str, (&str, &str), Keys); 5] = [
    ("small", ("k/050", "k/051"), Keys::short(50_000, 1_000)),
    (
        "long-values",
        ("k/2", "k/3"),
        Keys {
            first: 200_000,
            count: 60,
            name: 0,
            value: 1_000_000,
        },
    ),
    (
        "long-names",
        ("k/3", "k/4"),
        Keys {
            first: 300_000,
            count: 25_000,
            name: LONG_NAME_BYTES,
            value: 1,
        },
    ),
    (
        "longest-names",
        ("k/4", "k/5"),
        Keys {
            first: 400_000,
            count: 30,
            name: 1_000_000,
            value: 1,
        },
    ),
    ("root", ("k/", "k/1"), Keys::short(0, KEYS)),
];
/// Maximum delay of another client's put during one request, in CPU time of a debug build.
const PUT_DELAY_MAX: Duration = Duration::from_millis(100);

/// Number of keys that were deleted, so that only a read of an old revision finds them.
const OLD_KEYS: usize = 200_000;
/// Number of leases.
const LEASES: i64 = 50_000;
/// Number of identical requests that are sent at once.
const CONCURRENT_CALLS: usize = 50;

/// Timeout for a stream without a response.
const STREAM_TIMEOUT: Duration = Duration::from_millis(300);

/// Timeout for a command to be applied, which can exceed the timeout of its request.
const APPLY_TIMEOUT: Duration = Duration::from_secs(120);

fn number(name: &str) -> Option<u64> {
    env::var(name).ok()?.parse().ok()
}

/// The keys of a user, with the sizes of names and values.
#[derive(Clone, Copy)]
struct Keys {
    first: usize,
    count: usize,
    /// The number of bytes that follow the number in each key.
    name: usize,
    /// The length of each value.
    value: usize,
}

impl Keys {
    const fn short(first: usize, count: usize) -> Keys {
        Keys {
            first,
            count,
            name: 0,
            value: 1,
        }
    }

    fn key(&self, index: usize) -> String {
        format!("k/{:06}{}", self.first + index, "n".repeat(self.name))
    }

    async fn fill(&self, raw: &Raw, lease: i64) {
        let value = "v".repeat(self.value);
        let together = (1_000_000 / (self.name + self.value)).clamp(1, 100);
        let numbers: Vec<usize> = (0..self.count).collect();
        for part in numbers.chunks(together) {
            let puts = part
                .iter()
                .map(|at| put_leased(&self.key(*at), &value, lease).op());
            raw.txn(always(puts.collect())).await.unwrap();
        }
    }
}

/// Another client, which writes during each request.
struct Bystander {
    raw: Raw,
    server_pid: u32,
}

impl Bystander {
    fn new(auth_server: &AuthServer, raw: Raw) -> Bystander {
        Bystander {
            raw,
            server_pid: auth_server.server.pid(),
        }
    }

    /// The longest delay of a put during a request.
    async fn beside(&self, call: impl Future<Output = ()>) -> Duration {
        put_delay(self.server_pid, &self.raw, call).await.1
    }
}

/// A tested request.
#[derive(Clone, Debug)]
enum Request {
    /// A read or write of keys.
    Keys(Call),
    /// Any method with an arbitrary message.
    Any {
        path: String,
        message: Bytes,
    },
    /// The same request, many times at once.
    Repeated(Call),
    /// Lists all leases, many times at once.
    Leases,
    /// Requests the keys of a lease, many times at once.
    LeaseKeys(i64),
    /// Revokes a lease with all keys of the user.
    Revoke,
    /// Watches the history of the user's keys, and new events meanwhile.
    History,
    Compact,
}

/// Starts the same calls on one connection, and waits for all of them.
async fn at_once<F>(raw: &Raw, calls: usize, call: impl Fn(Raw) -> F)
where
    F: Future<Output = ()> + Send + 'static,
{
    let calls: JoinSet<()> = (0..calls).map(|_| call(raw.clone())).collect();
    calls.join_all().await;
}

/// A user who sends requests.
struct Searcher {
    raw: Raw,
    /// The range that the user can access.
    range: (&'static str, &'static str),
    keys: Keys,
}

impl Searcher {
    /// Restores keys that earlier requests may have deleted.
    async fn refill(&self, lease: i64) {
        let mut all = range(self.range.0, self.range.1);
        all.count_only = true;
        let found = self.raw.range(all).await.unwrap().count;
        if lease != 0 || found < i64::try_from(self.keys.count).unwrap() {
            self.keys.fill(&self.raw, lease).await;
        }
    }

    /// How long the request delays another client's put.
    async fn cost(&self, bystander: &Bystander, request: &Request) -> Duration {
        let raw = &self.raw;
        match request {
            Request::Keys(call) => {
                self.refill(0).await;
                let applied = async {
                    // The request may fail. After a timeout, the read waits for its command.
                    drop(call.by(raw).await);
                    let read = async || raw.range(get(self.range.0)).await.ok();
                    eventually(APPLY_TIMEOUT, "the command is applied", read).await;
                };
                bystander.beside(Box::pin(applied)).await
            }
            Request::Any { path, message } => {
                // A stream may not respond to this message.
                let call = raw.call_by_path(path, message.clone());
                let call = async { drop(tokio::time::timeout(STREAM_TIMEOUT, call).await) };
                bystander.beside(call).await
            }
            Request::Repeated(call) => {
                let send = |raw: Raw| {
                    let call = call.clone();
                    async move { drop(call.by(&raw).await) }
                };
                bystander.beside(at_once(raw, CONCURRENT_CALLS, send)).await
            }
            Request::Leases => {
                assert_eq!(raw.leases().await.unwrap().len() as i64, LEASES);
                // Decoding these responses would occupy both threads of the test. The bystander
                // could then not send, and that time would count as a delay by the server.
                let list = |raw: Raw| async move {
                    let list = raw.call_by_path(Rpc::LeaseLeases.row().path, Bytes::new());
                    assert!(list.await.unwrap().unwrap().len() as i64 > 4 * LEASES);
                };
                bystander.beside(at_once(raw, CONCURRENT_CALLS, list)).await
            }
            Request::LeaseKeys(id) => {
                let request = pb::LeaseTimeToLiveRequest {
                    id: *id,
                    keys: true,
                };
                let look = |raw: Raw| async move {
                    let response = raw.time_to_live(request).await;
                    assert_eq!(response.unwrap().keys.len(), LEASE_KEYS);
                };
                bystander.beside(at_once(raw, CONCURRENT_CALLS, look)).await
            }
            Request::Revoke => {
                let granted = raw.grant(pb::LeaseGrantRequest { ttl: 3_600, id: 0 });
                let lease = granted.await.unwrap().id;
                self.refill(lease).await;
                let revoked = async { assert!(raw.revoke(lease).await.is_ok()) };
                bystander.beside(revoked).await
            }
            Request::History => {
                self.refill(0).await;
                let request = pb::WatchCreateRequest {
                    start_revision: 1,
                    prev_kv: true,
                    ..watch_range(self.range.0, self.range.1)
                };
                let read = async {
                    let (mut watch, _) = RawWatch::on(raw, request).await;
                    let mut events = 0;
                    while events < self.keys.count {
                        events += watch.next().await.events.len();
                    }
                };
                bystander.beside(read).await
            }
            Request::Compact => {
                let revision = raw.revision().await;
                bystander
                    .beside(async { drop(raw.compact(revision).await) })
                    .await
            }
        }
    }
}

/// Formats a request for an error message.
fn brief(request: &Request) -> String {
    let mut text = format!("{request:?}");
    text.truncate(300);
    text
}

/// The measured delays and their requests.
#[derive(Default)]
struct Costs(Vec<(Duration, String)>);

impl Costs {
    async fn add(&mut self, searcher: &Searcher, bystander: &Bystander, request: &Request) {
        let cost = searcher.cost(bystander, request).await;
        self.0.push((cost, brief(request)));
    }

    /// Prints the ten worst requests of the user `whose`, and asserts that none exceeds the limit.
    fn check(mut self, whose: &str) {
        self.0.sort_by_key(|(cost, _)| std::cmp::Reverse(*cost));
        eprintln!("{} requests of {whose}, and the worst:", self.0.len());
        for (cost, request) in self.0.iter().take(10) {
            eprintln!("{cost:?} {request}");
        }
        assert!(self.0[0].0 < PUT_DELAY_MAX, "{:?}", self.0[0]);
    }
}

/// All limits of requests have their defaults.
fn server_options(setup: ServerOptions) -> ServerOptions {
    setup
        // A sync of the log can wait for the flush of the keys that the test has just written.
        .flag("--unsafe-no-fsync")
        // Deleted keys are written again repeatedly, which needs a large quota.
        .flag("--quota-backend-bytes=17179869184")
        // A search may take longer than the default of five minutes.
        .flag("--auth-token-ttl=86400")
}

/// Adds a user who has a connection of its own: the requests of one connection wait for each other.
async fn user_on_own_connection(
    auth_server: &AuthServer,
    name: &str,
    permissions: &[Permission<'_>],
) -> Raw {
    auth_server.add_user(name, permissions).await;
    let own = auth_server.server.raw().await;
    own.login(name, &password_of(name)).await.unwrap()
}

/// Writes keys that begin with `k/0`, and deletes them. Returns the last revision that has them.
async fn add_old_keys(root: &Raw) -> i64 {
    root.fill("k/", OLD_KEYS, "v").await;
    let revision = root.revision().await;
    root.delete(del_range("k/0", "k/1")).await.unwrap();
    revision
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: writes 225,000 keys and grants 50,000 leases"]
async fn reads_of_deleted_keys_and_of_leases_do_not_delay_other_clients() {
    holdfast_only!();
    // All connections share one thread, which none of the requests may block.
    // Only in profile `etcd` can a user list the leases of others.
    let options = server_options(ServerOptions::etcd()).flag("--workers=1");
    let auth_server = AuthServer::start_with(options).await;
    let root = &auth_server.root;
    let revision = add_old_keys(root).await;
    let ids = Arc::new(AtomicI64::new(1));
    let grant = |raw: Raw| {
        let ids = ids.clone();
        async move {
            while let id @ ..=LEASES = ids.fetch_add(1, Ordering::Relaxed) {
                let request = pb::LeaseGrantRequest { ttl: 3_600, id };
                raw.grant(request).await.unwrap();
            }
        }
    };
    at_once(root, 500, grant).await;
    Keys::short(400_000, LEASE_KEYS).fill(root, 1).await;

    let searcher = Searcher {
        raw: user_on_own_connection(&auth_server, "reader", &[(Kind::Readwrite, "k/", "k0")]).await,
        range: ("k/", "k0"),
        keys: Keys::short(0, 0),
    };
    // Reads must not even delay their own tenant.
    let bystander = Bystander::new(&auth_server, root.clone());
    let mut costs = Costs::default();
    let mut requests = old_revision_reads("k/0", "k/2", revision);
    requests.extend([Request::Leases, Request::LeaseKeys(1)]);
    for request in requests {
        costs.add(&searcher, &bystander, &request).await;
    }
    costs.check("reader");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: writes 215,000 keys"]
async fn writes_with_old_reads_or_large_leases_delay_no_other_tenant() {
    holdfast_only!();
    let options = server_options(ServerOptions::new()).flag("--workers=1");
    let auth_server = AuthServer::start_with(options).await;
    let root = &auth_server.root;
    let revision = add_old_keys(root).await;
    // No single permission covers the keys of the lease.
    root.grant(pb::LeaseGrantRequest { ttl: 3_600, id: 2 })
        .await
        .unwrap();
    let first = Keys::short(500_000, 10_000);
    first.fill(root, 2).await;
    Keys::short(600_000, 5_000).fill(root, 2).await;
    let ranges = [
        (Kind::Readwrite, "k/0", "k/51"),
        (Kind::Readwrite, "k/60", "k/62"),
    ];
    let searcher = Searcher {
        raw: user_on_own_connection(&auth_server, "writer", &ranges).await,
        range: ("k/50", "k/51"),
        keys: first,
    };
    let bystander = Bystander::new(&auth_server, auth_server.server.admin().await);
    let mut costs = Costs::default();
    for request in writes_with_old_reads("k/0", "k/2", revision) {
        costs.add(&searcher, &bystander, &request).await;
    }
    let again = nested(64, |outer| {
        let put = |inner| put_leased(&first.key(outer * 64 + inner), "w", 2).op();
        (0..64).map(put).collect()
    });
    costs
        .add(&searcher, &bystander, &Request::Keys(again))
        .await;
    costs.check("writer");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long suite attacks"]
async fn no_single_request_delays_other_tenants() {
    holdfast_only!();
    let seconds = number("HOLDFAST_SEARCH_SECONDS").unwrap_or(if full_size() { 600 } else { 60 });
    let seed = number("HOLDFAST_SEED").unwrap_or_else(|| rand::rng().random());
    eprintln!("HOLDFAST_SEED={seed}");

    let auth_server = AuthServer::start_with(server_options(ServerOptions::new())).await;
    Keys::short(0, KEYS).fill(&auth_server.root, 0).await;
    let mut searchers = Vec::new();
    for (name, range, keys) in SEARCHERS {
        let raw = if name == "root" {
            let own = auth_server.server.raw().await;
            own.login(name, ROOT_PASSWORD).await.unwrap()
        } else {
            user_on_own_connection(&auth_server, name, &[(Kind::Readwrite, range.0, range.1)]).await
        };
        searchers.push((name, Searcher { raw, range, keys }));
    }
    let bystander = Bystander::new(&auth_server, auth_server.server.admin().await);

    for (whose, searcher) in &searchers {
        let mut costs = Costs::default();
        let (from, to) = searcher.range;
        let known = ATTACKS
            .iter()
            .map(|attack| Request::Keys(attack.on(from, to)));
        for request in known.chain([Request::Revoke, Request::History]) {
            costs.add(searcher, &bystander, &request).await;
        }
        match *whose {
            "small" => {
                let per_method = if seconds < 60 { 1 } else { usize::MAX };
                for request in empty_fields(per_method, &mut StdRng::seed_from_u64(seed)) {
                    costs.add(searcher, &bystander, &request).await;
                }
            }
            "root" => costs.add(searcher, &bystander, &Request::Compact).await,
            _ => {}
        }
        let mut source = Generator {
            random: StdRng::seed_from_u64(seed),
            keys: searcher.keys,
            end: to,
        };
        let end = Instant::now() + Duration::from_secs(seconds) / (SEARCHERS.len() as u32 - 1);
        while searcher.keys.name <= LONG_NAME_BYTES && Instant::now() < end {
            costs.add(searcher, &bystander, &source.request()).await;
        }
        costs.check(whose);
        assert_peak_rss_below(auth_server.server.pid(), BUDGET_BYTES + OVERHEAD_BYTES);
    }
}
