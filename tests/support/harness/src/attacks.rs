//! The table of requests that are cheap to send and expensive to serve.
//!
//! `holdfast-bench hostile` floods a cluster with each of them, and the search in
//! `tests/blackbox/overload/` measures how long each one delays other tenants. So a new row is part
//! of both. Tests of single limits take their request from the table by its name.

use crate::{
    Call,
    wire::{CompareOperand, IntoOp, always, b, cmp, del_range, put, range, txn},
};
use holdfast_proto::etcdserverpb::{
    self as pb,
    compare::CompareResult,
    range_request::{SortOrder, SortTarget},
};

/// An expensive request.
pub struct Attack {
    /// The name on the benchmark's command line.
    pub name: &'static str,
    /// What the request does with the attacked keys.
    pub about: &'static str,
    build: fn(Keys<'_>) -> Call,
}

/// All requests have as many operations as the default limits permit, or fewer.
pub const ATTACKS: &[Attack] = &[
    attack("long-reads", "read all keys", |keys| {
        Call::Range(keys.all())
    }),
    attack("range-streams", "stream all keys", |keys| {
        Call::Stream(keys.all())
    }),
    attack("sorted-lists", "read all keys, sorted by value", |keys| {
        Call::Range(keys.sorted(SortTarget::Value))
    }),
    attack(
        "sorted-reads",
        "sort all keys by value, and return one",
        |keys| {
            let all = keys.sorted(SortTarget::Value);
            Call::Range(pb::RangeRequest { limit: 1, ..all })
        },
    ),
    attack("nested-reads", "read all keys 7,000 times", |keys| {
        Call::Txn(always(many_times(keys.all())))
    }),
    attack("compares", "compare all values 120 times", |keys| {
        Call::Txn(txn(keys.compares(120), vec![keys.all().op()], vec![]))
    }),
    attack("deletes", "delete all keys", |keys| {
        Call::Delete(keys.delete(false))
    }),
    attack("returning-deletes", "delete and return all keys", |keys| {
        Call::Delete(keys.delete(true))
    }),
    attack(
        "nested-deletes",
        "delete and return all keys 4,096 times",
        |keys| nested(64, |_| vec![keys.delete(true).op(); 64]),
    ),
    attack("nested-puts", "write 4,096 new keys", |keys| {
        nested(64, |outer| {
            (0..64).map(|inner| keys.put(64 * outer + inner)).collect()
        })
    }),
    attack(
        "nested-updates",
        "write 960 keys, and return their previous values",
        |keys| {
            let update = |number| pb::PutRequest {
                prev_kv: true,
                ..put(&format!("{}{number:03}", keys.from), "")
            };
            nested(8, |outer| {
                (0..120)
                    .map(|inner| update(120 * outer + inner).op())
                    .collect()
            })
        },
    ),
    // A put sends a transaction through the log, so every member executes its reads.
    attack("put-read", "a put, and read all keys", |keys| {
        keys.with_put(vec![keys.all().op()])
    }),
    // A transaction that writes may always visit the keys of its tenant eight times.
    attack("put-8-reads", "a put, and read all keys 8 times", |keys| {
        keys.with_put(vec![keys.all().op(); 8])
    }),
    attack(
        "put-8-value-sorts",
        "a put, and sort all keys by value 8 times",
        |keys| keys.with_put(vec![keys.sorted(SortTarget::Value).op(); 8]),
    ),
    attack(
        "put-8-mod-sorts",
        "a put, and sort all keys by revision 8 times",
        |keys| keys.with_put(vec![keys.sorted(SortTarget::Mod).op(); 8]),
    ),
    attack(
        "put-8-compares",
        "a put, and compare all values 8 times",
        |keys| Call::Txn(txn(keys.compares(8), vec![keys.put(0)], vec![])),
    ),
    attack(
        "put-compares",
        "a put, and compare all values 120 times",
        |keys| {
            Call::Txn(txn(
                keys.compares(120),
                vec![keys.put(0)],
                vec![keys.put(0)],
            ))
        },
    ),
    attack(
        "put-nested-reads",
        "a put, and read all keys 7,000 times",
        |keys| keys.with_put(many_times(keys.all())),
    ),
    attack(
        "put-nested-counts",
        "a put, and count all keys 7,000 times",
        |keys| {
            keys.with_put(many_times(pb::RangeRequest {
                count_only: true,
                ..keys.all()
            }))
        },
    ),
    attack(
        "puts-nested-reads",
        "64 puts, each after 63 reads of all keys",
        |keys| {
            nested(64, |outer| {
                [vec![keys.all().op(); 63], vec![keys.put(outer)]].concat()
            })
        },
    ),
];

const fn attack(name: &'static str, about: &'static str, build: fn(Keys<'_>) -> Call) -> Attack {
    Attack { name, about, build }
}

impl Attack {
    /// The row of [`ATTACKS`] with this name.
    #[track_caller]
    pub fn named(name: &str) -> &'static Attack {
        let found = ATTACKS.iter().find(|attack| attack.name == name);
        found.unwrap_or_else(|| panic!("no attack has the name {name}"))
    }

    /// The request for the keys in `[from, to)`. The keys that it writes begin with `from`.
    pub fn on(&self, from: &str, to: &str) -> Call {
        (self.build)(Keys { from, to })
    }
}

/// The attacked keys.
#[derive(Clone, Copy)]
struct Keys<'a> {
    from: &'a str,
    to: &'a str,
}

impl Keys<'_> {
    fn all(self) -> pb::RangeRequest {
        range(self.from, self.to)
    }

    fn sorted(self, target: SortTarget) -> pb::RangeRequest {
        pb::RangeRequest {
            sort_order: SortOrder::Descend.into(),
            sort_target: target.into(),
            ..self.all()
        }
    }

    /// Compares that hold for every key, so that none of them ends early.
    fn compares(self, count: usize) -> Vec<pb::Compare> {
        let one = cmp(
            self.from,
            CompareResult::NotEqual,
            CompareOperand::Value(b("w")),
        );
        vec![
            pb::Compare {
                range_end: b(self.to),
                ..one
            };
            count
        ]
    }

    fn delete(self, prev_kv: bool) -> pb::DeleteRangeRequest {
        pb::DeleteRangeRequest {
            prev_kv,
            ..del_range(self.from, self.to)
        }
    }

    fn put(self, number: usize) -> pb::RequestOp {
        put(&format!("{}/{number}", self.from), "v").op()
    }

    fn with_put(self, reads: Vec<pb::RequestOp>) -> Call {
        Call::Txn(always([reads, vec![self.put(0)]].concat()))
    }
}

/// A transaction with `outer` nested transactions, of which number n has the operations `ops(n)`.
/// Both levels together may have 128 operations.
pub fn nested(outer: usize, ops: impl Fn(usize) -> Vec<pb::RequestOp>) -> Call {
    Call::Txn(always((0..outer).map(|at| always(ops(at)).op()).collect()))
}

/// Nested transactions with nearly as many reads as the limit of operations allows: 7 × 40 × 25.
fn many_times(read: pb::RangeRequest) -> Vec<pb::RequestOp> {
    let reads = always(vec![read.op(); 25]);
    vec![always(vec![reads.op(); 40]).op(); 7]
}
