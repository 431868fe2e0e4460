//! Connects and authenticates to an endpoint, and decides which errors are retried on the next
//! endpoint.

use std::{
    collections::VecDeque,
    error::Error as StdError,
    future::Future,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use holdfast_certs::{ClientTls, ClientTlsSettings, ConnectError, Target, TlsConnector};
use holdfast_proto::WithoutDetails;
use holdfast_proto::{
    admin::{
        access_client::AccessClient, admin_client::AdminClient, import_client::ImportClient,
        tenants_client::TenantsClient,
    },
    etcdserverpb::{
        StatusRequest, auth_client::AuthClient, cluster_client::ClusterClient, kv_client::KvClient,
        lease_client::LeaseClient, maintenance_client::MaintenanceClient,
        watch_client::WatchClient,
    },
    health::{
        HealthCheckRequest, health_check_response::ServingStatus, health_client::HealthClient,
    },
};
use tokio::time::{Instant, sleep, timeout};
use tonic::{
    Code, Request, Response, Status,
    metadata::MetadataValue,
    service::{Interceptor, interceptor::InterceptedService},
    transport::{Channel, Endpoint},
};

use crate::{
    Exit, Failure, advice,
    cli::Globals,
    failure::{DEADLINE, is_misconfigured, misconfigured},
    login::{Login, Token, is_stale},
    output,
};

/// Delay before all endpoints are tried again.
const ROUND_PAUSE: Duration = Duration::from_millis(100);

/// The API version reported to the server, which uses it as a metric label.
const CLIENT_API_VERSION: &str = "3.7.1";

/// Whether a request can be retried after the error `Unavailable`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Retry {
    /// The request is read-only or idempotent.
    Safe,
    /// The request may have been executed despite the error. Only failed connections are retried.
    Unsafe,
}

/// The endpoints and the credentials.
pub(crate) struct Client<'a> {
    globals: &'a Globals,
    /// The endpoints that the user has given.
    given: Vec<Target>,
    tls: Option<ClientTls>,
    login: Login<'a>,
}

impl<'a> Client<'a> {
    /// Loads the TLS files. Does not connect.
    pub(crate) fn new(globals: &'a Globals) -> Result<Client<'a>, Failure> {
        if !globals.discovery_domain.is_empty() {
            return Err(Failure::new(
                Exit::BadFeature,
                "--discovery-srv is not supported; name the endpoints with --endpoints",
            ));
        }
        let files = &globals.tls;
        let bad = |text: String| Failure::new(Exit::BadArguments, text);
        let mut given = Vec::new();
        for endpoint in &globals.endpoints {
            let target = Target::parse(endpoint, files.is_default());
            given.push(target.map_err(|error| bad(error.to_string()))?);
        }
        // Load the given files even if no endpoint uses TLS, so that a wrong path is reported.
        let tls = if given.iter().any(Target::is_tls) || files.is_default() {
            let settings = ClientTlsSettings {
                ca_file: files.ca.as_ref().map(Into::into),
                cert_file: files.cert.as_ref().map(Into::into),
                key_file: files.key.as_ref().map(Into::into),
                insecure_skip_verify: files.insecure_skip_verify,
                ..ClientTlsSettings::default()
            };
            let tls = ClientTls::load(&settings)
                .map_err(|error| bad(advice::about_files(&error, files)))?;
            // Print warnings now: the connection may fail before the server reports the problem.
            for warning in tls.warnings() {
                output::write_stderr(format!("warning: {warning}\n").as_bytes());
            }
            Some(tls)
        } else {
            None
        };
        Ok(Client {
            globals,
            given,
            tls,
            login: Login::new(globals.credentials.as_ref())?,
        })
    }

    /// The global flags.
    pub(crate) fn globals(&self) -> &'a Globals {
        self.globals
    }

    /// The CA and the client certificate, if an endpoint uses TLS.
    pub(crate) fn tls(&self) -> Option<&ClientTls> {
        self.tls.as_ref()
    }

