//! How much of a resource one account may hold: dynamic thresholds (Choudhury and Hahne, 1998).
//!
//! An account may allocate while `held ≤ 16 × free`, where `free` is the unused part of its level's
//! capacity, minus a reserve of 1/16. So the account's limit falls as the level fills, and an
//! account that arrives later still finds room.
//!
//! With a capacity of 1,600, the reserve is 100, and a single account may hold 1,500 × 16/17 =
//! 1,411. A second account may then hold 89 × 16/17 = 83.

use crate::shares::Weight;

/// The factor in `held ≤ ALPHA × free` for the default weight. Other weights scale it.
const ALPHA: u64 = 16;

/// The reserve is the capacity divided by this number. Only [`Threshold::fair_share`] allocates
/// from it. Without a reserve, five greedy accounts in a row would leave a millionth.
const RESERVE_DIVISOR: u64 = 16;

/// The maximum number of accounts among which a fair share is divided. Most accounts hold very
/// little, and thousands of them must not reduce the fair share to nothing.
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

    /// The account's minimum limit, regardless of its weight: the available capacity, divided
    /// equally among the other holders, this account, and one account that may arrive next.
    pub fn fair_share(self) -> u64 {
        let sharers = self.others.saturating_add(2).min(SHARERS_MAX);
        self.available().div_ceil(sharers)
    }

    /// The maximum that the account may hold: 88 % of the capacity if it is alone.
    pub fn limit(self, weight: Weight) -> u64 {
        let reserve = self.capacity / RESERVE_DIVISOR;
        let shared = u128::from(self.available().saturating_sub(reserve));
        let alpha = u128::from(ALPHA * weight.get());
        // This solves `held = alpha * (shared - held)`.
        let limit = shared * alpha / (alpha + u128::from(Weight::DEFAULT.get()));
        (limit as u64).max(self.fair_share())
    }
}
