//! Distinguishes messages delayed by an interruption of the connection from those that only waited
//! in a queue. A slow link is no reason to send everything again.

use super::clocks::Age;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::AsyncRead;
use tokio_util::io::InspectReader;

/// For this time after an interruption, older clock measurements are still considered valid.
const UNMEASURED_MAX: Duration = Duration::from_secs(30);

/// Interruptions of one connection.
pub(super) struct Interruptions {
    /// Minimum silence that counts as an interruption. Members send something with each heartbeat.
    silence: Duration,
    /// Age at which the sender of a request has given up.
    patience: Duration,
    heard: Mutex<Heard>,
}

struct Heard {
    last: Instant,
    /// End of the latest interruption. The start of a connection counts as one.
    over: Instant,
}

impl Interruptions {
    pub(super) fn new(silence: Duration, patience: Duration) -> Interruptions {
        let now = Instant::now();
        Interruptions {
            silence,
            patience,
            heard: Mutex::new(Heard {
                last: now,
                over: now,
            }),
        }
    }

    /// Detects interruptions of `stream`. It observes bytes instead of frames, because a large
    /// frame takes long on a slow link without any silence.
    pub(super) fn observe<S: AsyncRead>(
        self: Arc<Self>,
        stream: S,
    ) -> InspectReader<S, impl FnMut(&[u8])> {
        InspectReader::new(stream, move |_: &[u8]| self.heard())
    }

    fn heard(&self) {
        let now = Instant::now();
        let mut heard = self.heard.lock();
        if now.duration_since(std::mem::replace(&mut heard.last, now)) > self.silence {
            heard.over = now;
        }
    }

    /// Waits until no byte has arrived for `limit`.
    pub(super) async fn silent_for(&self, limit: Duration) {
        loop {
            let deadline = self.heard.lock().last + limit;
            if deadline <= Instant::now() {
                return;
            }
            tokio::time::sleep_until(deadline.into()).await;
        }
    }

    /// Whether a message of this age was delayed by an interruption, or is so old that its sender
    /// has given up.
    pub(super) fn made_late(&self, Age { age, is_sure }: Age) -> bool {
        let since = self.heard.lock().over.elapsed();
        let was_held_up = age > self.silence && age > since;
        // Clocks are not measured during an interruption, and never on a slow link.
        let is_known = is_sure || since < UNMEASURED_MAX;
        is_known && was_held_up || is_sure && age > self.patience
    }
}
