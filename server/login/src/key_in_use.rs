//! Tracks the keys that signed the tokens of current callers.
//!
//! A token is verified once, but a stream can stay open for days. So each caller holds the
//! [`KeyInUse`] of its token. When the key is *withdrawn* (retired, or removed by its issuer),
//! those callers are notified and their streams end.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use tokio::sync::watch;

/// A key that signed the token of at least one current caller.
#[derive(Debug, Default)]
pub struct KeyInUse(watch::Sender<bool>);

impl KeyInUse {
    pub(crate) fn withdraw(&self) {
        self.0.send_replace(true);
    }

    pub(crate) fn is_withdrawn(&self) -> bool {
        *self.0.borrow()
    }

    /// Waits until the key is withdrawn.
    pub(crate) async fn withdrawn(&self) {
        // The sender lives as long as `self`, so this cannot fail.
        let _ = self.0.subscribe().wait_for(|withdrawn| *withdrawn).await;
    }
}

/// This cluster's keys in use, by their IDs.
#[derive(Default)]
pub(crate) struct KeysInUse {
    keys: Mutex<HashMap<String, Weak<KeyInUse>>>,
}

impl KeysInUse {
    /// Returns the entry for a key, and creates it if necessary.
    pub(crate) fn get_or_create(&self, key: String) -> Arc<KeyInUse> {
        let mut keys = self.keys.lock();
        let known = keys.get(&key).and_then(Weak::upgrade);
        known.unwrap_or_else(|| {
            let created = Arc::new(KeyInUse::default());
            keys.insert(key, Arc::downgrade(&created));
            created
        })
    }

    /// Withdraws all keys that are no longer `accepted`.
    pub(crate) fn withdraw(&self, accepted: impl Fn(&str) -> bool) {
        self.keys.lock().retain(|key, in_use| {
            let Some(in_use) = in_use.upgrade() else {
                return false;
            };
            let is_accepted = accepted(key);
            if !is_accepted {
                in_use.withdraw();
            }
            is_accepted
        });
    }
}
