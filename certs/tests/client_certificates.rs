//! Which client certificates are accepted, and which are refused.

use crate::support;
use std::{sync::Arc, time::SystemTime};

use crate::support::{
    HOUR, Leaf, Pki, RawCa, handshake, identity_of, leaf_params,
    openssl::{openssl, openssl_client},
    refusal, valid_between,
};
use holdfast_certs::{
    CertRejection, ClientAuth, ClientTls, ClientTlsSettings, EkuPolicy, HandshakeError, ServerTls,
    ServerTlsSettings, TlsError, TlsVersion, Warning, accept,
};
use rcgen::{
    CertificateParams, DnType, ExtendedKeyUsagePurpose as Eku, KeyPair, KeyUsagePurpose, SanType,
};
use tokio::io::AsyncWriteExt;

#[tokio::test]
async fn a_valid_client_certificate_yields_its_identity() {
    let pki = Pki::new();
    let mut params = leaf_params("alice", &[Eku::ClientAuth]);
    params.serial_number = Some(vec![0, 0xab, 0xcd].into());
    params.subject_alt_names = vec![
        SanType::URI("spiffe://td/tenant/a/user/b".try_into().unwrap()),
        SanType::DnsName("host.example".try_into().unwrap()),
        SanType::IpAddress("10.0.0.1".parse().unwrap()),
    ];
    let params = valid_between(params, -60, 3600);
    let leaf = pki.client_ca.sign(&params);
    let peer = identity_of(&pki.server(), &pki.client_with(&leaf)).await;
    assert_eq!(peer.common_name.as_deref(), Some("alice"));
    assert_eq!(peer.uri_sans, ["spiffe://td/tenant/a/user/b"]);
    assert_eq!(peer.dns_sans, ["host.example"]);
    assert_eq!(
        peer.ip_sans,
        ["10.0.0.1".parse::<std::net::IpAddr>().unwrap()]
    );
    assert_eq!(peer.serial_hex, "abcd");
    assert_eq!(peer.fingerprint_sha256.len(), 64);
    let left = peer.not_after.duration_since(SystemTime::now()).unwrap();
    assert!(left <= HOUR && left > HOUR / 2, "{left:?}");
}

#[tokio::test]
async fn the_issuing_ca_tells_equal_common_names_apart() {
    let pki = Pki::new();
    let other = RawCa::new("tenant CA");
    pki.write("tenant-ca.crt", &other.pem);
    let mut settings = pki.settings();
    settings.client_auth = ClientAuth::Required {
        ca_files: vec![pki.path("client-ca.crt"), pki.path("tenant-ca.crt")],
    };
    let tls = ServerTls::load(settings).unwrap();
    let one = identity_of(&tls, &pki.good_client()).await;
    let two = identity_of(&tls, &pki.client_with(&other.client("alice"))).await;
    assert_eq!(one.common_name, two.common_name);
    assert_ne!(one.ca_key_sha256, two.ca_key_sha256);
}

#[tokio::test]
async fn without_client_auth_there_is_no_identity() {
    let pki = Pki::new();
    let settings = ServerTlsSettings::new(pki.path("server.crt"), pki.path("server.key"));
    let tls = ServerTls::load(settings).unwrap();
    for client in [pki.anonymous(), pki.good_client()] {
        let (accepted, seen) = handshake(&tls, &client).await;
        seen.unwrap();
        assert_eq!(accepted.unwrap(), None);
    }
}

#[tokio::test]
async fn a_client_without_certificate_is_refused() {
    let pki = Pki::new();
    let (accepted, seen) = handshake(&pki.server(), &pki.anonymous()).await;
    assert!(seen.is_err());
    assert!(matches!(accepted, Err(HandshakeError::NoCertificate)));
}

#[tokio::test]
async fn a_certificate_of_a_wrong_ca_is_refused() {
    let pki = Pki::new();
    let untrusted = RawCa::new("another CA").client("alice");
    let tls = pki.server();
    assert_eq!(
        refusal(&tls, &pki.client_with(&untrusted)).await,
        CertRejection::UnknownIssuer
    );
    // The same name, another key.
    let impostor = RawCa::new("client CA").client("alice");
    assert_eq!(
        refusal(&tls, &pki.client_with(&impostor)).await,
        CertRejection::BadSignature
    );
}

#[tokio::test]
async fn the_server_ca_does_not_vouch_for_clients() {
    let pki = Pki::new();
    let leaf = pki.server_ca.client("alice");
    assert_eq!(
        refusal(&pki.server(), &pki.client_with(&leaf)).await,
        CertRejection::UnknownIssuer
    );
}

