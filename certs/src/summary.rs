//! What a certificate file says, for people. Nothing is verified.

use std::{path::Path, time::SystemTime};

use x509_parser::x509::X509Name;

use crate::{
    error::TlsError,
    identity::LeafNames,
    key_material::parse,
    member::named_member,
    named_user::{IdentityError, NamedUser, named_user},
    pem_file::certificates,
    source_file::{FileKind, SourceFile},
};

/// The contents of one certificate. `subject`, `issuer` and the tenants may contain control
/// characters.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct CertificateSummary {
    /// The subject, such as `O=acme, CN=alice`.
    pub subject: String,
    /// The issuer, in the same form.
    pub issuer: String,
    /// SHA-256 of the issuer's name in DER.
    pub issuer_sha256: [u8; 32],
    /// DNS names, then addresses.
    pub hosts: Vec<String>,
    /// URI alternative names.
    pub uris: Vec<String>,
    /// Whether it may sign certificates.
    pub is_ca: bool,
    /// Whether the extended key usage names serverAuth; `None` without the extension.
    pub server_auth: Option<bool>,
    /// The same for clientAuth.
    pub client_auth: Option<bool>,
    /// Serial number in lower-case hexadecimal without leading zeros.
    pub serial_hex: String,
    /// Start of validity.
    pub not_before: SystemTime,
    /// End of validity.
    pub not_after: SystemTime,
    /// The user that it names on a client listener.
    pub user: Result<Option<NamedUser>, IdentityError>,
    /// The member that it names on the members' listener.
    pub member: Option<String>,
    /// The tenant, if the subject is that of a CA from [`crate::Ca::for_tenant`].
    pub subject_tenant: Option<String>,
    /// The tenant, if the issuer is such a CA.
    pub issuer_tenant: Option<String>,
}

impl CertificateSummary {
    /// Reads all certificates of a PEM file, at least one.
    ///
    /// # Errors
    ///
    /// The file cannot be read, has no certificate, or has one that the server could not read.
    pub fn read(path: &Path) -> Result<Vec<Self>, TlsError> {
        let file = SourceFile::read(path, FileKind::CaBundle)?;
        let found = certificates(&file, "PEM certificate")?;
        let numbered = found.iter().zip(1..).map(|(der, number)| {
            Self::of(der).map_err(|reason| TlsError::BadCertificate {
                path: path.to_owned(),
                number,
                reason,
            })
        });
        numbered.collect()
    }

    fn of(der: &[u8]) -> Result<Self, String> {
        let cert = parse(der)?;
        let names = LeafNames::parse(der).map_err(|invalid| invalid.to_string())?;
        let common_name = names.common_name.as_deref();
        let addresses = names.ip_sans.iter().map(ToString::to_string);
        Ok(Self {
            subject: cert.subject().to_string(),
            issuer: cert.issuer().to_string(),
            hosts: names.dns_sans.iter().cloned().chain(addresses).collect(),
            issuer_sha256: names.serial.issuer_sha256,
            is_ca: cert.is_ca(),
            server_auth: names.server_auth,
            client_auth: names.client_auth,
            not_before: names.not_before,
            not_after: names.not_after,
            user: named_user(&names.uri_sans, common_name, None),
            member: named_member(&names.uri_sans, common_name, None).unwrap_or_default(),
            subject_tenant: tenant_of(cert.subject()),
            issuer_tenant: tenant_of(cert.issuer()),
            serial_hex: names.serial.hex,
            uris: names.uri_sans,
        })
    }
}

/// The tenant in a name of the form `O=<tenant>, CN=<tenant> client CA`.
fn tenant_of(name: &X509Name<'_>) -> Option<String> {
    let organization = name.iter_organization().next()?.as_str().ok()?;
    let common_name = name.iter_common_name().next()?.as_str().ok()?;
    (common_name.strip_suffix(" client CA") == Some(organization)).then(|| organization.to_owned())
}
