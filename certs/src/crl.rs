//! Certificate revocation lists.
//!
//! A list belongs to the key that signed it, not to the name of its issuer: a new CA often has the
//! name of the previous one, and cfssl encodes a name differently in a list than in a certificate.
//! Each signature is verified once for each key that may have made it, since that takes as long as
//! reading the whole list. A certificate is then looked up by its serial number.

use std::{collections::HashSet, time::SystemTime};

use parking_lot::Mutex;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls_pki_types::UnixTime;
use webpki::{BorrowedCertRevocationList, Cert, CertRevocationList};
use x509_parser::{
    extensions::{DistributionPointName, GeneralName, IssuingDistributionPoint, ParsedExtension},
    prelude::{CertificateRevocationList, FromDer},
};

use crate::anchors::AnchorDetails;
use crate::crl_file::{NOT_DER, bad_crl, is_signed_by, split_lists};
use crate::error::{TlsError, Warning};
use crate::key_material::{self, parse, printable, system_time, unix_time};
use crate::provider::{KeyHash, key_hash};
use crate::serial::IssuerAndSerial;
use crate::settings::{CrlExpiry, CrlUnknown};
use crate::source_file::SourceFile;

/// Maximum keys that a list remembers because they did not sign it. Until its own CA has had a
/// client, a list is tried with the CAs of all tenants.
const MAX_CACHED_NON_SIGNERS: usize = 2048;

/// The lists of one file, the newest first.
#[derive(Debug, Default)]
pub(crate) struct Crls {
    lists: Vec<Crl>,
    /// The earliest `nextUpdate` of all lists.
    pub(crate) next_update: Option<SystemTime>,
}

/// One parsed revocation list.
#[derive(Debug)]
struct Crl {
    der: Vec<u8>,
    /// The issuer's name in DER without the outer tag, as webpki gives it for certificates.
    issuer: Vec<u8>,
    /// When the list was made, in seconds since 1970.
    this_update: i64,
    next_update: SystemTime,
    /// `None` if the list covers all certificates of its issuer.
    scope: Option<CrlScope>,
    /// Serial numbers as in the certificates.
    revoked: HashSet<Vec<u8>>,
    signer: Mutex<SignerCache>,
    /// Whether a CA from the listener's CA files signed the list.
    has_known_signer: bool,
}

/// The key that signed a list, as far as it is known.
#[derive(Debug, Default)]
struct SignerCache {
    /// A SubjectPublicKeyInfo in DER.
    known: Option<Vec<u8>>,
    /// Keys that did not sign it.
    others: HashSet<KeyHash>,
}

/// The certificates of its issuer that a list covers.
#[derive(Debug)]
struct CrlScope {
    leaves_only: bool,
    cas_only: bool,
    /// Where the list is published.
    uris: Vec<String>,
}

/// What to do if a certificate's list has expired or is missing.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CrlPolicy {
    pub(crate) expiry: CrlExpiry,
    pub(crate) unknown: CrlUnknown,
}

/// The issuer of a certificate, as a signer of lists.
pub(crate) struct CrlIssuer {
    /// The SubjectPublicKeyInfo in DER.
    pub(crate) spki: Vec<u8>,
    /// Whether the issuer's key usage permits signing lists, or is absent.
    pub(crate) may_sign_lists: bool,
    /// Whether the policy for missing lists applies. It does not below a tenant's CA, because
    /// tenants revoke certificates through the API and not in the members' files.
    pub(crate) needs_list: bool,
}

impl CrlIssuer {
    /// The CA at the end of a path.
    pub(crate) fn anchor(ca: &AnchorDetails) -> Self {
        Self {
            spki: ca.spki.clone(),
            may_sign_lists: true,
            needs_list: ca.owner.is_none(),
        }
    }

    /// An intermediate CA that this one issued.
    pub(crate) fn below(&self, cert: &Cert<'_>) -> Self {
        let usage = parse(&cert.der()).map(|cert| match cert.key_usage() {
            Ok(Some(usage)) => usage.value.crl_sign(),
            Ok(None) => true,
            Err(_) => false,
        });
        Self {
            spki: cert.subject_public_key_info().as_ref().to_vec(),
            may_sign_lists: usage.unwrap_or(false),
            needs_list: self.needs_list,
        }
    }
}

