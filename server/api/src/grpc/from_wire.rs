//! Converts wire requests to domain requests. This is the only place that interprets key ranges,
//! unknown enum values and missing oneofs.

use bytes::Bytes;
use holdfast_auth::KeyRange;
use holdfast_proto::etcdserverpb as pb;
use holdfast_state::Refusal;
use holdfast_state::request::{
    Compare, DeleteRange, Op, Operand, Order, Put, Range, Relation, RevisionFilter, SortTarget, Txn,
};
use holdfast_state::validate_put;
use holdfast_state::watch::WatchRequest;

/// Converts and validates a range request.
///
/// # Errors
/// [`Refusal`].
pub fn range(wire: pb::RangeRequest) -> Result<Range, Refusal> {
    if wire.key.is_empty() {
        return Err(Refusal::EmptyKey);
    }
    use pb::range_request::{SortOrder, SortTarget as WireTarget};
    let target = match WireTarget::try_from(wire.sort_target) {
        Ok(WireTarget::Key) => SortTarget::Key,
        Ok(WireTarget::Version) => SortTarget::Version,
        Ok(WireTarget::Create) => SortTarget::Create,
        Ok(WireTarget::Mod) => SortTarget::Mod,
        Ok(WireTarget::Value) => SortTarget::Value,
        Err(_) => return Err(Refusal::InvalidSortOption),
    };
    let order = match (SortOrder::try_from(wire.sort_order), target) {
        (Err(_), _) => return Err(Refusal::InvalidSortOption),
        (Ok(SortOrder::None | SortOrder::Ascend), SortTarget::Key) => Order::Natural,
        (Ok(SortOrder::None), target) => Order::SortedPrefix(target),
        (Ok(SortOrder::Ascend), target) => Order::Sorted {
            target,
            descending: false,
        },
        (Ok(SortOrder::Descend), target) => Order::Sorted {
            target,
            descending: true,
        },
    };
    Ok(Range {
        keys: KeyRange::from_pair(wire.key, wire.range_end),
        limit: u64::try_from(wire.limit).unwrap_or(0),
        revision: wire.revision,
        order,
        keys_only: wire.keys_only,
        count_only: wire.count_only,
        filter: RevisionFilter {
            min_mod: wire.min_mod_revision,
            max_mod: wire.max_mod_revision,
            min_create: wire.min_create_revision,
            max_create: wire.max_create_revision,
        },
    })
}

/// Converts a put request. [`validate_put`] validates it.
pub fn put(wire: pb::PutRequest) -> Put {
    Put {
        key: wire.key,
        value: wire.value,
        lease: wire.lease,
        previous: wire.prev_kv,
        keep_value: wire.ignore_value,
        keep_lease: wire.ignore_lease,
    }
}

/// Converts and validates a delete request.
///
/// # Errors
/// [`Refusal`].
pub fn delete(wire: pb::DeleteRangeRequest) -> Result<DeleteRange, Refusal> {
    if wire.key.is_empty() {
        return Err(Refusal::EmptyKey);
    }
    Ok(DeleteRange {
        keys: KeyRange::from_pair(wire.key, wire.range_end),
        previous: wire.prev_kv,
    })
}

/// A transaction may have this many times `--max-txn-ops` operations and compares in all. By
/// default that is twice the largest list of lists, 64 × 64. etcd's rule alone permits millions.
const NESTED_OPS_FACTOR: usize = 64;

/// Converts a transaction. Validates it in etcd's order: its length, the compares, then the
/// operations of both branches, including nested transactions. A nested transaction may have as
/// many operations as its parent has left. Unlike in etcd, their total is limited, too.
pub fn txn(wire: pb::TxnRequest, max_ops: usize) -> Result<Txn, Refusal> {
    let txn = nested_txn(wire, max_ops)?;
    if txn.operations() > max_ops.saturating_mul(NESTED_OPS_FACTOR) as u64 {
        return Err(Refusal::TooManyOps);
    }
    Ok(txn)
}

