//! Runs work without yield points in the CPU time that nobody else wants.
//!
//! Niceness is not enough for such work: the kernel may let it keep a CPU until the next tick, often
//! 4 ms later. A thread of the class `SCHED_IDLE` gives way at once. But it may starve, and without
//! privileges it cannot leave that class. So it gets only work that can be repeated.

use crate::thread_time;
use std::cell::Cell;
use std::sync::{Arc, mpsc};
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

#[cfg(target_os = "linux")]
fn enter_idle_class() -> bool {
    use thread_priority::{
        NormalThreadSchedulePolicy::Idle, ThreadPriority, ThreadSchedulePolicy::Normal,
        set_thread_priority_and_policy, thread_native_id, thread_schedule_policy,
    };
    // After the class, this also resets the niceness, which fails without privileges.
    let set = set_thread_priority_and_policy(thread_native_id(), ThreadPriority::Min, Normal(Idle));
    let is_idle = thread_schedule_policy() == Ok(Normal(Idle));
    if !is_idle && let Err(error) = set {
        static REPORTED: std::sync::Once = std::sync::Once::new();
        REPORTED.call_once(|| {
            tracing::warn!(%error, "cannot use SCHED_IDLE: work for idle CPU time may delay requests");
        });
    }
    is_idle
}

#[cfg(not(target_os = "linux"))]
fn enter_idle_class() -> bool {
    false
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;
    use std::sync::Barrier;

    /// Reads the policy, field 41 of proc_pid_stat(5).
    fn is_idle() -> bool {
        let stat = std::fs::read_to_string("/proc/thread-self/stat").unwrap();
        stat.rsplit_once(") ").unwrap().1.split(' ').nth(38) == Some("5")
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
