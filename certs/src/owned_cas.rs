//! The client CAs that tenants register at run time.
//!
//! The CA that verifies a client's certificate decides which tenant the client belongs to. This
//! crate knows the tenant only as a number, the CA's *owner*. There can be many thousands of CAs,
//! so an index finds the few candidates for a certificate. *File CAs* are the platform's CAs, from
//! the listener's CA files.

use std::{
    collections::{BTreeSet, HashMap, hash_map::RandomState},
    fmt,
    hash::BuildHasher,
    time::SystemTime,
};

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA256, digest};
use parking_lot::RwLock;
use rustls_pki_types::{CertificateDer, TrustAnchor};
use x509_parser::{
    asn1_rs::Any,
    extensions::ParsedExtension,
    prelude::{FromDer, X509Certificate},
};

use crate::serial::IssuerAndSerial;
use crate::{
    anchors::{AnchorDetails, Anchors},
    ca_certificate::{self, CaError, MAX_CAS},
    key_material::{is_signed_by, parse, system_time},
    provider::{KeyHash, key_hash},
};

/// Maximum CAs that are tried as the issuer of one certificate. More would only be tried if so many
/// had the same name, and the certificate did not say which of their keys signed it.
const MAX_CANDIDATES: usize = 8;

/// The compared part of a key identifier (RFC 5280, 4.2.1.2; RFC 7093, section 2).
const KEY_ID_BYTES: usize = 20;

/// The values of [`IssuerEntry::position`].
const POSITIONS: std::ops::Range<u8> = 0..MAX_CAS as u8;

/// In [`IssuerEntry::key_id`]: the entry is for certificates that name no key.
const ANY_KEY: u64 = 0;

/// The client CAs of all owners (tenants), indexed by subject and key.
///
/// Share it in an `Arc` with [`crate::ServerTls::load_with_owned_cas`] of every client listener. A
/// certificate whose path ends at one of these CAs has [`crate::CertificateIdentity::ca_owner`].
///
/// * If several owners are on the path, the nearest to the certificate counts. But if a CA of the
///   files, or a CA of another owner, is above it, the certificate is refused.
/// * A CA of the listener's files counts only if its key has no owner, and no owned CA issued it.
///   So a file with all CAs does not give the owners' certificates more rights. Such a CA would
///   count again when the owner gives it up, so the caller must [bar](Self::bar) each [`SharedCa`].
/// * An owner revokes a certificate by replacing the CA, or by deleting the user that it names. If
///   the listener's revocation lists include one that the CA signed, it applies, too. Without one,
///   certificates are accepted, whatever [`crate::CrlUnknown`] says.
///
/// A certificate's CA is looked up by the issuer name and the authority key identifier, or by the
/// CA's certificate if the client presents it too. The index computes key identifiers from the
/// keys, because a CA could claim another CA's identifier. Without such a match, only the 8
/// earliest registered CAs of that name are tried.
///
/// The number of an owner must not be used for another one later: live connections would belong to
/// the new owner. The CA of the listener's files, and any CA above it, should not get an owner: the
/// operators' own certificates would belong to that owner.
#[derive(Default)]
pub struct OwnedCas {
    index: RwLock<CaIndex>,
    /// See [`Self::bar`].
    barred: RwLock<BTreeSet<KeyHash>>,
    /// Randomly seeded, so that a tenant cannot construct CAs whose names collide.
    hasher: RandomState,
}

/// A file CA that is, or has been, an owner's CA, or above or below one in a chain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SharedCa {
    /// The subject of the file CA.
    pub subject: String,
    /// `None` if the owner has given its CA up.
    pub owner: Option<u32>,
    /// SHA-256 of the public key with which the owner could issue certificates of the files' CAs.
    pub key_sha256: [u8; 32],
}

#[derive(Default)]
struct CaIndex {
    owners: HashMap<u32, Box<[OwnedCa]>>,
    /// For each CA, one entry with [`ANY_KEY`] and one for each of its key identifiers.
    by_issuer: BTreeSet<IssuerEntry>,
    /// The intermediate CAs, by the name and key identifier of their own issuers.
    by_parent: BTreeSet<IssuerEntry>,
    /// The owner of each CA's public key. A key has only one owner.
    by_key: HashMap<KeyHash, u32>,
    generation: u64,
}

/// An index entry that leads from an issuer's name and key identifier to a CA. Entries with equal
/// hashes sort by `sequence`, the order of registration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct IssuerEntry {
    /// Hash of its subject.
    name: u64,
    /// Hash of its key identifier, or [`ANY_KEY`].
    key_id: u64,
    sequence: u64,
    owner: u32,
    /// Which CA of the owner it is.
    position: u8,
}

