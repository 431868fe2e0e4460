//! The proof that the holder of a client CA's key consents to its registration for a tenant.
//!
//! A CA's certificate is public, and the CA decides which tenant a client reaches. Without a proof,
//! an attacker could register a victim's CA and so receive the victim's clients and their writes.
//!
//! A [`Consent`] is a short text that describes the whole registration. The proof is an ordinary
//! client certificate of the CA, whose common name has the digest of that text.
//!
//! With ECDSA, an attacker can compute a second public key that verifies an existing signature. The
//! text covers the CA's key, so an existing proof is not valid for such a key.

use std::fmt;
use std::path::Path;
use std::str::FromStr;
use std::time::{Duration, SystemTime};

use crate::pem_file::{CERTIFICATE, labelled};
use crate::webpki_limits::WebpkiLimit;
use rustls_pki_types::CertificateDer;
use webpki::KeyUsage;

use crate::ca::{Ca, read_key, verify_issued_by};
use crate::ca_certificate::{CaCertificate, MAX_CAS, MAX_INPUT_BYTES};
use crate::error::{CertRejection, IssueError};
use crate::identity::LeafNames;
use crate::issue::LeafRequest;
use crate::provider::sha256;

const NAME_PREFIX: &str = "holdfast-proof-";
/// With the prefix, the common name has 63 characters. It fits X.520's limit, and is a DNS label
/// for issuers that require one.
const DIGEST_BYTES: usize = 24;
/// Long enough to hand a proof to an administrator.
const PROOF_VALIDITY: Duration = Duration::from_secs(7 * 24 * 3600);

/// Identifies one change of one tenant's CAs. Its text is `<name>/<uid>/<cluster>/<generation>`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Challenge {
    /// The tenant's name.
    pub name: String,
    /// The tenant's UID, which the server has chosen at random.
    pub uid: u128,
    /// The cluster's id.
    pub cluster: u64,
    /// How many registrations the tenant has had. With 0, no client has ever had access.
    pub generation: u64,
}

impl fmt::Display for Challenge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}/{:032x}/{:016x}/{}",
            self.name, self.uid, self.cluster, self.generation
        )
    }
}

impl FromStr for Challenge {
    type Err = ProofError;

    fn from_str(text: &str) -> Result<Self, ProofError> {
        let parsed = || {
            let [name, uid, cluster, generation] = text.split('/').collect::<Vec<_>>()[..] else {
                return None;
            };
            let is_label = name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-');
            Some(Self {
                name: is_label.then(|| name.to_owned())?,
                uid: u128::from_str_radix(uid, 16).ok()?,
                cluster: u64::from_str_radix(cluster, 16).ok()?,
                generation: generation.parse().ok()?,
            })
        };
        parsed().ok_or_else(|| ProofError::Challenge(text.to_owned()))
    }
}

/// Why a CA has no valid proof.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProofError {
    /// The text is not a [`Challenge`].
    #[error("{0:?} is not a challenge: `holdfastctl tenant get` shows it")]
    Challenge(String),
    /// The proofs are damaged or too large.
    #[error("the proofs must be certificates in PEM, of at most {MAX_INPUT_BYTES} bytes together")]
    Unreadable,
    /// The CA has issued none of the proofs for this registration.
    #[error(
        "the CA {subject:?} needs a proof of its owner's consent: a client certificate that it has issued for the common name {common_name}"
    )]
    Missing {
        /// Subject of the CA.
        subject: String,
        /// See [`Consent::common_name`].
        common_name: String,
    },
    /// A proof was issued for another registration. Has the common name that this one needs.
    #[error(
        "a proof is for another registration: the challenge, the CAs, their order or --accept-platform-ca differ; this one needs the common name {0}"
    )]
    OtherRegistration(String),
    /// A proof has the right name, but is not valid.
    #[error("a proof is refused: {0}")]
    Refused(CertRejection),
}

/// Everything that the owner of a CA consents to.
#[derive(Debug, Clone)]
pub struct Consent {
    /// The tenant, and which change of its CAs this is.
    pub challenge: Challenge,
    /// All CAs that the tenant has afterwards.
    pub cas: Vec<CaCertificate>,
    /// Whether the platform's CA can name users of the tenant afterwards.
    pub accepts_platform_ca: bool,
}

impl Consent {
    /// The common name of the proofs. `docs/operations/certificates.md` specifies it for other
    /// programs.
    pub fn common_name(&self) -> String {
        let mut lines = vec![
            "holdfast client CA registration 1".to_owned(),
            self.challenge.to_string(),
            format!("accepts-platform-ca={}", self.accepts_platform_ca),
        ];
        lines.extend(self.cas.iter().map(fingerprint));
        let digest = sha256((lines.join("\n") + "\n").as_bytes());
        format!(
            "{NAME_PREFIX}{}",
            hex::encode(&digest.as_ref()[..DIGEST_BYTES])
        )
    }

