//! Demotion on the real kernel. One test, because a process has only one watchdog.
#![cfg(target_os = "linux")]

use holdfast_threads::{Demote, Demotion, DemotionWatchdog};
use parking_lot::Mutex;
use rustix::thread::{CpuSet, gettid, sched_getcpu, sched_setaffinity};
use scheduler::{Policy, get_policy, set_policy};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

const PATIENCE: Duration = Duration::from_secs(60);

static DECISION: Mutex<Demote> = Mutex::new(Demote::Nothing);

/// 0 stands for this thread.
fn is_idle(thread: i32) -> bool {
    matches!(get_policy(thread), Ok(Policy::Idle))
}

/// Spins, so that this thread stays runnable.
#[track_caller]
fn wait_until(mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !holds() {
        assert!(Instant::now() < deadline, "timed out");
    }
}

fn demoted() -> Demotion {
    let mut demotion = Demotion::begin(true);
    wait_until(|| {
        demotion.set(true);
        is_idle(0)
    });
    demotion
}

/// Starts a thread that sleeps until the sender is dropped.
fn sleeper(name: &str) -> (i32, mpsc::Sender<()>) {
    let ((started, number), (end, ended)) = (mpsc::channel(), mpsc::channel());
    let sleep = move || (started.send(gettid().as_raw_pid()), ended.recv());
    let thread = thread::Builder::new().name(name.into()).spawn(sleep);
    assert!(thread.is_ok());
    (number.recv().unwrap_or_default(), end)
}

#[test]
fn threads_are_demoted_only_while_that_is_wanted_and_they_do_not_starve() {
    let ((named, _end), (other, _other_end)) = (sleeper("named"), sleeper("other"));
    set_policy(other, Policy::Idle, 0).unwrap();
    if set_policy(other, Policy::Other, 0).is_err() {
        eprintln!("skipped: leaving SCHED_IDLE needs a higher RLIMIT_NICE");
        return;
    }
    let watchdog = DemotionWatchdog::start(&["named"], || *DECISION.lock()).unwrap();
    let demotion = Demotion::begin(true);
    assert!(!is_idle(0) && !is_idle(named));
    drop(demotion);

    *DECISION.lock() = Demote::AlsoNamed;
    wait_until(|| is_idle(named));
    assert!(!is_idle(other));
    *DECISION.lock() = Demote::OnRequest;
    wait_until(|| !is_idle(named));
    drop(demoted());
    assert!(!is_idle(0));

    // A thread that starves cannot restore itself.
    let mut one_cpu = CpuSet::new();
    one_cpu.set(sched_getcpu());
    sched_setaffinity(None, &one_cpu).unwrap();
    let is_restored = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| wait_until(|| is_restored.load(Relaxed)));
        let _demotion = demoted();
        wait_until(|| !is_idle(0));
        is_restored.store(true, Relaxed);
    });

    *DECISION.lock() = Demote::AlsoNamed;
    wait_until(|| is_idle(named));
    drop(watchdog);
    let _demotion = Demotion::begin(true);
    assert!(!is_idle(0) && !is_idle(named));
}
