//! Whether a certificate is verified as that of a client or of a server.

use crate::error::CertRejection;
use rustls_pki_types::ServerName;
use webpki::KeyUsage;

/// The side of the connection on which the holder of a certificate is.
#[derive(Debug, Clone, Copy)]
pub(crate) enum HolderRole<'a> {
    /// The holder connected to this process.
    Client,
    /// This process connected to the holder, under this host name.
    Server(&'a ServerName<'a>),
}

impl HolderRole<'_> {
    pub(crate) fn key_usage(self) -> KeyUsage {
        match self {
            Self::Client => KeyUsage::client_auth(),
            Self::Server(_) => KeyUsage::server_auth(),
        }
    }

    /// Makes a "wrong purpose" error specific to this role, because webpki does not report which
    /// purpose was required.
    pub(crate) fn refusal(self, invalid: CertRejection) -> CertRejection {
        match (self, invalid) {
            (Self::Server(_), CertRejection::WrongPurpose) => CertRejection::NotForServers,
            (_, other) => other,
        }
    }
}
