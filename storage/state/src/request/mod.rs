//! Requests in domain terms. The server converts the wire message once; no later code uses the wire
//! types.

pub(crate) mod response;
pub(crate) mod validate;

use bytes::Bytes;
use holdfast_auth::{KeyRange, RequiredAccess, Verb};

/// What to sort a range by.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SortTarget {
    /// The key.
    Key,
    /// The key's version.
    Version,
    /// The create revision.
    Create,
    /// The modification revision.
    Mod,
    /// The value.
    Value,
}

/// How a range is sorted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// Ascending by key, as in the index.
    Natural,
    /// Read in key order up to the limit, and only then sorted, as etcd does for a sort target
    /// without an order.
    SortedPrefix(SortTarget),
    /// Everything is sorted, then cut by the limit.
    Sorted {
        /// What to sort by.
        target: SortTarget,
        /// Greatest first.
        descending: bool,
    },
}

/// Limits of revisions, inclusive; 0 means no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RevisionFilter {
    /// Minimum modification revision.
    pub min_mod: i64,
    /// Maximum modification revision.
    pub max_mod: i64,
    /// Minimum create revision.
    pub min_create: i64,
    /// Maximum create revision.
    pub max_create: i64,
}

impl RevisionFilter {
    /// Whether anything is bounded.
    pub fn is_set(&self) -> bool {
        *self != RevisionFilter::default()
    }

    /// Whether a key-value with these revisions passes.
    pub fn admits(&self, modified: i64, created: i64) -> bool {
        let within = |least: i64, value: i64, greatest: i64| {
            (least == 0 || value >= least) && (greatest == 0 || value <= greatest)
        };
        within(self.min_mod, modified, self.max_mod)
            && within(self.min_create, created, self.max_create)
    }
}

/// Reads keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Range {
    /// Which keys.
    pub keys: KeyRange,
    /// Maximum key-values in the response; 0 means all.
    pub limit: u64,
    /// The revision to read at; 0 or less is the current one.
    pub revision: i64,
    /// In which order.
    pub order: Order,
    /// Leave the values out.
    pub keys_only: bool,
    /// Return only the number of keys.
    pub count_only: bool,
    /// Filters the key-values by their revisions.
    pub filter: RevisionFilter,
}

/// Writes a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Put {
    /// The key; not empty.
    pub key: Bytes,
    /// The value; empty with `keep_value`.
    pub value: Bytes,
    /// The lease to attach to; 0 is none.
    pub lease: i64,
    /// Return the previous row.
    pub previous: bool,
    /// Keep the present value.
    pub keep_value: bool,
    /// Keep the present lease.
    pub keep_lease: bool,
}

/// Deletes keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeleteRange {
    /// Which keys.
    pub keys: KeyRange,
    /// Return the deleted rows.
    pub previous: bool,
}

/// The required relation between the compared quantity and its operand.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relation {
    /// The same.
    Equal,
    /// More than the operand.
    Greater,
    /// Less than the operand.
    Less,
    /// Not the same.
    NotEqual,
}

/// The compared quantity and its operand.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operand {
    /// The key's version.
    Version(i64),
    /// The create revision.
    Create(i64),
    /// The modification revision.
    Mod(i64),
    /// The value.
    Value(Bytes),
    /// The lease.
    Lease(i64),
}

/// A condition of a transaction: it must hold for every key in the range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Compare {
    /// Which keys.
    pub keys: KeyRange,
    /// The required relation.
    pub relation: Relation,
    /// The compared quantity and its operand.
    pub operand: Operand,
}

/// One step of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Op {
    /// Read.
    Range(Range),
    /// Write.
    Put(Put),
    /// Delete.
    DeleteRange(DeleteRange),
    /// A nested transaction.
    Txn(Txn),
}

/// A transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Txn {
    /// All must hold for the success arm to be taken.
    pub compares: Vec<Compare>,
    /// Taken when all compares hold.
    pub success: Vec<Op>,
    /// Taken otherwise.
    pub failure: Vec<Op>,
}

impl Txn {
    /// Both arms.
    pub fn arms(&self) -> impl Iterator<Item = &Op> {
        self.success.iter().chain(&self.failure)
    }

    /// Whether no arm writes at any depth. Such a transaction does not go through the log, which
    /// callers who may only read must not fill.
    pub fn is_read_only(&self) -> bool {
        self.arms().all(|op| match op {
            Op::Range(_) => true,
            Op::Txn(txn) => txn.is_read_only(),
            Op::Put(_) | Op::DeleteRange(_) => false,
        })
    }

    /// The number of operations and compares, those of nested transactions included.
    pub fn operations(&self) -> u64 {
        let nested = self.arms().map(|op| match op {
            Op::Txn(inner) => 1 + inner.operations(),
            Op::Put(_) | Op::Range(_) | Op::DeleteRange(_) => 1,
        });
        self.compares.len() as u64 + nested.sum::<u64>()
    }

    /// Collects the keys of all puts that keep a value, at any depth.
    pub(crate) fn kept_keys<'a>(&'a self, keys: &mut Vec<&'a Bytes>) {
        for op in self.arms() {
            match op {
                Op::Put(put) if put.keep_value => keys.push(&put.key),
                Op::Txn(txn) => txn.kept_keys(keys),
                Op::Put(_) | Op::Range(_) | Op::DeleteRange(_) => {}
            }
        }
    }

    /// The lowest revision that a read at any depth requests explicitly.
    pub(crate) fn oldest_revision_read(&self) -> Option<i64> {
        let asked = self.arms().filter_map(|op| match op {
            Op::Range(range) => (range.revision > 0).then_some(range.revision),
            Op::Txn(txn) => txn.oldest_revision_read(),
            Op::Put(_) | Op::DeleteRange(_) => None,
        });
        asked.min()
    }

    /// Whether any arm has a put at any depth: such a transaction needs space.
    pub fn has_put(&self) -> bool {
        self.arms().any(|op| match op {
            Op::Put(_) => true,
            Op::Txn(txn) => txn.has_put(),
            Op::Range(_) | Op::DeleteRange(_) => false,
        })
    }
}

impl RequiredAccess for Range {
    fn required_access(&self, demand: &mut dyn FnMut(Verb, &KeyRange)) {
        demand(Verb::Read, &self.keys);
    }
}

impl RequiredAccess for Put {
    fn required_access(&self, demand: &mut dyn FnMut(Verb, &KeyRange)) {
        let key = KeyRange::Point(self.key.clone());
        demand(Verb::Write, &key);
        if self.previous {
            demand(Verb::Read, &key);
        }
    }
}

impl RequiredAccess for DeleteRange {
    fn required_access(&self, demand: &mut dyn FnMut(Verb, &KeyRange)) {
        demand(Verb::Write, &self.keys);
        if self.previous {
            demand(Verb::Read, &self.keys);
        }
    }
}

impl RequiredAccess for Txn {
    fn required_access(&self, demand: &mut dyn FnMut(Verb, &KeyRange)) {
        for compare in &self.compares {
            demand(Verb::Read, &compare.keys);
        }
        for op in self.arms() {
            match op {
                Op::Range(range) => range.required_access(demand),
                Op::Put(put) => put.required_access(demand),
                Op::DeleteRange(delete) => delete.required_access(demand),
                Op::Txn(txn) => txn.required_access(demand),
            }
        }
    }
}