/// The parts of a CA certificate that verification needs, in DER with their tags.
#[derive(PartialEq)]
struct OwnedCa {
    /// See [`IssuerEntry`].
    name: u64,
    /// The hashes of its possible key identifiers: see [`OwnedCas::key_ids`].
    key_ids: [u64; 4],
    sequence: u64,
    subject: Box<[u8]>,
    spki: Box<[u8]>,
    /// Without its tag.
    name_constraints: Option<Box<[u8]>>,
    not_before: SystemTime,
    not_after: SystemTime,
    /// Present if another CA has issued this one.
    intermediate: Option<Box<Intermediate>>,
    serial: Option<Box<IssuerAndSerial>>,
}

/// Identifies the issuer of an intermediate CA, with the same hashes as in [`IssuerEntry`].
#[derive(PartialEq)]
struct Intermediate {
    parent_name: u64,
    parent_key_id: u64,
    der: Box<[u8]>,
}

impl OwnedCas {
    /// Replaces the CAs of an owner by these certificates in DER. This takes the same time however
    /// many owners there are. Each has a sequence number, which orders the CAs of all owners by the
    /// time of their registration.
    ///
    /// Returns an error for each unusable CA. The usable ones replace the previous CAs even then: a
    /// CA that its owner has removed must not stay trusted because its successor is unusable.
    /// [`crate::CaCertificate::parse_all`] finds these errors in advance, except that a key has
    /// another owner. Expired CAs are kept, so that their clients learn why they are refused.
    ///
    /// Call this, [`Self::remove`] and [`Self::replace_all`] from one thread at a time.
    #[must_use = "the owner's clients are refused if its CA is not used"]
    pub fn set(
        &self,
        owner: u32,
        cas: impl IntoIterator<Item = (u64, impl AsRef<[u8]>)>,
    ) -> Vec<CaError> {
        let (cas, mut errors) = self.parse_cas(cas);
        self.index.write().set(owner, cas, &mut errors);
        errors
    }

    /// Removes all CAs of an owner.
    pub fn remove(&self, owner: u32) {
        self.index.write().set(owner, Vec::new(), &mut Vec::new());
    }

    /// Replaces the CAs of all owners, as at startup. Handshakes continue meanwhile. If a key has
    /// several owners, the first one gets it.
    ///
    /// Returns the owners with unusable CAs, as [`Self::set`] does.
    #[must_use = "an owner's clients are refused if its CA is not used"]
    pub fn replace_all<C, D>(&self, all: impl IntoIterator<Item = (u32, C)>) -> Vec<(u32, CaError)>
    where
        C: IntoIterator<Item = (u64, D)>,
        D: AsRef<[u8]>,
    {
        let mut index = CaIndex::default();
        let mut refused = Vec::new();
        for (owner, cas) in all {
            let (cas, mut errors) = self.parse_cas(cas);
            index.set(owner, cas, &mut errors);
            refused.extend(errors.into_iter().map(|error| (owner, error)));
        }
        let mut current = self.index.write();
        index.generation = current.generation + 1;
        let previous = std::mem::replace(&mut *current, index);
        drop(current);
        // Freeing a large index is slow, so do it after releasing the lock.
        drop(previous);
        refused
    }

    /// A counter that rises with each change of the CAs. Live connections must then be checked with
    /// [`crate::ServerTls::still_owned`].
    pub fn generation(&self) -> u64 {
        self.index.read().generation
    }

    /// From now on, no file CA accepts a certificate that has one of these CA keys on its path.
    pub fn bar(&self, keys_sha256: impl IntoIterator<Item = [u8; 32]>) {
        self.barred.write().extend(keys_sha256);
    }

    /// All keys that were given to [`Self::bar`].
    pub fn barred(&self) -> BTreeSet<[u8; 32]> {
        self.barred.read().clone()
    }

    pub(crate) fn is_barred(&self, key: &KeyHash) -> bool {
        self.barred.read().contains(key)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.index.read().owners.is_empty()
    }

    pub(crate) fn owner_of(&self, key: &KeyHash) -> Option<u32> {
        self.index.read().by_key.get(key).copied()
    }

