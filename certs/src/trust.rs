//! Verifies the certificates of clients and of other members, in the handshake and when live
//! connections are checked again.
//!
//! A chain is tried first against the *file CAs*, which belong to the platform, and then against
//! the *owned CAs*, which tenants have registered. The CA decides the client's tenant, so a chain
//! that fits two owners is refused. [`OwnedCas`] has the rules.

use crate::role::HolderRole;
use std::cell::Cell;
use std::collections::HashSet;
use std::sync::Arc;
use std::time::SystemTime;

use arc_swap::ArcSwapOption;
use rustls::{DistinguishedName, RootCertStore, crypto::WebPkiSupportedAlgorithms};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use webpki::{EndEntityCert, VerifiedPath};

use crate::anchors::{AnchorDetails, Anchors};
use crate::ca_certificate::CaCertificate;
use crate::crl::{CrlEntries, CrlIssuer, CrlPolicy, Crls};
use crate::error::{CertRejection, TlsError, Warning};
use crate::host_name::verify_host;
use crate::identity::{CertificateIdentity, Issuers, LeafNames};
use crate::key_material::{
    from_unix_time, is_signed_by, may_sign, parse, printable, system_time, unix_time,
};
use crate::member::MemberRules;
use crate::owned_cas::{OwnedCas, SharedCa};
use crate::provider::{KeyHash, key_hash, provider};
use crate::serial::CaKey;
use crate::settings::{EkuPolicy, ServerTlsSettings};
use crate::webpki_limits::WebpkiLimit;

/// Maximum certificates that a client may present. Path building may have to try many orders; few
/// certificates keep that cheap.
const MAX_PRESENTED: usize = 8;
/// How many file CAs are followed upwards in search of an owned CA. Cross-signed CAs can form
/// loops.
const MAX_ANCESTOR_DEPTH: usize = 4;
/// With more CAs than this, their names are not sent to clients: the list would fill the handshake
/// message.
const MAX_HINTS: usize = 64;

/// The certificates of a client or member.
struct PresentedChain<'a> {
    leaf: EndEntityCert<'a>,
    intermediates: &'a [CertificateDer<'a>],
}

/// Everything that is needed to verify a certificate.
#[derive(Debug)]
pub(crate) struct TrustStore {
    /// The file CAs.
    cas: Anchors,
    /// Always empty for certificates of other members.
    owned: Arc<OwnedCas>,
    crls: Crls,
    /// See [`Crls::revoked_among`].
    revoked_cas: HashSet<Vec<u8>>,
    /// The files of a deferred reload. Only their revocation lists are in force.
    deferred: ArcSwapOption<TrustStore>,
    crl_policy: CrlPolicy,
    eku: EkuPolicy,
    allowed_common_names: Vec<String>,
    allowed_hostnames: Vec<ServerName<'static>>,
    /// For certificates of other members; `None` for those of clients.
    members: Option<MemberRules>,
    /// The subjects of the file CAs, which help a client to choose its certificate.
    hints: Vec<DistinguishedName>,
    pub(crate) algorithms: WebPkiSupportedAlgorithms,
}

/// SHA-256 hashes by which two listeners can compare whom they trust.
#[derive(Debug, Default)]
pub struct TrustDigests {
    /// The hash of each CA's public key.
    pub ca_keys: Vec<Vec<u8>>,
    /// The hash of the issuer and entries of each revocation list that one of these CAs has signed.
    pub crls_of_cas: Vec<Vec<u8>>,
    /// The same for the other lists.
    pub other_crls: Vec<Vec<u8>>,
}

