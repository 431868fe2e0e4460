//! Incoming connections of other members, and their calls.

use super::bounds::{
    CONNECTION_WINDOW, HEADER_LIST_BYTES, HELLO_BYTES_MAX, HELLO_DEADLINE, HTTP_FRAME_BYTES_MAX,
    LEASES_MAX, PENDING_RESETS_MAX, PING_TIMEOUT, REQUEST_BYTES_MAX, SNAPSHOT_MESSAGE_BYTES_MAX,
    SNAPSHOT_STALL_TIMEOUT, STREAM_WINDOW, STREAMS_MAX, UNAUTHENTICATED_CALLS_MAX,
};
use super::dial::SERVICE;
use super::frames::{Body, Frames, unary_response};
use super::handler::{
    ChangeMembers, HashAt, KeepAlive, OutOfBounds, RefusedPeer, TimeToLive, verify_response,
};
use super::handshakes::Handshakes;
use super::hello::{PROTOCOL_VERSION, Refusal};
use super::inbound_connection::{InboundConnection, read_single_message};
use super::interruptions::Interruptions;
use super::security::{SecureError, SecuredStream};
use super::shared::Shared;
use super::{inbound, serve_repair, snapshot};
use holdfast_certs::HandshakeError;
use holdfast_proto::peer as pb;
use http::{Method, Request, Response, StatusCode, header};
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, Semaphore};
use tonic::Status;

/// Pause after a persistent error of `accept`, such as a lack of file descriptors.
const ACCEPT_BACK_OFF: Duration = Duration::from_millis(100);

/// A listening socket for other members.
#[derive(Debug)]
pub struct PeerListener {
    /// The socket, listening and in non-blocking mode.
    pub socket: std::net::TcpListener,
    /// Whether the listener uses TLS.
    pub tls: bool,
}

/// Accepts connections on one listener. Does not return unless the listener is unusable.
pub(super) async fn accept(
    shared: Arc<Shared>,
    listener: PeerListener,
    handshakes: Handshakes,
) -> io::Result<()> {
    let is_tls = listener.tls;
    let listener = TcpListener::from_std(listener.socket)?;
    loop {
        match listener.accept().await {
            Ok((tcp, remote)) => {
                let handshakes = handshakes.clone();
                tokio::spawn(serve_connection(
                    shared.clone(),
                    tcp,
                    remote,
                    is_tls,
                    handshakes,
                ));
            }
            Err(error) if is_about_one_connection(&error) => {}
            Err(error) => {
                if shared.notices.pass() {
                    tracing::error!(%error, "cannot accept connections from members");
                }
                tokio::time::sleep(ACCEPT_BACK_OFF).await;
            }
        }
    }
}

/// Whether the error concerns only one connection, which was closed before it was accepted
/// (accept(2)).
fn is_about_one_connection(error: &io::Error) -> bool {
    use io::ErrorKind as K;
    matches!(
        error.kind(),
        K::ConnectionAborted | K::ConnectionReset | K::ConnectionRefused | K::Interrupted
    )
}

/// Why a connection was rejected.
#[derive(Debug, thiserror::Error)]
enum Rejection {
    #[error(transparent)]
    Secure(#[from] SecureError),
    #[error("no hello message within the time limit")]
    HelloTimeout,
    #[error("too many connections without a hello message: closed the oldest")]
    Evicted,
}

impl Rejection {
    /// Members abandon a handshake when they stop, or when this member is slow to start.
    fn is_abandoned(&self) -> bool {
        use HandshakeError::{Closed, Io};
        matches!(self, Self::Secure(SecureError::Accept(Closed | Io(_))))
    }

    fn label(&self) -> &'static str {
        match self {
            Self::Secure(SecureError::Accept(_)) => "handshake",
            Self::Secure(SecureError::Address(_)) => "address",
            Self::Secure(SecureError::Plaintext(_)) => "plaintext",
            Self::Secure(_) => "connection",
            Self::HelloTimeout => "timeout",
            Self::Evicted => "gave_way",
        }
    }
}

