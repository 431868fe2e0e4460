//! Taking and releasing resources.

use crate::waiting::Waiting;
use crate::{Account, Resource};
use parking_lot::MutexGuard;
use std::fmt;
use std::sync::Arc;

/// An amount of a resource that an account holds, until this is dropped.
pub struct Charge {
    pub(crate) account: Arc<Account>,
    pub(crate) resource: Resource,
    pub(crate) amount: u64,
}

/// An account may not hold more of a resource now. The text names no other account.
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
    pub(crate) fn lock(&self, resource: Resource) -> MutexGuard<'_, Waiting> {
        self.tenant.ledger.pools[resource.pool() as usize].lock()
    }

    /// Whether its share permits `amount` more of a resource.
    pub fn has_room(&self, resource: Resource, amount: u64) -> bool {
        self.holdings().of(resource).saturating_add(amount) <= self.limit(resource)
    }

    /// A charge of nothing, which can grow.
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
    /// Who holds it.
    pub fn account(&self) -> &Arc<Account> {
        &self.account
    }

    /// What is held.
    pub fn resource(&self) -> Resource {
        self.resource
    }

    /// How much is held.
    pub fn amount(&self) -> u64 {
        self.amount
    }

    /// Changes the amount.
    ///
    /// # Errors
    /// It would grow beyond the account's share, or the account already waits for the resource.
    pub fn resize(&mut self, amount: u64) -> Result<(), OverShare> {
        if amount <= self.amount {
            self.set(amount);
            return Ok(());
        }
        let (account, resource) = (&self.account, self.resource);
        let waiting = account.lock(resource);
        if waiting.has(account, resource) || !account.has_room(resource, amount - self.amount) {
            return Err(account.refuse(resource));
        }
        account.book(resource, self.amount, amount);
        self.amount = amount;
        Ok(())
    }

    /// Changes the amount regardless of the share: to release, or for what is in use already.
    pub fn set(&mut self, amount: u64) {
        let before = std::mem::replace(&mut self.amount, amount);
        if before == amount {
            return;
        }
        let waiting = self.account.lock(self.resource);
        self.account.book(self.resource, before, amount);
        if amount < before {
            Waiting::serve(waiting);
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
    }
}
