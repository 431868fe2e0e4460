//! The Watch service: one task per stream forwards requests to the watch hub and events to the
//! client.
//!
//! The *hub* is the thread that matches events to watches. It puts its *deliveries* for a stream,
//! such as events or the confirmation of a watch, into the stream's [`sink`].

mod progress;
pub(crate) mod sink;
mod token_keeper;

use super::requirements::check_watched_key;
use crate::calls::audit::CallAudit;
use crate::calls::call::Call;
use crate::calls::connection::Connection;
use crate::calls::drain::DrainReason;
use crate::calls::stream::{ResponseStream, StreamGuard, stream_end_or_drain};
use futures::FutureExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use holdfast_api::grpc::{from_wire, status};
use holdfast_auth::{Caller, Denied, KeyRange, Policy, RequiredAccess, Verb};
use holdfast_connections::large_responses::ResponseReservation;
use holdfast_connections::request_body::RequestStream;
use holdfast_login::{AuthenticatedBy, Identified};
use holdfast_node::audit::AuditEntry;
use holdfast_node::state::State;
use holdfast_proto::{Rpc, encoded, etcdserverpb as pb};
use holdfast_runtime::shares::units;
use holdfast_state::Tenant;
use holdfast_state::watch::{
    CancelReason, Delivery, DeliveryKind, Message, SharedSink, StreamId, WatchRequest,
};
use progress::ProgressWatches;
use sink::{StreamSink, next_stream_id};
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};
use token_keeper::TokenKeeper;
use tokio::task::JoinSet;
use tokio_stream::Stream;
use tonic::Status;

/// Maximum number of requests handled before the next events are sent.
const REQUESTS_PER_POLL: usize = 64;

/// How often an ending stream asks for its last progress notification. The hub gives none while a
/// watch catches up.
const LAST_PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// How many times an ending stream asks, before it ends without a progress notification.
const LAST_PROGRESS_ATTEMPTS: u32 = 10;

/// The handlers of `etcdserverpb.Watch`.
pub(crate) struct WatchService<'a> {
    connection: &'a Arc<Connection>,
    tenant: &'a Arc<Tenant>,
    state: &'a State,
}

impl<'a> WatchService<'a> {
    pub(crate) fn new(connection: &'a Arc<Connection>) -> Self {
        WatchService {
            connection,
            tenant: &connection.tenant,
            state: &connection.node().state,
        }
    }

    pub(crate) async fn watch(
        &self,
        call: &Call<'_>,
        requests: RequestStream<pb::WatchRequest>,
    ) -> Result<ResponseStream<encoded::WatchResponse>, Status> {
        // An unauthenticated client gets a stream that rejects every watch
        // (docs/internals/etcd-behaviour.md §3.7).
        let guard = call.open_unidentified().await?;
        let identity = call.identity().cloned();
        let by_token = identity
            .as_ref()
            .ok()
            .filter(|identity| identity.key.is_some());
        let token_keeper = TokenKeeper::new(by_token.cloned());
        let end_conditions = FuturesUnordered::<BoxFuture<'static, End>>::new();
        // A stream that a token has opened ends when that identity is no longer valid.
        if let Some(identity) = by_token.cloned() {
            end_conditions.push(Box::pin(async move {
                identity.ended().await;
                End::Now(match identity.authenticated_by {
                    AuthenticatedBy::External => status::denied(Denied::InvalidToken),
                    // UNAVAILABLE is the only code after which Holdfast's clients log in again and
                    // resume their watches.
                    _ => Status::unavailable(
                        "etcdserver: the signing key of the auth token was retired",
                    ),
                })
            }));
        }
        let end = stream_end_or_drain(self.connection, call.wants_leader(), DrainReason::Degraded);
        end_conditions.push(Box::pin(end.map(End::AfterProgress)));
        let id = next_stream_id();
        let sink = StreamSink::new(
            self.connection,
            id,
            call.account().clone(),
            guard.charge.clone(),
        );
        self.tenant.watches.stream_opened();
        let shared: SharedSink = sink.clone();
        self.state.tenants.inbox().push(Message::Open {
            stream: id,
            tenant: self.tenant.id,
            sink: shared,
        });
        let responses = WatchStream {
            id,
            requests: Some(requests),
            phase: Phase::Open,
            sink,
            connection: self.connection.clone(),
            identity,
            end_conditions,
            progress_watches: ProgressWatches::default(),
            token_keeper,
            pending_watch: None,
            reservation: None,
            reservation_task: JoinSet::new(),
            guard,
        };
        Ok(Box::pin(responses))
    }
}

/// How a stream must end.
enum End {
    Now(Status),
    /// After the last [`progress`] notifications, because the client resumes on another member.
    AfterProgress(Status),
}