impl Crls {
    /// A hash of each non-empty list with this value of `has_known_signer`. Signing a list again
    /// with the same entries does not change its hash.
    pub(crate) fn digests(&self, has_known_signer: bool) -> Vec<Vec<u8>> {
        let lists = self
            .lists
            .iter()
            .filter(|list| list.has_known_signer == has_known_signer && !list.revoked.is_empty());
        lists.map(Crl::digest).collect()
    }

    /// The lists that the CA with this certificate has signed.
    pub(crate) fn signed_by(
        &self,
        ca_der: &[u8],
        algorithms: &WebPkiSupportedAlgorithms,
    ) -> Vec<CrlEntries> {
        let Ok(ca) = parse(ca_der) else {
            return Vec::new();
        };
        let name_sha256 = key_hash(ca.subject().as_raw());
        let entry = |serial: &Vec<u8>| IssuerAndSerial::new(name_sha256, serial);
        let lists = self.lists.iter();
        let own = lists.filter(|list| list.is_signed_by(ca.public_key().raw, algorithms));
        own.map(|list| CrlEntries {
            digest: list.digest(),
            revoked: list.revoked.iter().map(entry).collect(),
        })
        .collect()
    }

    /// Reads PEM or DER.
    ///
    /// # Errors
    ///
    /// The file has no list, a damaged one, or an unsupported one (delta, indirect, partitioned by
    /// reason). Ignoring such a list would mean accepting what it revokes.
    pub(crate) fn load(
        file: &SourceFile,
        now: SystemTime,
        warnings: &mut Vec<Warning>,
    ) -> Result<Self, TlsError> {
        let mut lists = Vec::new();
        let mut next_update = None;
        for (der, number) in split_lists(file)?.iter().zip(1..) {
            let Ok(([], details)) = CertificateRevocationList::from_der(der) else {
                return Err(bad_crl(file, number, NOT_DER));
            };
            let unusable = |error| bad_crl(file, number, unusable_reason(&details, &error));
            let list = BorrowedCertRevocationList::from_der(der).map_err(unusable)?;
            let mut revoked = HashSet::new();
            for entry in &list {
                revoked.insert(entry.map_err(unusable)?.serial_number.to_vec());
            }
            // Lists without `nextUpdate` are refused above.
            let due = details.next_update().map_or(now, system_time);
            if due < now {
                warnings.push(Warning::CrlExpired {
                    path: file.path.clone(),
                    issuer: printable(&details.issuer().to_string()),
                    next_update: due,
                });
            }
            next_update = Some(next_update.map_or(due, |known: SystemTime| known.min(due)));
            lists.push(Crl {
                issuer: CertRevocationList::from(list).issuer().to_vec(),
                this_update: details.last_update().timestamp(),
                next_update: due,
                scope: scope_of(&details),
                revoked,
                der: der.to_vec(),
                signer: Mutex::default(),
                has_known_signer: false,
            });
        }
        lists.sort_by_key(|list| std::cmp::Reverse(list.this_update));
        Ok(Self { lists, next_update })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.lists.is_empty()
    }

    /// When the newest list was made, in seconds since 1970.
    pub(crate) fn made_at(&self) -> Option<i64> {
        self.lists.first().map(|list| list.this_update)
    }

    /// Assigns the lists to the CAs, and warns about each CA without a list.
    pub(crate) fn bind(
        &mut self,
        cas: &[AnchorDetails],
        algorithms: &WebPkiSupportedAlgorithms,
        warnings: &mut Vec<Warning>,
    ) {
        for ca in cas {
            let mut has_list = false;
            for list in &mut self.lists {
                let is_signed = list.is_signed_by(&ca.spki, algorithms);
                list.has_known_signer |= is_signed;
                has_list |= is_signed;
            }
            if !has_list {
                warnings.push(Warning::CaWithoutCrl {
                    subject: ca.subject(),
                });
            }
        }
    }

