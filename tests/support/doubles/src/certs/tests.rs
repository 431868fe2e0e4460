//! Checks that `holdfast-certs` judges the test certificates as their names promise.

use super::*;
use holdfast_certs::{
    CertRejection, CertificateIdentity, ClientTls, ClientTlsSettings, HandshakeError, Issued,
    LeafRequest, PeerTls, ServerTls, ServerTlsSettings, Warning, accept, connect,
};
use std::path::PathBuf;

struct Fixture {
    dir: tempfile::TempDir,
    ca: TestCa,
}

impl Fixture {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let ca = TestCa::new("test CA").unwrap();
        ca.write_cert(dir.path(), "ca").unwrap();
        let server = ca.issue(&TestLeaf::server(&["localhost"])).unwrap();
        server.write(dir.path(), "server").unwrap();
        Self { dir, ca }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn settings(&self) -> ServerTlsSettings {
        ServerTlsSettings::new(self.path("server.crt"), self.path("server.key"))
            .with_client_ca(self.path("ca.crt"))
    }

    /// The server's result for this certificate.
    async fn handshake(
        &self,
        settings: ServerTlsSettings,
        client: &Issued,
    ) -> Result<CertificateIdentity, CertRejection> {
        client.write(self.dir.path(), "client").unwrap();
        let tls = ServerTls::load(settings).unwrap();
        let client = ClientTls::load(&ClientTlsSettings {
            ca_file: Some(self.path("ca.crt")),
            cert_file: Some(self.path("client.crt")),
            key_file: Some(self.path("client.key")),
            ..ClientTlsSettings::default()
        })
        .unwrap();
        let (near, far) = tokio::io::duplex(1 << 16);
        let dial = async { connect(&client, near, "localhost").await.map(drop) };
        match tokio::join!(accept(&tls, far), dial).0 {
            Ok((_, peer)) => Ok(peer.unwrap()),
            Err(HandshakeError::Certificate(invalid)) => Err(invalid),
            Err(other) => panic!("{other}"),
        }
    }

    async fn handshake_with(&self, leaf: &TestLeaf) -> Result<CertificateIdentity, CertRejection> {
        let leaf = self.ca.issue(leaf).unwrap();
        self.handshake(self.settings(), &leaf).await
    }
}

#[tokio::test]
async fn test_certificates_are_accepted_or_refused_as_intended() {
    let fixture = Fixture::new();
    let alice = TestLeaf::client("alice");
    let peer = fixture.handshake_with(&alice).await.unwrap();
    assert_eq!(peer.common_name.as_deref(), Some("alice"));
    let uri = "spiffe://td/tenant/a/user/b";
    let peer = fixture
        .handshake_with(&TestLeaf::client_uri(uri))
        .await
        .unwrap();
    assert_eq!((peer.common_name, peer.uri_sans), (None, vec![uri.into()]));
    let below = fixture.ca.intermediate("below").unwrap();
    let leaf = below.issue(&alice).unwrap();
    fixture.handshake(fixture.settings(), &leaf).await.unwrap();
    let deep = below.intermediate("deep").unwrap().issue(&alice).unwrap();
    fixture.handshake(fixture.settings(), &deep).await.unwrap();

    // Each defective certificate is refused for its own reason.
    let ca = TestLeaf {
        is_ca: true,
        ..alice.clone()
    };
    let server_only = TestLeaf {
        client_auth: false,
        server_auth: true,
        ..alice.clone()
    };
    let no_usage = TestLeaf {
        client_auth: false,
        ..alice.clone()
    };
    let two_uris = TestLeaf {
        uris: vec![uri.to_owned(), "spiffe://td/x".to_owned()],
        ..alice.clone()
    };
    let two_names = TestLeaf {
        second_common_name: "root".to_owned(),
        ..alice.clone()
    };
    for (leaf, label) in [
        (alice.clone().expired(), "expired"),
        (alice.clone().not_yet_valid(), "not_yet_valid"),
        (ca, "ca_as_leaf"),
        (server_only, "wrong_purpose"),
        (no_usage, "wrong_purpose"),
        (two_uris, "several_uris"),
        (two_names, "malformed"),
    ] {
        let refused = fixture.handshake_with(&leaf).await.map(drop);
        assert_eq!(refused.map_err(|invalid| invalid.label()), Err(label));
    }
    // An untrusted CA is refused, even with the name of the trusted one.
    for (untrusted, expected) in [
        ("another CA", CertRejection::UnknownIssuer),
        ("test CA", CertRejection::BadSignature),
    ] {
        let untrusted = TestCa::new(untrusted).unwrap().issue(&alice).unwrap();
        let refused = fixture
            .handshake(fixture.settings(), &untrusted)
            .await
            .map(drop);
        assert_eq!(refused, Err(expected));
    }
    let refused = fixture
        .handshake(fixture.settings(), &fixture.ca.itself())
        .await;
    assert_eq!(refused.map(drop), Err(CertRejection::CaAsLeaf));
}

#[tokio::test]
async fn test_revocation_lists_revoke_and_expire() {
    let fixture = Fixture::new();
    let first = fixture.ca.issue(&TestLeaf::client("alice")).unwrap();
    // The same holder with the same key: only the certificate is revoked.
    let second = TestLeaf {
        key_pem: Some(first.key_pem.clone()),
        ..TestLeaf::client("alice")
    };
    let second = fixture.ca.issue(&second).unwrap();
    assert_ne!(first.serial_hex, second.serial_hex);
    let mut settings = fixture.settings();
    let list = TestCrl::of(&[&first]);
    let file = fixture
        .ca
        .write_revocation_list(fixture.dir.path(), "list", &list);
    settings.crl_file = Some(file.unwrap());
    let refused = fixture.handshake(settings.clone(), &first).await.map(drop);
    assert_eq!(refused, Err(CertRejection::Revoked));
    let peer = fixture.handshake(settings.clone(), &second).await.unwrap();
    assert_eq!(peer.serial_hex, second.serial_hex);
    let list = list.outdated();
    let file = fixture
        .ca
        .write_revocation_list(fixture.dir.path(), "list", &list);
    assert_eq!(settings.crl_file, Some(file.unwrap()));
    assert!(matches!(
        fixture.handshake(settings, &second).await,
        Err(CertRejection::CrlExpired { .. })
    ));
}

#[test]
fn the_certificate_of_a_test_member_names_that_member() {
    let dir = tempfile::tempdir().unwrap();
    let peers = TestPeers::new(dir.path(), &["m1", "m2"]).unwrap();
    let load = |name: &str| PeerTls::load(peers.settings(name)).unwrap();
    for name in ["m1", "m2"] {
        assert_eq!(load(name).listener().report().warnings, []);
    }
    peers
        .add("m1", &LeafRequest::member("m2", ["localhost"]))
        .unwrap();
    assert!(matches!(
        load("m1").listener().report().warnings[..],
        [Warning::NamesAnotherMember { .. }]
    ));
}
