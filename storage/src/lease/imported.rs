//! What the end of an import must know about the keys of leases, so that it needs no scan.

use super::attached::Attached;
use std::collections::{BTreeMap, BTreeSet};

/// Empty unless an import is in progress.
#[derive(Default)]
pub(super) struct Imported {
    /// The keys of leases that do not exist yet. An import sends the keys first.
    pub(super) without_lease: BTreeMap<i64, Attached>,
    /// The number of keys and the id of each lease that has more than one key.
    pub(super) by_key_count: BTreeSet<(usize, i64)>,
}

impl Imported {
    /// Changes the keys of a lease, which are `keys` if it exists.
    pub(super) fn change(
        &mut self,
        id: i64,
        keys: Option<&mut Attached>,
        change: impl FnOnce(&mut Attached),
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
