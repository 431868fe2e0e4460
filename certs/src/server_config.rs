//! Turns the settings of a listener into a configuration of the TLS library.

use std::sync::Arc;

use rustls::{
    ServerConfig, SupportedProtocolVersion,
    crypto::CryptoProvider,
    server::NoServerSessionStorage,
    sign::SingleCertAndKey,
    version::{TLS12, TLS13},
};

use crate::cipher_suites;
use crate::error::TlsError;
use crate::provider::provider;
use crate::settings::{ClientAuth, ServerTlsSettings, TlsVersion};
use crate::verifier::HandshakeVerifier;

/// Refuses settings that would silently have no effect, because the user relies on the protection
/// that they name.
pub(crate) fn validate_settings(settings: &ServerTlsSettings) -> Result<(), TlsError> {
    let refuse = |reason: &str| Err(TlsError::Settings(reason.to_owned()));
    if settings.min_version > settings.max_version {
        return refuse("the minimum TLS version is higher than the maximum");
    }
    if settings
        .alpn
        .iter()
        .any(|name| !(1..=255).contains(&name.len()))
    {
        return refuse("an application protocol name must have 1 to 255 bytes");
    }
    let lists_common_names = !settings.allowed_common_names.is_empty();
    let lists_hostnames = !settings.allowed_hostnames.is_empty();
    if lists_common_names && lists_hostnames {
        return refuse("allowed common names and allowed host names cannot be used together");
    }
    match &settings.client_auth {
        ClientAuth::Required { ca_files } if ca_files.is_empty() => {
            refuse("client certificates are required but no CA file is given")
        }
        ClientAuth::Required { .. } => Ok(()),
        ClientAuth::None if lists_common_names || lists_hostnames => {
            refuse("allowed names are given but client certificates are not required")
        }
        ClientAuth::None if settings.crl_file.is_some() => {
            refuse("a revocation list is given but client certificates are not required")
        }
        ClientAuth::None => Ok(()),
    }
}

pub(crate) fn versions(settings: &ServerTlsSettings) -> Vec<&'static SupportedProtocolVersion> {
    [(TlsVersion::Tls13, &TLS13), (TlsVersion::Tls12, &TLS12)]
        .into_iter()
        .filter(|(version, _)| (settings.min_version..=settings.max_version).contains(version))
        .map(|(_, supported)| supported)
        .collect()
}

pub(crate) fn chosen_provider(
    settings: &ServerTlsSettings,
) -> Result<Arc<CryptoProvider>, TlsError> {
    let base = provider();
    let cipher_suites = cipher_suites::select(&base.cipher_suites, &settings.cipher_suites)?;
    Ok(Arc::new(CryptoProvider {
        cipher_suites,
        ..CryptoProvider::clone(&base)
    }))
}

/// Every listener's configuration is created here.
pub(crate) fn config(
    settings: &ServerTlsSettings,
    provider: Arc<CryptoProvider>,
    key: Arc<SingleCertAndKey>,
    clients: Option<HandshakeVerifier>,
) -> Result<Arc<ServerConfig>, TlsError> {
    let builder = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&versions(settings))
        .map_err(|error| TlsError::Config(error.to_string()))?;
    let builder = match clients {
        Some(clients) => builder.with_client_cert_verifier(Arc::new(clients)),
        None => builder.with_no_client_auth(),
    };
    let mut config = builder.with_cert_resolver(key);
    config.alpn_protocols = settings
        .alpn
        .iter()
        .map(|name| name.as_bytes().to_vec())
        .collect();
    // A resumed session is not verified again: a certificate revoked since would still be accepted.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    config.max_early_data_size = 0;
    Ok(Arc::new(config))
}
