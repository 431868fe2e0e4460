//! How much of a resource one account may hold: dynamic thresholds (Choudhury and Hahne, 1998).

use crate::Weight;

/// An account with the default weight may hold this many times what stays free.
const ALPHA: u64 = 16;

/// One part in this many of a resource is a reserve, of which accounts only get a fair share.
/// Without it, five greedy accounts that come one after the other would leave a millionth.
const RESERVE_PARTS: u64 = 16;

/// A fair share is at least one part in this many. Most accounts hold very little, and thousands of
/// them must not make it useless.
const SHARERS_MAX: u64 = 16;

/// One level of the account tree, as one of its accounts sees it.
#[derive(Clone, Copy, Debug)]
pub struct Threshold {
    /// What all accounts of the level may hold together.
    pub capacity: u64,
    /// What the other accounts hold.
    pub held_by_others: u64,
    /// How many other accounts hold something.
    pub others: u64,
}

impl Threshold {
    fn available(self) -> u64 {
        self.capacity.saturating_sub(self.held_by_others)
    }

    /// What the account is never refused, whatever its weight: an equal part of what the others have
    /// left, shared with them and with one account that may come next.
    pub fn fair_share(self) -> u64 {
        let sharers = self.others.saturating_add(2).min(SHARERS_MAX);
        self.available().div_ceil(sharers)
    }

    /// The most that the account may hold: 88 % of the capacity if it is alone.
    pub fn limit(self, weight: Weight) -> u64 {
        let reserve = self.capacity / RESERVE_PARTS;
        let shared = u128::from(self.available().saturating_sub(reserve));
        let alpha = u128::from(ALPHA * weight.get());
        // This solves `held = alpha * (shared - held)`.
        let limit = shared * alpha / (alpha + u128::from(Weight::DEFAULT.get()));
        (limit as u64).max(self.fair_share())
    }
}
