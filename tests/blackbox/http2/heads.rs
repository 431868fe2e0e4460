//! The head of a request: which gRPC calls are refused, `grpc-timeout`, and the memory of a head.

use super::{
    client::{Client, PREFACE, PUT, RANGE, WATCH, continued, decoded, stream_id},
    frames::{
        CONTINUATION, DATA, END_HEADERS, HEADERS, INITIAL_WINDOW_SIZE, RST_STREAM, SETTINGS,
        call_headers, data, field, frame, grpc,
    },
};
use bytes::Bytes;
use futures::future::select_all;
use holdfast_harness::{
    MIB, PATIENCE, Server, ServerOptions, eventually, holdfast_only, peak_rss_bytes, rss_bytes,
    soon, watch_key,
    wire::{get, put, range},
};
use holdfast_proto::{etcdserverpb as pb, v3lockpb::LockRequest};
use pb::watch_request::RequestUnion;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};
use tonic::{Code, Status};

const GRPC: (&str, &str) = ("content-type", "application/grpc");
const LOCK: &str = "/v3lockpb.Lock/Lock";
const CANCEL: u32 = 8;

/// Makes a call with a client that ignores `grpc-timeout`. Returns the statuses of HTTP and gRPC.
async fn call(
    server: &Server,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    message: Vec<u8>,
) -> (u16, Code) {
    let socket = TcpStream::connect(("127.0.0.1", server.port())).await;
    let (send, connection) = h2::client::handshake(socket.unwrap()).await.unwrap();
    tokio::spawn(connection);
    let mut request = http::Request::builder()
        .method(method)
        .uri(server.endpoint() + path);
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let mut send = send.ready().await.unwrap();
    let (response, mut body) = send.send_request(request.body(()).unwrap(), false).unwrap();
    body.send_data(Bytes::from(message), true).unwrap();
    let mut response = soon("the response", response).await.unwrap();
    // Only a call that has failed has its status in the head.
    let code = Status::from_header_map(response.headers()).map_or(Code::Ok, |it| it.code());
    while let Some(Ok(_)) = response.body_mut().data().await {}
    (response.status().as_u16(), code)
}

#[tokio::test]
async fn a_put_with_an_invalid_head_is_refused_and_writes_nothing() {
    holdfast_only!();
    let server = Server::start();
    let raw = server.raw().await;
    let message = || grpc(&put("k", "v"));
    for method in ["GET", "HEAD", "OPTIONS", "PUT", "post"] {
        let statuses = call(&server, method, PUT, &[GRPC], message()).await;
        assert_eq!(statuses, (405, Code::Internal), "{method}");
    }
    for query in ["?", "?a=b"] {
        let path = format!("{PUT}{query}");
        let statuses = call(&server, "POST", &path, &[GRPC], message()).await;
        assert_eq!(statuses, (200, Code::Unimplemented), "{query}");
    }
    for kind in ["application/grpcfoo", "application/grpc-web"] {
        let statuses = call(&server, "POST", PUT, &[("content-type", kind)], message()).await;
        assert_eq!(statuses, (415, Code::InvalidArgument), "{kind}");
    }
    for (timeout, expected) in [
        ("soon", (400, Code::Internal)),
        ("123456789S", (400, Code::Internal)),
        ("0n", (200, Code::DeadlineExceeded)),
    ] {
        let headers = [GRPC, ("grpc-timeout", timeout)];
        let statuses = call(&server, "POST", PUT, &headers, message()).await;
        assert_eq!(statuses, expected, "{timeout}");
    }
    assert_eq!(raw.range(get("k")).await.unwrap().count, 0);

    for kind in ["application/grpc+proto", "application/grpc;charset=utf-8"] {
        let headers = [("content-type", kind), ("grpc-timeout", "99999999H")];
        let statuses = call(&server, "POST", PUT, &headers, message()).await;
        assert_eq!(statuses, (200, Code::Ok), "{kind}");
    }
    assert_eq!(raw.range(get("k")).await.unwrap().kvs[0].version, 2);
}

#[tokio::test]
async fn a_lock_whose_timeout_expires_fails_and_leaves_the_queue() {
    holdfast_only!();
    let server = Server::start();
    let raw = server.raw().await;
    let lock = |lease| {
        let name = "m".into();
        grpc(&LockRequest { name, lease })
    };
    for id in [1, 2] {
        let grant = pb::LeaseGrantRequest { ttl: 600, id };
        raw.grant(grant).await.unwrap();
    }
    let holder = call(&server, "POST", LOCK, &[GRPC], lock(1)).await;
    assert_eq!(holder, (200, Code::Ok));

    let headers = [GRPC, ("grpc-timeout", "500m")];
    let waiter = call(&server, "POST", LOCK, &headers, lock(2)).await;
    assert_eq!(waiter, (200, Code::DeadlineExceeded));
    eventually(PATIENCE, "only the holder has a key", async || {
        let keys = raw.range(range("m/", "m0")).await.unwrap();
        (keys.count == 1).then_some(())
    })
    .await;
}

