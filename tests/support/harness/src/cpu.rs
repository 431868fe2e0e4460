//! The CPU time of another process, from `/proc`. Unlike latency, it depends little on the disk and
//! on the load of the machine.

use crate::{Raw, wire::put};
use std::{collections::HashMap, ffi::OsString, fs, time::Duration};
use tokio::sync::watch;

/// The server's threads that work for requests, and can hold a queue or a lock that a put needs.
const REQUEST_THREADS: [&str; 6] = [
    "(hf-worker",
    "(hf-raft",
    "(hf-apply",
    "(hf-blocking",
    "(hf-watch",
    "(hf-login",
];
/// The pause between two puts of [`put_delay`], which equals the resolution of CPU times.
const PUT_PAUSE: Duration = Duration::from_millis(10);

/// User and system CPU time that process `pid` has used.
pub fn cpu_time(pid: u32) -> Duration {
    time_in(&fs::read_to_string(format!("/proc/{pid}/stat")).expect("the process runs"))
}

/// Runs `work` while `writer` sends puts to server `pid`. Also returns the longest delay of a put,
/// as the CPU time that the busiest request thread used between two responses.
///
/// The server should have `--unsafe-no-fsync`, because work during a slow sync counts, too.
pub async fn put_delay<T>(pid: u32, writer: &Raw, work: impl Future<Output = T>) -> (T, Duration) {
    let (stop, stopped) = watch::channel(false);
    let (writer, mut before) = (writer.clone(), request_thread_times(pid));
    let writing = tokio::spawn(async move {
        let mut longest = Duration::ZERO;
        loop {
            let is_last = *stopped.borrow();
            writer.put(put("other", "v")).await.unwrap();
            let after = request_thread_times(pid);
            for (thread, time) in &after {
                let earlier = before.get(thread).unwrap_or(time);
                longest = longest.max(time.saturating_sub(*earlier));
            }
            if is_last {
                return longest;
            }
            before = after;
            tokio::time::sleep(PUT_PAUSE).await;
        }
    });
    let output = Box::pin(work).await;
    stop.send_replace(true);
    (output, writing.await.unwrap())
}

fn request_thread_times(pid: u32) -> HashMap<OsString, Duration> {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).expect("the process runs");
    let times = threads.flatten().filter_map(|thread| {
        // The thread may have exited.
        let stat = fs::read_to_string(thread.path().join("stat")).ok()?;
        let counts = REQUEST_THREADS.iter().any(|name| stat.contains(name));
        counts.then(|| (thread.file_name(), time_in(&stat)))
    });
    let times: HashMap<_, _> = times.collect();
    assert!(
        !times.is_empty() || crate::is_reference(),
        "the server has no thread with a known name"
    );
    times
}

fn time_in(stat: &str) -> Duration {
    // After the name in parentheses, the 12th and 13th values are these times in hundredths of a
    // second (`proc_pid_stat(5)`).
    let (_, figures) = stat.rsplit_once(") ").unwrap();
    let times = figures.split(' ').skip(11).take(2);
    Duration::from_millis(10 * times.map(|time| time.parse::<u64>().unwrap()).sum::<u64>())
}
