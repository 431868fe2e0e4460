//! Certificates of a test cluster, with separate CAs for clients and peers.

use super::Tenant;
use crate::{
    PATIENCE, Raw,
    tenancy::{NEIGHBOUR_CA, TENANT_CA},
};
use holdfast_certs::{
    Ca, ClientTls, ClientTlsSettings, DevCertificates, Issued, LeafRequest, Target, TlsConnector,
};
use holdfast_doubles::TestLeaf;
use std::{
    collections::HashMap,
    path::{Path, PathBuf},
    sync::Mutex,
};
use tonic::transport::Endpoint;

const LOOPBACK: [&str; 2] = ["localhost", "127.0.0.1"];

/// Two CAs with their files.
pub struct Certificates {
    folder: PathBuf,
    clients: Ca,
    peers: Ca,
    client_ca_files: DevCertificates,
    peer_ca_files: DevCertificates,
    loaded: Mutex<HashMap<String, ClientTls>>,
}

impl Certificates {
    pub(super) fn new(folder: &Path) -> Self {
        let open = |name| {
            let dir = folder.join(name);
            let files = DevCertificates::open_or_create(&dir).expect("a CA for a test");
            (Ca::read(&dir, "ca").expect("the new CA"), files)
        };
        let ((clients, client_ca_files), (peers, peer_ca_files)) = (open("clients"), open("peers"));
        Self {
            folder: folder.to_owned(),
            clients,
            peers,
            client_ca_files,
            peer_ca_files,
            loaded: Mutex::default(),
        }
    }

    /// The CA of client certificates and of the client listeners.
    pub fn clients(&self) -> &Ca {
        &self.clients
    }

    /// The CA of peers.
    pub fn peers(&self) -> &Ca {
        &self.peers
    }

    /// The certificate file of [`Self::clients`].
    pub fn client_ca_file(&self) -> PathBuf {
        self.client_ca_files.ca_cert.clone()
    }

    /// The certificate file of [`Self::peers`].
    pub fn peer_ca_file(&self) -> PathBuf {
        self.peer_ca_files.ca_cert.clone()
    }

    /// Issues a certificate for a user of the default tenant.
    pub fn issue_client(&self, user: &str) -> Issued {
        let issued = self.clients.issue(&LeafRequest::client(user));
        issued.expect("a client certificate")
    }

    /// Replaces the certificate of the client listeners with one for `hosts`.
    pub fn replace_server(&self, hosts: &[&str]) {
        let request = LeafRequest::server(hosts.iter().copied());
        let issued = self.clients.issue(&request).expect("a server certificate");
        issued
            .write(&self.folder.join("clients"), "server")
            .expect("files can be written");
    }

    /// Issues a peer certificate that names the member.
    pub fn peer(&self, name: &str) -> Issued {
        let request = LeafRequest::peer(name, LOOPBACK.into_iter().chain([name]));
        self.peers.issue(&request).expect("a peer certificate")
    }

    /// Replaces the peer certificate of a member.
    pub fn write_peer(&self, name: &str, issued: &Issued) {
        issued
            .write(&self.folder, &format!("peer-{name}"))
            .expect("files can be written");
    }

    /// The TLS flags of a member. Creates its certificates if they do not exist.
    pub(super) fn flags(&self, name: &str) -> Vec<String> {
        let peer = format!("peer-{name}");
        let cert = self.folder.join(format!("{peer}.crt"));
        if !cert.exists() {
            self.write_peer(name, &self.peer(name));
        }
        let (clients, peers) = (&self.client_ca_files, &self.peer_ca_files);
        let file = |flag: &str, path: &Path| format!("--{flag}={}", path.display());
        vec![
            file("cert-file", &clients.server_cert),
            file("key-file", &clients.server_key),
            file("trusted-ca-file", &clients.ca_cert),
            "--client-cert-auth".to_owned(),
            file("peer-cert-file", &cert),
            file("peer-key-file", &self.folder.join(format!("{peer}.key"))),
            file("peer-trusted-ca-file", &peers.ca_cert),
            "--peer-client-cert-auth".to_owned(),
        ]
    }

    /// The CA file, certificate and key of a tenant's user. Issues the certificate at first use.
    fn client_files(&self, tenant: Tenant, user: &str) -> [PathBuf; 3] {
        let name = format!("client-{tenant:?}-{user}");
        let file = |kind| self.folder.join(format!("{name}.{kind}"));
        if !file("crt").exists() {
            let issued = match tenant {
                Tenant::Default => self.clients.issue(&LeafRequest::client(user)),
                Tenant::Inside => TENANT_CA.issue(&TestLeaf::client(user)),
                Tenant::Neighbour => NEIGHBOUR_CA.issue(&TestLeaf::client(user)),
            };
            let issued = issued.expect("a client certificate");
            issued
                .write(&self.folder, &name)
                .expect("files can be written");
        }
        [self.client_ca_file(), file("crt"), file("key")]
    }

    /// Issues a certificate of the tenant `inside`. Later clients for the user `label` present this
    /// certificate.
    pub fn issue_inside(&self, label: &str, leaf: &TestLeaf) -> Issued {
        let issued = TENANT_CA.issue(leaf).expect("a client certificate");
        let name = format!("client-{:?}-{label}", Tenant::Inside);
        issued
            .write(&self.folder, &name)
            .expect("files can be written");
        issued
    }

    /// The TLS flags of etcdctl and holdfastctl for a tenant's user.
    pub fn client_flags(&self, tenant: Tenant, user: &str) -> [String; 3] {
        let [ca, cert, key] = self.client_files(tenant, user);
        [("cacert", ca), ("cert", cert), ("key", key)]
            .map(|(flag, path)| format!("--{flag}={}", path.display()))
    }

    /// The TLS configuration of a tenant's user, for the protocol `alpn`.
    pub fn client(&self, tenant: Tenant, user: &str, alpn: &str) -> ClientTls {
        let mut loaded = self.loaded.lock().expect("no test panics with it");
        let load = || {
            let [ca_file, cert_file, key_file] = self.client_files(tenant, user).map(Some);
            let settings = ClientTlsSettings {
                ca_file,
                cert_file,
                key_file,
                alpn: vec![alpn.to_owned()],
                ..ClientTlsSettings::default()
            };
            ClientTls::load(&settings).expect("the files can be used")
        };
        let key = format!("{tenant:?} {alpn} {user}");
        loaded.entry(key).or_insert_with(load).clone()
    }
}

/// A client that connects at the first request and reconnects after errors.
pub fn lazy_client(port: u16, tls: Option<ClientTls>) -> Raw {
    let scheme = if tls.is_some() { "https" } else { "http" };
    let target = Target::parse(&format!("{scheme}://127.0.0.1:{port}"), tls.is_some());
    let connector = TlsConnector::fixed(tls, target.expect("an endpoint"));
    let endpoint = Endpoint::from_shared(format!("http://127.0.0.1:{port}"))
        .expect("a URI")
        .connect_timeout(PATIENCE);
    Raw::over(endpoint.connect_with_connector_lazy(connector))
}
