//! The identity in a certificate.

use std::{net::IpAddr, sync::Arc, time::SystemTime};

use rustls_pki_types::{CertificateDer, ServerName};
use x509_parser::{
    asn1_rs::Tag,
    extensions::GeneralName,
    x509::{AttributeTypeAndValue, X509Name},
};

use crate::{
    error::CertRejection,
    issue_time::issued_at,
    key_material::{parse, system_time},
    provider::{KeyHash, key_hash, sha256},
    serial::{CaKey, IssuerAndSerial},
};

/// Maximum subject alternative names of a certificate.
const MAX_SANS: usize = 64;
/// Maximum length of a name in bytes: SPIFFE ids end at 2048 (SPIFFE-ID §2.3).
const MAX_NAME_BYTES: usize = 2048;
/// Maximum length of a common name in bytes. X.520 says 64 characters; certificates of machines
/// exceed that.
const MAX_COMMON_NAME_BYTES: usize = 256;

/// The holder of a verified certificate: a client, or another member on either side of a
/// connection.
///
/// [`crate::accept`] and [`crate::PeerTls::connect`] create one after verifying the certificate and
/// the possession of its key. Only such an identity authenticates a caller. Its names have no
/// control characters, and are bounded in number and length.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct CertificateIdentity {
    /// The subject's common name, if it has exactly one that is not empty. etcd's user name.
    pub common_name: Option<String>,
    /// URI alternative names, as in the certificate.
    pub uri_sans: Vec<String>,
    /// DNS alternative names, as in the certificate.
    pub dns_sans: Vec<String>,
    /// Address alternative names.
    pub ip_sans: Vec<IpAddr>,
    /// Serial number in lower-case hexadecimal without leading zeros.
    pub serial_hex: String,
    /// SHA-256 of the certificate in lower-case hexadecimal.
    pub fingerprint_sha256: String,
    /// Issuer and serial number of each presented certificate, the leaf first, and of the trusted
    /// CA if it is an intermediate. Revoking any of them revokes this identity.
    pub serials: Vec<IssuerAndSerial>,
    /// When the certificate was issued, if it states that; otherwise `not_before`.
    pub issued_at: SystemTime,
    /// When the certificate's validity begins.
    pub not_before: SystemTime,
    /// When the identity expires: the earliest expiry on the verified path from the certificate to
    /// its CA.
    pub not_after: SystemTime,
    /// SHA-256 of the public key (SubjectPublicKeyInfo) of the CA at the end of the verified path,
    /// in lower-case hexadecimal. Distinguishes two CAs that issue the same common name.
    pub ca_key_sha256: String,
    /// The tenant that registered that CA (see [`crate::OwnedCas`]); `None` for a CA from the
    /// listener's CA files. The names above apply within that tenant: its `root` is not the
    /// platform's `root`.
    pub ca_owner: Option<u32>,
    /// See [`Issuers::keys`].
    pub(crate) issuer_keys: Vec<KeyHash>,
    /// The certificates as presented, leaf first, to be verified again.
    pub(crate) chain: Arc<[CertificateDer<'static>]>,
    /// The name to which this side connected; `None` if the holder opened the connection.
    pub(crate) dialled_host: Option<ServerName<'static>>,
}

impl CertificateIdentity {
    /// Reads the identity that a chain (DER, leaf first) claims. Nothing is verified, so the result
    /// names no CA and must not authenticate a caller.
    ///
    /// # Errors
    ///
    /// The chain is empty, or the leaf cannot be parsed or has invalid names.
    pub fn unverified(chain: &[impl AsRef<[u8]>]) -> Result<Self, CertRejection> {
        let chain = borrowed_chain(chain);
        let leaf = chain.first().ok_or_else(|| malformed("empty chain"))?;
        let names = LeafNames::parse(leaf)?;
        let issuers = Issuers::unknown(names.not_after);
        Ok(names.into_identity(&chain, issuers))
    }

