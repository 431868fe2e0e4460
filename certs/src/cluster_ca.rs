//! The CAs that an operator creates for a cluster: for client listeners, clients or members.

use std::{
    fmt,
    path::Path,
    time::{Duration, SystemTime},
};

use rcgen::{CertificateParams, Issuer, KeyPair};
use rustls_pki_types::CertificateDer;

use crate::{
    dev_authority::{ca_params, read_ca, read_key, unique_name},
    error::IssueError,
    issue::{Issued, LeafRequest, generate, issue_leaf, new_key, set_validity},
    named_user::plain_common_name,
};

/// A CA with its key, in memory. The caller stores what it issues.
pub struct ClusterCa {
    pub(crate) cert: CertificateDer<'static>,
    pub(crate) not_after: SystemTime,
    pub(crate) key: KeyPair,
}

impl ClusterCa {
    /// Creates a CA (ECDSA P-256) whose common name is `title` and a part of the key's digest.
    /// Returns it with its certificate and key in PEM.
    ///
    /// # Errors
    ///
    /// `validity` is zero or longer than 100 years.
    pub fn create(title: &str, validity: Duration) -> Result<(Self, Issued), IssueError> {
        let (key, now) = (new_key()?, SystemTime::now());
        let mut params = ca_params(unique_name(&key, title), now)?;
        set_validity(&mut params, now, validity)?;
        Self::self_signed(&params, key)
    }

    pub(crate) fn self_signed(
        params: &CertificateParams,
        key: KeyPair,
    ) -> Result<(Self, Issued), IssueError> {
        let cert = params.self_signed(&key).map_err(generate)?;
        let issued = Issued::new(&cert, &key)?;
        let ca = Self {
            cert: cert.der().clone(),
            not_after: issued.not_after,
            key,
        };
        Ok((ca, issued))
    }

    /// Reads a CA's certificate and key from PEM files. The first certificate of the file signs.
    ///
    /// # Errors
    ///
    /// A file is missing or damaged, the key does not match, or the CA has expired.
    pub fn read(cert_file: &Path, key_file: &Path) -> Result<Self, IssueError> {
        let key = read_key(key_file)?.ok_or_else(|| IssueError::NoCaKey {
            path: key_file.to_owned(),
        })?;
        let (cert, not_after) = read_ca(cert_file, key_file, Some(&key), SystemTime::now())?;
        Ok(Self {
            cert,
            not_after,
            key,
        })
    }

    /// Issues a certificate that ends with the CA at the latest. Nothing is written.
    ///
    /// # Errors
    ///
    /// The server would refuse a name, or the validity is zero or longer than 100 years.
    pub fn issue(&self, request: &LeafRequest) -> Result<Issued, IssueError> {
        plain_common_name(Some(&request.common_name))
            .map_err(|error| IssueError::Request(error.to_string()))?;
        let issuer = Issuer::from_ca_cert_der(&self.cert, &self.key).map_err(generate)?;
        issue_leaf(request, &issuer, self.not_after)
    }
}

impl fmt::Debug for ClusterCa {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterCa")
            .field("not_after", &self.not_after)
            .finish_non_exhaustive()
    }
}
