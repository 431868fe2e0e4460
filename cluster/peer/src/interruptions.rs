//! Decides whether an incoming message is *late*.
//!
//! After a network interruption, TCP delivers old messages. A forwarded proposal among them may
//! have timed out long ago, and applying it now could overwrite its client's newer write. So the
//! proposals of a late message are refused, and their sender repeats those that a client still
//! waits for.
//!
//! A message that has only waited in the queue of a slow link is not late before the request
//! timeout, because resending would load that link even more.

use super::clocks::Age;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::AsyncRead;
use tokio_util::io::InspectReader;

/// For this time after an interruption, older clock measurements are still considered valid.
const STALE_CLOCK_GRACE: Duration = Duration::from_secs(30);

/// Interruptions of one connection.
pub(super) struct Interruptions {
    /// Minimum silence that counts as an interruption. Members send something with each heartbeat.
    min_silence: Duration,
    /// Age at which the sender of a request has given up.
    request_timeout: Duration,
    activity: Mutex<Activity>,
}

struct Activity {
    last_byte_at: Instant,
    /// End of the latest interruption. The start of a connection counts as one.
    resumed_at: Instant,
}

impl Interruptions {
    pub(super) fn new(min_silence: Duration, request_timeout: Duration) -> Interruptions {
        let now = Instant::now();
        Interruptions {
            min_silence,
            request_timeout,
            activity: Mutex::new(Activity {
                last_byte_at: now,
                resumed_at: now,
            }),
        }
    }

    /// Detects interruptions of `stream`. It observes bytes instead of frames, because a large
    /// frame takes long on a slow link without any silence.
    pub(super) fn observe<S: AsyncRead>(
        self: Arc<Self>,
        stream: S,
    ) -> InspectReader<S, impl FnMut(&[u8])> {
        InspectReader::new(stream, move |_: &[u8]| self.record_bytes())
    }

    fn record_bytes(&self) {
        let now = Instant::now();
        let mut activity = self.activity.lock();
        if now.duration_since(std::mem::replace(&mut activity.last_byte_at, now)) > self.min_silence
        {
            activity.resumed_at = now;
        }
    }

    /// Waits until no byte has arrived for `limit`.
    pub(super) async fn silent_for(&self, limit: Duration) {
        loop {
            let deadline = self.activity.lock().last_byte_at + limit;
            if deadline <= Instant::now() {
                return;
            }
            tokio::time::sleep_until(deadline.into()).await;
        }
    }

    /// Whether a message of this age was delayed by an interruption, or is so old that its sender
    /// has given up.
    pub(super) fn is_late(&self, Age { age, is_reliable }: Age) -> bool {
        let since_resumed = self.activity.lock().resumed_at.elapsed();
        let was_delayed = age > self.min_silence && age > since_resumed;
        // Clocks are not measured during an interruption, and never on a slow link.
        let is_known = is_reliable || since_resumed < STALE_CLOCK_GRACE;
        is_known && was_delayed || is_reliable && age > self.request_timeout
    }
}
