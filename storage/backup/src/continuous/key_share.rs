//! Divides the keys of a tenant by their hashes, so that a backup can be checked in several passes
//! of bounded memory. The rows of one key do not depend on those of another.

use std::hash::{BuildHasher, RandomState};

/// Limits the passes to 1,024.
const BITS_MAX: u32 = 10;

/// The keys whose hash ends in the `bits` lowest bits of `value`.
#[derive(Clone, Default)]
pub(crate) struct KeyShare {
    bits: u32,
    value: u64,
    hasher: RandomState,
}

impl KeyShare {
    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        self.bits == 0 || self.hasher.hash_one(key) % (1 << self.bits) == self.value
    }
}

/// The share of the current pass, and those of later ones.
pub(crate) struct KeyShares {
    current: KeyShare,
    later: Vec<KeyShare>,
    bytes_max: usize,
}

impl KeyShares {
    /// Begins with all keys. A pass may use `bytes_max` for them.
    pub(crate) fn new(bytes_max: usize) -> KeyShares {
        KeyShares {
            current: KeyShare::default(),
            later: Vec::new(),
            bytes_max,
        }
    }

    pub(crate) fn current(&self) -> &KeyShare {
        &self.current
    }

    /// If the keys take too many `bytes`, leaves half of them to a later pass, and returns true.
    pub(crate) fn halve_above(&mut self, bytes: usize) -> bool {
        let KeyShare { bits, value, .. } = self.current;
        if bytes <= self.bytes_max || bits == BITS_MAX {
            return false;
        }
        self.current.bits += 1;
        self.later.push(KeyShare {
            value: value + (1 << bits),
            ..self.current.clone()
        });
        true
    }

    /// Begins the next pass, if there is one.
    pub(crate) fn advance(&mut self) -> bool {
        self.later.pop().map(|next| self.current = next).is_some()
    }
}
