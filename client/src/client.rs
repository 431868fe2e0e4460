//! The client, and its requests to one given member: connection, login and renewal of the token.
//! `failover.rs` chooses among the members.

use std::{
    error::Error as _,
    io::ErrorKind::{ConnectionRefused, NotFound},
    sync::{Arc, atomic::Ordering},
};

use holdfast_certs::{ClientTls, ConnectError, Target, TlsConnector};
use holdfast_proto::etcdserverpb::StatusRequest;
use holdfast_runtime::diagnostics::{causes, root_cause};
use parking_lot::Mutex;
use tokio::time::timeout;
use tonic::{Code, Response, Status, transport};

use crate::channel::Connector;
use crate::login::{Credentials, Login, Token};
use crate::options::{Options, Symptom};
use crate::{error::Error, error_kind::ErrorKind, link::Link, retry::Outcome};

/// The message of a request that has exceeded its timeout, as in etcd's client.
pub const DEADLINE_EXCEEDED: &str = "context deadline exceeded";

/// A client of one cluster, as one user. Clones share the token and the connection.
#[derive(Clone)]
pub struct Client {
    /// Never empty.
    endpoints: Arc<[Target]>,
    tls: Option<ClientTls>,
    login: Arc<Login>,
    options: Arc<Options>,
    /// The index of the endpoint that gets the next request, and the connection to it.
    pub(crate) current: Arc<Mutex<(usize, Option<Link>)>>,
}

impl Client {
    /// Creates a client, which connects at its first call. Endpoints with TLS need `tls`.
    ///
    /// # Errors
    ///
    /// There is no endpoint, or the token in `credentials` cannot be read.
    pub fn new(
        endpoints: Vec<Target>,
        tls: Option<ClientTls>,
        credentials: Option<Credentials>,
        options: Options,
    ) -> Result<Client, Error> {
        if endpoints.is_empty() {
            return Err(misconfigured("no endpoints available".to_owned()));
        }
        Ok(Client {
            endpoints: endpoints.into(),
            tls,
            login: Arc::new(Login::new(credentials)?),
            options: Arc::new(options),
            current: Arc::default(),
        })
    }

    /// A client with the same token and changed options. It starts with this client's current
    /// connection, if there is one, but fails over independently.
    pub fn fork(&self, change: impl FnOnce(&mut Options)) -> Client {
        let mut options = self.options().clone();
        change(&mut options);
        Client {
            options: Arc::new(options),
            current: Arc::new(Mutex::new(self.current.lock().clone())),
            ..self.clone()
        }
    }

    /// The configured endpoints.
    pub fn endpoints(&self) -> &[Target] {
        &self.endpoints
    }

    /// The CA and the client certificate.
    pub fn tls(&self) -> Option<&ClientTls> {
        self.tls.as_ref()
    }

    /// The timeouts, limits and callbacks.
    pub fn options(&self) -> &Options {
        &self.options
    }

    /// The current token. `None` before the first login, and if none is needed.
    pub fn token(&self) -> Option<Token> {
        self.login.token()
    }

    /// Whether the credentials can replace a rejected token.
    pub fn can_renew(&self) -> bool {
        self.login.can_renew()
    }

    /// Parses a configured endpoint, or a URL that a member advertises.
    ///
    /// # Errors
    ///
    /// The URL is invalid, or less secure than the configured endpoints. A server must not be able
    /// to direct the token to a local socket, or to a connection without the configured TLS.
    pub fn check_url(&self, url: &str, is_tls_default: bool) -> Result<Target, Error> {
        let target = Target::parse(url, is_tls_default).map_err(Error::settings)?;
        let is_socket = |target: &Target| matches!(target, Target::Unix { .. });
        let weakness = match &*self.endpoints {
            given if given.contains(&target) => return Ok(target),
            given if !target.is_tls() && given.iter().any(Target::is_tls) => "has no TLS",
            given if is_socket(&target) && !given.iter().any(is_socket) => "is a Unix socket",
            _ => return Ok(target),
        };
        Err(misconfigured(format!(
            "the advertised URL {url} {weakness}, unlike the given endpoints; \
             add it to --endpoints if you trust it"
        )))
    }

    /// Connects to one member, without retries. Logs in if `target` is a configured endpoint and
    /// there is no token yet. Any other target must come from [`Client::check_url`].
    pub async fn connect_to(&self, target: &Target) -> Result<Link, Error> {
        let endpoint = self.options.channel.endpoint(target);
        let mut link = match endpoint
            .connect_with_connector(self.connector(target))
            .await
        {
            Ok(channel) => self.new_link(target, channel),
            Err(error) => return Err(self.connect_error(target, &error).await),
        };
        link.may_log_in = self.endpoints.contains(target);
        if link.may_log_in && link.token.is_none() {
            self.login.ask_password(self.options.ask_password)?;
            let login = Box::pin(self.login.log_in(&link.channel));
            if let Err(status) = self.with_timeout(login).await {
                return Err(Error::Connect(self.explain(&link, status).await));
            }
        }
        Ok(self.with_current_token(link))
    }

    /// A link that connects at its first request, and never carries the password. `target` is a
    /// configured endpoint, or comes from [`Client::check_url`].
    pub fn connect_lazily(&self, target: &Target) -> Link {
        let endpoint = self.options.channel.endpoint(target);
        let channel = endpoint.connect_with_connector_lazy(self.connector(target));
        self.new_link(target, channel)
    }

    fn connector(&self, target: &Target) -> Connector {
        Connector {
            inner: TlsConnector::fixed(self.tls.clone(), target.clone()),
            on_connect: self.options.on_connect.clone(),
        }
    }

