//! Transactions run in three phases. First all compares, at every level, are evaluated on the state
//! before. Then all steps that will run are checked. Then they run. A refused transaction has
//! changed nothing.

use crate::answer::{DeleteAnswer, PutAnswer, RangeAnswer, Refusal, StepAnswer, TxnAnswer};
use crate::read::{self, AnswerLimit, Rows};
use crate::request::{Compare, DeleteRange, Op, Operand, Put, Relation, Txn};
use crate::watch::Event;
use bytes::Bytes;
use holdfast_auth::KeyRange;
use holdfast_storage::backend::Store;
use holdfast_storage::lease::LeaseTable;
use holdfast_storage::mvcc::{Deleted, Version, View, WriteTxn};
use holdfast_storage::{Revision, Row, TenantId};
use parking_lot::{Mutex, MutexGuard};

/// Which arms run: the result of a transaction's compares, and those of the transactions nested in
/// the chosen arm, in order.
pub(crate) struct Verdict {
    succeeded: bool,
    nested: Vec<Verdict>,
}

impl Verdict {
    fn arm<'t>(&self, txn: &'t Txn) -> &'t [Op] {
        if self.succeeded {
            &txn.success
        } else {
            &txn.failure
        }
    }
}

/// Evaluates all compares, at every level, on one state.
pub(crate) fn judge(view: View<'_>, rows: &dyn Rows, txn: &Txn) -> Result<Verdict, Refusal> {
    let mut verdict = Verdict {
        succeeded: true,
        nested: Vec::new(),
    };
    for compare in &txn.compares {
        if !holds(view, rows, compare)? {
            verdict.succeeded = false;
            break;
        }
    }
    for op in verdict.arm(txn) {
        if let Op::Txn(inner) = op {
            verdict.nested.push(judge(view, rows, inner)?);
        }
    }
    Ok(verdict)
}

fn holds(view: View<'_>, rows: &dyn Rows, compare: &Compare) -> Result<bool, Refusal> {
    let mut seen = false;
    if let KeyRange::Point(key) = &compare.keys {
        if let Some(version) = view.get(key) {
            return version_holds(rows, compare, &version);
        }
    } else {
        for (_, version) in view.range_at(read::span(&compare.keys), view.revision()) {
            seen = true;
            if !version_holds(rows, compare, &version)? {
                return Ok(false);
            }
        }
    }
    if seen {
        return Ok(true);
    }
    // A missing key has no value, so no comparison of it holds, not even `NotEqual`. Every other
    // quantity is 0.
    Ok(match compare.operand {
        Operand::Value(_) => false,
        Operand::Version(n) | Operand::Create(n) | Operand::Mod(n) | Operand::Lease(n) => {
            relates(compare.relation, &0, &n)
        }
    })
}

fn version_holds(rows: &dyn Rows, compare: &Compare, version: &Version) -> Result<bool, Refusal> {
    Ok(match &compare.operand {
        Operand::Version(n) => relates(compare.relation, &version.version, n),
        Operand::Create(n) => relates(compare.relation, &version.create_revision, n),
        Operand::Mod(n) => relates(compare.relation, &version.modified.main, n),
        Operand::Lease(n) => relates(compare.relation, &version.lease, n),
        Operand::Value(value) => {
            let found = rows.fetch(&[version.modified])?;
            found
                .first()
                .is_some_and(|row| relates(compare.relation, &row.value, value))
        }
    })
}

fn relates<T: Ord>(relation: Relation, found: &T, operand: &T) -> bool {
    match relation {
        Relation::Equal => found == operand,
        Relation::NotEqual => found != operand,
        Relation::Greater => found > operand,
        Relation::Less => found < operand,
    }
}

/// The values that a transaction reads beside its answer have their own limit.
pub(crate) fn of_values(refusal: Refusal) -> Refusal {
    match refusal {
        Refusal::AnswerTooLarge { limit } => Refusal::ValuesTooLarge { limit },
        refusal => refusal,
    }
}

