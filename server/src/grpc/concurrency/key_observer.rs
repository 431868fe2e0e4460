//! Reads and watches keys on behalf of a call that waits for them to change.

use crate::calls::call::Call;
use crate::calls::connection::Connection;
use crate::calls::drain::DrainReason;
use crate::calls::errors::{background_failed, refuse};
use crate::calls::index_load::{load_index, pin_index};
use crate::calls::reader::TenantReader;
use crate::calls::stream::{StreamEnd, StreamSlot, stream_end_or_drain, wait_for_lost_access};
use crate::grpc::watch::sink::{StreamSink, next_stream_id};
use bytes::Bytes;
use holdfast_api::grpc::{from_wire, status};
use holdfast_auth::{Authorized, Caller, KeyRange, Policy, RequiredAccess, Verb};
use holdfast_connections::large_responses::ResponseReservation;
use holdfast_login::Identified;
use holdfast_node::admission::detached::detached_if_pending;
use holdfast_proto::{Rpc, etcdserverpb as pb, mvccpb};
use holdfast_runtime::shares::Account;
use holdfast_state::request::Txn;
use holdfast_state::watch::{CancelReason, DeliveryKind, Inbox, Message, StreamId, WatchRequest};
use std::future::poll_fn;
use std::sync::Arc;
use tokio::task::JoinSet;
use tonic::Status;

/// The access that a call needs for as long as it runs.
#[derive(Clone)]
pub(crate) struct RequiredRanges(pub(crate) Vec<(Verb, KeyRange)>);

impl RequiredAccess for RequiredRanges {
    fn required_access(&self, demand: &mut dyn FnMut(Verb, &KeyRange)) {
        self.0.iter().for_each(|(verb, keys)| demand(*verb, keys));
    }
}

/// Acts for the caller of a long call. Like a stream, it outlives the token and changes of the
/// user's roles, but not the permissions that it needs.
#[derive(Clone)]
pub(crate) struct KeyObserver {
    pub(crate) connection: Arc<Connection>,
    identity: Arc<Identified>,
    pub(crate) account: Arc<Account>,
    needs: RequiredRanges,
    wants_leader: bool,
}

impl KeyObserver {
    /// Starts to act for a call that is authorized for `needs`.
    pub(crate) fn new(
        connection: &Arc<Connection>,
        call: &Call<'_>,
        needs: Authorized<RequiredRanges>,
    ) -> Result<KeyObserver, Status> {
        Ok(KeyObserver {
            connection: connection.clone(),
            identity: call.identity()?.clone(),
            account: call.account().clone(),
            needs: needs.into_request(),
            wants_leader: call.wants_leader(),
        })
    }

    /// Authorizes a request by the caller's current permissions.
    pub(crate) fn authorize<T: RequiredAccess>(&self, request: T) -> Result<Authorized<T>, Status> {
        let auth = self.connection.tenant.auth();
        let access = self.identity.stream_access(&auth);
        access
            .and_then(|access| access.permits(Policy::KeyScoped, &self.needs))
            .and_then(|()| {
                auth.authorize_on_stream(&self.identity.caller, Policy::KeyScoped, request)
            })
            .map_err(status::denied)
    }

    /// Reads at most one key of each range, at one revision of this member's state.
    pub(crate) async fn read<const N: usize>(
        &self,
        ranges: [pb::RangeRequest; N],
    ) -> Result<(pb::ResponseHeader, [Option<mvccpb::KeyValue>; N]), Status> {
        self.read_with(ranges, |txn| self.authorize(txn)).await
    }

    /// Like [`KeyObserver::read`], in the member's own name. The caller must not get the result.
    pub(super) async fn read_as_member<const N: usize>(
        &self,
        ranges: [pb::RangeRequest; N],
    ) -> Result<(pb::ResponseHeader, [Option<mvccpb::KeyValue>; N]), Status> {
        let authorize = |txn| {
            let auth = self.connection.tenant.auth();
            let authorized = auth.authorize_on_stream(&Caller::Server, Policy::KeyScoped, txn);
            authorized.map_err(status::denied)
        };
        self.read_with(ranges, authorize).await
    }