/// The phases of a stream, in order. The two in the middle are only for the last [`progress`]
/// notifications, and have the error with which the stream then ends.
enum Phase {
    Open,
    /// Waits until the hub confirms that all watches are up to date.
    AwaitingProgress(Status),
    /// Sends the notifications for this revision.
    Notifying(Status, i64),
    /// The stream has ended with an error.
    Failed,
}

/// The responses of one watch stream.
struct WatchStream {
    id: StreamId,
    /// `None` once the client has closed its side of the stream.
    requests: Option<RequestStream<pb::WatchRequest>>,
    phase: Phase,
    sink: Arc<StreamSink>,
    connection: Arc<Connection>,
    /// The caller that opened the stream.
    identity: Result<Arc<Identified>, Status>,
    /// Futures that resolve when the stream must end. They are polled only when they are woken.
    end_conditions: FuturesUnordered<BoxFuture<'static, End>>,
    progress_watches: ProgressWatches,
    token_keeper: TokenKeeper,
    /// A watch that waits for its audit record, or for a grant that this member has not applied
    /// yet. Later requests wait for it.
    pending_watch: Option<PendingWatch>,
    /// The memory reserved for the response that is being sent.
    reservation: Option<ResponseReservation>,
    /// Reserves the memory for the next response.
    reservation_task: JoinSet<()>,
    guard: StreamGuard,
}

/// Resolves to a watch request, the result of its wait, its audit record and its start time.
type PendingWatch =
    Pin<Box<dyn Future<Output = (WatchRequest, Result<(), Status>, AuditEntry, Instant)> + Send>>;

/// The access that a requested watch needs.
struct WatchAccess<'a>(&'a WatchRequest);

impl RequiredAccess for WatchAccess<'_> {
    fn required_access(&self, demand: &mut dyn FnMut(Verb, &KeyRange)) {
        demand(Verb::Read, &self.0.keys);
    }
}

fn longest_key(keys: &KeyRange) -> usize {
    match keys {
        KeyRange::Point(key) | KeyRange::From(key) => key.len(),
        KeyRange::Span { start, end } => start.len().max(end.len()),
        KeyRange::All => 0,
    }
}

/// Authorizes a watch by the users and roles that this member knows. Clients use one stream for all
/// watches, with the token that they had when they opened it. That token remains sufficient for new
/// watches while the stream is open.
fn authorize_watch(
    connection: &Connection,
    identity: &Identified,
    request: &WatchRequest,
) -> Result<Caller, Denied> {
    identity
        .stream_access(&connection.tenant.auth())
        .and_then(|access| access.permits(Policy::KeyScoped, &WatchAccess(request)))
        .map(|()| identity.caller.clone())
}

impl WatchStream {
    fn push(&self, message: Message) {
        self.connection.node().state.tenants.inbox().push(message);
    }

    /// Sends a request of the client to the hub.
    fn send_to_hub(&self, message: Message) {
        self.sink.count_request(match &message {
            Message::Create { request, .. } => 2 * longest_key(&request.keys),
            _ => 0,
        });
        self.push(message);
    }

    /// Authorizes a watch with the caller's current permissions.
    fn authorize(&self, request: &WatchRequest) -> Result<Caller, Status> {
        let identity = self.identity.as_ref().map_err(Status::clone)?;
        authorize_watch(&self.connection, identity, request).map_err(|denied| {
            self.connection.metrics.calls.count_denied(denied);
            status::denied(denied)
        })
    }

    /// Creates a watch. It has to wait first if a strict audit rule applies, or if this member may
    /// not have applied a grant yet.
    fn create(&mut self, request: WatchRequest) {
        let started_at = Instant::now();
        let identity = self.identity.as_ref().ok();
        let entry = CallAudit::new(&self.connection).audit_entry(Rpc::Watch, identity);
        entry.set_required_access(&WatchAccess(&request));
        if identity.is_some()
            && let Err(refusal) = self.connection.traffic.check_rate(&self.connection.tenant)
        {
            return self.finish_create(request, Err(status::refused(&refusal)), &entry, started_at);
        }
        if let Err(status) = self.connection.check_units(&self.sink.account) {
            return self.finish_create(request, Err(status), &entry, started_at);
        }
        let local_decision =
            identity.map(|identity| authorize_watch(&self.connection, identity, &request));
        if let Err(status) = check_watched_key(&self.connection, longest_key(&request.keys)) {
            return self.finish_create(request, Err(status), &entry, started_at);
        }
        let must_catch_up =
            matches!(local_decision, Some(Err(Denied::NotPermitted))) && self.connection.may_lag();
        let must_audit_first = matches!(local_decision, Some(Ok(_))) && entry.is_strict();
        let Some(identity) = identity
            .filter(|_| must_catch_up || must_audit_first)
            .cloned()
        else {
            let granted = self.authorize(&request);
            return self.finish_create(request, granted, &entry, started_at);
        };
        let connection = self.connection.clone();
        self.pending_watch = Some(Box::pin(async move {
            let caught_up = if must_catch_up {
                connection.catch_up(Rpc::Watch).await
            } else {
                Ok(())
            };
            let is_granted = authorize_watch(&connection, &identity, &request).is_ok();
            let wait_result = match caught_up {
                Ok(()) if is_granted && entry.is_strict() => {
                    let wait_result = CallAudit::new(&connection).record_begin(&entry).await;
                    wait_result.map_err(|()| status::audit_unavailable())
                }
                caught_up => caught_up,
            };
            (request, wait_result, entry, started_at)
        }));
    }

