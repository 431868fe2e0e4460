//! Converts the reason for refusing a certificate from and to the errors of the TLS libraries.

use std::sync::Arc;

use rustls::{CertificateError, OtherError};
use rustls_pki_types::UnixTime;

use crate::error::CertRejection;
use crate::key_material::{from_unix_time, unix_time};
use crate::webpki_limits::WebpkiLimit;

impl CertRejection {
    pub(crate) fn from_webpki(error: &webpki::Error) -> Self {
        use webpki::Error as E;
        match error {
            E::CertExpired { not_after, .. } => Self::Expired {
                not_after: from_unix_time(*not_after),
            },
            E::CertNotValidYet { not_before, .. } => Self::NotYetValid {
                not_before: from_unix_time(*not_before),
            },
            E::UnknownIssuer => Self::UnknownIssuer,
            E::InvalidSignatureForPublicKey => Self::BadSignature,
            E::CertRevoked => Self::Revoked,
            E::UnknownRevocationStatus => Self::RevocationUnknown,
            E::CrlExpired { next_update, .. } => Self::CrlExpired {
                next_update: from_unix_time(*next_update),
            },
            E::InvalidCrlSignatureForPublicKey | E::IssuerNotCrlSigner => Self::CrlNotTrusted,
            E::RequiredEkuNotFoundContext(_) | E::EmptyEkuExtension => Self::WrongPurpose,
            E::CaUsedAsEndEntity => Self::CaAsLeaf,
            E::UnsupportedCertVersion => Self::OldVersion,
            E::UnsupportedCriticalExtension => Self::Unsupported(WebpkiLimit::CriticalExtension),
            E::BadDer | E::BadDerTime | E::TrailingData(_) | E::MalformedExtensions => {
                Self::Malformed(error.to_string())
            }
            other => Self::Path(other.to_string()),
        }
    }

    /// Converts the error for the TLS library, so that the client gets the matching alert.
    pub(crate) fn into_rustls(self, now: UnixTime) -> rustls::Error {
        let error = match self {
            Self::Expired { not_after } => CertificateError::ExpiredContext {
                time: now,
                not_after: unix_time(not_after),
            },
            Self::NotYetValid { not_before } => CertificateError::NotValidYetContext {
                time: now,
                not_before: unix_time(not_before),
            },
            Self::UnknownIssuer => CertificateError::UnknownIssuer,
            Self::Revoked => CertificateError::Revoked,
            Self::RevocationUnknown => CertificateError::UnknownRevocationStatus,
            Self::CrlExpired { next_update } => CertificateError::ExpiredRevocationListContext {
                time: now,
                next_update: unix_time(next_update),
            },
            Self::WrongPurpose => CertificateError::InvalidPurpose,
            other => CertificateError::Other(OtherError(Arc::new(other))),
        };
        error.into()
    }

    /// Reverses [`Self::into_rustls`].
    pub(crate) fn from_rustls(error: &CertificateError) -> Self {
        use CertificateError as E;
        match error {
            E::ExpiredContext { not_after, .. } => Self::Expired {
                not_after: from_unix_time(*not_after),
            },
            E::NotValidYetContext { not_before, .. } => Self::NotYetValid {
                not_before: from_unix_time(*not_before),
            },
            E::UnknownIssuer => Self::UnknownIssuer,
            E::Revoked => Self::Revoked,
            E::UnknownRevocationStatus => Self::RevocationUnknown,
            E::ExpiredRevocationListContext { next_update, .. } => Self::CrlExpired {
                next_update: from_unix_time(*next_update),
            },
            E::InvalidPurpose => Self::WrongPurpose,
            // Here it is the proof of possession: the client does not hold the certificate's key.
            E::BadSignature => Self::BadSignature,
            E::Other(OtherError(inner)) => match inner.downcast_ref::<Self>() {
                Some(invalid) => invalid.clone(),
                None => Self::Malformed(error.to_string()),
            },
            other => Self::Malformed(other.to_string()),
        }
    }
}
