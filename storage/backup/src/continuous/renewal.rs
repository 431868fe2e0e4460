//! Decides when a tenant's chain of increments is *renewed*: replaced by a new full backup. Without
//! renewals, a restore would need ever older objects, which a bucket's lifecycle rules may have
//! removed.
//!
//! Each tenant has a fixed offset in `--backup-full-interval`, which spreads the renewals evenly. A
//! chain is due at the first such time at which it is at least half an interval old. For example,
//! with 24 hours and an offset at 03:00, a chain from Monday 20:00 is renewed on Wednesday at
//! 03:00, and its successors daily. So no chain lasts more than one and a half intervals.
//!
//! Ages are measured by the wall clock, because lifecycle rules also count a cluster's downtime.

use crate::continuous::clock::unix_ms;
use crate::continuous::{Chain, History, Part};
use holdfast_storage::crc32c;
use std::time::Duration;

/// The documented bound on the age of a newest chain, in intervals. It leaves half an interval for
/// the renewals of other tenants, and for the upload.
pub(crate) const CHAIN_AGE_MAX_INTERVALS: u32 = 2;

impl Chain {
    /// Whether this newest chain of the tenant `uid` must be renewed.
    pub(crate) fn is_due(&self, uid: &str, interval: Duration, time_ms: u64) -> bool {
        let (interval_ms, started_at_ms) = (interval.as_millis() as u64, unix_ms(self.first_time));
        let offset_ms = (u128::from(crc32c(0, uid.as_bytes())) * interval.as_millis()) >> u32::BITS;
        let slot = |time_ms: u64| (time_ms + offset_ms as u64) / interval_ms;
        let was_clock_set_back = started_at_ms > time_ms + interval_ms / 2;
        slot(time_ms) > slot(started_at_ms + interval_ms / 2) || was_clock_set_back
    }

    /// The tenant id, revisions and hash that identify the chain's state. `None` unless the chain
    /// is an intact full backup without increments.
    fn single_state(&self) -> Option<(u32, [i64; 2], u64)> {
        let Part {
            revision,
            compacted,
            records_hash,
            ..
        } = self.last;
        let is_single = self.increments == 0 && !self.is_damaged && !self.is_interrupted;
        is_single.then_some((self.tenant_id, [revision, compacted], records_hash))
    }
}

impl History {
    /// Appends a chain. If the two previous chains are full backups of the same state, the earlier
    /// one is dropped, and the later one also covers its time. Otherwise each checkpoint would
    /// list a chain for each idle tenant and each day of the retention.
    pub(crate) fn add_chain(&mut self, chain: Chain) {
        if let [before @ .., earlier, later] = &mut self.chains[..]
            && earlier.single_state().is_some()
            && earlier.single_state() == later.single_state()
            && earlier.gaps.is_empty()
            // A full backup has the marks of the revisions since the chain before it.
            && before.last().is_none_or(|it| it.last.revision == earlier.last.revision)
        {
            (later.first_time, later.full.time) = (earlier.first_time, earlier.full.time);
            self.chains.remove(self.chains.len() - 2);
        }
        self.chains.push(chain);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renewals_of_chains_that_began_together_are_spread_over_the_interval() {
        const HOUR_MS: u64 = 3_600_000;
        let (chain, day) = (Chain::default(), Duration::from_millis(24 * HOUR_MS));
        let due_after = |hours: u64| {
            let is_due = |uid: &u32| chain.is_due(&format!("{uid:032x}"), day, hours * HOUR_MS);
            (0..2_400).filter(is_due).count()
        };
        assert_eq!((due_after(12), due_after(36)), (0, 2_400));
        assert!((12..36).all(|hour| due_after(hour + 1) - due_after(hour) < 200));
    }
}
