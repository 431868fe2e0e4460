//! Deletes the key of a call that no longer waits in a [queue](super::key_queue).
//!
//! It tries until it succeeds, because the call may have failed for a lost majority. If the call has
//! failed for a lost permission, the member deletes the key in its own name.

use super::key_queue::{QueueKey, delete, may_be_committed, queue_of};
use holdfast_api::grpc::from_wire;
use holdfast_proto::etcdserverpb as pb;
use holdfast_state::Command;
use pb::compare::{CompareResult, CompareTarget, TargetUnion};
use pb::request_op::Request as Op;
use std::time::Duration;
use tonic::Code;

/// The pause between two attempts. Until one succeeds, the key may block its queue.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(100);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(2);

/// What must happen to a key if its call ends now.
#[derive(Clone, Copy)]
pub(super) enum Cleanup {
    /// Nothing: the call has succeeded, or has no key.
    Keep,
    /// The call has written the key at this revision, and no call had succeeded with it before. If
    /// this is still the last write, none has since.
    IfWrittenAt(i64),
    /// The call's write may be in flight, or it has found the key of an earlier call. If that key
    /// owns the queue, its client may have been told so, and it must stay.
    UnlessOwner,
}

impl Cleanup {
    /// Makes attempts until one settles the matter, or the member stops.
    pub(super) async fn complete(self, key: QueueKey) {
        let mut delay = RETRY_DELAY_MIN;
        while !self.attempt(&key).await && !key.is_member_stopping() {
            tokio::time::sleep(delay).await;
            delay = RETRY_DELAY_MAX.min(delay * 2);
        }
    }

    /// Returns `false` if a later attempt may achieve more.
    pub(super) async fn attempt(self, key: &QueueKey) -> bool {
        match self {
            Cleanup::Keep => true,
            Cleanup::IfWrittenAt(revision) => {
                commit(key, if_written_at(key, revision, delete(&key.key))).await
            }
            Cleanup::UnlessOwner => delete_unless_owner(key).await,
        }
    }
}

async fn delete_unless_owner(key: &QueueKey) -> bool {
    // No key has the revision -1, so this deletes nothing. But it is applied after the write in
    // flight, whose result the read then sees.
    if !commit(key, if_written_at(key, -1, delete(&key.key))).await {
        return false;
    }
    let own = match key.observer.read_as_member([key.own_range()]).await {
        Ok((_, [Some(own)])) => own,
        Ok((_, [None])) => return true,
        Err(status) => {
            return status.code() != Code::ResourceExhausted && !may_be_committed(&status);
        }
    };
    let queue = queue_of(&key.name);
    // A comparison with a range holds if it holds for all its keys.
    let is_owner = pb::Compare {
        key: queue.key,
        range_end: queue.range_end,
        result: CompareResult::Greater.into(),
        target: CompareTarget::Create.into(),
        target_union: Some(TargetUnion::CreateRevision(own.create_revision - 1)),
    };
    let request = Some(delete(&key.key));
    let unless_owner = Op::RequestTxn(pb::TxnRequest {
        compare: vec![is_owner],
        success: Vec::new(),
        failure: vec![pb::RequestOp { request }],
    });
    commit(key, if_written_at(key, own.mod_revision, unless_owner)).await
}

fn if_written_at(key: &QueueKey, revision: i64, op: Op) -> pb::TxnRequest {
    pb::TxnRequest {
        compare: vec![pb::Compare {
            key: key.key.clone(),
            target: CompareTarget::Mod.into(),
            target_union: Some(TargetUnion::ModRevision(revision)),
            ..pb::Compare::default()
        }],
        success: vec![pb::RequestOp { request: Some(op) }],
        failure: Vec::new(),
    }
}

/// Returns whether the transaction was executed, or refused for good.
async fn commit(key: &QueueKey, txn: pb::TxnRequest) -> bool {
    let Ok(txn) = from_wire::txn(txn, usize::MAX) else {
        return true;
    };
    match key.write(txn.clone()).await {
        Ok(_) => return true,
        Err(status) if may_be_committed(&status) => return false,
        Err(_) => {}
    }
    let connection = &key.observer.connection;
    let proposed = connection
        .worker
        .propose_internal(&connection.tenant, &Command::Txn(txn))
        .await;
    let Err(error) = proposed else {
        return true;
    };
    tracing::debug!(%error, "cannot delete the key of a client that stopped waiting");
    !error.is_failure()
}