fn nested_txn(wire: pb::TxnRequest, max_ops: usize) -> Result<Txn, Refusal> {
    let longest = wire
        .compare
        .len()
        .max(wire.success.len())
        .max(wire.failure.len());
    // prost limits the depth: it refuses messages with more than 100 nested levels. The decoder of
    // the log has its own limit.
    if longest > max_ops {
        return Err(Refusal::TooManyOps);
    }
    let convert_branch = |ops: Vec<pb::RequestOp>| {
        ops.into_iter()
            .map(|wire| op(wire, max_ops - longest))
            .collect::<Result<Vec<_>, _>>()
    };
    Ok(Txn {
        compares: wire
            .compare
            .into_iter()
            .map(compare)
            .collect::<Result<_, _>>()?,
        success: convert_branch(wire.success)?,
        failure: convert_branch(wire.failure)?,
    })
}

fn op(wire: pb::RequestOp, max_ops: usize) -> Result<Op, Refusal> {
    use pb::request_op::Request;
    Ok(match wire.request {
        Some(Request::RequestRange(wire)) => Op::Range(range(wire)?),
        Some(Request::RequestPut(wire)) => {
            let put = put(wire);
            validate_put(&put)?;
            Op::Put(put)
        }
        Some(Request::RequestDeleteRange(wire)) => Op::DeleteRange(delete(wire)?),
        Some(Request::RequestTxn(wire)) => Op::Txn(nested_txn(wire, max_ops)?),
        None => return Err(Refusal::KeyNotFound),
    })
}

/// Whether any branch contains a put, at any depth. etcd checks the quota before all other errors.
pub fn has_put(wire: &pb::TxnRequest) -> bool {
    use pb::request_op::Request;
    wire.success
        .iter()
        .chain(&wire.failure)
        .any(|op| match &op.request {
            Some(Request::RequestPut(_)) => true,
            Some(Request::RequestTxn(txn)) => has_put(txn),
            _ => false,
        })
}

fn compare(wire: pb::Compare) -> Result<Compare, Refusal> {
    use pb::compare::{CompareResult, CompareTarget, TargetUnion};
    if wire.key.is_empty() {
        return Err(Refusal::EmptyKey);
    }
    let relation = match CompareResult::try_from(wire.result) {
        Ok(CompareResult::Equal) => Relation::Equal,
        Ok(CompareResult::Greater) => Relation::Greater,
        Ok(CompareResult::Less) => Relation::Less,
        Ok(CompareResult::NotEqual) => Relation::NotEqual,
        Err(_) => return Err(Refusal::Malformed("unknown compare result")),
    };
    let target = CompareTarget::try_from(wire.target)
        .map_err(|_| Refusal::Malformed("unknown compare target"))?;
    // If the union does not match the target, it counts as absent. etcd then uses zero or an empty
    // value.
    let union = wire.target_union;
    let operand = match (target, union) {
        (CompareTarget::Version, Some(TargetUnion::Version(n))) => Operand::Version(n),
        (CompareTarget::Version, _) => Operand::Version(0),
        (CompareTarget::Create, Some(TargetUnion::CreateRevision(n))) => Operand::Create(n),
        (CompareTarget::Create, _) => Operand::Create(0),
        (CompareTarget::Mod, Some(TargetUnion::ModRevision(n))) => Operand::Mod(n),
        (CompareTarget::Mod, _) => Operand::Mod(0),
        (CompareTarget::Value, Some(TargetUnion::Value(value))) => Operand::Value(value),
        (CompareTarget::Value, _) => Operand::Value(Bytes::new()),
        (CompareTarget::Lease, Some(TargetUnion::Lease(n))) => Operand::Lease(n),
        (CompareTarget::Lease, _) => Operand::Lease(0),
    };
    Ok(Compare {
        keys: KeyRange::from_pair(wire.key, wire.range_end),
        relation,
        operand,
    })
}

/// Converts a watch request. The watch hub validates it.
pub fn watch(wire: pb::WatchCreateRequest) -> WatchRequest {
    use pb::watch_create_request::FilterType;
    let has = |filter: FilterType| wire.filters.contains(&(filter as i32));
    let (no_put, no_delete) = (has(FilterType::Noput), has(FilterType::Nodelete));
    // Copy the key: watches live long, and the received bytes share their buffer with other
    // messages.
    let key = if wire.key.is_empty() {
        Bytes::from_static(&[0])
    } else {
        Bytes::copy_from_slice(&wire.key)
    };
    let end = Bytes::copy_from_slice(&wire.range_end);
    WatchRequest {
        id: wire.watch_id,
        keys: KeyRange::from_pair(key, end),
        start: wire.start_revision,
        progress: wire.progress_notify,
        no_put,
        no_delete,
        previous: wire.prev_kv,
        fragment: wire.fragment,
    }
}
