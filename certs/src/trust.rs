//! Verifies the certificates of clients and of other members, in the handshake and when live
//! connections are checked again.

use crate::role::Role;
use std::cell::Cell;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use arc_swap::ArcSwapOption;
use rustls::{
    CertificateError, DistinguishedName, OtherError, RootCertStore,
    crypto::WebPkiSupportedAlgorithms,
};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use webpki::{EndEntityCert, VerifiedPath};

use crate::anchors::{AnchorFacts, Anchors, KeyHash, key_hash};
use crate::ca_certificate::CaCertificate;
use crate::crl::{CrlPolicy, Crls, ListSigner};
use crate::error::{Invalid, TlsError, Warning};
use crate::identity::{CertificateIdentity, Issuers, LeafNames};
use crate::key_material::{is_signed_by, may_sign, parse, printable, system_time, unix_time};
use crate::member::MemberRules;
use crate::owned_cas::OwnedCas;
use crate::provider::provider;
use crate::settings::{EkuPolicy, ServerTlsSettings};

/// Maximum certificates that a client may present. Path building may have to try many orders; few
/// certificates keep that cheap.
const MAX_PRESENTED: usize = 8;
/// Maximum CAs of the files between a CA of the files and one that has an owner. Cross-signed CAs
/// can form loops.
const MAX_ABOVE: usize = 4;
/// With more CAs than this, their names are not sent to clients: the list would fill the handshake
/// message.
const MAX_HINTS: usize = 64;

/// The certificates of a client or member.
struct Presented<'a> {
    leaf: EndEntityCert<'a>,
    intermediates: &'a [CertificateDer<'a>],
}

/// Everything that is needed to verify a certificate.
#[derive(Debug)]
pub(crate) struct Trust {
    /// The CAs of the files.
    cas: Anchors,
    /// Always empty for certificates of other members.
    owned: Arc<OwnedCas>,
    crls: Crls,
    /// Newer files that are not in use, except that their lists revoke certificates, too.
    held_back: ArcSwapOption<Trust>,
    crl_policy: CrlPolicy,
    eku: EkuPolicy,
    allowed_common_names: Vec<String>,
    allowed_hostnames: Vec<ServerName<'static>>,
    /// For certificates of other members; `None` for those of clients.
    members: Option<MemberRules>,
    hints: Vec<DistinguishedName>,
    pub(crate) algorithms: WebPkiSupportedAlgorithms,
}

/// SHA-256 hashes by which two listeners can compare whom they trust.
#[derive(Debug, Default)]
pub struct TrustDigests {
    /// Of the public key of each CA.
    pub ca_keys: Vec<Vec<u8>>,
    /// Of the issuer and the entries of each list that one of these CAs has signed.
    pub crls_of_cas: Vec<Vec<u8>>,
    /// The same for the other lists.
    pub other_crls: Vec<Vec<u8>>,
}