/// Does the handshake, and serves HTTP/2 on one connection. Closes it if no member authenticates in
/// time, at the connection limit, when the certificate becomes invalid, or after a silence.
async fn serve_connection(
    shared: Arc<Shared>,
    tcp: TcpStream,
    remote: SocketAddr,
    is_tls: bool,
    handshakes: Handshakes,
) {
    let slot = Arc::new(shared.connections.admit(remote.ip()));
    // Responses are small and urgent. If this fails, they are only slower.
    let _ = tcp.set_nodelay(true);
    let hosts = shared.hosts.read().clone();
    let late = tokio::time::sleep(HELLO_DEADLINE);
    tokio::pin!(late);
    let handshake = {
        let shared = shared.clone();
        async move {
            let security = &shared.security;
            security.accept(tcp, remote, is_tls, &hosts).await
        }
    };
    let secured = tokio::select! {
        // Box the future: handshakes are short, but the connection's task would keep the space for
        // it.
        secured = Box::pin(handshakes.run(handshake)) => match secured {
            Ok(secured) => secured.map_err(Rejection::from),
            Err(_) => return,
        },
        () = &mut late => Err(Rejection::HelloTimeout),
        () = slot.disconnected() => Err(Rejection::Evicted),
    };
    let SecuredStream { io, peer_identity } = match secured {
        Ok(secured) => secured,
        Err(rejection) => return reject(&shared, remote, &rejection),
    };
    let interruptions = Interruptions::new(shared.late_after, shared.request_timeout);
    let interruptions = Arc::new(interruptions);
    let io = TokioIo::new(interruptions.clone().observe(io.into_inner()));
    let connection = Arc::new(InboundConnection {
        shared: shared.clone(),
        slot: slot.clone(),
        peer_identity: peer_identity.clone(),
        interruptions,
        transfer_began: Notify::new(),
        proven: OnceLock::new(),
        remote,
        unauthenticated_calls: Semaphore::new(UNAUTHENTICATED_CALLS_MAX),
    });
    let keep_alive = shared.keep_alive;
    let serving = http2::Builder::new(TokioExecutor::new())
        .timer(TokioTimer::new())
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_frame_size(HTTP_FRAME_BYTES_MAX)
        .max_header_list_size(HEADER_LIST_BYTES)
        .max_concurrent_streams(STREAMS_MAX)
        .max_pending_accept_reset_streams(PENDING_RESETS_MAX)
        .keep_alive_interval(keep_alive.interval)
        .keep_alive_timeout(PING_TIMEOUT)
        .serve_connection(io, PeerService(connection.clone()));
    tokio::pin!(serving);
    let ended = peer_identity.wait_until_invalid();
    tokio::pin!(ended);
    let silent = connection.wait_for_silence(keep_alive.interval + keep_alive.timeout);
    tokio::pin!(silent);
    let mut waiting = true;
    loop {
        tokio::select! {
            biased;
            () = &mut late, if waiting => {
                waiting = false;
                if !slot.is_authenticated() {
                    return reject(&shared, remote, &Rejection::HelloTimeout);
                }
            }
            () = slot.disconnected() => {
                if !slot.is_authenticated() {
                    reject(&shared, remote, &Rejection::Evicted);
                }
                return;
            }
            // If its certificate becomes invalid, a connection is closed at once, without waiting
            // for its calls.
            reason = &mut ended => {
                tracing::info!("remote-addr" = %remote, %reason, "closing a connection of a member whose certificate is no longer valid");
                return;
            }
            result = serving.as_mut() => {
                if let Err(error) = result {
                    tracing::debug!("remote-addr" = %remote, %error, "connection of a member ended");
                }
                return;
            }
            // Last, so that after a pause of this process what has arrived is read first.
            () = &mut silent => {
                if !slot.is_authenticated() {
                    return reject(&shared, remote, &Rejection::HelloTimeout);
                }
                tracing::debug!("remote-addr" = %remote, "closing a silent connection of a member");
                return;
            }
        }
    }
}