#[tokio::test]
async fn expired_and_not_yet_valid_certificates_are_refused() {
    let pki = Pki::new();
    let tls = pki.server();
    let client = |from, until| {
        let params = valid_between(leaf_params("alice", &[Eku::ClientAuth]), from, until);
        pki.client_with(&pki.client_ca.sign(&params))
    };
    assert!(matches!(
        refusal(&tls, &client(-7200, -3600)).await,
        CertRejection::Expired { .. }
    ));
    assert!(matches!(
        refusal(&tls, &client(3600, 7200)).await,
        CertRejection::NotYetValid { .. }
    ));
}

#[tokio::test]
async fn clients_of_an_expired_ca_are_refused_until_it_is_renewed() {
    let pki = Pki::new();
    let old = RawCa::from_params(valid_between(support::ca_params("old CA"), -7200, -3600));
    let leaf = old.client("alice");
    pki.write("client-ca.crt", &old.pem);
    let tls = pki.server();
    assert!(matches!(
        tls.report().warnings[..],
        [Warning::Expired { .. }]
    ));
    assert!(matches!(
        refusal(&tls, &pki.client_with(&leaf)).await,
        CertRejection::Expired { .. }
    ));
    // Renewed with the same key, beside the old one.
    let key = KeyPair::from_pem(&old.key.serialize_pem()).unwrap();
    let renewed = RawCa::with_key(support::ca_params("old CA"), key);
    pki.write("client-ca.crt", format!("{}{}", old.pem, renewed.pem));
    tls.reload().unwrap();
    identity_of(&tls, &pki.client_with(&leaf)).await;
}

#[tokio::test]
async fn certificates_for_other_purposes_are_refused() {
    let pki = Pki::new();
    let tls = pki.server();
    for usage in [&[Eku::ServerAuth][..], &[], &[Eku::Any]] {
        let leaf = pki.client_ca.sign(&leaf_params("alice", usage));
        assert_eq!(
            refusal(&tls, &pki.client_with(&leaf)).await,
            CertRejection::WrongPurpose,
            "{usage:?}"
        );
    }
    let mut settings = pki.settings();
    settings.client_eku = EkuPolicy::IfPresent;
    let lenient = ServerTls::load(settings).unwrap();
    let unrestricted = pki.client_ca.sign(&leaf_params("alice", &[]));
    identity_of(&lenient, &pki.client_with(&unrestricted)).await;
    let server_only = pki
        .client_ca
        .sign(&leaf_params("alice", &[Eku::ServerAuth]));
    assert_eq!(
        refusal(&lenient, &pki.client_with(&server_only)).await,
        CertRejection::WrongPurpose
    );
}

#[tokio::test]
async fn a_ca_certificate_is_refused_as_a_client_certificate() {
    let pki = Pki::new();
    let tls = pki.server();
    let mut params = support::ca_params("alice");
    params.extended_key_usages = vec![Eku::ClientAuth];
    params.serial_number = Some(7.into());
    let sub_ca = pki.client_ca.sign(&params);
    assert_eq!(
        refusal(&tls, &pki.client_with(&sub_ca)).await,
        CertRejection::CaAsLeaf
    );
    // The CA itself.
    let der = pki
        .client_ca
        .params
        .self_signed(&pki.client_ca.key)
        .unwrap();
    let itself = Leaf {
        key: KeyPair::from_pem(&pki.client_ca.key.serialize_pem()).unwrap(),
        pem: der.pem(),
        der: der.der().clone(),
        serial: 1.into(),
    };
    assert_eq!(
        refusal(&tls, &pki.client_with(&itself)).await,
        CertRejection::CaAsLeaf
    );
}

