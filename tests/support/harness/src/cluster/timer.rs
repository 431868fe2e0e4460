//! A timer for the delays of links. Tokio's own rounds up to milliseconds, which would multiply the
//! delay between two zones.

use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};
use std::io;
use tokio::{net::unix::pipe::Receiver, time::Instant};

/// Like [`tokio::time::sleep_until`], with the precision of the kernel.
pub(super) async fn sleep_until(due: Instant) {
    wait(due).await.expect("a timerfd");
}

async fn wait(due: Instant) -> io::Result<()> {
    let left = due.saturating_duration_since(Instant::now());
    if left.is_zero() {
        return Ok(());
    }
    let once = Itimerspec {
        it_interval: Timespec::default(),
        it_value: left.try_into().map_err(io::Error::other)?,
    };
    let timer = timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::CLOEXEC)?;
    timerfd_settime(&timer, TimerfdTimerFlags::empty(), &once)?;
    // `AsyncFd` needs unsafe code. A pipe's receiver can wait for any descriptor.
    Receiver::from_owned_fd_unchecked(timer)?.readable().await
}