fn reject(shared: &Shared, remote: SocketAddr, rejection: &Rejection) {
    shared.metrics.refused(rejection.label());
    let is_denied = !rejection.is_abandoned();
    // Abandoned handshakes are counted apart, so that one cannot suppress the audit record of a
    // denial.
    let kind = if is_denied {
        rejection.label()
    } else {
        "abandoned"
    };
    if shared.notices.is_recorded(0, kind, remote.ip())
        && let Ok(handler) = shared.handler()
    {
        handler.on_inbound_refused(&RefusedPeer {
            source: remote,
            member: None,
            certificate: None,
            reason: &rejection.to_string(),
            is_denied,
        });
    }
    if shared.notices.pass() {
        tracing::warn!("remote-addr" = %remote, error = %rejection, "rejected connection on peer endpoint");
    }
}

struct PeerService(Arc<InboundConnection>);

type HttpResponseFuture = Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;

impl hyper::service::Service<Request<Incoming>> for PeerService {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = HttpResponseFuture;

    fn call(&self, request: Request<Incoming>) -> HttpResponseFuture {
        let served = self.0.clone();
        Box::pin(async move {
            let is_grpc = request
                .headers()
                .get(header::CONTENT_TYPE)
                .is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"));
            if !is_grpc || request.method() != Method::POST {
                let mut response = Response::new(Body::default());
                *response.status_mut() = StatusCode::NOT_FOUND;
                return Ok(response);
            }
            let unauthenticated_permit = if served.slot.is_authenticated() {
                None
            } else {
                Some(served.unauthenticated_calls.try_acquire())
            };
            let result = match unauthenticated_permit {
                Some(Err(_)) => Err(Status::resource_exhausted(
                    "too many calls before the hello message",
                )),
                _ => served.clone().handle(request).await,
            };
            Ok(result.unwrap_or_else(Status::into_http))
        })
    }
}

impl From<OutOfBounds> for Status {
    fn from(error: OutOfBounds) -> Status {
        Status::invalid_argument(error.to_string())
    }
}

impl InboundConnection {
    /// Waits until no byte has arrived for `limit`. A transfer gets [`SNAPSHOT_STALL_TIMEOUT`],
    /// because it would restart from its beginning whenever one end lacks CPU for some seconds.
    /// That ends with the offer of another snapshot: a lost leader must not delay its successor.
    async fn wait_for_silence(&self, limit: Duration) {
        tokio::select! {
            biased;
            () = self.transfer_began.notified() => {}
            () = self.interruptions.silent_for(limit) => return,
        }
        tokio::select! {
            () = self.interruptions.silent_for(SNAPSHOT_STALL_TIMEOUT) => {}
            () = self.shared.snapshot_offered.notified() => {}
        }
        self.interruptions.silent_for(limit).await;
    }

    async fn handle(
        self: Arc<InboundConnection>,
        request: Request<Incoming>,
    ) -> Result<Response<Body>, Status> {
        let (parts, body) = request.into_parts();
        let method = parts.uri.path().strip_prefix(SERVICE);
        let handler = self.shared.handler()?.clone();
        match method {
            Some("Messages") => {
                let frames = Frames::new(body, HELLO_BYTES_MAX);
                return inbound::messages(self, frames, handler).await;
            }
            Some("InstallSnapshot") => {
                let max_bytes = SNAPSHOT_MESSAGE_BYTES_MAX + HELLO_BYTES_MAX;
                let frames = Frames::new(body, max_bytes);
                return snapshot::receive(&self, frames, handler).await;
            }
            _ => {}
        }
        self.handle_unary(method, body).await
    }

