//! The queue of a lock or an election. It has the keys and the order of etcd's `concurrency`
//! package, so that clients which use that package wait in the same queue.
//!
//! Each client has the key `<name>/<lease in hex>`. The oldest key below `<name>/` is the owner's.

use super::call::{Call, HeldStream};
use super::key_observer::{KeyObserver, Needs, first_key, get};
use super::kv::{refuse, unexpected};
use super::{Connection, boxed};
use bytes::Bytes;
use holdfast_api::{from_wire, status};
use holdfast_auth::Verb;
use holdfast_consensus::Failure;
use holdfast_proto::etcdserverpb as pb;
use holdfast_tenant::Command;
use pb::range_request::{SortOrder, SortTarget};
use pb::request_op::Request as Op;
use pb::watch_create_request::FilterType;
use std::sync::Arc;
use tonic::{Code, Status};

/// TTL of the lease for a client that names none, as in etcd.
const DEFAULT_TTL_SECS: i64 = 60;

/// Gives an error of the Lock and Election services the code that it has in etcd. Errors after
/// which a client should try again keep theirs.
pub(super) fn with_etcd_code(status: Status) -> Status {
    match status.code() {
        Code::Unavailable | Code::ResourceExhausted | Code::DeadlineExceeded | Code::Cancelled => {
            status
        }
        _ => Status::unknown(status.message()),
    }
}

/// All keys of a queue, oldest first.
pub(super) fn queue_of(name: &[u8]) -> pb::RangeRequest {
    pb::RangeRequest {
        key: [name, b"/"].concat().into(),
        range_end: [name, b"0"].concat().into(),
        sort_target: SortTarget::Create.into(),
        sort_order: SortOrder::Ascend.into(),
        ..pb::RangeRequest::default()
    }
}

/// The access to these keys.
pub(super) fn access(verb: Verb, keys: &pb::RangeRequest) -> Result<Needs, Status> {
    let keys = from_wire::range(keys.clone()).map_err(refuse)?.keys;
    Ok(Needs(vec![(verb, keys)]))
}

fn key_of(name: &[u8], lease: i64) -> Bytes {
    let sign = if lease < 0 { "-" } else { "" };
    let lease = format!("/{sign}{:x}", lease.unsigned_abs());
    [name, lease.as_bytes()].concat().into()
}

fn only(key: &Bytes) -> pb::RangeRequest {
    pb::RangeRequest {
        key: key.clone(),
        ..pb::RangeRequest::default()
    }
}

pub(super) fn put(key: &Bytes, value: Bytes, lease: i64) -> Op {
    Op::RequestPut(pb::PutRequest {
        key: key.clone(),
        value,
        lease,
        ..pb::PutRequest::default()
    })
}

pub(super) fn delete(key: &Bytes) -> Op {
    Op::RequestDeleteRange(pb::DeleteRangeRequest {
        key: key.clone(),
        ..pb::DeleteRangeRequest::default()
    })
}

/// A transaction that executes `op` if the key was created at this revision; 0 if it must not exist.
pub(super) fn if_created_at(key: &Bytes, revision: i64, op: Op) -> pb::TxnRequest {
    pb::TxnRequest {
        compare: vec![pb::Compare {
            key: key.clone(),
            target: pb::compare::CompareTarget::Create.into(),
            target_union: Some(pb::compare::TargetUnion::CreateRevision(revision)),
            ..pb::Compare::default()
        }],
        success: vec![pb::RequestOp { request: Some(op) }],
        failure: Vec::new(),
    }
}

/// A client's key in a queue.
pub(super) struct Place {
    observer: KeyObserver,
    name: Bytes,
    pub(super) key: Bytes,
    pub(super) lease: i64,
    /// The create revision of the key.
    pub(super) revision: i64,
    /// The header of the transaction that created or found the key.
    pub(super) header: Option<pb::ResponseHeader>,
    /// The value of the key, if it existed already.
    pub(super) earlier_value: Option<Bytes>,
}

