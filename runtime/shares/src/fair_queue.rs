//! A queue that serves tenants, and the users of each, in proportion to their weights.

use crate::{Flow, Weight};
use std::collections::{BTreeMap, VecDeque};

/// Idle flows of a level whose recent costs are remembered, besides one for each waiting flow.
const IDLE_FLOWS_MAX: usize = 1_024;

/// Hierarchical start-time fair queueing (Goyal, Vin and Cheng, 1996).
///
/// The next item is that of the flow which was charged the least, relative to its weight. A flow
/// saves nothing while it is idle, but its first item comes before those of busy flows. Costs may
/// be [charged](FairQueue::charge) after the work, when they are known. Items of one flow keep their
/// order. With one flow, this is a plain queue.
pub struct FairQueue<T> {
    /// The flow of `plain`. `None` while items wait in `tenants`.
    only: Option<Flow>,
    plain: VecDeque<T>,
    tenants: Level<Level<VecDeque<(Flow, T)>>>,
}

/// The flows with the same parent.
struct Level<Q> {
    /// The virtual time: the start tag of the flow that was served last.
    now: u128,
    flows: BTreeMap<u64, Child<Q>>,
    /// The flows with items, by start tag and order of arrival.
    waiting: BTreeMap<(u128, u64), u64>,
    arrivals: u64,
}

#[derive(Default)]
struct Child<Q> {
    start: u128,
    /// The second part of its key in [`Level::waiting`], if it is there.
    arrival: Option<u64>,
    queue: Q,
}

impl<Q> Default for Level<Q> {
    fn default() -> Level<Q> {
        Level {
            now: 0,
            flows: BTreeMap::new(),
            waiting: BTreeMap::new(),
            arrivals: 0,
        }
    }
}

impl<Q: Default> Level<Q> {
    fn forget_idle(&mut self) {
        if self.flows.len() > 2 * self.waiting.len() + IDLE_FLOWS_MAX {
            self.flows.retain(|_, child| child.arrival.is_some());
        }
    }

    /// The queue of a flow, to which the caller must add an item.
    fn enqueue(&mut self, id: u64) -> &mut Q {
        self.forget_idle();
        let child = self.flows.entry(id).or_default();
        if child.arrival.is_none() {
            self.arrivals += 1;
            child.start = child.start.max(self.now);
            child.arrival = Some(self.arrivals);
            self.waiting.insert((child.start, self.arrivals), id);
        }
        &mut child.queue
    }

    /// Takes an item of the first flow. `take` also returns whether the flow has more.
    fn dequeue<T>(&mut self, take: impl FnOnce(&mut Q) -> Option<(T, bool)>) -> Option<(T, bool)> {
        let first = self.waiting.first_entry()?;
        let child = self.flows.get_mut(first.get())?;
        self.now = child.start;
        let (item, has_more) = take(&mut child.queue)?;
        if !has_more {
            child.arrival = None;
            first.remove();
        }
        Some((item, !self.waiting.is_empty()))
    }

    fn charge(&mut self, id: u64, weight: Weight, cost: u64) -> &mut Q {
        self.forget_idle();
        let child = self.flows.entry(id).or_default();
        let before = child.start;
        // Scaled, so that rounding does not distort small costs.
        let time = u128::from(cost) * u128::from((1 << 32) / weight.get());
        child.start = before.max(self.now) + time;
        if let Some(arrival) = child.arrival {
            self.waiting.remove(&(before, arrival));
            self.waiting.insert((child.start, arrival), id);
        }
        &mut child.queue
    }
}

impl<T> Default for FairQueue<T> {
    fn default() -> FairQueue<T> {
        FairQueue {
            only: None,
            plain: VecDeque::new(),
            tenants: Level::default(),
        }
    }
}

impl<T> FairQueue<T> {
    /// Whether no item waits.
    pub fn is_empty(&self) -> bool {
        self.plain.is_empty() && self.tenants.waiting.is_empty()
    }

    /// Adds an item behind the others of its flow.
    pub fn push(&mut self, flow: Flow, item: T) {
        if self.is_empty() || self.only.is_some_and(|only| only.is(flow)) {
            self.only = Some(flow);
            self.plain.push_back(item);
            return;
        }
        self.leave_plain();
        let queue = self.tenants.enqueue(flow.tenant).enqueue(flow.user);
        queue.push_back((flow, item));
    }

    fn leave_plain(&mut self) {
        if let Some(only) = self.only.take().filter(|_| !self.plain.is_empty()) {
            let queue = self.tenants.enqueue(only.tenant).enqueue(only.user);
            queue.extend(self.plain.drain(..).map(|item| (only, item)));
        }
    }

    /// Takes the next item. Its flow stays the first until it is charged.
    pub fn pop(&mut self) -> Option<(Flow, T)> {
        if let Some(only) = self.only {
            return Some((only, self.plain.pop_front()?));
        }
        let taken = self.tenants.dequeue(|users| {
            users.dequeue(|queue| {
                let item = queue.pop_front()?;
                if queue.is_empty() {
                    queue.shrink_to(4);
                }
                Some((item, !queue.is_empty()))
            })
        });
        taken.map(|(item, _)| item)
    }

    /// Counts work of a flow, in any unit that is the same for all. Work for which no other flow
    /// has waited is free.
    pub fn charge(&mut self, flow: Flow, cost: u64) {
        if self.is_empty() || self.only.is_some_and(|only| only.is(flow)) {
            return;
        }
        let users = self.tenants.charge(flow.tenant, flow.tenant_weight, cost);
        users.charge(flow.user, flow.user_weight, cost);
    }
}
