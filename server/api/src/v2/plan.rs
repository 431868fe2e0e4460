//! Builds the transaction of a write: its changes, and compares of all that they depend on.

use crate::v2::node::{FILE_VALUES_START, Node};
use crate::v2::path::Path;
use crate::v2::store::Store;
use crate::v2::tree::{Tree, operation};
use bytes::Bytes;
use holdfast_proto::etcdserverpb as pb;
use pb::compare::{CompareResult, CompareTarget, TargetUnion};
use pb::request_op::Request;

/// The operations in one nested transaction. It may have only as many as the outer ones leave of
/// `--max-txn-ops`.
const GROUP_OPERATIONS: usize = 32;

/// How many nodes [`TxnBuilder::put_each_if_unchanged`] can write.
pub(crate) const REWRITTEN_NODES_MAX: usize = GROUP_OPERATIONS * GROUP_OPERATIONS;

/// A transaction that is being built.
pub(crate) struct TxnBuilder<'a, S> {
    tree: &'a Tree<S>,
    pub(crate) txn: pb::TxnRequest,
}

impl<'a, S: Store> TxnBuilder<'a, S> {
    pub(crate) fn new(tree: &'a Tree<S>) -> Self {
        let txn = pb::TxnRequest::default();
        TxnBuilder { tree, txn }
    }

    fn require(&mut self, path: &Path, result: CompareResult, operand: TargetUnion) {
        let compare = compare(self.tree.key(path), result, operand);
        self.txn.compare.push(compare);
    }

    /// Requires the key's `mod_revision`, which is 0 if it is missing.
    pub(crate) fn require_revision(&mut self, path: &Path, revision: i64) {
        self.require(
            path,
            CompareResult::Equal,
            TargetUnion::ModRevision(revision),
        );
    }

    /// Requires a file with any value, so that concurrent sets do not conflict.
    pub(crate) fn require_file(&mut self, path: &Path) {
        let start = TargetUnion::Value(Bytes::from_static(FILE_VALUES_START));
        self.require(path, CompareResult::Greater, start);
    }

    /// Requires the same directory with the same lease. Keys that are posted into it do not matter.
    pub(crate) fn require_directory(&mut self, directory: &Node) {
        let created = TargetUnion::CreateRevision(directory.create_revision);
        self.require(&directory.path, CompareResult::Equal, created);
        let lease = TargetUnion::Lease(directory.lease.id);
        self.require(&directory.path, CompareResult::Equal, lease);
    }

    /// Requires that no key below `path` was written after `revision`. With 0, that there is none.
    pub(crate) fn require_no_write_below(&mut self, path: &Path, revision: i64) {
        let later = TargetUnion::ModRevision(revision + 1);
        self.txn.compare.push(pb::Compare {
            range_end: self.tree.end(path),
            ..compare(self.tree.below(path), CompareResult::Less, later)
        });
    }

    /// With `prev_kv`, the response has the node that is replaced.
    pub(crate) fn put(&mut self, node: &Node, prev_kv: bool) {
        let put = pb::PutRequest {
            key: self.tree.key(&node.path),
            value: node.encode(),
            lease: node.lease.id,
            prev_kv,
            ..pb::PutRequest::default()
        };
        self.txn.success.push(operation(Request::RequestPut(put)));
    }

    /// Writes those of the nodes that are unchanged. Each gets its own compare, because the compare
    /// of a range does not detect a deleted key.
    pub(crate) fn put_each_if_unchanged(&mut self, nodes: &[Node]) {
        for nodes in nodes.chunks(GROUP_OPERATIONS) {
            let mut group = TxnBuilder::new(self.tree);
            for node in nodes {
                let mut one = TxnBuilder::new(self.tree);
                one.require_revision(&node.path, node.mod_revision);
                one.put(node, false);
                group.nest(one);
            }
            self.nest(group);
        }
    }

    /// Deletes a node and all below it.
    pub(crate) fn delete(&mut self, path: &Path) {
        let delete = Request::RequestDeleteRange(pb::DeleteRangeRequest {
            key: self.tree.key(path),
            range_end: self.tree.end(path),
            prev_kv: false,
        });
        self.txn.success.push(operation(delete));
    }

    /// Like [`TxnBuilder::delete`], but writes `marker` first. A delete event has no value, so only
    /// this tells waiting clients the action. A transaction may put and then delete a key only in
    /// two nested ones.
    pub(crate) fn mark_and_delete(&mut self, marker: &Node) {
        let (mut put, mut delete) = (TxnBuilder::new(self.tree), TxnBuilder::new(self.tree));
        put.put(marker, false);
        delete.delete(&marker.path);
        self.nest(put);
        self.nest(delete);
    }

    fn nest(&mut self, inner: TxnBuilder<'_, S>) {
        let inner = operation(Request::RequestTxn(inner.txn));
        self.txn.success.push(inner);
    }
}

/// Whether each node of [`TxnBuilder::put_each_if_unchanged`] was written.
pub(crate) fn written_flags(txn_response: &pb::TxnResponse) -> impl Iterator<Item = bool> {
    fn nested(txn_response: &pb::TxnResponse) -> impl Iterator<Item = &pb::TxnResponse> {
        txn_response
            .responses
            .iter()
            .filter_map(|op| match &op.response {
                Some(pb::response_op::Response::ResponseTxn(inner)) => Some(inner),
                _ => None,
            })
    }
    nested(txn_response)
        .flat_map(nested)
        .map(|one| one.succeeded)
}

fn compare(key: Bytes, result: CompareResult, operand: TargetUnion) -> pb::Compare {
    let target = match operand {
        TargetUnion::Version(_) => CompareTarget::Version,
        TargetUnion::CreateRevision(_) => CompareTarget::Create,
        TargetUnion::ModRevision(_) => CompareTarget::Mod,
        TargetUnion::Value(_) => CompareTarget::Value,
        TargetUnion::Lease(_) => CompareTarget::Lease,
    };
    pb::Compare {
        result: result.into(),
        target: target.into(),
        key,
        range_end: Bytes::new(),
        target_union: Some(operand),
    }
}
