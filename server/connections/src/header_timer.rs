//! Time limits for the headers of HTTP/1 requests.
//!
//! hyper has one limit, which includes the idle time before a request. It must be short, or clients
//! could hold connections by sending slowly. But a client that polls at about that interval would
//! then send its requests just when the server closes the connection. This timer counts the short
//! limit from the first byte of a request.
//!
//! The timer is also the only code that hyper calls while a head is incomplete. So it charges such
//! a head to the account, and expires at once if the account's share is used up.

use crate::connection_memory::ConnectionMemory;
use crate::gate::PartialHead;
use hyper::rt::{Sleep, Timer};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

/// The timer of one HTTP/1 connection.
pub struct HeaderTimer {
    memory: Arc<ConnectionMemory>,
    idle_timeout: Duration,
    /// Whether the next request is the first. It gets no idle time, because its first bytes have
    /// arrived before hyper gets the connection.
    is_first: AtomicBool,
}

impl HeaderTimer {
    /// Permits `idle_timeout` between a response and the first byte of the next request.
    pub fn new(memory: Arc<ConnectionMemory>, idle_timeout: Duration) -> HeaderTimer {
        HeaderTimer {
            memory,
            idle_timeout,
            is_first: AtomicBool::new(true),
        }
    }
}

impl Timer for HeaderTimer {
    fn sleep(&self, header_timeout: Duration) -> Pin<Box<dyn Sleep>> {
        let is_first = self.is_first.swap(false, Ordering::Relaxed);
        let wait = if is_first {
            header_timeout
        } else {
            self.idle_timeout
        };
        Box::pin(HeaderDeadline {
            received_at_start: self.memory.received_bytes(),
            is_idle: !is_first,
            partial_head: PartialHead::default(),
            memory: self.memory.clone(),
            header_timeout,
            sleep: Box::pin(tokio::time::sleep(wait)),
        })
    }

    fn sleep_until(&self, deadline: Instant) -> Pin<Box<dyn Sleep>> {
        self.sleep(deadline.saturating_duration_since(Instant::now()))
    }
}

/// Expires after the idle time, or `header_timeout` after the first byte of a request.
struct HeaderDeadline {
    memory: Arc<ConnectionMemory>,
    /// The connection's count of received bytes before the request.
    received_at_start: u64,
    /// Whether the idle time runs, because no request has begun.
    is_idle: bool,
    partial_head: PartialHead,
    header_timeout: Duration,
    sleep: Pin<Box<tokio::time::Sleep>>,
}

impl Future for HeaderDeadline {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let this = self.get_mut();
        // hyper polls this whenever it has read a part of the headers.
        let received = (this.memory.received_bytes() - this.received_at_start) as usize;
        if this.partial_head.count(&this.memory, received).is_err() {
            return Poll::Ready(());
        }
        if received > 0 && std::mem::take(&mut this.is_idle) {
            let deadline = Instant::now() + this.header_timeout;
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
        let (header_timeout, long) = (Duration::from_millis(10), Duration::from_secs(10));
        let memory = ConnectionMemory::new(lone_account(1 << 20));
        let timer = HeaderTimer::new(memory.clone(), 100 * long);
        // The first request has no idle time. The second may wait until its first byte arrives.
        timeout(long, timer.sleep(header_timeout)).await.unwrap();
        let mut second = timer.sleep(header_timeout);
        timeout(5 * header_timeout, &mut second).await.unwrap_err();
        memory.count_received(1);
        timeout(long, second).await.unwrap();
    }
}
