//! Requests beyond the table of attacks: those that need old revisions or any method, and random
//! ones.

use super::{Keys, Request};
use bytes::Bytes;
use holdfast_harness::{
    Call, all_methods,
    wire::{CompareOperand, IntoOp, always, b, cmp, del, put, range, txn},
};
use holdfast_proto::etcdserverpb::{self as pb, compare::CompareResult};
use rand::{RngExt, rngs::StdRng, seq::SliceRandom};

/// Reads of the keys in `[from, to)` of an old revision.
pub(crate) fn old_revision_reads(from: &str, to: &str, revision: i64) -> Vec<Request> {
    let all = pb::RangeRequest {
        revision,
        ..range(from, to)
    };
    let first = pb::RangeRequest {
        limit: 1,
        ..all.clone()
    };
    let count = pb::RangeRequest {
        count_only: true,
        ..all.clone()
    };
    let sorted = pb::RangeRequest {
        keys_only: true,
        limit: 10,
        sort_order: pb::range_request::SortOrder::Descend.into(),
        sort_target: pb::range_request::SortTarget::Mod.into(),
        ..all
    };
    let mut requests = Vec::new();
    for read in [&first, &count] {
        requests.push(Request::Repeated(Call::Stream(read.clone())));
        // One thread reads all ranges of a transaction.
        let reads = vec![read.clone().op(); 100];
        requests.push(Request::Keys(Call::Txn(always(reads))));
    }
    for read in [first, count, sorted] {
        requests.push(Request::Repeated(Call::Range(read)));
    }
    requests
}

/// Transactions that write, and read the keys in `[from, to)` of an old revision.
pub(crate) fn writes_with_old_reads(from: &str, to: &str, revision: i64) -> Vec<Request> {
    let mut requests = Vec::new();
    for (limit, count_only) in [(1, false), (0, true)] {
        let read = pb::RangeRequest {
            revision,
            limit,
            count_only,
            ..range(from, to)
        };
        for count in [4, 100] {
            let mut ops = vec![read.clone().op(); count];
            ops.push(put(from, "v").op());
            requests.push(Request::Keys(Call::Txn(always(ops))));
        }
    }
    requests
}

/// Messages of one megabyte with only empty fields, for every method. They are much larger in
/// memory when decoded. Each method gets `per_method` of the first six fields.
pub(crate) fn empty_fields(per_method: usize, random: &mut StdRng) -> Vec<Request> {
    let mut found = Vec::new();
    for path in all_methods() {
        let mut fields = [1_u8, 2, 3, 4, 5, 6];
        fields.shuffle(random);
        for field in fields.into_iter().take(per_method) {
            found.push(Request::Any {
                path: path.clone(),
                // A protobuf tag with the wire type for length-delimited fields, and the length 0.
                message: [field << 3 | 2, 0].repeat(700_000).into(),
            });
        }
    }
    found
}

/// Generates random requests for the keys of a user.
pub(crate) struct Generator {
    pub(crate) random: StdRng,
    pub(crate) keys: Keys,
    pub(crate) end: &'static str,
}

impl Generator {
    pub(crate) fn request(&mut self) -> Request {
        match self.random.random_range(0..10) {
            0 => Request::Keys(Call::Range(self.range())),
            1 => Request::Keys(Call::Stream(self.range())),
            2 => Request::Keys(Call::Delete(self.delete())),
            3 => Request::Keys(Call::Put(self.put(1_400_000))),
            _ => {
                // Limits the total number of operations, so that the message stays below the
                // maximum request size.
                let mut left = 10_u32.pow(self.random.random_range(1..=4)) * 2;
                Request::Keys(Call::Txn(self.txn(&mut left, 0)))
            }
        }
    }

    fn one_in(&mut self, times: u32) -> bool {
        self.random.random_range(0..times) == 0
    }

    fn key(&mut self) -> String {
        let index = self.random.random_range(0..self.keys.count);
        self.keys.key(index)
    }

    fn end(&mut self) -> Bytes {
        match self.random.random_range(0..4) {
            0 => Bytes::new(),
            1 => b(&self.key()),
            _ => b(self.end),
        }
    }

    /// A random limit, mostly 0, which means no limit.
    fn some(&mut self, max: i64) -> i64 {
        if self.one_in(4) {
            self.random.random_range(0..max)
        } else {
            0
        }
    }

    fn range(&mut self) -> pb::RangeRequest {
        pb::RangeRequest {
            key: b(&self.key()),
            range_end: self.end(),
            limit: self.some(2_000),
            revision: self.some(2_000),
            sort_order: self.random.random_range(0..3),
            sort_target: self.random.random_range(0..5),
            serializable: self.one_in(2),
            keys_only: self.one_in(4),
            count_only: self.one_in(4),
            min_mod_revision: self.some(2_000),
            max_mod_revision: self.some(1_000_000),
            min_create_revision: self.some(2_000),
            max_create_revision: self.some(1_000_000),
        }
    }

    fn delete(&mut self) -> pb::DeleteRangeRequest {
        pb::DeleteRangeRequest {
            key: b(&self.key()),
            range_end: self.end(),
            prev_kv: self.one_in(2),
        }
    }

    fn put(&mut self, max_bytes: usize) -> pb::PutRequest {
        // Mostly unique names, because a transaction must not write a key twice.
        let name = format!("{}/{}", self.key(), self.random.random::<u32>());
        let length = self.random.random_range(0..=max_bytes);
        pb::PutRequest {
            prev_kv: self.one_in(2),
            ..put(&name, &"v".repeat(length))
        }
    }

    fn compare(&mut self) -> pb::Compare {
        let against = match self.random.random_range(0..4) {
            0 => CompareOperand::Version(self.random.random_range(0..3)),
            1 => CompareOperand::Mod(self.random.random_range(0..2_000)),
            2 => CompareOperand::Lease(0),
            _ => CompareOperand::Value(b("v")),
        };
        let result = match self.random.random_range(0..3) {
            0 => CompareResult::Equal,
            1 => CompareResult::NotEqual,
            _ => CompareResult::Less,
        };
        pb::Compare {
            range_end: self.end(),
            ..cmp(&self.key(), result, against)
        }
    }

    /// A random transaction. `left` counts down the operations that all nesting levels may still
    /// add.
    fn txn(&mut self, left: &mut u32, depth: u32) -> pb::TxnRequest {
        let compares = if self.one_in(3) {
            self.random.random_range(0..120)
        } else {
            0
        };
        let compares = (0..compares).map(|_| self.compare()).collect();
        // Mostly one type of operation, so that its cost accumulates.
        let kind = self.random.random_range(0..4);
        let mut arms = [Vec::new(), Vec::new()];
        for arm in &mut arms {
            for _ in 0..self.random.random_range(0..=120) {
                if *left == 0 {
                    break;
                }
                *left -= 1;
                arm.push(match self.random.random_range(0..8) {
                    0..3 if depth < 4 => self.txn(left, depth + 1).op(),
                    _ => match kind {
                        0 => self.range().op(),
                        1 => self.delete().op(),
                        2 => del(&self.key()).op(),
                        _ => self.put(20).op(),
                    },
                });
            }
        }
        let [success, failure] = arms;
        txn(compares, success, failure)
    }
}