    /// Issues the proofs of the CAs that have the key in this PEM file. Returns them in PEM.
    ///
    /// # Errors
    ///
    /// The file cannot be read, or its key is that of none of the CAs.
    pub fn prove(&self, key_file: &Path) -> Result<String, IssueError> {
        let refused = |reason| IssueError::Request(format!("{} {reason}", key_file.display()));
        let mut proofs = String::new();
        for cert in &self.cas {
            // Each CA owns its key, and a key cannot be cloned.
            let key = read_key(key_file)?.ok_or_else(|| refused("does not exist"))?;
            if let Some(ca) = Ca::from_der(cert.der.clone().into(), key)? {
                proofs += &self.proof_by(&ca)?;
            }
        }
        if proofs.is_empty() {
            return Err(refused("is not the key of one of the given CAs"));
        }
        Ok(proofs)
    }

    /// Issues the proof of one of the CAs, in PEM.
    ///
    /// # Errors
    ///
    /// The certificate library fails.
    pub fn proof_by(&self, ca: &Ca) -> Result<String, IssueError> {
        let request = LeafRequest::client(self.common_name()).valid_for(PROOF_VALIDITY);
        Ok(ca.issue(&request)?.cert_pem)
    }

    /// Checks that `ca` itself has issued one of the proofs. A CA below it cannot consent for it.
    /// Certificates with other names are ignored, such as the chain that an issuer appends.
    ///
    /// # Errors
    ///
    /// [`ProofError`].
    pub fn verify(
        &self,
        ca: &CaCertificate,
        proof_pem: &str,
        now: SystemTime,
    ) -> Result<(), ProofError> {
        if proof_pem.len() > MAX_INPUT_BYTES {
            return Err(ProofError::Unreadable);
        }
        let all =
            labelled(proof_pem.as_bytes(), CERTIFICATE).map_err(|_| ProofError::Unreadable)?;
        let all = Vec::from_iter(all.into_iter().map(CertificateDer::from));
        let common_name = self.common_name();
        let name_of = |der: &CertificateDer<'_>| LeafNames::parse(der).ok()?.common_name;
        let proofs = all
            .iter()
            .filter(|der| name_of(der).as_ref() == Some(&common_name));
        // Prepare the most helpful error for the case that no proof is accepted.
        let mut names = all.iter().filter_map(name_of);
        let mut refusal = names
            .any(|name| name.starts_with(NAME_PREFIX) && name != common_name)
            .then(|| ProofError::OtherRegistration(common_name.clone()));
        let issuer = CertificateDer::from(ca.der.as_slice());
        for proof in proofs.take(MAX_CAS) {
            let verified = verify_issued_by(proof, &issuer, KeyUsage::client_auth(), now);
            let anchor = webpki::anchor_from_trusted_cert(&issuer).ok();
            let rejection = |error| {
                let limit = WebpkiLimit::of_path(&error, proof, &[], anchor.as_slice());
                limit.map_or_else(
                    || CertRejection::from_webpki(&error),
                    CertRejection::Unsupported,
                )
            };
            match verified.map_err(rejection) {
                Ok(()) => return Ok(()),
                // This proof may be that of another CA in the same registration.
                Err(CertRejection::UnknownIssuer | CertRejection::BadSignature) => {}
                Err(invalid) => refusal = Some(ProofError::Refused(invalid)),
            }
        }
        Err(refusal.unwrap_or_else(|| ProofError::Missing {
            subject: ca.subject.clone(),
            common_name,
        }))
    }
}

/// What the owner of a CA reads before issuing a proof.
impl fmt::Display for Consent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let challenge = &self.challenge;
        writeln!(f, "tenant: {}", challenge.name)?;
        writeln!(f, "UID: {:032x}", challenge.uid)?;
        writeln!(f, "cluster: {:x}", challenge.cluster)?;
        f.write_str(match challenge.generation {
            0 => "state: new; no client has had access yet\n",
            _ => "state: in use; its present users and passwords keep their access\n",
        })?;
        for ca in &self.cas {
            writeln!(
                f,
                "client CA: SHA-256 {}, {:?}",
                fingerprint(ca),
                ca.subject
            )?;
        }
        writeln!(f, "accepts platform CA: {}", self.accepts_platform_ca)?;
        writeln!(f, "common name of the proof: {}", self.common_name())
    }
}

fn fingerprint(ca: &CaCertificate) -> String {
    ca_fingerprint(&ca.der)
}

/// The SHA-256 of a CA's certificate, as a [`Consent`] shows it.
pub fn ca_fingerprint(der: &[u8]) -> String {
    hex::encode(sha256(der).as_ref())
}
