//! Settings of the listener through which clusters move tenants to each other.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use crate::error::ConfigError;
use crate::settings::Settings;
use crate::table::Key;
use crate::url::{Host, ListenUrl, Scheme, UrlEndpoint};

/// How this member sends and receives tenants.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FleetConfig {
    /// Where other clusters connect, always with mutual TLS.
    pub listen: SocketAddr,
    /// The certificate for both directions.
    pub cert_file: PathBuf,
    /// Its private key.
    pub key_file: PathBuf,
    /// The CAs whose certificates may send and receive tenants.
    pub trusted_ca_file: PathBuf,
}

/// `None` if none of the four settings has a value.
pub(crate) fn build(settings: &Settings) -> Result<Option<FleetConfig>, ConfigError> {
    let keys = [
        Key::ListenFleetUrl,
        Key::FleetCertFile,
        Key::FleetKeyFile,
        Key::FleetTrustedCaFile,
    ];
    let is_set = |key: &Key| !settings.text(*key).is_empty();
    let Some(given) = keys.into_iter().find(is_set) else {
        return Ok(None);
    };
    if let Some(missing) = keys.into_iter().find(|key| !is_set(key)) {
        return Err(settings.invalid(given, format!("it needs --{}", missing.row().name)));
    }
    // With a shared CA, any client or member could pose as a cluster and receive a tenant.
    for other in [Key::TrustedCaFile, Key::PeerTrustedCaFile] {
        if settings.path(other) == settings.path(Key::FleetTrustedCaFile) {
            let reason = format!(
                "it is also --{}; create a separate CA with `holdfastctl cert create-fleet`",
                other.row().name
            );
            return Err(settings.invalid(Key::FleetTrustedCaFile, reason));
        }
    }
    Ok(Some(FleetConfig {
        listen: listen(settings)?,
        cert_file: settings.text(Key::FleetCertFile).into(),
        key_file: settings.text(Key::FleetKeyFile).into(),
        trusted_ca_file: settings.text(Key::FleetTrustedCaFile).into(),
    }))
}

fn listen(settings: &Settings) -> Result<SocketAddr, ConfigError> {
    let urls = settings.urls(Key::ListenFleetUrl)?;
    let [
        ListenUrl {
            scheme: Scheme::Https,
            endpoint: UrlEndpoint::Tcp { host, port },
        },
    ] = urls.as_slice()
    else {
        let reason = "expected one https URL, such as https://0.0.0.0:2382";
        return Err(settings.invalid(Key::ListenFleetUrl, reason.to_owned()));
    };
    Ok(match host {
        Host::Ip(ip) => (*ip, *port).into(),
        // The only name in a listen URL is `localhost`.
        Host::Name(_) => (Ipv4Addr::LOCALHOST, *port).into(),
    })
}
