//! Requests to the cluster: the choice of an endpoint, timeouts, and the renewal of the token.

use std::{
    error::Error,
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use holdfast_certs::{Target, TlsConnector};
use holdfast_proto::WithoutDetails;
use holdfast_proto::{
    admin::{
        access_client::AccessClient, admin_client::AdminClient, tenants_client::TenantsClient,
    },
    etcdserverpb::{
        auth_client::AuthClient, cluster_client::ClusterClient, kv_client::KvClient,
        lease_client::LeaseClient, maintenance_client::MaintenanceClient,
        watch_client::WatchClient,
    },
};
use tokio::sync::{Mutex, mpsc, oneshot};
use tonic::{
    Code, Request, Response, Status,
    service::{Interceptor, interceptor::InterceptedService},
    transport::{self, Channel},
};

use crate::{
    Settings, Token, names,
    sources::{RecordingConnector, Sources},
};

/// Maximum size of a response: ten times the largest value of a default server.
const MAX_RESPONSE_BYTES: usize = 16 << 20;
/// Twice the 32 MiB that the users and roles of a tenant may take.
const MAX_EXPORT_BYTES: usize = 64 << 20;
/// Detects a dead connection below a watch. etcd refuses pings that are less than 5 s apart.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);

/// The errors after which a new token may help.
const STALE_TOKEN: [&str; 3] = [
    "etcdserver: invalid auth token",
    "etcdserver: revision of auth store is old",
    "etcdserver: user name is empty",
];

/// Asks the caller of [`crate::Console::serve`] for a new token.
pub(crate) type LoginRequest = oneshot::Sender<Result<Option<Token>, Status>>;

/// Sends a request that may be repeated: `read!(cluster, kv.range, request)`.
macro_rules! read {
    ($cluster:expr, $service:ident . $method:ident, $request:expr) => {
        $cluster.call(true, $request, |link, request| {
            Box::pin(async move { link.$service().$method(request).await })
        })
    };
}

/// Sends a request that is not repeated after a failure, because it may have been executed.
macro_rules! change {
    ($cluster:expr, $service:ident . $method:ident, $request:expr) => {
        $cluster.call(false, $request, |link, request| {
            Box::pin(async move { link.$service().$method(request).await })
        })
    };
}

/// Sends a request to one member.
macro_rules! ask {
    ($cluster:expr, $endpoint:expr, $service:ident . $method:ident, $request:expr) => {
        $cluster.call_at($endpoint, $request, |link, request| {
            Box::pin(async move { link.$service().$method(request).await })
        })
    };
}

pub(crate) use {ask, change, read};

type Method<Q, T> = fn(Link, Q) -> futures::future::BoxFuture<'static, Result<Response<T>, Status>>;

/// An address with its connection, which is opened when it is needed.
#[derive(Clone)]
pub(crate) struct Endpoint {
    pub(crate) target: Target,
    channel: Channel,
    /// Whether the user named it. Errors of other endpoints cause no login.
    is_given: bool,
}

struct Login {
    token: Option<Token>,
    /// The password is no longer accepted. Further attempts would lock the user out.
    refusal: Option<Status>,
}

/// The cluster, as its user may see it.
pub(crate) struct Cluster {
    pub(crate) settings: Settings,
    pub(crate) endpoints: Vec<Endpoint>,
    pub(crate) sources: Sources,
    /// Index of the endpoint that gets the next request.
    preferred: AtomicUsize,
    login: Mutex<Login>,
    logins: mpsc::Sender<LoginRequest>,
}

impl Cluster {
    pub(crate) fn new(mut settings: Settings, logins: mpsc::Sender<LoginRequest>) -> Self {
        let sources = Sources::default();
        let given = settings.endpoints.iter();
        Self {
            endpoints: given
                .map(|to| endpoint(&settings, &sources, to, true))
                .collect(),
            sources,
            preferred: AtomicUsize::new(0),
            login: Mutex::new(Login {
                token: settings.token.take(),
                refusal: None,
            }),
            logins,
            settings,
        }
    }

    /// The endpoint for a URL that a member advertises. A server must not be able to direct the
    /// token to a local socket, or to a connection without the TLS that the user chose.
    pub(crate) fn advertised(&self, url: &str) -> Option<Endpoint> {
        let target = Target::parse(url, false).ok()?;
        let needs_tls = self.settings.endpoints.iter().any(Target::is_tls);
        let is_safe = matches!(target, Target::Tcp { .. }) && (target.is_tls() || !needs_tls);
        is_safe.then(|| endpoint(&self.settings, &self.sources, &target, false))
    }

    /// Makes the given endpoint with this index the first for further requests.
    pub(crate) fn prefer(&self, index: usize) {
        self.preferred.store(index, Ordering::Relaxed);
    }

    pub(crate) fn preferred(&self) -> usize {
        self.preferred.load(Ordering::Relaxed)
    }

    pub(crate) async fn token(&self) -> Option<Token> {
        self.login.lock().await.token.clone()
    }

    /// See [`read`] and [`change`].
    pub(crate) async fn call<Q: Clone, T>(
        &self,
        may_repeat: bool,
        request: Q,
        method: Method<Q, T>,
    ) -> Result<T, Status> {
        let (first, count) = (self.preferred(), self.endpoints.len());
        let mut outcome = Err(Status::unavailable("there is no endpoint"));
        for index in (first..first + count).map(|index| index % count) {
            let endpoint = &self.endpoints[index];
            outcome = self.call_at(endpoint, request.clone(), method).await;
            if !outcome.as_ref().is_err_and(is_unanswered) {
                break;
            }
            self.prefer((index + 1) % count);
            if !may_repeat {
                break;
            }
        }
        outcome
    }

    /// See [`ask`]. A request with a refused token was not executed, so it is sent once more.
    pub(crate) async fn call_at<Q: Clone, T>(
        &self,
        endpoint: &Endpoint,
        request: Q,
        method: Method<Q, T>,
    ) -> Result<T, Status> {
        let link = |token| Link {
            channel: endpoint.channel.clone(),
            token,
        };
        let attempts = async {
            let token = self.token().await;
            match method(link(token.clone()), request.clone()).await {
                Err(status) if endpoint.is_given && is_stale(status.message()) => {
                    match self.renew(token).await? {
                        Some(token) => method(link(Some(token)), request).await,
                        None => Err(status),
                    }
                }
                outcome => outcome,
            }
        };
        match tokio::time::timeout(self.settings.request_timeout, attempts).await {
            Ok(outcome) => outcome.map(Response::into_inner),
            Err(_) => Err(Status::deadline_exceeded("no answer in time")),
        }
    }

    /// Replaces a refused token, unless another request has done so.
    pub(crate) async fn renew(&self, refused: Option<Token>) -> Result<Option<Token>, Status> {
        let mut login = self.login.lock().await;
        if let Some(refusal) = &login.refusal {
            return Err(refusal.clone());
        }
        if login.token == refused {
            let (reply, answer) = oneshot::channel();
            // A failure to send also closes `answer`.
            let _ = self.logins.send(reply).await;
            let ended = |_| Status::unavailable("the console is shutting down");
            login.token = answer.await.map_err(ended)?.inspect_err(|status| {
                if status.code() == Code::InvalidArgument {
                    login.refusal = Some(status.clone());
                }
            })?;
        }
        Ok(login.token.clone())
    }
}

fn endpoint(settings: &Settings, sources: &Sources, target: &Target, is_given: bool) -> Endpoint {
    let connector = RecordingConnector {
        inner: TlsConnector::fixed(settings.tls.clone(), target.clone()),
        sources: sources.clone(),
    };
    Endpoint {
        target: target.clone(),
        channel: transport::Endpoint::from(target.dial_uri())
            .origin(target.origin())
            .connect_timeout(settings.dial_timeout)
            .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
            .connect_with_connector_lazy(connector),
        is_given,
    }
}

/// Whether an error text, or the cancel reason of a watch, is about the token.
pub(crate) fn is_stale(text: &str) -> bool {
    STALE_TOKEN.iter().any(|stale| text.ends_with(stale))
}

/// Whether the member failed, and not the request.
pub(crate) fn is_unanswered(status: &Status) -> bool {
    matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded) || status.source().is_some()
}

