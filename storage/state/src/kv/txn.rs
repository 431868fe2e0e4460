//! Transactions run in three phases. First all compares, at every level, are evaluated on the state
//! before. Then all steps that will run are checked. Then they run. A refused transaction has
//! changed nothing.

use crate::kv::read;
use crate::kv::read::{ResponseLimit, Rows};
use crate::request::response::{Refusal, StepResponse, TxnResponse};
use crate::request::{Compare, Op, Operand, Put, Range, Relation, Txn};
use holdfast_auth::KeyRange;
use holdfast_storage::backend::Store;
use holdfast_storage::mvcc::{Version, View};
use holdfast_storage::{Revision, Row, TenantId};

/// Which arms run: the result of a transaction's compares, and those of the transactions nested in
/// the chosen arm, in order.
pub(crate) struct ChosenArms {
    pub(crate) succeeded: bool,
    pub(crate) nested: Vec<ChosenArms>,
}

impl ChosenArms {
    pub(crate) fn arm<'t>(&self, txn: &'t Txn) -> &'t [Op] {
        if self.succeeded {
            &txn.success
        } else {
            &txn.failure
        }
    }
}

/// Evaluates all compares, at every level, on one state.
pub(crate) fn evaluate_compares(
    view: View<'_>,
    rows: &dyn Rows,
    txn: &Txn,
) -> Result<ChosenArms, Refusal> {
    let mut chosen = ChosenArms {
        succeeded: true,
        nested: Vec::new(),
    };
    for compare in &txn.compares {
        if !compare_holds(view, rows, compare)? {
            chosen.succeeded = false;
            break;
        }
    }
    for op in chosen.arm(txn) {
        if let Op::Txn(inner) = op {
            chosen.nested.push(evaluate_compares(view, rows, inner)?);
        }
    }
    Ok(chosen)
}

fn compare_holds(view: View<'_>, rows: &dyn Rows, compare: &Compare) -> Result<bool, Refusal> {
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
            satisfies(compare.relation, &0, &n)
        }
    })
}

fn version_holds(rows: &dyn Rows, compare: &Compare, version: &Version) -> Result<bool, Refusal> {
    Ok(match &compare.operand {
        Operand::Version(n) => satisfies(compare.relation, &version.version, n),
        Operand::Create(n) => satisfies(compare.relation, &version.create_revision, n),
        Operand::Mod(n) => satisfies(compare.relation, &version.modified.main, n),
        Operand::Lease(n) => satisfies(compare.relation, &version.lease, n),
        Operand::Value(value) => {
            let found = rows.fetch(&[version.modified])?;
            found
                .first()
                .is_some_and(|row| satisfies(compare.relation, &row.value, value))
        }
    })
}

fn satisfies<T: Ord>(relation: Relation, found: &T, operand: &T) -> bool {
    match relation {
        Relation::Equal => found == operand,
        Relation::NotEqual => found != operand,
        Relation::Greater => found > operand,
        Relation::Less => found < operand,
    }
}

/// Converts the error for an oversized response into the one for compared or kept values, which
/// have their own limit.
pub(crate) fn as_values_too_large(refusal: Refusal) -> Refusal {
    match refusal {
        Refusal::ResponseTooLarge { limit, .. } => Refusal::ValuesTooLarge { limit },
        refusal => refusal,
    }
}

