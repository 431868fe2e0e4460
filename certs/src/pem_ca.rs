//! A CA for programs such as the Kubernetes operator, which keep certificates and keys as PEM text
//! instead of files, and renew them.

use std::{
    collections::BTreeSet,
    net::IpAddr,
    time::{Duration, SystemTime},
};

use rcgen::{DistinguishedName, DnType, PublicKeyData};

use crate::{
    ca_certificate::CaCertificate,
    cluster_ca::ClusterCa,
    consent::{Challenge, Consent},
    dev_authority::{ca_params, parse_ca, parse_key},
    error::IssueError,
    identity::LeafNames,
    issue::{Issued, LeafRequest, generate},
    issue_time::BACKDATE,
    key_material::{certificates, is_signed_by, parse, system_time},
    source_file::SourceFile,
};

/// A CA with its key, read from PEM text. A certificate is due for renewal after two thirds of its
/// lifetime, as in cert-manager.
#[derive(Debug)]
pub struct PemCa {
    ca: ClusterCa,
    cert_pem: String,
}

impl PemCa {
    /// Parses a CA. It may have expired, so that it can still be renewed.
    ///
    /// # Errors
    ///
    /// The text is damaged, or the key does not match.
    pub fn parse(cert_pem: &str, key_pem: &str) -> Result<Self, IssueError> {
        let key_file = SourceFile::in_memory("the CA's key", key_pem);
        let key = parse_key(&key_file)?;
        let file = SourceFile::in_memory("the CA's certificate", cert_pem);
        let (cert, not_after) =
            parse_ca(&file, &key_file.path, Some(&key), SystemTime::UNIX_EPOCH)?;
        Ok(Self {
            ca: ClusterCa {
                cert,
                not_after,
                key,
            },
            cert_pem: cert_pem.to_owned(),
        })
    }

    /// The CA's certificate.
    pub fn cert_pem(&self) -> &str {
        &self.cert_pem
    }

    /// The CA's private key (PKCS #8).
    pub fn key_pem(&self) -> String {
        self.ca.key.serialize_pem()
    }

    /// See [`ClusterCa::issue`].
    ///
    /// # Errors
    ///
    /// The request is invalid.
    pub fn issue(&self, request: &LeafRequest) -> Result<Issued, IssueError> {
        self.ca.issue(request)
    }

    /// The CA with a new certificate for 10 years, if renewal is due at `now`. Key and subject
    /// stay, so either certificate verifies all that the CA issues. A CA that this crate has not
    /// created is not renewed: the new certificate would lack its issuer or its constraints.
    ///
    /// # Errors
    ///
    /// The certificate library fails.
    pub fn renewed(&self, now: SystemTime) -> Result<Option<Self>, IssueError> {
        let old = parse(&self.ca.cert).map_err(IssueError::Generate)?;
        let lifetime = lifetime(system_time(old.validity().not_before), self.ca.not_after);
        if now < self.ca.not_after - lifetime / 3 {
            return Ok(None);
        }
        let mut subject = DistinguishedName::new();
        for name in old.subject().iter_organization() {
            subject.push(DnType::OrganizationName, name.as_str().unwrap_or_default());
        }
        for name in old.subject().iter_common_name() {
            subject.push(DnType::CommonName, name.as_str().unwrap_or_default());
        }
        let cert = ca_params(subject, now)?
            .self_signed(&self.ca.key)
            .map_err(generate)?;
        let new = parse(cert.der()).map_err(IssueError::Generate)?;
        // Another issuer or other extensions show that this crate has not created the CA.
        if new.issuer().as_raw() != old.issuer().as_raw() || new.extensions() != old.extensions() {
            return Ok(None);
        }
        Self::parse(&cert.pem(), &self.key_pem()).map(Some)
    }

    /// When a certificate is due for renewal. `None` if it must be replaced at once: it is damaged,
    /// is not from this CA, has another key, or differs from `request` in names or usages.
    pub fn renewal_time(
        &self,
        request: &LeafRequest,
        cert_pem: &str,
        key_pem: &str,
    ) -> Option<SystemTime> {
        let chain = certificates(&SourceFile::in_memory("", cert_pem), "").ok()?;
        let key = parse_key(&SourceFile::in_memory("", key_pem)).ok()?;
        let der = chain.first()?;
        let (cert, names) = (parse(der).ok()?, LeafNames::parse(der).ok()?);
        let addresses: Vec<_> = names.ip_sans.iter().map(ToString::to_string).collect();
        let matches = is_signed_by(&cert, &self.ca.key.subject_public_key_info())
            && key.subject_public_key_info() == cert.public_key().raw
            && names.common_name.unwrap_or_default() == request.common_name
            && canonical_hosts(&[names.dns_sans, addresses].concat())
                == canonical_hosts(&request.hosts)
            && names.uri_sans == request.uris
            && names.server_auth == Some(request.server_auth)
            && names.client_auth == Some(request.client_auth);
        let lifetime = lifetime(names.not_before, names.not_after);
        // A shorter lifetime in the request also applies to the existing certificate.
        matches.then(|| names.not_after - lifetime + lifetime.min(request.validity) * 2 / 3)
    }

    /// The proof for registering this CA as a tenant's only one, without the platform's CA.
    ///
    /// # Errors
    ///
    /// The server would not register this CA.
    pub fn prove(&self, challenge: Challenge) -> Result<String, IssueError> {
        let cas = CaCertificate::parse_all(self.cert_pem.as_bytes(), SystemTime::now())
            .map_err(|error| IssueError::Request(error.to_string()))?;
        let consent = Consent {
            challenge,
            cas,
            accepts_platform_ca: false,
        };
        consent
            .cas
            .iter()
            .map(|ca| consent.issue(ca, &self.ca.key))
            .collect()
    }
}

/// The time from issue to expiry.
fn lifetime(not_before: SystemTime, not_after: SystemTime) -> Duration {
    not_after
        .duration_since(not_before + BACKDATE)
        .unwrap_or_default()
}

fn canonical_hosts(hosts: &[String]) -> BTreeSet<String> {
    let of = |host: &String| match host.parse::<IpAddr>() {
        Ok(address) => address.to_string(),
        Err(_) => host.to_ascii_lowercase(),
    };
    hosts.iter().map(of).collect()
}
