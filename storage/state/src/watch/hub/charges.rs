//! What the watches of a shard cost their account.

use crate::kv::read::key_bytes;
use holdfast_auth::KeyRange;
use holdfast_shares::{Account, Charge, OverShare, Resource};
use std::sync::Arc;

/// The memory of a watch that stays in the shard's tables when it ends, until another watch takes
/// its place, or the shard has none.
const PLACE_BYTES: u64 = 384;

pub(super) struct WatchCharges {
    watches: Charge,
    /// For keys, which may be as long as a request, and for unused places.
    bytes: Charge,
    unused_places: u64,
}

impl WatchCharges {
    pub(super) fn new(account: &Arc<Account>) -> WatchCharges {
        WatchCharges {
            watches: account.empty(Resource::Watches),
            bytes: account.empty(Resource::WatchKeys),
            unused_places: 0,
        }
    }

    pub(super) fn delivery_bytes_max(&self) -> usize {
        let most = self.watches.account().ceiling(Resource::LongEvents);
        usize::try_from(most).unwrap_or(usize::MAX)
    }

    pub(super) fn add(&mut self, keys: &KeyRange) -> Result<(), OverShare> {
        let (count, reused) = (self.watches.amount(), self.unused_places.min(1));
        self.watches.resize(count + 1)?;
        let bytes = self.bytes.amount() + key_bytes(keys) as u64 - reused * PLACE_BYTES;
        self.bytes
            .resize(bytes)
            .inspect_err(|_| self.watches.set(count))?;
        self.unused_places -= reused;
        Ok(())
    }

    pub(super) fn remove(&mut self, keys: &KeyRange) {
        self.watches.set(self.watches.amount() - 1);
        if self.watches.amount() == 0 {
            self.unused_places = 0;
            self.bytes.set(0);
        } else {
            self.unused_places += 1;
            self.bytes
                .set(self.bytes.amount() + PLACE_BYTES - key_bytes(keys) as u64);
        }
    }
}
