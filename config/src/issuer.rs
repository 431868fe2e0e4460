//! External sources of identities: token issuers, the trust domain of certificates, and the domain
//! of host names.

use std::{path::PathBuf, time::Duration};

use crate::error::ConfigError;
use crate::settings::Settings;
use crate::table::Key;
use crate::url::is_host_name;

/// Maximum length of a trust domain name (SPIFFE ID standard §2.1).
const MAX_TRUST_DOMAIN_BYTES: usize = 255;

/// Maximum length of a label in a host name (RFC 1035, section 2.3.4).
const MAX_LABEL_BYTES: usize = 63;

/// The platform's limits on the tenants' OpenID Connect issuers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OidcConfig {
    /// The only origins from which a member fetches issuers' keys. All have the scheme `https`.
    pub allowed_origins: Vec<url::Origin>,
    /// Further CAs of those origins.
    pub ca_file: Option<PathBuf>,
    /// How long fetched keys stay in use while fetches fail.
    pub keys_max_age: Duration,
    /// Maximum time until a token expires. Others are refused.
    pub max_life: Duration,
}

pub(crate) fn oidc(settings: &Settings) -> Result<OidcConfig, ConfigError> {
    let key = Key::OidcAllowedOrigins;
    let origin = |text: String| match url::Url::parse(&text) {
        // Only whole origins are compared, so refuse a path or wildcard instead of ignoring it.
        Ok(url)
            if url.scheme() == "https"
                && !text.contains('*')
                && url.as_str() == url.origin().ascii_serialization() + "/" =>
        {
            Ok(url.origin())
        }
        _ => Err(settings.invalid(
            key,
            "expected origins such as https://idp.example:8443, without paths and wildcards"
                .to_owned(),
        )),
    };
    Ok(OidcConfig {
        allowed_origins: settings
            .list(key)
            .into_iter()
            .map(origin)
            .collect::<Result<_, _>>()?,
        ca_file: settings.path(Key::OidcCaFile),
        keys_max_age: settings.time(Key::OidcKeysMaxAge)?,
        max_life: settings.time(Key::AuthJwtMaxLife)?,
    })
}

/// Parses the trust domain of certificates that identify users.
pub(crate) fn trust_domain(
    settings: &Settings,
    quick_start: bool,
) -> Result<Option<String>, ConfigError> {
    let key = Key::ClientCertUriTrustDomain;
    let text = settings.text(key);
    if text.is_empty() {
        return Ok(None);
    }
    let in_alphabet = |b: u8| matches!(b, b'a'..=b'z' | b'0'..=b'9' | b'.' | b'-' | b'_');
    if text.len() > MAX_TRUST_DOMAIN_BYTES || !text.bytes().all(in_alphabet) {
        let reason = format!(
            "expected a trust domain such as example.org: at most {MAX_TRUST_DOMAIN_BYTES} lower-case letters, digits, dots, dashes \
             and underscores, without spiffe://"
        );
        return Err(settings.invalid(key, reason));
    }
    if settings.path(Key::TrustedCaFile).is_none() && !quick_start {
        return Err(ConfigError::Conflict(format!(
            "--{} ({}) needs --{}: without a CA no certificate can be verified",
            key.row().name,
            settings.origin(key),
            Key::TrustedCaFile.row().name,
        )));
    }
    Ok(Some(text.to_owned()))
}

/// Parses the domain of the tenants' host names.
pub(crate) fn tenant_domain(settings: &Settings) -> Result<Option<String>, ConfigError> {
    let key = Key::TenantDomain;
    let text = settings.text(key);
    if text.is_empty() {
        return Ok(None);
    }
    let domain = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
    let is_label = |label: &str| (1..=MAX_LABEL_BYTES).contains(&label.len());
    if !is_host_name(&domain) || !domain.split('.').all(is_label) {
        let reason = "expected a domain such as etcd.example.com, without *.".to_owned();
        return Err(settings.invalid(key, reason));
    }
    if settings.path(Key::CertFile).is_none() {
        return Err(ConfigError::Conflict(format!(
            "--{} ({}) needs --{} with a certificate for *.{domain}: only TLS clients send the host name to which they connect",
            key.row().name,
            settings.origin(key),
            Key::CertFile.row().name,
        )));
    }
    Ok(Some(domain))
}