/// Counts the values that the puts of an arm keep: they are written again, however short the
/// request is.
pub(crate) fn count_kept(
    view: View<'_>,
    rows: &dyn Rows,
    txn: &Txn,
    chosen: &ChosenArms,
) -> Result<(), Refusal> {
    let mut nested = chosen.nested.iter();
    for op in chosen.arm(txn) {
        match op {
            Op::Put(put) if put.keep_value => {
                if let Some(version) = view.get(&put.key) {
                    rows.fetch(&[version.modified])?;
                }
            }
            Op::Txn(inner) => {
                if let Some(chosen) = nested.next() {
                    count_kept(view, rows, inner, chosen)?;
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
    chosen: &ChosenArms,
    lease_exists: &dyn Fn(i64) -> bool,
) -> Result<(), Refusal> {
    let mut nested = chosen.nested.iter();
    for op in chosen.arm(txn) {
        match op {
            Op::Range(range) if range.revision != 0 => {
                read::check_revision(range.revision, view)?;
            }
            Op::Range(_) | Op::DeleteRange(_) => {}
            Op::Put(put) => check_put(view, put, lease_exists)?,
            Op::Txn(inner) => {
                if let Some(chosen) = nested.next() {
                    check(view, inner, chosen, lease_exists)?;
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

/// Runs a read-only transaction on a state. Rows from `compared` do not count for the response.
pub(crate) fn read_only(
    view: View<'_>,
    compared: &dyn Rows,
    rows: &dyn Rows,
    txn: &Txn,
) -> Result<TxnResponse, Refusal> {
    let chosen = evaluate_compares(view, compared, txn).map_err(as_values_too_large)?;
    check(view, txn, &chosen, &|_| false)?;
    run_reads(view, rows, txn, &chosen)
}

fn run_reads(
    view: View<'_>,
    rows: &dyn Rows,
    txn: &Txn,
    chosen: &ChosenArms,
) -> Result<TxnResponse, Refusal> {
    let mut steps = Vec::new();
    let mut nested = chosen.nested.iter();
    for op in chosen.arm(txn) {
        match op {
            Op::Range(range) => {
                let response = read::range(view, rows, range, revision_of(view, range))?;
                steps.push(StepResponse::Range(response));
            }
            Op::Txn(inner) => {
                if let Some(chosen) = nested.next() {
                    steps.push(StepResponse::Txn(run_reads(view, rows, inner, chosen)?));
                }
            }
            Op::Put(_) | Op::DeleteRange(_) => {}
        }
    }
    Ok(TxnResponse {
        revision: view.revision(),
        succeeded: chosen.succeeded,
        steps,
    })
}

/// The revision that a step reads.
pub(crate) fn revision_of(view: View<'_>, range: &Range) -> i64 {
    if range.revision <= 0 {
        view.revision()
    } else {
        range.revision
    }
}

/// The rows written by the current raft entry, which reach the store when the entry is complete.
pub(crate) struct PendingRows<'a> {
    pub(crate) store: &'a Store,
    pub(crate) tenant: TenantId,
    /// In revision order.
    pub(crate) rows: &'a [Row],
    /// `None` for rows that are not part of the response.
    pub(crate) limit: Option<&'a ResponseLimit>,
}

impl Rows for PendingRows<'_> {
    fn fetch(&self, revisions: &[Revision]) -> Result<Vec<Row>, Refusal> {
        let mut rows = Vec::new();
        for revision in revisions {
            let row = self.get(*revision)?;
            if let Some(limit) = self.limit {
                limit.take(std::slice::from_ref(&row))?;
            }
            rows.push(row);
        }
        Ok(rows)
    }

    fn count(&self, bytes: u64) -> Result<(), Refusal> {
        self.limit.map_or(Ok(()), |limit| limit.take_bytes(bytes))
    }
}

impl PendingRows<'_> {
    pub(crate) fn get(&self, revision: Revision) -> Result<Row, Refusal> {
        if let Ok(at) = self
            .rows
            .binary_search_by_key(&revision, |row| row.revision)
        {
            return Ok(self.rows[at].clone());
        }
        let row = self.store.get(self.tenant, revision)?;
        row.ok_or_else(|| Refusal::Damaged(missing(revision)))
    }
}

/// Describes a row that is in the index, but not in the store.
pub(crate) fn missing(revision: Revision) -> String {
    format!(
        "the row of revision {}.{} is missing",
        revision.main, revision.sub
    )
}
