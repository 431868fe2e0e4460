//! How often the remaining time of a lease is recorded in the log.

use super::Millis;

/// A lease gets this many checkpoints in its TTL, so a leader change extends it by this share at
/// most. Idle leases with long TTLs then cost few entries of the log.
const CHECKPOINTS_PER_TTL: u64 = 10;
/// With longer intervals, regular restarts could keep a lease alive for ever. etcd has the same.
const CHECKPOINT_INTERVAL_MAX: Millis = Millis(300_000);

pub(super) fn checkpoint_interval(ttl_secs: i64, min: Millis) -> Millis {
    let share = Millis(Millis::from_secs(ttl_secs).0 / CHECKPOINTS_PER_TTL);
    share.min(CHECKPOINT_INTERVAL_MAX).max(min)
}
