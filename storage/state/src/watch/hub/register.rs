//! Creates, ends and finds watches.

use super::shard::{ROW_NANOS, Shard, Watch, WatchOwner, WatchState};
use crate::watch::{CancelReason, Delivery, DeliveryKind, StreamId, WatchRequest, denial_reason};
use holdfast_auth::{Caller, KeyRange};
use std::sync::atomic::Ordering;

impl Shard {
    pub(super) fn create(
        &mut self,
        stream_id: StreamId,
        mut request: WatchRequest,
        caller: Caller,
    ) {
        let has_max_watches =
            self.tenant_watches.load(Ordering::Relaxed) >= self.history.max_watches(self.tenant);
        let Some(stream) = self.streams.get_mut(&stream_id) else {
            return;
        };
        let current = self.history.revision(self.tenant);
        // Checked again, because a change that was applied since the server's check may have passed
        // the inbox before this request.
        let permission = self.history.may_watch(self.tenant, &caller, &request.keys);
        let refusal = if let Err(denied) = permission {
            Some(denial_reason(denied))
        } else if stream.watches.len() >= self.limits.watches_per_stream {
            Some("etcdserver: too many watches on the stream".to_owned())
        } else if has_max_watches {
            Some("etcdserver: too many watches".to_owned())
        } else if request.start < 0 {
            Some("etcdserver: mvcc: required revision has been compacted".to_owned())
        } else if request.keys.is_empty() {
            Some("mvcc: watcher range is empty".to_owned())
        } else if request.id < 0 {
            Some("etcdserver: watch ID is negative".to_owned())
        } else if request.id != 0 && stream.watches.contains_key(&request.id) {
            Some("mvcc: duplicate watch ID provided on the WatchStream".to_owned())
        } else {
            let charges = self.charges.as_mut();
            let refused = charges.and_then(|charges| charges.add(&request.keys).err());
            refused.map(|over| format!("etcdserver: too many watches: {over}"))
        };
        if let Some(reason) = refusal {
            return self.refuse(stream_id, current, reason);
        }
        // The client has left the id to the server.
        if request.id == 0 {
            while stream.watches.contains_key(&stream.next_id) {
                stream.next_id += 1;
            }
            request.id = stream.next_id;
            stream.next_id += 1;
        }
        stream.sink.push(Delivery {
            watch_id: request.id,
            revision: current,
            kind: DeliveryKind::Created,
        });
        let next = if request.start == 0 {
            current + 1
        } else {
            request.start
        };
        let sink = stream.sink.clone();
        let index = self.insert(Watch {
            stream: stream_id,
            next,
            state: WatchState::Current,
            blocked_bytes: 0,
            active: false,
            sink,
            turn: 0,
            position_in_key: 0,
            request,
            caller,
        });
        // The watch starts in the past, so its first events come from the store.
        if next <= current {
            self.gap_end = self.gap_end.max(current);
            self.fall_behind(index, next);
        }
    }

    fn insert(&mut self, mut watch: Watch) -> u32 {
        self.tenant_watches.fetch_add(1, Ordering::Relaxed);
        *self
            .owners
            .entry(WatchOwner::of(&watch.caller))
            .or_default() += 1;
        let (stream, id) = (watch.stream, watch.request.id);
        let index;
        match watch.request.keys.clone() {
            KeyRange::Point(key) => {
                let list = self.points.entry(key).or_default();
                watch.position_in_key = list.len() as u32;
                index = self.watches.insert(watch);
                list.push(index);
            }
            keys => {
                index = self.watches.insert(watch);
                self.ranges.insert(&keys, index);
            }
        }
        if let Some(stream) = self.streams.get_mut(&stream) {
            stream.watches.insert(id, index);
        }
        index
    }

    pub(super) fn refuse(&self, stream: StreamId, revision: i64, reason: String) {
        if let Some(stream) = self.streams.get(&stream) {
            stream.sink.push(Delivery {
                watch_id: -1,
                revision,
                kind: DeliveryKind::Rejected { reason },
            });
        }
    }

    pub(super) fn cancel(&mut self, stream_id: StreamId, watch_id: i64) {
        let Some(stream) = self.streams.get_mut(&stream_id) else {
            return;
        };
        if let Some(index) = stream.watches.remove(&watch_id) {
            stream.sink.push(Delivery {
                watch_id,
                revision: self.history.revision(self.tenant),
                kind: DeliveryKind::Canceled {
                    compacted: 0,
                    reason: CancelReason::Final(String::new()),
                },
            });
            self.remove(index);
        }
    }

    /// Removes a watch that its stream has removed already.
    pub(super) fn remove(&mut self, index: u32) {
        let Some(watch) = self.watches.remove(index) else {
            return;
        };
        self.cost += ROW_NANOS;
        self.tenant_watches.fetch_sub(1, Ordering::Relaxed);
        if let Some(charges) = &mut self.charges {
            charges.remove(&watch.request.keys);
        }
        match &watch.request.keys {
            KeyRange::Point(key) => {
                if let Some(list) = self.points.get_mut(key)
                    && (watch.position_in_key as usize) < list.len()
                {
                    // Thousands of watches may have the same key, and end together.
                    list.swap_remove(watch.position_in_key as usize);
                    match list.get(watch.position_in_key as usize) {
                        Some(moved) => {
                            if let Some(moved) = self.watches.get_mut(*moved) {
                                moved.position_in_key = watch.position_in_key;
                            }
                        }
                        None if list.is_empty() => {
                            self.points.remove(key);
                        }
                        None => {}
                    }
                }
            }
            keys => self.ranges.remove(keys, index),
        }
        let owner = WatchOwner::of(&watch.caller);
        match self.owners.get_mut(&owner) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(self.owners.remove(&owner)),
        }
        self.behind.remove(&(watch.next, index));
        self.turns.remove(&(watch.turn, index));
        if self.watches.len() == 0 {
            // Release the memory of the tables' unused slots.
            (self.watches, self.points, self.ranges) = Default::default();
        }
    }

    /// Ends a watch whose events of one revision do not fit into memory. Clients react to a
    /// compacted revision by reading the current state, which is the only way to continue.
    pub(super) fn end_too_long(&mut self, index: u32, revision: i64) {
        let reason = "etcdserver: the events of one revision exceed the server's memory budget";
        self.end(
            index,
            0,
            revision + 1,
            CancelReason::Final(reason.to_owned()),
        );
    }

    /// Ends a watch without a request of its client.
    pub(super) fn end(&mut self, index: u32, revision: i64, compacted: i64, reason: CancelReason) {
        let Some(watch) = self.watches.get(index) else {
            return;
        };
        watch.sink.push(Delivery {
            watch_id: watch.request.id,
            revision,
            kind: DeliveryKind::Canceled { compacted, reason },
        });
        let (stream, id) = (watch.stream, watch.request.id);
        if let Some(stream) = self.streams.get_mut(&stream) {
            stream.watches.remove(&id);
        }
        self.remove(index);
    }
}