#[tokio::test]
async fn each_stream_of_a_connection_ends_at_its_own_timeout() {
    holdfast_only!();
    let server = Server::start();
    let mut client = Client::connect(server.port(), &[]).await;
    let create = grpc(&pb::WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(watch_key("k"))),
    });
    for (stream, timeout) in [(1, "1H"), (3, "3S"), (5, "2S")] {
        let block = [call_headers(WATCH), field("grpc-timeout", timeout)].concat();
        let head = frame(HEADERS, END_HEADERS, stream, &block);
        client.send(&head).await;
        client.send(&data(stream, &create, false)).await;
    }
    client.next_of(DATA, 1).await;
    let mut ended = Vec::new();
    while ended.len() < 2 {
        let frame = client.next().await;
        if frame.kind == RST_STREAM {
            assert_eq!(frame.number(0), CANCEL);
            ended.push(frame.stream);
        }
    }
    ended.sort_unstable();
    assert_eq!(ended, [3, 5]);
    server.raw().await.put(put("k", "v")).await.unwrap();
    let response: pb::WatchResponse = decoded(&client.next_of(DATA, 1).await.payload);
    assert_eq!(response.events.len(), 1);
}

/// The part of a head that has 30,000 bytes.
#[derive(Clone, Copy, Debug)]
enum Part {
    Method,
    Scheme,
    Authority,
    Path,
    Query,
    Fragment,
    HeaderName,
    Header(&'static str),
    /// Hundreds of short headers, each of which counts as 35 bytes.
    ManyHeaders,
}

fn long_head(path: &str, part: Part) -> Vec<u8> {
    let long = "x".repeat(30_000);
    let (mut method, mut scheme, mut authority) = ("POST", "http", "localhost");
    let mut target = path.to_owned();
    let mut headers = Vec::new();
    match part {
        Part::Method => method = &long,
        Part::Scheme => scheme = &long,
        Part::Authority => authority = &long,
        Part::Path => target = format!("{path}/{long}"),
        Part::Query => target = format!("{path}?{long}"),
        Part::Fragment => target = format!("{path}#{long}"),
        Part::HeaderName => headers = field(&long, ""),
        // An error that repeats these characters needs four bytes for each byte.
        Part::Header(name) => headers = field(name, &"é".repeat(15_000)),
        Part::ManyHeaders => headers.extend((100..870).flat_map(|it| field(&it.to_string(), ""))),
    }
    if path == RANGE {
        headers.extend(field(GRPC.0, GRPC.1));
    }
    [
        field(":method", method),
        field(":scheme", scheme),
        field(":path", &target),
        field(":authority", authority),
        headers,
    ]
    .concat()
}

/// Sends requests that wait, with heads of about twice the account's share in all.
async fn assert_memory_within_share(path: &str, part: Part) {
    const BUDGET_BYTES: u64 = 256 * MIB;
    const SHARE_BYTES: u64 = BUDGET_BYTES / 4;
    const PAGES: u32 = 400;
    const REQUESTS: u32 = 4_500;
    let options = ServerOptions::etcd()
        .flag("--enable-v2")
        .flag(format!("--memory-budget-bytes={BUDGET_BYTES}"));
    let server = Server::start_with(options);
    let mut client = Client::connect(server.port(), &[(INITIAL_WINDOW_SIZE, 0)]).await;
    // With so many unread responses, further pages and calls wait. Other requests wait for a body.
    let page = [
        (":method", "GET"),
        (":scheme", "http"),
        (":path", "/openapi.json"),
        (":authority", "localhost"),
    ];
    let page = page.map(|(name, value)| field(name, value)).concat();
    for stream in (0..PAGES).map(stream_id) {
        let head = frame(HEADERS, END_HEADERS, stream, &page);
        client.send(&head).await;
    }
    client.next_of(HEADERS, stream_id(PAGES - 1)).await;
    let before = rss_bytes(server.pid());
    let block = long_head(path, part);
    for number in PAGES..=PAGES + REQUESTS {
        let head = continued(stream_id(number), &block, 16_384);
        client.send(&head).await;
        if number % 100 == 0 {
            client.barrier().await.unwrap();
        }
    }
    let grown = peak_rss_bytes(server.pid()).saturating_sub(before);
    let report = format!("{path} with {part:?} took {} MiB", grown / MIB);
    eprintln!("{report}");
    assert!(grown <= SHARE_BYTES * 13 / 10, "{report}");
}

#[tokio::test]
async fn the_method_of_a_waiting_request_is_counted() {
    holdfast_only!();
    assert_memory_within_share("/version", Part::Method).await;
}

#[tokio::test]
async fn the_fragment_of_a_waiting_request_is_counted() {
    holdfast_only!();
    assert_memory_within_share("/v3/kv/range", Part::Fragment).await;
}

#[tokio::test]
async fn the_authority_of_a_waiting_request_is_counted() {
    holdfast_only!();
    assert_memory_within_share("/v2/keys/k", Part::Authority).await;
}

#[tokio::test]
async fn a_waiting_error_does_not_repeat_a_long_header() {
    holdfast_only!();
    assert_memory_within_share(RANGE, Part::Header("grpc-encoding")).await;
}

#[tokio::test]
#[ignore = "slow: starts 40 servers, and sends 130 MB to each"]
async fn every_part_of_a_head_is_counted_for_every_api() {
    holdfast_only!();
    for path in ["/version", "/v3/kv/range", "/v2/keys/k", RANGE] {
        for part in [
            Part::Method,
            Part::Scheme,
            Part::Authority,
            Part::Path,
            Part::Query,
            Part::Fragment,
            Part::HeaderName,
            Part::Header("authorization"),
            Part::Header("grpc-encoding"),
            Part::ManyHeaders,
        ] {
            assert_memory_within_share(path, part).await;
        }
    }
}

/// Opens many connections with `greeting`, and then sends `head` on each.
async fn assert_connections_within_share(greeting: &[u8], head: &[u8]) {
    const BUDGET_BYTES: u64 = 64 * MIB;
    const SHARE_BYTES: u64 = BUDGET_BYTES / 4;
    const CONNECTIONS: usize = 900;
    let limit = getrlimit(Resource::Nofile);
    let current = limit.maximum;
    setrlimit(Resource::Nofile, Rlimit { current, ..limit }).unwrap();
    let options = ServerOptions::etcd()
        .flag("--enable-v2")
        .flag(format!("--memory-budget-bytes={BUDGET_BYTES}"))
        // Otherwise the buffers of closed connections would look like memory that is kept.
        .env("_RJEM_MALLOC_CONF", "dirty_decay_ms:0");
    let server = Server::start_with(options);
    let mut sockets = Vec::new();
    for _ in 0..CONNECTIONS {
        let socket = TcpStream::connect(("127.0.0.1", server.port())).await;
        let mut socket = socket.unwrap();
        socket.write_all(greeting).await.unwrap();
        soon("a response", socket.read_u8()).await.unwrap();
        sockets.push(socket);
    }
    let other = server.raw().await;
    other.range(get("k")).await.unwrap();
    let before = rss_bytes(server.pid());
    for socket in &mut sockets {
        // The server may have closed the connection.
        let _ = socket.write_all(head).await;
        // Short calls pass although a share is used up. This one also paces the heads.
        other.range(get("k")).await.unwrap();
    }
    let ends = sockets.iter_mut().map(|socket| {
        Box::pin(async move {
            let _ = socket.read_to_end(&mut Vec::new()).await;
        })
    });
    soon("the server refuses a connection", select_all(ends)).await;
    let grown = peak_rss_bytes(server.pid()).saturating_sub(before);
    let report = format!("the heads took {} MiB", grown / MIB);
    eprintln!("{report}");
    assert!(grown <= SHARE_BYTES * 13 / 10, "{report}");
}

const HTTP1_GREETING: &[u8] = b"GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n";

#[tokio::test]
async fn the_buffers_of_waiting_http1_requests_are_counted() {
    holdfast_only!();
    let method = "x".repeat(30_000);
    let rest = "/v2/keys/k HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\n\r\n";
    assert_connections_within_share(HTTP1_GREETING, format!("{method} {rest}").as_bytes()).await;
}

#[tokio::test]
async fn incomplete_http1_heads_of_many_connections_are_counted() {
    holdfast_only!();
    let head = format!("GET /version HTTP/1.1\r\nLong: {}", "x".repeat(30_000));
    assert_connections_within_share(HTTP1_GREETING, head.as_bytes()).await;
}

#[tokio::test]
async fn incomplete_http2_heads_of_many_connections_are_counted() {
    holdfast_only!();
    let greeting = [PREFACE, &frame(SETTINGS, 0, 0, &[])].concat();
    let block = long_head("/version", Part::Method);
    let (first, second) = block.split_at(16_384);
    let head = [
        frame(HEADERS, 0, 1, first),
        frame(CONTINUATION, 0, 1, second),
    ];
    assert_connections_within_share(&greeting, &head.concat()).await;
}
