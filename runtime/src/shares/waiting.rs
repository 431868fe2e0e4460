//! The requests that wait until their account's share permits an amount of a resource.
//!
//! After each release, the account that would hold the least after its request, relative to its
//! weight, is served first. Tenants are compared before users. In order of arrival, an account with
//! many requests would get most of the pool.

use crate::shares::{Account, Charge, Resource, Weight};
use parking_lot::MutexGuard;
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

/// The waiting requests for one pool, by account ID and resource.
#[derive(Default)]
pub(crate) struct WaitQueues {
    queues: BTreeMap<(u64, Resource), AccountQueue>,
    /// A logical clock, which advances when a request arrives or is served.
    last_ticket: u64,
}

/// The requests of one account for one resource; never empty.
struct AccountQueue {
    account: Arc<Account>,
    /// Amounts by ticket. A ticket that is no longer here has been served.
    requests: BTreeMap<u64, (u64, Waker)>,
    /// The ticket at which the queue was created or last served. Among accounts with equal
    /// holdings, the lowest is served first.
    last_served: u64,
    /// Like `last_served`, but shared by all queues of the tenant. It is compared before the users'
    /// weights, because a tenant sets those itself and must not gain from raising them.
    tenant_last_served: u64,
}

impl AccountQueue {
    /// The amount of the first request, and what the tenant and the user would then hold of the
    /// pool.
    fn holdings_after_first(&self, resource: Resource) -> (u64, u64, u64) {
        let amount = self
            .requests
            .values()
            .next()
            .map_or(0, |(amount, _)| *amount);
        let size = amount.saturating_mul(resource.size());
        let tenant = self.account.tenant.holdings().in_pool(resource.pool());
        let user = self.account.holdings().in_pool(resource.pool());
        (
            amount,
            tenant.saturating_add(size),
            user.saturating_add(size),
        )
    }
}

fn weighted(amount: u64, weight: Weight) -> u64 {
    amount.saturating_mul(Weight::MAX.get()) / weight.get()
}

impl WaitQueues {
    pub(crate) fn has_request(&self, account: &Account, resource: Resource) -> bool {
        self.queues.contains_key(&(account.node.id, resource))
    }

    /// Whether an account waits that has nothing of the pool.
    pub(crate) fn has_waiter_without_holdings(&self) -> bool {
        let mut queues = self.queues.iter();
        queues.any(|((_, resource), queue)| queue.account.holdings().in_pool(resource.pool()) == 0)
    }

    fn queues_of(&mut self, tenant: u64) -> impl Iterator<Item = &mut AccountQueue> {
        let queues = self.queues.values_mut();
        queues.filter(move |queue| queue.account.tenant.node.id == tenant)
    }

    /// Serves all requests that can be served, and releases the lock.
    pub(crate) fn serve(mut waiting: MutexGuard<'_, WaitQueues>) {
        let mut served = Vec::new();
        while let Some(key) = waiting.select_next() {
            waiting.last_ticket += 1;
            let last_served = waiting.last_ticket;
            let Some(queue) = waiting.queues.get_mut(&key) else {
                break;
            };
            if let Some((_, (amount, waker))) = queue.requests.pop_first() {
                queue.account.update_holdings(key.1, 0, amount);
                served.push(waker);
            }
            queue.last_served = last_served;
            let tenant = queue.account.tenant.node.id;
            if queue.requests.is_empty() {
                waiting.queues.remove(&key);
            }
            for queue in waiting.queues_of(tenant) {
                queue.tenant_last_served = last_served;
            }
        }
        drop(waiting);
        served.into_iter().for_each(Waker::wake);
    }

