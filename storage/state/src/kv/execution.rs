//! Runs the steps of a command that writes, after [`crate::kv::txn`] has checked them.

use crate::kv::bounds::{APPLIED_BYTES_MAX, DEFERRED_ROWS_MAX, RESPONSE_BYTES_MAX};
use crate::kv::read;
use crate::kv::read::ResponseLimit;
use crate::kv::txn::{ChosenArms, PendingRows, revision_of};
use crate::request::response::{
    DeferredRows, DeleteResponse, PutResponse, RangeResponse, Refusal, StepResponse, TxnResponse,
};
use crate::request::{DeleteRange, Op, Put, Range, Txn};
use crate::watch::Event;
use bytes::Bytes;
use holdfast_storage::backend::Store;
use holdfast_storage::lease::LeaseTable;
use holdfast_storage::mvcc::{Deleted, WriteTxn};
use holdfast_storage::{Revision, Row, TenantId, Tombstones};
use parking_lot::{Mutex, MutexGuard};

/// Without watchers, a command's deletions become [`Tombstones`] once it has this many rows.
const ROWS_BEFORE_TOMBSTONES: u32 = 1_024;

/// Access to the lease table during a transaction. A short transaction holds the lock throughout. A
/// long one locks for each access, so that renewals are not blocked.
pub(crate) enum Leases<'a> {
    Held(MutexGuard<'a, LeaseTable>),
    Shared(&'a Mutex<LeaseTable>),
}

impl Leases<'_> {
    pub(crate) fn contains(&self, id: i64) -> bool {
        match self {
            Leases::Held(leases) => leases.contains(id),
            Leases::Shared(leases) => leases.lock().contains(id),
        }
    }

    fn attach(&mut self, id: i64, key: &[u8]) {
        match self {
            Leases::Held(leases) => leases.attach(id, key),
            Leases::Shared(leases) => leases.lock().attach(id, key),
        };
    }

    fn detach(&mut self, id: i64, key: &[u8]) {
        match self {
            Leases::Held(leases) => leases.detach(id, key),
            Leases::Shared(leases) => leases.lock().detach(id, key),
        }
    }
}

/// A transaction that writes, in progress.
pub(crate) struct TxnExecution<'a, 'l> {
    pub(crate) txn: WriteTxn<'a>,
    pub(crate) store: &'a Store,
    pub(crate) tenant: TenantId,
    pub(crate) rows: &'a mut Vec<Row>,
    /// Further rows. The transaction never reads them.
    pub(crate) tombstones: Vec<Tombstones>,
    /// Collected only if the tenant has watch streams.
    pub(crate) events: Option<&'a mut Vec<Event>>,
    pub(crate) leases: &'a mut Leases<'l>,
    /// Limits the rows in the response.
    pub(crate) limit: ResponseLimit,
    /// Whether the limit was exceeded. The writes do not depend on it.
    pub(crate) is_response_omitted: bool,
    /// See [`crate::Machine::defer_rows_after`].
    pub(crate) applied_rows_max: Option<u64>,
    pub(crate) deferred: Vec<DeferredRows>,
    /// The number of rows in `deferred`.
    pub(crate) deferred_rows: u64,
    /// The number of rows in the response that were made from the index alone.
    pub(crate) index_only_rows: u64,
    /// See [`DeferredRows::step`].
    pub(crate) step: usize,
    /// Bytes of the values that puts have kept.
    pub(crate) kept_bytes: u64,
    /// The user whose quota the puts are charged to.
    pub(crate) writer: u64,
}

