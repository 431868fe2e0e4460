//! A minimal server that accepts or rejects tokens as a test configures it.

use std::{
    future::{Ready, ready},
    sync::{Arc, Mutex, PoisonError},
};

use futures::stream::{self, BoxStream, StreamExt};
use holdfast_proto::{
    authpb::Permission,
    etcdserverpb::*,
    mvccpb::{Event, KeyValue},
};
use hyper::body::Incoming;
use tonic::{
    Code, Request, Response, Status, Streaming,
    body::Body,
    codec::Codec,
    server::{Grpc, ServerStreamingService, StreamingService},
};
use tonic_prost::ProstCodec;

use super::grpc::{self, unary};

/// The password of every user.
pub(super) const PASSWORD: &str = "open sesame";

/// Which tokens the server accepts. It issues `token-1`, `token-2` and so on.
#[derive(Debug, Clone, Copy)]
pub(super) enum Behavior {
    AcceptsAll,
    /// The first request fails with this message.
    RefusesFirst(&'static str),
    RefusesAll(&'static str),
    /// Authentication is disabled.
    AuthDisabled,
}

/// A running server; it stops when the process exits.
pub(super) struct Server {
    pub(super) address: String,
    received: Arc<Mutex<ReceivedRequests>>,
}

#[derive(Default)]
struct ReceivedRequests {
    logins: usize,
    /// The tokens of all other requests; empty if a request had none.
    tokens: Vec<String>,
}

impl Server {
    pub(super) fn start(behavior: Behavior) -> Server {
        let received = Arc::new(Mutex::new(ReceivedRequests::default()));
        let calls = Handler {
            behavior,
            received: received.clone(),
        };
        let address = grpc::start(None, move |request| {
            let calls = calls.clone();
            async move { Ok(calls.respond(request).await) }
        });
        Server { address, received }
    }

    pub(super) fn logins(&self) -> usize {
        lock(&self.received).logins
    }

    pub(super) fn requests(&self) -> Vec<String> {
        lock(&self.received).tokens.clone()
    }
}

fn lock(received: &Mutex<ReceivedRequests>) -> std::sync::MutexGuard<'_, ReceivedRequests> {
    received.lock().unwrap_or_else(PoisonError::into_inner)
}

#[derive(Clone)]
struct Handler {
    behavior: Behavior,
    received: Arc<Mutex<ReceivedRequests>>,
}

impl Handler {
    async fn respond(&self, request: http::Request<Incoming>) -> http::Response<Body> {
        let path = request.uri().path().to_owned();
        if path == "/etcdserverpb.Auth/Authenticate" {
            let login = |request: AuthenticateRequest| self.login(&request);
            return unary(request, login).await;
        }
        let token = request.headers().get("token");
        let token = token.map(|token| token.to_str().expect("a token is text"));
        let token_check = self.check_token(token.unwrap_or_default());
        match path.as_str() {
            "/etcdserverpb.KV/Range" => {
                unary(request, |_: RangeRequest| {
                    token_check.map(|()| RangeResponse {
                        kvs: vec![pair()],
                        ..RangeResponse::default()
                    })
                })
                .await
            }
            "/etcdserverpb.KV/Put" => {
                unary(request, |_: PutRequest| {
                    token_check.map(|()| PutResponse::default())
                })
                .await
            }
            "/etcdserverpb.Maintenance/Status" => {
                unary(request, |_: StatusRequest| {
                    token_check.map(|()| StatusResponse::default())
                })
                .await
            }
            "/etcdserverpb.Auth/AuthStatus" => {
                let response = AuthStatusResponse {
                    enabled: !matches!(self.behavior, Behavior::AuthDisabled),
                    ..AuthStatusResponse::default()
                };
                unary(request, |_: AuthStatusRequest| {
                    token_check.map(|()| response)
                })
                .await
            }
            "/etcdserverpb.Auth/UserAdd" => {
                unary(request, |request: AuthUserAddRequest| {
                    token_check?;
                    match request.password.as_str() {
                        PASSWORD => Ok(AuthUserAddResponse::default()),
                        _ => Err(Status::invalid_argument("another password")),
                    }
                })
                .await
            }
            "/etcdserverpb.Auth/UserGet" => {
                unary(request, |_: AuthUserGetRequest| {
                    token_check.map(|()| AuthUserGetResponse {
                        roles: vec!["one".to_owned(), "two".to_owned()],
                        ..AuthUserGetResponse::default()
                    })
                })
                .await
            }
            "/etcdserverpb.Auth/RoleGet" => {
                unary(request, |_: AuthRoleGetRequest| {
                    let permission = Permission {
                        key: "k".into(),
                        ..Permission::default()
                    };
                    token_check.map(|()| AuthRoleGetResponse {
                        perm: vec![permission],
                        ..AuthRoleGetResponse::default()
                    })
                })
                .await
            }
            "/etcdserverpb.Lease/LeaseKeepAlive" => {
                let renewed = LeaseKeepAliveResponse {
                    id: 1,
                    ttl: 9,
                    ..LeaseKeepAliveResponse::default()
                };
                // The stream is accepted before the token is checked.
                let responses = vec![token_check.map(|()| renewed)];
                bidirectional::<LeaseKeepAliveRequest, _>(request, responses).await
            }
            "/etcdserverpb.Watch/Watch" => {
                bidirectional::<WatchRequest, _>(request, watch(token_check)).await
            }
            "/etcdserverpb.Maintenance/Snapshot" => {
                let blob = SnapshotResponse {
                    blob: "blob".into(),
                    ..SnapshotResponse::default()
                };
                let pieces = FixedResponses(vec![token_check.map(|()| blob)]);
                Grpc::new(ProstCodec::<SnapshotResponse, SnapshotRequest>::default())
                    .server_streaming(pieces, request)
                    .await
            }
            other => panic!("no test calls {other}"),
        }
    }

