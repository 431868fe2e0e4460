//! Runs work without yield points in the CPU time that nobody else wants.
//!
//! Niceness is not enough for such work: the kernel may let it keep a CPU until the next tick, often
//! 4 ms later. A thread of the class `SCHED_IDLE` gives way at once. But it may starve, and without
//! privileges it cannot leave that class. So it gets only work that can be repeated.

use crate::class::{Class, current_thread};
use crate::thread_time;
use std::cell::Cell;
use std::sync::{Arc, Once, mpsc};
use std::thread::{self, JoinHandle};
use std::time::Duration;

thread_local! {
    /// The idle thread that did not finish in time. No other is started until it has ended.
    static STARVED: Cell<Option<JoinHandle<()>>> = const { Cell::new(None) };
}

/// Runs `work` on an idle thread. If that takes longer than `patience`, or is impossible, this thread
/// runs it, too. Returns the result, and the CPU time of the idle thread if it is its result.
///
/// `work` must take no locks that others need.
pub fn run_when_idle<T: Send + 'static>(
    patience: Duration,
    work: impl Fn() -> T + Send + Sync + 'static,
) -> (T, Duration) {
    let work = Arc::new(work);
    let mut starved = STARVED.take().filter(|thread| !thread.is_finished());
    if starved.is_none() {
        let (work, (done, result)) = (work.clone(), mpsc::channel());
        let run = move || {
            if enter_idle_class() {
                // Nobody receives it after `patience`.
                let _ = done.send((work(), thread_time()));
            }
        };
        starved = thread::Builder::new()
            .name("hf-idle".into())
            .spawn(run)
            .ok();
        if let Ok(result) = result.recv_timeout(patience) {
            return result;
        }
    }
    STARVED.set(starved);
    (work(), Duration::ZERO)
}

fn enter_idle_class() -> bool {
    static REPORTED: Once = Once::new();
    let entered = Class::Idle.assign(current_thread());
    if cfg!(target_os = "linux")
        && let Err(error) = &entered
    {
        REPORTED.call_once(|| {
            tracing::warn!(%error, "cannot use SCHED_IDLE: work for idle CPU time may delay requests");
        });
    }
    entered.is_ok()
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;
    use std::sync::Barrier;

    fn is_idle() -> bool {
        Class::current() == Some(Class::Idle)
    }

    #[test]
    fn work_runs_in_the_idle_class_and_its_time_is_returned() {
        crate::lower_thread_priority(crate::Priority::BehindRequests);
        let (was_idle, time) = run_when_idle(Duration::from_secs(600), is_idle);
        assert!(was_idle && !time.is_zero() && !is_idle());
    }

    #[test]
    fn work_that_starves_is_repeated_and_no_second_idle_thread_is_started() {
        let release = Arc::new(Barrier::new(2));
        let blocked = release.clone();
        let starve = move || is_idle().then(|| blocked.wait()).is_some();
        assert!(!run_when_idle(Duration::from_millis(10), starve).0);
        assert!(!run_when_idle(Duration::from_secs(600), is_idle).0);
        release.wait();
    }
}