    /// Runs `request` on the first reachable endpoint, within the command timeout. If none is
    /// reachable, retries all until the dial timeout has passed, in case a server is still
    /// starting. A member that refuses other clients is tried last.
    pub(crate) async fn call<T, R>(
        &self,
        retry: Retry,
        request: impl Fn(Link) -> R,
    ) -> Result<T, Failure>
    where
        R: Future<Output = Result<Response<T>, Status>>,
    {
        let deadline = Instant::now() + self.globals.dial_timeout;
        loop {
            let (mut last, mut may_recover) = (None, false);
            let endpoints = self.globals.endpoints.iter();
            let mut turns = VecDeque::from_iter(endpoints.map(|endpoint| (endpoint, true)));
            while let Some((endpoint, may_skip)) = turns.pop_front() {
                let link = match self.link(endpoint).await {
                    Ok(link)
                        if may_skip
                            && !turns.is_empty()
                            && Box::pin(self.refuses_clients(&link)).await =>
                    {
                        turns.push_back((endpoint, false));
                        continue;
                    }
                    Ok(link) => link,
                    Err(LinkError::Unreachable(failure)) => {
                        (last, may_recover) = (Some(failure), true);
                        continue;
                    }
                    Err(LinkError::Misconfigured(failure)) => {
                        last = Some(failure);
                        continue;
                    }
                    Err(LinkError::Refused(failure)) => return Err(failure),
                };
                match self.send(link, &request).await {
                    Ok(response) => return Ok(response),
                    Err(status) if retry == Retry::Safe && status.code() == Code::Unavailable => {
                        may_recover |= !is_misconfigured(&status);
                        last = Some(Failure::rpc(Exit::Error, &status));
                    }
                    Err(status) => return Err(Failure::rpc(Exit::Error, &status)),
                }
            }
            if !may_recover || Instant::now() + ROUND_PAUSE >= deadline {
                return Err(last.unwrap_or_else(|| {
                    Failure::new(Exit::BadConnection, "no endpoints available")
                }));
            }
            sleep(ROUND_PAUSE).await;
        }
    }

    /// An error is left to the request, which explains it.
    async fn refuses_clients(&self, link: &Link) -> bool {
        let mut health = HealthClient::new(WithoutDetails(link.channel.clone()));
        let answer = timeout(
            self.globals.dial_timeout,
            health.check(HealthCheckRequest::default()),
        )
        .await;
        matches!(answer, Ok(Ok(answer)) if answer.get_ref().status() == ServingStatus::NotServing)
    }

    /// Replaces the error of a request with advice, if the endpoint or the TLS flags are its cause.
    pub(crate) async fn explain(&self, link: &Link, status: Status) -> Status {
        // Looking for the cause must not delay the change to another endpoint.
        if link.has_worked.load(Ordering::Relaxed) {
            return status;
        }
        let mut found = None;
        // Only errors of the connection have a source.
        if status.source().is_some() {
            found = self.advice(&link.target).await;
        } else if status.code() == Code::Unimplemented {
            let mut maintenance = link.maintenance();
            let answer = self.limited(maintenance.status(StatusRequest {})).await;
            if answer.is_err_and(|status| status.code() == Code::Unimplemented) {
                found = Some(advice::not_the_client_port(&link.target));
            }
        }
        match found {
            Some(advice) => misconfigured(status.code(), advice),
            None => status,
        }
    }

    async fn advice(&self, target: &Target) -> Option<String> {
        let (files, limit) = (&self.globals.tls, self.globals.dial_timeout);
        Box::pin(advice::after_failure(
            files,
            self.tls.as_ref(),
            target,
            limit,
        ))
        .await
    }

    /// Why no connection to `target` was made.
    async fn connect_error(&self, target: &Target, error: &tonic::transport::Error) -> LinkError {
        let failure = |text| Failure::new(Exit::BadConnection, text);
        // The error's own text is only "transport error".
        let causes = || std::iter::successors(error.source(), |cause| (*cause).source());
        let Some(own) = causes().find_map(<dyn StdError>::downcast_ref::<ConnectError>) else {
            let cause = causes().last().unwrap_or(error);
            return LinkError::Unreachable(failure(format!("cannot connect to {target}: {cause}")));
        };
        if let Some(text) = advice::about_unreached(own, target) {
            return LinkError::Unreachable(failure(text));
        }
        match self.advice(target).await {
            Some(text) => LinkError::Misconfigured(failure(text)),
            None => LinkError::Unreachable(failure(own.to_string())),
        }
    }

    /// Connects to the first reachable endpoint, with retries as in [`Client::call`].
    pub(crate) async fn any_link(&self) -> Result<Link, Failure> {
        let connected = self.call(Retry::Safe, |link| async { Ok(Response::new(link)) });
        Ok(Link {
            // No request was sent.
            has_worked: Arc::default(),
            ..connected.await?
        })
    }

    /// Runs `request` on a connection within the command timeout, with the token renewal of
    /// [`Client::with_token`].
    pub(crate) async fn send<T, R>(
        &self,
        link: Link,
        request: impl Fn(Link) -> R,
    ) -> Result<T, Status>
    where
        R: Future<Output = Result<Response<T>, Status>>,
    {
        let limited = |link| self.limited(request(link));
        self.with_token(link, limited)
            .await
            .map(Response::into_inner)
    }