impl TrustStore {
    pub(crate) fn new(
        settings: &ServerTlsSettings,
        members: Option<MemberRules>,
        cas: Anchors,
        owned: Arc<OwnedCas>,
        crls: Option<Crls>,
        warnings: &mut Vec<Warning>,
    ) -> Result<Self, TlsError> {
        let mut allowed_hostnames = Vec::with_capacity(settings.allowed_hostnames.len());
        for name in &settings.allowed_hostnames {
            let parsed = ServerName::try_from(name.clone()).map_err(|_| {
                TlsError::Settings(format!(
                    "allowed host name {name:?} is neither a DNS name nor an address"
                ))
            })?;
            allowed_hostnames.push(parsed);
        }
        let algorithms = provider().signature_verification_algorithms;
        let mut crls = crls;
        if let Some(crls) = &mut crls {
            crls.bind(&cas.details, &algorithms, warnings);
        }
        let hints = if cas.anchors.len() <= MAX_HINTS {
            RootCertStore {
                roots: cas.anchors.clone(),
            }
            .subjects()
        } else {
            Vec::new()
        };
        let crls = crls.unwrap_or_default();
        Ok(Self {
            revoked_cas: crls.revoked_among(&cas.details, &algorithms),
            cas,
            owned,
            crls,
            deferred: ArcSwapOption::empty(),
            crl_policy: CrlPolicy {
                expiry: settings.crl_expiry,
                unknown: settings.crl_unknown,
            },
            eku: settings.client_eku,
            allowed_common_names: settings.allowed_common_names.clone(),
            allowed_hostnames,
            members,
            hints,
            algorithms,
        })
    }

    /// The first time after `after` at which the result for a certificate may change without a
    /// reload or an expired certificate.
    pub(crate) fn next_change(&self, after: SystemTime) -> Option<SystemTime> {
        self.crls.next_expiry(self.crl_policy, after)
    }

    /// See [`Crls::made_at`].
    pub(crate) fn crls_made_at(&self) -> Option<i64> {
        self.crls.made_at()
    }

