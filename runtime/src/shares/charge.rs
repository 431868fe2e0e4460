//! Taking and releasing resources.

use crate::shares::waiting::WaitQueues;
use crate::shares::{Account, Resource};
use parking_lot::MutexGuard;
use std::fmt;
use std::sync::Arc;

/// An amount of a resource that an account holds, until this is dropped.
pub struct Charge {
    pub(crate) account: Arc<Account>,
    pub(crate) resource: Resource,
    pub(crate) amount: u64,
}

/// The error for an account that has reached its share of a resource. Clients see the message, so
/// it names no other account.
#[derive(Clone)]
pub struct OverShare {
    account: Arc<Account>,
    resource: Resource,
    held: u64,
    limit: u64,
}

impl fmt::Display for OverShare {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (account, noun) = (&self.account, self.resource.noun());
        write!(f, "{account} holds {} of {} {noun}", self.held, self.limit)
    }
}

impl fmt::Debug for OverShare {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for OverShare {}

impl Account {
    pub(crate) fn lock(&self, resource: Resource) -> MutexGuard<'_, WaitQueues> {
        self.tenant.ledger.pools[resource.pool() as usize].lock()
    }

    /// Whether the account's share permits `amount` more of a resource.
    pub fn has_room(&self, resource: Resource, amount: u64) -> bool {
        self.holdings().of(resource).saturating_add(amount) <= self.limit(resource)
    }

    /// Creates a charge of zero, which [`Charge::resize`] can increase.
    pub fn empty(self: &Arc<Self>, resource: Resource) -> Charge {
        Charge {
            account: self.clone(),
            resource,
            amount: 0,
        }
    }

    /// Takes an amount of a resource without waiting.
    ///
    /// # Errors
    /// See [`Charge::resize`].
    pub fn try_take(
        self: &Arc<Self>,
        resource: Resource,
        amount: u64,
    ) -> Result<Charge, OverShare> {
        let mut charge = self.empty(resource);
        charge.resize(amount)?;
        Ok(charge)
    }

    /// Counts a refusal, and returns its reason.
    pub fn refuse(self: &Arc<Self>, resource: Resource) -> OverShare {
        self.count_throttled();
        OverShare {
            account: self.clone(),
            resource,
            held: self.holdings().of(resource),
            limit: self.limit(resource),
        }
    }
}

impl Charge {
    /// The account that is charged.
    pub fn account(&self) -> &Arc<Account> {
        &self.account
    }

    /// The resource that is charged.
    pub fn resource(&self) -> Resource {
        self.resource
    }

    /// The charged amount, in the unit of the resource.
    pub fn amount(&self) -> u64 {
        self.amount
    }

    /// Changes the amount.
    ///
    /// # Errors
    ///
    /// The charge would exceed the account's share, or would overtake a waiting request of the
    /// account for the same resource.
    pub fn resize(&mut self, amount: u64) -> Result<(), OverShare> {
        if amount <= self.amount {
            self.set(amount);
            return Ok(());
        }
        let (account, resource) = (&self.account, self.resource);
        let waiting = account.lock(resource);
        if waiting.has_request(account, resource)
            || !account.has_room(resource, amount - self.amount)
        {
            return Err(account.refuse(resource));
        }
        account.update_holdings(resource, self.amount, amount);
        self.amount = amount;
        Ok(())
    }

    /// Changes the amount without checking the share: to release a part, or to account for
    /// resources that are already in use.
    pub fn set(&mut self, amount: u64) {
        let before = std::mem::replace(&mut self.amount, amount);
        if before == amount {
            return;
        }
        let waiting = self.account.lock(self.resource);
        self.account.update_holdings(self.resource, before, amount);
        if amount < before {
            WaitQueues::serve(waiting);
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
    }
}
