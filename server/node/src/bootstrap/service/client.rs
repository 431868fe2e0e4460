//! Connections to a discovery service: TLS, login, timeouts, and which errors are retried.

use super::error::{ServiceError, sanitize};
use super::registry::REGISTRATION_BYTES_MAX;
use holdfast_certs::{ClientTls, ClientTlsSettings, Target, TlsConnector, TlsVersion};
use holdfast_client::{ChannelOptions, ErrorKind};
use holdfast_config::{Config, DiscoveryService, MAX_MEMBERS, Profile};
use holdfast_proto::WithoutDetails;
use holdfast_proto::etcdserverpb::{
    AuthenticateRequest, RangeRequest, RangeResponse, TxnRequest, auth_client::AuthClient,
    kv_client::KvClient,
};
use holdfast_runtime::diagnostics::with_causes;
use std::error::Error;
use tokio::time::timeout;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

/// Maximum length of a response: the largest cluster, with 1 KiB for each key and its revisions.
const RESPONSE_BYTES_MAX: usize = MAX_MEMBERS * (REGISTRATION_BYTES_MAX + 1024);

/// Why an attempt at one endpoint ended.
pub(super) enum RequestError {
    /// Another endpoint, or a later attempt, may succeed.
    Temporary(String),
    /// This member cannot start.
    Fatal(ServiceError),
}

impl From<ServiceError> for RequestError {
    fn from(error: ServiceError) -> Self {
        Self::Fatal(error)
    }
}

/// The validated endpoints of the service.
pub(super) struct Endpoints<'a> {
    service: &'a DiscoveryService,
    targets: Vec<Target>,
    tls: Option<ClientTls>,
}

impl<'a> Endpoints<'a> {
    /// Checks the endpoints and loads the TLS files. Does not connect.
    pub(super) fn new(
        config: &Config,
        service: &'a DiscoveryService,
    ) -> Result<Self, ServiceError> {
        let targets = (service.endpoints.iter())
            .map(|endpoint| target(config, service, endpoint))
            .collect::<Result<Vec<_>, _>>()
            .map_err(|reason| ServiceError::Settings(format!("--discovery-endpoints: {reason}")))?;
        let tls = (targets.iter().any(Target::is_tls))
            .then(|| load_tls(config, service))
            .transpose()?;
        Ok(Self {
            service,
            targets,
            tls,
        })
    }

    pub(super) fn targets(&self) -> &[Target] {
        &self.targets
    }

    /// Connects, and logs in if there is a user.
    pub(super) async fn connect(&self, target: &Target) -> Result<Connection<'a>, RequestError> {
        let service = self.service;
        let options = ChannelOptions {
            connect_timeout: service.dial_timeout,
            ping_interval: service.keepalive_time,
            ping_timeout: service.keepalive_timeout,
            pings_while_idle: false,
        };
        let endpoint = options.endpoint(target);
        let connector = TlsConnector::fixed(self.tls.clone(), target.clone());
        let limit = service.dial_timeout;
        let channel = timeout(limit, endpoint.connect_with_connector(connector))
            .await
            .map_err(|_| RequestError::Temporary(format!("no connection within {limit:?}")))?
            .map_err(|error| RequestError::Temporary(sanitize(&with_causes(&error))))?;
        let mut connection = Connection {
            service,
            channel: WithoutDetails(channel),
            auth_token: None,
        };
        connection.log_in().await?;
        Ok(connection)
    }
}

/// Parses an endpoint, and refuses plaintext unless the settings permit it.
fn target(config: &Config, service: &DiscoveryService, endpoint: &str) -> Result<Target, String> {
    let target = Target::parse(endpoint, service.wants_tls).map_err(|error| error.to_string())?;
    if target.is_tls() {
        Ok(target)
    } else if service.wants_tls {
        Err(format!(
            "{endpoint} has no TLS, although other --discovery-* settings ask for it; use https://"
        ))
    } else if target.is_local() || config.allow_plaintext {
        Ok(target)
    } else {
        Err(format!(
            "{endpoint} would send plaintext to another machine; use https://, or permit it with \
             --allow-plaintext"
        ))
    }
}