    /// Whether a certificate belongs to `owner`. `issuer_keys` is its path, from its issuer up to
    /// the trusted CA. That CA must belong to `owner`, and no CA below it may have an owner.
    pub(crate) fn is_nearest_owner(&self, owner: Option<u32>, issuer_keys: &[KeyHash]) -> bool {
        if owner.is_none() && issuer_keys.iter().any(|key| self.is_barred(key)) {
            return false;
        }
        let index = self.index.read();
        let Some((ca, intermediates)) = issuer_keys.split_last() else {
            return owner.is_none();
        };
        index.by_key.get(ca).copied() == owner
            && !intermediates
                .iter()
                .any(|key| index.by_key.contains_key(key))
    }

    /// The CAs that may have issued one of these certificates, and whether further candidates were
    /// left out because of [`MAX_CANDIDATES`].
    pub(crate) fn issuers(&self, chain: &[CertificateDer<'_>]) -> (Anchors, bool) {
        let mut found = Anchors::default();
        if self.is_empty() {
            return (found, false);
        }
        // Collect what to look up, as hashes of a name and a key identifier: the CA certificates in
        // the chain (`presented`), and the issuer of each certificate (`named`).
        let (mut presented, mut named) = (Vec::new(), Vec::new());
        for cert in chain.iter().filter_map(|der| parse(der).ok()) {
            if cert.is_ca() {
                let [key_id, ..] = self.key_ids(&cert);
                presented.push((self.hasher.hash_one(cert.subject().as_raw()), key_id));
            }
            let key_id = authority_key_id(&cert).map_or(ANY_KEY, |id| self.hash_key_id(id));
            named.push((self.hasher.hash_one(cert.issuer().as_raw()), key_id));
        }
        let index = self.index.read();
        // An unknown key identifier may have been computed in another way: search by name alone.
        let named = named.into_iter().map(|(name, key_id)| {
            let is_known = candidates(&index.by_issuer, name, key_id).next().is_some();
            (name, if is_known { key_id } else { ANY_KEY })
        });
        let (mut entries, mut has_more) = (Vec::new(), false);
        for (name, key_id) in presented.into_iter().chain(named) {
            let mut candidates = candidates(&index.by_issuer, name, key_id);
            for entry in candidates.by_ref().take(MAX_CANDIDATES) {
                if !entries.contains(&entry) {
                    entries.push(entry);
                }
            }
            has_more |= candidates.next().is_some();
        }
        for (owner, position) in entries {
            let cas = index.owners.get(&owner);
            if let Some(ca) = cas.and_then(|cas| cas.get(usize::from(position))) {
                found.anchors.push(ca.anchor());
                found.details.push(ca.details(owner));
            }
        }
        (found, has_more)
    }

    /// Whether `parent` has issued a CA of another owner than `owner`. Tries at most
    /// [`MAX_CANDIDATES`] CAs for each key identifier.
    pub(crate) fn has_issued_ca_of_other_owner(
        &self,
        parent: &X509Certificate<'_>,
        owner: Option<u32>,
    ) -> bool {
        let name = self.hasher.hash_one(parent.subject().as_raw());
        let index = self.index.read();
        let key_ids = self.key_ids(parent).into_iter().chain([ANY_KEY]);
        let entries = key_ids
            .flat_map(|key_id| candidates(&index.by_parent, name, key_id).take(MAX_CANDIDATES));
        entries
            .filter(|(other, _)| Some(*other) != owner)
            .filter_map(|(other, position)| index.owners.get(&other)?.get(usize::from(position)))
            .filter_map(|ca| parse(&ca.intermediate.as_ref()?.der).ok())
            .any(|cert| is_signed_by(&cert, parent.public_key().raw))
    }

    /// The owner and the key of each CA that `parent` has issued.
    pub(crate) fn issued_by(&self, parent: &AnchorDetails) -> Vec<(u32, KeyHash)> {
        let name = self.hasher.hash_one(parent.subject_der.as_slice());
        let index = self.index.read();
        let issued = |(owner, position): (u32, u8)| {
            let ca = index.owners.get(&owner)?.get(usize::from(position))?;
            let cert = parse(&ca.intermediate.as_ref()?.der).ok()?;
            is_signed_by(&cert, &parent.spki).then(|| (owner, key_hash(&ca.spki)))
        };
        let named = candidates(&index.by_parent, name, ANY_KEY);
        named.filter_map(issued).collect()
    }

    fn parse_cas(
        &self,
        cas: impl IntoIterator<Item = (u64, impl AsRef<[u8]>)>,
    ) -> (Vec<OwnedCa>, Vec<CaError>) {
        let (mut usable, mut errors) = (Vec::new(), Vec::new());
        for (sequence, der) in cas {
            match self.parse_ca(sequence, &CertificateDer::from(der.as_ref())) {
                Ok(ca) => usable.push(ca),
                Err(error) => errors.push(error),
            }
        }
        (usable, errors)
    }

    fn parse_ca(&self, sequence: u64, der: &CertificateDer<'_>) -> Result<OwnedCa, CaError> {
        let (cert, anchor) = ca_certificate::check(der)?;
        let intermediate =
            (cert.issuer().as_raw() != cert.subject().as_raw()).then(|| Intermediate {
                parent_name: self.hasher.hash_one(cert.issuer().as_raw()),
                parent_key_id: authority_key_id(&cert).map_or(ANY_KEY, |id| self.hash_key_id(id)),
                der: der.to_vec().into(),
            });
        Ok(OwnedCa {
            intermediate: intermediate.map(Box::new),
            serial: IssuerAndSerial::of_subordinate(&cert).map(Box::new),
            name: self.hasher.hash_one(cert.subject().as_raw()),
            key_ids: self.key_ids(&cert),
            sequence,
            subject: cert.subject().as_raw().into(),
            spki: cert.public_key().raw.into(),
            name_constraints: anchor.name_constraints.map(|der| der.as_ref().into()),
            not_before: system_time(cert.validity().not_before),
            not_after: system_time(cert.validity().not_after),
        })
    }

    /// The identifiers that the usual tools give to the key of a CA. They only select candidates,
    /// so SHA-1 is harmless.
    fn key_ids(&self, ca: &X509Certificate<'_>) -> [u64; 4] {
        let key = ca.public_key();
        let (bits, sha1) = (&*key.subject_public_key.data, &SHA1_FOR_LEGACY_USE_ONLY);
        [
            (&SHA256, key.raw),
            (&SHA256, bits),
            (sha1, key.raw),
            (sha1, bits),
        ]
        .map(|(algorithm, input)| self.hash_key_id(digest(algorithm, input).as_ref()))
    }

    fn hash_key_id(&self, key_id: &[u8]) -> u64 {
        let compared = key_id.get(..KEY_ID_BYTES).unwrap_or(key_id);
        self.hasher.hash_one(compared).max(ANY_KEY + 1)
    }
}

impl fmt::Debug for OwnedCas {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let index = self.index.read();
        f.debug_struct("OwnedCas")
            .field("owners", &index.owners.len())
            .field("generation", &index.generation)
            .finish_non_exhaustive()
    }
}

