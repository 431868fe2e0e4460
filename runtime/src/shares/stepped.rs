//! The lowest level of the account tree: what one connection or stream holds.

use crate::shares::{Account, Charge, OverShare, Resource};
use std::sync::Arc;

/// A step is this many times the included bytes.
const STEP_FACTOR: u64 = 4;

/// A number of bytes that changes with every request. It is charged in steps, so that most changes
/// need no lock that other threads use.
///
/// With 100 included bytes, a step is 400: nothing is charged for up to 100 bytes, and 400 are
/// charged for 101 to 500 bytes.
pub struct SteppedCharge {
    charge: Charge,
    /// Bytes that need no charge, and so are never refused.
    included: u64,
}

impl SteppedCharge {
    /// Creates a charge of zero. The first `included` bytes are free.
    pub fn new(account: &Arc<Account>, resource: Resource, included: u64) -> SteppedCharge {
        SteppedCharge {
            charge: account.empty(resource),
            included,
        }
    }

    /// The amount to charge for `bytes`. The current amount stays while it is less than two steps
    /// too high, so that a size near a boundary does not change the charge each time.
    fn amount_for(&self, bytes: u64) -> u64 {
        let (needed, charged) = (bytes.saturating_sub(self.included), self.charge.amount());
        let step = (STEP_FACTOR * self.included).max(1);
        match needed > 0 && (needed..needed + 2 * step).contains(&charged) {
            true => charged,
            false => needed.next_multiple_of(step),
        }
    }

    /// Like [`Charge::resize`].
    ///
    /// # Errors
    /// The account's share does not permit it.
    #[inline]
    pub fn resize(&mut self, bytes: u64) -> Result<(), OverShare> {
        if bytes <= self.included && self.charge.amount == 0 {
            return Ok(());
        }
        self.charge.resize(self.amount_for(bytes))
    }

    /// Like [`Charge::set`].
    pub fn set(&mut self, bytes: u64) {
        self.charge.set(self.amount_for(bytes));
    }

    /// Lowers the charge to what `bytes` need. Never raises it.
    #[inline]
    pub fn shrink(&mut self, bytes: u64) {
        if self.charge.amount == 0 {
            return;
        }
        let amount = self.amount_for(bytes).min(self.charge.amount());
        self.charge.set(amount);
    }

    /// Charges the bytes to another account, regardless of its share.
    pub fn move_to(&mut self, account: &Arc<Account>) {
        let mut moved = account.empty(self.charge.resource());
        moved.set(self.charge.amount());
        self.charge = moved;
    }

    /// Charges the bytes to another account.
    ///
    /// # Errors
    /// Its share does not permit them. The charge is unchanged then.
    pub fn try_move_to(&mut self, account: &Arc<Account>) -> Result<(), OverShare> {
        let amount = self.charge.amount();
        // Released first: otherwise the bytes would count twice in the pool during the check.
        self.charge.set(0);
        let moved = account.try_take(self.charge.resource(), amount);
        self.charge = moved.inspect_err(|_| self.charge.set(amount))?;
        Ok(())
    }
}
