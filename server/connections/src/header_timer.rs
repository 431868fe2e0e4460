//! Time limits for the headers of HTTP/1 requests.
//!
//! hyper has one limit, which includes the idle time before a request. It must be short, or clients
//! could hold connections by sending slowly. But a client that polls at about that interval would
//! then send its requests just when the server closes the connection. This timer counts the short
//! limit from the first byte of a request.

use crate::connection_memory::ConnectionMemory;
use hyper::rt::{Sleep, Timer};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

/// The timer of one HTTP/1 connection.
pub struct HeaderTimer {
    memory: Arc<ConnectionMemory>,
    idle_max: Duration,
    /// The first request has begun before hyper gets the connection.
    is_first: AtomicBool,
}

impl HeaderTimer {
    /// Permits `idle_max` between a response and the first byte of the next request.
    pub fn new(memory: Arc<ConnectionMemory>, idle_max: Duration) -> HeaderTimer {
        HeaderTimer {
            memory,
            idle_max,
            is_first: AtomicBool::new(true),
        }
    }
}

impl Timer for HeaderTimer {
    fn sleep(&self, limit: Duration) -> Pin<Box<dyn Sleep>> {
        let is_first = self.is_first.swap(false, Ordering::Relaxed);
        let wait = if is_first { limit } else { self.idle_max };
        Box::pin(HeaderDeadline {
            idle_at: (!is_first).then(|| self.memory.all_received()),
            memory: self.memory.clone(),
            limit,
            sleep: Box::pin(tokio::time::sleep(wait)),
        })
    }

    fn sleep_until(&self, deadline: Instant) -> Pin<Box<dyn Sleep>> {
        self.sleep(deadline.saturating_duration_since(Instant::now()))
    }
}

struct HeaderDeadline {
    memory: Arc<ConnectionMemory>,
    /// While the connection is idle: the number of bytes that it has received.
    idle_at: Option<u64>,
    limit: Duration,
    sleep: Pin<Box<tokio::time::Sleep>>,
}

impl Future for HeaderDeadline {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let this = self.get_mut();
        // hyper polls this whenever it has read a part of the headers.
        let received = this.memory.all_received();
        if this.idle_at.take_if(|idle| *idle != received).is_some() {
            let deadline = Instant::now() + this.limit;
            this.sleep.as_mut().reset(deadline.into());
        }
        this.sleep.as_mut().poll(context)
    }
}

impl Sleep for HeaderDeadline {}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connection_memory::lone_account;
    use tokio::time::timeout;

    #[tokio::test]
    async fn the_limit_counts_from_the_first_byte_of_a_request() {
        let (limit, long) = (Duration::from_millis(10), Duration::from_secs(10));
        let memory = ConnectionMemory::new(lone_account(1 << 20));
        let timer = HeaderTimer::new(memory.clone(), 100 * long);
        timeout(long, timer.sleep(limit)).await.unwrap();
        let mut second = timer.sleep(limit);
        timeout(5 * limit, &mut second).await.unwrap_err();
        memory.received(1);
        timeout(long, second).await.unwrap();
    }
}
