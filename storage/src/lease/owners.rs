//! The leases of each owner.

use super::record::Owner;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

/// Identifies an owner in one table while it has leases. All leases without an owner share one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OwnerId(pub u64);

/// The owners that have leases.
#[derive(Default)]
pub(super) struct Owners {
    /// The empty name is for leases without an owner.
    by_name: BTreeMap<Box<[u8]>, OwnerId>,
    by_id: BTreeMap<OwnerId, (Option<Owner>, BTreeSet<i64>)>,
    last_id: u64,
}

fn name_of(owner: Option<&Owner>) -> &[u8] {
    owner.map_or(&[], Owner::as_bytes)
}

impl Owners {
    pub(super) fn add(&mut self, owner: Option<Owner>, lease: i64) -> OwnerId {
        let name = name_of(owner.as_ref());
        let id = self.find(name).unwrap_or_else(|| {
            self.last_id += 1;
            self.by_name.insert(name.into(), OwnerId(self.last_id));
            OwnerId(self.last_id)
        });
        let (_, leases) = self.by_id.entry(id).or_insert((owner, BTreeSet::new()));
        leases.insert(lease);
        id
    }

    pub(super) fn remove(&mut self, id: OwnerId, lease: i64) {
        if let Some((owner, leases)) = self.by_id.get_mut(&id) {
            leases.remove(&lease);
            if leases.is_empty() {
                self.by_name.remove(name_of(owner.as_ref()));
                self.by_id.remove(&id);
            }
        }
    }

    pub(super) fn find(&self, name: &[u8]) -> Option<OwnerId> {
        self.by_name.get(name).copied()
    }

    pub(super) fn get(&self, id: OwnerId) -> Option<&Owner> {
        self.by_id.get(&id)?.0.as_ref()
    }

    pub(super) fn iter(&self) -> impl ExactSizeIterator<Item = (&[u8], OwnerId)> {
        self.by_name.iter().map(|(name, id)| (&**name, *id))
    }

    pub(super) fn lease_count(&self, id: OwnerId) -> usize {
        self.by_id.get(&id).map_or(0, |(_, leases)| leases.len())
    }

    /// An owner's leases with ids greater than `last`, in order. All of them if `last` is `None`.
    pub(super) fn leases_after(&self, id: OwnerId, last: Option<i64>) -> impl Iterator<Item = i64> {
        let start = last.map_or(Bound::Unbounded, Bound::Excluded);
        let found = self.by_id.get(&id).into_iter();
        found.flat_map(move |(_, leases)| leases.range((start, Bound::Unbounded)).copied())
    }
}
