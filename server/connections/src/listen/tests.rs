use super::bind::{ListenError, SocketOptions, bind_with};
use super::permit::ConnectionPermit;
use super::stream::Socket;
use super::*;
use crate::metrics::ConnectionMetrics;
use holdfast_certs::{
    ClientTls, ClientTlsSettings, DevCertificates, ServerTls, ServerTlsSettings, connect,
};
use holdfast_config::{Host, ListenUrl, Scheme, UrlEndpoint};
use holdfast_runtime::metrics::Registry;
use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Longer than any step of these tests takes on a busy machine.
const TEST_TIMEOUT: Duration = Duration::from_secs(20);

fn tcp(host: Host) -> ListenUrl {
    ListenUrl {
        scheme: Scheme::Http,
        endpoint: UrlEndpoint::Tcp { host, port: 0 },
    }
}

fn loopback() -> ListenUrl {
    tcp(Host::Ip([127, 0, 0, 1].into()))
}

fn unix(path: &Path) -> ListenUrl {
    ListenUrl {
        scheme: Scheme::Unix,
        endpoint: UrlEndpoint::Socket {
            path: path.to_owned(),
        },
    }
}

fn options(workers: usize, max_connections: usize) -> AcceptorOptions {
    AcceptorOptions {
        workers,
        max_connections,
        max_per_source: None,
    }
}

fn metric_value(registry: &Registry, series: &str) -> Option<f64> {
    let text = registry.text();
    let line = text
        .lines()
        .find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
    line.map(|value| value.parse().expect("number"))
}

fn wait_for(what: &str, mut done: impl FnMut() -> bool) {
    let deadline = Instant::now() + TEST_TIMEOUT;
    while !done() {
        assert!(Instant::now() < deadline, "{what}");
        std::thread::yield_now();
    }
}

/// An acceptor on its own port that sends all connections to a channel.
struct TestAcceptor {
    inner: Acceptor,
    address: SocketAddr,
    arrivals: mpsc::Receiver<(usize, AcceptedConnection)>,
    registry: Registry,
    metrics: Arc<ConnectionMetrics>,
}

impl TestAcceptor {
    fn new(options: AcceptorOptions) -> TestAcceptor {
        let registry = Registry::default();
        let metrics = Arc::new(ConnectionMetrics::new(&registry));
        let bound = bind_with(&loopback(), SocketOptions::default()).expect("bind");
        let address = bound.local_addrs()[0];
        let (dealer, arrivals) = mpsc::channel();
        let deal = move |worker, incoming| dealer.send((worker, incoming)).expect("receiver");
        let inner = Acceptor::start(
            vec![(bound, ListenerPurpose::Clients)],
            options,
            metrics.clone(),
            deal,
        )
        .expect("start");
        TestAcceptor {
            inner,
            address,
            arrivals,
            registry,
            metrics,
        }
    }

    fn next(&self) -> (usize, AcceptedConnection) {
        self.arrivals.recv_timeout(TEST_TIMEOUT).expect("arrival")
    }

    fn client(&self) -> std::net::TcpStream {
        let client = std::net::TcpStream::connect(self.address).expect("connect");
        client
            .set_read_timeout(Some(TEST_TIMEOUT))
            .expect("timeout");
        client
    }
}

#[test]
fn connections_are_distributed_evenly_among_workers() {
    let acceptor = TestAcceptor::new(options(2, 100));
    let clients: Vec<_> = (0..6).map(|_| acceptor.client()).collect();
    let arrivals: Vec<_> = clients.iter().map(|_| acceptor.next()).collect();
    let workers: Vec<_> = arrivals.iter().map(|(worker, _)| *worker).collect();
    assert_eq!(workers, [0, 1, 0, 1, 0, 1]);
    for (_, incoming) in &arrivals {
        assert_eq!(incoming.listener, 0);
        let Socket::Tcp(stream) = &incoming.stream else {
            panic!("not TCP");
        };
        assert!(stream.nodelay().expect("nodelay"));
        let error = (&*stream).read(&mut [0]).expect_err("must not block");
        assert_eq!(error.kind(), io::ErrorKind::WouldBlock);
        assert!(
            clients
                .iter()
                .any(|client| client.local_addr().ok() == incoming.peer)
        );
    }
    assert_eq!(
        metric_value(&acceptor.registry, "holdfast_connections_open"),
        Some(6.0)
    );
    drop(arrivals);
    assert_eq!(
        metric_value(&acceptor.registry, "holdfast_connections_open"),
        Some(0.0)
    );
}

