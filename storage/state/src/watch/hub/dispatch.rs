//! Distributes the messages of the inbox to the backlogs of the shards.
//!
//! A *shard* has the watches of one account. Its *hull* is the smallest range that contains all
//! keys that it has watched. A transaction goes only to the shards whose hull it touches. In a
//! tenant with many shards, the distribution itself is queued and charged to the tenant, so that it
//! cannot delay other tenants.

use super::backlog::{Backlog, EventPosition, Work};
use super::shard::{CHANGE_NANOS, Shard};
use super::{Hub, ShardSlot, TenantShards, Turn};
use crate::watch::intervals::hull;
use crate::watch::{Message, SharedSink, StreamId, Transaction};
use holdfast_auth::KeyRange;
use holdfast_runtime::shares::{Flow, Weight};
use holdfast_storage::TenantId;
use holdfast_storage::planted::{Defect, is_planted};
use std::ops::ControlFlow;
use std::sync::Arc;

/// Transactions with more events go to all shards of their tenant, which is faster than a search.
const SEARCHED_EVENTS_MAX: usize = 16;

/// With so few shards, work is distributed at once, without a turn of the tenant.
const FEW_SHARDS: usize = 4;

impl TenantShards {
    /// The shards that may have a watch for a transaction.
    fn affected_shards(&self, transaction: &Transaction) -> Vec<u32> {
        if self.shards.len() == 1 || transaction.events.len() > SEARCHED_EVENTS_MAX {
            return self.shards.values().copied().collect();
        }
        let mut concerned = Vec::new();
        for event in &transaction.events {
            let _ = self.hulls.stab(&event.row.key, &mut |id| {
                concerned.push(id);
                ControlFlow::Continue(())
            });
        }
        concerned.sort_unstable();
        concerned.dedup();
        concerned
    }
}

impl Hub {
    pub(super) fn dispatch(&mut self, message: Message) {
        match message {
            Message::Applied(transactions) => {
                for transaction in transactions {
                    let (tenant, bytes) = (transaction.tenant, transaction.bytes());
                    self.queue(tenant, Work::Applied(Arc::new(transaction), bytes));
                }
            }
            Message::Auth(notice) => self.queue(notice.tenant, Work::Auth(Arc::new(notice))),
            Message::Installed { .. } if is_planted(Defect::InstallNotToldToHub) => {}
            Message::Installed { tenant, revision } => self.queue(tenant, Work::Gap(revision)),
            Message::Continue => self.receive_from_slow_lane(),
            Message::Stop => self.stopped = true,
            Message::Open {
                stream,
                tenant,
                ref sink,
            } => {
                self.open(stream, tenant, sink);
                self.queue(tenant, Work::OfStream(stream, Box::new(message)));
            }
            Message::Create { stream, .. }
            | Message::Refuse { stream, .. }
            | Message::Cancel { stream, .. }
            | Message::Progress { stream }
            | Message::Room { stream }
            | Message::Close { stream } => {
                if let Some(slot) = self.streams.get(&stream).and_then(|id| self.slots.get(*id)) {
                    self.queue(slot.tenant, Work::OfStream(stream, Box::new(message)));
                }
            }
        }
    }

    /// Queues catch-up and progress responses for the tenants that need them. With `is_tick`, also
    /// queues the periodic progress notifications of all tenants.
    pub(super) fn queue_upkeep(&mut self, is_tick: bool) {
        while let Some(tenant) = self.pending_upkeep.pop_first() {
            self.queue(tenant, Work::Upkeep);
        }
        if is_tick {
            for tenant in self.tenant_ids() {
                self.queue(tenant, Work::Tick);
            }
        }
    }

    /// The inbox has dropped transactions: everything after the last one that was fanned out must
    /// be read from the store.
    pub(super) fn all_fall_behind(&mut self) {
        for tenant in self.tenant_ids() {
            self.queue(tenant, Work::Gap(self.history.revision(tenant)));
        }
    }

    /// Sorted, because the same messages must lead to the same deliveries in the same order.
    fn tenant_ids(&self) -> Vec<TenantId> {
        let mut tenants: Vec<TenantId> = self.tenants.keys().copied().collect();
        tenants.sort_unstable();
        tenants
    }

    fn queue(&mut self, tenant: TenantId, work: Work) {
        let Some(shards) = self.tenants.get_mut(&tenant) else {
            return;
        };
        let position = shards.position;
        if let Work::Applied(transaction, _) = &work {
            shards.position.fanned_out = position.fanned_out.max(transaction.main);
        }
        if matches!(work, Work::Applied(..) | Work::Gap(_)) {
            self.active.insert(tenant);
        }
        if shards.shards.len() <= FEW_SHARDS && shards.backlog.is_empty() {
            self.distribute(tenant, position, work);
            return;
        }
        self.backlog_bytes -= shards.backlog.bytes();
        shards.backlog.push(position, work, self.backlog_bytes);
        self.backlog_bytes += shards.backlog.bytes();
        if !shards.is_ready
            && let Some(slot) = shards.shards.values().find_map(|id| self.slots.get(*id))
        {
            shards.is_ready = true;
            // Within the tenant, this work is for all users.
            let flow = Flow {
                user: u64::MAX,
                user_weight: Weight::MAX,
                ..slot.flow()
            };
            self.ready.push(flow, Turn::Tenant(tenant));
        }
    }

