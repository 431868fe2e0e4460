//! Whether a certificate is verified as that of a client or of a server.

use crate::error::Invalid;
use rustls_pki_types::ServerName;
use webpki::KeyUsage;

/// The side of the connection on which the holder of a certificate is.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Role<'a> {
    /// It connected to this side.
    Client,
    /// This side connected to it, at this name.
    Server(&'a ServerName<'a>),
}

impl Role<'_> {
    pub(crate) fn key_usage(self) -> KeyUsage {
        match self {
            Self::Client => KeyUsage::client_auth(),
            Self::Server(_) => KeyUsage::server_auth(),
        }
    }

    /// Path building does not report which purpose was required.
    pub(crate) fn refusal(self, invalid: Invalid) -> Invalid {
        match (self, invalid) {
            (Self::Server(_), Invalid::WrongPurpose) => Invalid::NotForServers,
            (_, other) => other,
        }
    }
}
