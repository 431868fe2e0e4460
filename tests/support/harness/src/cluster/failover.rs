//! Measures the write downtime of a cluster after its leader stops.

use super::{Cluster, State};
use crate::{Raw, wire};
use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

/// Timeout of a write, after which the client tries the next member.
const WRITE_TIMEOUT: Duration = Duration::from_millis(500);

/// How the leader is stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    /// SIGKILL.
    Kill,
    /// SIGTERM.
    Terminate,
}

/// Measurements around the stop of a leader.
#[derive(Clone, Copy, Debug)]
pub struct Gap {
    /// Longest time without an acknowledged write of any client.
    pub longest: Duration,
    /// Time from the signal to the first acknowledgement after the longest gap.
    pub recovered: Duration,
    /// Number of acknowledged writes, before and after the stop.
    pub acknowledged: usize,
}

/// Runs `clients` writers, stops the leader after `before`, and continues for `after`. Returns the
/// longest gap between acknowledgements that ended after the signal. Before it returns, restarts
/// the member and waits until the cluster is healthy. Each client writes to one member until a
/// write fails or takes 0.5 s, and then tries the next one.
pub async fn failover_gap(
    cluster: &mut Cluster,
    stop: Stop,
    clients: usize,
    before: Duration,
    after: Duration,
) -> Gap {
    let leader = cluster.leader().await;
    let members = cluster.running();
    let done = Arc::new(AtomicBool::new(false));
    let acknowledged = Arc::new(Mutex::new(Vec::new()));
    let mut writers = Vec::new();
    for client in 0..clients {
        let stubs: Vec<_> = members.iter().map(|index| cluster.raw(*index)).collect();
        let writer = write(client, stubs, done.clone(), acknowledged.clone());
        writers.push(tokio::spawn(writer));
    }
    tokio::time::sleep(before).await;
    let at = Instant::now();
    if stop == Stop::Kill {
        cluster.kill(leader);
    } else {
        // This blocks the thread until the process exits. The writers run on other threads.
        tokio::task::block_in_place(|| cluster.terminate(leader));
    }
    tokio::time::sleep(after.saturating_sub(at.elapsed())).await;
    done.store(true, Ordering::Relaxed);
    for writer in writers {
        writer.await.expect("a writer");
    }
    assert_eq!(cluster.member(leader).state(), State::Down);
    tokio::task::block_in_place(|| cluster.restart(leader));
    cluster.wait_healthy().await;
    let mut times = acknowledged.lock().expect("no panic with it").clone();
    times.sort_unstable();
    gap(&times, at)
}

fn gap(times: &[Instant], at: Instant) -> Gap {
    assert!(
        times.last().is_some_and(|last| *last > at),
        "no write was acknowledged after the leader went"
    );
    let around = times.windows(2).filter(|pair| pair[1] > at);
    let longest = around.max_by_key(|pair| pair[1] - pair[0]);
    let longest = longest.expect("writes before and after");
    Gap {
        longest: longest[1] - longest[0],
        recovered: longest[1] - at,
        acknowledged: times.len(),
    }
}

async fn write(
    client: usize,
    clients: Vec<Raw>,
    done: Arc<AtomicBool>,
    acknowledged: Arc<Mutex<Vec<Instant>>>,
) {
    let mut at = client;
    let mut count = 0_u64;
    while !done.load(Ordering::Relaxed) {
        let put = wire::put(&format!("failover/{client}"), &count.to_string());
        let write = clients[at % clients.len()].put(put);
        match tokio::time::timeout(WRITE_TIMEOUT, write).await {
            Ok(Ok(_)) => {
                count += 1;
                acknowledged
                    .lock()
                    .expect("no panic with it")
                    .push(Instant::now());
            }
            refused_or_late => {
                at += 1;
                if matches!(refused_or_late, Ok(Err(_))) {
                    // A stopped member refuses connections at once. Without a delay, the retries
                    // would take CPU time from the other members.
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
            }
        }
    }
}
