//! Waiting for a resource. The account that would then hold the least is served first.

use crate::{Account, Charge, Resource, Weight};
use parking_lot::MutexGuard;
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

/// Those who wait for one pool.
#[derive(Default)]
pub(crate) struct Waiting {
    queues: BTreeMap<(u64, Resource), Queue>,
    tickets: u64,
}

/// The requests of one account for one resource; never empty.
struct Queue {
    account: Arc<Account>,
    /// Amounts by ticket. A ticket that is no longer here has been served.
    wanted: BTreeMap<u64, (u64, Waker)>,
    /// When it was created or last served. Decides between accounts that hold the same.
    turn: u64,
    /// The same for its tenant, and equal in all queues of that tenant. It decides before the weights
    /// of users, which a tenant chooses itself.
    tenant_turn: u64,
}

impl Queue {
    /// What its first request would make of the holdings of tenant and user in the pool.
    fn after_first(&self, resource: Resource) -> (u64, u64, u64) {
        let amount = self.wanted.values().next().map_or(0, |(amount, _)| *amount);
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

impl Waiting {
    pub(crate) fn has(&self, account: &Account, resource: Resource) -> bool {
        self.queues.contains_key(&(account.node.id, resource))
    }

    /// Whether an account waits that has nothing of the pool.
    pub(crate) fn has_newcomer(&self) -> bool {
        let mut queues = self.queues.iter();
        queues.any(|((_, resource), queue)| queue.account.holdings().in_pool(resource.pool()) == 0)
    }

    fn queues_of(&mut self, tenant: u64) -> impl Iterator<Item = &mut Queue> {
        let queues = self.queues.values_mut();
        queues.filter(move |queue| queue.account.tenant.node.id == tenant)
    }

    /// Serves all requests that can be served, and releases the lock.
    pub(crate) fn serve(mut waiting: MutexGuard<'_, Waiting>) {
        let mut served = Vec::new();
        while let Some(key) = waiting.next() {
            waiting.tickets += 1;
            let turn = waiting.tickets;
            let Some(queue) = waiting.queues.get_mut(&key) else {
                break;
            };
            if let Some((_, (amount, waker))) = queue.wanted.pop_first() {
                queue.account.book(key.1, 0, amount);
                served.push(waker);
            }
            queue.turn = turn;
            let tenant = queue.account.tenant.node.id;
            if queue.wanted.is_empty() {
                waiting.queues.remove(&key);
            }
            for queue in waiting.queues_of(tenant) {
                queue.tenant_turn = turn;
            }
        }
        drop(waiting);
        served.into_iter().for_each(Waker::wake);
    }

    /// The queue to serve. While a tenant or user waits for others to release something, those on
    /// its level who would hold more wait, too. Otherwise they would always take it again.
    fn next(&self) -> Option<(u64, Resource)> {
        if self.queues.is_empty() {
            return None;
        }
        let mut least_tenant = (u64::MAX, 0);
        let mut least_users: BTreeMap<u64, (u64, u64)> = BTreeMap::new();
        let mut fitting = Vec::new();
        for (key, queue) in &self.queues {
            let (account, flow) = (&queue.account, queue.account.flow());
            let (amount, tenant, user) = queue.after_first(key.1);
            let limits = account.limits(key.1);
            let tenant_rank = (weighted(tenant, flow.tenant_weight), flow.tenant);
            let user_rank = (weighted(user, flow.user_weight), flow.user);
            if account.holdings().of(key.1).saturating_add(amount) <= limits.resource {
                fitting.push((tenant_rank, user_rank, queue, *key));
                continue;
            }
            // Each level can use about seven eighths of the limit above it.
            if tenant > limits.tenant * 3 / 4 {
                least_tenant = least_tenant.min(tenant_rank);
            }
            if user > limits.user * 7 / 8 {
                let least = least_users.entry(flow.tenant).or_insert(user_rank);
                *least = user_rank.min(*least);
            }
        }
        let may_pass = |own: &(u64, u64), least: &(u64, u64)| own.0 <= least.0 || own.1 == least.1;
        fitting.retain(|(tenant, user, ..)| {
            let least_user = least_users.get(&tenant.1);
            may_pass(tenant, &least_tenant) && least_user.is_none_or(|least| may_pass(user, least))
        });
        let first = fitting.into_iter().min_by_key(|(tenant, user, queue, _)| {
            (tenant.0, queue.tenant_turn, user.0, queue.turn)
        });
        first.map(|(.., key)| key)
    }
}

/// The future of [`Account::take`]. Dropping it withdraws the request.
pub struct Take {
    account: Arc<Account>,
    resource: Resource,
    amount: u64,
    /// Set from the first poll until the result is returned.
    ticket: Option<u64>,
}

impl Account {
    /// Waits until its share permits an amount of a resource, behind its own earlier requests.
    pub fn take(self: &Arc<Self>, resource: Resource, amount: u64) -> Take {
        Take {
            account: self.clone(),
            resource,
            amount,
            ticket: None,
        }
    }
}

impl Take {
    fn key(&self) -> (u64, Resource) {
        (self.account.node.id, self.resource)
    }

    /// Takes the amount, or returns a ticket for it.
    fn begin(&self) -> Option<u64> {
        let mut waiting = self.account.lock(self.resource);
        if waiting.queues.is_empty() && self.account.has_room(self.resource, self.amount) {
            self.account.book(self.resource, 0, self.amount);
            return None;
        }
        waiting.tickets += 1;
        let ticket = waiting.tickets;
        let sibling = waiting.queues_of(self.account.tenant.node.id).next();
        let tenant_turn = sibling.map_or(ticket, |queue| queue.tenant_turn);
        let queue = waiting.queues.entry(self.key()).or_insert_with(|| Queue {
            account: self.account.clone(),
            wanted: BTreeMap::new(),
            turn: ticket,
            tenant_turn,
        });
        let wanted = (self.amount, Waker::noop().clone());
        queue.wanted.insert(ticket, wanted);
        if queue.wanted.len() == 1 {
            Waiting::serve(waiting);
        }
        Some(ticket)
    }
}

impl Future for Take {
    type Output = Charge;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Charge> {
        let is_first = self.ticket.is_none();
        if is_first {
            self.ticket = self.begin();
        }
        if let Some(ticket) = self.ticket {
            let mut waiting = self.account.lock(self.resource);
            let queue = waiting.queues.get_mut(&self.key());
            if let Some((_, waker)) = queue.and_then(|queue| queue.wanted.get_mut(&ticket)) {
                waker.clone_from(context.waker());
                if is_first {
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

impl Drop for Take {
    fn drop(&mut self) {
        let Some(ticket) = self.ticket else { return };
        let mut waiting = self.account.lock(self.resource);
        let queue = waiting.queues.get_mut(&self.key());
        match queue.filter(|queue| queue.wanted.contains_key(&ticket)) {
            Some(queue) if queue.wanted.len() > 1 => drop(queue.wanted.remove(&ticket)),
            Some(_) => drop(waiting.queues.remove(&self.key())),
            None => self.account.book(self.resource, self.amount, 0),
        }
        Waiting::serve(waiting);
    }
}
