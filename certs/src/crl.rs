//! Certificate revocation lists.
//!
//! A list belongs to the key that signed it, not to the name of its issuer: a new CA often has the
//! name of the previous one. Each signature is verified once for each key that may have made it,
//! since that takes as long as reading the whole list. A certificate is then looked up by its
//! serial number.

use std::{collections::HashSet, path::Path, time::SystemTime};

use parking_lot::Mutex;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls_pki_types::{CertificateRevocationListDer, UnixTime, pem::PemObject};
use webpki::{BorrowedCertRevocationList, Cert, CertRevocationList};
use x509_parser::{
    asn1_rs::Any,
    extensions::{DistributionPointName, GeneralName, IssuingDistributionPoint, ParsedExtension},
    prelude::{CertificateRevocationList, FromDer, ReasonCode},
};

use crate::anchors::{AnchorDetails, key_hash};
use crate::error::{TlsError, Warning};
use crate::key_material::{parse, pem_error, printable, system_time, unix_time};
use crate::serial::IssuerAndSerial;
use crate::settings::{CrlExpiry, CrlUnknown};
use crate::source_file::{FileKind, SourceFile};

/// Maximum lists in one file: one per issuer, or per partition of an issuer.
const MAX_CRLS: usize = 256;
/// Maximum keys that a list remembers because they did not sign it.
const MAX_CACHED_NON_SIGNERS: usize = 64;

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
    /// The hash of the issuer's complete name in DER.
    issuer_sha256: [u8; 32],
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