    /// The certificates of those among `cas` that the list of another one revokes, and of the CAs
    /// below them. A path ends at the nearest trusted CA, so it would not show their revocation.
    pub(crate) fn revoked_among(
        &self,
        cas: &[AnchorDetails],
        algorithms: &WebPkiSupportedAlgorithms,
    ) -> HashSet<Vec<u8>> {
        let mut revoked = HashSet::new();
        let is_revoked = |der: &[u8], revoked: &HashSet<Vec<u8>>| {
            let Ok(cert) = parse(der) else { return false };
            let mut issuers = cas
                .iter()
                .filter(|ca| ca.subject_der == cert.issuer().as_raw());
            issuers.any(|ca| {
                let own = ca.subordinate_der.as_ref();
                (own.is_some_and(|own| revoked.contains(own))
                    || self.names(cert.raw_serial(), &ca.spki, algorithms))
                    && key_material::is_signed_by(&cert, &ca.spki)
            })
        };
        while let Some(der) = cas
            .iter()
            .filter_map(|ca| ca.subordinate_der.as_ref())
            .find(|der| !revoked.contains(*der) && is_revoked(der, &revoked))
        {
            revoked.insert(der.clone());
        }
        revoked
    }

    /// The first time after `after` at which a list expires and no longer covers its certificates.
    pub(crate) fn next_expiry(&self, policy: CrlPolicy, after: SystemTime) -> Option<SystemTime> {
        let ends = self.lists.iter();
        ends.filter_map(|list| policy.expiry.end_of(list.next_update))
            .filter(|end| *end > after)
            .min()
    }

    pub(crate) fn has_same_lists(&self, other: &Self) -> bool {
        let others = other.lists.iter().map(|list| &list.der);
        self.lists.iter().map(|list| &list.der).eq(others)
    }

    /// Whether one of the issuer's lists names a certificate, however old the list is and whichever
    /// certificates it covers: an issuer never reuses a serial number.
    pub(crate) fn revokes(
        &self,
        cert: &Cert<'_>,
        issuer: &CrlIssuer,
        algorithms: &WebPkiSupportedAlgorithms,
    ) -> bool {
        issuer.may_sign_lists && self.names(cert.serial(), &issuer.spki, algorithms)
    }

    fn names(&self, serial: &[u8], spki: &[u8], algorithms: &WebPkiSupportedAlgorithms) -> bool {
        let mut lists = self.lists.iter();
        lists.any(|list| list.revoked.contains(serial) && list.is_signed_by(spki, algorithms))
    }

    /// Checks whether one certificate of a verified path is revoked.
    pub(crate) fn check(
        &self,
        cert: &Cert<'_>,
        is_leaf: bool,
        issuer: &CrlIssuer,
        policy: CrlPolicy,
        algorithms: &WebPkiSupportedAlgorithms,
        now: UnixTime,
    ) -> Result<(), webpki::Error> {
        if self.revokes(cert, issuer, algorithms) {
            return Err(webpki::Error::CertRevoked);
        }
        // The newest list that has the issuer's signature and covers the certificate must be up to
        // date. Without such a list, the policy decides.
        let covers = |list: &Crl| {
            let scope = list.scope.as_ref();
            scope.is_none_or(|scope| scope.covers(cert, is_leaf))
        };
        let mut lists = self.lists.iter();
        let found = lists.find(|list| list.is_signed_by(&issuer.spki, algorithms) && covers(list));
        let Some(list) = found else {
            if !issuer.needs_list {
                return Ok(());
            }
            // A list in the name of this issuer that no CA here signed is a forgery or a mistake.
            // It must not count as a missing list.
            let mut in_its_name = self
                .lists
                .iter()
                .filter(|list| list.issuer == cert.issuer());
            if in_its_name.any(|list| !list.has_known_signer && covers(list)) {
                return Err(webpki::Error::InvalidCrlSignatureForPublicKey);
            }
            return match policy.unknown {
                CrlUnknown::Accept => Ok(()),
                CrlUnknown::RefuseIfAnyCaHasList
                    if !self.lists.iter().any(|list| list.has_known_signer) =>
                {
                    Ok(())
                }
                CrlUnknown::Refuse | CrlUnknown::RefuseIfAnyCaHasList => {
                    Err(webpki::Error::UnknownRevocationStatus)
                }
            };
        };
        if !issuer.may_sign_lists {
            return Err(webpki::Error::IssuerNotCrlSigner);
        }
        let end = policy.expiry.end_of(list.next_update).map(unix_time);
        if end.is_some_and(|end| now >= end) {
            return Err(webpki::Error::CrlExpired {
                time: now,
                next_update: unix_time(list.next_update),
            });
        }
        Ok(())
    }
}

