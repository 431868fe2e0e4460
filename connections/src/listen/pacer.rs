//! Spaces the TLS handshakes of a worker while they exceed their limit of CPU time.
//!
//! A handshake's steps take up to a millisecond each and cannot be interrupted, so only their rate
//! can be limited. They wait before they begin, so that no work is lost if they time out.

use holdfast_accounts::{FairQueue, Flow, Ledger};
use holdfast_transport::Source;
use parking_lot::Mutex;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep, timeout};

/// A worker's handshakes get one part in this many of a throttled account's CPU time. Accepting,
/// HTTP/2's setup and closing take as long again, and other workers have handshakes, too.
pub(crate) const PARTS: u32 = 4;
/// Each handshake counts at least this much: its client may send the expensive messages later.
const CPU_TIME_MIN: Duration = Duration::from_millis(1);
/// The longest time between two handshakes.
const INTERVAL_MAX: Duration = Duration::from_millis(100);
/// Ended waits stay queued until their turn. With more entries than this, all are released.
const ENTRIES_MAX: usize = 4_096;

/// The handshakes that wait on one worker. Source addresses take turns.
#[derive(Default)]
pub struct HandshakePacer {
    /// `None` while handshakes need not wait.
    pacing: Mutex<Option<Pacing>>,
    begun: Notify,
    keys: RandomState,
}

#[derive(Default)]
struct Pacing {
    /// Dropping a sender also ends the wait.
    waiting: FairQueue<oneshot::Sender<()>>,
    entries: usize,
    /// The CPU time of handshakes since the last turn.
    used: Duration,
}

impl HandshakePacer {
    /// Makes new handshakes wait, until none is left or throttling ends.
    pub(crate) fn begin(&self) {
        self.pacing.lock().get_or_insert_with(|| {
            self.begun.notify_one();
            Pacing::default()
        });
    }

    /// Counts CPU time of a handshake.
    pub(crate) fn count(&self, time: Duration) {
        if let Some(pacing) = &mut *self.pacing.lock() {
            pacing.used += time;
        }
    }

    /// Waits until a handshake may begin, at most for `wait_max`.
    pub(super) async fn wait(&self, source: Option<Source>, wait_max: Duration) {
        if wait_max.is_zero() {
            return;
        }
        let turn = self.pacing.lock().as_mut().map(|pacing| {
            if pacing.entries >= ENTRIES_MAX {
                *pacing = Pacing::default();
            }
            pacing.entries += 1;
            let (sender, turn) = oneshot::channel();
            let flow = Flow::new(0, self.keys.hash_one(source));
            pacing.waiting.push(flow, sender);
            turn
        });
        if let Some(turn) = turn {
            let _ = timeout(wait_max, turn).await;
        }
    }

    /// Gives out the turns. Never returns.
    pub(crate) async fn run(self: Arc<Self>, ledger: Arc<Ledger>) {
        loop {
            self.begun.notified().await;
            let mut used = Some(Duration::ZERO);
            while let Some((time, cpus)) = used.zip(ledger.throttled_cpus()) {
                let interval = (time.max(CPU_TIME_MIN) * PARTS).div_f64(cpus);
                let begun = Instant::now();
                sleep(interval.min(INTERVAL_MAX)).await;
                used = self.give_turn(begun.elapsed());
            }
            *self.pacing.lock() = None;
        }
    }

    /// Returns the CPU time since the last turn, or `None` if nobody waits.
    fn give_turn(&self, cost: Duration) -> Option<Duration> {
        let mut pacing = self.pacing.lock();
        let Pacing {
            waiting,
            entries,
            used,
        } = pacing.as_mut()?;
        loop {
            let (flow, sender) = waiting.pop()?;
            *entries -= 1;
            if sender.send(()).is_ok() {
                waiting.charge(flow, cost.as_nanos() as u64);
                return Some(std::mem::take(used));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::task::JoinSet;

    const LONG: Duration = Duration::from_secs(60);

    fn source(host: u8) -> Option<Source> {
        Some(Source::of([10, 0, 0, host].into()))
    }

    #[tokio::test]
    async fn a_flood_is_spaced_and_another_address_passes_it() {
        let ledger = Ledger::new(|_| 1, Duration::default);
        ledger.set_latency_target(LONG, 1);
        ledger.observe_stall(LONG);
        ledger.observe_latency(Duration::ZERO);
        assert!(ledger.throttled_cpus().is_some());
        let pacer = Arc::new(HandshakePacer::default());
        pacer.begin();
        let (begun, mut handshakes) = (Instant::now(), JoinSet::new());
        for host in [1, 1, 1, 1, 1, 1, 1, 2] {
            let pacer = pacer.clone();
            handshakes.spawn(async move {
                pacer.wait(source(host), LONG).await;
                host
            });
        }
        tokio::spawn(pacer.run(ledger));
        assert_eq!(handshakes.join_all().await[..2], [1, 2]);
        assert!((8 * PARTS * CPU_TIME_MIN..LONG).contains(&begun.elapsed()));
    }

    #[tokio::test]
    async fn cancelled_waits_do_not_pile_up() {
        let pacer = HandshakePacer::default();
        pacer.begin();
        let mut context = std::task::Context::from_waker(std::task::Waker::noop());
        for _ in 0..3 * ENTRIES_MAX {
            let wait = std::pin::pin!(pacer.wait(source(1), LONG));
            assert!(wait.poll(&mut context).is_pending());
        }
        let mut waiting = pacer.pacing.into_inner().unwrap().waiting;
        assert!(std::iter::from_fn(|| waiting.pop()).count() <= ENTRIES_MAX);
    }

    #[tokio::test]
    async fn a_wait_ends_at_its_limit_and_when_throttling_ends() {
        let pacer = Arc::new(HandshakePacer::default());
        pacer.begin();
        let short = pacer.wait(source(1), Duration::from_millis(1));
        timeout(LONG, short).await.unwrap();
        tokio::spawn(pacer.clone().run(Ledger::new(|_| 1, Duration::default)));
        timeout(LONG, pacer.wait(source(1), 2 * LONG))
            .await
            .unwrap();
    }
}