    /// The presented CAs that are on the verified path.
    pub fn presented_cas(&self) -> impl Iterator<Item = CaKey> {
        let presented = self.chain.iter().skip(1);
        let cas = presented.filter_map(|der| CaKey::of_certificate(der));
        cas.filter(|ca| self.issuer_keys.contains(&key_hash(&ca.public_key)))
    }
}

/// Certificates in DER as the type that rustls takes.
pub(crate) fn borrowed_chain(chain: &[impl AsRef<[u8]>]) -> Vec<CertificateDer<'_>> {
    chain.iter().map(|der| der.as_ref().into()).collect()
}

/// The CAs on the verified path above a leaf.
pub(crate) struct Issuers {
    /// The first expiry among them.
    pub(crate) not_after: SystemTime,
    /// Their keys, from the issuer of the leaf to the trusted CA.
    pub(crate) keys: Vec<KeyHash>,
    /// The owner of the trusted CA.
    pub(crate) owner: Option<u32>,
    /// Issuer and serial number of the trusted CA if it is an intermediate, because clients need
    /// not present it.
    pub(crate) serial: Option<IssuerAndSerial>,
}

impl Issuers {
    /// For certificates that are not verified, or will be later.
    fn unknown(not_after: SystemTime) -> Self {
        Self {
            not_after,
            keys: Vec::new(),
            owner: None,
            serial: None,
        }
    }
}

/// The data in the leaf certificate alone.
pub(crate) struct LeafNames {
    pub(crate) common_name: Option<String>,
    pub(crate) uri_sans: Vec<String>,
    pub(crate) dns_sans: Vec<String>,
    pub(crate) ip_sans: Vec<IpAddr>,
    pub(crate) serial: IssuerAndSerial,
    pub(crate) issued_at: SystemTime,
    pub(crate) not_before: SystemTime,
    pub(crate) not_after: SystemTime,
    /// Whether the extended key usage names clientAuth; `None` without the extension.
    pub(crate) client_auth: Option<bool>,
    /// The same for serverAuth.
    pub(crate) server_auth: Option<bool>,
}

impl LeafNames {
    /// Reads the names in an untrusted certificate.
    pub(crate) fn parse(der: &[u8]) -> Result<Self, CertRejection> {
        let cert = parse(der).map_err(CertRejection::Malformed)?;
        let mut names = Self {
            common_name: common_name(cert.subject())?,
            uri_sans: Vec::new(),
            dns_sans: Vec::new(),
            ip_sans: Vec::new(),
            serial: IssuerAndSerial::of(&cert),
            issued_at: issued_at(&cert),
            not_before: system_time(cert.validity().not_before),
            not_after: system_time(cert.validity().not_after),
            client_auth: None,
            server_auth: None,
        };
        let usage = cert
            .extended_key_usage()
            .map_err(|_| malformed("extended key usage"))?;
        names.client_auth = usage.as_ref().map(|usage| usage.value.client_auth);
        names.server_auth = usage.map(|usage| usage.value.server_auth);
        let sans = cert
            .subject_alternative_name()
            .map_err(|_| malformed("subject alternative names"))?;
        let Some(sans) = sans else {
            return Ok(names);
        };
        if sans.value.general_names.len() > MAX_SANS {
            return Err(CertRejection::Malformed(format!(
                "more than {MAX_SANS} subject alternative names"
            )));
        }
        for name in &sans.value.general_names {
            match name {
                GeneralName::URI(uri) => names.uri_sans.push(validated_name(uri, MAX_NAME_BYTES)?),
                GeneralName::DNSName(dns) => {
                    names.dns_sans.push(validated_name(dns, MAX_NAME_BYTES)?)
                }
                GeneralName::IPAddress(octets) => names.ip_sans.push(ip_address(octets)?),
                GeneralName::Invalid(..) => return Err(malformed("subject alternative name")),
                // Mail addresses, directory names and the like are not used as identities.
                _ => {}
            }
        }
        Ok(names)
    }

