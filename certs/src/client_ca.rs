//! A CA that signs the client certificates of one organization, such as a tenant.

use std::{
    fmt,
    path::Path,
    time::{Duration, SystemTime},
};

use rcgen::{DistinguishedName, DnType};

use crate::{
    cluster_ca::ClusterCa,
    dev_authority::ca_params,
    error::{IssueError, TlsError},
    issue::{Issued, LeafRequest, new_key},
    key_material::{certificates, parse},
    named_user::plain_common_name,
    source_file::{FileKind, SourceFile},
};

/// A CA for client certificates, with its key. The subject names the organization. CAs of the same
/// organization differ by their key identifier, which every certificate repeats.
pub struct ClientCa(ClusterCa);

impl ClientCa {
    /// Creates a CA (ECDSA P-256, 10 years) with the subject `O=<organization>`,
    /// `CN=<organization> client CA`. Returns it with its certificate and key in PEM, which the
    /// caller has to store.
    ///
    /// # Errors
    ///
    /// The certificate library fails.
    pub fn create(organization: &str) -> Result<(Self, Issued), IssueError> {
        let mut subject = DistinguishedName::new();
        subject.push(DnType::OrganizationName, organization);
        subject.push(DnType::CommonName, format!("{organization} client CA"));
        let params = ca_params(subject, SystemTime::now())?;
        let (ca, issued) = ClusterCa::self_signed(&params, new_key()?)?;
        Ok((Self(ca), issued))
    }

    /// Reads a CA's certificate and key from PEM files.
    ///
    /// # Errors
    ///
    /// A file is missing or damaged, the key does not match, or the CA has expired.
    pub fn read(cert_file: &Path, key_file: &Path) -> Result<Self, IssueError> {
        ClusterCa::read(cert_file, key_file).map(Self)
    }

    /// The organization in the CA's subject; `None` if it names none or several.
    pub fn organization(&self) -> Option<String> {
        let cert = parse(&self.0.cert).ok()?;
        let mut names = cert.subject().iter_organization();
        match (names.next(), names.next()) {
            (Some(name), None) => name.as_str().ok().map(str::to_owned),
            _ => None,
        }
    }

    /// Issues a client certificate with the common name `user` and no other name. Nothing is
    /// written.
    ///
    /// # Errors
    ///
    /// The server would refuse the name: it is empty, too long, a SPIFFE id, or has control
    /// characters. Or `validity` is zero or longer than 100 years.
    pub fn issue(&self, user: &str, validity: Duration) -> Result<Issued, IssueError> {
        match plain_common_name(Some(user)) {
            Ok(Some(_)) => {}
            Ok(None) => return Err(IssueError::Request("the user name is empty".to_owned())),
            Err(error) => return Err(IssueError::Request(error.to_string())),
        }
        let request = LeafRequest {
            validity,
            ..LeafRequest::client(user)
        };
        self.0.issue(&request)
    }

    /// Issues a client certificate that names no user, for clients with a password or a token.
    ///
    /// # Errors
    ///
    /// `validity` is zero or longer than 100 years.
    pub fn issue_without_user(&self, validity: Duration) -> Result<Issued, IssueError> {
        self.0.issue(&LeafRequest {
            validity,
            ..LeafRequest::client("")
        })
    }
}

impl fmt::Debug for ClientCa {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientCa")
            .field("organization", &self.organization())
            .finish_non_exhaustive()
    }
}

/// The certificates of a PEM file in DER, at least one. Anything else in the file is ignored, such
/// as a private key.
///
/// # Errors
///
/// The file cannot be read, or has no certificate.
pub fn certificates_in(path: &Path) -> Result<Vec<Vec<u8>>, TlsError> {
    let file = SourceFile::read(path, FileKind::CaBundle)?;
    let found = certificates(&file, "PEM CA certificate")?;
    Ok(found.iter().map(|cert| cert.to_vec()).collect())
}