impl TxnExecution<'_, '_> {
    /// The rows of the store and of the current entry. With `is_in_response`, the rows that are
    /// fetched count against the response's limit.
    fn pending(&self, is_in_response: bool) -> PendingRows<'_> {
        PendingRows {
            store: self.store,
            tenant: self.tenant,
            rows: self.rows,
            limit: is_in_response.then_some(&self.limit),
        }
    }

    /// If a read has exceeded the response's limit, marks the response as omitted and continues
    /// without the rows. The transaction must still make all its writes.
    fn or_omit<T: Default>(&mut self, read: Result<T, Refusal>) -> Result<T, Refusal> {
        match read {
            Err(Refusal::ResponseTooLarge { .. }) => {
                self.is_response_omitted = true;
                Ok(T::default())
            }
            read => read,
        }
    }

    /// Reads the rows that the current step returns. Beyond a small limit, only their revisions are
    /// recorded. Those rows are *deferred*: they are read after the command is applied.
    fn returned_rows(&mut self, mut revisions: Vec<Revision>) -> Result<Vec<Row>, Refusal> {
        let mut rows = Vec::new();
        for revision in &revisions {
            let (count, bytes) = self.limit.taken();
            let is_full = |max_rows| count >= max_rows || bytes >= APPLIED_BYTES_MAX;
            if self.applied_rows_max.is_some_and(is_full) {
                break;
            }
            let row = self.pending(false).get(*revision)?;
            self.limit.take(std::slice::from_ref(&row))?;
            rows.push(row);
        }
        if rows.len() < revisions.len() {
            revisions.drain(..rows.len());
            self.deferred_rows += revisions.len() as u64;
            if self.deferred_rows > DEFERRED_ROWS_MAX {
                let (limit, expected) = (RESPONSE_BYTES_MAX, u64::MAX);
                return Err(Refusal::ResponseTooLarge { limit, expected });
            }
            let step = self.step;
            self.deferred.push(DeferredRows { step, revisions });
        }
        Ok(rows)
    }

    fn range(&mut self, range: &Range) -> Result<RangeResponse, Refusal> {
        let (view, rows) = (self.txn.view(), self.pending(true));
        let mut selection = read::select(view, &rows, range, revision_of(view, range))?;
        if range.keys_only {
            let response = selection.fetch(&rows, true)?;
            self.index_only_rows += response.rows.len() as u64;
            return Ok(response);
        }
        let revisions = selection.take_revisions();
        let mut response = selection.fetch(&rows, false)?;
        if !revisions.is_empty() {
            response.rows = self.returned_rows(revisions)?;
        }
        Ok(response)
    }

    pub(crate) fn run(&mut self, txn: &Txn, chosen: &ChosenArms) -> Result<TxnResponse, Refusal> {
        let mut steps = Vec::with_capacity(chosen.arm(txn).len());
        let mut nested = chosen.nested.iter();
        for op in chosen.arm(txn) {
            steps.push(match op {
                // The response is omitted, so the read can be skipped.
                Op::Range(_) if self.is_response_omitted => {
                    StepResponse::Range(RangeResponse::default())
                }
                Op::Range(range) => {
                    let read = self.range(range);
                    StepResponse::Range(self.or_omit(read)?)
                }
                Op::Put(put) => StepResponse::Put(self.put(put)?),
                Op::DeleteRange(delete) => StepResponse::Delete(self.delete(delete)?),
                Op::Txn(inner) => match nested.next() {
                    Some(chosen) => StepResponse::Txn(self.run(inner, chosen)?),
                    None => continue,
                },
            });
            self.step += usize::from(!matches!(op, Op::Txn(_)));
        }
        Ok(TxnResponse {
            revision: self.txn.revision(),
            succeeded: chosen.succeeded,
            steps,
        })
    }

    pub(crate) fn put(&mut self, put: &Put) -> Result<PutResponse, Refusal> {
        let mut previous = None;
        if put.previous
            && !self.is_response_omitted
            && let Some(version) = self.txn.get(&put.key)
        {
            let read = self.returned_rows(vec![version.modified]);
            previous = self.or_omit(read)?.pop();
        }
        let lease = if put.keep_lease {
            self.txn.get(&put.key).map_or(0, |version| version.lease)
        } else {
            put.lease
        };
        let kept = put.keep_value.then(|| self.txn.get(&put.key)).flatten();
        let value = match kept {
            Some(version) => {
                let row = self.pending(false).get(version.modified)?;
                self.kept_bytes += row.value.len() as u64;
                row.value
            }
            // This is a slice of the raft entry. The store copies it if it keeps the row for longer
            // than it takes to persist it.
            None => put.value.clone(),
        };
        let done = self.txn.put(&put.key, lease);
        let old_lease = done.previous.map_or(0, |version| version.lease);
        if old_lease != lease {
            if old_lease != 0 {
                self.leases.detach(old_lease, &put.key);
            }
            if lease != 0 {
                self.leases.attach(lease, &done.key);
            }
        }
        self.write(
            Row {
                revision: done.revision,
                key: done.key,
                value,
                create_revision: done.create_revision,
                version: done.version,
                lease,
                tombstone: false,
                writer: self.writer,
            },
            done.previous.map(|version| version.modified),
        );
        Ok(PutResponse {
            revision: self.txn.revision(),
            previous,
        })
    }

    pub(crate) fn delete(&mut self, delete: &DeleteRange) -> Result<DeleteResponse, Refusal> {
        let returns_rows = delete.previous && !self.is_response_omitted;
        let (mut count, mut revisions) = (0, Vec::new());
        self.txn.delete_range(read::span(&delete.keys), |item| {
            count += 1;
            if returns_rows {
                revisions.push(item.previous.modified);
            }
            if item.previous.lease != 0 {
                self.leases.detach(item.previous.lease, &item.key);
            }
            write_tombstone(item, self.rows, &mut self.tombstones, &mut self.events);
        });
        let previous = self.returned_rows(revisions);
        Ok(DeleteResponse {
            previous: self.or_omit(previous)?,
            revision: self.txn.revision(),
            deleted: count,
        })
    }

    /// Deletes the keys of a lease that was revoked. They must be ascending.
    pub(crate) fn delete_revoked(&mut self, keys: &[Bytes]) {
        self.txn.delete_keys(keys, |item| {
            write_tombstone(item, self.rows, &mut self.tombstones, &mut self.events);
        });
    }

    /// Adds a row of another store, which [`holdfast_storage::mvcc::ImportCheck`] has accepted.
    pub(crate) fn import(&mut self, row: &Row) {
        let previous = self.txn.import(row.into());
        let from = previous.map_or(0, |previous| previous.lease);
        match &mut self.leases {
            Leases::Held(leases) => leases.import_key(&row.key, from, row.lease),
            Leases::Shared(leases) => leases.lock().import_key(&row.key, from, row.lease),
        }
        // The key would keep the whole entry in memory.
        let key = Bytes::copy_from_slice(&row.key);
        let row = Row { key, ..row.clone() };
        self.write(row, previous.map(|version| version.modified));
    }

    fn write(&mut self, row: Row, replaced: Option<Revision>) {
        if let Some(events) = &mut self.events {
            events.push(Event {
                row: row.clone(),
                replaced,
            });
        }
        self.rows.push(row);
    }
}

fn write_tombstone(
    item: Deleted,
    rows: &mut Vec<Row>,
    tombstones: &mut Vec<Tombstones>,
    events: &mut Option<&mut Vec<Event>>,
) {
    if events.is_none() && item.revision.sub >= ROWS_BEFORE_TOMBSTONES {
        return Tombstones::push(tombstones, item.revision, item.key);
    }
    let row = Row::tombstone(item.revision, item.key.into_bytes());
    if let Some(events) = events {
        events.push(Event {
            row: row.clone(),
            replaced: Some(item.previous.modified),
        });
    }
    rows.push(row);
}
