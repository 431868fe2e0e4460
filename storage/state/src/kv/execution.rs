//! Runs the steps of a command that writes, after [`crate::kv::txn`] has checked them.

use crate::kv::bounds::{ANSWER_BYTES_MAX, APPLIED_BYTES_MAX, DEFERRED_ROWS_MAX};
use crate::kv::read;
use crate::kv::read::AnswerLimit;
use crate::kv::txn::{PendingRows, Verdict, revision_of};
use crate::request::answer::{
    DeferredRows, DeleteAnswer, PutAnswer, RangeAnswer, Refusal, StepAnswer, TxnAnswer,
};
use crate::request::{DeleteRange, Op, Put, Range, Txn};
use crate::watch::Event;
use bytes::Bytes;
use holdfast_storage::backend::Store;
use holdfast_storage::lease::LeaseTable;
use holdfast_storage::mvcc::{Deleted, WriteTxn};
use holdfast_storage::{Revision, Row, TenantId};
use parking_lot::{Mutex, MutexGuard};

/// The leases while a transaction runs. They are locked for all of it, or, if it takes long and
/// others need them, for each access.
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
pub(crate) struct Execution<'a, 'l> {
    pub(crate) txn: WriteTxn<'a>,
    pub(crate) store: &'a Store,
    pub(crate) tenant: TenantId,
    pub(crate) rows: &'a mut Vec<Row>,
    /// Collected only if the tenant has watch streams.
    pub(crate) events: Option<&'a mut Vec<Event>>,
    pub(crate) leases: &'a mut Leases<'l>,
    /// Limits the rows in the answer.
    pub(crate) limit: AnswerLimit,
    /// Whether the limit was exceeded. The writes do not depend on it.
    pub(crate) is_answer_cut: bool,
    /// See [`crate::Machine::defer_rows_after`].
    pub(crate) applied_rows_max: Option<u64>,
    pub(crate) deferred: Vec<DeferredRows>,
    /// The number of rows in `deferred`.
    pub(crate) deferred_rows: u64,
    /// The number of rows in the answer that were made from the index alone.
    pub(crate) bare_rows: u64,
    /// See [`DeferredRows::step`].
    pub(crate) step: usize,
    /// Bytes of the values that puts have kept.
    pub(crate) kept_bytes: u64,
    /// The writer of the puts.
    pub(crate) writer: u64,
}

impl Execution<'_, '_> {
    fn pending(&self, is_answered: bool) -> PendingRows<'_> {
        PendingRows {
            store: self.store,
            tenant: self.tenant,
            rows: self.rows,
            limit: is_answered.then_some(&self.limit),
        }
    }

    /// Continues without rows that are too long for the answer.
    fn or_cut<T: Default>(&mut self, read: Result<T, Refusal>) -> Result<T, Refusal> {
        match read {
            Err(Refusal::AnswerTooLarge { .. }) => {
                self.is_answer_cut = true;
                Ok(T::default())
            }
            read => read,
        }
    }

    /// Reads the rows that the current step returns, or its first ones if the others are deferred.
    fn returned_rows(&mut self, mut revisions: Vec<Revision>) -> Result<Vec<Row>, Refusal> {
        let mut rows = Vec::new();
        for revision in &revisions {
            let (count, bytes) = self.limit.taken();
            let is_full = |most| count >= most || bytes >= APPLIED_BYTES_MAX;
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
                let limit = ANSWER_BYTES_MAX;
                return Err(Refusal::AnswerTooLarge { limit });
            }
            let step = self.step;
            self.deferred.push(DeferredRows { step, revisions });
        }
        Ok(rows)
    }

    fn range(&mut self, range: &Range) -> Result<RangeAnswer, Refusal> {
        let (view, rows) = (self.txn.view(), self.pending(true));
        let mut selection = read::select(view, &rows, range, revision_of(view, range))?;
        if range.keys_only {
            let answer = selection.fetch(&rows, true)?;
            self.bare_rows += answer.rows.len() as u64;
            return Ok(answer);
        }
        let revisions = selection.take_revisions();
        let mut answer = selection.fetch(&rows, false)?;
        if !revisions.is_empty() {
            answer.rows = self.returned_rows(revisions)?;
        }
        Ok(answer)
    }

    pub(crate) fn run(&mut self, txn: &Txn, verdict: &Verdict) -> Result<TxnAnswer, Refusal> {
        let mut steps = Vec::with_capacity(verdict.arm(txn).len());
        let mut nested = verdict.nested.iter();
        for op in verdict.arm(txn) {
            steps.push(match op {
                // The client will not receive it.
                Op::Range(_) if self.is_answer_cut => StepAnswer::Range(RangeAnswer::default()),
                Op::Range(range) => {
                    let read = self.range(range);
                    StepAnswer::Range(self.or_cut(read)?)
                }
                Op::Put(put) => StepAnswer::Put(self.put(put)?),
                Op::DeleteRange(delete) => StepAnswer::Delete(self.delete(delete)?),
                Op::Txn(inner) => match nested.next() {
                    Some(verdict) => StepAnswer::Txn(self.run(inner, verdict)?),
                    None => continue,
                },
            });
            self.step += usize::from(!matches!(op, Op::Txn(_)));
        }
        Ok(TxnAnswer {
            revision: self.txn.revision(),
            succeeded: verdict.succeeded,
            steps,
        })
    }

    pub(crate) fn put(&mut self, put: &Put) -> Result<PutAnswer, Refusal> {
        let mut previous = None;
        if put.previous
            && !self.is_answer_cut
            && let Some(version) = self.txn.get(&put.key)
        {
            let read = self.returned_rows(vec![version.modified]);
            previous = self.or_cut(read)?.pop();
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
        Ok(PutAnswer {
            revision: self.txn.revision(),
            previous,
        })
    }

    pub(crate) fn delete(&mut self, delete: &DeleteRange) -> Result<DeleteAnswer, Refusal> {
        let deleted = self.txn.delete_range(read::span(&delete.keys));
        let mut previous = Vec::new();
        if delete.previous && !self.is_answer_cut {
            let revisions = deleted.iter().map(|item| item.previous.modified);
            let read = self.returned_rows(revisions.collect());
            previous = self.or_cut(read)?;
        }
        let count = deleted.len() as u64;
        for item in deleted.iter().filter(|item| item.previous.lease != 0) {
            self.leases.detach(item.previous.lease, &item.key);
        }
        self.write_tombstones(deleted);
        Ok(DeleteAnswer {
            revision: self.txn.revision(),
            deleted: count,
            previous,
        })
    }

    /// Deletes the keys of a lease that was revoked. They must be ascending.
    pub(crate) fn delete_revoked(&mut self, keys: &[Bytes]) {
        let deleted = self.txn.delete_keys(keys);
        self.write_tombstones(deleted);
    }

    fn write_tombstones(&mut self, deleted: Vec<Deleted>) {
        self.rows.reserve(deleted.len());
        if let Some(events) = &mut self.events {
            events.reserve(deleted.len());
        }
        for item in deleted {
            self.write(
                Row {
                    revision: item.revision,
                    key: item.key,
                    value: Bytes::new(),
                    create_revision: 0,
                    version: 0,
                    lease: 0,
                    tombstone: true,
                    // Otherwise a user could fill the quota of whoever deletes its keys.
                    writer: 0,
                },
                Some(item.previous.modified),
            );
        }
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