    /// Verifies a presented chain, leaf first: signatures, validity, usage and revocation of every
    /// certificate up to a trusted CA, then the names on the leaf.
    pub(crate) fn verify(
        &self,
        chain: &[CertificateDer<'_>],
        role: HolderRole<'_>,
        now: UnixTime,
    ) -> Result<CertificateIdentity, CertRejection> {
        let Some((leaf_der, intermediates)) = chain.split_first() else {
            return Err(CertRejection::Malformed("no certificate".to_owned()));
        };
        if chain.len() > MAX_PRESENTED {
            return Err(CertRejection::Path(format!(
                "more than {MAX_PRESENTED} certificates presented"
            )));
        }
        let presented = PresentedChain {
            leaf: EndEntityCert::try_from(leaf_der)
                .map_err(|error| CertRejection::from_webpki(&error))?,
            intermediates,
        };
        let issuers = self.find_issuers(chain, &presented, role, now)?;
        let names = LeafNames::parse(leaf_der)?;
        let usage = match role {
            HolderRole::Client => names.client_auth,
            HolderRole::Server(_) => names.server_auth,
        };
        if self.eku == EkuPolicy::Required && usage != Some(true) {
            return Err(role.refusal(CertRejection::WrongPurpose));
        }
        // A SPIFFE certificate has exactly one URI (X509-SVID §2). With several, the user would be
        // ambiguous.
        if names.uri_sans.len() > 1 {
            return Err(CertRejection::SeveralUris);
        }
        let is_valid_for = |host: &ServerName<'_>| verify_host(leaf_der, host).is_ok();
        if let HolderRole::Server(host) = role
            && !is_valid_for(host)
        {
            return Err(CertRejection::WrongHost(host.to_str().into_owned()));
        }
        if let Some(members) = &self.members {
            members.check(&names, role)?;
        }
        self.check_allowed(&is_valid_for, &names)?;
        let mut identity = names.into_identity(chain, issuers);
        if let HolderRole::Server(host) = role {
            identity.dialled_host = Some(host.to_owned());
        }
        Ok(identity)
    }

    /// Finds the path from a leaf to the nearest trusted CA. See [`OwnedCas`] for the rules.
    fn find_issuers(
        &self,
        chain: &[CertificateDer<'_>],
        presented: &PresentedChain<'_>,
        role: HolderRole<'_>,
        now: UnixTime,
    ) -> Result<Issuers, CertRejection> {
        let file_ca_error = match self.find_path(&self.cas, presented, role, now) {
            Ok((issuers, _)) => return Ok(issuers),
            Err(invalid) => invalid,
        };
        // No file CA accepts the chain, so try the tenants' CAs. If they fail too, report the more
        // specific error. An unknown issuer or a wrong signature only means "not this CA".
        let (owned, has_more) = self.owned.issuers(chain);
        let (issuers, nearest) =
            match (self.find_path(&owned, presented, role, now), &file_ca_error) {
                (Ok(found), _) => found,
                (
                    Err(owned_ca_error),
                    CertRejection::UnknownIssuer | CertRejection::BadSignature,
                ) => {
                    return Err(match owned_ca_error {
                        CertRejection::UnknownIssuer => file_ca_error,
                        CertRejection::BadSignature if has_more => CertRejection::AmbiguousIssuer,
                        other => other,
                    });
                }
                (Err(_), _) => return Err(file_ca_error),
            };
        // Refuse the chain if it continues upwards to a CA of the platform or of another tenant.
        let others = self.cas.details.iter().chain(&owned.details);
        let others = others.filter(|ca| ca.owner != nearest.owner && ca.non_ca_der.is_none());
        match self.find_ancestor_ca(&others, &issuers.keys, presented) {
            Some(other) => Err(CertRejection::SeveralOwners(other.subject())),
            None => Ok(issuers),
        }
    }

    /// Follows the presented certificates upwards from `keys`, and returns the first of `cas` that
    /// has signed one of them.
    ///
    /// Only signatures count: neither expiry nor revocation may hand a client to another owner. The
    /// registered certificate of a CA is no evidence, because its owner can make up its issuer.
    fn find_ancestor_ca<'a>(
        &self,
        cas: &(impl Iterator<Item = &'a AnchorDetails> + Clone),
        keys: &[KeyHash],
        presented: &PresentedChain<'_>,
    ) -> Option<&'a AnchorDetails> {
        let all = presented
            .intermediates
            .iter()
            .filter_map(|der| parse(der).ok());
        let (mut reached, mut rest): (Vec<_>, Vec<_>) =
            all.partition(|cert| keys.contains(&key_hash(cert.public_key().raw)));
        while let Some(cert) = reached.pop() {
            let is_issuer = |subject: &[u8], spki: &[u8]| {
                subject == cert.issuer().as_raw() && is_signed_by(&cert, spki)
            };
            let found = cas.clone().find(|ca| {
                is_issuer(&ca.subject_der, &ca.spki) && self.has_rights_of_ca(ca, &[ca.key_sha256])
            });
            if found.is_some() {
                return found;
            }
            reached.extend(rest.extract_if(.., |above| {
                is_issuer(above.subject().as_raw(), above.public_key().raw)
            }));
        }
        None
    }

    /// Builds and verifies a path from the leaf to one of `cas`. Returns the path's CAs, and the
    /// details of the trusted CA at its end.
    fn find_path<'a>(
        &self,
        cas: &'a Anchors,
        presented: &PresentedChain<'_>,
        role: HolderRole<'_>,
        now: UnixTime,
    ) -> Result<(Issuers, &'a AnchorDetails), CertRejection> {
        // webpki has no error for this reason, so the callback passes it out through a cell.
        let non_signing_issuer = Cell::new(None);
        let check = |path: &VerifiedPath<'_>| {
            if let Some(invalid) = self.non_signing_issuer(path) {
                non_signing_issuer.set(Some(invalid));
                return Err(webpki::Error::UnknownIssuer);
            }
            self.check_path(cas, path, now)
        };
        let path = presented
            .leaf
            .verify_for_usage(
                self.algorithms.all,
                &cas.anchors,
                presented.intermediates,
                now,
                role.key_usage(),
                None,
                Some(&check),
            )
            .map_err(|error| {
                let leaf = presented.leaf.der();
                let anchors = &cas.anchors;
                let limit = WebpkiLimit::of_path(&error, &leaf, presented.intermediates, anchors);
                non_signing_issuer
                    .take()
                    .or(limit.map(CertRejection::Unsupported))
                    .unwrap_or_else(|| role.refusal(CertRejection::from_webpki(&error)))
            })?;
        let ca = anchor_details(cas, &path).ok_or(CertRejection::UnknownIssuer)?;
        let mut not_after = ca.not_after;
        for cert in path.intermediate_certificates() {
            let der = cert.der();
            let parsed = parse(&der).map_err(CertRejection::Malformed)?;
            not_after = not_after.min(system_time(parsed.validity().not_after));
        }
        let issuers = Issuers {
            not_after,
            keys: issuer_keys(&path, ca),
            serial: ca.serial.clone(),
            owner: ca.owner,
        };
        Ok((issuers, ca))
    }

    /// The refusal for an intermediate CA whose key usage does not permit signing certificates.
    fn non_signing_issuer(&self, path: &VerifiedPath<'_>) -> Option<CertRejection> {
        // Profile strict requires the key usage, as RFC 5280 does for each CA (4.2.1.3).
        let may_sign_by_default = self.eku != EkuPolicy::Required;
        let mut issuers = path.intermediate_certificates().map(|cert| cert.der());
        let unfit = issuers.find(|der| !may_sign(der).unwrap_or(may_sign_by_default))?;
        let subject = parse(&unfit).map(|cert| printable(&cert.subject().to_string()));
        Some(CertRejection::IssuerMayNotSign(subject.unwrap_or_default()))
    }

    /// Whether a certificate with the path `issuer_keys` to `ca` gets the rights of that CA: those
    /// of its owner, or the platform's for a file CA.
    fn has_rights_of_ca(&self, ca: &AnchorDetails, issuer_keys: &[KeyHash]) -> bool {
        self.owned.is_nearest_owner(ca.owner, issuer_keys)
            && (ca.owner.is_some() || self.owner_above(ca, MAX_ANCESTOR_DEPTH).is_none())
    }

    /// The owner whose CA issued the file CA `ca`, directly or through other file CAs. That tenant
    /// controls `ca`, so it must not get the platform's rights.
    fn owner_above(&self, ca: &AnchorDetails, max_depth: usize) -> Option<u32> {
        let der = ca.subordinate_der.as_ref();
        let der = der.filter(|_| !self.owned.is_empty())?;
        let cert = parse(der).ok()?;
        let (owned, _) = self.owned.issuers(&[CertificateDer::from(der.as_slice())]);
        let in_files = self.cas.details.iter();
        let in_files = in_files.filter(|above| above.subject_der == cert.issuer().as_raw());
        owned.details.iter().chain(in_files).find_map(|above| {
            let owner = self.owned.owner_of(&above.key_sha256);
            let owner = owner.or_else(|| self.owner_above(above, max_depth.checked_sub(1)?));
            owner.filter(|_| is_signed_by(&cert, &above.spki))
        })
    }

    /// Verifies an identity again at a later time.
    pub(crate) fn verify_again(
        &self,
        identity: &CertificateIdentity,
        now: SystemTime,
    ) -> Result<(), CertRejection> {
        let role = match &identity.dialled_host {
            Some(host) => HolderRole::Server(host),
            None => HolderRole::Client,
        };
        let verified = self.verify(&identity.chain, role, unix_time(now))?;
        if verified.ca_owner != identity.ca_owner {
            return Err(CertRejection::OwnerChanged);
        }
        Ok(())
    }

    /// Like [`TrustStore::verify_again`], if only the owned CAs have changed. Skips the signature
    /// checks if the keys on the identity's path still lead to the same owner.
    pub(crate) fn check_owner(
        &self,
        identity: &CertificateIdentity,
        now: SystemTime,
    ) -> Result<(), CertRejection> {
        let keys = &identity.issuer_keys;
        let is_below_owned = || {
            let mut cas = self.cas.details.iter();
            cas.any(|ca| {
                keys.last() == Some(&ca.key_sha256)
                    && self.owner_above(ca, MAX_ANCESTOR_DEPTH).is_some()
            })
        };
        let is_same = self.owned.is_nearest_owner(identity.ca_owner, keys)
            && (identity.ca_owner.is_some() || !is_below_owned());
        if is_same {
            return Ok(());
        }
        self.verify_again(identity, now)
    }

    pub(crate) fn shared_cas(&self) -> Vec<SharedCa> {
        let mut found = Vec::new();
        for ca in &self.cas.details {
            let shared = |owner, key_sha256| SharedCa {
                subject: ca.subject(),
                owner,
                key_sha256,
            };
            let owner = self.owned.owner_of(&ca.key_sha256);
            let owner = owner.or_else(|| self.owner_above(ca, MAX_ANCESTOR_DEPTH));
            if owner.is_some() || self.owned.is_barred(&ca.key_sha256) {
                found.push(shared(owner, ca.key_sha256));
            }
            let below = self.owned.issued_by(ca).into_iter();
            found.extend(below.map(|(owner, key)| shared(Some(owner), key)));
        }
        found
    }

    pub(crate) fn ca_keys(&self) -> impl Iterator<Item = CaKey> {
        self.cas.details.iter().map(|ca| CaKey {
            name_sha256: key_hash(&ca.subject_der),
            public_key: ca.spki.clone(),
        })
    }

    pub(crate) fn crls_signed_by(&self, ca_der: &[u8]) -> Vec<CrlEntries> {
        self.crls.signed_by(ca_der, &self.algorithms)
    }

    pub(crate) fn digests(&self) -> TrustDigests {
        TrustDigests {
            ca_keys: self
                .cas
                .details
                .iter()
                .map(|ca| ca.key_sha256.to_vec())
                .collect(),
            crls_of_cas: self.crls.digests(true),
            other_crls: self.crls.digests(false),
        }
    }

    /// See [`crate::ServerTls::overlaps`].
    pub(crate) fn overlaps(&self, ca: &CaCertificate, owner: Option<u32>) -> bool {
        let Ok(candidate) = parse(&ca.der) else {
            return false;
        };
        let spki = candidate.public_key().raw;
        // The candidate is a file CA, or has issued one.
        let is_above_files = self.cas.details.iter().any(|own| {
            let cert = own.subordinate_der.as_ref().and_then(|der| parse(der).ok());
            own.spki == spki || cert.is_some_and(|cert| is_signed_by(&cert, spki))
        });
        let (owned, _) = self.owned.issuers(&[ca.der.as_slice().into()]);
        // The tenant registry itself refuses a key that another tenant has.
        let others = owned
            .details
            .iter()
            .filter(|other| other.owner != owner && other.spki != spki);
        let mut issuers = others.chain(&self.cas.details);
        // The other two cases: the candidate has issued a CA of another tenant, or was issued by
        // such a CA or by a file CA.
        is_above_files
            || self.owned.has_issued_ca_of_other_owner(&candidate, owner)
            || issuers.any(|issuer| {
                issuer.subject_der == candidate.issuer().as_raw()
                    && is_signed_by(&candidate, &issuer.spki)
            })
    }

    /// Checks what path building ignores. It treats trust anchors as always valid, and as CAs
    /// whatever their certificates say. But an expired CA must not authenticate anyone, and a
    /// certificate that is not a CA must authenticate only itself (Go does the same).
    fn check_path(
        &self,
        cas: &Anchors,
        path: &VerifiedPath<'_>,
        now: UnixTime,
    ) -> Result<(), webpki::Error> {
        let ca = anchor_details(cas, path).ok_or(webpki::Error::UnknownIssuer)?;
        let leaf = path.end_entity();
        if let Some(non_ca_der) = &ca.non_ca_der
            && (leaf.der().as_ref() != non_ca_der.as_slice()
                || path.intermediate_certificates().next().is_some())
        {
            return Err(webpki::Error::UnknownIssuer);
        }
        if !self.has_rights_of_ca(ca, &issuer_keys(path, ca)) {
            return Err(webpki::Error::UnknownIssuer);
        }
        let at = from_unix_time(now);
        if at < ca.not_before {
            return Err(webpki::Error::CertNotValidYet {
                time: now,
                not_before: unix_time(ca.not_before),
            });
        }
        if at > ca.not_after {
            return Err(webpki::Error::CertExpired {
                time: now,
                not_after: unix_time(ca.not_after),
            });
        }
        if self.crls.is_empty() {
            return Ok(());
        }
        if let Some(der) = &ca.subordinate_der {
            let deferred = self.deferred.load();
            let mut stores = deferred.as_deref().into_iter().chain([self]);
            if stores.any(|store| store.revoked_cas.contains(der)) {
                return Err(webpki::Error::CertRevoked);
            }
        }
        // From the anchor down, so that the issuer of each one is known.
        let mut issuer = CrlIssuer::anchor(ca);
        for cert in path.intermediate_certificates().rev() {
            self.check_revocation(cert, false, &issuer, now)?;
            issuer = issuer.below(cert);
        }
        self.check_revocation(leaf, true, &issuer, now)
    }

    /// The names of CAs that are sent to clients.
    pub(crate) fn hints(&self) -> &[DistinguishedName] {
        // If the server names CAs, Go's clients send only certificates of those. Tenants' CAs are
        // not in the list, so send none while any are registered.
        if self.owned.is_empty() {
            &self.hints
        } else {
            &[]
        }
    }

    /// Checks one certificate against the lists in use, and against those of a deferred reload.
    fn check_revocation(
        &self,
        cert: &webpki::Cert<'_>,
        is_leaf: bool,
        issuer: &CrlIssuer,
        now: UnixTime,
    ) -> Result<(), webpki::Error> {
        let (policy, algorithms) = (self.crl_policy, &self.algorithms);
        self.crls
            .check(cert, is_leaf, issuer, policy, algorithms, now)?;
        match &*self.deferred.load() {
            Some(newer) if newer.crls.revokes(cert, issuer, algorithms) => {
                Err(webpki::Error::CertRevoked)
            }
            _ => Ok(()),
        }
    }

    /// From now on, also refuses the certificates that the lists of `newer` revoke, even if its CAs
    /// are not used. Returns `false` if these lists are not new.
    pub(crate) fn add_revocations_of(&self, newer: &Arc<TrustStore>) -> bool {
        let known = self.deferred.load();
        let known = known.as_ref().map_or(&self.crls, |known| &known.crls);
        if newer.crls.has_same_lists(known) {
            return false;
        }
        self.deferred.store(Some(newer.clone()));
        true
    }

    /// Applies the listener's lists of allowed common names and host names. An empty list allows
    /// all.
    fn check_allowed(
        &self,
        is_valid_for: &dyn Fn(&ServerName<'_>) -> bool,
        names: &LeafNames,
    ) -> Result<(), CertRejection> {
        if !self.allowed_common_names.is_empty() {
            let name = names.common_name.as_deref().unwrap_or_default();
            if !self.allowed_common_names.iter().any(|own| own == name) {
                return Err(CertRejection::NotAllowed(format!(
                    "common name {name:?} of the certificate is not among the allowed ones"
                )));
            }
        }
        if !self.allowed_hostnames.is_empty() && !self.allowed_hostnames.iter().any(is_valid_for) {
            return Err(CertRejection::NotAllowed(
                "the certificate is not valid for any of the allowed host names".to_owned(),
            ));
        }
        Ok(())
    }
}

/// The same CA may be in the set twice (renewed with the same key), so the anchor is found by its
/// position.
fn anchor_details<'a>(cas: &'a Anchors, path: &VerifiedPath<'_>) -> Option<&'a AnchorDetails> {
    let used = path.anchor();
    let mut anchors = cas.anchors.iter();
    let index = anchors.position(|anchor| std::ptr::eq(anchor, used))?;
    cas.details.get(index)
}

/// See [`Issuers::keys`].
fn issuer_keys(path: &VerifiedPath<'_>, ca: &AnchorDetails) -> Vec<KeyHash> {
    path.intermediate_certificates()
        .map(|cert| key_hash(&cert.subject_public_key_info()))
        .chain([ca.key_sha256])
        .collect()
}
