//! Rate limit for the clients of all members while a member catches up after a snapshot. Without
//! it, the log that this member needs could exceed its size limit and be truncated. The member
//! would then need another snapshot.

use super::condition::StoreCondition;
use holdfast_consensus::Status;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Rate in bytes per second for all workers of a member when the limit takes effect. It decreases
/// to [`RATE_MIN`] as the log approaches `catch_up_bytes_max`.
const RATE_MAX: f64 = 64e6;
const RATE_MIN: f64 = 1e6;
/// Number of delayed batches per log message.
const BATCHES_PER_WARNING: u64 = 1000;
/// Maximum delay of a batch.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The write rate in bytes per second that lets a lagging member catch up; 0 for no limit.
/// There is no limit while it needs at most half of `catch_up_bytes_max`.
pub(super) fn catch_up_rate(status: &Status, condition: &StoreCondition) -> u64 {
    let needed = status.catch_up_log_bytes();
    let limit = condition.catch_up_bytes_max.load(Ordering::Relaxed);
    rate(needed, limit)
}

/// How long `bytes` of commands must wait, given the rate set by the leader.
pub(crate) fn write_pause(
    status: &Status,
    condition: &StoreCondition,
    workers: usize,
    bytes: u64,
) -> Option<Duration> {
    let rate = status.write_rate();
    if rate == 0 {
        return None;
    }
    let workers = workers.max(1) as f64;
    let pause = Duration::from_secs_f64(bytes as f64 * workers / rate as f64).min(PAUSE_MAX);
    let slowed = condition.writes_slowed.fetch_add(1, Ordering::Relaxed);
    if slowed.is_multiple_of(BATCHES_PER_WARNING) {
        tracing::warn!(
            bytes_per_second = rate,
            "rate limiting writes, so that a member can catch up after its snapshot"
        );
    }
    Some(pause)
}

/// The rate in bytes per second if `needed` bytes of log are kept; 0 for no limit. Beyond half of
/// `limit`, it falls linearly from [`RATE_MAX`] to [`RATE_MIN`]: at three quarters it is 32 MB/s.
fn rate(needed: u64, limit: u64) -> u64 {
    let free_fraction = 1.0 - needed as f64 / limit.max(1) as f64;
    if needed == 0 || free_fraction >= 0.5 {
        return 0;
    }
    (2.0 * free_fraction * RATE_MAX).max(RATE_MIN) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_write_rate_falls_as_the_needed_log_approaches_its_limit() {
        assert_eq!(rate(50, 100), 0);
        assert_eq!(rate(0, 0), 0);
        let rates = [51, 75, 99, 100, 300].map(|log| rate(log, 100));
        assert!(rates.is_sorted_by(|a, b| a >= b), "{rates:?}");
        assert_eq!(rates[4], RATE_MIN as u64);
    }
}