#[test]
fn connections_beyond_the_limit_are_closed_at_once() {
    let acceptor = TestAcceptor::new(options(1, 2));
    let _clients = [acceptor.client(), acceptor.client()];
    let (first, _second) = (acceptor.next(), acceptor.next());
    for _ in 0..3 {
        let read = acceptor.client().read(&mut [0]);
        assert!(matches!(read, Ok(0) | Err(_)), "{read:?}");
    }
    let refused = r#"holdfast_connections_refused_total{reason="too_many"}"#;
    assert_eq!(metric_value(&acceptor.registry, refused), Some(3.0));
    drop(first);
    let _client = acceptor.client();
    acceptor.next();
}

#[test]
fn a_stopped_acceptor_releases_its_port() {
    let acceptor = TestAcceptor::new(options(1, 10));
    let client = acceptor.client();
    let accepted = acceptor.next();
    let address = acceptor.address;
    acceptor.inner.stop();
    assert!(std::net::TcpStream::connect(address).is_err());
    // Accepted connections stay open.
    let Socket::Tcp(mut stream) = accepted.1.stream else {
        panic!("not TCP");
    };
    stream.write_all(b"x").expect("write");
    (&client).read_exact(&mut [0]).expect("read");
    // The connection keeps the port in use for TCP, but not for a new listener.
    let url = ListenUrl {
        scheme: Scheme::Http,
        endpoint: UrlEndpoint::Tcp {
            host: Host::Ip(address.ip()),
            port: address.port(),
        },
    };
    bind_with(&url, SocketOptions::default()).expect("bind again");
}

#[test]
fn localhost_binds_ipv4_and_ipv6_on_one_port() {
    let bound = bind_with(
        &tcp(Host::Name("localhost".to_owned())),
        SocketOptions::default(),
    )
    .expect("bind");
    let addresses = bound.local_addrs();
    assert_eq!(addresses[0].ip().to_string(), "127.0.0.1");
    if let Some(v6) = addresses.get(1) {
        assert_eq!(v6.ip().to_string(), "::1");
        assert_eq!(v6.port(), addresses[0].port());
    }
    let name = tcp(Host::Name("example.com".to_owned()));
    let error = bind_with(&name, SocketOptions::default()).expect_err("a name");
    assert!(matches!(error, ListenError::HostName { .. }));
}

#[test]
fn a_taken_port_is_an_error_that_names_it() {
    let bound = bind_with(&loopback(), SocketOptions::default()).expect("bind");
    let mut url = loopback();
    if let UrlEndpoint::Tcp { port, .. } = &mut url.endpoint {
        *port = bound.local_addrs()[0].port();
    }
    let error = bind_with(&url, SocketOptions::default()).expect_err("taken");
    assert!(error.to_string().contains(&url.to_string()), "{error}");
    // With `--socket-reuse-port`, two listeners may share a port.
    let shared = SocketOptions { reuse_port: true };
    let one = bind_with(&loopback(), shared).expect("bind");
    if let UrlEndpoint::Tcp { port, .. } = &mut url.endpoint {
        *port = one.local_addrs()[0].port();
    }
    bind_with(&url, shared).expect("SO_REUSEPORT");
}

#[test]
fn unix_sockets_are_private_and_stale_ones_are_replaced() {
    let dir = tempfile::tempdir().expect("dir");
    let path = dir.path().join("socket");
    let url = unix(&path);
    // A stale file of a process that no longer runs.
    drop(std::os::unix::net::UnixListener::bind(&path).expect("bind"));
    let bound = bind_with(&url, SocketOptions::default()).expect("replaces the stale one");
    let found = std::fs::metadata(&path).expect("socket");
    assert!(found.file_type().is_socket());
    assert_eq!(found.permissions().mode() & 0o777, 0o600);
    let error = bind_with(&url, SocketOptions::default()).expect_err("in use");
    assert!(matches!(error, ListenError::InUse { .. }), "{error}");
    let (dealer, arrivals) = mpsc::channel();
    let deal = move |worker, incoming| dealer.send((worker, incoming)).expect("receiver");
    let acceptor = Acceptor::start(
        vec![(bound, ListenerPurpose::Clients)],
        options(1, 10),
        ConnectionMetrics::detached(),
        deal,
    )
    .expect("start");
    let _client = std::os::unix::net::UnixStream::connect(&path).expect("connect");
    let (_, incoming): (usize, AcceptedConnection) =
        arrivals.recv_timeout(TEST_TIMEOUT).expect("arrival");
    assert!(matches!(incoming.stream, Socket::Unix(_)) && incoming.peer.is_none());
    acceptor.stop();
    assert!(!path.exists());

    // A file that is no socket is never replaced.
    std::fs::write(&path, "precious").expect("write");
    let error = bind_with(&url, SocketOptions::default()).expect_err("a file");
    assert!(matches!(error, ListenError::NotASocket { .. }), "{error}");
    assert_eq!(std::fs::read_to_string(&path).expect("read"), "precious");
}

