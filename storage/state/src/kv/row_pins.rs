//! Keeps compacted rows from being pruned while a deferred answer or a move needs them.

use std::sync::{Arc, Weak};

/// While it exists, no compaction after this one is pruned.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct RowPin {
    compacted: i64,
    /// Whether [`RowPins::remove_before`] keeps it.
    is_lasting: bool,
}

/// The pins of one tenant. Consecutive equal ones are shared.
#[derive(Default)]
pub(crate) struct RowPins(Vec<Weak<RowPin>>);

impl RowPins {
    pub(crate) fn pin(&mut self, compacted: i64, is_lasting: bool) -> Arc<RowPin> {
        self.0.retain(|pin| pin.strong_count() > 0);
        let last = self.0.last().and_then(Weak::upgrade);
        last.filter(|pin| {
            **pin
                == RowPin {
                    compacted,
                    is_lasting,
                }
        })
        .unwrap_or_else(|| {
            let pin = Arc::new(RowPin {
                compacted,
                is_lasting,
            });
            self.0.push(Arc::downgrade(&pin));
            pin
        })
    }

    /// The last compaction that may be pruned.
    pub(crate) fn prunable(&self) -> i64 {
        let pins = self.0.iter().filter_map(Weak::upgrade);
        pins.map(|pin| pin.compacted).min().unwrap_or(i64::MAX)
    }

    pub(crate) fn remove_before(&mut self, compacted: i64) {
        let is_kept = |pin: Arc<RowPin>| pin.is_lasting || pin.compacted >= compacted;
        self.0.retain(|pin| pin.upgrade().is_some_and(is_kept));
    }
}
