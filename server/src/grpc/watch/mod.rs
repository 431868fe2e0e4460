//! The Watch service: one task per stream forwards requests to the watch hub and events to the
//! client.

pub(crate) mod sink;

use super::requirements::check_watched_key;
use crate::calls::audit::CallAudit;
use crate::calls::call::Call;
use crate::calls::connection::Connection;
use crate::calls::drain::DrainReason;
use crate::calls::stream::{AnswerStream, StreamEnd, StreamGuard, stream_end};
use futures::stream::FuturesUnordered;
use holdfast_auth::{Caller, Denied, KeyRange, Policy, RequiredAccess, Verb};
use holdfast_connections::long_answers::Share;
use holdfast_connections::request_body::Requests;
use holdfast_grpc_api::{from_wire, status};
use holdfast_login::{How, Identified};
use holdfast_node::audit::Entry;
use holdfast_node::state::State;
use holdfast_proto::{Rpc, encoded, etcdserverpb as pb};
use holdfast_shares::units;
use holdfast_state::Tenant;
use holdfast_state::watch::{
    Delivery, DeliveryKind, INTERRUPTED, Message, SharedSink, StreamId, WatchRequest,
};
use sink::{Sink, next_stream_id};
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use tokio_stream::Stream;
use tonic::{Request, Status};

/// Maximum number of requests handled before the next events are sent.
const REQUESTS_PER_TURN: usize = 64;

/// How often a drained stream asks for its last progress notification. The hub gives none while a
/// watch catches up.
const LAST_PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// How many times it asks before it ends without one.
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
        request: Request<Requests<pb::WatchRequest>>,
    ) -> Result<AnswerStream<encoded::WatchResponse>, Status> {
        let call = Call::begin_stream(self.connection, Rpc::Watch, request.metadata()).await;
        let mut guard = call.guard();
        // An unauthenticated client gets a stream that rejects every watch
        // (docs/internals/etcd-behaviour.md §3.7).
        let opened = match call.check_login() {
            Ok(()) => call.open_unidentified().await,
            Err(status) => Err(status),
        };
        if let Err(status) = opened {
            guard.code = status.code();
            return Err(status);
        }
        let who = call.who().cloned();
        let by_token = who.as_ref().ok().filter(|who| who.key.is_some());
        let ends = FuturesUnordered::<StreamEnd>::new();
        if let Some(who) = by_token.cloned() {
            ends.push(Box::pin(async move {
                who.ended().await;
                match who.how {
                    How::External => status::denied(Denied::InvalidToken),
                    // UNAVAILABLE is the only code after which Holdfast's clients log in again and
                    // resume their watches.
                    _ => Status::unavailable(
                        "etcdserver: the signing key of the auth token was retired",
                    ),
                }
            }));
        }
        ends.push(stream_end(self.connection, call.wants_leader()));
        let id = next_stream_id();
        let sink = Sink::new(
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
        let drained = Arc::new(OnceLock::new());
        ends.push(drain(self.connection, id, sink.clone(), drained.clone()));
        let answers = WatchStream {
            id,
            requests: Some(request.into_inner()),
            failed: false,
            sink,
            connection: self.connection.clone(),
            who,
            ends,
            drained,
            waiting: None,
            share: None,
            memory: JoinSet::new(),
            guard,
        };
        Ok(Box::pin(answers))
    }
}

/// Asks for a progress notification when the connection is drained, and resolves if none comes.
/// Clients resume after the last revision that they saw, which for a quiet watch may be compacted.
fn drain(
    connection: &Connection,
    stream: StreamId,
    sink: Arc<Sink>,
    drained: Arc<OnceLock<DrainReason>>,
) -> StreamEnd {
    let begun = connection.drain.ends_stream(DrainReason::Age);
    let inbox = connection.node().state.tenants.inbox().clone();
    Box::pin(async move {
        let reason = begun.await;
        drained.get_or_init(|| reason);
        for _ in 0..LAST_PROGRESS_ATTEMPTS {
            sink.asked(0);
            inbox.push(Message::Progress { stream });
            tokio::time::sleep(LAST_PROGRESS_INTERVAL).await;
        }
        reason.status()
    })
}