/// The key that signed a list, as far as it is known. Keys are SubjectPublicKeyInfos in DER.
#[derive(Debug, Default)]
struct SignerCache {
    known: Option<Vec<u8>>,
    /// Keys that did not sign it.
    others: HashSet<Vec<u8>>,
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
        let own = self.lists.iter().filter(|list| {
            list.has_issuer_name(ca.subject().as_raw())
                && list.is_signed_by(ca.public_key().raw, algorithms)
        });
        own.map(|list| CrlEntries {
            digest: list.digest(),
            revoked: list.entries().collect(),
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
        for (index, der) in split_lists(file)?.iter().enumerate() {
            let bad_crl = |reason: String| TlsError::BadCrl {
                path: file.path.clone(),
                number: index + 1,
                reason,
            };
            if index >= MAX_CRLS {
                return Err(bad_crl(format!("more than {MAX_CRLS} lists")));
            }
            let Ok(([], details)) = CertificateRevocationList::from_der(der) else {
                return Err(bad_crl("it is not a DER revocation list".to_owned()));
            };
            let unusable = |error: webpki::Error| bad_crl(format!("it cannot be used: {error}"));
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
                issuer_sha256: key_hash(details.issuer().as_raw()),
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
                let is_signed = list.has_issuer_name(&ca.subject_der)
                    && list.is_signed_by(&ca.spki, algorithms);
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
        issuer.may_sign_lists
            && self.lists.iter().any(|list| {
                list.issuer == cert.issuer()
                    && list.revoked.contains(cert.serial())
                    && list.is_signed_by(&issuer.spki, algorithms)
            })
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
        let is_in_scope = |list: &&Crl| {
            let scope = list.scope.as_ref();
            scope.is_none_or(|scope| scope.covers(cert, is_leaf))
        };
        let of_issuer = || {
            self.lists
                .iter()
                .filter(|list| list.issuer == cert.issuer())
        };
        // An issuer never reuses a serial number. So a listed certificate is revoked, even if it is
        // outside the scope of that list.
        let mut others = of_issuer().filter(|list| !is_in_scope(list));
        if issuer.may_sign_lists
            && others.any(|list| {
                list.revoked.contains(cert.serial()) && list.is_signed_by(&issuer.spki, algorithms)
            })
        {
            return Err(webpki::Error::CertRevoked);
        }
        // Otherwise the newest list that covers the certificate and has the issuer's signature
        // decides. Without such a list, the policy does.
        let in_scope = of_issuer().filter(is_in_scope);
        let found = in_scope
            .clone()
            .find(|list| list.is_signed_by(&issuer.spki, algorithms));
        let Some(list) = found else {
            if !issuer.needs_list {
                return Ok(());
            }
            // A list in the name of this issuer that no CA here signed is a forgery or a mistake.
            // It must not count as a missing list.
            if in_scope.clone().any(|list| !list.has_known_signer) {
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
        if list.revoked.contains(cert.serial()) {
            return Err(webpki::Error::CertRevoked);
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

/// The entries of all lists in a PEM or DER file. It checks neither signatures nor times.
///
/// # Errors
///
/// The file cannot be read, or has no list, a damaged one or an unsupported one.
pub fn read_crl_entries(path: &Path) -> Result<Vec<IssuerAndSerial>, TlsError> {
    let (file, mut entries) = (SourceFile::read(path, FileKind::Crl)?, Vec::new());
    for (der, number) in split_lists(&file)?.iter().zip(1..) {
        let bad_crl = |reason: &str| TlsError::BadCrl {
            path: path.to_owned(),
            number,
            reason: reason.to_owned(),
        };
        // Unlike webpki, this parser reads version 1, which is openssl's default.
        let Ok(([], list)) = CertificateRevocationList::from_der(der) else {
            return Err(bad_crl("it is not a DER revocation list"));
        };
        let issuer = key_hash(list.issuer().as_raw());
        for entry in list.iter_revoked_certificates() {
            if entry
                .extensions()
                .iter()
                .any(|extension| extension.critical)
            {
                return Err(bad_crl(
                    "an entry has a critical extension, such as another issuer",
                ));
            } else if entry
                .reason_code()
                .is_none_or(|(_, reason)| reason != ReasonCode::RemoveFromCRL)
            {
                entries.push(IssuerAndSerial::new(issuer, entry.raw_serial()));
            }
        }
    }
    Ok(entries)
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

    fn entries(&self) -> impl Iterator<Item = IssuerAndSerial> {
        self.revoked
            .iter()
            .map(|serial| IssuerAndSerial::new(self.issuer_sha256, serial))
    }

    /// Whether its issuer has this name, in DER with its tag.
    fn has_issuer_name(&self, subject_der: &[u8]) -> bool {
        Any::from_der(subject_der).is_ok_and(|(_, name)| name.data == self.issuer)
    }

    fn is_signed_by(&self, spki: &[u8], algorithms: &WebPkiSupportedAlgorithms) -> bool {
        {
            let signer = self.signer.lock();
            // Once the signer is known, other keys need no check. Otherwise clients of many CAs
            // with the same name could make the server hash a long list again and again.
            if let Some(known) = &signer.known {
                return known == spki;
            }
            if signer.others.contains(spki) {
                return false;
            }
        }
        let is_signed = is_signed_by(&self.der, spki, algorithms).unwrap_or(false);
        let mut signer = self.signer.lock();
        if is_signed {
            signer.known = Some(spki.to_vec());
            signer.others.clear();
        } else {
            if signer.others.len() >= MAX_CACHED_NON_SIGNERS {
                signer.others.clear();
            }
            signer.others.insert(spki.to_vec());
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

/// Whether the key made the signature of a list. `None` if one of the two is malformed.
fn is_signed_by(list: &[u8], spki: &[u8], algorithms: &WebPkiSupportedAlgorithms) -> Option<bool> {
    // A list is a DER sequence of the signed data, the algorithm and the signature. A key is a
    // sequence of the algorithm and the key's bits.
    let (_, list) = Any::from_der(list).ok()?;
    let (rest, _) = Any::from_der(list.data).ok()?;
    let (signed, _) = list.data.split_at_checked(list.data.len() - rest.len())?;
    let (rest, algorithm) = Any::from_der(rest).ok()?;
    let (_, signature) = Any::from_der(rest).ok()?;
    let (_, spki) = Any::from_der(spki).ok()?;
    let (rest, key_algorithm) = Any::from_der(spki.data).ok()?;
    let (_, key) = Any::from_der(rest).ok()?;
    // Bit strings begin with the number of unused bits, which is 0 in keys and signatures.
    let (signature, key) = (
        signature.data.strip_prefix(&[0])?,
        key.data.strip_prefix(&[0])?,
    );
    Some(algorithms.all.iter().any(|candidate| {
        candidate.signature_alg_id().as_ref() == algorithm.data
            && candidate.public_key_alg_id().as_ref() == key_algorithm.data
            && candidate.verify_signature(key, signed, signature).is_ok()
    }))
}

/// Splits a file into its lists: PEM blocks if it has any, and otherwise concatenated DER.
fn split_lists(file: &SourceFile) -> Result<Vec<CertificateRevocationListDer<'_>>, TlsError> {
    let bytes = file.bytes.as_slice();
    let missing = || TlsError::Missing {
        path: file.path.clone(),
        wanted: "revocation list (PEM or DER)",
    };
    let mut found = CertificateRevocationListDer::pem_slice_iter(bytes)
        .collect::<Result<Vec<_>, _>>()
        .map_err(|error| pem_error(&file.path, &error))?;
    if !found.is_empty() {
        return Ok(found);
    }
    let mut rest = bytes;
    while !rest.is_empty() {
        let Ok((after, list)) = CertificateRevocationList::from_der(rest) else {
            return Err(if found.is_empty() {
                missing()
            } else {
                TlsError::BadCrl {
                    path: file.path.clone(),
                    number: found.len() + 1,
                    reason: "it is not a DER revocation list".to_owned(),
                }
            });
        };
        if found.len() > MAX_CRLS {
            break; // the caller refuses the number
        }
        drop(list);
        // The parser returns a suffix of its input, so the difference in length is the length of
        // the list.
        let (one, _) = rest.split_at(rest.len() - after.len());
        found.push(CertificateRevocationListDer::from(one));
        rest = after;
    }
    if found.is_empty() {
        return Err(missing());
    }
    Ok(found)
}