/// Counts the values that the puts of an arm keep: they are written again, however short the
/// request is.
pub(crate) fn count_kept(
    view: View<'_>,
    rows: &dyn Rows,
    txn: &Txn,
    verdict: &Verdict,
) -> Result<(), Refusal> {
    let mut nested = verdict.nested.iter();
    for op in verdict.arm(txn) {
        match op {
            Op::Put(put) if put.keep_value => {
                if let Some(version) = view.get(&put.key) {
                    rows.fetch(&[version.modified])?;
                }
            }
            Op::Txn(inner) => {
                if let Some(verdict) = nested.next() {
                    count_kept(view, rows, inner, verdict)?;
                }
            }
            Op::Put(_) | Op::Range(_) | Op::DeleteRange(_) => {}
        }
    }
    Ok(())
}

/// Checks every step that will run. `lease_exists` is called for leases that puts attach to.
pub(crate) fn check(
    view: View<'_>,
    txn: &Txn,
    verdict: &Verdict,
    lease_exists: &dyn Fn(i64) -> bool,
) -> Result<(), Refusal> {
    let mut nested = verdict.nested.iter();
    for op in verdict.arm(txn) {
        match op {
            Op::Range(range) if range.revision != 0 => {
                read::check_revision(range.revision, view)?;
            }
            Op::Range(_) | Op::DeleteRange(_) => {}
            Op::Put(put) => check_put(view, put, lease_exists)?,
            Op::Txn(inner) => {
                if let Some(verdict) = nested.next() {
                    check(view, inner, verdict, lease_exists)?;
                }
            }
        }
    }
    Ok(())
}

pub(crate) fn check_put(
    view: View<'_>,
    put: &Put,
    lease_exists: &dyn Fn(i64) -> bool,
) -> Result<(), Refusal> {
    if put.key.is_empty() {
        // The server refuses this earlier. Checked again, because a row without a key could not be
        // restored.
        return Err(Refusal::EmptyKey);
    }
    if put.lease != 0 && !lease_exists(put.lease) {
        return Err(Refusal::LeaseNotFound);
    }
    if (put.keep_value || put.keep_lease) && view.get(&put.key).is_none() {
        return Err(Refusal::KeyNotFound);
    }
    Ok(())
}

/// Runs a read-only transaction on a state. Rows from `compared` do not count for the answer.
pub(crate) fn read_only(
    view: View<'_>,
    compared: &dyn Rows,
    rows: &dyn Rows,
    txn: &Txn,
) -> Result<TxnAnswer, Refusal> {
    let verdict = judge(view, compared, txn).map_err(of_values)?;
    check(view, txn, &verdict, &|_| false)?;
    run_reads(view, rows, txn, &verdict)
}

fn run_reads(
    view: View<'_>,
    rows: &dyn Rows,
    txn: &Txn,
    verdict: &Verdict,
) -> Result<TxnAnswer, Refusal> {
    let mut steps = Vec::new();
    let mut nested = verdict.nested.iter();
    for op in verdict.arm(txn) {
        match op {
            Op::Range(range) => steps.push(StepAnswer::Range(read_step(view, rows, range)?)),
            Op::Txn(inner) => {
                if let Some(verdict) = nested.next() {
                    steps.push(StepAnswer::Txn(run_reads(view, rows, inner, verdict)?));
                }
            }
            Op::Put(_) | Op::DeleteRange(_) => {}
        }
    }
    Ok(TxnAnswer {
        revision: view.revision(),
        succeeded: verdict.succeeded,
        steps,
    })
}

fn read_step(
    view: View<'_>,
    rows: &dyn Rows,
    range: &crate::request::Range,
) -> Result<RangeAnswer, Refusal> {
    let at = if range.revision <= 0 {
        view.revision()
    } else {
        range.revision
    };
    read::range(view, rows, range, at)
}

/// The rows written by the current raft entry, which reach the store when the entry is complete.
pub(crate) struct PendingRows<'a> {
    pub(crate) store: &'a Store,
    pub(crate) tenant: TenantId,
    /// In revision order.
    pub(crate) rows: &'a [Row],
    /// `None` for rows that are not part of the answer.
    pub(crate) limit: Option<&'a AnswerLimit>,
}

impl Rows for PendingRows<'_> {
    fn fetch(&self, revisions: &[Revision]) -> Result<Vec<Row>, Refusal> {
        let mut rows = Vec::new();
        for revision in revisions {
            let row = self.get(*revision)?;
            self.count(std::slice::from_ref(&row))?;
            rows.push(row);
        }
        Ok(rows)
    }

    fn count(&self, rows: &[Row]) -> Result<(), Refusal> {
        self.limit
            .map_or(Ok(()), |limit| limit.take(rows).map(drop))
    }
}

