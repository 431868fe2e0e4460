//! Clients that differ from the newest official ones in the HTTP/2 preface, in the authority, or in
//! how they authenticate.

use holdfast_harness::security::{Dial, Site, get as page};
use holdfast_harness::{
    AuthServer, Kind, PATIENCE, Raw, Server, ServerOptions, denied, free_port, holdfast_only,
    password_of, require_program,
    wire::{get, put},
};
use holdfast_proto::etcdserverpb as pb;
use prost::Message;
use std::{
    collections::HashMap,
    fs,
    process::Command,
    time::{Duration, Instant},
};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::{TcpStream, UnixStream},
};

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let mut frame = (payload.len() as u32).to_be_bytes()[1..].to_vec();
    frame.extend([kind, flags]);
    frame.extend(stream.to_be_bytes());
    frame.extend(payload);
    frame
}

/// An HPACK header that is added to the dynamic table, so that later requests can refer to it.
fn header(name: &str, value: &str) -> Vec<u8> {
    let text = |text: &str| {
        assert!(text.len() < 127);
        [&[text.len() as u8], text.as_bytes()].concat()
    };
    [vec![0x40], text(name), text(value)].concat()
}

/// A put, and a get that refers to the authority in the dynamic table, as most clients do.
fn calls(authority: &str, key: &str) -> Vec<u8> {
    let message = |message: &[u8]| {
        let mut data = vec![0];
        data.extend((message.len() as u32).to_be_bytes());
        data.extend(message);
        data
    };
    let common = [
        header(":authority", authority),
        header("content-type", "application/grpc"),
        header("te", "trailers"),
    ];
    // 0x83 and 0x86 are `:method: POST` and `:scheme: http` in HPACK's static table.
    let put = [
        b"\x83\x86".to_vec(),
        header(":path", "/etcdserverpb.KV/Put"),
        common.concat(),
    ];
    // The newest header in the dynamic table has the index 62. The headers are te, content-type,
    // :authority and :path.
    let get = [
        b"\x83\x86".to_vec(),
        // A literal header without indexing.
        b"\x04\x16/etcdserverpb.KV/Range".to_vec(),
        b"\xc0\xbf\xbe".to_vec(),
    ];
    [
        PREFACE.to_vec(),
        frame(SETTINGS, 0, 0, &[]),
        frame(HEADERS, END_HEADERS, 1, &put.concat()),
        frame(DATA, END_STREAM, 1, &message(&put_of(key))),
        frame(HEADERS, END_HEADERS, 3, &get.concat()),
        frame(DATA, END_STREAM, 3, &message(&get_of(key))),
    ]
    .concat()
}

fn put_of(key: &str) -> Vec<u8> {
    put(key, "value").encode_to_vec()
}

fn get_of(key: &str) -> Vec<u8> {
    get(key).encode_to_vec()
}

/// The response messages on streams 1 and 3. Fails if the server resets a stream or the connection.
async fn read_responses(
    mut io: impl AsyncRead + AsyncWrite + Unpin,
    sent: &[u8],
) -> Result<[Vec<u8>; 2], String> {
    io.write_all(sent).await.unwrap();
    let mut responses = HashMap::<u32, Vec<u8>>::new();
    let reading = async {
        loop {
            let mut head = [0; 9];
            let ended = |error: std::io::Error| format!("the connection ended: {error}");
            io.read_exact(&mut head).await.map_err(ended)?;
            let length = u32::from_be_bytes([0, head[0], head[1], head[2]]);
            let mut payload = vec![0; length as usize];
            io.read_exact(&mut payload).await.map_err(ended)?;
            let stream = u32::from_be_bytes([head[5], head[6], head[7], head[8]]);
            match head[3] {
                DATA => responses.entry(stream).or_default().extend(&payload),
                // RST_STREAM or GOAWAY.
                3 | 7 => {
                    return Err(format!(
                        "frame {} for stream {stream}: {payload:?}",
                        head[3]
                    ));
                }
                _ => {}
            }
            if let (Some(put), Some(get)) = (responses.get(&1), responses.get(&3)) {
                return Ok([put.clone(), get.clone()]);
            }
        }
    };
    tokio::time::timeout(PATIENCE, reading).await.unwrap()
}

/// Authorities sent by real clients: the official Go client 3.5.0, gRPC's C core with an address
/// list and with a unix socket, and etcdctl 3.4. Also some invalid ones.
const AUTHORITIES: [&str; 9] = [
    "127.0.0.1:2379",
    "#initially=[127.0.0.1:2379]",
    "#initially=[http://127.0.0.1:2379;http://127.0.0.1:2380]",
    "10.0.0.1:2379,10.0.0.2:2379",
    "10.0.0.1:2379%2C10.0.0.2:2379",
    "http://127.0.0.1:2379",
    "/run/holdfast.sock",
    "%2Frun%2Fholdfast.sock",
    "a b\"c",
];

