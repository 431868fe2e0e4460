//! A thread that stands for another machine, and so gets only the CPU time that others leave.

use rustix::process::{Pid, getpriority_process, setpriority_process};
use std::{
    cell::Cell,
    future::poll_fn,
    io,
    pin::pin,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

const NICENESS: i32 = 19;
/// The longest time between two yields. Niceness alone is not enough: a thread that has the CPU may
/// keep it until the kernel's next tick, often 4 ms later.
const SLICE: Duration = Duration::from_micros(100);

thread_local! {
    /// When this thread last yielded, if it has a low priority.
    static YIELDED: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Lowers the priority of this thread. On Linux, the niceness applies to a single thread.
pub(crate) fn enter() -> io::Result<()> {
    YIELDED.set(Some(Instant::now()));
    setpriority_process(None, NICENESS)?;
    #[cfg(target_os = "linux")]
    enter_idle_class()?;
    Ok(())
}

/// With niceness alone, Linux counts this thread's CPU as occupied, and queues the server's threads
/// on the others.
#[cfg(target_os = "linux")]
fn enter_idle_class() -> io::Result<()> {
    scheduler::set_self_policy(scheduler::Policy::Idle, 0).map_err(|()| io::Error::last_os_error())
}

/// Lowers the priority of all threads of another process by the same amount.
pub(crate) fn lower_process(pid: u32) -> io::Result<()> {
    for thread in std::fs::read_dir(format!("/proc/{pid}/task"))? {
        let id = thread?
            .file_name()
            .to_string_lossy()
            .parse()
            .ok()
            .and_then(Pid::from_raw);
        // The thread may have ended.
        if id.is_some()
            && let Ok(niceness) = getpriority_process(id)
        {
            let _ = setpriority_process(id, niceness + NICENESS / 2);
        }
    }
    Ok(())
}

/// Yields the CPU if this thread has a low priority, and has run for long enough.
pub(crate) fn yield_if_due() {
    if YIELDED.get().is_some_and(|at| at.elapsed() > SLICE) {
        thread::yield_now();
        YIELDED.set(Some(Instant::now()));
    }
}

/// Runs a task, and calls [`yield_if_due`] whenever it continues.
pub(crate) async fn yielding<F: Future>(task: F) -> F::Output {
    let mut task = pin!(task);
    poll_fn(|context| {
        yield_if_due();
        task.as_mut().poll(context)
    })
    .await
}

/// Keeps all CPUs from sleeping until the result is dropped, like the kernel's `idle=poll`. A busy
/// host may take milliseconds to wake a virtual CPU, which hides the delays of the server.
pub(crate) fn keep_cpus_awake() -> io::Result<Arc<()>> {
    let guard = Arc::new(());
    for _ in 0..thread::available_parallelism()?.get() {
        let guard = Arc::downgrade(&guard);
        let (entered, result) = std::sync::mpsc::channel();
        let spin = move || {
            let _ = entered.send(enter());
            while guard.strong_count() > 0 {
                thread::yield_now();
            }
        };
        thread::Builder::new()
            .name("keep-awake".to_owned())
            .spawn(spin)?;
        result.recv().map_err(io::Error::other)??;
    }
    Ok(guard)
}
