//! The recent revisions of a tenant, as a watch of all its keys has reported them.

use super::{
    Request,
    model::{Model, covers},
};
use crate::history::is_delete;
use bytes::Bytes;
use holdfast_proto::{
    etcdserverpb::request_op::Request as Op,
    mvccpb::{Event, KeyValue},
};
use std::{collections::BTreeMap, time::Instant};

/// A backup can be much older than the history. This covers hours of the busiest tenant.
const DIGESTS_MAX: usize = 200_000;

pub(super) struct Revision {
    /// Empty if the keys were listed at this revision, because the ones before it are missing.
    pub(super) events: Vec<Event>,
    pub(super) seen_at: Instant,
    /// Whether a response has claimed it.
    pub(super) is_acknowledged: bool,
}

#[derive(Default)]
pub(super) struct History {
    pub(super) revisions: BTreeMap<i64, Revision>,
    /// A checksum of the keys and values at each revision. A rollback preserves nothing else.
    pub(super) digests: BTreeMap<i64, u32>,
    /// The checksum at the last revision.
    digest: u32,
    /// The changes of each key by revision. `None` is a deletion.
    versions: BTreeMap<Bytes, BTreeMap<i64, Option<KeyValue>>>,
}

impl History {
    pub(super) fn last(&self) -> i64 {
        self.revisions.keys().next_back().copied().unwrap_or(0)
    }

    pub(super) fn has(&self, revision: i64) -> bool {
        self.revisions.contains_key(&revision)
    }

    pub(super) fn append(&mut self, revision: i64, events: &[Event], seen_at: Instant) {
        for event in events {
            let kv = event.kv.clone().unwrap_or_default();
            self.set(revision, kv.key.clone(), (!is_delete(event)).then_some(kv));
        }
        let appended = Revision {
            events: events.to_vec(),
            seen_at,
            is_acknowledged: false,
        };
        self.revisions.insert(revision, appended);
        self.digests.insert(revision, self.digest);
        if self.digests.len() > DIGESTS_MAX {
            self.digests.pop_first();
        }
    }

    /// Continues after missing revisions with a list of all keys.
    pub(super) fn replace(&mut self, revision: i64, kvs: Vec<KeyValue>, seen_at: Instant) {
        for key in Vec::from_iter(self.versions.keys().cloned()) {
            self.set(revision, key, None);
        }
        for kv in kvs {
            self.set(revision, kv.key.clone(), Some(kv));
        }
        self.append(revision, &[], seen_at);
    }

    fn set(&mut self, revision: i64, key: Bytes, new: Option<KeyValue>) {
        let checksum = |kv: &KeyValue| crc32c::crc32c_append(crc32c::crc32c(&kv.key), &kv.value);
        let [removed, added] =
            [self.get(&key, revision), new.as_ref()].map(|kv| kv.map_or(0, checksum));
        self.digest = self.digest.wrapping_sub(removed).wrapping_add(added);
        self.versions.entry(key).or_default().insert(revision, new);
    }

    /// Forgets the revisions before `first`.
    pub(super) fn prune(&mut self, first: i64) {
        self.revisions = self.revisions.split_off(&first);
        self.versions.retain(|_, versions| {
            while versions.keys().nth(1).is_some_and(|next| *next <= first) {
                versions.pop_first();
            }
            versions.values().any(Option::is_some)
        });
    }

    pub(super) fn get(&self, key: &[u8], revision: i64) -> Option<&KeyValue> {
        self.versions
            .get(key)?
            .range(..=revision)
            .next_back()?
            .1
            .as_ref()
    }

    /// The keys of a range, which is given as in a request.
    pub(super) fn range(&self, start: &[u8], end: &[u8], revision: i64) -> Vec<KeyValue> {
        self.versions
            .range(Bytes::copy_from_slice(start)..)
            .take_while(|(key, _)| covers(start, end, key))
            .filter_map(|(_, versions)| versions.range(..=revision).next_back()?.1.clone())
            .collect()
    }

    /// The events that the end of `lease` would have as `revision`.
    pub(super) fn lease_end(&self, lease: i64, revision: i64) -> Vec<Event> {
        let all = self.range(b"\0", b"\0", revision - 1);
        let attached = Model::from_iter(all.into_iter().filter(|kv| kv.lease == lease));
        attached.effect(&Request::Revoke(lease), revision).events
    }

    /// A model with only the keys that `request` names, because each execution copies the model.
    pub(super) fn model(&self, request: &Request, revision: i64) -> Model {
        let mut operations = match request.clone() {
            Request::Range(range) => vec![Op::RequestRange(range)],
            Request::Put(put) => vec![Op::RequestPut(put)],
            Request::Delete(delete) => vec![Op::RequestDeleteRange(delete)],
            Request::Txn(txn) => vec![Op::RequestTxn(txn)],
            Request::Grant(_) | Request::Renew(_) | Request::Revoke(_) => Vec::new(),
        };
        let mut ranges = Vec::new();
        while let Some(operation) = operations.pop() {
            match operation {
                Op::RequestRange(range) => ranges.push((range.key, range.range_end)),
                Op::RequestPut(put) => ranges.push((put.key, Bytes::new())),
                Op::RequestDeleteRange(delete) => ranges.push((delete.key, delete.range_end)),
                Op::RequestTxn(txn) => {
                    ranges.extend(txn.compare.into_iter().map(|of| (of.key, of.range_end)));
                    let nested = txn.success.into_iter().chain(txn.failure);
                    operations.extend(nested.filter_map(|op| op.request));
                }
            }
        }
        ranges
            .iter()
            .flat_map(|(start, end)| self.range(start, end, revision))
            .collect()
    }
}
