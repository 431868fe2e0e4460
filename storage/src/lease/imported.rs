//! Tracks the keys of leases during an import.
//!
//! The last command of an import checks that each key's lease exists, and that no lease has too
//! many keys. Both facts are maintained while the keys arrive, so that this command need not scan
//! all keys.

use super::attached::AttachedKeys;
use std::collections::{BTreeMap, BTreeSet};

/// Empty unless an import is in progress.
#[derive(Default)]
pub(super) struct ImportedKeys {
    /// The keys of leases that do not exist yet. An import sends the keys first.
    pub(super) without_lease: BTreeMap<i64, AttachedKeys>,
    /// The number of keys and the id of each lease that has more than one key.
    pub(super) by_key_count: BTreeSet<(usize, i64)>,
}

impl ImportedKeys {
    /// Applies `change` to the keys of lease `id`. `keys` is `None` if the lease does not exist
    /// yet.
    pub(super) fn change(
        &mut self,
        id: i64,
        keys: Option<&mut AttachedKeys>,
        change: impl FnOnce(&mut AttachedKeys),
    ) {
        let keys = keys.unwrap_or_else(|| self.without_lease.entry(id).or_default());
        self.by_key_count.remove(&(keys.len(), id));
        change(keys);
        match keys.len() {
            0 => drop(self.without_lease.remove(&id)),
            1 => {}
            count => drop(self.by_key_count.insert((count, id))),
        }
    }
}