#[test]
fn a_socket_of_another_process_is_not_removed() {
    let dir = tempfile::tempdir().expect("dir");
    let path = dir.path().join("socket");
    let bound = bind_with(&unix(&path), SocketOptions::default()).expect("bind");
    std::fs::remove_file(&path).expect("remove");
    let _other = std::os::unix::net::UnixListener::bind(&path).expect("bind");
    drop(bound);
    assert!(path.exists());
}

/// TLS settings of a server and a client with certificates of a development CA.
struct Tls {
    server: ServerTls,
    client: ClientTls,
    _dir: tempfile::TempDir,
}

fn tls() -> Tls {
    let dir = tempfile::tempdir().expect("dir");
    let files = DevCertificates::open_or_create(dir.path()).expect("CA");
    let server = ServerTlsSettings::new(&files.server_cert, &files.server_key)
        .with_client_ca(&files.ca_cert);
    let client = ClientTlsSettings {
        ca_file: Some(files.ca_cert),
        cert_file: Some(files.client_cert),
        key_file: Some(files.client_key),
        ..ClientTlsSettings::default()
    };
    Tls {
        server: ServerTls::load(server).expect("server"),
        client: ClientTls::load(&client).expect("client"),
        _dir: dir,
    }
}

type Established = Option<(
    Stream,
    Option<holdfast_certs::CertificateIdentity>,
    ConnectionPermit,
)>;

/// A worker thread with its own runtime that establishes the connections sent to it, until
/// `acceptor` is dropped.
fn worker(
    acceptor: &TestAcceptor,
    tls: Option<ServerTls>,
    deadline: Duration,
    pending: PendingHandshakes,
) -> (
    mpsc::Sender<AcceptedConnection>,
    mpsc::Receiver<Established>,
) {
    let metrics = acceptor.metrics.clone();
    let (sender, jobs) = mpsc::channel::<AcceptedConnection>();
    let (done, results) = mpsc::channel();
    let (bridge, mut arrivals) = tokio::sync::mpsc::unbounded_channel();
    std::thread::spawn(move || {
        while let Ok(job) = jobs.recv() {
            if bridge.send(job).is_err() {
                return;
            }
        }
    });
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .expect("runtime");
        let tls = tls.map(Arc::new);
        runtime.block_on(async {
            let mut tasks = Vec::new();
            while let Some(incoming) = arrivals.recv().await {
                let (tls, pending) = (tls.clone(), pending.clone());
                let (metrics, done) = (metrics.clone(), done.clone());
                tasks.push(tokio::spawn(async move {
                    let tls_mode = tls.as_deref().map_or(TlsMode::Plaintext, TlsMode::Tls);
                    let established =
                        establish(incoming, tls_mode, |_| false, deadline, &pending, &metrics)
                            .await;
                    // The test may have ended.
                    let _ = done.send(established);
                }));
            }
            for task in tasks {
                let _ = task.await;
            }
        });
    });
    (sender, results)
}

fn client_runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("runtime")
}

fn failed_handshakes(registry: &Registry, reason: &str) -> f64 {
    let series = format!("holdfast_handshakes_failed_total{{reason=\"{reason}\"}}");
    metric_value(registry, &series).unwrap_or(0.0)
}

