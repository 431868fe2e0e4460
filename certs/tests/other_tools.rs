//! Certificates, bundles and revocation lists as other tools and shell scripts make them.

use crate::support::{
    Pki, RawCa, ca_params, crl_params, handshake, identity_of, leaf_params, refusal,
};
use holdfast_certs::{
    CaCertificate, CaKey, CertRejection, ClientTls, ClientTlsSettings, CrlUnknown, ServerTls,
    UnverifiedCrl, WebpkiLimit,
};
use rcgen::{
    CustomExtension, DistinguishedName, DnType, DnValue,
    ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth},
    GeneralSubtree, Issuer, NameConstraints, SanType, SerialNumber,
};
use std::time::SystemTime;

/// What `openssl ca -gencrl` writes without a `crlnumber`.
const LIST_OF_VERSION_1: &str = "\
-----BEGIN X509 CRL-----
MIGRMDkwCgYIKoZIzj0EAwIwDTELMAkGA1UEAwwCdjEXDTI3MDEwOTAwMTEwMVoX
DTI3MDIwODAwMTEwMVowCgYIKoZIzj0EAwIDSAAwRQIhAO6tt+tUZdYg85QdI4ef
NHdD4oaIMemgT/izUruH8pR1AiBrcCpdUKOxLBsrQ3DuFgIRSNK6NIo4/uK84dTk
VrUOuQ==
-----END X509 CRL-----
";

/// A list of the client CA as cfssl makes it: the issuer's name has another string type.
fn list_with_another_name(pki: &Pki, revoked: &SerialNumber) -> String {
    let mut params = ca_params("");
    let name = DnValue::PrintableString("client CA".try_into().unwrap());
    params.distinguished_name.push(DnType::CommonName, name);
    let issuer = Issuer::from_params(&params, &pki.client_ca.key);
    let list = crl_params(&[revoked], -60, 3600).signed_by(&issuer);
    list.unwrap().pem().unwrap()
}

fn with_list(pki: &Pki, list: &str, unknown: CrlUnknown) -> ServerTls {
    let mut settings = pki.settings();
    settings.crl_file = Some(pki.write("crl", list));
    settings.crl_unknown = unknown;
    ServerTls::load(settings).unwrap()
}

#[tokio::test]
async fn a_list_belongs_to_the_ca_that_signed_it_however_it_spells_the_name() {
    let pki = Pki::new();
    let stolen = pki.client_ca.client("mallory");
    let list = list_with_another_name(&pki, &stolen.serial);
    for unknown in [CrlUnknown::Accept, CrlUnknown::Refuse] {
        let tls = with_list(&pki, &list, unknown);
        assert_eq!(tls.report().warnings, []);
        let refused = refusal(&tls, &pki.client_with(&stolen)).await;
        assert_eq!(refused, CertRejection::Revoked);
        let other = identity_of(&tls, &pki.good_client()).await;
        // A move takes these entries along, so they must name the CA as its certificates do.
        let [entries] = tls.crls_signed_by(&pki.client_ca.der()).try_into().unwrap();
        assert_eq!(
            entries.revoked[0].issuer_sha256,
            other.serials[0].issuer_sha256
        );
    }
    let [list] = UnverifiedCrl::read(&pki.path("crl"))
        .unwrap()
        .try_into()
        .unwrap();
    let key_of = |ca: &RawCa| CaKey::of_certificate(&ca.der()).unwrap();
    assert!(list.is_signed_by(&key_of(&pki.client_ca)));
    assert!(!list.is_signed_by(&key_of(&RawCa::new("client CA"))));
}

#[tokio::test]
async fn each_list_of_a_file_counts_even_beside_a_newer_one_and_without_a_line_feed() {
    let pki = Pki::new();
    let stolen = ["mallory", "trudy"].map(|name| pki.client_ca.client(name));
    let [older, newer] = [(&stolen[0], -7200), (&stolen[1], -60)]
        .map(|(leaf, made)| pki.client_ca.crl_between(&[&leaf.serial], made, 3600));
    let joined = [newer.pem().unwrap().trim_end(), &older.pem().unwrap()].concat();
    let tls = with_list(&pki, &joined, CrlUnknown::Accept);
    for leaf in &stolen {
        let refused = refusal(&tls, &pki.client_with(leaf)).await;
        assert_eq!(refused, CertRejection::Revoked);
    }
}