#[tokio::test]
#[ignore = "needs openssl"]
async fn the_shortest_openssl_recipes_are_refused_with_their_reason() {
    let pki = Pki::new();
    std::fs::write(pki.path("ca.key"), pki.client_ca.key.serialize_pem()).unwrap();
    std::fs::write(pki.path("ca.crt"), &pki.client_ca.pem).unwrap();
    let dir = pki.path("");
    let curve = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";
    openssl(
        &dir,
        &format!("req -x509 {curve} -keyout self.key -out self.crt -subj /CN=self -days 2"),
    );
    openssl(
        &dir,
        &format!("req {curve} -keyout old.key -out old.csr -subj /CN=old"),
    );
    // From OpenSSL 3.2 on, version 1 needs an option that earlier releases lack.
    let help = std::process::Command::new("openssl")
        .args(["req", "-help"])
        .output()
        .unwrap();
    let sign =
        match String::from_utf8_lossy(&[help.stdout, help.stderr].concat()).contains("-x509v1") {
            true => "req -x509v1 -config /dev/null",
            false => "x509 -req",
        };
    openssl(
        &dir,
        &format!("{sign} -in old.csr -CA ca.crt -CAkey ca.key -set_serial 7 -out old.crt -days 2"),
    );
    // As the error advises.
    pki.write("usage", "extendedKeyUsage=clientAuth");
    openssl(
        &dir,
        "x509 -req -in old.csr -CA ca.crt -CAkey ca.key -set_serial 8 -out new.crt -extfile usage",
    );

    let mut settings = pki.settings();
    settings.client_auth = ClientAuth::Required {
        ca_files: vec![pki.path("client-ca.crt"), pki.path("self.crt")],
    };
    settings.client_eku = EkuPolicy::IfPresent;
    settings.min_version = TlsVersion::Tls12;
    let tls = ServerTls::load(settings).unwrap();
    for version in ["-tls1_2", "-tls1_3"] {
        for (name, refused) in [
            ("self", CertRejection::CaAsLeaf),
            ("old", CertRejection::OldVersion),
        ] {
            let files = format!("-cert {name}.crt -key {name}.key {version}");
            let response = openssl_client(&tls, &dir, &files).await;
            assert!(
                matches!(response, Err(HandshakeError::Certificate(why)) if why == refused),
                "{files}"
            );
        }
        let files = format!("-cert new.crt -key old.key {version}");
        openssl_client(&tls, &dir, &files).await.unwrap();
    }
}

/// openssl's default section marks every certificate as a CA; the key usage says what the key is
/// for.
#[tokio::test]
async fn certificates_of_an_intermediate_without_key_cert_sign_are_refused() {
    let pki = Pki::new();
    let mut lenient = pki.settings();
    lenient.client_eku = EkuPolicy::IfPresent;
    let lenient = ServerTls::load(lenient).unwrap();
    let strict = pki.server();
    // A chain in which `ca` issues a CA certificate with these usages to alice, who signs `leaf`.
    let signed_by = |usages: Vec<KeyUsagePurpose>, ca: &RawCa, leaf: &CertificateParams| {
        let key = KeyPair::generate().unwrap();
        let mut params = support::ca_params("alice");
        params.key_usages = usages;
        params.serial_number = Some(9.into());
        let pem = params.signed_by(&key, &ca.issuer()).unwrap().pem();
        let alice = RawCa { key, params, pem };
        let mut leaf = alice.sign(leaf);
        leaf.pem.push_str(&alice.pem);
        leaf
    };
    let root = leaf_params("root", &[Eku::ClientAuth]);
    let unfit = CertRejection::IssuerMayNotSign("CN=alice".to_owned());
    let to_sign = || vec![KeyUsagePurpose::DigitalSignature];
    let forged = pki.client_with(&signed_by(to_sign(), &pki.client_ca, &root));
    assert_eq!(refusal(&strict, &forged).await, unfit);
    assert_eq!(refusal(&lenient, &forged).await, unfit);
    // RFC 5280 requires this key usage for each CA; Go, and so etcd, does not.
    let without_key_usage = pki.client_with(&signed_by(Vec::new(), &pki.client_ca, &root));
    assert_eq!(refusal(&strict, &without_key_usage).await, unfit);
    identity_of(&lenient, &without_key_usage).await;

    // A client refuses such a chain from a server, too.
    let mut server = leaf_params("server", &[Eku::ServerAuth]);
    server.subject_alt_names = vec![SanType::DnsName("localhost".try_into().unwrap())];
    pki.write_pair("server", &signed_by(to_sign(), &pki.server_ca, &server));
    let (_, client) = handshake(&pki.server(), &pki.good_client()).await;
    let refused = client.unwrap_err();
    assert!(refused.contains("not issued by a trusted CA"), "{refused}");
}

#[tokio::test]
async fn a_chain_through_an_intermediate_is_accepted_and_ends_with_it() {
    let pki = Pki::new();
    let key = KeyPair::generate().unwrap();
    let params = valid_between(support::ca_params("short CA"), -60, 3600);
    let intermediate = RawCa {
        pem: params
            .signed_by(&key, &pki.client_ca.issuer())
            .unwrap()
            .pem(),
        key,
        params,
    };
    let mut leaf = intermediate.client("alice");
    let tls = pki.server();
    assert_eq!(
        refusal(&tls, &pki.client_with(&leaf)).await,
        CertRejection::UnknownIssuer,
        "without the intermediate there is no path"
    );
    leaf.pem.push_str(&intermediate.pem);
    let peer = identity_of(&tls, &pki.client_with(&leaf)).await;
    let left = peer.not_after.duration_since(SystemTime::now()).unwrap();
    assert!(left <= HOUR, "the leaf lives longer than its issuer");
}