    /// Runs `request` on a connection. If the server rejects the token, retries once with a new
    /// token; this is safe because the request was not executed.
    pub(crate) async fn with_token<T, R>(
        &self,
        link: Link,
        request: impl Fn(Link) -> R,
    ) -> Result<T, Status>
    where
        R: Future<Output = Result<T, Status>>,
    {
        match request(link.clone()).await {
            Err(status) if is_stale(&status) && self.can_renew() => {
                request(self.renewed(&link).await?).await
            }
            Err(status) => Err(self.explain(&link, status).await),
            Ok(sent) => {
                link.has_worked.store(true, Ordering::Relaxed);
                Ok(sent)
            }
        }
    }

    /// Whether a rejected token can be renewed.
    pub(crate) fn can_renew(&self) -> bool {
        self.login.can_renew()
    }

    /// The same connection with a new token.
    pub(crate) async fn renewed(&self, link: &Link) -> Result<Link, Status> {
        self.login.forget(link.metadata.token.as_ref());
        let token = match self.is_given(&link.target) {
            true => self.limited(self.login.token(&link.channel)).await?,
            false => Box::pin(self.token_of_given_endpoint()).await?,
        };
        Ok(Link {
            metadata: Metadata { token },
            ..link.clone()
        })
    }

    /// Authenticates at the first given endpoint that is reachable.
    async fn token_of_given_endpoint(&self) -> Result<Option<Token>, Status> {
        let mut reason = String::new();
        for endpoint in &self.globals.endpoints {
            let error = match self.link(endpoint).await {
                Ok(link) => return Ok(link.metadata.token),
                Err(error) => error,
            };
            let is_final = matches!(error, LinkError::Refused(_));
            reason = Failure::from(error).to_string();
            if is_final {
                break;
            }
        }
        let text = format!("cannot renew the token: {reason}");
        Err(misconfigured(Code::Unauthenticated, text))
    }

    fn is_given(&self, target: &Target) -> bool {
        self.given.contains(target)
    }

    /// Why `target` is less safe than the given endpoints, if it is. A server must not be able to
    /// direct the token to a local socket, or to a connection without the TLS that the user chose.
    fn weakness(&self, target: &Target) -> Option<&'static str> {
        let is_socket = |target: &Target| matches!(target, Target::Unix { .. });
        if self.is_given(target) {
            None
        } else if !target.is_tls() && self.given.iter().any(Target::is_tls) {
            Some("has no TLS")
        } else if is_socket(target) && !self.given.iter().any(is_socket) {
            Some("is a Unix socket")
        } else {
            None
        }
    }

    /// Whether [`Client::link`] accepts a URL that a member advertises.
    pub(crate) fn accepts(&self, url: &str) -> bool {
        let target = Target::parse(url, self.globals.tls.is_default());
        target.is_ok_and(|target| self.weakness(&target).is_none())
    }

    /// Fails with `DeadlineExceeded` if `request` exceeds the command timeout.
    pub(crate) async fn limited<T>(
        &self,
        request: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        timeout(self.globals.command_timeout, request)
            .await
            .unwrap_or_else(|_| Err(Status::deadline_exceeded(DEADLINE)))
    }

    /// Connects to one endpoint, without retries, and authenticates if there are credentials.
    ///
    /// A URL that the user has not given comes from a server. It must be as safe as the given ones,
    /// and gets the token, but never the password.
    pub(crate) async fn link(&self, endpoint: &str) -> Result<Link, LinkError> {
        let globals = self.globals;
        let target = Target::parse(endpoint, globals.tls.is_default()).map_err(|error| {
            LinkError::Refused(Failure::new(Exit::BadArguments, error.to_string()))
        })?;
        if let Some(weakness) = self.weakness(&target) {
            let text = format!(
                "the advertised URL {endpoint} {weakness}, unlike the given endpoints; \
                 add it to --endpoints if you trust it"
            );
            return Err(LinkError::Misconfigured(Failure::new(
                Exit::BadConnection,
                text,
            )));
        }
        let channel = Endpoint::from(target.dial_uri())
            .origin(target.origin())
            .connect_timeout(globals.dial_timeout)
            .http2_keep_alive_interval(globals.keepalive_time)
            .keep_alive_timeout(globals.keepalive_timeout)
            .keep_alive_while_idle(true)
            .connect_with_connector(TlsConnector::fixed(self.tls.clone(), target.clone()))
            .await;
        let mut link = match channel {
            Ok(channel) => Link {
                channel,
                target,
                has_worked: Arc::default(),
                metadata: Metadata { token: None },
                max_request_bytes: globals.max_request_bytes,
                max_recv_bytes: globals.max_recv_bytes,
            },
            Err(error) => return Err(self.connect_error(&target, &error).await),
        };
        if !self.is_given(&link.target) {
            link.metadata.token = self.login.known();
            return Ok(link);
        }
        self.login.ask().map_err(LinkError::Refused)?;
        let status = match self.limited(self.login.token(&link.channel)).await {
            Ok(token) => {
                link.metadata.token = token;
                return Ok(link);
            }
            Err(status) => self.explain(&link, status).await,
        };
        let failure = Failure::rpc(Exit::BadConnection, &status);
        Err(match status.code() {
            _ if is_misconfigured(&status) => LinkError::Misconfigured(failure),
            // A proxy accepts the connection of a member that is down, and then closes it.
            code if is_outage(code) => LinkError::Unreachable(failure),
            // Do not try other endpoints: a wrong password fails everywhere, and each attempt
            // counts towards the lock-out.
            _ => LinkError::Refused(failure),
        })
    }
}