#[tokio::test]
async fn a_revoked_ca_and_those_below_it_are_refused_although_the_ca_file_has_them() {
    let pki = Pki::new();
    let team = pki.client_ca.intermediate("team", 7);
    let [squad, other] = [
        team.intermediate("squad", 8),
        pki.client_ca.intermediate("other", 8),
    ];
    let bundle = [&squad, &team, &other, &pki.client_ca].map(|ca| ca.pem.as_str());
    pki.write("client-ca.crt", bundle.concat());
    let list = pki.client_ca.crl(&[&7.into()]).pem().unwrap();
    let tls = with_list(&pki, &list, CrlUnknown::Accept);
    for ca in [&team, &squad] {
        let refused = refusal(&tls, &pki.client_with(&ca.client("mallory"))).await;
        assert_eq!(refused, CertRejection::Revoked);
    }
    identity_of(&tls, &pki.client_with(&other.client("alice"))).await;
}

#[test]
fn a_list_of_version_1_is_refused_with_that_reason() {
    let pki = Pki::new();
    let mut settings = pki.settings();
    settings.crl_file = Some(pki.write("crl", LIST_OF_VERSION_1));
    let message = ServerTls::load(settings).unwrap_err().to_string();
    assert!(
        message.contains("version 1") && message.contains("crlnumber"),
        "{message}"
    );
}

#[tokio::test]
async fn both_cas_of_a_bundle_without_a_line_feed_are_trusted() {
    let pki = Pki::new();
    let second = RawCa::new("second CA");
    let bundle = [pki.client_ca.pem.trim_end(), &second.pem].concat();
    pki.write("client-ca.crt", &bundle);
    for ca in [&pki.client_ca, &second] {
        identity_of(&pki.server(), &pki.client_with(&ca.client("alice"))).await;
    }
    let registered = CaCertificate::parse_all(bundle.as_bytes(), SystemTime::now());
    assert_eq!(registered.unwrap().len(), 2);
}

#[test]
fn a_ca_in_an_unsupported_form_is_not_left_out_of_its_bundle() {
    let pki = Pki::new();
    let second = RawCa::new("second CA").pem;
    let trusted = second.replace("CERTIFICATE", "TRUSTED CERTIFICATE");
    pki.write("client-ca.crt", pki.client_ca.pem.clone() + &trusted);
    let message = ServerTls::load(pki.settings()).unwrap_err().to_string();
    assert!(
        message.contains("block 2 has an unsupported label"),
        "{message}"
    );
}

#[tokio::test]
async fn a_key_on_one_line_is_read() {
    let pki = Pki::new();
    let key = std::fs::read_to_string(pki.path("server.key")).unwrap();
    pki.write("server.key", key.replace('\n', " "));
    identity_of(&pki.server(), &pki.good_client()).await;
}

#[tokio::test]
async fn a_wildcard_before_a_single_label_covers_one_further_label() {
    let pki = Pki::new();
    let with_wildcard = |usage| {
        let mut params = leaf_params("member", &[usage]);
        params.subject_alt_names = vec![SanType::DnsName("*.db".try_into().unwrap())];
        params
    };
    pki.write_pair("server", &pki.server_ca.sign(&with_wildcard(ServerAuth)));
    pki.write_pair("client", &pki.client_ca.sign(&with_wildcard(ClientAuth)));
    for (host, is_covered) in [
        ("pod-0.db", true),
        ("pod-0.DB", true),
        ("db", false),
        ("a.pod-0.db", false),
        ("pod-0.mydb", false),
    ] {
        let client = |name: &str| {
            let settings = ClientTlsSettings {
                cert_file: Some(pki.path("client.crt")),
                key_file: Some(pki.path("client.key")),
                server_name: Some(name.to_owned()),
                ..pki.client_settings()
            };
            ClientTls::load(&settings).unwrap()
        };
        let (_, dialled) = handshake(&pki.server(), &client(host)).await;
        assert_eq!(dialled.is_ok(), is_covered, "{host}: {dialled:?}");
        // Members verify each other like a listener with allowed host names.
        let mut settings = pki.settings();
        settings.allowed_hostnames = vec![host.to_owned()];
        let (accepted, _) = handshake(&ServerTls::load(settings).unwrap(), &client("a.db")).await;
        assert_eq!(accepted.is_ok(), is_covered, "{host}: {accepted:?}");
    }
}