    async fn read_with<const N: usize>(
        &self,
        ranges: [pb::RangeRequest; N],
        authorize: impl FnOnce(Txn) -> Result<Authorized<Txn>, Status>,
    ) -> Result<(pb::ResponseHeader, [Option<mvccpb::KeyValue>; N]), Status> {
        let connection = &self.connection;
        let _pin = pin_index(connection, Rpc::Range);
        if !connection.tenant.index.is_loaded() {
            load_index(connection).await?;
        }
        let txn = pb::TxnRequest {
            success: ranges.map(get).into(),
            ..pb::TxnRequest::default()
        };
        let txn = authorize(from_wire::txn(txn, N).map_err(refuse)?)?;
        let connection = connection.clone();
        // Detached, because a stream whose client does not read is not polled, and would keep the
        // memory of a long read for ever.
        let read = detached_if_pending(async move {
            TenantReader::new(&connection).read_txn(txn).await?.decode()
        });
        let read = read.await.ok_or_else(background_failed)??;
        let mut responses = read.responses.into_iter();
        let found = std::array::from_fn(|_| responses.next().and_then(first_key));
        Ok((read.header.unwrap_or_default(), found))
    }

    /// Starts to watch. The watches count like a client's own.
    pub(crate) fn watch(
        &self,
        stream: &StreamSlot,
        requests: impl IntoIterator<Item = pb::WatchCreateRequest>,
    ) -> KeyWatches {
        let (connection, id) = (&self.connection, next_stream_id());
        let inbox = connection.node().state.tenants.inbox().clone();
        let sink = StreamSink::new(connection, id, self.account.clone(), stream.charge.clone());
        connection.tenant.watches.stream_opened();
        inbox.push(Message::Open {
            stream: id,
            tenant: connection.tenant.id,
            sink: sink.clone(),
        });
        for request in requests {
            let request: WatchRequest = from_wire::watch(request);
            inbox.push(Message::Create {
                stream: id,
                request,
                caller: self.identity.caller.clone(),
            });
        }
        KeyWatches {
            observer: self.clone(),
            // Ignore less urgent drains: a degraded member must not cost a waiter its position in
            // the queue.
            end: stream_end_or_drain(connection, self.wants_leader, DrainReason::NoLeader),
            id,
            inbox,
            sink,
            reservation_task: JoinSet::new(),
            reservation: None,
        }
    }
}

/// A read in a transaction, of at most one key.
pub(crate) fn get(range: pb::RangeRequest) -> pb::RequestOp {
    let range = pb::RangeRequest { limit: 1, ..range };
    pb::RequestOp {
        request: Some(pb::request_op::Request::RequestRange(range)),
    }
}

/// The result of [`get`].
pub(crate) fn first_key(response: pb::ResponseOp) -> Option<mvccpb::KeyValue> {
    match response.response? {
        pb::response_op::Response::ResponseRange(range) => range.kvs.into_iter().next(),
        _ => None,
    }
}

/// The watches of a [`KeyObserver`]. They end when this is dropped.
pub(crate) struct KeyWatches {
    observer: KeyObserver,
    end: StreamEnd,
    id: StreamId,
    inbox: Arc<Inbox>,
    sink: Arc<StreamSink>,
    /// Reserves the memory for a large delivery.
    reservation_task: JoinSet<()>,
    /// The memory of the last delivery.
    reservation: Option<ResponseReservation>,
}

impl KeyWatches {
    /// Waits for encoded events. `None` means that some were missed, so the keys must be read
    /// again.
    ///
    /// # Errors
    /// The caller has lost a permission or has too many watches, or streams of this member end.
    pub(crate) async fn next(&mut self) -> Result<Option<Vec<Bytes>>, Status> {
        let KeyObserver {
            connection,
            identity,
            needs,
            ..
        } = &self.observer;
        loop {
            self.reservation = None;
            let delivery = poll_fn(|context| {
                let next = self.sink.poll_next(context);
                if let Some(reserve) = self.sink.reserve_if_needed() {
                    self.reservation_task = JoinSet::new();
                    self.reservation_task.spawn(reserve);
                }
                next
            });
            let (delivery, reservation) = tokio::select! {
                biased;
                status = &mut self.end => return Err(status),
                denied = wait_for_lost_access(connection, identity, needs) => return Err(status::denied(denied)),
                delivery = delivery => delivery,
            };
            self.reservation = reservation;
            match delivery.kind {
                DeliveryKind::Created | DeliveryKind::Progress => {}
                DeliveryKind::Events { events, .. } => return Ok(Some(events)),
                DeliveryKind::Rejected { reason } => {
                    let reason = reason.rsplit(" desc = ").next().unwrap_or_default();
                    return Err(Status::resource_exhausted(reason));
                }
                DeliveryKind::Canceled { reason, .. } => match reason {
                    CancelReason::Interrupted(reason) => return Err(Status::unavailable(reason)),
                    CancelReason::Final(_) => return Ok(None),
                },
            }
        }
    }
}

impl Drop for KeyWatches {
    fn drop(&mut self) {
        self.inbox.push(Message::Close { stream: self.id });
        self.observer.connection.tenant.watches.stream_closed();
    }
}
