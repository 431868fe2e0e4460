//! What tests of the registration of client CAs need: proofs, renewals and forgeries.

use std::error::Error;
use std::time::SystemTime;

use aws_lc_rs::{
    agreement::{ECDH_P256, PrivateKey},
    digest::{SHA256, digest},
    encoding::{AsBigEndian, EcPrivateKeyBin},
};
use rcgen::KeyPair;
use x509_parser::{asn1_rs::Any, num_bigint::BigUint, parse_x509_certificate, prelude::FromDer};

use super::ca::{TestCa, TestLeaf, ca_params, date};
use holdfast_certs::{
    CaCertificate, CertRejection, CertificateIdentity, Consent, ServerTls, certificate_pem,
};

/// The order of the group of P-256.
const ORDER: &[u8] = b"ffffffff00000000ffffffffffffffffbce6faada7179e84f3b9cac2fc632551";

/// The result of a handshake with this listener, for these certificates in PEM.
///
/// # Errors
///
/// The handshake would be refused.
pub fn verify_client_chain(
    tls: &ServerTls,
    pem: &str,
    now: SystemTime,
) -> Result<CertificateIdentity, CertRejection> {
    let blocks = pem::parse_many(pem).map_err(|e| CertRejection::Malformed(e.to_string()))?;
    let certificates = blocks.iter().filter(|block| block.tag() == "CERTIFICATE");
    let chain: Vec<_> = certificates.map(pem::Pem::contents).collect();
    tls.verify_client_chain(&chain, now)
}

impl TestCa {
    /// This CA's proof in PEM for a registration of the CAs in `ca_pem`.
    ///
    /// # Errors
    ///
    /// The challenge or the CAs cannot be read.
    pub fn proof(
        &self,
        challenge: &str,
        ca_pem: &str,
        accepts_platform_ca: bool,
    ) -> Result<String, Box<dyn Error>> {
        let consent = Consent {
            challenge: challenge.parse()?,
            cas: CaCertificate::parse_all(ca_pem.as_bytes(), SystemTime::UNIX_EPOCH)?,
            accepts_platform_ca,
        };
        Ok(self
            .issue(&TestLeaf::client(&consent.common_name()))?
            .cert_pem)
    }

    /// A self-signed CA with the key of this one.
    ///
    /// # Errors
    ///
    /// The library cannot make it.
    pub fn with_same_key(
        &self,
        common_name: &str,
        not_after: SystemTime,
    ) -> Result<Self, Box<dyn Error>> {
        let params = ca_params(common_name, self.params.not_before, date(not_after)?)?;
        let key = KeyPair::from_pem(&self.key.serialize_pem())?;
        Ok(Self {
            cert_pem: params.self_signed(&key)?.pem(),
            key,
            params,
            chain_pem: String::new(),
        })
    }

    /// This CA's certificate in PEM, but with the second key that verifies `leaf_pem`.
    ///
    /// For the signature (r, s) of the digest z by the key Q, that is -Q - (2z/r)G, which needs no
    /// secret. This function uses the private key only to avoid arithmetic on the curve.
    ///
    /// # Errors
    ///
    /// This CA has not issued the certificate.
    pub fn with_key_computed_from(&self, leaf_pem: &str) -> Result<String, Box<dyn Error>> {
        let leaf = pem::parse(leaf_pem)?;
        let (_, leaf) = parse_x509_certificate(leaf.contents())?;
        let (_, signature) = Any::from_der(&leaf.signature_value.data)?;
        let r = BigUint::from_bytes_be(Any::from_der(signature.data)?.1.data);
        let z = BigUint::from_bytes_be(digest(&SHA256, leaf.tbs_certificate.as_ref()).as_ref());
        let n = BigUint::parse_bytes(ORDER, 16).ok_or("the order is no number")?;
        let own = PrivateKey::from_private_key_der(&ECDH_P256, self.key.serialized_der())?;
        let own: EcPrivateKeyBin<'_> = own.as_be_bytes()?;
        // For the private key d, the second one is -(d + 2z/r) mod n, where 1/r is r^(n-2).
        let sum = BigUint::from_bytes_be(own.as_ref()) + z * 2u8 * r.modpow(&(&n - 2u8), &n);
        let mut second = (&n - sum % &n).to_bytes_le();
        second.resize(32, 0);
        second.reverse();
        let second = PrivateKey::from_private_key(&ECDH_P256, &second)?.compute_public_key()?;
        // Overwrite the public key in the CA's certificate.
        let (mut der, first) = (
            pem::parse(&self.cert_pem)?.into_contents(),
            self.key.public_key_raw(),
        );
        let at = der.windows(first.len()).position(|part| part == first);
        der[at.ok_or("the CA lacks its key")?..][..first.len()].copy_from_slice(second.as_ref());
        let (_, forged) = parse_x509_certificate(&der)?;
        if leaf.verify_signature(Some(forged.public_key())).is_err() {
            return Err("the CA has not issued the certificate".into());
        }
        Ok(certificate_pem(&der))
    }
}