impl PendingRows<'_> {
    fn get(&self, revision: Revision) -> Result<Row, Refusal> {
        if let Ok(at) = self
            .rows
            .binary_search_by_key(&revision, |row| row.revision)
        {
            return Ok(self.rows[at].clone());
        }
        match self.store.get(self.tenant, revision) {
            Ok(Some(row)) => Ok(row),
            Ok(None) => Err(missing(revision)),
            Err(error) => Err(Refusal::Storage(error.to_string())),
        }
    }
}

/// The error for a row that is in the index, but not in the store.
pub(crate) fn missing(revision: Revision) -> Refusal {
    Refusal::Storage(format!(
        "the row of revision {}.{} is missing",
        revision.main, revision.sub
    ))
}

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

    pub(crate) fn attach(&mut self, id: i64, key: &[u8]) {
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
    /// Limits the rows in the answer. Only one member has the client, but all members keep them
    /// until the entry is complete.
    pub(crate) limit: AnswerLimit,
    /// Whether the limit was exceeded. The writes do not depend on it.
    pub(crate) is_answer_cut: bool,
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

    pub(crate) fn run(&mut self, txn: &Txn, verdict: &Verdict) -> Result<TxnAnswer, Refusal> {
        let mut steps = Vec::with_capacity(verdict.arm(txn).len());
        let mut nested = verdict.nested.iter();
        for op in verdict.arm(txn) {
            steps.push(match op {
                // The client will not receive it.
                Op::Range(_) if self.is_answer_cut => StepAnswer::Range(RangeAnswer::default()),
                Op::Range(range) => {
                    let read = read_step(self.txn.view(), &self.pending(true), range);
                    StepAnswer::Range(self.or_cut(read)?)
                }
                Op::Put(put) => StepAnswer::Put(self.put(put)?),
                Op::DeleteRange(delete) => StepAnswer::Delete(self.delete(delete)?),
                Op::Txn(inner) => match nested.next() {
                    Some(verdict) => StepAnswer::Txn(self.run(inner, verdict)?),
                    None => continue,
                },
            });
        }
        Ok(TxnAnswer {
            revision: self.txn.revision(),
            succeeded: verdict.succeeded,
            steps,
        })
    }

    pub(crate) fn put(&mut self, put: &Put) -> Result<PutAnswer, Refusal> {
        let mut before = None;
        let is_answered = put.previous && !self.is_answer_cut;
        if (is_answered || put.keep_value)
            && let Some(version) = self.txn.get(&put.key)
        {
            before = Some(self.pending(false).get(version.modified)?);
        }
        if let Some(row) = &before
            && is_answered
        {
            let counted = self.limit.take(std::slice::from_ref(row));
            self.or_cut(counted)?;
        }
        let lease = if put.keep_lease {
            self.txn.get(&put.key).map_or(0, |version| version.lease)
        } else {
            put.lease
        };
        let value = match &before {
            Some(row) if put.keep_value => {
                self.kept_bytes += row.value.len() as u64;
                row.value.clone()
            }
            // This is a slice of the raft entry. The store copies it if it keeps the row for longer
            // than it takes to persist it.
            _ => put.value.clone(),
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
            previous: before.filter(|_| is_answered),
        })
    }

    pub(crate) fn delete(&mut self, delete: &DeleteRange) -> Result<DeleteAnswer, Refusal> {
        let deleted = self.txn.delete_range(read::span(&delete.keys));
        let mut previous = Vec::new();
        if delete.previous && !self.is_answer_cut {
            let revisions: Vec<Revision> =
                deleted.iter().map(|item| item.previous.modified).collect();
            let read = self.pending(true).fetch(&revisions);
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

    /// Adds a row of another store, which [`holdfast_storage::mvcc::ImportCheck`] has accepted. Its
    /// key is attached to its lease when the import ends.
    pub(crate) fn import(&mut self, row: &Row) {
        let previous = self.txn.import(row.into());
        if let Some(previous) = previous.filter(|previous| previous.lease != 0) {
            self.leases.detach(previous.lease, &row.key);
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