    /// Audits the decision about a watch, and tells the hub to create or refuse it.
    fn finish_create(
        &mut self,
        request: WatchRequest,
        granted: Result<Caller, Status>,
        entry: &AuditEntry,
        started_at: Instant,
    ) {
        CallAudit::new(&self.connection).record(
            entry,
            granted.as_ref().err(),
            started_at.elapsed(),
        );
        self.progress_watches.record_request(request.progress);
        match granted {
            Ok(caller) => self.send_to_hub(Message::Create {
                stream: self.id,
                request,
                caller,
            }),
            // A denied watch gets a response, and the stream continues; clients parse this text
            // (docs/internals/etcd-behaviour.md §3.7).
            Err(status) => self.send_to_hub(Message::Refuse {
                stream: self.id,
                revision: match &self.identity {
                    Ok(_) => self.connection.tenant.revision(),
                    Err(_) => 0,
                },
                reason: format!(
                    "rpc error: code = {:?} desc = {}",
                    status.code(),
                    status.message()
                ),
            }),
        }
    }

    /// Continues a watch that waited for its audit record. Returns whether the stream may handle
    /// requests.
    fn poll_pending_watch(&mut self, context: &mut Context<'_>) -> bool {
        let Some(pending_watch) = &mut self.pending_watch else {
            return true;
        };
        let Poll::Ready((request, wait_result, entry, started_at)) =
            pending_watch.as_mut().poll(context)
        else {
            return false;
        };
        self.pending_watch = None;
        // The permission may have been revoked during the wait.
        let granted = wait_result.and_then(|()| self.authorize(&request));
        self.finish_create(request, granted, &entry, started_at);
        true
    }

    fn handle(&mut self, wire: pb::WatchRequest) {
        use pb::watch_request::RequestUnion;
        self.connection.metrics.calls.count_received(Rpc::Watch, 1);
        self.sink.account.spend(units::MESSAGE);
        match wire.request_union {
            Some(RequestUnion::CreateRequest(create)) => self.create(from_wire::watch(create)),
            Some(RequestUnion::CancelRequest(cancel)) => self.send_to_hub(Message::Cancel {
                stream: self.id,
                watch_id: cancel.watch_id,
            }),
            Some(RequestUnion::ProgressRequest(_)) => {
                self.send_to_hub(Message::Progress { stream: self.id });
            }
            // etcd ignores a request without content.
            None => {}
        }
    }

    /// Ends the stream with an error.
    fn fail(&mut self, status: Status) -> Option<Result<encoded::WatchResponse, Status>> {
        self.guard.code = status.code();
        self.phase = Phase::Failed;
        Some(Err(status))
    }

    /// Resolves when the stream must end at once. If it must first send the last progress
    /// notifications, this asks the hub for them, and resolves only if none comes.
    fn poll_end(&mut self, context: &mut Context<'_>) -> Poll<Status> {
        while let Some(end) = ready!(Pin::new(&mut self.end_conditions).poll_next(context)) {
            let node = self.connection.node();
            // A member whose certificate is revoked serves nothing.
            let status = match end {
                End::AfterProgress(status)
                    if !self.progress_watches.is_empty() && !node.is_revoked() =>
                {
                    status
                }
                End::Now(status) | End::AfterProgress(status) => return Poll::Ready(status),
            };
            self.phase = Phase::AwaitingProgress(status.clone());
            let (stream, sink) = (self.id, self.sink.clone());
            let inbox = node.state.tenants.inbox().clone();
            self.end_conditions.push(Box::pin(async move {
                for _ in 0..LAST_PROGRESS_ATTEMPTS {
                    sink.count_request(0);
                    inbox.push(Message::Progress { stream });
                    tokio::time::sleep(LAST_PROGRESS_INTERVAL).await;
                }
                End::Now(status)
            }));
        }
        Poll::Pending
    }