impl CaIndex {
    /// Replaces the CAs of an owner in all indexes. CAs whose keys have another owner, and those
    /// beyond the limit, are left out and reported in `errors`.
    fn set(&mut self, owner: u32, mut cas: Vec<OwnedCa>, errors: &mut Vec<CaError>) {
        cas.retain(|ca| match self.by_key.get(&key_hash(&ca.spki)) {
            Some(other) if *other != owner => {
                errors.push(CaError::HasOwner {
                    subject: ca.details(owner).subject(),
                    owner: *other,
                });
                false
            }
            _ => true,
        });
        if cas.len() > MAX_CAS {
            errors.push(CaError::TooMany { limit: MAX_CAS });
            cas.truncate(MAX_CAS);
        }
        let previous = self.owners.get(&owner).map(Box::as_ref).unwrap_or_default();
        if previous == cas {
            return;
        }
        self.generation += 1;
        let previous = self.owners.remove(&owner).unwrap_or_default();
        for (position, ca) in POSITIONS.zip(&previous) {
            self.by_key.remove(&key_hash(&ca.spki));
            for entry in ca.entries(owner, position) {
                self.by_issuer.remove(&entry);
            }
            for entry in ca.parent_entries(owner, position) {
                self.by_parent.remove(&entry);
            }
        }
        for (position, ca) in POSITIONS.zip(&cas) {
            self.by_key.insert(key_hash(&ca.spki), owner);
            self.by_issuer.extend(ca.entries(owner, position));
            self.by_parent.extend(ca.parent_entries(owner, position));
        }
        if !cas.is_empty() {
            self.owners.insert(owner, cas.into());
        }
    }
}

/// The CAs with this name and key identifier, the earliest first. Each is an owner and a
/// position.
fn candidates(
    entries: &BTreeSet<IssuerEntry>,
    name: u64,
    key_id: u64,
) -> impl Iterator<Item = (u32, u8)> {
    let first = IssuerEntry {
        name,
        key_id,
        sequence: 0,
        owner: 0,
        position: 0,
    };
    entries
        .range(first..)
        .take_while(move |entry| (entry.name, entry.key_id) == (name, key_id))
        .map(|entry| (entry.owner, entry.position))
}