impl Trust {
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
            crls.bind(&cas.facts, &algorithms, warnings);
        }
        let hints = if cas.anchors.len() <= MAX_HINTS {
            RootCertStore {
                roots: cas.anchors.clone(),
            }
            .subjects()
        } else {
            Vec::new()
        };
        Ok(Self {
            cas,
            owned,
            crls: crls.unwrap_or_default(),
            held_back: ArcSwapOption::empty(),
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
        self.crls.next_end(self.crl_policy, after)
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
        role: Role<'_>,
        now: UnixTime,
    ) -> Result<CertificateIdentity, Invalid> {
        let Some((leaf_der, intermediates)) = chain.split_first() else {
            return Err(Invalid::Malformed("no certificate".to_owned()));
        };
        if chain.len() > MAX_PRESENTED {
            return Err(Invalid::Path(format!(
                "more than {MAX_PRESENTED} certificates presented"
            )));
        }
        let presented = Presented {
            leaf: EndEntityCert::try_from(leaf_der)
                .map_err(|error| Invalid::from_webpki(&error))?,
            intermediates,
        };
        let issuers = self.find_issuers(chain, &presented, role, now)?;
        let names = LeafNames::parse(leaf_der)?;
        let usage = match role {
            Role::Client => names.client_auth,
            Role::Server(_) => names.server_auth,
        };
        if self.eku == EkuPolicy::Required && usage != Some(true) {
            return Err(role.refusal(Invalid::WrongPurpose));
        }
        // A SPIFFE certificate has exactly one URI (X509-SVID §2). With several, the user would be
        // ambiguous.
        if names.uri_sans.len() > 1 {
            return Err(Invalid::SeveralUris);
        }
        let is_for = |host: &ServerName<'_>| {
            presented
                .leaf
                .verify_is_valid_for_subject_name(host)
                .is_ok()
        };
        if let Role::Server(host) = role
            && !is_for(host)
        {
            return Err(Invalid::WrongHost(host.to_str().into_owned()));
        }
        if let Some(members) = &self.members {
            members.check(&names, role)?;
        }
        self.check_allowed(&is_for, &names)?;
        let mut identity = names.into_identity(chain, issuers);
        if let Role::Server(host) = role {
            identity.dialled = Some(host.to_owned());
        }
        Ok(identity)
    }

    /// Finds the path from a leaf to the nearest trusted CA. See [`OwnedCas`] for the rules.
    fn find_issuers(
        &self,
        chain: &[CertificateDer<'_>],
        presented: &Presented<'_>,
        role: Role<'_>,
        now: UnixTime,
    ) -> Result<Issuers, Invalid> {
        let by_files = match self.find_path(&self.cas, presented, role, now) {
            Ok((issuers, _)) => return Ok(issuers),
            Err(invalid) => invalid,
        };
        let (owned, has_more) = self.owned.issuers(chain);
        let (issuers, nearest) = match (self.find_path(&owned, presented, role, now), &by_files) {
            (Ok(found), _) => found,
            (Err(by_owned), Invalid::UnknownIssuer | Invalid::BadSignature) => {
                return Err(match by_owned {
                    Invalid::UnknownIssuer => by_files,
                    Invalid::BadSignature if has_more => Invalid::AmbiguousIssuer,
                    other => other,
                });
            }
            (Err(_), _) => return Err(by_files),
        };
        let others = self.cas.facts.iter().chain(&owned.facts);
        let others = others.filter(|ca| ca.owner != nearest.owner && ca.only.is_none());
        match self.ca_above(&others, &issuers.keys, presented) {
            Some(other) => Err(Invalid::SeveralOwners(other.subject())),
            None => Ok(issuers),
        }
    }

    /// The one of `cas` to which the presented certificates lead from one of these keys.
    ///
    /// Only signatures count: neither expiry nor revocation may hand a client to another owner. The
    /// registered certificate of a CA is no evidence, because its owner can make up its issuer.
    fn ca_above<'a>(
        &self,
        cas: &(impl Iterator<Item = &'a AnchorFacts> + Clone),
        keys: &[KeyHash],
        presented: &Presented<'_>,
    ) -> Option<&'a AnchorFacts> {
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
                is_issuer(&ca.subject_der, &ca.spki) && self.is_of_owner(ca, &[ca.key_sha256])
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

    fn find_path<'a>(
        &self,
        cas: &'a Anchors,
        presented: &Presented<'_>,
        role: Role<'_>,
        now: UnixTime,
    ) -> Result<(Issuers, &'a AnchorFacts), Invalid> {
        // Path building has no error for this reason.
        let unfit_issuer = Cell::new(None);
        let check = |path: &VerifiedPath<'_>| {
            if let Some(invalid) = self.unfit_issuer(path) {
                unfit_issuer.set(Some(invalid));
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
                let other = || role.refusal(Invalid::from_webpki(&error));
                unfit_issuer.take().unwrap_or_else(other)
            })?;
        let ca = facts_of(cas, &path).ok_or(Invalid::UnknownIssuer)?;
        let mut not_after = ca.not_after;
        for cert in path.intermediate_certificates() {
            let der = cert.der();
            let parsed = parse(&der).map_err(Invalid::Malformed)?;
            not_after = not_after.min(system_time(parsed.validity().not_after));
        }
        let issuers = Issuers {
            not_after,
            keys: issuer_keys(&path, ca),
            owner: ca.owner,
        };
        Ok((issuers, ca))
    }

    /// The refusal for an intermediate CA whose key usage does not permit signing certificates.
    fn unfit_issuer(&self, path: &VerifiedPath<'_>) -> Option<Invalid> {
        // Profile strict requires the key usage, as RFC 5280 does for each CA (4.2.1.3).
        let unsaid = self.eku != EkuPolicy::Required;
        let mut issuers = path.intermediate_certificates().map(|cert| cert.der());
        let unfit = issuers.find(|der| !may_sign(der).unwrap_or(unsaid))?;
        let subject = parse(&unfit).map(|cert| printable(&cert.subject().to_string()));
        Some(Invalid::IssuerMayNotSign(subject.unwrap_or_default()))
    }

    /// Whether the certificates that a CA issued through these keys have the rights of its owner,
    /// or of the files if it has none.
    fn is_of_owner(&self, ca: &AnchorFacts, issuer_keys: &[KeyHash]) -> bool {
        self.owned.is_nearest(ca.owner, issuer_keys)
            && (ca.owner.is_some() || !self.is_below_owned(ca, MAX_ABOVE))
    }

    /// Whether an owned CA issued a CA of the files, directly or through others of the files. Then
    /// the files do not give it more rights than its owner has.
    fn is_below_owned(&self, ca: &AnchorFacts, max_above: usize) -> bool {
        let Some(der) = ca.subordinate.as_ref().filter(|_| !self.owned.is_empty()) else {
            return false;
        };
        let Ok(cert) = parse(der) else {
            return false;
        };
        let (owned, _) = self.owned.issuers(&[CertificateDer::from(der.as_slice())]);
        let above = self.cas.facts.iter().filter(|above| {
            above.subject_der == cert.issuer().as_raw()
                && (self.owned.owner_of(&above.key_sha256).is_some()
                    || (max_above > 0 && self.is_below_owned(above, max_above - 1)))
        });
        let mut above = owned.facts.iter().chain(above);
        above.any(|above| is_signed_by(&cert, &above.spki))
    }

    /// Verifies an identity again at a later time.
    pub(crate) fn verify_again(
        &self,
        identity: &CertificateIdentity,
        now: SystemTime,
    ) -> Result<(), Invalid> {
        let role = match &identity.dialled {
            Some(host) => Role::Server(host),
            None => Role::Client,
        };
        let verified = self.verify(&identity.chain, role, unix_time(now))?;
        if verified.ca_owner != identity.ca_owner {
            return Err(Invalid::OwnerChanged);
        }
        Ok(())
    }

    /// Like [`Trust::verify_again`], if only the owned CAs have changed. Most changes do not concern
    /// the identity, which a look at its keys shows.
    pub(crate) fn check_owner(
        &self,
        identity: &CertificateIdentity,
        now: SystemTime,
    ) -> Result<(), Invalid> {
        let keys = &identity.issuer_keys;
        let is_below_owned = || {
            let mut cas = self.cas.facts.iter();
            cas.any(|ca| keys.last() == Some(&ca.key_sha256) && self.is_below_owned(ca, MAX_ABOVE))
        };
        let is_same = self.owned.is_nearest(identity.ca_owner, keys)
            && (identity.ca_owner.is_some() || !is_below_owned());
        if is_same {
            return Ok(());
        }
        self.verify_again(identity, now)
    }

    /// The CAs of the files that are not used because their key has an owner: subject and owner.
    pub(crate) fn cas_with_owner(&self) -> Vec<(String, u32)> {
        let cas = self.cas.facts.iter();
        cas.filter_map(|ca| Some((ca.subject(), self.owned.owner_of(&ca.key_sha256)?)))
            .collect()
    }

    pub(crate) fn digests(&self) -> TrustDigests {
        TrustDigests {
            ca_keys: self
                .cas
                .facts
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
        let is_above_files = self.cas.facts.iter().any(|own| {
            let cert = own.subordinate.as_ref().and_then(|der| parse(der).ok());
            own.spki == spki || cert.is_some_and(|cert| is_signed_by(&cert, spki))
        });
        let (owned, _) = self.owned.issuers(&[ca.der.as_slice().into()]);
        // The caller's registry decides about equal keys.
        let others = owned
            .facts
            .iter()
            .filter(|other| other.owner != owner && other.spki != spki);
        let mut issuers = others.chain(&self.cas.facts);
        is_above_files
            || self.owned.has_issued_another(&candidate, owner)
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
        let ca = facts_of(cas, path).ok_or(webpki::Error::UnknownIssuer)?;
        let leaf = path.end_entity();
        if let Some(only) = &ca.only
            && (leaf.der().as_ref() != only.as_slice()
                || path.intermediate_certificates().next().is_some())
        {
            return Err(webpki::Error::UnknownIssuer);
        }
        if !self.is_of_owner(ca, &issuer_keys(path, ca)) {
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
        // From the anchor down, so that the issuer of each one is known.
        let mut issuer = ListSigner::anchor(ca);
        for cert in path.intermediate_certificates().rev() {
            self.check_revocation(cert, false, &issuer, now)?;
            issuer = issuer.below(cert);
        }
        self.check_revocation(leaf, true, &issuer, now)
    }

    /// The names of CAs that are sent to clients.
    pub(crate) fn hints(&self) -> &[DistinguishedName] {
        // With a list, Go's clients send a certificate only if it names their CA.
        if self.owned.is_empty() {
            &self.hints
        } else {
            &[]
        }
    }

    fn check_revocation(
        &self,
        cert: &webpki::Cert<'_>,
        is_leaf: bool,
        issuer: &ListSigner,
        now: UnixTime,
    ) -> Result<(), webpki::Error> {
        let (policy, algorithms) = (self.crl_policy, &self.algorithms);
        self.crls
            .judge(cert, is_leaf, issuer, policy, algorithms, now)?;
        match &*self.held_back.load() {
            Some(newer) if newer.crls.revokes(cert, issuer, algorithms) => {
                Err(webpki::Error::CertRevoked)
            }
            _ => Ok(()),
        }
    }

    /// From now on, also refuses the certificates that the lists of `newer` revoke, even if its CAs
    /// are not used. Returns `false` if these lists are not new.
    pub(crate) fn also_revoke(&self, newer: &Arc<Trust>) -> bool {
        let known = self.held_back.load();
        let known = known.as_ref().map_or(&self.crls, |known| &known.crls);
        if newer.crls.has_same_lists(known) {
            return false;
        }
        self.held_back.store(Some(newer.clone()));
        true
    }

    fn check_allowed(
        &self,
        is_for: &dyn Fn(&ServerName<'_>) -> bool,
        names: &LeafNames,
    ) -> Result<(), Invalid> {
        if !self.allowed_common_names.is_empty() {
            let name = names.common_name.as_deref().unwrap_or_default();
            if !self.allowed_common_names.iter().any(|own| own == name) {
                return Err(Invalid::NotAllowed(format!(
                    "common name {name:?} of the certificate is not among the allowed ones"
                )));
            }
        }
        if !self.allowed_hostnames.is_empty() && !self.allowed_hostnames.iter().any(is_for) {
            return Err(Invalid::NotAllowed(
                "the certificate is not valid for any of the allowed host names".to_owned(),
            ));
        }
        Ok(())
    }
}

/// The same CA may be in the set twice (renewed with the same key), so the anchor is found by its
/// position.
fn facts_of<'a>(cas: &'a Anchors, path: &VerifiedPath<'_>) -> Option<&'a AnchorFacts> {
    let used = path.anchor();
    let mut anchors = cas.anchors.iter();
    let index = anchors.position(|anchor| std::ptr::eq(anchor, used))?;
    cas.facts.get(index)
}

/// See [`Issuers::keys`].
fn issuer_keys(path: &VerifiedPath<'_>, ca: &AnchorFacts) -> Vec<KeyHash> {
    path.intermediate_certificates()
        .map(|cert| key_hash(&cert.subject_public_key_info()))
        .chain([ca.key_sha256])
        .collect()
}

fn from_unix_time(at: UnixTime) -> SystemTime {
    SystemTime::UNIX_EPOCH
        .checked_add(Duration::from_secs(at.as_secs()))
        .unwrap_or(SystemTime::UNIX_EPOCH)
}

impl Invalid {
    pub(crate) fn from_webpki(error: &webpki::Error) -> Self {
        use webpki::Error as E;
        match error {
            E::CertExpired { not_after, .. } => Self::Expired {
                not_after: from_unix_time(*not_after),
            },
            E::CertNotValidYet { not_before, .. } => Self::NotYetValid {
                not_before: from_unix_time(*not_before),
            },
            E::UnknownIssuer => Self::UnknownIssuer,
            E::InvalidSignatureForPublicKey => Self::BadSignature,
            E::CertRevoked => Self::Revoked,
            E::UnknownRevocationStatus => Self::RevocationUnknown,
            E::CrlExpired { next_update, .. } => Self::CrlExpired {
                next_update: from_unix_time(*next_update),
            },
            E::InvalidCrlSignatureForPublicKey | E::IssuerNotCrlSigner => Self::CrlNotTrusted,
            E::RequiredEkuNotFoundContext(_) | E::EmptyEkuExtension => Self::WrongPurpose,
            E::CaUsedAsEndEntity => Self::CaAsLeaf,
            E::UnsupportedCertVersion => Self::OldVersion,
            E::BadDer | E::BadDerTime | E::TrailingData(_) | E::MalformedExtensions => {
                Self::Malformed(error.to_string())
            }
            other => Self::Path(other.to_string()),
        }
    }

    /// Converts the error for the TLS library, so that the client gets the matching alert.
    pub(crate) fn into_rustls(self, now: UnixTime) -> rustls::Error {
        let error = match self {
            Self::Expired { not_after } => CertificateError::ExpiredContext {
                time: now,
                not_after: unix_time(not_after),
            },
            Self::NotYetValid { not_before } => CertificateError::NotValidYetContext {
                time: now,
                not_before: unix_time(not_before),
            },
            Self::UnknownIssuer => CertificateError::UnknownIssuer,
            Self::Revoked => CertificateError::Revoked,
            Self::RevocationUnknown => CertificateError::UnknownRevocationStatus,
            Self::CrlExpired { next_update } => CertificateError::ExpiredRevocationListContext {
                time: now,
                next_update: unix_time(next_update),
            },
            Self::WrongPurpose => CertificateError::InvalidPurpose,
            other => CertificateError::Other(OtherError(Arc::new(other))),
        };
        error.into()
    }

    /// Reverses [`Self::into_rustls`].
    pub(crate) fn from_rustls(error: &CertificateError) -> Self {
        use CertificateError as E;
        match error {
            E::ExpiredContext { not_after, .. } => Self::Expired {
                not_after: from_unix_time(*not_after),
            },
            E::NotValidYetContext { not_before, .. } => Self::NotYetValid {
                not_before: from_unix_time(*not_before),
            },
            E::UnknownIssuer => Self::UnknownIssuer,
            E::Revoked => Self::Revoked,
            E::UnknownRevocationStatus => Self::RevocationUnknown,
            E::ExpiredRevocationListContext { next_update, .. } => Self::CrlExpired {
                next_update: from_unix_time(*next_update),
            },
            E::InvalidPurpose => Self::WrongPurpose,
            // Here it is the proof of possession: the client does not hold the certificate's key.
            E::BadSignature => Self::BadSignature,
            E::Other(OtherError(inner)) => match inner.downcast_ref::<Self>() {
                Some(invalid) => invalid.clone(),
                None => Self::Malformed(error.to_string()),
            },
            other => Self::Malformed(other.to_string()),
        }
    }
}