    /// Completes the names with data of the verified path.
    pub(crate) fn into_identity(
        self,
        chain: &[CertificateDer<'_>],
        issuers: Issuers,
    ) -> CertificateIdentity {
        let fingerprint_sha256 = chain
            .first()
            .map(|leaf| hex::encode(sha256(leaf).as_ref()))
            .unwrap_or_default();
        // Unparsable certificates can be skipped: they are not on the verified path.
        let ca_serials = chain
            .iter()
            .skip(1)
            .filter_map(|der| Some(IssuerAndSerial::of(&parse(der).ok()?)));
        CertificateIdentity {
            common_name: self.common_name,
            uri_sans: self.uri_sans,
            dns_sans: self.dns_sans,
            ip_sans: self.ip_sans,
            serial_hex: self.serial.hex.clone(),
            serials: [self.serial]
                .into_iter()
                .chain(ca_serials)
                .chain(issuers.serial)
                .collect(),
            issued_at: self.issued_at,
            fingerprint_sha256,
            not_before: self.not_before,
            not_after: self.not_after.min(issuers.not_after),
            ca_key_sha256: issuers.keys.last().map(hex::encode).unwrap_or_default(),
            ca_owner: issuers.owner,
            issuer_keys: issuers.keys,
            chain: chain.iter().map(|cert| cert.clone().into_owned()).collect(),
            dialled_host: None,
        }
    }
}

fn malformed(what: &str) -> CertRejection {
    CertRejection::Malformed(format!("unreadable {what}"))
}

/// Go uses the last of several common names, OpenSSL's tools the first. So several names are
/// refused, because the user would be ambiguous.
fn common_name(subject: &X509Name<'_>) -> Result<Option<String>, CertRejection> {
    let mut names = subject.iter_common_name();
    let Some(first) = names.next() else {
        return Ok(None);
    };
    if names.next().is_some() {
        return Err(CertRejection::Malformed("several common names".to_owned()));
    }
    let name = validated_name(&attribute_text(first)?, MAX_COMMON_NAME_BYTES)?;
    Ok((!name.is_empty()).then_some(name))
}

fn attribute_text(attribute: &AttributeTypeAndValue<'_>) -> Result<String, CertRejection> {
    let value = attribute.attr_value();
    let bytes = value.data;
    match value.tag() {
        Tag::Utf8String | Tag::PrintableString | Tag::Ia5String | Tag::NumericString => {
            std::str::from_utf8(bytes)
                .map(str::to_owned)
                .map_err(|_| malformed("common name"))
        }
        Tag::BmpString => String::from_utf16be(bytes).map_err(|_| malformed("common name")),
        // Teletex strings have no single meaning outside ASCII.
        Tag::T61String if bytes.is_ascii() => Ok(bytes.iter().copied().map(char::from).collect()),
        _ => Err(malformed("common name")),
    }
}

/// Names are used in log lines, metric labels and comparisons: none may have a NUL or a line break.
fn validated_name(name: &str, max_bytes: usize) -> Result<String, CertRejection> {
    if name.len() > max_bytes {
        return Err(CertRejection::Malformed(format!(
            "a name longer than {max_bytes} bytes"
        )));
    }
    if name.chars().any(char::is_control) {
        return Err(CertRejection::Malformed(
            "a name with control characters".to_owned(),
        ));
    }
    Ok(name.to_owned())
}

fn ip_address(octets: &[u8]) -> Result<IpAddr, CertRejection> {
    if let Ok(v4) = <[u8; 4]>::try_from(octets) {
        return Ok(IpAddr::from(v4));
    }
    if let Ok(v6) = <[u8; 16]>::try_from(octets) {
        return Ok(IpAddr::from(v6));
    }
    Err(malformed("address"))
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, DnValue, KeyPair, SanType};

    use super::*;

