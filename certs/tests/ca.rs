//! The CA: what it issues, and how it is loaded.

use std::time::{Duration, SystemTime};

use crate::support::{Pki, RawCa, ca_params, identity_of, refusal, valid_between};
use holdfast_certs::{
    Ca, CertRejection, ClientAuth, ClientTls, ClientTlsSettings, IssueError, Issued, LeafRequest,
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
    let ca = Ca::for_tenant("acme").unwrap();
    let own = ca.own_pair();
    // Two CAs with the same subject: only the key identifier tells them apart.
    let previous = Ca::for_tenant("acme").unwrap().own_pair();
    let tls = server(&pki, &[&previous, &own]);
    assert_eq!(tls.report().warnings, []);
    let issued = ca
        .issue(&LeafRequest::client("root").valid_for(DAY))
        .unwrap();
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

#[tokio::test]
async fn an_rsa_ca_is_read_again_from_its_key_in_pkcs_1() {
    assert_eq!(Ca::for_tenant("acme").unwrap().rsa_key_pem(), None);
    let created = Ca::for_tenant_with_rsa("acme").unwrap();
    let key_pem = created.rsa_key_pem().unwrap();
    assert!(key_pem.starts_with("-----BEGIN RSA PRIVATE KEY-----\n"));
    let (pki, ca) = (Pki::new(), Ca::parse(created.cert_pem(), &key_pem).unwrap());
    let issued = ca.issue(&LeafRequest::client("root")).unwrap();
    let tls = server(&pki, &[&created.own_pair()]);
    let peer = identity_of(&tls, &client(&pki, &issued)).await;
    assert_eq!(peer.common_name.as_deref(), Some("root"));
}

#[test]
fn the_subject_names_the_organization() {
    let pki = Pki::new();
    let ca = Ca::for_tenant("acme").unwrap();
    let own = ca.own_pair();
    assert_eq!(ca.organization().as_deref(), Some("acme"));
    let issued = ca
        .issue(&LeafRequest::client("alice").valid_for(DAY))
        .unwrap();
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
    let own = Ca::for_tenant("acme").unwrap().own_pair();
    let read = || Ca::read(pki.dir.path(), "ca");
    own.write(pki.dir.path(), "ca").unwrap();
    let ca = read().unwrap();
    assert_eq!(ca.own_pair().serial_hex, own.serial_hex);
    assert_eq!(ca.organization().as_deref(), Some("acme"));
    let issued = ca
        .issue(&LeafRequest::client("bob").valid_for(36_500 * DAY))
        .unwrap();
    assert_eq!(issued.not_after, own.not_after, "ends with its CA");

    // A missing key, the key of another CA, and an expired CA are errors.
    std::fs::remove_file(pki.path("ca.key")).unwrap();
    let missing = read().unwrap_err();
    assert!(matches!(missing, IssueError::NoCaKey { .. }), "{missing}");
    pki.write("ca.key", RawCa::new("other").key.serialize_pem());
    let mismatch = read().unwrap_err();
    assert!(
        matches!(mismatch, IssueError::Material(TlsError::KeyMismatch { .. })),
        "{mismatch}"
    );
    let expired = RawCa::from_params(valid_between(ca_params("old"), -7200, -3600));
    pki.write("ca.crt", &expired.pem);
    pki.write("ca.key", expired.key.serialize_pem());
    let expired = read().unwrap_err();
    assert!(matches!(expired, IssueError::CaExpired { .. }), "{expired}");
}

#[test]
fn a_ca_with_no_organization_or_several_has_none() {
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
        let ca = Ca::parse(&ca.pem, &ca.key.serialize_pem()).unwrap();
        assert_eq!(ca.organization(), None);
    }
}

#[test]
fn names_that_the_server_refuses_are_not_issued() {
    let ca = Ca::for_tenant("acme").unwrap();
    for name in [
        "spiffe://td/tenant/acme/user/root",
        "SPIFFE://td/x",
        "a\nb",
        "a\0b",
        &"a".repeat(257),
    ] {
        let error = ca
            .issue(&LeafRequest::client(name).valid_for(DAY))
            .unwrap_err();
        assert!(matches!(error, IssueError::Request(_)), "{name:?}: {error}");
    }
    assert!(
        ca.issue(&LeafRequest::client("a").valid_for(DAY))
            .unwrap()
            .not_after
            > SystemTime::now()
    );
}

#[test]
fn requests_that_make_no_sense_are_refused() {
    let ca = Ca::create("test CA", DAY).unwrap();
    for request in [
        LeafRequest::server([""; 0]),
        LeafRequest::server(["naïve.example"]),
        LeafRequest::client("x").valid_for(Duration::ZERO),
        LeafRequest::client("x").valid_for(Duration::MAX),
    ] {
        let error = ca.issue(&request).unwrap_err();
        assert!(
            matches!(error, IssueError::Request(_)),
            "{request:?}: {error}"
        );
    }
}

#[test]
fn each_certificate_has_only_the_usages_of_its_role() {
    const SIGNS_DATA: u16 = 1;
    const SIGNS_CERTIFICATES_AND_CRLS: u16 = 1 << 5 | 1 << 6;
    // The basic constraints, the key usage, and the extended key usage for servers and clients.
    let usages = |pem: &str| {
        let block = holdfast_runtime::input::pem::blocks(pem.as_bytes())
            .unwrap()
            .remove(0);
        let (_, cert) = X509Certificate::from_der(block.contents()).unwrap();
        let constraints = cert.basic_constraints().unwrap().unwrap().value;
        let extended = cert.extended_key_usage().unwrap();
        (
            (constraints.ca, constraints.path_len_constraint),
            cert.key_usage().unwrap().unwrap().value.flags,
            extended.map(|usage| (usage.value.server_auth, usage.value.client_auth)),
        )
    };
    for ca in [Ca::create("test CA", DAY), Ca::for_tenant("acme")].map(Result::unwrap) {
        let of_ca = SIGNS_DATA | SIGNS_CERTIFICATES_AND_CRLS;
        assert_eq!(usages(ca.cert_pem()), ((true, Some(0)), of_ca, None));
        for (request, sides) in [
            (LeafRequest::client("alice"), (false, true)),
            (LeafRequest::server(["localhost"]), (true, false)),
            (LeafRequest::peer("m1", ["localhost"]), (true, true)),
            (LeafRequest::member("m1", ["localhost"]), (true, true)),
        ] {
            let found = usages(&ca.issue(&request).unwrap().cert_pem);
            assert_eq!(
                found,
                ((false, None), SIGNS_DATA, Some(sides)),
                "{request:?}"
            );
        }
    }
}

#[test]
fn only_certificates_are_taken_from_a_file() {
    let pki = Pki::new();
    let own = Ca::for_tenant("acme").unwrap().own_pair();
    let cert = own.cert_pem.as_str();
    let all = [&own.key_pem, "a comment\n", cert, cert].concat();
    let found = certificates_in(&pki.write("all.pem", all)).unwrap();
    assert_eq!(found.len(), 2);
    assert_eq!(found[0], found[1]);
    let none = certificates_in(&pki.write("key.pem", &own.key_pem)).unwrap_err();
    assert!(matches!(none, TlsError::Missing { .. }), "{none}");
}