fn load_tls(config: &Config, service: &DiscoveryService) -> Result<ClientTls, ServiceError> {
    if service.insecure_skip_verify && config.profile == Profile::Strict {
        return Err(ServiceError::Settings(
            "profile strict refuses --discovery-insecure-skip-tls-verify: give --discovery-cacert"
                .to_owned(),
        ));
    }
    let certificate = service.certificate.as_ref();
    let tls = ClientTls::load(&ClientTlsSettings {
        ca_file: service.ca_file.clone(),
        cert_file: certificate.map(|files| files.cert_file.clone()),
        key_file: certificate.map(|files| files.key_file.clone()),
        insecure_skip_verify: service.insecure_skip_verify,
        min_version: match config.client_tls.min_version {
            holdfast_config::TlsVersion::Tls12 => TlsVersion::Tls12,
            holdfast_config::TlsVersion::Tls13 => TlsVersion::Tls13,
        },
        ..ClientTlsSettings::default()
    })
    .map_err(|error| ServiceError::Tls(format!("cannot set up TLS: {error}")))?;
    for warning in tls.warnings() {
        tracing::warn!(%warning, "TLS to the discovery service");
    }
    Ok(tls)
}

/// A connection to one endpoint.
pub(super) struct Connection<'a> {
    service: &'a DiscoveryService,
    channel: WithoutDetails<Channel>,
    auth_token: Option<MetadataValue<Ascii>>,
}

impl Connection<'_> {
    pub(super) async fn range(&self, range: RangeRequest) -> Result<RangeResponse, RequestError> {
        let response = self
            .with_timeout(self.kv().range(self.request(range)))
            .await;
        response.map_err(|status| self.classify(&status))
    }

    pub(super) async fn txn(&self, txn: TxnRequest) -> Result<(), RequestError> {
        let response = self.with_timeout(self.kv().txn(self.request(txn))).await;
        response.map(drop).map_err(|status| self.classify(&status))
    }

    async fn log_in(&mut self) -> Result<(), RequestError> {
        let Some((name, password)) = &self.service.login else {
            return Ok(());
        };
        let request = AuthenticateRequest {
            name: name.clone(),
            password: password.expose().to_owned(),
        };
        let mut auth =
            AuthClient::new(self.channel.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX);
        let token = match self.with_timeout(auth.authenticate(request)).await {
            Ok(response) => response.token,
            Err(status) if ErrorKind::of(&status) == ErrorKind::AuthDisabled => {
                tracing::warn!(
                    "--discovery-user has no effect: authentication is off at the discovery service"
                );
                return Ok(());
            }
            Err(status) => return Err(self.classify(&status)),
        };
        let mut token = MetadataValue::try_from(token).map_err(|_| {
            ServiceError::Refused("the response to the login is not a valid token".to_owned())
        })?;
        token.set_sensitive(true);
        self.auth_token = Some(token);
        Ok(())
    }

    fn kv(&self) -> KvClient<WithoutDetails<Channel>> {
        KvClient::new(self.channel.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX)
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(token) = &self.auth_token {
            request.metadata_mut().insert("token", token.clone());
        }
        request
    }

    async fn with_timeout<T>(
        &self,
        call: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, Status> {
        let limit = self.service.request_timeout;
        let late = |_| Status::deadline_exceeded(format!("no response within {limit:?}"));
        let response = timeout(limit, call).await.map_err(late)?;
        response.map(Response::into_inner)
    }

    /// Decides whether a failed request is retried, or ends the start of this member.
    fn classify(&self, status: &Status) -> RequestError {
        if let Some(transport) = status.source() {
            return RequestError::Temporary(sanitize(&with_causes(transport)));
        }
        let message = self.without_secrets(status.message());
        // The next attempt connects and logs in again.
        if self.service.login.is_some() && ErrorKind::of(status).needs_login() {
            return RequestError::Temporary(message);
        }
        let refusal = match status.code() {
            // A wrong password is not tried again: each attempt counts towards a lock-out.
            Code::InvalidArgument | Code::Unauthenticated | Code::PermissionDenied => format!(
                "the service refuses this member: {message}. Check --discovery-user and \
                 --discovery-cert; the user must be permitted to read and write the token's keys"
            ),
            Code::OutOfRange => format!("the token's keys are too large: {message}"),
            _ => return RequestError::Temporary(message),
        };
        ServiceError::Refused(refusal).into()
    }

    /// Masks the password and the token, because a service or a proxy may quote the request in its
    /// error.
    fn without_secrets(&self, message: &str) -> String {
        let password = self.service.login.iter().map(|(_, password)| password);
        let secrets = password.chain([&self.service.token]);
        let hidden = secrets
            .filter(|secret| !secret.expose().is_empty())
            .fold(message.to_owned(), |text, secret| {
                text.replace(secret.expose(), "***")
            });
        sanitize(&hidden)
    }
}
