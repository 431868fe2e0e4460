//! Keeps a CA and its certificates in a directory, for the quick start and `dev-cluster`.
//!
//! Every file is replaced atomically, and a key is written before its certificate. So the next
//! start can complete whatever a crash has left. The files of a CA are never replaced.

use std::{
    path::Path,
    time::{Duration, SystemTime},
};

use rustls_pki_types::CertificateDer;
use webpki::KeyUsage;

use crate::{
    ca::{Ca, read_ca_certificate, read_key, verify_issued_by},
    durable_file::{self, Access},
    error::{IssueError, Warning},
    issue::{LeafRequest, pair_names, pair_paths},
    key_material::{self, Side},
    source_file::{FileKind, SourceFile},
};

/// Certificates are renewed when less than this is left.
const RENEW_BEFORE_EXPIRY: Duration = Duration::from_secs(30 * 24 * 3600);

/// What a directory must contain. Each name stands for the files `<name>.crt` and `<name>.key`.
pub(crate) struct CaDirectory<'a> {
    pub(crate) dir: &'a Path,
    pub(crate) ca_name: &'static str,
    /// The first part of the CA's common name.
    pub(crate) ca_title: &'static str,
    /// The certificates of the CA, by name.
    pub(crate) leaves: Vec<(String, LeafRequest)>,
}

impl CaDirectory<'_> {
    /// Creates what is missing, and renews certificates that are damaged or end within 30 days.
    /// Returns a warning for each file whose permissions were too wide, and have been narrowed.
    ///
    /// The CA's key is needed only to issue a certificate, so the user may keep it elsewhere.
    pub(crate) fn create_or_renew(&self) -> Result<Vec<Warning>, IssueError> {
        let mut warnings = Vec::new();
        durable_file::ensure_private_dir(self.dir, &mut warnings)?;
        for name in self.names() {
            durable_file::remove_leftovers(self.dir, &pair_names(name))?;
        }
        let (ca_cert, ca_key) = pair_paths(self.dir, self.ca_name);
        if !ca_cert.exists() {
            self.create_ca()?;
        }
        let (ca_der, ca_not_after) = read_ca_certificate(&ca_cert)?;
        // A damaged or wrong key is reported now, and not at the first renewal.
        let ca = ca_key.exists().then(|| Ca::read(self.dir, self.ca_name));
        let ca = ca.transpose()?;
        for (name, request) in &self.leaves {
            // A certificate cannot outlive its CA, so near the CA's end it is not renewed every
            // time.
            let needed_until = ca_not_after.min(SystemTime::now() + RENEW_BEFORE_EXPIRY);
            let valid_until = self.valid_until(name, request, &ca_der)?;
            if valid_until.is_none_or(|end| end < needed_until) {
                let Some(ca) = &ca else {
                    return Err(IssueError::NoCaKey { path: ca_key });
                };
                ca.issue(request)?.write(self.dir, name)?;
            }
        }
        for name in self.names() {
            let (_, key) = pair_paths(self.dir, name);
            if key.exists() {
                durable_file::restrict_permissions(&key, Access::Owner as u32, &mut warnings)?;
            }
        }
        Ok(warnings)
    }

    /// The names of the CA and of its certificates.
    fn names(&self) -> impl Iterator<Item = &str> {
        let leaves = self.leaves.iter().map(|(name, _)| name.as_str());
        std::iter::once(self.ca_name).chain(leaves)
    }

    /// Creates the CA, whose certificate is missing.
    fn create_ca(&self) -> Result<(), IssueError> {
        let (ca_cert, ca_key) = pair_paths(self.dir, self.ca_name);
        // With the old key, existing certificates match the new CA.
        if let Some(key) = read_key(&ca_key)? {
            let ca = Ca::create_with_key(self.ca_title, Ca::VALIDITY, key)?;
            let [cert_name, _] = pair_names(self.ca_name);
            return durable_file::write(self.dir, &cert_name, ca.cert_pem(), Access::Everyone);
        }
        // Without the old key they would match no CA.
        let mut certs = self.names().map(|name| pair_paths(self.dir, name).0);
        if let Some(orphan) = certs.find(|cert| cert.exists()) {
            return Err(IssueError::Request(format!(
                "{} exists but its CA ({}) does not; move it away to start anew",
                orphan.display(),
                ca_cert.display()
            )));
        }
        let ca = Ca::create(self.ca_title, Ca::VALIDITY)?;
        ca.own_pair().write(self.dir, self.ca_name)
    }

    /// The end of the certificate `name`; `None` if it is missing, damaged or not valid now. A
    /// certificate of another CA is an error, so that it is not overwritten: somebody put it there.
    fn valid_until(
        &self,
        name: &str,
        request: &LeafRequest,
        ca: &CertificateDer<'_>,
    ) -> Result<Option<SystemTime>, IssueError> {
        let (cert_file, key_file) = pair_paths(self.dir, name);
        if !cert_file.exists() || !key_file.exists() {
            return Ok(None);
        }
        let cert = SourceFile::read(&cert_file, FileKind::Certificates)?;
        let key = SourceFile::read(&key_file, FileKind::PrivateKey)?;
        let now = SystemTime::now();
        // The side only affects warnings, which are discarded here.
        let Ok(material) = key_material::load(&cert, &key, Side::Server, now, &mut Vec::new())
        else {
            return Ok(None);
        };
        let Some(leaf) = material.certified.cert.first() else {
            return Ok(None);
        };
        let usages = [
            request.server_auth.then(KeyUsage::server_auth),
            request.client_auth.then(KeyUsage::client_auth),
        ];
        let mut usages = usages.into_iter().flatten();
        match usages.try_for_each(|usage| verify_issued_by(leaf, ca, usage, now)) {
            Ok(()) => Ok(Some(material.not_after)),
            Err(webpki::Error::CertExpired { .. } | webpki::Error::CertNotValidYet { .. }) => {
                Ok(None)
            }
            Err(_) => Err(IssueError::Request(format!(
                "{} was not issued by the CA in {}; move it away to get a new one",
                cert_file.display(),
                pair_paths(self.dir, self.ca_name).0.display()
            ))),
        }
    }
}