#[tokio::test]
async fn a_chain_of_too_many_certificates_is_refused() {
    let pki = Pki::new();
    let mut leaf = pki.client_ca.client("alice");
    for number in 0..8 {
        leaf.pem
            .push_str(&pki.client_ca.intermediate("padding", number + 1).pem);
    }
    assert!(matches!(
        refusal(&pki.server(), &pki.client_with(&leaf)).await,
        CertRejection::Path(_)
    ));
}

#[tokio::test]
async fn a_name_with_a_nul_is_refused() {
    let pki = Pki::new();
    let mut params = leaf_params("x", &[Eku::ClientAuth]);
    params
        .distinguished_name
        .push(DnType::CommonName, "root\0.evil.example");
    let leaf = pki.client_ca.sign(&params);
    assert!(matches!(
        refusal(&pki.server(), &pki.client_with(&leaf)).await,
        CertRejection::Malformed(_)
    ));
}

#[tokio::test]
async fn only_listed_common_names_get_in() {
    let pki = Pki::new();
    let mut settings = pki.settings();
    settings.allowed_common_names = vec!["alice".to_owned(), "bob".to_owned()];
    let tls = ServerTls::load(settings).unwrap();
    for name in ["alice", "bob"] {
        identity_of(&tls, &pki.client_with(&pki.client_ca.client(name))).await;
    }
    for name in ["Alice", "alice2", ""] {
        let client = pki.client_with(&pki.client_ca.client(name));
        assert!(
            matches!(refusal(&tls, &client).await, CertRejection::NotAllowed(_)),
            "{name:?}"
        );
    }
}

#[tokio::test]
async fn only_listed_hosts_get_in() {
    let pki = Pki::new();
    let mut settings = pki.settings();
    settings.allowed_hostnames = vec!["a.hosts.example".to_owned(), "10.0.0.1".to_owned()];
    let tls = ServerTls::load(settings).unwrap();
    let client = |san: SanType| {
        // The common name is not a host name, whatever it says.
        let mut params = leaf_params("a.hosts.example", &[Eku::ClientAuth]);
        params.subject_alt_names = vec![san];
        pki.client_with(&pki.client_ca.sign(&params))
    };
    let dns = |name: &str| SanType::DnsName(name.try_into().unwrap());
    for san in [
        dns("a.hosts.example"),
        dns("*.hosts.example"),
        SanType::IpAddress("10.0.0.1".parse().unwrap()),
    ] {
        identity_of(&tls, &client(san)).await;
    }
    for san in [
        dns("b.hosts.example"),
        dns("*.a.hosts.example"),
        dns("10.0.0.1"),
        SanType::IpAddress("10.0.0.2".parse().unwrap()),
    ] {
        assert!(
            matches!(
                refusal(&tls, &client(san.clone())).await,
                CertRejection::NotAllowed(_)
            ),
            "{san:?}"
        );
    }
}

#[test]
fn settings_without_effect_or_in_conflict_are_refused() {
    type Change = fn(&mut ServerTlsSettings, Vec<String>);
    let pki = Pki::new();
    let names = || vec!["alice".to_owned()];
    let cases: [(&str, Change); 6] = [
        ("both lists", |s, names| {
            s.allowed_common_names = names.clone();
            s.allowed_hostnames = names;
        }),
        ("a list without client certificates", |s, names| {
            s.client_auth = ClientAuth::None;
            s.allowed_common_names = names;
        }),
        ("a CRL without client certificates", |s, _| {
            s.client_auth = ClientAuth::None;
            s.crl_file = Some(s.cert_file.clone());
        }),
        ("no CA", |s, _| {
            s.client_auth = ClientAuth::Required {
                ca_files: Vec::new(),
            };
        }),
        ("versions the wrong way round", |s, _| {
            s.max_version = TlsVersion::Tls12;
        }),
        ("a host name that is none", |s, _| {
            s.allowed_hostnames = vec!["not a name".to_owned()];
        }),
    ];
    for (what, change) in cases {
        let mut settings = pki.settings();
        change(&mut settings, names());
        assert!(
            matches!(ServerTls::load(settings), Err(TlsError::Settings(_))),
            "{what}"
        );
    }
}

