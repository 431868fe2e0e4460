//! What the verifier webpki cannot evaluate. It refuses such a certificate as if it broke a rule,
//! and its owner would search for a violation that does not exist. This module only explains a
//! refusal; it never accepts a certificate.

use rustls::{CertificateError, OtherError};
use rustls_pki_types::{CertificateDer, TrustAnchor};
use x509_parser::{
    asn1_rs::Any,
    extensions::GeneralName,
    prelude::{FromDer, X509Certificate},
};

/// The tags of the forms of a GeneralName (RFC 5280, section 4.2.1.6).
const MAIL_ADDRESS_TAG: u32 = 1;
const DIRECTORY_NAME_TAG: u32 = 4;
const URI_TAG: u32 = 6;

/// A feature of a valid certificate that Holdfast does not support.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum WebpkiLimit {
    /// A CA constrains this form of names, and the certificate has such a name.
    #[error(
        "a CA of the certificate has name constraints on {0}, which Holdfast cannot evaluate: use a CA that constrains only DNS names and IP addresses"
    )]
    NameConstraints(&'static str),
    /// A certificate on the path has an extension that is marked as critical, and unknown.
    #[error(
        "the certificate or an intermediate CA has a critical extension that Holdfast cannot evaluate, such as certificate policies or policy constraints: issue it again without marking that extension as critical"
    )]
    CriticalExtension,
}

impl WebpkiLimit {
    /// The limit that has caused `error` on the path from `leaf` to one of `anchors`, if any.
    pub(crate) fn of_path(
        error: &webpki::Error,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        anchors: &[TrustAnchor<'_>],
    ) -> Option<Self> {
        match error {
            webpki::Error::UnsupportedCriticalExtension => Some(Self::CriticalExtension),
            webpki::Error::NameConstraintViolation => {
                Self::of_constraints(leaf, intermediates, anchors)
            }
            _ => None,
        }
    }

    /// The limit behind an error that needs no path to be explained.
    pub(crate) fn of_rustls(error: &CertificateError) -> Option<Self> {
        let is_critical = webpki_error(error)? == &webpki::Error::UnsupportedCriticalExtension;
        is_critical.then_some(Self::CriticalExtension)
    }

    fn of_constraints(
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        anchors: &[TrustAnchor<'_>],
    ) -> Option<Self> {
        let chain = std::iter::once(leaf).chain(intermediates);
        let chain =
            Vec::from_iter(chain.filter_map(|der| Some(X509Certificate::from_der(der).ok()?.1)));
        let presented = intermediates.iter().map(webpki::anchor_from_trusted_cert);
        let presented = Vec::from_iter(presented.flatten());
        let is_issuer = |ca: &&TrustAnchor<'_>| {
            let mut names = chain
                .iter()
                .map(|cert| Any::from_der(cert.issuer().as_raw()));
            names.any(|name| name.is_ok_and(|(_, name)| name.data == ca.subject.as_ref()))
        };
        let issuers = anchors.iter().chain(&presented).filter(is_issuer);
        let constraints = issuers.filter_map(|ca| ca.name_constraints.as_deref());
        let has_name = |is_of_form: fn(&GeneralName<'_>) -> bool| {
            let extensions = chain
                .iter()
                .filter_map(|cert| cert.subject_alternative_name().ok()?);
            extensions
                .flat_map(|it| &it.value.general_names)
                .any(is_of_form)
        };
        let form = constraints
            .flat_map(constrained_tags)
            .find_map(|tag| match tag {
                // Every certificate has one: its subject.
                DIRECTORY_NAME_TAG => Some("directory names"),
                URI_TAG if has_name(|name| matches!(name, GeneralName::URI(_))) => Some("URIs"),
                MAIL_ADDRESS_TAG if has_name(|name| matches!(name, GeneralName::RFC822Name(_))) => {
                    Some("mail addresses")
                }
                _ => None,
            });
        form.map(Self::NameConstraints)
    }
}

/// The verifier's own error inside that of the TLS library.
pub(crate) fn webpki_error(error: &CertificateError) -> Option<&webpki::Error> {
    match error {
        CertificateError::Other(OtherError(inner)) => inner.downcast_ref(),
        _ => None,
    }
}

/// The forms of names in the contents of a NameConstraints. These are up to two lists of subtrees,
/// and each subtree begins with a name (RFC 5280, section 4.2.1.10).
fn constrained_tags(constraints: &[u8]) -> impl Iterator<Item = u32> {
    let subtrees = elements(constraints).flat_map(|list| elements(list.data));
    subtrees.filter_map(|subtree| Some(elements(subtree.data).next()?.tag().0))
}

fn elements(mut der: &[u8]) -> impl Iterator<Item = Any<'_>> {
    std::iter::from_fn(move || {
        let (rest, element) = Any::from_der(der).ok()?;
        der = rest;
        Some(element)
    })
}
