//! The settings from which TLS configurations are built. Plain values: the server fills them from
//! its flags.

use std::{
    path::PathBuf,
    time::{Duration, SystemTime},
};

/// A TLS protocol version. Older ones are not supported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum TlsVersion {
    /// TLS 1.2 (RFC 5246), with AEAD suites and forward secrecy only.
    Tls12,
    /// TLS 1.3 (RFC 8446).
    Tls13,
}

/// Who may connect to a listener.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClientAuth {
    /// Everyone; no certificate is requested.
    None,
    /// Only holders of a certificate issued by one of these CAs.
    Required {
        /// PEM files with CA certificates; at least one certificate in total.
        ca_files: Vec<PathBuf>,
    },
}

/// How long after its `nextUpdate` the server still uses a revocation list. Without this grace
/// period, a late list would stop a cluster or lock out all users, including root.
pub const CRL_GRACE: Duration = Duration::from_secs(7 * 24 * 3600);

/// What to do when a revocation list is older than its own `nextUpdate`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum CrlExpiry {
    /// Refuse every certificate that the list covers: an attacker who blocks the delivery of a new
    /// list must gain nothing.
    #[default]
    Enforce,
    /// Like `Enforce`, but only after this grace period, so that a late list does not immediately
    /// stop everything.
    EnforceAfter(Duration),
    /// Continue to use it (etcd's behaviour), with a warning at load.
    Ignore,
}

impl CrlExpiry {
    /// When a list that is due for replacement at `next_update` no longer covers certificates;
    /// `None` for never.
    pub(crate) fn end_of(self, next_update: SystemTime) -> Option<SystemTime> {
        match self {
            Self::Enforce => Some(next_update),
            // A time outside the clock's range means never.
            Self::EnforceAfter(grace) => next_update.checked_add(grace),
            Self::Ignore => None,
        }
    }
}

/// What to do with a certificate whose issuer has no revocation list although lists are configured.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum CrlUnknown {
    /// Refuse it: a list of the wrong issuer must not silently mean "nothing is revoked".
    #[default]
    Refuse,
    /// Refuse it only if one of the CAs in the listener's CA files has a list. Otherwise the lists
    /// are meant for tenants' CAs, and must not lock out all other clients.
    RefuseIfAnyCaHasList,
    /// Accept it (etcd's behaviour).
    Accept,
}

/// How the extended key usage of client certificates is checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum EkuPolicy {
    /// The leaf must carry the extension and it must contain clientAuth.
    #[default]
    Required,
    /// A leaf without the extension passes (RFC 5280 calls it unrestricted; etcd's behaviour). One
    /// with the extension must contain clientAuth.
    IfPresent,
}

/// The TLS settings of one listener.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerTlsSettings {
    /// PEM file: the server's certificate first, then its intermediates.
    pub cert_file: PathBuf,
    /// PEM file: the private key (PKCS #8, SEC 1 or PKCS #1).
    pub key_file: PathBuf,
    /// Whether client certificates are required, and of which CAs.
    pub client_auth: ClientAuth,
    /// File with revocation lists: one or more in PEM, or in DER one after the other.
    pub crl_file: Option<PathBuf>,
    /// See [`CrlExpiry`].
    pub crl_expiry: CrlExpiry,
    /// See [`CrlUnknown`].
    pub crl_unknown: CrlUnknown,
    /// See [`EkuPolicy`].
    pub client_eku: EkuPolicy,
    /// Oldest version that is negotiated.
    pub min_version: TlsVersion,
    /// Newest version that is negotiated.
    pub max_version: TlsVersion,
    /// IANA names; they choose among the TLS 1.2 suites. Empty: all that are offered.
    pub cipher_suites: Vec<String>,
    /// If not empty, the client certificate's common name must be one of these.
    pub allowed_common_names: Vec<String>,
    /// If not empty, the client certificate must be valid for one of these host names or addresses
    /// (wildcards in the certificate count). Not together with `allowed_common_names`, as in etcd.
    pub allowed_hostnames: Vec<String>,
    /// Application protocols in order of preference.
    pub alpn: Vec<String>,
}

impl ServerTlsSettings {
    /// TLS 1.3 only, no client certificates, HTTP/2 preferred over HTTP/1.1, every policy has its
    /// strictest value.
    pub fn new(cert_file: impl Into<PathBuf>, key_file: impl Into<PathBuf>) -> Self {
        Self {
            cert_file: cert_file.into(),
            key_file: key_file.into(),
            client_auth: ClientAuth::None,
            crl_file: None,
            crl_expiry: CrlExpiry::default(),
            crl_unknown: CrlUnknown::default(),
            client_eku: EkuPolicy::default(),
            min_version: TlsVersion::Tls13,
            max_version: TlsVersion::Tls13,
            cipher_suites: Vec::new(),
            allowed_common_names: Vec::new(),
            allowed_hostnames: Vec::new(),
            alpn: vec!["h2".to_owned(), "http/1.1".to_owned()],
        }
    }

    /// The same, but requires a certificate of this CA.
    #[must_use]
    pub fn with_client_ca(mut self, ca_file: impl Into<PathBuf>) -> Self {
        self.client_auth = ClientAuth::Required {
            ca_files: vec![ca_file.into()],
        };
        self
    }
}

/// The TLS settings of a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientTlsSettings {
    /// PEM file with the CAs that may have issued the server's certificate; `None` uses the
    /// system's bundle.
    pub ca_file: Option<PathBuf>,
    /// PEM file with the client's certificate chain. Together with `key_file` or not at all.
    pub cert_file: Option<PathBuf>,
    /// PEM file with the client's private key.
    pub key_file: Option<PathBuf>,
    /// Accept any server certificate. The connection is encrypted, but the server is not
    /// authenticated.
    pub insecure_skip_verify: bool,
    /// Name to verify and to send as SNI, instead of the host in the address.
    pub server_name: Option<String>,
    /// Oldest version that is negotiated.
    pub min_version: TlsVersion,
    /// Application protocols in order of preference. If `h2` is the only one, the server has to
    /// agree to it.
    pub alpn: Vec<String>,
}

impl Default for ClientTlsSettings {
    /// TLS 1.3 and HTTP/2 only, system CAs, no client certificate.
    fn default() -> Self {
        Self {
            ca_file: None,
            cert_file: None,
            key_file: None,
            insecure_skip_verify: false,
            server_name: None,
            min_version: TlsVersion::Tls13,
            alpn: vec!["h2".to_owned()],
        }
    }
}