    fn leaf(change: impl FnOnce(&mut CertificateParams)) -> Vec<u8> {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params.distinguished_name = rcgen::DistinguishedName::new();
        change(&mut params);
        params.self_signed(&key).unwrap().der().to_vec()
    }

    fn reason(result: Result<LeafNames, CertRejection>) -> String {
        match result {
            Err(CertRejection::Malformed(reason)) => reason,
            Err(other) => panic!("{other}"),
            Ok(_) => panic!("accepted"),
        }
    }

    #[test]
    fn all_kinds_of_names_are_read() {
        let der = leaf(|params| {
            params.distinguished_name.push(DnType::CommonName, "alice");
            params.serial_number = Some(vec![0, 0x0a, 0xff].into());
            params.subject_alt_names = vec![
                SanType::URI("spiffe://td/tenant/a/user/b".try_into().unwrap()),
                SanType::DnsName("host.example".try_into().unwrap()),
                SanType::IpAddress("10.0.0.1".parse().unwrap()),
                SanType::IpAddress("::1".parse().unwrap()),
                SanType::Rfc822Name("a@b.c".try_into().unwrap()),
            ];
        });
        let names = LeafNames::parse(&der).unwrap();
        assert_eq!(names.common_name.as_deref(), Some("alice"));
        assert_eq!(names.uri_sans, ["spiffe://td/tenant/a/user/b"]);
        assert_eq!(names.dns_sans, ["host.example"]);
        assert_eq!(
            names.ip_sans,
            [
                "10.0.0.1".parse::<IpAddr>().unwrap(),
                "::1".parse().unwrap()
            ]
        );
        assert_eq!(names.serial.hex, "aff");
        assert_eq!(names.client_auth, None);
    }

    #[test]
    fn an_empty_common_name_is_none_and_a_bmp_one_is_decoded() {
        let der = leaf(|params| params.distinguished_name.push(DnType::CommonName, ""));
        assert_eq!(LeafNames::parse(&der).unwrap().common_name, None);
        let der = leaf(|params| {
            let name = rcgen::string::BmpString::try_from("zoë").unwrap();
            params
                .distinguished_name
                .push(DnType::CommonName, DnValue::BmpString(name));
        });
        assert_eq!(
            LeafNames::parse(&der).unwrap().common_name.as_deref(),
            Some("zoë")
        );
    }

    #[test]
    fn names_that_could_deceive_are_refused() {
        let der = leaf(|params| {
            params
                .distinguished_name
                .push(DnType::CommonName, "root\0.evil.example");
        });
        assert!(reason(LeafNames::parse(&der)).contains("control"));
        let der = leaf(|params| {
            params
                .distinguished_name
                .push(DnType::CommonName, "r".repeat(257));
        });
        assert!(reason(LeafNames::parse(&der)).contains("longer"));
        let der = leaf(|params| {
            params.subject_alt_names = (0..=MAX_SANS)
                .map(|n| SanType::DnsName(format!("h{n}.example").try_into().unwrap()))
                .collect();
        });
        assert!(reason(LeafNames::parse(&der)).contains("more than"));
        let der = leaf(|params| {
            params.subject_alt_names = vec![SanType::URI("spiffe://td/\nuser".try_into().unwrap())];
        });
        assert!(reason(LeafNames::parse(&der)).contains("control"));
    }

    #[test]
    fn damaged_certificates_never_panic() {
        let der = leaf(|params| {
            params.distinguished_name.push(DnType::CommonName, "alice");
            params.subject_alt_names = vec![SanType::DnsName("host.example".try_into().unwrap())];
        });
        for cut in 0..der.len() {
            assert!(LeafNames::parse(&der[..cut]).is_err());
        }
        for position in 0..der.len() {
            for flip in [0x01, 0x80, 0xff] {
                let mut damaged = der.clone();
                damaged[position] ^= flip;
                // Whether it still parses depends on the position; it must only not panic.
                let _ = LeafNames::parse(&damaged);
            }
        }
    }
}