/// The responses of one watch stream.
struct WatchStream {
    id: StreamId,
    /// `None` once the client has closed its side of the stream.
    requests: Option<Requests<pb::WatchRequest>>,
    /// Whether the stream has ended with an error.
    failed: bool,
    sink: Arc<Sink>,
    connection: Arc<Connection>,
    /// The caller that opened the stream.
    who: Result<Arc<Identified>, Status>,
    /// Futures that resolve when the stream must end. They are polled only when they are woken.
    ends: FuturesUnordered<StreamEnd>,
    /// Once set, the stream ends after the next progress notification for all its watches.
    drained: Arc<OnceLock<DrainReason>>,
    /// A watch that waits for its audit record, or for a grant that this member has not applied
    /// yet. Later requests wait for it.
    waiting: Option<Waiting>,
    /// The memory reserved for the response that is being sent.
    share: Option<Share>,
    /// Reserves the memory for the next response.
    memory: JoinSet<()>,
    guard: StreamGuard,
}

/// A watch, and whether its audit record was written.
type Waiting =
    Pin<Box<dyn Future<Output = (WatchRequest, Result<(), Status>, Entry, Instant)> + Send>>;

/// The access that a requested watch needs.
struct Watched<'a>(&'a WatchRequest);

impl RequiredAccess for Watched<'_> {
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
fn permit(
    connection: &Connection,
    who: &Identified,
    request: &WatchRequest,
) -> Result<Caller, Denied> {
    who.stream_access(&connection.tenant.auth())
        .and_then(|access| access.permits(Policy::KeyScoped, &Watched(request)))
        .map(|()| who.caller.clone())
}

impl WatchStream {
    fn push(&self, message: Message) {
        self.connection.node().state.tenants.inbox().push(message);
    }

    /// Sends a request of the client to the hub.
    fn ask(&self, message: Message) {
        self.sink.asked(match &message {
            Message::Create { request, .. } => 2 * longest_key(&request.keys),
            _ => 0,
        });
        self.push(message);
    }

    /// Authorizes a watch with the caller's current permissions.
    fn authorize(&self, request: &WatchRequest) -> Result<Caller, Status> {
        let who = self.who.as_ref().map_err(Status::clone)?;
        permit(&self.connection, who, request).map_err(|denied| {
            self.connection.metrics.calls.denied(denied);
            status::denied(denied)
        })
    }

    /// Creates a watch. It has to wait first if a strict audit rule applies, or if this member may
    /// not have applied a grant yet.
    fn create(&mut self, request: WatchRequest) {
        let begun = Instant::now();
        let who = self.who.as_ref().ok();
        let entry = CallAudit::new(&self.connection).audit_entry(Rpc::Watch, who);
        entry.required_access(&Watched(&request));
        if who.is_some()
            && let Err(refusal) = self.connection.traffic.check_rate(&self.connection.tenant)
        {
            return self.created(request, Err(status::refused(&refusal)), &entry, begun);
        }
        if let Err(status) = self.connection.check_units(&self.sink.account) {
            return self.created(request, Err(status), &entry, begun);
        }
        let now = who.map(|who| permit(&self.connection, who, &request));
        if let Err(status) = check_watched_key(&self.connection, longest_key(&request.keys)) {
            return self.created(request, Err(status), &entry, begun);
        }
        let is_late = matches!(now, Some(Err(Denied::NotPermitted))) && self.connection.may_lag();
        let asks_first = matches!(now, Some(Ok(_))) && entry.is_strict();
        let Some(who) = who.filter(|_| is_late || asks_first).cloned() else {
            let granted = self.authorize(&request);
            return self.created(request, granted, &entry, begun);
        };
        let connection = self.connection.clone();
        self.waiting = Some(Box::pin(async move {
            let caught_up = if is_late {
                connection.catch_up(Rpc::Watch).await
            } else {
                Ok(())
            };
            let is_granted = permit(&connection, &who, &request).is_ok();
            let taken = match caught_up {
                Ok(()) if is_granted && entry.is_strict() => {
                    let taken = CallAudit::new(&connection).record_begin(&entry).await;
                    taken.map_err(|()| status::audit_unavailable())
                }
                caught_up => caught_up,
            };
            (request, taken, entry, begun)
        }));
    }

