//! How a revocation names a certificate.

use crate::{key_material::parse, provider::key_hash};
use x509_parser::prelude::X509Certificate;

/// Identifies a certificate (RFC 5280, section 4.1.2.2).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IssuerAndSerial {
    /// The serial number in lower-case hexadecimal without leading zeros.
    pub hex: String,
    /// SHA-256 of the issuer's name in DER.
    pub issuer_sha256: [u8; 32],
}

impl IssuerAndSerial {
    pub(crate) fn new(issuer_sha256: [u8; 32], serial: &[u8]) -> Self {
        let hex = without_leading_zeros(&hex::encode(serial));
        Self { hex, issuer_sha256 }
    }

    pub(crate) fn of(cert: &X509Certificate<'_>) -> Self {
        Self::new(key_hash(cert.issuer().as_raw()), cert.raw_serial())
    }

    /// `None` for a root CA.
    pub(crate) fn of_subordinate(ca: &X509Certificate<'_>) -> Option<Self> {
        (ca.subject().as_raw() != ca.issuer().as_raw()).then(|| Self::of(ca))
    }
}

/// What binds a revocation list to the certificates of a CA. The list is signed with the CA's key,
/// and the certificates repeat the CA's name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct CaKey {
    /// As in [`IssuerAndSerial::issuer_sha256`].
    pub name_sha256: [u8; 32],
    /// The SubjectPublicKeyInfo in DER.
    pub public_key: Vec<u8>,
}

impl CaKey {
    /// `None` if `der` is no certificate.
    pub fn of_certificate(der: &[u8]) -> Option<Self> {
        let cert = parse(der).ok()?;
        Some(Self {
            name_sha256: key_hash(cert.subject().as_raw()),
            public_key: cert.public_key().raw.to_vec(),
        })
    }
}

/// Converts a serial number that a user has typed to the form of [`IssuerAndSerial::hex`]. OpenSSL
/// prints upper case, leading zeros and sometimes colons. `None` if it is not hexadecimal.
pub fn normalize_serial(text: &str) -> Option<String> {
    let digits = text.replace(':', "").to_ascii_lowercase();
    let is_hex = !digits.is_empty() && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
    is_hex.then(|| without_leading_zeros(&digits))
}

/// The result of [`normalize_serial`] for a serial number in decimal, as cfssl and step print it.
/// `None` if the text is not a decimal number.
pub fn decimal_serial(text: &str) -> Option<String> {
    // A serial number has up to 160 bits. The least significant byte comes first.
    let mut bytes = Vec::<u8>::new();
    for digit in text.chars() {
        let mut carry = digit.to_digit(10)?;
        for byte in &mut bytes {
            carry += u32::from(*byte) * 10;
            (*byte, carry) = (carry as u8, carry >> 8);
        }
        bytes.push(carry as u8);
    }
    normalize_serial(&String::from_iter(
        bytes.iter().rev().map(|byte| format!("{byte:02x}")),
    ))
}

/// Whether a serial number has too many decimal digits to be hexadecimal. Of a million random
/// hexadecimal numbers of that length, fewer than one has no letter.
pub fn is_surely_decimal(text: &str) -> bool {
    text.len() >= 30 && text.bytes().all(|byte| byte.is_ascii_digit())
}

fn without_leading_zeros(digits: &str) -> String {
    match digits.trim_start_matches('0') {
        "" => "0".to_owned(),
        significant => significant.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_decimal_serial_of_any_length_is_converted_and_other_text_is_refused() {
        let largest = decimal_serial("1461501637330902918203684832716283019655932542975");
        assert_eq!(largest, Some("f".repeat(40)));
        for (text, expected) in [("02800", Some("af0")), ("1a", None), ("", None)] {
            assert_eq!(decimal_serial(text).as_deref(), expected, "{text}");
        }
    }

    #[test]
    fn a_serial_in_the_forms_of_openssl_is_normalized_and_other_text_is_refused() {
        for (text, expected) in [
            ("00:0A:F0", Some("af0")),
            ("00", Some("0")),
            (":", None),
            ("0x1", None),
        ] {
            assert_eq!(normalize_serial(text).as_deref(), expected, "{text}");
        }
    }
}
