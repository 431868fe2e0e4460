//! The queue of a lock or an election. It has the keys and the order of etcd's `concurrency`
//! package, so that clients which use that package wait in the same queue.
//!
//! Each client has the key `<name>/<lease in hex>`. The oldest key below `<name>/` is the owner's.
//!
//! A call that fails must delete its key, or the key would later own the lock, and nobody would
//! release it. But a client that tries again, perhaps on another member, shares that key, and may
//! have been told that it owns the lock. So each call writes the key, and *the last writer decides*:
//!
//! * A call succeeds only if the key's last write is its own. Otherwise it writes the key again.
//! * A call that fails deletes the key only if the last write is its own: see [`Cleanup`].

use super::cleanup::Cleanup;
use super::key_observer::{KeyObserver, RequiredRanges, first_key, get};
use crate::calls::audit::CallAudit;
use crate::calls::call::Call;
use crate::calls::connection::Connection;
use crate::calls::errors::{refuse, unexpected_result};
use crate::calls::stream::StreamSlot;
use crate::calls::tasks::boxed;
use crate::calls::writer::TenantWriter;
use crate::grpc::kv::KvService;
use crate::grpc::lease::LeaseService;
use crate::grpc::requirements::check_watched_key;
use bytes::Bytes;
use futures::FutureExt;
use holdfast_api::grpc::{from_wire, status};
use holdfast_auth::Verb;
use holdfast_consensus::Failure;
use holdfast_proto::etcdserverpb as pb;
use holdfast_state::{Command, CommandResponse, request::Txn};
use pb::range_request::{SortOrder, SortTarget};
use pb::request_op::Request as Op;
use pb::watch_create_request::FilterType;
use std::sync::Arc;
use tonic::{Code, Status};

/// TTL of the lease for a client that names none, as in etcd.
const DEFAULT_TTL_SECS: i64 = 60;

/// Gives an error of the Lock and Election services the code that it has in etcd. Errors after
/// which a client should try again keep theirs.
pub(crate) fn with_etcd_code(status: Status) -> Status {
    match status.code() {
        Code::Unavailable | Code::ResourceExhausted | Code::DeadlineExceeded | Code::Cancelled => {
            status
        }
        _ => Status::unknown(status.message()),
    }
}

/// All keys of a queue, oldest first.
pub(crate) fn queue_of(name: &[u8]) -> pb::RangeRequest {
    pb::RangeRequest {
        key: [name, b"/"].concat().into(),
        range_end: [name, b"0"].concat().into(),
        sort_target: SortTarget::Create.into(),
        sort_order: SortOrder::Ascend.into(),
        ..pb::RangeRequest::default()
    }
}

/// The permission `verb` on the keys of a range.
pub(crate) fn access(verb: Verb, keys: &pb::RangeRequest) -> Result<RequiredRanges, Status> {
    let keys = from_wire::range(keys.clone()).map_err(refuse)?.keys;
    Ok(RequiredRanges(vec![(verb, keys)]))
}

fn key_of(name: &[u8], lease: i64) -> Bytes {
    let sign = if lease < 0 { "-" } else { "" };
    let lease = format!("/{sign}{:x}", lease.unsigned_abs());
    [name, lease.as_bytes()].concat().into()
}

fn single_key(key: &Bytes) -> pb::RangeRequest {
    pb::RangeRequest {
        key: key.clone(),
        ..pb::RangeRequest::default()
    }
}

pub(crate) fn put(key: &Bytes, value: Bytes, lease: i64) -> Op {
    Op::RequestPut(pb::PutRequest {
        key: key.clone(),
        value,
        lease,
        ..pb::PutRequest::default()
    })
}

/// A put that changes only the revision and the version of an existing key.
fn touch(key: &Bytes) -> Op {
    Op::RequestPut(pb::PutRequest {
        key: key.clone(),
        ignore_value: true,
        ignore_lease: true,
        ..pb::PutRequest::default()
    })
}

pub(crate) fn delete(key: &Bytes) -> Op {
    Op::RequestDeleteRange(pb::DeleteRangeRequest {
        key: key.clone(),
        ..pb::DeleteRangeRequest::default()
    })
}