/// Whether a member that is down or stalled, or a broken connection, can cause this code.
pub(crate) fn is_outage(code: Code) -> bool {
    use Code::{Cancelled, DeadlineExceeded, Internal, Unavailable, Unknown};
    matches!(
        code,
        Unavailable | DeadlineExceeded | Cancelled | Internal | Unknown
    )
}

/// Whether the server has certainly not executed the request. If not, it may be executed even after
/// the error.
pub(crate) fn is_refusal(status: &Status) -> bool {
    // An error of the connection has a source, whatever its code is.
    let is_answer = status.source().is_none();
    is_answer
        && matches!(
            status.code(),
            Code::InvalidArgument
                | Code::NotFound
                | Code::AlreadyExists
                | Code::PermissionDenied
                | Code::ResourceExhausted
                | Code::FailedPrecondition
                | Code::Unimplemented
                | Code::Unauthenticated
        )
}

/// Why connecting to an endpoint failed.
#[derive(Debug)]
pub(crate) enum LinkError {
    /// Another endpoint, or a later attempt, may succeed.
    Unreachable(Failure),
    /// Another endpoint may succeed, but no later attempt.
    Misconfigured(Failure),
    /// All endpoints would fail with the same error.
    Refused(Failure),
}

impl From<LinkError> for Failure {
    fn from(error: LinkError) -> Failure {
        match error {
            LinkError::Unreachable(failure)
            | LinkError::Misconfigured(failure)
            | LinkError::Refused(failure) => failure,
        }
    }
}

/// The metadata of every request.
#[derive(Debug, Clone)]
pub(crate) struct Metadata {
    token: Option<Token>,
}

impl Interceptor for Metadata {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        let metadata = request.metadata_mut();
        if let Some(token) = &self.token {
            metadata.insert("token", token.value());
        }
        metadata.insert(
            "client-api-version",
            MetadataValue::from_static(CLIENT_API_VERSION),
        );
        Ok(request)
    }
}

type Service = InterceptedService<WithoutDetails<Channel>, Metadata>;

/// A connection to one endpoint.
#[derive(Debug, Clone)]
pub(crate) struct Link {
    channel: Channel,
    target: Target,
    /// Whether a request has succeeded, which rules out wrong TLS flags.
    has_worked: Arc<AtomicBool>,
    metadata: Metadata,
    max_request_bytes: usize,
    max_recv_bytes: usize,
}

macro_rules! services {
    ($($name:ident: $client:ident),*) => {$(
        pub(crate) fn $name(&self) -> $client<Service> {
            $client::with_interceptor(WithoutDetails(self.channel.clone()), self.metadata.clone())
                .max_encoding_message_size(self.max_request_bytes)
                .max_decoding_message_size(self.max_recv_bytes)
        }
    )*};
}

impl Link {
    /// The token that its requests carry.
    pub(crate) fn token(&self) -> Option<holdfast_console::Token> {
        self.metadata.token.as_ref().map(Token::value)
    }

    services!(
        kv: KvClient,
        watch: WatchClient,
        lease: LeaseClient,
        cluster: ClusterClient,
        maintenance: MaintenanceClient,
        auth: AuthClient,
        access: AccessClient,
        admin: AdminClient,
        import: ImportClient,
        tenants: TenantsClient
    );
}
