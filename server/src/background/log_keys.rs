//! Rotates the encryption key of the raft log.
//!
//! The log has the entries of all tenants. An idle log, and recycled segments, would keep those of
//! a removed tenant for ever. So the log gets a new key after each erasure of a tenant, and hourly
//! while it is written. After [`RETENTION`], the entries of older keys are cut and those keys
//! deleted.

use holdfast_storage::keyring::{KeyId, KeyOwner, Keyring};
use std::collections::VecDeque;
use std::time::{Duration, Instant};

const ROTATION_INTERVAL: Duration = Duration::from_secs(3_600);
/// How long the entries of a replaced key are kept for lagging members, which need a snapshot
/// afterwards.
const RETENTION: Duration = Duration::from_secs(600);

/// The schedule by which the log's keys are added and expire.
pub(super) struct LogKeys {
    /// Whether a tenant was erased since the last rotation.
    pub(super) has_erased: bool,
    /// Whether entries were written since the last rotation.
    is_key_used: bool,
    rotated_at: Instant,
    /// The keys that were added within [`RETENTION`], and when.
    recent: VecDeque<(KeyId, Instant)>,
    oldest_kept: KeyId,
}

impl LogKeys {
    pub(super) fn new(now: Instant) -> LogKeys {
        LogKeys {
            has_erased: false,
            // The previous process may have used the key.
            is_key_used: true,
            rotated_at: now,
            recent: VecDeque::new(),
            oldest_kept: KeyId(0),
        }
    }

    /// Adds a key if one is due. Returns the oldest key whose entries may stay in the log.
    pub(super) fn rotate(
        &mut self,
        keyring: &Keyring,
        has_new_entries: bool,
        now: Instant,
    ) -> KeyId {
        self.is_key_used |= has_new_entries;
        if self.has_erased || (self.is_key_used && now >= self.rotated_at + ROTATION_INTERVAL) {
            match keyring
                .add_log_key()
                .and_then(|()| Ok(keyring.key_of(KeyOwner::Log)?))
            {
                Ok(key) => {
                    (self.has_erased, self.is_key_used, self.rotated_at) = (false, false, now);
                    self.recent.push_back((key.id(), now));
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot add a key for the raft log; retrying later");
                }
            }
        }
        while let Some((key, _)) = self.recent.pop_front_if(|(_, at)| now >= *at + RETENTION) {
            self.oldest_kept = key;
        }
        self.oldest_kept
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_doubles::MemDisk;

    #[test]
    fn a_key_expires_after_an_erasure_or_after_use_but_not_while_idle() {
        let keyring =
            Keyring::create(MemDisk::new(), Default::default(), Default::default()).unwrap();
        let started_at = Instant::now();
        let mut keys = LogKeys::new(started_at);
        keys.has_erased = true;
        // The first key of the log is 2.
        for (minute, has_entries, oldest_kept) in [
            (0, true, 0),
            (9, false, 0),
            (10, false, 3),
            (100, false, 3),
            (200, true, 3),
            (210, true, 4),
            (259, false, 4),
            (260, false, 4),
            (270, false, 5),
        ] {
            let now = started_at + Duration::from_secs(60 * minute);
            assert_eq!(
                keys.rotate(&keyring, has_entries, now),
                KeyId(oldest_kept),
                "{minute}"
            );
        }
    }
}
