//! Memory accounting for watches: charges their number and their keys to the account of their user.

use crate::kv::read::key_bytes;
use holdfast_auth::KeyRange;
use holdfast_runtime::shares::{Account, Charge, OverShare, Resource};
use std::sync::Arc;

/// The memory of a watch's slot in the shard's tables. It stays allocated, and charged, after the
/// watch has ended, until another watch reuses the slot or the shard has no watches.
const SLOT_BYTES: u64 = 384;

/// What the watches of one shard have charged to their account.
pub(super) struct WatchCharges {
    watches: Charge,
    /// The charge for the watched keys, which may be as long as a request, and for unused slots.
    bytes: Charge,
    unused_slots: u64,
}

impl WatchCharges {
    pub(super) fn new(account: &Arc<Account>) -> WatchCharges {
        WatchCharges {
            watches: account.empty(Resource::Watches),
            bytes: account.empty(Resource::WatchKeys),
            unused_slots: 0,
        }
    }

    /// The length of the longest response for which the account can ever have memory.
    pub(super) fn delivery_bytes_max(&self) -> usize {
        let max_bytes = self.watches.account().ceiling(Resource::LongEvents);
        usize::try_from(max_bytes).unwrap_or(usize::MAX)
    }

    pub(super) fn add(&mut self, keys: &KeyRange) -> Result<(), OverShare> {
        let (count, reused) = (self.watches.amount(), self.unused_slots.min(1));
        self.watches.resize(count + 1)?;
        let bytes = self.bytes.amount() + key_bytes(keys) as u64 - reused * SLOT_BYTES;
        self.bytes
            .resize(bytes)
            .inspect_err(|_| self.watches.set(count))?;
        self.unused_slots -= reused;
        Ok(())
    }

    pub(super) fn remove(&mut self, keys: &KeyRange) {
        self.watches.set(self.watches.amount() - 1);
        if self.watches.amount() == 0 {
            self.unused_slots = 0;
            self.bytes.set(0);
        } else {
            self.unused_slots += 1;
            self.bytes
                .set(self.bytes.amount() + SLOT_BYTES - key_bytes(keys) as u64);
        }
    }
}