impl Connection {
    /// Creates the key of a lease in a queue, unless it exists.
    pub(super) async fn enqueue(
        self: &Arc<Self>,
        call: &Call<'_>,
        name: Bytes,
        lease: i64,
        value: Bytes,
    ) -> Result<Place, Status> {
        let id = if lease == 0 {
            self.fresh_lease_id()
        } else {
            lease
        };
        let key = key_of(&name, id);
        let mut needs = access(Verb::Write, &only(&key))?;
        needs.0.extend(access(Verb::Read, &queue_of(&name))?.0);
        let observer = KeyObserver::new(self, call, call.authorize(needs).await?)?;
        if lease == 0 {
            let ttl = DEFAULT_TTL_SECS;
            boxed(self.grant(call, pb::LeaseGrantRequest { id, ttl })).await?;
        }
        let txn = pb::TxnRequest {
            failure: vec![get(only(&key))],
            ..if_created_at(&key, 0, put(&key, value, id))
        };
        let done = boxed(self.execute_txn(call, txn)).await?.decode()?;
        let (revision, earlier_value) = match done.responses.into_iter().next().and_then(first_key)
        {
            Some(earlier) => (earlier.create_revision, Some(earlier.value)),
            None => (done.header.ok_or_else(unexpected)?.revision, None),
        };
        Ok(Place {
            observer,
            name,
            key,
            lease: id,
            revision,
            header: done.header,
            earlier_value,
        })
    }
}

impl Place {
    /// Waits until the key is the oldest of its queue, and returns the header of the read that shows
    /// it. If the call fails or is cancelled while it waits, the key is deleted.
    ///
    /// # Errors
    /// `lost` is the text of the error if the key is deleted meanwhile.
    pub(super) async fn wait(
        &self,
        call: &Call<'_>,
        lost: &'static str,
    ) -> Result<pb::ResponseHeader, Status> {
        // This key may own the queue since an earlier call. Then a failure must not delete it.
        let mut departure = Departure {
            place: self,
            is_due: self.earlier_value.is_none(),
            stream: None,
        };
        let waited = self.wait_for_turn(call, lost, &mut departure).await;
        let failure = waited.as_ref().err().map(status::failure_of);
        // Without a leader, the deletion could come after the client has tried again elsewhere.
        departure.is_due &= !matches!(failure, None | Some(Some(Failure::NoLeader)));
        if let Some(deletion) = departure.deletion() {
            boxed(deletion).await;
        }
        waited
    }

    async fn wait_for_turn(
        &self,
        call: &Call<'_>,
        lost: &'static str,
        departure: &mut Departure<'_>,
    ) -> Result<pb::ResponseHeader, Status> {
        let own = pb::RangeRequest {
            keys_only: true,
            ..only(&self.key)
        };
        // Each waiter watches only the key before its own, so an unlock wakes one of them.
        let before = pb::RangeRequest {
            keys_only: true,
            max_create_revision: self.revision - 1,
            sort_order: SortOrder::Descend.into(),
            ..queue_of(&self.name)
        };
        loop {
            let read = self.observer.read([own.clone(), before.clone()]);
            let (header, [own, before]) = boxed(read).await?;
            if own.is_none_or(|own| own.create_revision != self.revision) {
                departure.is_due = false;
                return Err(Status::unknown(lost));
            }
            let Some(before) = before else {
                return Ok(header);
            };
            departure.is_due = true;
            let stream = match &mut departure.stream {
                Some(stream) => stream,
                none => none.insert(call.hold_stream()?),
            };
            let deletions = [self.key.clone(), before.key].map(|key| pb::WatchCreateRequest {
                key,
                start_revision: header.revision + 1,
                filters: vec![FilterType::Noput.into()],
                ..pb::WatchCreateRequest::default()
            });
            self.observer.watch(stream, deletions).next().await?;
        }
    }
}

/// Deletes the key of a client that no longer waits, so that it does not block the queue.
struct Departure<'a> {
    place: &'a Place,
    is_due: bool,
    /// A waiter counts as a stream until its key is deleted.
    stream: Option<HeldStream>,
}

impl Departure<'_> {
    /// `None` if the key stays. If the caller may not delete it, it ends with its lease.
    fn deletion(&mut self) -> Option<impl Future<Output = ()> + Send + use<>> {
        if !std::mem::take(&mut self.is_due) {
            return None;
        }
        let (place, stream) = (self.place, self.stream.take());
        let txn = from_wire::txn(
            if_created_at(&place.key, place.revision, delete(&place.key)),
            1,
        );
        let command = place.observer.authorize(Command::Txn(txn.ok()?)).ok()?;
        let (connection, account) = (
            place.observer.connection.clone(),
            place.observer.account.clone(),
        );
        Some(async move {
            let (worker, tenant) = (&connection.worker, &connection.tenant);
            if let Err(error) = worker.propose(tenant, &account, command, stream).await {
                tracing::debug!(%error, "cannot delete the key of a client that stopped waiting");
            }
        })
    }
}

impl Drop for Departure<'_> {
    fn drop(&mut self) {
        // There is no runtime if the call is dropped at shutdown.
        if let Ok(runtime) = tokio::runtime::Handle::try_current()
            && let Some(deletion) = self.deletion()
        {
            runtime.spawn(deletion);
        }
    }
}
