//! Fetches an issuer's keys (OpenID Connect Discovery 1.0, section 4).
//!
//! A fetch has two requests: the discovery document, at a URL that the tenant chooses, and the key
//! set, at the `jwks_uri` that the issuer chooses. Both URLs must have an origin in
//! `--oidc-allowed-origins`, or a tenant could make members send requests into the platform's
//! network.

use holdfast_auth::token::jwks::{self, JwksError, KeySet};
use holdfast_config::OidcConfig;
use holdfast_runtime::diagnostics::root_cause;
use reqwest::{Certificate, Client, StatusCode, redirect};
use serde::Deserialize;
use std::collections::HashMap;
use std::io;
use std::time::Duration;
use tokio::sync::Semaphore;
use url::{Origin, Url};

/// The timeout for both requests together. It is shorter than etcdctl's, so that the client sees
/// the error.
const TIMEOUT: Duration = Duration::from_secs(4);
/// Concurrent requests to one origin: twice as many as one tenant can cause.
const REQUESTS_MAX: usize = 4 * holdfast_auth::bounds::ISSUERS;

/// Why an issuer's keys are unknown. Clients see the message, so it has no text of a response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FetchError {
    /// The issuer's URL is not a plain HTTPS URL.
    #[error("the URL must begin with https://, and have no user, query or fragment")]
    InvalidUrl,
    /// The platform does not allow this URL.
    #[error("the origin of {0} is not among the member's --oidc-allowed-origins")]
    Forbidden(&'static str),
    /// The connection failed. The cause is for the member's log only.
    #[error("the connection failed, see the member's log")]
    Connection(String),
    /// The issuer is slow, or its origin has too many requests.
    #[error("the issuer did not answer in time")]
    TimedOut,
    /// The HTTP status is not 200. Redirects are not followed.
    #[error("the issuer answered with HTTP status {0}")]
    Status(StatusCode),
    /// See [`jwks::MAX_BYTES`].
    #[error("the issuer's answer is longer than 256 KiB")]
    TooLong,
    /// The discovery document is unusable.
    #[error("the discovery document must have a jwks_uri, and exactly this URL as its issuer")]
    Discovery,
    /// The key set is unusable.
    #[error(transparent)]
    Keys(#[from] JwksError),
    /// The tenant has just replaced this issuer, or many others.
    #[error("the tenant's issuers have just changed")]
    Changed,
}

impl From<reqwest::Error> for FetchError {
    fn from(error: reqwest::Error) -> FetchError {
        FetchError::Connection(root_cause(&error))
    }
}

/// The fields of a discovery document that are used.
#[derive(Deserialize)]
struct ProviderMetadata {
    issuer: String,
    jwks_uri: String,
}

/// Checks that members may fetch from an issuer, and returns the URL of its discovery document.
///
/// # Errors
/// [`FetchError::InvalidUrl`], [`FetchError::Forbidden`].
pub(super) fn discovery_url(config: &OidcConfig, issuer: &str) -> Result<Url, FetchError> {
    // With `?` or `#`, a tenant could request any path of the origin.
    if !issuer.starts_with("https://") || issuer.contains(['?', '#', '@', ';', '\\', ' ']) {
        return Err(FetchError::InvalidUrl);
    }
    let url = format!(
        "{}/.well-known/openid-configuration",
        issuer.trim_end_matches('/')
    );
    let url = Url::parse(&url).map_err(|_| FetchError::InvalidUrl)?;
    match config.allowed_origins.contains(&url.origin()) {
        true => Ok(url),
        false => Err(FetchError::Forbidden("the URL")),
    }
}

/// An HTTPS client that reaches only the allowed origins.
pub(super) struct Fetcher {
    client: Client,
    /// The allowed origins, each with its limit on concurrent requests.
    origins: HashMap<Origin, Semaphore>,
}

impl Fetcher {
    pub(super) fn new(config: &OidcConfig) -> io::Result<Fetcher> {
        let invalid = |error: reqwest::Error| io::Error::other(root_cause(&error));
        let mut client = Client::builder()
            .https_only(true)
            .http1_only()
            .redirect(redirect::Policy::none())
            .pool_max_idle_per_host(1)
            .user_agent("holdfast");
        if let Some(path) = &config.ca_file {
            let cas = holdfast_certs::certificates_in(path).map_err(io::Error::other)?;
            let cas = cas.iter().map(|der| Certificate::from_der(der));
            let cas = cas.collect::<Result<Vec<_>, _>>().map_err(invalid)?;
            client = client.tls_certs_merge(cas);
        }
        let origins = config.allowed_origins.iter().cloned();
        Ok(Fetcher {
            client: client.build().map_err(invalid)?,
            origins: origins
                .map(|origin| (origin, Semaphore::new(REQUESTS_MAX)))
                .collect(),
        })
    }

    /// Fetches the issuer's key set. It is empty if the issuer has withdrawn all its keys.
    pub(super) async fn keys(&self, issuer: &str, discovery: Url) -> Result<KeySet, FetchError> {
        let fetch = async {
            let metadata = serde_json::from_slice::<ProviderMetadata>(&self.get(discovery).await?);
            let metadata = metadata.ok().filter(|metadata| metadata.issuer == issuer);
            let url = metadata.and_then(|metadata| Url::parse(&metadata.jwks_uri).ok());
            Ok(jwks::parse_update(
                &self.get(url.ok_or(FetchError::Discovery)?).await?,
            )?)
        };
        tokio::time::timeout(TIMEOUT, fetch)
            .await
            .unwrap_or(Err(FetchError::TimedOut))
    }

    async fn get(&self, url: Url) -> Result<Vec<u8>, FetchError> {
        let requests = self.origins.get(&url.origin());
        let _permit = requests
            .ok_or(FetchError::Forbidden("its jwks_uri"))?
            .acquire()
            .await;
        let mut response = self.client.get(url).send().await?;
        if response.status() != StatusCode::OK {
            return Err(FetchError::Status(response.status()));
        }
        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await? {
            if body.len() + chunk.len() > jwks::MAX_BYTES {
                return Err(FetchError::TooLong);
            }
            body.extend_from_slice(&chunk);
        }
        Ok(body)
    }
}
