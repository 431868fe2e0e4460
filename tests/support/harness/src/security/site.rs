//! A CA and a server with its certificates.

use super::{Dial, PageResponse, get};
use crate::{FakeClock, Kind, Raw, Server, ServerOptions, free_port};
use holdfast_certs::{ClientTls, ClientTlsSettings, Issued};
use holdfast_doubles::{TestCa, TestCrl, TestLeaf};
use std::{
    path::PathBuf,
    sync::atomic::{AtomicUsize, Ordering},
};
use tempfile::TempDir;

/// A temporary directory with a CA and the certificate of one server. It issues client
/// certificates, and starts servers that trust them.
pub struct Site {
    dir: TempDir,
    /// The CA.
    pub ca: TestCa,
    written: AtomicUsize,
}

impl Default for Site {
    fn default() -> Self {
        Self::new()
    }
}

impl Site {
    /// Creates a CA and a server certificate.
    pub fn new() -> Self {
        Self::with_server(&TestLeaf::server(&["localhost", "127.0.0.1"]))
    }

    /// The same with another server certificate.
    pub fn with_server(server: &TestLeaf) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let ca = TestCa::new("the clients' CA").unwrap();
        ca.write_cert(dir.path(), "ca").unwrap();
        ca.issue(server)
            .unwrap()
            .write(dir.path(), "server")
            .unwrap();
        Self {
            dir,
            ca,
            written: AtomicUsize::new(0),
        }
    }

    /// The path of a file.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// The flag for this site's `backup.key`, which is created at the first call.
    pub fn backup_key(&self) -> String {
        crate::options::backup_key_flag(self.dir.path())
    }

    /// Puts a new backup key before the others. After its next start, a member makes a full backup
    /// of each tenant, so that later changes are in files of their own.
    pub fn rotate_backup_key(&self) {
        let path = holdfast_certs::backup_key_in(self.dir.path()).unwrap();
        let earlier = std::fs::read_to_string(&path).unwrap();
        std::fs::write(path, format!("{:064x}\n{earlier}", earlier.len())).unwrap();
    }

    /// Issues a certificate.
    pub fn issue(&self, leaf: &TestLeaf) -> Issued {
        self.ca.issue(leaf).unwrap()
    }

    /// Issues a client certificate with this common name.
    pub fn client(&self, common_name: &str) -> Issued {
        self.issue(&TestLeaf::client(common_name))
    }

    /// Issues a client certificate without a user name.
    pub fn nobody(&self) -> Issued {
        self.client("")
    }

    /// Writes the revocation list that the server reads.
    pub fn revoke(&self, list: &TestCrl) {
        let written = self.ca.write_revocation_list(self.dir.path(), "list", list);
        written.unwrap();
    }

    /// The TLS settings of a client with the certificate `shown`, if any, and the protocol `alpn`.
    pub fn tls(&self, shown: Option<&Issued>, alpn: &str) -> ClientTls {
        let mut settings = ClientTlsSettings {
            ca_file: Some(self.path("ca.crt")),
            alpn: vec![alpn.to_owned()],
            ..ClientTlsSettings::default()
        };
        if let Some(shown) = shown {
            let name = format!("shown-{}", self.written.fetch_add(1, Ordering::Relaxed));
            shown.write(self.dir.path(), &name).unwrap();
            settings.cert_file = Some(self.path(&format!("{name}.crt")));
            settings.key_file = Some(self.path(&format!("{name}.key")));
        }
        ClientTls::load(&settings).unwrap()
    }

    /// The flags of a server on these ports that requires client certificates of this CA.
    pub fn flags(&self, port: u16, metrics_port: u16) -> ServerOptions {
        let file = |name: &str| self.path(name).display().to_string();
        ServerOptions::etcd()
            .flag(format!("--listen-client-urls=https://127.0.0.1:{port}"))
            .flag(format!("--advertise-client-urls=https://127.0.0.1:{port}"))
            .flag(format!(
                "--listen-metrics-urls=https://127.0.0.1:{metrics_port}"
            ))
            .flag(format!("--cert-file={}", file("server.crt")))
            .flag(format!("--key-file={}", file("server.key")))
            .flag(format!("--trusted-ca-file={}", file("ca.crt")))
            .flag("--client-cert-auth")
    }

    /// Starts a server with profile `strict`: authentication is enabled, and a certificate with the
    /// name `root` gives root access.
    pub fn strict(&self, flags: &[&str]) -> TlsServer<'_> {
        let flags: Vec<_> = flags.iter().copied().chain(["--profile=strict"]).collect();
        self.etcd(&flags)
    }

    /// Like [`Self::strict`], with a clock that the test controls.
    pub fn strict_with_clock(&self, clock: &FakeClock) -> TlsServer<'_> {
        let environment = clock.environment();
        self.start_with(|options| {
            let variables = environment.iter();
            variables.fold(
                options.flag("--profile=strict"),
                |options, (name, value)| options.env(name, value),
            )
        })
    }

    /// Starts a server with profile `etcd`, TLS and these additional flags.
    pub fn etcd(&self, flags: &[&str]) -> TlsServer<'_> {
        self.start_with(|options| {
            let flags = flags.iter();
            flags.fold(options, |options, flag| options.flag(*flag))
        })
    }

    /// Starts a server with [`Self::flags`], as changed by `more`.
    pub fn start_with(&self, more: impl Fn(ServerOptions) -> ServerOptions) -> TlsServer<'_> {
        for _ in 0..5 {
            let (port, metrics_port) = (free_port(), free_port());
            match Server::try_start(more(self.flags(port, metrics_port))) {
                Ok(server) => {
                    return TlsServer {
                        site: self,
                        server,
                        port,
                        metrics_port,
                    };
                }
                Err(exit) if exit.logged("ddress already in use") => {}
                Err(exit) => panic!("the server did not start: {exit:#?}"),
            }
        }
        panic!("no free ports");
    }
}