/// A connection with the token for one request.
#[derive(Clone)]
pub(crate) struct Link {
    channel: Channel,
    token: Option<Token>,
}

impl Interceptor for Link {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.clone());
        }
        Ok(request)
    }
}

macro_rules! services {
    ($($name:ident: $client:ident),*) => {$(
        pub(crate) fn $name(&self) -> $client<InterceptedService<WithoutDetails<Channel>, Link>> {
            $client::with_interceptor(WithoutDetails(self.channel.clone()), self.clone())
                .max_decoding_message_size(MAX_RESPONSE_BYTES)
        }
    )*};
}

impl Link {
    services!(
        kv: KvClient,
        watch: WatchClient,
        lease: LeaseClient,
        cluster: ClusterClient,
        maintenance: MaintenanceClient,
        auth: AuthClient,
        admin: AdminClient,
        tenants: TenantsClient
    );

    pub(crate) fn access(&self) -> AccessClient<InterceptedService<WithoutDetails<Channel>, Link>> {
        AccessClient::with_interceptor(WithoutDetails(self.channel.clone()), self.clone())
            .max_decoding_message_size(MAX_EXPORT_BYTES)
    }
}

/// Why something cannot be shown or done, as sentences for the page.
#[derive(Debug, Clone)]
pub(crate) struct Problem(pub(crate) String);

impl From<&str> for Problem {
    fn from(text: &str) -> Self {
        Self(text.to_owned())
    }
}

impl From<Status> for Problem {
    fn from(status: Status) -> Self {
        let message = status.message();
        let mut said = message.trim_start_matches("etcdserver: ").to_owned();
        let mut cause = status.source();
        while let Some(error) = cause {
            said = error.to_string();
            cause = error.source();
        }
        let said = names::message(&said);
        Self(match status.code() {
            Code::PermissionDenied => "Your user is not permitted to do this.".to_owned(),
            Code::Unimplemented => "Only Holdfast offers this; this server does not.".to_owned(),
            _ if is_stale(message) || message.contains("authentication failed") => format!(
                "The cluster does not accept your login ({said}). Run the command again, \
                 with --user or with the certificate of a user."
            ),
            _ if is_unanswered(&status) => format!("There is no answer: {said}."),
            _ => format!("The server says: {said}."),
        })
    }
}