    /// Selects the queue to serve next. While a tenant or user is blocked by its limit, accounts on
    /// the same level that would hold more must wait, too. Otherwise their small requests would
    /// take all that is released, and a large request would starve.
    ///
    /// A rank is a pair of the weighted holdings after the request, and the account's ID.
    fn select_next(&self) -> Option<(u64, Resource)> {
        if self.queues.is_empty() {
            return None;
        }
        let mut min_blocked_tenant = (u64::MAX, 0);
        let mut min_blocked_users: BTreeMap<u64, (u64, u64)> = BTreeMap::new();
        let mut candidates = Vec::new();
        for (key, queue) in &self.queues {
            let (account, flow) = (&queue.account, queue.account.flow());
            let (amount, tenant, user) = queue.holdings_after_first(key.1);
            let limits = account.limits(key.1);
            let tenant_rank = (weighted(tenant, flow.tenant_weight), flow.tenant);
            let user_rank = (weighted(user, flow.user_weight), flow.user);
            if account.holdings().of(key.1).saturating_add(amount) <= limits.resource {
                candidates.push((tenant_rank, user_rank, queue, *key));
                continue;
            }
            // Find the level that blocks the request. Each level can use about 7/8 of the limit
            // above it, so a resource gets 7/8 of the user's limit and 3/4 of the tenant's.
            if tenant > limits.tenant * 3 / 4 {
                min_blocked_tenant = min_blocked_tenant.min(tenant_rank);
            }
            if user > limits.user * 7 / 8 {
                let blocked = min_blocked_users.entry(flow.tenant).or_insert(user_rank);
                *blocked = user_rank.min(*blocked);
            }
        }
        // A request may overtake a blocked one if its account would hold no more, or is the same
        // account.
        let may_pass =
            |own: &(u64, u64), blocked: &(u64, u64)| own.0 <= blocked.0 || own.1 == blocked.1;
        candidates.retain(|(tenant, user, ..)| {
            let min_blocked_user = min_blocked_users.get(&tenant.1);
            may_pass(tenant, &min_blocked_tenant)
                && min_blocked_user.is_none_or(|blocked| may_pass(user, blocked))
        });
        let first = candidates
            .into_iter()
            .min_by_key(|(tenant, user, queue, _)| {
                (
                    tenant.0,
                    queue.tenant_last_served,
                    user.0,
                    queue.last_served,
                )
            });
        first.map(|(.., key)| key)
    }
}

/// The future of [`Account::take`]. Dropping it withdraws the request.
pub struct PendingCharge {
    account: Arc<Account>,
    resource: Resource,
    amount: u64,
    /// Set from the first poll until the result is returned.
    ticket: Option<u64>,
}

impl Account {
    /// Waits until the account's share permits an amount of a resource. The account's earlier
    /// requests for that resource are served first.
    pub fn take(self: &Arc<Self>, resource: Resource, amount: u64) -> PendingCharge {
        PendingCharge {
            account: self.clone(),
            resource,
            amount,
            ticket: None,
        }
    }
}

impl PendingCharge {
    fn key(&self) -> (u64, Resource) {
        (self.account.node.id, self.resource)
    }

    /// Allocates the amount at once, or queues the request and returns its ticket.
    fn allocate_or_enqueue(&self) -> Option<u64> {
        let mut waiting = self.account.lock(self.resource);
        if waiting.queues.is_empty() && self.account.has_room(self.resource, self.amount) {
            self.account.update_holdings(self.resource, 0, self.amount);
            return None;
        }
        waiting.last_ticket += 1;
        let ticket = waiting.last_ticket;
        let sibling = waiting.queues_of(self.account.tenant.node.id).next();
        let tenant_last_served = sibling.map_or(ticket, |queue| queue.tenant_last_served);
        let queue = waiting
            .queues
            .entry(self.key())
            .or_insert_with(|| AccountQueue {
                account: self.account.clone(),
                requests: BTreeMap::new(),
                last_served: ticket,
                tenant_last_served,
            });
        let request = (self.amount, Waker::noop().clone());
        queue.requests.insert(ticket, request);
        // A request behind others of its queue cannot be served yet.
        if queue.requests.len() == 1 {
            WaitQueues::serve(waiting);
        }
        Some(ticket)
    }
}

impl Future for PendingCharge {
    type Output = Charge;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Charge> {
        let is_first_poll = self.ticket.is_none();
        if is_first_poll {
            self.ticket = self.allocate_or_enqueue();
        }
        if let Some(ticket) = self.ticket {
            let mut waiting = self.account.lock(self.resource);
            let queue = waiting.queues.get_mut(&self.key());
            if let Some((_, waker)) = queue.and_then(|queue| queue.requests.get_mut(&ticket)) {
                waker.clone_from(context.waker());
                if is_first_poll {
                    self.account.count_throttled();
                }
                return Poll::Pending;
            }
        }
        self.ticket = None;
        Poll::Ready(Charge {
            account: self.account.clone(),
            resource: self.resource,
            amount: self.amount,
        })
    }
}

impl Drop for PendingCharge {
    fn drop(&mut self) {
        let Some(ticket) = self.ticket else { return };
        let mut waiting = self.account.lock(self.resource);
        let queue = waiting.queues.get_mut(&self.key());
        match queue.filter(|queue| queue.requests.contains_key(&ticket)) {
            Some(queue) if queue.requests.len() > 1 => drop(queue.requests.remove(&ticket)),
            Some(_) => drop(waiting.queues.remove(&self.key())),
            // The request was served, but its `Charge` was never created: release the amount here.
            None => self.account.update_holdings(self.resource, self.amount, 0),
        }
        WaitQueues::serve(waiting);
    }
}