    /// Distributes a tenant's backlog until the cost reaches `max_cost`, and returns the cost.
    pub(super) fn tenant_turn(&mut self, tenant: TenantId, flow: Flow, max_cost: u64) -> u64 {
        let mut cost = 0;
        while let Some(shards) = self.tenants.get_mut(&tenant) {
            if cost >= max_cost {
                self.ready.push(flow, Turn::Tenant(tenant));
                break;
            }
            let before = shards.backlog.bytes();
            let Some((position, work)) = shards.backlog.pop() else {
                shards.is_ready = false;
                break;
            };
            self.backlog_bytes -= before - shards.backlog.bytes();
            cost += (1 + self.distribute(tenant, position, work)) as u64 * CHANGE_NANOS;
        }
        self.ready.charge(flow, cost);
        cost
    }

    /// Passes work to the shards that it concerns, and returns their number.
    fn distribute(&mut self, tenant: TenantId, position: EventPosition, work: Work) -> usize {
        let Some(shards) = self.tenants.get_mut(&tenant) else {
            return 0;
        };
        let all = || shards.shards.values().copied().collect();
        let ids: Vec<u32> = match &work {
            Work::Applied(transaction, _) => shards.affected_shards(transaction),
            Work::Auth(_) | Work::Gap(_) | Work::Tick => all(),
            Work::Upkeep => std::mem::take(&mut shards.pending_upkeep)
                .into_iter()
                .collect(),
            Work::OfStream(stream, _) => self.streams.get(stream).copied().into_iter().collect(),
        };
        // A gap or a stream's request may leave a watch behind, or a progress request waiting.
        if matches!(work, Work::Gap(_) | Work::OfStream(..)) {
            shards.pending_upkeep.extend(&ids);
            self.pending_upkeep.insert(tenant);
        }
        if let (Work::OfStream(stream, message), &[id]) = (&work, &ids[..]) {
            match &**message {
                Message::Create { request, .. } => self.widen_hull(id, &request.keys),
                Message::Close { .. } => {
                    self.streams.remove(stream);
                    if let Some(slot) = self.slots.get_mut(id) {
                        slot.open_streams -= 1;
                    }
                }
                _ => {}
            }
        }
        for (id, work) in ids.iter().zip(std::iter::repeat_n(work, ids.len())) {
            let Some(slot) = self.slots.get_mut(*id) else {
                continue;
            };
            self.backlog_bytes -= slot.backlog.bytes();
            slot.backlog.push(position, work, self.backlog_bytes);
            self.backlog_bytes += slot.backlog.bytes();
            if slot.shard.is_some() && !std::mem::replace(&mut slot.is_ready, true) {
                self.ready.push(slot.flow(), Turn::Shard(*id));
            }
        }
        ids.len()
    }

    /// Assigns a new stream to the shard of its account, and creates that shard if necessary.
    fn open(&mut self, stream: StreamId, tenant: TenantId, sink: &SharedSink) {
        self.active.insert(tenant);
        let shards = self.tenants.entry(tenant).or_default();
        let account = sink.account();
        let user = account.map_or(0, |account| account.flow().user);
        let id = *shards.shards.entry(user).or_insert_with(|| {
            let (history, watches) = (self.history.clone(), shards.watches.clone());
            let shard = Shard::new(tenant, history, self.encode, self.limits, watches, account);
            self.slots.insert(ShardSlot {
                tenant,
                account: account.cloned(),
                shard: Some(Box::new(shard)),
                backlog: Backlog::default(),
                hull: None,
                open_streams: 0,
                is_ready: false,
                load: (0, 0),
            })
        });
        self.streams.insert(stream, id);
        if let Some(slot) = self.slots.get_mut(id) {
            slot.open_streams += 1;
        }
    }

    /// From now on, the shard gets all changes of these keys.
    fn widen_hull(&mut self, id: u32, keys: &KeyRange) {
        let Some(slot) = self.slots.get_mut(id) else {
            return;
        };
        let wider = hull(slot.hull.as_ref().unwrap_or(keys), keys);
        if slot.hull.as_ref() != Some(&wider)
            && let Some(shards) = self.tenants.get_mut(&slot.tenant)
        {
            if let Some(narrower) = &slot.hull {
                shards.hulls.remove(narrower, id);
            }
            shards.hulls.insert(&wider, id);
            slot.hull = Some(wider);
        }
    }

    pub(super) fn remove_slot(&mut self, id: u32) {
        let Some(slot) = self.slots.remove(id) else {
            return;
        };
        let Some(shards) = self.tenants.get_mut(&slot.tenant) else {
            return;
        };
        shards.shards.remove(&slot.flow().user);
        if let Some(hull) = &slot.hull {
            shards.hulls.remove(hull, id);
        }
        shards.pending_upkeep.remove(&id);
        if shards.shards.is_empty() {
            self.backlog_bytes -= shards.backlog.bytes();
            self.tenants.remove(&slot.tenant);
        }
    }
}