/// What one list revokes.
#[derive(Debug)]
pub struct CrlEntries {
    /// As in [`crate::TrustDigests`].
    pub digest: Vec<u8>,
    /// In no order.
    pub revoked: Vec<IssuerAndSerial>,
}

impl Crl {
    /// A hash of the issuer's name and the revoked serial numbers.
    fn digest(&self) -> Vec<u8> {
        let mut serials = Vec::from_iter(&self.revoked);
        serials.sort_unstable();
        let mut input = self.issuer.clone();
        for serial in serials {
            input.extend(serial.len().to_le_bytes().iter().chain(serial));
        }
        crate::provider::sha256(&input).as_ref().to_vec()
    }

    fn is_signed_by(&self, spki: &[u8], algorithms: &WebPkiSupportedAlgorithms) -> bool {
        {
            let signer = self.signer.lock();
            // Once the signer is known, other keys need no check. Otherwise clients of many CAs
            // with the same name could make the server hash a long list again and again.
            if let Some(known) = &signer.known {
                return known == spki;
            }
            if signer.others.contains(&key_hash(spki)) {
                return false;
            }
        }
        let is_signed = is_signed_by(&self.der, spki, algorithms).unwrap_or(false);
        let mut signer = self.signer.lock();
        if is_signed {
            signer.known = Some(spki.to_vec());
            signer.others = HashSet::new();
        } else {
            if signer.others.len() >= MAX_CACHED_NON_SIGNERS {
                signer.others.clear();
            }
            signer.others.insert(key_hash(spki));
        }
        is_signed
    }
}

impl CrlScope {
    /// RFC 5280, section 5.2.5. A list and a certificate that refer to each other by anything but
    /// URIs do not match.
    fn covers(&self, cert: &Cert<'_>, is_leaf: bool) -> bool {
        if (self.cas_only && is_leaf) || (self.leaves_only && !is_leaf) {
            return false;
        }
        let der = cert.der();
        let Ok(cert) = parse(&der) else {
            return false;
        };
        let points =
            cert.extensions()
                .iter()
                .find_map(|extension| match extension.parsed_extension() {
                    ParsedExtension::CRLDistributionPoints(points) => Some(points),
                    _ => None,
                });
        let Some(points) = points else {
            return true;
        };
        points.points.iter().any(|point| {
            point.crl_issuer.is_none()
                && point.reasons.is_none()
                && uris(point.distribution_point.as_ref())
                    .any(|uri| self.uris.iter().any(|own| own == uri))
        })
    }
}

fn scope_of(list: &CertificateRevocationList<'_>) -> Option<CrlScope> {
    list.extensions().iter().find_map(|extension| {
        let ParsedExtension::IssuingDistributionPoint(IssuingDistributionPoint {
            distribution_point,
            only_contains_user_certs,
            only_contains_ca_certs,
            ..
        }) = extension.parsed_extension()
        else {
            return None;
        };
        Some(CrlScope {
            leaves_only: *only_contains_user_certs,
            cas_only: *only_contains_ca_certs,
            uris: uris(distribution_point.as_ref())
                .map(str::to_owned)
                .collect(),
        })
    })
}

fn uris<'a>(point: Option<&'a DistributionPointName<'a>>) -> impl Iterator<Item = &'a str> {
    let names = match point {
        Some(DistributionPointName::FullName(names)) => names.as_slice(),
        _ => &[],
    };
    names.iter().filter_map(|name| match name {
        GeneralName::URI(uri) => Some(*uri),
        _ => None,
    })
}

/// Why webpki cannot read a list.
fn unusable_reason(list: &CertificateRevocationList<'_>, error: &webpki::Error) -> String {
    if list.version().is_none() || list.extensions().is_empty() {
        "it is of version 1 or has no extensions, which a listener does not support: make it again with a CRL number (`crlnumber` in the configuration of `openssl ca`), or import it with `holdfastctl cert revoke --crl`".to_owned()
    } else if list.next_update().is_none() {
        "it has no time for the next update, which a listener needs".to_owned()
    } else {
        format!("it cannot be used: {error}")
    }
}
