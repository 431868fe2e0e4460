//! A queue that serves tenants, and the users of each, in proportion to their weights.
//!
//! In a FIFO queue, one user's backlog would delay all other users. Here each user is a *flow* with
//! a queue of its own and a *start tag*, which grows by `cost / weight` for each piece of work. The
//! flow with the lowest tag is served next: first among the tenants, then among the users of that
//! tenant. So a flow with weight 200 gets twice the work of one with weight 100.

use crate::shares::{Flow, Weight};
use std::collections::{BTreeMap, VecDeque};

/// A level keeps the start tags of this many idle flows, plus one for each waiting flow.
const IDLE_FLOWS_MAX: usize = 1_024;

/// Hierarchical start-time fair queueing (Goyal, Vin and Cheng, 1996).
///
/// A flow earns no credit while it is idle, but its first item comes before those of busy flows.
/// Costs may be [charged](FairQueue::charge) after the work, when they are known. Items of one flow
/// keep their order.
pub struct FairQueue<T> {
    /// The fast path: while all items belong to this one flow, they wait in `fifo` and need no
    /// tags. `None` while items wait in `tenants`.
    single_flow: Option<Flow>,
    fifo: VecDeque<T>,
    tenants: Level<Level<VecDeque<(Flow, T)>>>,
}

/// The flows that compete with each other: all tenants, or the users of one tenant.
struct Level<Q> {
    /// The start tag of the flow that was served last. No flow starts before it.
    virtual_time: u128,
    flows: BTreeMap<u64, FlowState<Q>>,
    /// The flows with items, by start tag and order of arrival.
    waiting: BTreeMap<(u128, u64), u64>,
    arrivals: u64,
}

#[derive(Default)]
struct FlowState<Q> {
    start_tag: u128,
    /// The order of arrival in [`Level::waiting`]; `None` while the flow is idle.
    arrival: Option<u64>,
    queue: Q,
}

impl<Q> Default for Level<Q> {
    fn default() -> Level<Q> {
        Level {
            virtual_time: 0,
            flows: BTreeMap::new(),
            waiting: BTreeMap::new(),
            arrivals: 0,
        }
    }
}

impl<Q: Default> Level<Q> {
    fn forget_idle(&mut self) {
        if self.flows.len() > 2 * self.waiting.len() + IDLE_FLOWS_MAX {
            self.flows.retain(|_, state| state.arrival.is_some());
        }
    }

    /// The queue of a flow, to which the caller must add an item.
    fn enqueue(&mut self, id: u64) -> &mut Q {
        self.forget_idle();
        let state = self.flows.entry(id).or_default();
        if state.arrival.is_none() {
            self.arrivals += 1;
            state.start_tag = state.start_tag.max(self.virtual_time);
            state.arrival = Some(self.arrivals);
            self.waiting.insert((state.start_tag, self.arrivals), id);
        }
        &mut state.queue
    }

    /// Takes an item of the first flow. `take` returns that item, and whether the flow has more.
    /// The result says likewise whether any flow of this level has more.
    fn dequeue<T>(&mut self, take: impl FnOnce(&mut Q) -> Option<(T, bool)>) -> Option<(T, bool)> {
        let first = self.waiting.first_entry()?;
        let state = self.flows.get_mut(first.get())?;
        self.virtual_time = state.start_tag;
        let (item, has_more) = take(&mut state.queue)?;
        if !has_more {
            state.arrival = None;
            first.remove();
        }
        Some((item, !self.waiting.is_empty()))
    }

    /// Advances a flow's start tag by `cost / weight`, and returns the flow's queue.
    fn charge(&mut self, id: u64, weight: Weight, cost: u64) -> &mut Q {
        self.forget_idle();
        let state = self.flows.entry(id).or_default();
        let previous_tag = state.start_tag;
        // Scaled, so that rounding does not distort small costs.
        let weighted_cost = u128::from(cost) * u128::from((1 << 32) / weight.get());
        state.start_tag = previous_tag.max(self.virtual_time) + weighted_cost;
        if let Some(arrival) = state.arrival {
            self.waiting.remove(&(previous_tag, arrival));
            self.waiting.insert((state.start_tag, arrival), id);
        }
        &mut state.queue
    }
}

impl<T> Default for FairQueue<T> {
    fn default() -> FairQueue<T> {
        FairQueue {
            single_flow: None,
            fifo: VecDeque::new(),
            tenants: Level::default(),
        }
    }
}

impl<T> FairQueue<T> {
    /// Whether no item waits.
    pub fn is_empty(&self) -> bool {
        self.fifo.is_empty() && self.tenants.waiting.is_empty()
    }

    /// Adds an item behind the others of its flow.
    pub fn push(&mut self, flow: Flow, item: T) {
        if self.is_empty()
            || self
                .single_flow
                .is_some_and(|single_flow| single_flow.is(flow))
        {
            self.single_flow = Some(flow);
            self.fifo.push_back(item);
            return;
        }
        self.leave_fast_path();
        let queue = self.tenants.enqueue(flow.tenant).enqueue(flow.user);
        queue.push_back((flow, item));
    }

    /// Moves the items of the fast path into `tenants`, because a second flow has arrived.
    fn leave_fast_path(&mut self) {
        if let Some(single_flow) = self.single_flow.take().filter(|_| !self.fifo.is_empty()) {
            let queue = self
                .tenants
                .enqueue(single_flow.tenant)
                .enqueue(single_flow.user);
            queue.extend(self.fifo.drain(..).map(|item| (single_flow, item)));
        }
    }

    /// Takes the next item. Its flow stays the first until it is charged.
    pub fn pop(&mut self) -> Option<(Flow, T)> {
        if let Some(single_flow) = self.single_flow {
            return Some((single_flow, self.fifo.pop_front()?));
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
        if self.is_empty()
            || self
                .single_flow
                .is_some_and(|single_flow| single_flow.is(flow))
        {
            return;
        }
        let users = self.tenants.charge(flow.tenant, flow.tenant_weight, cost);
        users.charge(flow.user, flow.user_weight, cost);
    }
}
