//! The CA for client certificates of one organization.

use std::time::{Duration, SystemTime};

use crate::support::{Pki, RawCa, ca_params, identity_of, refusal, valid_between};
use holdfast_certs::{
    CertRejection, ClientAuth, ClientCa, ClientTls, ClientTlsSettings, IssueError, Issued,
    ServerTls, TlsError, certificates_in,
};
use rcgen::DnType;
use x509_parser::prelude::{FromDer, ParsedExtension, X509Certificate};

const DAY: Duration = Duration::from_secs(24 * 3600);

/// A client that presents this certificate.
fn client(pki: &Pki, issued: &Issued) -> ClientTls {
    ClientTls::load(&ClientTlsSettings {
        cert_file: Some(pki.write("issued.crt", &issued.cert_pem)),
        key_file: Some(pki.write("issued.key", &issued.key_pem)),
        ..pki.client_settings()
    })
    .unwrap()
}

fn server(pki: &Pki, cas: &[&Issued]) -> ServerTls {
    let files = cas.iter().enumerate();
    let ca_files = files.map(|(at, ca)| pki.write(&format!("ca-{at}.crt"), &ca.cert_pem));
    let mut settings = pki.settings();
    settings.client_auth = ClientAuth::Required {
        ca_files: ca_files.collect(),
    };
    ServerTls::load(settings).unwrap()
}

#[tokio::test]
async fn issued_certificates_name_only_the_user() {
    let pki = Pki::new();
    let (ca, own) = ClientCa::create("acme").unwrap();
    // Two CAs with the same subject: only the key identifier tells them apart.
    let (_, previous) = ClientCa::create("acme").unwrap();
    let tls = server(&pki, &[&previous, &own]);
    assert_eq!(tls.report().warnings, []);
    let issued = ca.issue("root", DAY).unwrap();
    let peer = identity_of(&tls, &client(&pki, &issued)).await;
    assert_eq!(peer.common_name.as_deref(), Some("root"));
    assert!(peer.uri_sans.is_empty() && peer.dns_sans.is_empty() && peer.ip_sans.is_empty());

    // The other CA of the same name does not verify the certificate.
    let tls = server(&pki, &[&previous]);
    let refused = refusal(&tls, &client(&pki, &issued)).await;
    assert!(
        matches!(
            refused,
            CertRejection::UnknownIssuer | CertRejection::BadSignature
        ),
        "{refused}"
    );
}

#[test]
fn the_subject_names_the_organization() {
    let pki = Pki::new();
    let (ca, own) = ClientCa::create("acme").unwrap();
    assert_eq!(ca.organization().as_deref(), Some("acme"));
    let issued = ca.issue("alice", DAY).unwrap();
    let ders = [&own, &issued].map(|each| {
        let path = pki.write("one.crt", &each.cert_pem);
        certificates_in(&path).unwrap().remove(0)
    });
    let [ca_cert, leaf] = ders.each_ref().map(|der| {
        let (_, cert) = X509Certificate::from_der(der).unwrap();
        cert
    });
    assert_eq!(ca_cert.subject().to_string(), "O=acme, CN=acme client CA");
    assert_eq!(leaf.issuer().as_raw(), ca_cert.subject().as_raw());
    let key_identifier = |cert: &X509Certificate<'_>| {
        let mut extensions = cert.extensions().iter();
        extensions.find_map(|extension| match extension.parsed_extension() {
            ParsedExtension::SubjectKeyIdentifier(own) if cert.is_ca() => Some(own.0.to_vec()),
            ParsedExtension::AuthorityKeyIdentifier(issuer) => {
                issuer.key_identifier.as_ref().map(|own| own.0.to_vec())
            }
            _ => None,
        })
    };
    assert!(key_identifier(&ca_cert).is_some());
    assert_eq!(key_identifier(&leaf), key_identifier(&ca_cert));
}

#[test]
fn a_stored_ca_issues_further_certificates() {
    let pki = Pki::new();
    let (_, own) = ClientCa::create("acme").unwrap();
    let cert = pki.write("ca.crt", &own.cert_pem);
    let key = pki.write("ca.key", &own.key_pem);
    let ca = ClientCa::read(&cert, &key).unwrap();
    assert_eq!(ca.organization().as_deref(), Some("acme"));
    let issued = ca.issue("bob", 36_500 * DAY).unwrap();
    assert_eq!(issued.not_after, own.not_after, "ends with its CA");

    // A missing key, the key of another CA, and an expired CA are errors.
    let missing = ClientCa::read(&cert, &pki.path("no.key")).unwrap_err();
    assert!(matches!(missing, IssueError::NoCaKey { .. }), "{missing}");
    let other = pki.write("other.key", RawCa::new("other").key.serialize_pem());
    let mismatch = ClientCa::read(&cert, &other).unwrap_err();
    assert!(
        matches!(mismatch, IssueError::Material(TlsError::KeyMismatch { .. })),
        "{mismatch}"
    );
    let expired = RawCa::from_params(valid_between(ca_params("old"), -7200, -3600));
    let cert = pki.write("ca.crt", &expired.pem);
    let key = pki.write("ca.key", expired.key.serialize_pem());
    let expired = ClientCa::read(&cert, &key).unwrap_err();
    assert!(matches!(expired, IssueError::CaExpired { .. }), "{expired}");
}

#[test]
fn a_ca_with_no_organization_or_several_has_none() {
    let pki = Pki::new();
    for organizations in [&[][..], &["a", "b"]] {
        let mut params = ca_params("own");
        // The library keeps one value for each type, so the second one is given by its OID.
        let kinds = [
            DnType::OrganizationName,
            DnType::CustomDnType(vec![2, 5, 4, 10]),
        ];
        for (kind, name) in kinds.into_iter().zip(organizations) {
            params.distinguished_name.push(kind, *name);
        }
        let ca = RawCa::from_params(params);
        let cert = pki.write("ca.crt", &ca.pem);
        let key = pki.write("ca.key", ca.key.serialize_pem());
        assert_eq!(ClientCa::read(&cert, &key).unwrap().organization(), None);
    }
}

#[test]
fn names_that_the_server_refuses_are_not_issued() {
    let (ca, _) = ClientCa::create("acme").unwrap();
    for name in [
        "",
        "spiffe://td/tenant/acme/user/root",
        "SPIFFE://td/x",
        "a\nb",
        "a\0b",
        &"a".repeat(257),
    ] {
        let error = ca.issue(name, DAY).unwrap_err();
        assert!(matches!(error, IssueError::Request(_)), "{name:?}: {error}");
    }
    for validity in [Duration::ZERO, Duration::MAX] {
        assert!(ca.issue("a", validity).is_err());
    }
    assert!(ca.issue("a", DAY).unwrap().not_after > SystemTime::now());
}

#[test]
fn only_certificates_are_taken_from_a_file() {
    let pki = Pki::new();
    let (_, own) = ClientCa::create("acme").unwrap();
    let cert = own.cert_pem.as_str();
    let all = [&own.key_pem, "a comment\n", cert, cert].concat();
    let found = certificates_in(&pki.write("all.pem", all)).unwrap();
    assert_eq!(found.len(), 2);
    assert_eq!(found[0], found[1]);
    let none = certificates_in(&pki.write("key.pem", &own.key_pem)).unwrap_err();
    assert!(matches!(none, TlsError::Missing { .. }), "{none}");
}
