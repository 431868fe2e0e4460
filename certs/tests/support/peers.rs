//! Two members on loopback, with certificates of any kind.

use std::path::PathBuf;

use holdfast_certs::{
    CertRejection, CertificateIdentity, ConnectError, HandshakeError, MemberClaim, PeerTls,
    PeerTlsSettings, accept,
};
use rcgen::{CertificateParams, ExtendedKeyUsagePurpose as Eku, SanType};
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};

use super::{DEADLINE, Leaf, RawCa, leaf_params, write_private};

pub(crate) const BOTH_USAGES: [Eku; 2] = [Eku::ServerAuth, Eku::ClientAuth];

/// A directory with the CA of members.
pub(crate) struct Fixture {
    pub(crate) dir: TempDir,
    pub(crate) ca: RawCa,
}

impl Fixture {
    pub(crate) fn new() -> Self {
        let fixture = Self {
            dir: tempfile::tempdir().unwrap(),
            ca: RawCa::new("peer CA"),
        };
        fixture.write("peer-ca.crt", &fixture.ca.pem);
        fixture
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(crate) fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        write_private(&self.path(name), content.as_ref());
    }

    pub(crate) fn write_pair(&self, name: &str, leaf: &Leaf) {
        self.write(&format!("{name}.crt"), &leaf.pem);
        self.write(&format!("{name}.key"), leaf.key.serialize_pem());
    }

    /// Writes a member's files, and returns its settings for profile `strict`.
    pub(crate) fn strict(&self, name: &str, leaf: &Leaf) -> PeerTlsSettings {
        self.write_pair(name, leaf);
        let [cert, key] = ["crt", "key"].map(|end| self.path(&format!("{name}.{end}")));
        PeerTlsSettings::named(cert, key, self.path("peer-ca.crt"), name)
    }

    /// Writes a member's files, and returns its settings for profile `etcd`.
    pub(crate) fn etcd(&self, name: &str, leaf: &Leaf) -> PeerTlsSettings {
        let strict = self.strict(name, leaf);
        PeerTlsSettings::any_of_ca(strict.cert_file, strict.key_file, self.path("peer-ca.crt"))
    }

    /// A member of profile `strict` with a valid certificate.
    pub(crate) fn member(&self, name: &str) -> PeerTls {
        let leaf = self.ca.sign(&member_params(name));
        PeerTls::load(self.strict(name, &leaf)).unwrap()
    }

    /// A member of profile `etcd` with a valid certificate.
    pub(crate) fn lenient(&self, name: &str) -> PeerTls {
        let leaf = self.ca.sign(&member_params(name));
        PeerTls::load(self.etcd(name, &leaf)).unwrap()
    }
}

pub(crate) fn with_uri(mut params: CertificateParams, uri: &str) -> CertificateParams {
    let uri = SanType::URI(uri.try_into().unwrap());
    params.subject_alt_names.push(uri);
    params
}

pub(crate) fn member_params(name: &str) -> CertificateParams {
    with_uri(
        leaf_params(name, &BOTH_USAGES),
        &format!("spiffe://holdfast/member/{name}"),
    )
}

/// The identity that one end of a connection sees, or its error.
pub(crate) type Side = Result<Option<CertificateIdentity>, String>;

/// One connection from `dialler` to `listener`, with the identity that each side sees. The
/// handshake is then complete on both sides.
pub(crate) async fn connection(dialler: &PeerTls, listener: &PeerTls) -> (Side, Side) {
    let (accepted, dialled) = raw_connection(dialler, listener).await;
    (
        dialled.map_err(|error| error.to_string()),
        accepted.map_err(|error| error.to_string()),
    )
}

/// Like [`connection`], but with typed errors, and with the listener's result first.
pub(crate) async fn raw_connection(
    dialler: &PeerTls,
    listener: &PeerTls,
) -> (
    Result<Option<CertificateIdentity>, HandshakeError>,
    Result<Option<CertificateIdentity>, ConnectError>,
) {
    let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = socket.local_addr().unwrap();
    let serve = async {
        let (tcp, _) = socket.accept().await.unwrap();
        let (mut stream, identity) = accept(listener.listener(), tcp).await?;
        let _ = stream.write_all(b"ok").await;
        let _ = stream.shutdown().await;
        let _ = stream.read(&mut [0; 1]).await;
        Ok(identity)
    };
    let dial = async {
        let tcp = TcpStream::connect(address).await.unwrap();
        let (mut stream, identity) = dialler.connect(tcp, "127.0.0.1").await?;
        // A server that refuses the client's certificate reports it only now.
        let mut response = Vec::new();
        let read = stream.read_to_end(&mut response).await;
        read.map_err(|source| ConnectError::Io {
            target: "member".to_owned(),
            source,
        })?;
        assert_eq!(response, b"ok");
        Ok(identity)
    };
    tokio::time::timeout(DEADLINE, async { tokio::join!(serve, dial) })
        .await
        .unwrap()
}

/// The reason for which a listener refuses the dialler's certificate.
pub(crate) async fn refused_by_listener(dialler: &PeerTls, listener: &PeerTls) -> CertRejection {
    let (accepted, dialled) = raw_connection(dialler, listener).await;
    assert!(
        dialled.is_err(),
        "the dialler believes that it is connected"
    );
    match accepted {
        Err(HandshakeError::Certificate(invalid)) => invalid,
        other => panic!("{other:?}"),
    }
}

/// The reason for which a dialler refuses the listener's certificate.
pub(crate) async fn refused_by_dialler(dialler: &PeerTls, listener: &PeerTls) -> CertRejection {
    let (accepted, dialled) = raw_connection(dialler, listener).await;
    assert!(
        accepted.is_err(),
        "the listener believes that it is connected"
    );
    match dialled {
        Err(ConnectError::Certificate { reason, .. }) => reason,
        other => panic!("{other:?}"),
    }
}

pub(crate) fn claim<'a>(name: &'a str, known: Option<&'a str>) -> MemberClaim<'a> {
    MemberClaim {
        name,
        known,
        named_elsewhere: false,
    }
}