    fn login(&self, request: &AuthenticateRequest) -> Result<AuthenticateResponse, Status> {
        let mut received = lock(&self.received);
        received.logins += 1;
        if matches!(self.behavior, Behavior::AuthDisabled) {
            let text = "etcdserver: authentication is not enabled";
            return Err(Status::failed_precondition(text));
        }
        if request.name != "alice" || request.password != PASSWORD {
            let text = "etcdserver: authentication failed, invalid user ID or password";
            return Err(Status::invalid_argument(text));
        }
        Ok(AuthenticateResponse {
            token: format!("token-{}", received.logins),
            ..AuthenticateResponse::default()
        })
    }

    fn check_token(&self, token: &str) -> Result<(), Status> {
        let mut received = lock(&self.received);
        received.tokens.push(token.to_owned());
        match self.behavior {
            Behavior::RefusesAll(reason) => Err(reason),
            Behavior::RefusesFirst(reason) if received.tokens.len() == 1 => Err(reason),
            _ => Ok(()),
        }
        .map_err(|reason| Status::new(Code::Unauthenticated, reason))
    }
}

/// The responses to a watch: an error, or one event and the end of the stream.
fn watch(token_check: Result<(), Status>) -> Vec<Result<WatchResponse, Status>> {
    let created = WatchResponse {
        watch_id: 1,
        created: true,
        ..WatchResponse::default()
    };
    match token_check {
        Err(status) => vec![Ok(WatchResponse {
            watch_id: -1,
            canceled: true,
            cancel_reason: format!(
                "rpc error: code = Unauthenticated desc = {}",
                status.message()
            ),
            ..created
        })],
        Ok(()) => {
            let event = Event {
                kv: Some(pair()),
                ..Event::default()
            };
            let events = WatchResponse {
                watch_id: 1,
                events: vec![event],
                ..WatchResponse::default()
            };
            let end = WatchResponse {
                watch_id: 1,
                canceled: true,
                cancel_reason: "enough".to_owned(),
                ..WatchResponse::default()
            };
            vec![Ok(created), Ok(events), Ok(end)]
        }
    }
}

fn pair() -> KeyValue {
    KeyValue {
        key: "k".into(),
        value: "v".into(),
        ..KeyValue::default()
    }
}

async fn bidirectional<Q, A>(
    request: http::Request<Incoming>,
    responses: Vec<Result<A, Status>>,
) -> http::Response<Body>
where
    Q: Send + 'static,
    A: Send + 'static,
    ProstCodec<A, Q>: Codec<Encode = A, Decode = Q> + Default,
{
    Grpc::new(<ProstCodec<A, Q>>::default())
        .streaming(FixedResponses(responses), request)
        .await
}

struct FixedResponses<A>(Vec<Result<A, Status>>);

impl<A: Send + 'static> FixedResponses<A> {
    fn stream(&mut self) -> Response<BoxStream<'static, Result<A, Status>>> {
        Response::new(stream::iter(std::mem::take(&mut self.0)).boxed())
    }
}

impl<Q, A: Send + 'static> StreamingService<Q> for FixedResponses<A> {
    type Response = A;
    type ResponseStream = BoxStream<'static, Result<A, Status>>;
    type Future = Ready<Result<Response<Self::ResponseStream>, Status>>;

    fn call(&mut self, _: Request<Streaming<Q>>) -> Self::Future {
        ready(Ok(self.stream()))
    }
}

impl<Q, A: Send + 'static> ServerStreamingService<Q> for FixedResponses<A> {
    type Response = A;
    type ResponseStream = BoxStream<'static, Result<A, Status>>;
    type Future = Ready<Result<Response<Self::ResponseStream>, Status>>;

    fn call(&mut self, _: Request<Q>) -> Self::Future {
        ready(Ok(self.stream()))
    }
}
