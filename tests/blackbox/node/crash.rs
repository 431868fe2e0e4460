//! Kills the server under load at a random time and restarts it. No acknowledged write may be lost,
//! and no transaction may be applied partially.
//!
//! `HOLDFAST_CRASH_ROUNDS` sets the number of rounds (8; 200 with `HOLDFAST_FULL=1`).
//! `HOLDFAST_SEED` repeats a run.

use holdfast_harness::{Server, checker::Load, full_size};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use std::{env, time::Duration};

const REQUESTS_PER_SECOND: u32 = 2_000;

fn number(name: &str) -> Option<u64> {
    env::var(name).ok()?.parse().ok()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_writes_survive_sigkill() {
    let rounds = number("HOLDFAST_CRASH_ROUNDS").unwrap_or(if full_size() { 200 } else { 8 });
    let seed = number("HOLDFAST_SEED").unwrap_or_else(|| rand::rng().random());
    eprintln!("HOLDFAST_SEED={seed}");
    let mut random = StdRng::seed_from_u64(seed);
    let mut server = Server::start();
    let mut clients = vec![server.raw().await];
    clients.extend(server.reconnecting_admin());
    let mut tenants = Vec::new();
    for raw in clients {
        let load = Load::start(std::slice::from_ref(&raw), REQUESTS_PER_SECOND).await;
        tenants.push((raw, load, -1));
    }
    for round in 0..rounds {
        for (raw, load, compacted) in &mut tenants {
            load.wait_for_writes(1).await;
            let revision = load.watcher.revision() - random.random_range(1..20);
            if round % 4 == 3 && revision > 0 && raw.compact(revision).await.is_ok() {
                *compacted = revision;
            }
        }
        let moment = Duration::from_micros(random.random_range(1_000..400_000));
        eprintln!("round {round}: the kill comes after {moment:?}");
        tokio::time::sleep(moment).await;
        server.kill();
        server.restart();
        for (raw, load, compacted) in &tenants {
            let hash = load.check_with_hash(raw).await;
            assert!(
                hash.compact_revision >= *compacted,
                "an acknowledged compaction is lost"
            );
        }
    }
}
