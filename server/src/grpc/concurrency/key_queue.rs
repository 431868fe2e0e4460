//! The queue of a lock or an election. It has the keys and the order of etcd's `concurrency`
//! package, so that clients which use that package wait in the same queue.
//!
//! Each client has the key `<name>/<lease in hex>`. The oldest key below `<name>/` is the owner's.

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
use holdfast_proto::mvccpb::KeyValue;
use holdfast_state::{Command, CommandResponse};
use pb::range_request::{SortOrder, SortTarget};
use pb::request_op::Request as Op;
use pb::watch_create_request::FilterType;
use std::sync::Arc;
use tonic::{Code, Status};

/// TTL of the lease for a client that names none, as in etcd.
const DEFAULT_TTL_SECS: i64 = 60;
/// A further attempt to delete a waiter's key is needed only if the owner has just changed.
const DELETE_ATTEMPTS: usize = 16;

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
struct QueueKey {
    observer: KeyObserver,
    name: Bytes,
    key: Bytes,
    /// The call counts as a stream until its key is deleted.
    stream: Arc<StreamSlot>,
}

/// What must happen to a key if its call ends now.
#[derive(Clone)]
enum Cleanup {
    /// Nothing: the key owns the queue, or does not exist.
    Keep,
    /// The key must be deleted. Has its create revision, and the older key that it waits for.
    Waiting(i64, Box<KeyValue>),
    /// The key must be deleted if it exists: the transaction that creates it may be in flight.
    Unknown,
}

/// A call's entry in a queue. If it is dropped while it waits, its key is deleted.
pub(crate) struct QueueEntry {
    key: QueueKey,
    cleanup: Cleanup,
    pub(crate) lease: i64,
    /// The create revision of the key.
    pub(crate) revision: i64,
    /// The header of the transaction that created or found the key.
    pub(crate) header: Option<pb::ResponseHeader>,
    /// Whether the key existed already, with another value.
    pub(crate) has_other_value: bool,
}

/// Creates the key of a lease in a queue, unless it exists.
pub(crate) async fn enqueue(
    connection: &Arc<Connection>,
    call: &Call<'_>,
    name: Bytes,
    lease: i64,
    value: Bytes,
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
    let txn = pb::TxnRequest {
        failure: vec![get(single_key(&key))],
        ..if_created_at(&key, 0, put(&key, value.clone(), id))
    };
    let mut queue_entry = QueueEntry {
        key: QueueKey {
            observer,
            name,
            key,
            stream,
        },
        cleanup: Cleanup::Unknown,
        lease: id,
        revision: 0,
        header: None,
        has_other_value: false,
    };
    let txn_response = boxed(KvService::new(connection).execute_txn(call, txn)).await;
    let txn_response = txn_response
        .inspect_err(|_| queue_entry.cleanup = Cleanup::Keep)?
        .decode()?;
    CallAudit::new(connection).record_waiting(call.audit());
    let existing = txn_response
        .responses
        .into_iter()
        .next()
        .and_then(first_key);
    queue_entry.header = txn_response.header;
    queue_entry.revision = match &existing {
        Some(existing) => existing.create_revision,
        None => txn_response.header.ok_or_else(unexpected_result)?.revision,
    };
    queue_entry.has_other_value = existing.is_some_and(|existing| existing.value != value);
    Ok(queue_entry)
}

impl QueueEntry {
    pub(crate) fn key(&self) -> Bytes {
        self.key.key.clone()
    }

    /// Waits until the key is the oldest of its queue, and returns the header of the read that
    /// shows it.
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
        match waited.as_ref().err().map(status::failure_of) {
            None => {}
            Some(Some(Failure::NoLeader)) => return waited,
            Some(_) => boxed(self.key.clone().leave(self.cleanup.clone())).await,
        }
        self.cleanup = Cleanup::Keep;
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
            if own.is_none_or(|own| own.create_revision != self.revision) {
                self.cleanup = Cleanup::Keep;
                return Err(Status::unknown(lost_message));
            }
            let Some(predecessor) = predecessor else {
                return Ok(header);
            };
            self.cleanup = Cleanup::Waiting(self.revision, predecessor.clone().into());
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
        let is_stopping = *self
            .key
            .observer
            .connection
            .node()
            .lifecycle
            .shutdown
            .borrow();
        if matches!(self.cleanup, Cleanup::Keep) || is_stopping {
            return;
        }
        // Poll once here, so that the deletion is proposed before the client's next request.
        let mut leaving = boxed(self.key.clone().leave(self.cleanup.clone()));
        if leaving.as_mut().now_or_never().is_none() {
            tokio::spawn(leaving);
        }
    }
}

impl QueueKey {
    fn own_range(&self) -> pb::RangeRequest {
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

    /// Deletes the key of a client that no longer waits, so that the key does not block the queue.
    /// If the deletion fails, the key stays until its lease ends.
    async fn leave(self, cleanup: Cleanup) {
        if let Err(status) = self.delete_unless_owner(cleanup).await {
            tracing::debug!(%status, "cannot delete the key of a client that stopped waiting");
        }
    }

    /// Deletes the key, but only while an older one exists. An owner's key must stay, however late
    /// this runs: its client may have tried again, also on another member, and been told that it
    /// owns the queue.
    async fn delete_unless_owner(&self, cleanup: Cleanup) -> Result<(), Status> {
        let (mut revision, mut older) = match cleanup {
            Cleanup::Keep => return Ok(()),
            Cleanup::Waiting(revision, older) => (revision, Some(*older)),
            // No key has the create revision -1, so the first attempt deletes nothing. But it is
            // applied after the transaction in flight, whose result the read below then sees.
            Cleanup::Unknown => (-1, None),
        };
        for _ in 0..DELETE_ATTEMPTS {
            let mut txn = if_created_at(&self.key, revision, delete(&self.key));
            let exists = older.map(|older| created_at(&older.key, older.create_revision));
            txn.compare.extend(exists);
            if self.commit(txn).await? {
                break;
            }
            // Compare with the owner's key next, because the waiters in between may all be leaving.
            let queue = pb::RangeRequest {
                keys_only: true,
                ..queue_of(&self.name)
            };
            let (_, [Some(own), Some(owner)]) =
                self.observer.read([self.own_range(), queue]).await?
            else {
                break;
            };
            // Keep the key if a later call has created it again, or if it now owns the queue.
            let is_same = revision < 0 || revision == own.create_revision;
            if !is_same || owner.create_revision == own.create_revision {
                break;
            }
            (revision, older) = (own.create_revision, Some(owner));
        }
        Ok(())
    }

    /// Returns whether the comparisons held.
    async fn commit(&self, txn: pb::TxnRequest) -> Result<bool, Status> {
        let command = Command::Txn(from_wire::txn(txn, usize::MAX).map_err(refuse)?);
        let command = self.observer.authorize(command)?;
        let (connection, account) = (&self.observer.connection, &self.observer.account);
        match TenantWriter::new(connection)
            .write(account, command)
            .await?
        {
            (CommandResponse::Txn(response), _) => Ok(response.succeeded),
            _ => Err(unexpected_result()),
        }
    }
}
