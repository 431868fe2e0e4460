//! Searches a workload that makes the Raft log larger than documented, using random mixtures of the
//! requests available to a user with read access to one key.
//!
//! `HOLDFAST_FAULT_SECONDS` sets the duration in seconds (240). `HOLDFAST_SEED` repeats a run.

use super::{
    log_bytes,
    log_growth::{CHECKPOINT_TIMEOUT, LOG_BYTES_MAX},
};
use bytes::Bytes;
use holdfast_harness::{
    AuthServer, Kind, Raw, eventually,
    fault_disk::FaultDisk,
    password_of,
    wire::{CompareOperand, IntoOp, cmp, del, get, put, txn},
};
use holdfast_proto::etcdserverpb as pb;
use pb::compare::CompareResult::{Equal, Greater, Less};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use std::time::{Duration, Instant};

/// Writes are delayed once the log has grown by 512 MiB since its last compaction. Requests in
/// flight are added to that.
const LOG_BYTES_PEAK: u64 = 768 << 20;
const CLIENTS: usize = 8;
/// Duration of one mixture: longer than the minimum interval between two checkpoints.
const MIXTURE_DURATION: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Less than the maximum request size (1.5 MiB).
const BYTES_MAX: usize = 1_400_000;
/// Maximum number of leases per client.
const LEASES_MAX: usize = 200;

/// Number of request types. A third are transactions, because they have the most variants.
const KINDS: usize = 13;

/// The frequency of each request type, and the request sizes.
#[derive(Clone, Debug)]
struct Mixture {
    weights: [u32; KINDS],
    bytes: usize,
    /// The depth of nested transactions.
    nesting: usize,
}

impl Mixture {
    /// Chooses random weights, mostly for one or two types, because balanced workloads are rarely
    /// the worst ones.
    fn choose(random: &mut StdRng) -> Self {
        let mut weights = [0; KINDS];
        for _ in 0..random.random_range(1..4) {
            weights[random.random_range(0..KINDS)] = random.random_range(1..10);
        }
        let bytes = [0, 1_000, 100_000, BYTES_MAX, BYTES_MAX];
        Self {
            weights,
            bytes: bytes[random.random_range(0..bytes.len())],
            nesting: random.random_range(0..4),
        }
    }

    /// Chooses a request type with a probability in proportion to its weight.
    fn kind(&self, random: &mut StdRng) -> usize {
        let mut at = random.random_range(0..self.weights.iter().sum());
        self.weights
            .iter()
            .position(|weight| {
                let found = at < *weight;
                at = at.saturating_sub(*weight);
                found
            })
            .unwrap()
    }

    fn value(&self) -> Bytes {
        vec![b'v'; self.bytes].into()
    }

    /// A read-only transaction with nested transactions.
    fn txn(&self, depth: usize, random: &mut StdRng) -> pb::TxnRequest {
        let value = if depth == 0 {
            self.value()
        } else {
            Bytes::new()
        };
        let result = [Equal, Greater, Less][random.random_range(0..3)];
        let compare = cmp("a", result, CompareOperand::Value(value));
        let mut arm = || -> Vec<pb::RequestOp> {
            (0..random.random_range(0..4))
                .map(|_| {
                    if depth < self.nesting {
                        self.txn(depth + 1, random).op()
                    } else {
                        get("a").op()
                    }
                })
                .collect()
        };
        txn(vec![compare], arm(), arm())
    }
}

/// Sends random requests until the deadline. Returns the number of successful responses.
async fn send_requests(raw: Raw, mixture: Mixture, seed: u64, until: Instant) -> usize {
    let mut random = StdRng::seed_from_u64(seed);
    let mut leases: Vec<i64> = Vec::new();
    let mut completed = 0;
    while Instant::now() < until {
        let large = String::from_utf8(mixture.value().to_vec()).unwrap();
        let done = match mixture.kind(&mut random) {
            0..4 => raw.txn(mixture.txn(0, &mut random)).await.is_ok(),
            4 => {
                let request = pb::RangeRequest {
                    serializable: random.random(),
                    ..get("a")
                };
                raw.range(request).await.is_ok()
            }
            5 => raw.put(put("a", &large)).await.is_ok(),
            6 => raw.delete(del(&large)).await.is_ok(),
            7 if leases.len() < LEASES_MAX => {
                let ttl = random.random_range(1..1_000_000);
                let granted = raw.grant(pb::LeaseGrantRequest { ttl, id: 0 }).await;
                leases.extend(granted.iter().map(|granted| granted.id));
                granted.is_ok()
            }
            7 | 8 => match leases.pop() {
                Some(id) => raw.revoke(id).await.is_ok(),
                None => raw.revoke(1).await.is_ok(),
            },
            9 => raw
                .keep_alive(leases.last().copied().unwrap_or(1))
                .await
                .is_ok(),
            10 => raw.compact(random.random_range(0..3)).await.is_ok(),
            11 => {
                let request = pb::AuthUserChangePasswordRequest {
                    name: "reader".to_owned(),
                    password: large,
                    hashed_password: String::new(),
                };
                let mut auth = raw.auth.clone();
                auth.user_change_password(request).await.is_ok()
            }
            _ => {
                let request = pb::AuthenticateRequest {
                    name: "reader".to_owned(),
                    password: password_of("reader"),
                };
                let mut auth = raw.auth.clone();
                auth.authenticate(request).await.is_ok()
            }
        };
        completed += usize::from(done);
    }
    completed
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long suite attacks"]
async fn no_mixture_of_requests_makes_the_log_longer_than_documented() {
    let disk = FaultDisk::new();
    let number = |name| std::env::var(name).ok()?.parse::<u64>().ok();
    let seconds = number("HOLDFAST_FAULT_SECONDS").unwrap_or(240);
    let seed = number("HOLDFAST_SEED").unwrap_or_else(|| rand::rng().random());
    eprintln!("HOLDFAST_SEED={seed}");
    let mut random = StdRng::seed_from_u64(seed);
    let auth_server = AuthServer::start_with(disk.options()).await;
    auth_server.root.put(put("a", "v")).await.unwrap();
    let reader = auth_server.user("reader", &[(Kind::Read, "a", "")]).await;
    let end = Instant::now() + Duration::from_secs(seconds);
    let mut peak = 0;
    while Instant::now() < end {
        let mixture = Mixture::choose(&mut random);
        let until = Instant::now() + MIXTURE_DURATION;
        let clients: Vec<_> = (0..CLIENTS)
            .map(|_| {
                let seed = random.random();
                tokio::spawn(send_requests(reader.clone(), mixture.clone(), seed, until))
            })
            .collect();
        let mut max_bytes = 0;
        while Instant::now() < until {
            max_bytes = log_bytes(&disk).max(max_bytes);
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let mut completed = 0;
        for client in clients {
            completed += client.await.unwrap();
        }
        eprintln!(
            "{mixture:?}: {completed} answers, the log took {} MiB",
            max_bytes >> 20
        );
        assert!(max_bytes <= LOG_BYTES_PEAK);
        peak = max_bytes.max(peak);
    }
    eprintln!("the log took {} MiB at most", peak >> 20);
    eventually(CHECKPOINT_TIMEOUT, "the log is cut", async || {
        (log_bytes(&disk) <= LOG_BYTES_MAX).then_some(())
    })
    .await;
}
