//! Helpers to build and inspect wire messages.

use bytes::Bytes;
use holdfast_proto::etcdserverpb as pb;
use pb::{compare, request_op, response_op};

/// The bytes of a text.
pub fn b(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

/// A value that cannot be compressed. Unlike `rand`, this is fast without optimisation.
///
/// # Panics
/// If the system has no source of randomness.
pub fn random_value(bytes: usize) -> Bytes {
    let mut value = vec![0; bytes];
    aws_lc_rs::rand::fill(&mut value).unwrap();
    value.into()
}

/// The end of the range of all keys that start with `prefix`
/// (docs/internals/etcd-behaviour.md §3.2, item 2).
pub fn prefix_end(prefix: &[u8]) -> Bytes {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < 0xff {
            end.push(last + 1);
            return Bytes::from(end);
        }
    }
    Bytes::from_static(b"\0")
}

/// A range request for one key.
pub fn get(key: &str) -> pb::RangeRequest {
    pb::RangeRequest {
        key: b(key),
        ..Default::default()
    }
}

/// A range request for `[key, end)`.
pub fn range(key: &str, end: &str) -> pb::RangeRequest {
    pb::RangeRequest {
        key: b(key),
        range_end: b(end),
        ..Default::default()
    }
}

/// A range request for all keys.
pub fn everything() -> pb::RangeRequest {
    range("\0", "\0")
}

/// A put without options.
pub fn put(key: &str, value: &str) -> pb::PutRequest {
    pb::PutRequest {
        key: b(key),
        value: b(value),
        ..Default::default()
    }
}

/// A put with a lease.
pub fn put_leased(key: &str, value: &str, lease: i64) -> pb::PutRequest {
    pb::PutRequest {
        lease,
        ..put(key, value)
    }
}

/// A delete request for one key.
pub fn del(key: &str) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest {
        key: b(key),
        ..Default::default()
    }
}

/// A delete request for `[key, end)`.
pub fn del_range(key: &str, end: &str) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest {
        key: b(key),
        range_end: b(end),
        ..Default::default()
    }
}

/// A request that can be part of a transaction.
pub trait IntoOp {
    /// Converts the request to an operation.
    fn op(self) -> pb::RequestOp;
}

macro_rules! into_op {
    ($request:ty, $variant:ident) => {
        impl IntoOp for $request {
            fn op(self) -> pb::RequestOp {
                pb::RequestOp {
                    request: Some(request_op::Request::$variant(self)),
                }
            }
        }
    };
}

into_op!(pb::RangeRequest, RequestRange);
into_op!(pb::PutRequest, RequestPut);
into_op!(pb::DeleteRangeRequest, RequestDeleteRange);
into_op!(pb::TxnRequest, RequestTxn);

impl IntoOp for pb::RequestOp {
    fn op(self) -> pb::RequestOp {
        self
    }
}

/// A transaction with compares, success operations and failure operations.
pub fn txn(
    compare: Vec<pb::Compare>,
    success: Vec<pb::RequestOp>,
    failure: Vec<pb::RequestOp>,
) -> pb::TxnRequest {
    pb::TxnRequest {
        compare,
        success,
        failure,
    }
}

/// A transaction without compares, which always runs `success`.
pub fn always(success: Vec<pb::RequestOp>) -> pb::TxnRequest {
    txn(vec![], success, vec![])
}

/// A transaction of up to 4,096 operations, nested to fit the default of `--max-txn-ops`.
pub fn in_groups(operations: impl IntoIterator<Item = impl IntoOp>) -> pb::TxnRequest {
    let operations: Vec<_> = operations.into_iter().map(IntoOp::op).collect();
    let groups = operations.chunks(64);
    always(groups.map(|group| always(group.to_vec()).op()).collect())
}

/// A key with a number. Such keys are sorted by their numbers.
pub fn numbered(prefix: &str, number: usize) -> String {
    format!("{prefix}{number:08}")
}

/// The target of a compare, with the value to compare with.
#[derive(Clone, Debug)]
pub enum CompareOperand {
    /// The version.
    Version(i64),
    /// The create revision.
    Create(i64),
    /// The mod revision.
    Mod(i64),
    /// The value.
    Value(Bytes),
    /// The lease.
    Lease(i64),
}

/// A compare of one key.
pub fn cmp(key: &str, result: compare::CompareResult, against: CompareOperand) -> pb::Compare {
    use compare::{CompareTarget as Target, TargetUnion as Union};
    let (target, union) = match against {
        CompareOperand::Version(version) => (Target::Version, Union::Version(version)),
        CompareOperand::Create(revision) => (Target::Create, Union::CreateRevision(revision)),
        CompareOperand::Mod(revision) => (Target::Mod, Union::ModRevision(revision)),
        CompareOperand::Value(value) => (Target::Value, Union::Value(value)),
        CompareOperand::Lease(lease) => (Target::Lease, Union::Lease(lease)),
    };
    pb::Compare {
        result: result.into(),
        target: target.into(),
        key: b(key),
        range_end: Bytes::new(),
        target_union: Some(union),
    }
}

/// A compare that succeeds if `key` exists.
pub fn exists(key: &str) -> pb::Compare {
    cmp(
        key,
        compare::CompareResult::Greater,
        CompareOperand::Version(0),
    )
}

/// The range response at `index` of a transaction response.
#[track_caller]
pub fn range_response(response: &pb::TxnResponse, index: usize) -> &pb::RangeResponse {
    match &response.responses[index].response {
        Some(response_op::Response::ResponseRange(range)) => range,
        other => panic!("no range answer at {index}: {other:?}"),
    }
}

/// The put response at `index` of a transaction response.
#[track_caller]
pub fn put_response(response: &pb::TxnResponse, index: usize) -> &pb::PutResponse {
    match &response.responses[index].response {
        Some(response_op::Response::ResponsePut(put)) => put,
        other => panic!("no put answer at {index}: {other:?}"),
    }
}

/// The delete response at `index` of a transaction response.
#[track_caller]
pub fn deleted(response: &pb::TxnResponse, index: usize) -> &pb::DeleteRangeResponse {
    match &response.responses[index].response {
        Some(response_op::Response::ResponseDeleteRange(delete)) => delete,
        other => panic!("no delete answer at {index}: {other:?}"),
    }
}

/// The nested transaction response at `index` of a transaction response.
#[track_caller]
pub fn nested(response: &pb::TxnResponse, index: usize) -> &pb::TxnResponse {
    match &response.responses[index].response {
        Some(response_op::Response::ResponseTxn(txn)) => txn,
        other => panic!("no txn answer at {index}: {other:?}"),
    }
}

/// The revision in a header. Panics if there is no header.
#[track_caller]
pub fn revision(header: &Option<pb::ResponseHeader>) -> i64 {
    header.as_ref().expect("a header").revision
}

/// The keys of a response, as text.
pub fn keys(response: &pb::RangeResponse) -> Vec<String> {
    response
        .kvs
        .iter()
        .map(|kv| String::from_utf8_lossy(&kv.key).into_owned())
        .collect()
}

/// The values of a response, as text.
pub fn values(response: &pb::RangeResponse) -> Vec<String> {
    response
        .kvs
        .iter()
        .map(|kv| String::from_utf8_lossy(&kv.value).into_owned())
        .collect()
}