/// Many clients that never send a ClientHello do not delay a well-behaved client and are
/// disconnected.
#[test]
fn cve_2026_73500_silent_sockets_do_not_delay_a_good_client() {
    const SILENT: usize = 200;
    const HANDSHAKES_MAX: usize = 16;
    let acceptor = TestAcceptor::new(options(1, 1000));
    let Tls {
        server,
        client,
        _dir,
    } = tls();
    let pending = PendingHandshakes::new(HANDSHAKES_MAX);
    let (jobs, results) = worker(&acceptor, Some(server), Duration::from_secs(600), pending);
    let silent: Vec<_> = (0..SILENT).map(|_| acceptor.client()).collect();
    for _ in &silent {
        jobs.send(acceptor.next().1).expect("worker");
    }
    // All but the last 16 are cancelled, well before their deadline.
    for _ in 0..SILENT - HANDSHAKES_MAX {
        assert!(
            results
                .recv_timeout(TEST_TIMEOUT)
                .expect("result")
                .is_none()
        );
    }
    assert_eq!(
        failed_handshakes(&acceptor.registry, "gave_way"),
        (SILENT - HANDSHAKES_MAX) as f64
    );
    assert_eq!(
        metric_value(&acceptor.registry, "holdfast_handshakes_pending"),
        Some(HANDSHAKES_MAX as f64)
    );

    let address = acceptor.address;
    let good = std::thread::spawn(move || {
        client_runtime().block_on(async {
            let stream = TcpStream::connect(address).await.expect("connect");
            let mut stream = connect(&client, stream, "localhost")
                .await
                .expect("handshake");
            let mut byte = [0];
            stream.read_exact(&mut byte).await.expect("read");
            byte[0]
        })
    });
    jobs.send(acceptor.next().1).expect("worker");
    let (stream, identity, _permit) = loop {
        // The new handshake first cancels the oldest silent one.
        if let Some(established) = results.recv_timeout(TEST_TIMEOUT).expect("result") {
            break established;
        }
    };
    assert_eq!(failed_handshakes(&acceptor.registry, "timeout"), 0.0);
    assert!(stream.is_tls());
    let identity = identity.expect("certificate");
    assert_eq!(identity.common_name.as_deref(), Some("root"));
    // The stream is registered with the worker's runtime but can be used from any thread.
    client_runtime().block_on(async {
        let mut stream = stream;
        stream.write_all(b"k").await.expect("write");
        stream.flush().await.expect("flush");
    });
    assert_eq!(good.join().expect("client"), b'k');
    drop(silent);
}

#[test]
fn a_silent_client_is_dropped_at_the_deadline() {
    for server in [Some(tls()), None] {
        let acceptor = TestAcceptor::new(options(1, 10));
        let (server, _dir) = match server {
            Some(tls) => (Some(tls.server), Some(tls._dir)),
            None => (None, None),
        };
        let pending = PendingHandshakes::new(10);
        let (jobs, results) = worker(&acceptor, server, Duration::from_millis(50), pending);
        let mut client = acceptor.client();
        jobs.send(acceptor.next().1).expect("worker");
        assert!(
            results
                .recv_timeout(TEST_TIMEOUT)
                .expect("result")
                .is_none()
        );
        assert!(matches!(client.read(&mut [0]), Ok(0) | Err(_)));
        assert_eq!(failed_handshakes(&acceptor.registry, "timeout"), 1.0);
        wait_for("the connection is given back", || {
            metric_value(&acceptor.registry, "holdfast_connections_open") == Some(0.0)
                && metric_value(&acceptor.registry, "holdfast_handshakes_pending") == Some(0.0)
        });
    }
}

#[test]
fn a_tls_mismatch_between_client_and_listener_is_rejected_with_its_reason() {
    let Tls {
        server,
        client,
        _dir,
    } = tls();
    // A plaintext client on a TLS listener.
    let acceptor = TestAcceptor::new(options(1, 10));
    let (jobs, results) = worker(
        &acceptor,
        Some(server),
        TEST_TIMEOUT,
        PendingHandshakes::new(10),
    );
    let mut plain = acceptor.client();
    plain
        .write_all(b"GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n")
        .expect("write");
    jobs.send(acceptor.next().1).expect("worker");
    assert!(
        results
            .recv_timeout(TEST_TIMEOUT)
            .expect("result")
            .is_none()
    );
    assert_eq!(failed_handshakes(&acceptor.registry, "not_tls"), 1.0);

    // A TLS client on a plaintext listener.
    let acceptor = TestAcceptor::new(options(1, 10));
    let (jobs, results) = worker(&acceptor, None, TEST_TIMEOUT, PendingHandshakes::new(10));
    let address = acceptor.address;
    let confused = std::thread::spawn(move || {
        client_runtime().block_on(async {
            let stream = TcpStream::connect(address).await.expect("connect");
            connect(&client, stream, "localhost").await.map(drop)
        })
    });
    jobs.send(acceptor.next().1).expect("worker");
    assert!(
        results
            .recv_timeout(TEST_TIMEOUT)
            .expect("result")
            .is_none()
    );
    assert_eq!(failed_handshakes(&acceptor.registry, "unexpected_tls"), 1.0);
    assert!(confused.join().expect("client").is_err());

    // A plaintext client on a plaintext listener loses no bytes.
    let mut plain = acceptor.client();
    plain.write_all(b"PRI").expect("write");
    jobs.send(acceptor.next().1).expect("worker");
    let (mut stream, identity, _permit) = results
        .recv_timeout(TEST_TIMEOUT)
        .expect("result")
        .expect("connection");
    assert!(!stream.is_tls() && identity.is_none());
    let mut read = [0; 3];
    client_runtime()
        .block_on(stream.read_exact(&mut read))
        .expect("read");
    assert_eq!(&read, b"PRI");
}