#[tokio::test]
async fn a_handshake_with_non_tls_bytes_fails_with_the_reason() {
    let pki = Pki::new();
    let tls = Arc::new(pki.server());
    let garbage = vec![0x55; 1 << 20];
    let cases: [(&[u8], &str); 5] = [
        (b"GET / HTTP/1.1\r\n\r\n", "not_tls"),
        (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", "not_tls"),
        (&garbage, "not_tls"),
        (b"", "closed"),
        // A record header that announces more than any record may hold.
        (&[0x16, 0x03, 0x01, 0xff, 0xff, 0x01], "protocol"),
    ];
    for (bytes, label) in cases {
        let (mut client, server) = tokio::io::duplex(4096);
        let accepting = tokio::spawn({
            let tls = tls.clone();
            async move { accept(&tls, server).await.map(|_| ()) }
        });
        // The server may close the connection before all is written.
        let _ = client.write_all(bytes).await;
        let _ = client.shutdown().await;
        let outcome = tokio::time::timeout(support::DEADLINE, accepting).await;
        let error = outcome.unwrap().unwrap().unwrap_err();
        assert_eq!(error.label(), label, "{error}");
    }
}

#[tokio::test]
async fn a_silent_client_costs_no_more_than_its_deadline() {
    let pki = Pki::new();
    let tls = pki.server();
    let (_client, server) = tokio::io::duplex(64);
    let outcome =
        tokio::time::timeout(std::time::Duration::from_millis(50), accept(&tls, server)).await;
    assert!(outcome.is_err(), "there was nothing to accept");
}

#[tokio::test]
async fn a_client_checks_the_server_too() {
    let pki = Pki::new();
    let tls = pki.server();
    let leaf = pki.client_ca.client("alice");
    pki.write_pair("alice", &leaf);
    let settings = |change: fn(&mut ClientTlsSettings, &Pki)| {
        let mut settings = ClientTlsSettings {
            cert_file: Some(pki.path("alice.crt")),
            key_file: Some(pki.path("alice.key")),
            ..pki.client_settings()
        };
        change(&mut settings, &pki);
        ClientTls::load(&settings).unwrap()
    };
    let wrong_ca = settings(|s, pki| s.ca_file = Some(pki.path("client-ca.crt")));
    let (accepted, seen) = handshake(&tls, &wrong_ca).await;
    assert!(seen.unwrap_err().contains("not issued by a trusted CA"));
    assert!(matches!(accepted, Err(HandshakeError::Alert(_))));

    let wrong_name = settings(|s, _| s.server_name = Some("other.example".to_owned()));
    let (_, seen) = handshake(&tls, &wrong_name).await;
    let message = seen.unwrap_err();
    assert!(message.contains("other.example"), "{message}");

    let right_address = settings(|s, _| s.server_name = Some("127.0.0.1".to_owned()));
    identity_of(&tls, &right_address).await;

    let careless = settings(|s, _| {
        s.insecure_skip_verify = true;
        s.server_name = Some("other.example".to_owned());
    });
    assert_eq!(careless.warnings(), [Warning::VerificationOff]);
    identity_of(&tls, &careless).await;
}

/// A user's own certificate among the CAs, or a leaf that came with its chain, does not become a
/// CA.
#[tokio::test]
async fn a_trusted_non_ca_certificate_authenticates_only_itself() {
    let pki = Pki::new();
    for usage in [None, Some(KeyUsagePurpose::DigitalSignature)] {
        let mut params = leaf_params("alice", &[Eku::ClientAuth]);
        params.key_usages.extend(usage);
        let alice = RawCa::from_params(params);
        let trusted = format!("{}{}", pki.client_ca.pem, alice.pem);
        pki.write("client-ca.crt", trusted);
        let tls = pki.server();
        assert!(matches!(
            tls.report().warnings[..],
            [Warning::NotACa { .. }]
        ));
        let root = pki.client_with(&alice.client("root"));
        assert_eq!(refusal(&tls, &root).await, CertRejection::UnknownIssuer);
        // Nor by a CA of its own in between.
        let between = alice.intermediate("between", 7);
        let mut root = between.client("root");
        root.pem.push_str(&between.pem);
        let root = pki.client_with(&root);
        assert_eq!(refusal(&tls, &root).await, CertRejection::UnknownIssuer);
        identity_of(&tls, &pki.good_client()).await;
    }
}