    async fn handle_unary(
        &self,
        method: Option<&str>,
        body: Incoming,
    ) -> Result<Response<Body>, Status> {
        let handler = self.shared.handler()?;
        let frames = Frames::new(body, REQUEST_BYTES_MAX);
        match method {
            Some("KeepAlive") => {
                let message: pb::KeepAliveRequest = read_single_message(frames).await?;
                let from = self.authenticate_hello(message.hello.clone()).await?.from;
                let wanted = message.lease_ids.len().min(LEASES_MAX);
                let ttl_seconds = handler
                    .keep_alive(from, KeepAlive::from_wire(message)?)
                    .await?;
                if ttl_seconds.len() != wanted {
                    return Err(Status::internal(
                        "the number of renewed leases differs from the request",
                    ));
                }
                Ok(unary_response(&pb::KeepAliveResponse { ttl_seconds }))
            }
            Some("TimeToLive") => {
                let message: pb::TimeToLiveRequest = read_single_message(frames).await?;
                let from = self.authenticate_hello(message.hello.clone()).await?.from;
                let times = handler
                    .time_to_live(from, TimeToLive::from_wire(message)?)
                    .await?;
                Ok(unary_response(&pb::TimeToLiveResponse {
                    found: times.is_some(),
                    granted_seconds: times.map_or(0, |times| times.granted_secs),
                    remaining_seconds: times.map_or(0, |times| times.remaining_secs),
                }))
            }
            Some("ChangeMembers") => {
                let message: pb::ChangeMembersRequest = read_single_message(frames).await?;
                let from = self.authenticate_hello(message.hello.clone()).await?.from;
                let index = handler
                    .change_members(from, ChangeMembers::from_wire(message)?)
                    .await?;
                Ok(unary_response(&pb::ChangeMembersResponse { index }))
            }
            Some("Hash") => {
                let message: pb::HashRequest = read_single_message(frames).await?;
                let from = self.authenticate_hello(message.hello.clone()).await?.from;
                let hashes = handler.hash(from, HashAt::from_wire(&message)?).await?;
                Ok(unary_response(&pb::HashResponse {
                    hash: hashes.hash,
                    hash_revision: hashes.hash_revision,
                    compact_revision: hashes.compact_revision,
                    auth_hash: hashes.auth_hash,
                    applied_index: hashes.applied_index,
                }))
            }
            Some("Verify") => {
                let message: pb::VerifyRequest = read_single_message(frames).await?;
                self.authenticate_hello(message.hello).await?;
                Ok(unary_response(&verify_response(
                    handler.verify(message.index).await?,
                )))
            }
            Some("Audit") => {
                let message: pb::AuditRequest = read_single_message(frames).await?;
                self.authenticate_hello(message.hello.clone()).await?;
                Ok(unary_response(&handler.audit(message).await?))
            }
            Some("Certificates") => {
                let message: pb::CertificatesRequest = read_single_message(frames).await?;
                self.authenticate_hello(message.hello.clone()).await?;
                Ok(unary_response(&handler.certificates(message).await?))
            }
            Some("Usage") => {
                let message: pb::UsageRequest = read_single_message(frames).await?;
                self.authenticate_hello(message.hello).await?;
                Ok(unary_response(&handler.usage(message.tenants).await?))
            }
            Some("ExtendedTokens") => {
                let message: pb::ExtendedTokensRequest = read_single_message(frames).await?;
                self.authenticate_hello(message.hello).await?;
                Ok(unary_response(&handler.extended_tokens()))
            }
            Some("Login") => {
                let message: pb::LoginRequest = read_single_message(frames).await?;
                self.authenticate_hello(message.hello).await?;
                handler.note_login(message.token.unwrap_or_default());
                Ok(unary_response(&pb::LoginResponse {}))
            }
            Some("Prove") => self.exchange_proofs(read_single_message(frames).await?),
            Some("Describe") => {
                let message: pb::DescribeRequest = read_single_message(frames).await?;
                if message.protocol != PROTOCOL_VERSION {
                    self.shared.metrics.refused(Refusal::Protocol.label());
                    return Err(Refusal::Protocol.status(&message.protocol.to_string()));
                }
                let mut description = handler.describe();
                description.was_removed = handler.has_removed(message.about);
                Ok(unary_response(&description.to_wire()))
            }
            _ => serve_repair::serve(self, method, frames).await,
        }
    }

    /// Verifies the caller's proof of its key, and responds with this member's.
    fn exchange_proofs(&self, proof: pb::Proof) -> Result<Response<Body>, Status> {
        let from = proof.hello.as_ref().map_or(0, |hello| hello.from_member);
        let me = &self.shared.me;
        let channel = self.peer_identity.channel();
        let read = me.read_proof(proof, channel, true);
        let (hello, key) = self.refuse(from, read, None)?;
        // Only the first proof on a connection counts.
        self.proven.get_or_init(|| (hello.from, key));
        Ok(unary_response(&me.prove(hello.from, channel, false)))
    }
}