fn created_at(key: &Bytes, revision: i64) -> pb::Compare {
    pb::Compare {
        key: key.clone(),
        target: pb::compare::CompareTarget::Create.into(),
        target_union: Some(pb::compare::TargetUnion::CreateRevision(revision)),
        ..pb::Compare::default()
    }
}

/// A transaction that executes `op` if the key was created at this revision; 0 if it must not
/// exist.
pub(crate) fn if_created_at(key: &Bytes, revision: i64, op: Op) -> pb::TxnRequest {
    pb::TxnRequest {
        compare: vec![created_at(key, revision)],
        success: vec![pb::RequestOp { request: Some(op) }],
        failure: Vec::new(),
    }
}

/// A client's key in a queue, and the means to read the queue.
#[derive(Clone)]
pub(super) struct QueueKey {
    pub(super) observer: KeyObserver,
    pub(super) name: Bytes,
    pub(super) key: Bytes,
    /// The call counts as a stream until its key is deleted.
    stream: Arc<StreamSlot>,
}

/// A call's entry in a queue. If it is dropped while it waits, its key is deleted.
pub(crate) struct QueueEntry {
    key: QueueKey,
    cleanup: Cleanup,
    pub(crate) lease: i64,
    /// The create revision of the key.
    pub(crate) revision: i64,
    /// The header of this call's write of the key.
    pub(crate) header: pb::ResponseHeader,
}

/// Writes the key of a lease in a queue. An existing key keeps its position, and without a `value`
/// also its value.
pub(crate) async fn enqueue(
    connection: &Arc<Connection>,
    call: &Call<'_>,
    name: Bytes,
    lease: i64,
    value: Option<Bytes>,
) -> Result<QueueEntry, Status> {
    let id = if lease == 0 {
        LeaseService::new(connection).fresh_lease_id()
    } else {
        lease
    };
    let key = key_of(&name, id);
    let mut needs = access(Verb::Write, &single_key(&key))?;
    needs.0.extend(access(Verb::Read, &queue_of(&name))?.0);
    let observer = KeyObserver::new(connection, call, call.authorize(needs).await?)?;
    check_watched_key(connection, key.len())?;
    let stream = Arc::new(call.take_stream_slot()?);
    if lease == 0 {
        let ttl = DEFAULT_TTL_SECS;
        boxed(LeaseService::new(connection).grant(call, pb::LeaseGrantRequest { id, ttl })).await?;
    }
    // Without a majority, the write below could time out and still be committed later. A read
    // fails without leaving anything behind.
    connection.linearizable().await?;
    let rewrite = match &value {
        Some(value) => put(&key, value.clone(), id),
        None => touch(&key),
    };
    let txn = pb::TxnRequest {
        failure: vec![
            get(single_key(&key)),
            pb::RequestOp {
                request: Some(rewrite),
            },
        ],
        ..if_created_at(&key, 0, put(&key, value.unwrap_or_default(), id))
    };
    let mut entry = QueueEntry {
        key: QueueKey {
            observer,
            name,
            key,
            stream,
        },
        cleanup: Cleanup::UnlessOwner,
        lease: id,
        revision: 0,
        header: pb::ResponseHeader::default(),
    };
    let written = boxed(KvService::new(connection).execute_txn(call, txn)).await;
    if written
        .as_ref()
        .is_err_and(|status| !may_be_committed(status))
    {
        entry.cleanup = Cleanup::Keep;
    }
    let written = written?.decode()?;
    CallAudit::new(connection).record_waiting(call.audit());
    entry.header = written.header.ok_or_else(unexpected_result)?;
    match written.responses.into_iter().next().and_then(first_key) {
        Some(existing) => entry.revision = existing.create_revision,
        None => {
            entry.revision = entry.header.revision;
            entry.cleanup = Cleanup::IfWrittenAt(entry.header.revision);
        }
    }
    Ok(entry)
}

/// Whether a write that has failed with this error may take effect nevertheless.
pub(super) fn may_be_committed(status: &Status) -> bool {
    matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded)
}

impl QueueEntry {
    pub(crate) fn key(&self) -> Bytes {
        self.key.key.clone()
    }