impl OwnedCa {
    /// This CA's entries in [`CaIndex::by_issuer`].
    fn entries(&self, owner: u32, position: u8) -> impl Iterator<Item = IssuerEntry> {
        let key_ids = self.key_ids.into_iter().chain([ANY_KEY]);
        key_ids.map(move |key_id| IssuerEntry {
            name: self.name,
            key_id,
            sequence: self.sequence,
            owner,
            position,
        })
    }

    /// This CA's entries in [`CaIndex::by_parent`]; none for a root CA.
    fn parent_entries(&self, owner: u32, position: u8) -> impl Iterator<Item = IssuerEntry> {
        self.intermediate.iter().flat_map(move |ca| {
            [ca.parent_key_id, ANY_KEY].map(|key_id| IssuerEntry {
                name: ca.parent_name,
                key_id,
                sequence: self.sequence,
                owner,
                position,
            })
        })
    }

    fn anchor(&self) -> TrustAnchor<'static> {
        let constraints = self.name_constraints.as_ref();
        TrustAnchor {
            subject: der_content(&self.subject).to_vec().into(),
            subject_public_key_info: der_content(&self.spki).to_vec().into(),
            name_constraints: constraints.map(|der| der.to_vec().into()),
        }
    }

    fn details(&self, owner: u32) -> AnchorDetails {
        AnchorDetails {
            subject_der: self.subject.to_vec(),
            not_before: self.not_before,
            not_after: self.not_after,
            key_sha256: key_hash(&self.spki),
            spki: self.spki.to_vec(),
            non_ca_der: None,
            subordinate_der: None,
            serial: self.serial.as_deref().cloned(),
            owner: Some(owner),
        }
    }
}

/// A DER value without its tag and length, as webpki expects it.
fn der_content(der: &[u8]) -> &[u8] {
    Any::from_der(der)
        .map(|(_, value)| value.data)
        .unwrap_or_default()
}

fn authority_key_id<'a>(cert: &'a X509Certificate<'_>) -> Option<&'a [u8]> {
    let mut extensions = cert.extensions().iter();
    extensions.find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::AuthorityKeyIdentifier(id) => id.key_identifier.as_ref().map(|id| id.0),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Ca, CaCertificate};

    fn contents(cas: &OwnedCas) -> (Vec<IssuerEntry>, BTreeSet<(KeyHash, u32)>, usize) {
        let index = cas.index.read();
        let keys = index.by_key.iter().map(|(key, owner)| (*key, *owner));
        let owned = index.owners.values().map(|cas| cas.len());
        let entries = index.by_issuer.iter().copied().collect();
        (entries, keys.collect(), owned.sum())
    }

    #[test]
    fn replaced_and_removed_cas_leave_no_index_entries() {
        let der = |name: &str| {
            let pem = Ca::for_tenant(name).unwrap().cert_pem().to_owned();
            let mut found = CaCertificate::parse_all(pem.as_bytes(), SystemTime::now()).unwrap();
            found.remove(0).der
        };
        let all = ["a", "a", "c", "d"].map(der);
        let [a, b, c, d] = all.each_ref().map(|der| (1, der));
        let cas = OwnedCas::default();
        assert_eq!(cas.set(1, [a, b, c]), []);
        assert_eq!(cas.set(2, [d]), []);
        let before = contents(&cas);
        let generation = cas.generation();
        // The same again is no change.
        assert_eq!(cas.set(1, [a, b, c]), []);
        assert_eq!(cas.generation(), generation);
        // Four changes that end with the first CAs restore the first index.
        assert_eq!(cas.set(1, [c]), []);
        assert_eq!(cas.set(3, [a, b]), []);
        cas.remove(3);
        assert_eq!(cas.set(1, [a, b, c]), []);
        assert_eq!(contents(&cas), before);
        assert_eq!(cas.generation(), generation + 4);
        let all = [(1, vec![a, b, c]), (2, vec![d])];
        assert_eq!(cas.replace_all(all), []);
        assert_eq!(contents(&cas), before);
        assert_eq!(
            cas.set(1, [a, b, c, a, b]),
            [CaError::TooMany { limit: MAX_CAS }]
        );
        for owner in 1..=2 {
            cas.remove(owner);
        }
        assert!(cas.is_empty());
        assert_eq!(contents(&cas), Default::default());
    }
}