    fn new_link(&self, target: &Target, channel: transport::Channel) -> Link {
        Link {
            channel,
            target: target.clone(),
            token: self.token(),
            may_log_in: false,
            has_worked: Arc::default(),
            max_request_bytes: self.options.max_request_bytes,
            max_response_bytes: self.options.max_response_bytes,
        }
    }

    /// The same connection with the latest token, which another request may have renewed.
    pub fn with_current_token(&self, mut link: Link) -> Link {
        link.token = self.token();
        link
    }

    /// Sends a request to one member, within the request timeout. If the member rejects the token,
    /// it has not executed the request, so the request is sent once more with a new token.
    pub async fn send<T, R>(&self, link: Link, request: impl Fn(Link) -> R) -> Result<T, Status>
    where
        R: Future<Output = Result<Response<T>, Status>>,
    {
        let response = self.send_without_timeout(link, |link| self.with_timeout(request(link)));
        Ok(response.await?.into_inner())
    }

    /// Like [`Client::send`], for a request that may take any time.
    pub async fn send_without_timeout<T, R>(
        &self,
        link: Link,
        request: impl Fn(Link) -> R,
    ) -> Result<T, Error>
    where
        R: Future<Output = Result<T, Status>>,
    {
        let link = self.with_current_token(link);
        let status = match request(link.clone()).await {
            Ok(response) => {
                link.has_worked.store(true, Ordering::Relaxed);
                return Ok(response);
            }
            Err(status) => status,
        };
        if !ErrorKind::of(&status).needs_login() || !self.can_renew() {
            return Err(self.explain(&link, status).await.into());
        }
        match Box::pin(self.renew_token(&link)).await {
            Ok(link) => Ok(request(link).await?),
            // Only the outcome of the login is unknown. The request was not executed.
            Err(status) if Outcome::of(&status) == Outcome::Unknown => Err(Error::Connect(status)),
            Err(status) => Err(status.into()),
        }
    }

    /// Fails with `DeadlineExceeded` if `request` exceeds the request timeout.
    pub async fn with_timeout<T>(
        &self,
        request: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        let result = timeout(self.options.request_timeout, request).await;
        result.unwrap_or_else(|_| Err(Status::deadline_exceeded(DEADLINE_EXCEEDED)))
    }

    /// Replaces the token of `link`, which a member has rejected, and returns the link with the new
    /// token. If `link` must not carry the password, logs in at the first reachable endpoint.
    pub async fn renew_token(&self, link: &Link) -> Result<Link, Status> {
        let rejected = link.token.as_ref();
        if link.may_log_in {
            let renewal = Box::pin(self.login.renew(rejected, &link.channel));
            self.with_timeout(renewal).await?;
            return Ok(self.with_current_token(link.clone()));
        }
        let mut result = Ok(());
        for target in self.endpoints() {
            let channel = self.connect_lazily(target).channel;
            let renewal = Box::pin(self.login.renew(rejected, &channel));
            result = self.with_timeout(renewal).await;
            if !matches!(&result, Err(status) if Outcome::of(status).is_temporary()) {
                break;
            }
        }
        result.map(|()| self.with_current_token(link.clone()))
    }

    /// Replaces the error of a request with advice, if the endpoint or the TLS settings caused it.
    /// With TLS 1.3, a rejected client certificate shows only at the first request.
    pub async fn explain(&self, link: &Link, status: Status) -> Status {
        // Looking for the cause must not delay the failover from a member that has worked.
        if link.has_worked.load(Ordering::Relaxed) || self.options.advisor.is_none() {
            return status;
        }
        // Only errors of the connection have a source.
        let symptom = if status.source().is_some() {
            Symptom::ConnectionFails
        } else if status.code() == Code::Unimplemented && Box::pin(self.lacks_api(link)).await {
            Symptom::NoClientApi
        } else {
            return status;
        };
        match self.advise(&link.target, symptom).await {
            Some(advice) => ErrorKind::Misconfigured.status(status.code(), advice),
            None => status,
        }
    }

    /// Whether the server lacks even the RPC Status, which every version of etcd has.
    async fn lacks_api(&self, link: &Link) -> bool {
        let mut maintenance = link.maintenance();
        let result = self.with_timeout(maintenance.status(StatusRequest {}));
        matches!(result.await, Err(status) if status.code() == Code::Unimplemented)
    }

    async fn advise(&self, target: &Target, symptom: Symptom) -> Option<String> {
        self.options.advisor.as_ref()?.advise(target, symptom).await
    }

    /// Describes why no connection was made. tonic's own text is only "transport error".
    async fn connect_error(&self, target: &Target, error: &transport::Error) -> Error {
        let cause = causes(error).find_map(|cause| cause.downcast_ref::<ConnectError>());
        let text = match cause {
            Some(cause @ ConnectError::Io { source, .. })
                if matches!(source.kind(), ConnectionRefused | NotFound) =>
            {
                let advice = self.advise(target, Symptom::NothingListens).await;
                advice.unwrap_or_else(|| cause.to_string())
            }
            Some(cause) => match self.advise(target, Symptom::ConnectionFails).await {
                Some(advice) => return misconfigured(advice),
                None => cause.to_string(),
            },
            None => format!("cannot connect to {target}: {}", root_cause(error)),
        };
        Error::Connect(ErrorKind::Unreachable.status(Code::Unavailable, text))
    }
}

/// An error after which another endpoint may work, but no later attempt at the same one.
fn misconfigured(text: String) -> Error {
    Error::Connect(ErrorKind::Misconfigured.status(Code::Unavailable, text))
}