#[tokio::test]
async fn any_authority_is_served() {
    let folder = tempfile::tempdir().unwrap();
    let socket = folder.path().join("clients.sock");
    let port = free_port();
    let _server = Server::start_with(ServerOptions::etcd().flag(format!(
        "--listen-client-urls=http://127.0.0.1:{port},unix://{}",
        socket.display()
    )));
    let raw = Raw::connect(&format!("http://127.0.0.1:{port}")).await;
    raw.put(put("k", "v")).await.unwrap();
    for authority in AUTHORITIES {
        let sent = calls(authority, "k");
        let tcp = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
        let unix = UnixStream::connect(&socket).await.unwrap();
        for responses in [
            read_responses(tcp, &sent).await,
            read_responses(unix, &sent).await,
        ] {
            let [_, range] = responses.unwrap_or_else(|error| panic!("{authority:?}: {error}"));
            let range = pb::RangeResponse::decode(&range[5..]).unwrap();
            assert_eq!(&*range.kvs[0].key, b"k", "{authority:?}");
        }
    }
}

#[tokio::test]
async fn one_port_speaks_plaintext_and_tls() {
    holdfast_only!();
    let site = Site::new();
    let port = free_port();
    let urls = format!("http://127.0.0.1:{port},https://127.0.0.1:{port}");
    let options = site
        .flags(port, free_port())
        .flag(format!("--listen-client-urls={urls}"))
        .flag(format!("--advertise-client-urls={urls}"));
    let _server = Server::start_with(options);
    let client = site.client("alice");
    let plain = Dial::plain(port);
    let tls = Dial::tls(port, site.tls(Some(&client), "http/1.1"));
    for dial in [&plain, &tls] {
        assert_eq!(page(dial, "/health").await.unwrap().status, 200);
    }
    plain.raw().await.unwrap().put(put("a", "1")).await.unwrap();
    let tls = Dial::tls(port, site.tls(Some(&client), "h2"));
    tls.raw().await.unwrap().range(get("a")).await.unwrap();
    // A client that uses TLS must still present a certificate.
    let nobody = Dial::tls(port, site.tls(None, "http/1.1"));
    page(&nobody, "/health").await.unwrap_err();
}

#[tokio::test]
async fn a_certificate_with_an_unknown_name_may_only_check_the_clusters_health() {
    holdfast_only!();
    let site = Site::new();
    let tls_server = site.strict(&[]);
    let root = tls_server.root().await;
    let balancer = tls_server.raw(&site.client("a load balancer")).await;
    let mut maintenance = balancer.maintenance.clone();
    maintenance.status(pb::StatusRequest {}).await.unwrap();
    let alarms = pb::AlarmRequest::default();
    maintenance.alarm(alarms).await.unwrap();
    let members = pb::MemberListRequest { linearizable: true };
    balancer.cluster.clone().member_list(members).await.unwrap();
    // `etcdctl endpoint health` treats this error as healthy.
    denied(balancer.range(get("health")).await);
    // All other requests are denied too.
    denied(balancer.put(put("a", "1")).await);
    denied(
        balancer
            .grant(pb::LeaseGrantRequest { ttl: 60, id: 0 })
            .await,
    );
    let raise = pb::AlarmRequest {
        action: pb::alarm_request::AlarmAction::Activate.into(),
        alarm: pb::AlarmType::Nospace.into(),
        ..pb::AlarmRequest::default()
    };
    denied(maintenance.alarm(raise).await);
    root.put(put("a", "1")).await.unwrap();
    // A certificate without a name identifies no user.
    let nobody = tls_server.raw(&site.nobody()).await;
    nobody.status().await.unwrap_err();
}

#[tokio::test]
async fn using_a_token_extends_its_lifetime() {
    const TTL: u64 = 5;
    let mut auth_server = AuthServer::etcd().await;
    auth_server
        .add_user("u", &[(Kind::Readwrite, "a", "")])
        .await;
    auth_server.server.terminate();
    let options = ServerOptions::etcd().flag(format!("--auth-token-ttl={TTL}"));
    auth_server
        .server
        .restart_with(AuthServer::options(options));
    let raw = auth_server.server.raw().await;
    let once = raw.login("u", &password_of("u")).await.unwrap();
    let started_at = Instant::now();
    while started_at.elapsed() < Duration::from_secs(TTL + 3) {
        once.put(put("a", "1")).await.unwrap();
        // This test needs real time to pass, but less than the lifetime of an unused token.
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

#[tokio::test]
#[ignore = "needs openssl"]
async fn the_public_key_for_tokens_may_be_given_as_a_certificate() {
    let folder = tempfile::tempdir().unwrap();
    let openssl = Command::new(require_program("openssl"))
        .args("req -x509 -newkey rsa:2048 -nodes -subj /CN=tokens -keyout key -out crt".split(' '))
        .current_dir(folder.path())
        .output()
        .unwrap();
    assert!(openssl.status.success(), "{openssl:?}");
    assert!(
        fs::read_to_string(folder.path().join("crt"))
            .unwrap()
            .contains("CERTIFICATE")
    );
    let file = |name: &str| folder.path().join(name).display().to_string();
    let flag = format!(
        "--auth-token=jwt,pub-key={},priv-key={},sign-method=RS256,ttl=10m",
        file("crt"),
        file("key")
    );
    let auth_server = AuthServer::start_with(ServerOptions::new().flag(flag)).await;
    let user = auth_server.user("u", &[(Kind::Readwrite, "u", "")]).await;
    user.put(put("u", "1")).await.unwrap();
}
