//! Keeps compacted rows from being pruned while a deferred response or a move needs them.
//!
//! Both read rows some time after they have chosen them. If a compaction came in between, pruning
//! would remove those rows. So the reader holds a [`RowPin`], and pruning stops at the compacted
//! revision of the oldest pin.

use std::sync::{Arc, Weak};

/// While a pin exists, pruning does not go beyond the revision `compacted`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct RowPin {
    compacted: i64,
    /// Whether the pin belongs to a move's export. [`RowPins::remove_before`] keeps such pins.
    is_for_export: bool,
}

/// The pins of one tenant. Consecutive equal ones are shared.
#[derive(Default)]
pub(crate) struct RowPins(Vec<Weak<RowPin>>);

impl RowPins {
    pub(crate) fn pin(&mut self, compacted: i64, is_for_export: bool) -> Arc<RowPin> {
        self.0.retain(|pin| pin.strong_count() > 0);
        let last = self.0.last().and_then(Weak::upgrade);
        last.filter(|pin| {
            **pin
                == RowPin {
                    compacted,
                    is_for_export,
                }
        })
        .unwrap_or_else(|| {
            let pin = Arc::new(RowPin {
                compacted,
                is_for_export,
            });
            self.0.push(Arc::downgrade(&pin));
            pin
        })
    }

    /// The highest compacted revision up to which rows may be pruned.
    pub(crate) fn prunable(&self) -> i64 {
        let pins = self.0.iter().filter_map(Weak::upgrade);
        pins.map(|pin| pin.compacted).min().unwrap_or(i64::MAX)
    }

    /// Releases the pins of deferred responses below `compacted`, so that a slow client cannot
    /// block pruning.
    pub(crate) fn remove_before(&mut self, compacted: i64) {
        let is_kept = |pin: Arc<RowPin>| pin.is_for_export || pin.compacted >= compacted;
        self.0.retain(|pin| pin.upgrade().is_some_and(is_kept));
    }
}