    /// Waits until the key is the oldest of its queue, and returns the header of the read or write
    /// that shows it.
    ///
    /// # Errors
    /// `lost_message` is the text of the error if the key is deleted meanwhile.
    pub(crate) async fn wait(
        &mut self,
        lost_message: &'static str,
    ) -> Result<pb::ResponseHeader, Status> {
        let waited = self.wait_for_turn(lost_message).await;
        // Delete the key before responding, because a member that stops cannot do so later. Without
        // a leader, that would only delay the error.
        let is_settled = match waited.as_ref().err().map(status::failure_of) {
            None => true,
            Some(Some(Failure::NoLeader)) => false,
            Some(_) => boxed(self.cleanup.attempt(&self.key)).await,
        };
        if is_settled {
            self.cleanup = Cleanup::Keep;
        }
        waited
    }

    async fn wait_for_turn(
        &mut self,
        lost_message: &'static str,
    ) -> Result<pb::ResponseHeader, Status> {
        let key = &self.key;
        loop {
            let read = key
                .observer
                .read([key.own_range(), key.older_than(self.revision)]);
            let (header, [own, predecessor]) = boxed(read).await?;
            let Some(own) = own.filter(|own| own.create_revision == self.revision) else {
                self.cleanup = Cleanup::Keep;
                return Err(Status::unknown(lost_message));
            };
            let Some(predecessor) = predecessor else {
                if own.mod_revision == self.header.revision {
                    return Ok(header);
                }
                let header = boxed(key.write_again(self.revision)).await?;
                return header.ok_or_else(|| Status::unknown(lost_message));
            };
            // The key has never owned the queue, so no earlier call has succeeded with it.
            self.cleanup = Cleanup::IfWrittenAt(self.header.revision);
            // Each waiter watches only the key before its own, so an unlock wakes one of them.
            let deletions = [key.key.clone(), predecessor.key].map(|key| pb::WatchCreateRequest {
                key,
                start_revision: header.revision + 1,
                filters: vec![FilterType::Noput.into()],
                ..pb::WatchCreateRequest::default()
            });
            key.observer.watch(&key.stream, deletions).next().await?;
        }
    }
}

impl Drop for QueueEntry {
    fn drop(&mut self) {
        // At shutdown, the runtime may be gone.
        if matches!(self.cleanup, Cleanup::Keep) || self.key.is_member_stopping() {
            return;
        }
        // Poll once here, so that the deletion is proposed before the client's next request.
        let mut leaving = boxed(self.cleanup.complete(self.key.clone()));
        if leaving.as_mut().now_or_never().is_none() {
            tokio::spawn(leaving);
        }
    }
}

impl QueueKey {
    pub(super) fn is_member_stopping(&self) -> bool {
        *self.observer.connection.node().lifecycle.shutdown.borrow()
    }

    pub(super) fn own_range(&self) -> pb::RangeRequest {
        pb::RangeRequest {
            keys_only: true,
            ..single_key(&self.key)
        }
    }

    /// The keys of the queue that are older than this revision, newest first.
    fn older_than(&self, revision: i64) -> pb::RangeRequest {
        pb::RangeRequest {
            keys_only: true,
            max_create_revision: revision - 1,
            sort_order: SortOrder::Descend.into(),
            ..queue_of(&self.name)
        }
    }

    /// Makes this call the last writer of the key with this create revision. `None` if the key has
    /// been deleted.
    async fn write_again(&self, revision: i64) -> Result<Option<pb::ResponseHeader>, Status> {
        let txn = if_created_at(&self.key, revision, touch(&self.key));
        let written = self.write(from_wire::txn(txn, usize::MAX).map_err(refuse)?);
        let connection = &self.observer.connection;
        Ok(written
            .await?
            .map(|revision| connection.header_at(revision)))
    }

    /// Executes a transaction as the client. Returns the revision if the comparisons held.
    pub(super) async fn write(&self, txn: Txn) -> Result<Option<i64>, Status> {
        let command = self.observer.authorize(Command::Txn(txn))?;
        let (connection, account) = (&self.observer.connection, &self.observer.account);
        match TenantWriter::new(connection)
            .write(account, command)
            .await?
        {
            (CommandResponse::Txn(response), _) => {
                Ok(response.succeeded.then_some(response.revision))
            }
            _ => Err(unexpected_result()),
        }
    }
}