    /// Returns the next of the last progress notifications, and after them the error `status`.
    fn notify_or_fail(
        &mut self,
        status: Status,
        revision: i64,
    ) -> Option<Result<encoded::WatchResponse, Status>> {
        let Some(notification) = self.progress_watches.pop_notification(revision) else {
            return self.fail(status);
        };
        self.phase = Phase::Notifying(status, revision);
        Some(Ok(self.delivery_to_wire(notification)))
    }

    fn delivery_to_wire(&self, delivery: Delivery) -> encoded::WatchResponse {
        let metrics = &self.connection.metrics.calls;
        metrics.count_sent(Rpc::Watch, 1);
        let mut response = encoded::WatchResponse {
            header: Some(self.connection.header_at(delivery.revision)),
            watch_id: delivery.watch_id,
            ..encoded::WatchResponse::default()
        };
        match delivery.kind {
            DeliveryKind::Created => response.created = true,
            DeliveryKind::Rejected { reason } => {
                response.created = true;
                response.canceled = true;
                response.cancel_reason = reason;
            }
            DeliveryKind::Canceled { compacted, reason } => {
                response.canceled = true;
                response.compact_revision = compacted;
                response.cancel_reason = reason.to_string();
            }
            DeliveryKind::Events { events, fragment } => {
                let state = &self.connection.node().state;
                state.metrics.count_sent_events(events.len() as u64);
                response.events = events;
                response.fragment = fragment;
            }
            DeliveryKind::Progress => {}
        }
        response
    }
}

impl Stream for WatchStream {
    type Item = Result<encoded::WatchResponse, Status>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        let mut handled_requests = 0;
        // First pass the client's requests to the hub, as long as the sink has room for them.
        while !matches!(this.phase, Phase::Failed)
            && this.poll_pending_watch(context)
            && this.sink.accepts_requests()
            && let Some(requests) = &mut this.requests
        {
            if handled_requests == REQUESTS_PER_POLL {
                context.waker().wake_by_ref();
                break;
            }
            handled_requests += 1;
            match Pin::new(requests).poll_next(context) {
                Poll::Ready(Some(Ok(wire))) => this.handle(wire),
                Poll::Ready(Some(Err(status))) => {
                    let metrics = &this.connection.metrics.calls;
                    metrics.count_stream_failure("receive", "watch");
                    return Poll::Ready(this.fail(status));
                }
                // The client has closed its side of the stream; its watches continue.
                Poll::Ready(None) => this.requests = None,
                Poll::Pending => break,
            }
        }
        if matches!(this.phase, Phase::Failed) {
            return Poll::Ready(None);
        }
        if let Poll::Ready(status) = this.poll_end(context) {
            return Poll::Ready(this.fail(status));
        }
        this.token_keeper.poll(context);
        // A client that has selected its tenant only by host name loses access when authentication
        // is disabled.
        let checked = match &this.identity {
            Ok(identity) if this.connection.identity.is_by_host_name() => {
                identity.check(&this.connection.tenant.auth())
            }
            _ => Ok(()),
        };
        if let Err(denied) = checked {
            return Poll::Ready(this.fail(status::denied(denied)));
        }
        if let Phase::Notifying(status, revision) = &this.phase {
            return Poll::Ready(this.notify_or_fail(status.clone(), *revision));
        }
        // Release the memory of the previous response, and take the next delivery.
        this.reservation = None;
        let next = this.sink.poll_next(context);
        if let Some(reserve) = this.sink.reserve_if_needed() {
            this.reservation_task = JoinSet::new();
            this.reservation_task.spawn(reserve);
        }
        next.map(|(delivery, reservation)| {
            this.reservation = reservation;
            if let Err(status) = this.connection.check_ca() {
                return this.fail(status);
            }
            if let DeliveryKind::Canceled { reason, .. } = &delivery.kind
                && let CancelReason::Interrupted(reason) = *reason
            {
                return this.fail(Status::unavailable(reason));
            }
            // Watch ID -1 means all watches, so the client must not get this notification itself.
            if matches!(delivery.kind, DeliveryKind::Progress)
                && delivery.watch_id == -1
                && let Phase::AwaitingProgress(status) = &this.phase
            {
                return this.notify_or_fail(status.clone(), delivery.revision);
            }
            this.progress_watches.record_delivery(&delivery);
            this.token_keeper.record_delivery(&delivery);
            Some(Ok(this.delivery_to_wire(delivery)))
        })
    }
}

impl Drop for WatchStream {
    fn drop(&mut self) {
        self.push(Message::Close { stream: self.id });
        self.connection.tenant.watches.stream_closed();
    }
}