fn constrained_ca(permitted_subtrees: Vec<GeneralSubtree>) -> RawCa {
    let mut params = ca_params("constrained CA");
    params.name_constraints = Some(NameConstraints {
        permitted_subtrees,
        excluded_subtrees: Vec::new(),
    });
    RawCa::from_params(params)
}

#[tokio::test]
async fn a_constraint_that_cannot_be_evaluated_is_not_reported_as_violated() {
    let pki = Pki::new();
    let mut alice = leaf_params("alice", &[ClientAuth, ServerAuth]);
    let address = "alice@example.com".try_into().unwrap();
    alice.subject_alt_names.push(SanType::Rfc822Name(address));
    let mut subject = DistinguishedName::new();
    subject.push(DnType::CommonName, "alice");
    // rcgen cannot constrain URIs, so this is the extension for `example.com` in DER.
    let uris = [b"\x30\x11\xa0\x0f\x30\x0d\x86\x0b", &b"example.com"[..]].concat();
    let mut of_uris = ca_params("constrained CA");
    let extension = CustomExtension::from_oid_content(&[2, 5, 29, 30], uris);
    of_uris.custom_extensions.push(extension);
    let uri = "spiffe://example.com/tenant/default/user/alice";
    alice
        .subject_alt_names
        .push(SanType::URI(uri.try_into().unwrap()));
    let mail = GeneralSubtree::Rfc822Name("example.com".to_owned());
    for (ca, form) in [
        (RawCa::from_params(of_uris), "URIs"),
        (constrained_ca(vec![mail]), "mail addresses"),
        (
            constrained_ca(vec![GeneralSubtree::DirectoryName(subject)]),
            "directory names",
        ),
    ] {
        let pki = Pki::new();
        let leaf = ca.sign(&alice);
        pki.write("client-ca.crt", &ca.pem);
        let limit = WebpkiLimit::NameConstraints(form);
        let refused = refusal(&pki.server(), &pki.client_with(&leaf)).await;
        assert_eq!(refused, CertRejection::Unsupported(limit));

        pki.write("server-ca.crt", &ca.pem);
        pki.write_pair("server", &leaf);
        let (_, dialled) = handshake(&pki.server(), &pki.good_client()).await;
        assert!(dialled.unwrap_err().contains(&limit.to_string()));
    }
    // This certificate has no mail address, and really violates the other constraint.
    let ca = constrained_ca(vec![
        GeneralSubtree::Rfc822Name("example.com".to_owned()),
        GeneralSubtree::DnsName("example.com".to_owned()),
    ]);
    pki.write("client-ca.crt", &ca.pem);
    let refused = refusal(&pki.server(), &pki.client_with(&ca.client("bob"))).await;
    assert_eq!(
        refused,
        CertRejection::Path("NameConstraintViolation".to_owned())
    );
}

#[tokio::test]
async fn a_critical_policy_is_named_as_a_limit() {
    let pki = Pki::new();
    let any_policy = b"\x30\x08\x30\x06\x06\x04\x55\x1d\x20\x00".to_vec();
    let mut policies = CustomExtension::from_oid_content(&[2, 5, 29, 32], any_policy);
    policies.set_criticality(true);
    let mut issuing = pki.client_ca.intermediate("issuing CA", 7);
    issuing.params.custom_extensions.push(policies.clone());
    let signed = issuing
        .params
        .signed_by(&issuing.key, &pki.client_ca.issuer());
    let mut leaf = issuing.client("alice");
    leaf.pem += &signed.unwrap().pem();
    let refused = refusal(&pki.server(), &pki.client_with(&leaf)).await;
    assert_eq!(
        refused,
        CertRejection::Unsupported(WebpkiLimit::CriticalExtension)
    );

    let mut own = leaf_params("server", &[ServerAuth]);
    own.custom_extensions.push(policies);
    pki.write_pair("server", &pki.server_ca.sign(&own));
    let message = ServerTls::load(pki.settings()).unwrap_err().to_string();
    assert!(message.contains("cannot evaluate"), "{message}");
}
