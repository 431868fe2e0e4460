//! A thread that stands for another machine, and so gets only the CPU time that others leave.

use rustix::process::{Pid, getpriority_process, setpriority_process};
use std::{
    cell::Cell,
    future::poll_fn,
    io,
    pin::pin,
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
    use thread_priority::{
        NormalThreadSchedulePolicy::Idle, ThreadPriority, ThreadSchedulePolicy::Normal,
        set_thread_priority_and_policy, thread_native_id,
    };
    set_thread_priority_and_policy(thread_native_id(), ThreadPriority::Min, Normal(Idle))
        .map_err(io::Error::other)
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
        std::thread::yield_now();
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