/// A server with TLS on both listeners.
pub struct TlsServer<'a> {
    site: &'a Site,
    /// The server.
    pub server: Server,
    /// The port of the client listener.
    pub port: u16,
    /// The port of the listener for metrics and health checks.
    pub metrics_port: u16,
}

impl TlsServer<'_> {
    /// gRPC clients with the certificate `shown`, or the connection error.
    pub async fn try_raw(&self, shown: Option<&Issued>) -> Result<Raw, String> {
        let tls = self.site.tls(shown, "h2");
        Dial::tls(self.port, tls).raw().await
    }

    /// gRPC clients with the certificate `shown`.
    pub async fn raw(&self, shown: &Issued) -> Raw {
        self.try_raw(Some(shown)).await.unwrap()
    }

    /// gRPC clients authenticated as `root`.
    pub async fn root(&self) -> Raw {
        self.raw(&self.site.client("root")).await
    }

    /// Adds a user without a password, with a role of the same name for these keys.
    pub async fn add_user(&self, root: &Raw, name: &str, key: &str, end: &str) {
        root.user_add_without_password(name).await.unwrap();
        root.role_add(name).await.unwrap();
        root.role_grant(name, (Kind::Readwrite, key, end))
            .await
            .unwrap();
        root.user_grant_role(name, name).await.unwrap();
    }

    /// Reads a page of the client listener.
    pub async fn page(&self, shown: Option<&Issued>, path: &str) -> Result<PageResponse, String> {
        get(&self.http(shown), path).await
    }

    /// HTTP/1.1 settings for the client listener.
    pub fn http(&self, shown: Option<&Issued>) -> Dial {
        Dial::tls(self.port, self.site.tls(shown, "http/1.1"))
    }

    /// HTTP/1.1 settings for the metrics listener.
    pub fn metrics_http(&self, shown: Option<&Issued>) -> Dial {
        Dial::tls(self.metrics_port, self.site.tls(shown, "http/1.1"))
    }

    /// The metrics page.
    pub async fn metrics(&self) -> String {
        let dial = self.metrics_http(Some(&self.site.nobody()));
        get(&dial, "/metrics").await.unwrap().text
    }

    /// Number of handshakes that failed for this reason.
    pub async fn failed_handshakes(&self, reason: &str) -> f64 {
        let series = format!("holdfast_handshakes_failed_total{{reason=\"{reason}\"}}");
        super::sample(&self.metrics().await, &series).unwrap_or(0.0)
    }
}
