//! Distributes the messages of the inbox to the backlogs of the shards.

use super::backlog::{Backlog, Work};
use super::shard::Shard;
use super::{Hub, Slot};
use crate::watch::intervals::hull;
use crate::watch::{Message, SharedSink, StreamId, Transaction};
use holdfast_auth::KeyRange;
use holdfast_storage::TenantId;
use holdfast_storage::planted::{Defect, is_planted};
use std::ops::ControlFlow;
use std::sync::Arc;

/// Transactions with more events go to all shards of their tenant, which is faster than a search.
const SEARCHED_EVENTS_MAX: usize = 16;

impl Hub {
    pub(super) fn dispatch(&mut self, message: Message) {
        let stream = match message {
            Message::Applied(transactions) => {
                return transactions.into_iter().for_each(|one| self.applied(one));
            }
            Message::Auth(notice) => {
                let notice = Arc::new(notice);
                return self.queue_for_all(notice.tenant, || Work::Auth(notice.clone()));
            }
            Message::Installed { .. } if is_planted(Defect::InstallNotToldToHub) => return,
            Message::Installed { tenant, revision } => {
                return self.queue_for_all(tenant, || Work::Gap(revision));
            }
            Message::Continue => {
                while let Some(Ok(lent)) = self.slow_lane.as_ref().map(|lane| lane.1.try_recv()) {
                    self.end_turn(lent);
                }
                return;
            }
            Message::Stop => {
                self.stopped = true;
                return;
            }
            Message::Open {
                stream,
                tenant,
                ref sink,
            } => {
                self.open(stream, tenant, sink);
                stream
            }
            Message::Create { stream, .. }
            | Message::Refuse { stream, .. }
            | Message::Cancel { stream, .. }
            | Message::Progress { stream }
            | Message::Room { stream }
            | Message::Close { stream } => stream,
        };
        let Some(&id) = self.streams.get(&stream) else {
            return;
        };
        match &message {
            Message::Create { request, .. } => self.widen(id, &request.keys),
            Message::Close { .. } => {
                self.streams.remove(&stream);
                if let Some(slot) = self.slots.get_mut(id) {
                    slot.open_streams -= 1;
                }
            }
            _ => {}
        }
        self.unsettled.insert(id);
        self.queue(id, Work::OfStream(Box::new(message)));
    }

    fn queue(&mut self, id: u32, work: Work) {
        let Some(slot) = self.slots.get_mut(id) else {
            return;
        };
        let Some(tenant) = self.tenants.get(&slot.tenant) else {
            return;
        };
        self.backlog_bytes -= slot.backlog.bytes();
        slot.backlog.push(tenant.position, work, self.backlog_bytes);
        self.backlog_bytes += slot.backlog.bytes();
        if slot.shard.is_some() && !std::mem::replace(&mut slot.is_ready, true) {
            self.ready.push(slot.flow(), id);
        }
    }

    fn queue_for_all(&mut self, tenant: TenantId, work: impl Fn() -> Work) {
        let Some(shards) = self.tenants.get(&tenant) else {
            return;
        };
        self.active.insert(tenant);
        for id in shards.shards.values().copied().collect::<Vec<_>>() {
            self.unsettled.insert(id);
            self.queue(id, work());
        }
    }

    pub(super) fn queue_upkeep(&mut self, is_tick: bool) {
        while let Some(id) = self.unsettled.pop_first() {
            self.queue(id, Work::Upkeep);
        }
        if is_tick {
            (0..self.slots.end()).for_each(|id| self.queue(id, Work::Tick));
        }
    }

    /// The inbox has dropped transactions: everything after the last one that was fanned out must
    /// be read from the store.
    pub(super) fn all_fall_behind(&mut self) {
        let mut tenants: Vec<TenantId> = self.tenants.keys().copied().collect();
        // The same messages must lead to the same deliveries in the same order.
        tenants.sort_unstable();
        for tenant in tenants {
            let revision = self.history.revision(tenant);
            self.queue_for_all(tenant, || Work::Gap(revision));
        }
    }

    fn applied(&mut self, transaction: Transaction) {
        let (tenant, main) = (transaction.tenant, transaction.main);
        let Some(shards) = self.tenants.get(&tenant) else {
            return;
        };
        self.active.insert(tenant);
        let mut concerned = Vec::new();
        if shards.shards.len() == 1 || transaction.events.len() > SEARCHED_EVENTS_MAX {
            concerned.extend(shards.shards.values());
        } else {
            for event in &transaction.events {
                let _ = shards.hulls.stab(&event.row.key, &mut |id| {
                    concerned.push(id);
                    ControlFlow::Continue(())
                });
            }
            concerned.sort_unstable();
            concerned.dedup();
        }
        let (bytes, transaction) = (transaction.bytes(), Arc::new(transaction));
        for id in concerned {
            self.queue(id, Work::Applied(transaction.clone(), bytes));
        }
        if let Some(shards) = self.tenants.get_mut(&tenant) {
            shards.position.fanned_out = shards.position.fanned_out.max(main);
        }
    }

    fn open(&mut self, stream: StreamId, tenant: TenantId, sink: &SharedSink) {
        self.active.insert(tenant);
        let shards = self.tenants.entry(tenant).or_default();
        let account = sink.account();
        let user = account.map_or(0, |account| account.flow().user);
        let id = *shards.shards.entry(user).or_insert_with(|| {
            let (history, watches) = (self.history.clone(), shards.watches.clone());
            let shard = Shard::new(tenant, history, self.encode, self.limits, watches, account);
            self.slots.insert(Slot {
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
    fn widen(&mut self, id: u32, keys: &KeyRange) {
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
        self.unsettled.remove(&id);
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
        if shards.shards.is_empty() {
            self.tenants.remove(&slot.tenant);
        }
    }
}
