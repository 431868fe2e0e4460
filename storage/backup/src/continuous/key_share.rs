//! Divides the keys of a tenant by their hashes, so that a backup can be checked in several passes
//! of bounded memory. The rows of one key do not depend on those of another.

use std::hash::{BuildHasher, RandomState};

/// Limits the passes to 1,024.
const BITS_MAX: u32 = 10;

/// The keys whose hash ends in the `bits` lowest bits of `value`.
#[derive(Clone, Copy, Default)]
struct Share {
    bits: u32,
    value: u64,
}

/// The share of the current pass, and those of later ones.
pub(crate) struct KeyShares {
    current: Share,
    later: Vec<Share>,
    bytes_max: usize,
    hasher: RandomState,
}

impl KeyShares {
    /// Begins with all keys. A pass may use `bytes_max` for them.
    pub(crate) fn new(bytes_max: usize) -> KeyShares {
        KeyShares {
            current: Share::default(),
            later: Vec::new(),
            bytes_max,
            hasher: RandomState::new(),
        }
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        let Share { bits, value } = self.current;
        bits == 0 || self.hasher.hash_one(key) % (1 << bits) == value
    }

    /// If the keys take too many `bytes`, leaves half of them to a later pass, and returns true.
    pub(crate) fn halve_above(&mut self, bytes: usize) -> bool {
        let Share { bits, value } = self.current;
        if bytes <= self.bytes_max || bits == BITS_MAX {
            return false;
        }
        self.current.bits += 1;
        self.later.push(Share {
            bits: bits + 1,
            value: value + (1 << bits),
        });
        true
    }

    /// Begins the next pass, if there is one.
    pub(crate) fn advance(&mut self) -> bool {
        self.later.pop().map(|next| self.current = next).is_some()
    }
}
