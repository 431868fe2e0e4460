//! The trusted CAs (trust anchors) of a listener or a client.

use std::time::SystemTime;

use rustls_pki_types::TrustAnchor;
use x509_parser::{
    prelude::{FromDer, X509Certificate, X509Version},
    x509::X509Name,
};

use crate::serial::IssuerAndSerial;
use crate::{
    error::{TlsError, Warning},
    key_material::{check_validity, parse, printable, system_time},
    pem_file::certificates,
    provider::{KeyHash, key_hash},
    source_file::SourceFile,
};

/// Maximum CAs in one set. The bundles of distributions have some 150.
const MAX_ANCHORS: usize = 2048;

/// A set of trusted CAs.
#[derive(Debug, Default)]
pub(crate) struct Anchors {
    /// The CAs in the form that webpki needs to build a certification path.
    pub(crate) anchors: Vec<TrustAnchor<'static>>,
    /// For each anchor, at the same index, the details that webpki ignores.
    pub(crate) details: Vec<AnchorDetails>,
}

/// Facts from the CA's certificate that its trust anchor lacks.
#[derive(Debug)]
pub(crate) struct AnchorDetails {
    /// The subject as in the certificate, to match it with a revocation list.
    pub(crate) subject_der: Vec<u8>,
    pub(crate) not_before: SystemTime,
    pub(crate) not_after: SystemTime,
    pub(crate) key_sha256: KeyHash,
    /// The SubjectPublicKeyInfo in DER.
    pub(crate) spki: Vec<u8>,
    /// For a certificate that is not a CA, the certificate in DER. It is trusted itself, but not as
    /// an issuer.
    pub(crate) non_ca_der: Option<Vec<u8>>,
    /// The certificate in DER, if another CA issued it. Not set for tenants' CAs.
    pub(crate) subordinate_der: Option<Vec<u8>>,
    /// The issuer and serial number, if another CA issued this one and so can revoke it.
    pub(crate) serial: Option<IssuerAndSerial>,
    /// The tenant that registered the CA (see [`crate::OwnedCas`]). `None` for a CA from the
    /// listener's CA files.
    pub(crate) owner: Option<u32>,
}

impl AnchorDetails {
    /// The subject for messages.
    pub(crate) fn subject(&self) -> String {
        X509Name::from_der(&self.subject_der)
            .map(|(_, name)| printable(&name.to_string()))
            .unwrap_or_default()
    }
}

/// Whether a trusted certificate may sign others. One of version 3 must say so (RFC 5280, 6.1.4 (k)
/// and (n)).
pub(crate) fn is_ca(cert: &X509Certificate<'_>) -> bool {
    let may_sign = match cert.key_usage() {
        Ok(Some(usage)) => usage.value.key_cert_sign(),
        Ok(None) => true,
        Err(_) => false,
    };
    may_sign && (cert.is_ca() || cert.version() != X509Version::V3)
}

impl Anchors {
    /// Adds all certificates of a PEM file.
    pub(crate) fn add(
        &mut self,
        file: &SourceFile,
        now: SystemTime,
        warnings: &mut Vec<Warning>,
    ) -> Result<(), TlsError> {
        for (index, der) in certificates(file, "PEM CA certificate")?.iter().enumerate() {
            let bad_certificate = |reason: String| TlsError::BadCertificate {
                path: file.path.clone(),
                number: index + 1,
                reason,
            };
            if self.anchors.len() >= MAX_ANCHORS {
                return Err(bad_certificate(format!("more than {MAX_ANCHORS} CAs")));
            }
            let cert = parse(der).map_err(bad_certificate)?;
            let anchor = webpki::anchor_from_trusted_cert(der)
                .map_err(|error| bad_certificate(format!("cannot be used as a CA: {error}")))?;
            check_validity(&file.path, &cert, now, warnings);
            let is_ca = is_ca(&cert);
            if !is_ca {
                warnings.push(Warning::NotACa {
                    path: file.path.clone(),
                    subject: printable(&cert.subject().to_string()),
                });
            }
            let is_subordinate = cert.subject().as_raw() != cert.issuer().as_raw();
            self.details.push(AnchorDetails {
                subject_der: cert.subject().as_raw().to_vec(),
                not_before: system_time(cert.validity().not_before),
                not_after: system_time(cert.validity().not_after),
                key_sha256: key_hash(cert.public_key().raw),
                spki: cert.public_key().raw.to_vec(),
                non_ca_der: (!is_ca).then(|| der.to_vec()),
                subordinate_der: is_subordinate.then(|| der.to_vec()),
                serial: IssuerAndSerial::of_subordinate(&cert),
                owner: None,
            });
            self.anchors.push(anchor.to_owned());
        }
        Ok(())
    }
}