    fn created(
        &self,
        request: WatchRequest,
        granted: Result<Caller, Status>,
        entry: &Entry,
        begun: Instant,
    ) {
        CallAudit::new(&self.connection).record(entry, granted.as_ref().err(), begun.elapsed());
        match granted {
            Ok(caller) => self.ask(Message::Create {
                stream: self.id,
                request,
                caller,
            }),
            // A denied watch gets a response, and the stream continues; clients parse this text
            // (docs/internals/etcd-behaviour.md §3.7).
            Err(status) => self.ask(Message::Refuse {
                stream: self.id,
                revision: match &self.who {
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
    fn poll_waiting(&mut self, context: &mut Context<'_>) -> bool {
        let Some(waiting) = &mut self.waiting else {
            return true;
        };
        let Poll::Ready((request, taken, entry, begun)) = waiting.as_mut().poll(context) else {
            return false;
        };
        self.waiting = None;
        // The permission may have been revoked during the wait.
        let granted = taken.and_then(|()| self.authorize(&request));
        self.created(request, granted, &entry, begun);
        true
    }

    fn handle(&mut self, wire: pb::WatchRequest) {
        use pb::watch_request::RequestUnion;
        self.connection
            .metrics
            .calls
            .messages_received(Rpc::Watch, 1);
        self.sink.account.spend(units::MESSAGE);
        match wire.request_union {
            Some(RequestUnion::CreateRequest(create)) => self.create(from_wire::watch(create)),
            Some(RequestUnion::CancelRequest(cancel)) => self.ask(Message::Cancel {
                stream: self.id,
                watch_id: cancel.watch_id,
            }),
            Some(RequestUnion::ProgressRequest(_)) => {
                self.ask(Message::Progress { stream: self.id });
            }
            // etcd ignores a request without content.
            None => {}
        }
    }

    /// Ends the stream with an error.
    fn fail(&mut self, status: Status) -> Option<Result<encoded::WatchResponse, Status>> {
        self.guard.code = status.code();
        self.failed = true;
        Some(Err(status))
    }

    fn raise(&self, delivery: Delivery) -> encoded::WatchResponse {
        let metrics = &self.connection.metrics.calls;
        metrics.messages_sent(Rpc::Watch, 1);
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
                response.cancel_reason = reason;
            }
            DeliveryKind::Events { events, fragment } => {
                let state = &self.connection.node().state;
                state.metrics.events_sent(events.len() as u64);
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
        let mut turns = 0;
        while !this.failed
            && this.poll_waiting(context)
            && this.sink.takes_requests()
            && let Some(requests) = &mut this.requests
        {
            if turns == REQUESTS_PER_TURN {
                context.waker().wake_by_ref();
                break;
            }
            turns += 1;
            match Pin::new(requests).poll_next(context) {
                Poll::Ready(Some(Ok(wire))) => this.handle(wire),
                Poll::Ready(Some(Err(status))) => {
                    let metrics = &this.connection.metrics.calls;
                    metrics.stream_failed("receive", "watch");
                    return Poll::Ready(this.fail(status));
                }
                // The client has closed its side of the stream; its watches continue.
                Poll::Ready(None) => this.requests = None,
                Poll::Pending => break,
            }
        }
        if this.failed {
            return Poll::Ready(None);
        }
        if let Poll::Ready(Some(status)) = Pin::new(&mut this.ends).poll_next(context) {
            return Poll::Ready(this.fail(status));
        }
        let checked = match &this.who {
            Ok(who) if this.connection.identity.is_by_host_name() => {
                who.check(&this.connection.tenant.auth())
            }
            _ => Ok(()),
        };
        if let Err(denied) = checked {
            return Poll::Ready(this.fail(status::denied(denied)));
        }
        this.share = None;
        let next = this.sink.poll_next(context);
        if let Some(memory) = this.sink.memory() {
            this.memory = JoinSet::new();
            this.memory.spawn(memory);
        }
        next.map(|(delivery, share)| {
            this.share = share;
            if let DeliveryKind::Canceled { reason, .. } = &delivery.kind
                && let Some(reason) = reason.strip_prefix(INTERRUPTED)
            {
                return this.fail(Status::unavailable(reason));
            }
            if matches!(delivery.kind, DeliveryKind::Progress)
                && delivery.watch_id == -1
                && let Some(reason) = this.drained.get()
            {
                this.ends
                    .push(Box::pin(std::future::ready(reason.status())));
            }
            Some(Ok(this.raise(delivery)))
        })
    }
}

impl Drop for WatchStream {
    fn drop(&mut self) {
        self.push(Message::Close { stream: self.id });
        self.connection.tenant.watches.stream_closed();
    }
}
