//! Verification of client certificates in the TLS handshake: chain, key usage and names.
//!
//! Input: mode; then
//!
//! * 0: certificates as arbitrary bytes (u16 length each);
//! * 1: the parts of a certificate (`certificate`), signed by the trusted CA;
//! * 2: the same, signed by another CA.
//!
//! An accepted certificate is issued by the trusted CA for clients, has at most one URI, and its
//! names are within the limits of `tls_identity`. A certificate of another CA is never accepted.

use super::tls_identity::{check_bounds, check_name};
use crate::certificate::{FOR_CLIENTS, authority, certificate};
use crate::input::Input;
use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
use base64::{Engine, engine::general_purpose::STANDARD};
use holdfast_certs::{ServerTls, ServerTlsSettings};
use holdfast_doubles::{TestCa, TestLeaf};
use std::sync::LazyLock;
use std::time::{Duration, SystemTime};

/// The time of the verification: 2027-01-15.
const NOW: Duration = Duration::from_secs(1_800_000_000);
/// More certificates than a handshake accepts.
const MAX_CERTIFICATES: usize = 10;

static CA: LazyLock<Ed25519KeyPair> = LazyLock::new(|| pair(&[44; 32]));
static UNTRUSTED_CA: LazyLock<Ed25519KeyPair> = LazyLock::new(|| pair(&[45; 32]));
/// Trusts only `CA`. Every policy has its strictest value; there are no revocation lists.
static LISTENER: LazyLock<ServerTls> = LazyLock::new(|| {
    let der = authority(CA.public_key().as_ref(), |content| sign(&CA, content));
    let text = STANDARD.encode(der);
    let pem = format!("-----BEGIN CERTIFICATE-----\n{text}\n-----END CERTIFICATE-----\n");
    let dir = tempfile::tempdir().expect("a directory");
    let path = |name| dir.path().join(name);
    std::fs::write(path("ca.crt"), pem).expect("the CA's file");
    TestCa::new("server CA")
        .and_then(|ca| ca.issue(&TestLeaf::server(&["localhost"])))
        .and_then(|server| server.write(dir.path(), "server"))
        .expect("a server certificate");
    let settings = ServerTlsSettings::new(path("server.crt"), path("server.key"));
    ServerTls::load(settings.with_client_ca(path("ca.crt"))).expect("a listener")
});

fn pair(seed: &[u8; 32]) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(seed).expect("a seed")
}

fn sign(key: &Ed25519KeyPair, content: &[u8]) -> Vec<u8> {
    key.sign(content).as_ref().to_vec()
}

/// Builds a certificate from its parts, signed by the trusted CA.
pub(crate) fn issued(pieces: &[u8]) -> Vec<u8> {
    certificate(&mut Input::new(pieces), |content| sign(&CA, content))
}

pub(crate) fn run(data: &[u8]) -> bool {
    let mut input = Input::new(data);
    let mode = input.u8() % 3;
    let pieces = input.rest();
    let chain = match mode {
        0 => {
            let mut input = Input::new(pieces);
            let mut chain = Vec::new();
            while !input.is_empty() && chain.len() < MAX_CERTIFICATES {
                chain.push(input.long().to_vec());
            }
            chain
        }
        1 => vec![issued(pieces)],
        _ => vec![certificate(&mut Input::new(pieces), |content| {
            sign(&UNTRUSTED_CA, content)
        })],
    };
    let Ok(identity) = LISTENER.verify_client_chain(&chain, SystemTime::UNIX_EPOCH + NOW) else {
        return false;
    };
    assert_ne!(mode, 2, "signed by a stranger");
    if mode == 1 {
        assert_eq!(pieces.first(), Some(&FOR_CLIENTS), "not for clients");
    }
    assert!(identity.uri_sans.len() <= 1, "several URIs");
    assert!(identity.not_after > SystemTime::UNIX_EPOCH + NOW);
    assert!(
        LISTENER
            .verify_client_chain(&chain, SystemTime::UNIX_EPOCH)
            .is_err(),
        "before its time"
    );
    check_bounds(&identity);
    check_name(&identity, None);
    check_name(&identity, Some("example.org"));
    true
}
