//! The settings of the discovery service, at which the members of a new cluster find each other.

use crate::error::ConfigError;
use crate::security::CertificateFiles;
use crate::settings::{Secret, Settings};
use crate::table::Key;
use std::path::PathBuf;
use std::time::Duration;

/// Maximum length of a token. It is a part of every key at the service.
const MAX_TOKEN_BYTES: usize = 255;

/// The settings that have an effect only together with token and endpoints.
const DEPENDENT_SETTINGS: [Key; 11] = [
    Key::DiscoveryDialTimeout,
    Key::DiscoveryRequestTimeout,
    Key::DiscoveryKeepaliveTime,
    Key::DiscoveryKeepaliveTimeout,
    Key::DiscoveryInsecureTransport,
    Key::DiscoveryInsecureSkipTlsVerify,
    Key::DiscoveryCertFile,
    Key::DiscoveryCertKeyFile,
    Key::DiscoveryCacert,
    Key::DiscoveryUser,
    Key::DiscoveryPassword,
];

/// Another cluster, at which the members of a new cluster register.
#[derive(Debug, Clone)]
pub struct DiscoveryService {
    /// Names the new cluster at the service. It is secret, because it suffices to register a
    /// member.
    pub token: Secret,
    /// The client endpoints of the service, as given; not empty.
    pub endpoints: Vec<String>,
    /// Timeout for a connection; never zero.
    pub dial_timeout: Duration,
    /// Timeout for a request; never zero.
    pub request_timeout: Duration,
    /// Idle time before a ping is sent during a request; absent to disable.
    pub keepalive_time: Option<Duration>,
    /// Timeout for the response to a ping; never zero.
    pub keepalive_timeout: Duration,
    /// Whether any setting asks for TLS. Endpoints without a scheme then use it.
    pub wants_tls: bool,
    /// Whether any certificate of the service is accepted.
    pub insecure_skip_verify: bool,
    /// This member's client certificate.
    pub certificate: Option<CertificateFiles>,
    /// The CAs of the service; absent for those of the system.
    pub ca_file: Option<PathBuf>,
    /// User name and password.
    pub login: Option<(String, Secret)>,
}

/// Whether the members are to be found by a discovery service.
pub(crate) fn is_used(settings: &Settings) -> bool {
    !settings.list(Key::DiscoveryEndpoints).is_empty()
}

/// Parses the settings. Files and endpoints are checked only when they are used, because a member
/// with data does not need them.
pub(crate) fn build(settings: &mut Settings) -> Result<Option<DiscoveryService>, ConfigError> {
    let token = settings.secret(Key::DiscoveryToken);
    if token.is_some() != is_used(settings) {
        return Err(must_be_given_together(
            Key::DiscoveryToken,
            Key::DiscoveryEndpoints,
        ));
    }
    let Some(token) = token else {
        for key in DEPENDENT_SETTINGS {
            note_no_effect(settings, key, "--discovery-endpoints is not given");
        }
        return Ok(None);
    };
    check_token(token.expose()).map_err(|reason| settings.invalid(Key::DiscoveryToken, reason))?;
    let instead = "--discovery-token distinguishes the cluster";
    note_no_effect(settings, Key::InitialClusterToken, instead);
    let certificate = certificate(settings)?;
    let ca_file = settings.path(Key::DiscoveryCacert);
    let insecure_skip_verify = settings.boolean(Key::DiscoveryInsecureSkipTlsVerify)?;
    Ok(Some(DiscoveryService {
        token,
        endpoints: endpoints(settings)?,
        dial_timeout: settings.time_or_default(Key::DiscoveryDialTimeout)?,
        request_timeout: settings.time_or_default(Key::DiscoveryRequestTimeout)?,
        keepalive_time: settings.time_or_never(Key::DiscoveryKeepaliveTime)?,
        keepalive_timeout: settings.time_or_default(Key::DiscoveryKeepaliveTimeout)?,
        wants_tls: certificate.is_some()
            || ca_file.is_some()
            || insecure_skip_verify
            || !settings.boolean(Key::DiscoveryInsecureTransport)?,
        insecure_skip_verify,
        certificate,
        ca_file,
        login: login(settings)?,
    }))
}

fn note_no_effect(settings: &mut Settings, key: Key, reason: &str) {
    if settings.is_given(key) && settings.text(key) != key.row().default {
        settings.add_notice(format!("--{} has no effect: {reason}", key.row().name));
    }
}

fn must_be_given_together(one: Key, other: Key) -> ConfigError {
    let (one, other) = (one.row().name, other.row().name);
    ConfigError::Conflict(format!("--{one} and --{other} must be given together"))
}

/// Refuses a token that etcd would change: etcd normalizes the discovery keys like file paths, and
/// would then use other keys than this member.
fn check_token(token: &str) -> Result<(), String> {
    if token.len() > MAX_TOKEN_BYTES || token.chars().any(char::is_control) {
        Err(format!(
            "expected at most {MAX_TOKEN_BYTES} bytes without control characters"
        ))
    } else if token.split('/').any(|part| matches!(part, "" | "." | "..")) {
        Err("no part between slashes may be empty, . or ..".to_owned())
    } else {
        Ok(())
    }
}

fn endpoints(settings: &Settings) -> Result<Vec<String>, ConfigError> {
    let endpoints = settings.list(Key::DiscoveryEndpoints);
    if endpoints.iter().any(|endpoint| endpoint.contains('@')) {
        // The message omits the value, which probably has a password.
        let message = "--discovery-endpoints must not contain a user: give --discovery-user";
        return Err(ConfigError::Conflict(message.to_owned()));
    }
    Ok(endpoints)
}

fn certificate(settings: &Settings) -> Result<Option<CertificateFiles>, ConfigError> {
    let (cert, key) = (Key::DiscoveryCertFile, Key::DiscoveryCertKeyFile);
    match (settings.path(cert), settings.path(key)) {
        (None, None) => Ok(None),
        (Some(cert_file), Some(key_file)) => Ok(Some(CertificateFiles {
            cert_file,
            key_file,
        })),
        _ => Err(must_be_given_together(cert, key)),
    }
}

/// User name and password, from their two flags or from `--discovery-user=name:password`.
fn login(settings: &Settings) -> Result<Option<(String, Secret)>, ConfigError> {
    let (user, password) = (Key::DiscoveryUser, Key::DiscoveryPassword);
    match (settings.secret(user), settings.secret(password)) {
        (None, None) => Ok(None),
        (Some(name), Some(password)) => Ok(Some((name.expose().to_owned(), password))),
        (Some(both), None) => match both.expose().split_once(':') {
            Some((name, password)) => Ok(Some((name.to_owned(), Secret::new(password)))),
            None => Err(must_be_given_together(user, password)),
        },
        (None, Some(_)) => Err(must_be_given_together(user, password)),
    }
}
