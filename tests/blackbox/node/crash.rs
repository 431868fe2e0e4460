//! Kills the server under load at a random time and restarts it. No acknowledged write may be lost,
//! and no transaction may be applied partially.
//!
//! `HOLDFAST_CRASH_ROUNDS` sets the number of rounds (8; 200 with `HOLDFAST_FULL=1`).
//! `HOLDFAST_SEED` repeats a run.

use holdfast_harness::{
    Server,
    crash_load::{CrashModel, tenants_of},
    full_size,
};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use std::{env, time::Duration};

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
    let mut model = CrashModel::default();
    for round in 0..rounds {
        let tenants = tenants_of(&server).await;
        let load = model.start_load(&tenants);
        if round % 4 == 3 {
            // Compact under load, but only revisions that have been checked.
            let behind = random.random_range(0..20);
            model.compact(&tenants, behind).await;
        }
        let moment = Duration::from_micros(random.random_range(1_000..400_000));
        tokio::time::sleep(moment).await;
        server.kill();
        let observations = load.end().await;
        server.restart();
        model.check(&tenants_of(&server).await, &observations).await;
        eprintln!(
            "round {round}: killed after {moment:?}, {:?} writes acknowledged",
            observations.writes(),
        );
    }
}
