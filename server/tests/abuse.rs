//! HTTP/2 attacks against the real binary: the server keeps running, its memory is limited, and a
//! well-behaved client is still served.

mod support;

use holdfast_proto::etcdserverpb as pb;
use std::time::Duration;
use support::frames::{
    ACK, Attacker, CONTINUATION, END_HEADERS, HEADERS, INITIAL_WINDOW_SIZE, PING, RST_STREAM,
    SETTINGS, WINDOW_UPDATE, call_headers, data, field, frame, grpc, unary,
};
use support::{MIB, PATH_RANGE, Server, TOLERABLE, bounded, http2_engine, range, within};

/// CVE-2023-44487. The engine `h2` disconnects the attackers. Our own slows them down.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rapid_reset() {
    let mut server = Server::start(&[]);
    let good = server.client().await;
    let before = server.rss();
    let disconnects = http2_engine().as_deref() == Some("h2");
    let duration = Duration::from_secs(if disconnects { 8 } else { 3 });
    let attacks: Vec<_> = (0..4)
        .map(|_| {
            let port = server.port;
            tokio::spawn(async move {
                let mut bad = Attacker::connect(port, &[]).await;
                // A worker that several accounts use reads too little at once to notice it.
                let end = std::time::Instant::now() + duration;
                for batch in (0u32..).take_while(|_| std::time::Instant::now() < end) {
                    let mut bytes = Vec::new();
                    for call in 0..1_000 {
                        let stream = (batch * 1_000 + call) * 2 + 1;
                        bytes.extend(unary(stream, PATH_RANGE, &range(b"a", b"")));
                        bytes.extend(frame(RST_STREAM, 0, stream, &8u32.to_be_bytes()));
                    }
                    if !bad.send(&bytes, Duration::from_secs(1)).await {
                        return true;
                    }
                    // While the server keeps up, no write waits, and this runtime would not serve
                    // the connection of the well-behaved client.
                    tokio::task::yield_now().await;
                }
                bad.closed_within(Duration::from_secs(2)).await
            })
        })
        .collect();
    assert!(good.slowest(50).await < TOLERABLE);
    for attack in attacks {
        let is_cut_off = within(attack).await.unwrap();
        assert!(is_cut_off || !disconnects, "nobody cut the attacker off");
    }
    assert!(good.slowest(5).await < TOLERABLE);
    bounded(&mut server, before, 64 * MIB);
}

/// A program that cancels hundreds of calls at once looks like a rapid reset attack for a moment.
/// Its other calls use the same connection, so it must stay open.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_that_are_given_up_together_cut_nobody_off() {
    let server = Server::start(&[]);
    let mut client = Attacker::connect(server.port, &[]).await;
    let streams = || (0..500).map(|call| call * 2 + 1);
    let calls = streams().flat_map(|stream| unary(stream, PATH_RANGE, &range(b"a", b"")));
    let resets = streams().flat_map(|stream| frame(RST_STREAM, 0, stream, &8u32.to_be_bytes()));
    let bytes: Vec<u8> = calls.chain(resets).collect();
    assert!(client.send(&bytes, Duration::from_secs(5)).await);
    assert!(!client.closed_within(Duration::from_secs(1)).await);
}

/// VU#421644 (CONTINUATION flood).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn continuation_flood() {
    let mut server = Server::start(&[]);
    let good = server.client().await;
    let before = server.rss();
    let port = server.port;
    let attack = tokio::spawn(async move {
        let mut bad = Attacker::connect(port, &[]).await;
        let first = frame(HEADERS, 0, 1, &call_headers(PATH_RANGE));
        bad.send(&first, Duration::from_secs(1)).await;
        let more: Vec<u8> = (0..16)
            .flat_map(|n| field(&format!("x-{n}"), &"v".repeat(900)))
            .collect();
        let more = frame(CONTINUATION, 0, 1, &more);
        for _ in 0..8_000 {
            if !bad.send(&more, Duration::from_secs(1)).await {
                return true;
            }
        }
        bad.closed_within(Duration::from_secs(1)).await
    });
    assert!(good.slowest(50).await < TOLERABLE);
    assert!(within(attack).await.unwrap(), "nobody cut the attacker off");
    bounded(&mut server, before, 48 * MIB);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn huge_headers() {
    let mut server = Server::start(&[]);
    let good = server.client().await;
    let before = server.rss();
    for stream in 0..200u32 {
        let mut bad = Attacker::connect(server.port, &[]).await;
        let mut block = call_headers(PATH_RANGE);
        for n in 0..40 {
            block.extend(field(&format!("x-{n}"), &"v".repeat(1_000)));
        }
        let mut bytes = Vec::new();
        let (head, rest) = block.split_at(16_000);
        bytes.extend(frame(HEADERS, 0, 1, head));
        let mut chunks = rest.chunks(16_000).peekable();
        while let Some(chunk) = chunks.next() {
            let flags = if chunks.peek().is_none() {
                END_HEADERS
            } else {
                0
            };
            bytes.extend(frame(CONTINUATION, flags, 1, chunk));
        }
        bytes.extend(data(1, &grpc(&range(b"a", b"")), true));
        bad.send(&bytes, Duration::from_secs(1)).await;
        if stream % 50 == 0 {
            assert!(good.slowest(1).await < TOLERABLE);
        }
    }
    assert!(good.slowest(5).await < TOLERABLE);
    bounded(&mut server, before, 64 * MIB);
}

/// Floods of pings and settings whose acknowledgements the client does not read (CVE-2019-9512,
/// CVE-2019-9515).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ping_flood() {
    let mut server = Server::start(&[]);
    let good = server.client().await;
    let before = server.rss();
    let floods = [
        frame(PING, 0, 0, &[1; 8]).repeat(1_000),
        frame(SETTINGS, 0, 0, &[]).repeat(1_000),
        frame(PING, ACK, 0, &[1; 8]).repeat(1_000),
    ];
    let attacks: Vec<_> = floods
        .into_iter()
        .map(|flood| {
            let port = server.port;
            tokio::spawn(async move {
                let mut bad = Attacker::connect(port, &[]).await;
                for _ in 0..500 {
                    if !bad.send(&flood, Duration::from_millis(500)).await {
                        break;
                    }
                }
                bad
            })
        })
        .collect();
    assert!(good.slowest(50).await < TOLERABLE);
    let mut held = Vec::new();
    for attack in attacks {
        held.push(within(attack).await.unwrap());
    }
    assert!(good.slowest(5).await < TOLERABLE);
    bounded(&mut server, before, 48 * MIB);
}

/// Repeatedly requests large values and reads none of the responses.
async fn never_read(settings: &[(u16, u32)], open_connection_window: bool) {
    const CALLS: u32 = 2_000;
    let mut server = Server::start(&[]);
    let good = server.client().await;
    good.put("large", vec![7; 1 << 20]).await;
    let before = server.rss();
    let mut bad = Attacker::connect(server.port, settings).await;
    if open_connection_window {
        let most = (i32::MAX as u32 - 65_535).to_be_bytes();
        let update = frame(WINDOW_UPDATE, 0, 0, &most);
        bad.send(&update, Duration::from_secs(1)).await;
    }
    for call in 0..CALLS {
        let bytes = unary(call * 2 + 1, PATH_RANGE, &range(b"large", b""));
        if !bad.send(&bytes, Duration::from_secs(1)).await {
            break;
        }
    }
    assert!(good.slowest(20).await < TOLERABLE);
    bounded(&mut server, before, 160 * MIB);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn zero_window_never_reader() {
    never_read(&[(INITIAL_WINDOW_SIZE, 0)], false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn default_window_never_reader() {
    never_read(&[], false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wide_window_never_reader() {
    never_read(&[(INITIAL_WINDOW_SIZE, i32::MAX as u32)], true).await;
}

/// Responses that consist only of headers are not subject to flow control.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_paths_never_read() {
    let mut server = Server::start(&[]);
    let good = server.client().await;
    let before = server.rss();
    let path = format!("/{}", "%".repeat(15_000));
    let mut bad = Attacker::connect(server.port, &[]).await;
    for call in 0..4_000u32 {
        let bytes = unary(call * 2 + 1, &path, &range(b"a", b""));
        if !bad.send(&bytes, Duration::from_millis(500)).await {
            break;
        }
    }
    assert!(good.slowest(10).await < TOLERABLE);
    bounded(&mut server, before, 96 * MIB);
}

/// Many almost complete requests on one connection.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unfinished_requests() {
    let mut server = Server::start(&[]);
    let good = server.client().await;
    let before = server.rss();
    let mut held = Vec::new();
    for path in ["/etcdserverpb.KV/Put", "/etcdserverpb.Watch/Watch"] {
        let mut bad = Attacker::connect(server.port, &[]).await.paced().await;
        let put = grpc(&pb::PutRequest {
            key: b"k".to_vec().into(),
            value: vec![7; 1_500_000].into(),
            ..pb::PutRequest::default()
        });
        let almost = &put[..put.len() - 1];
        for call in 0..600u32 {
            let stream = call * 2 + 1;
            let begin = frame(HEADERS, END_HEADERS, stream, &call_headers(path));
            bad.send(&begin, Duration::from_millis(500)).await;
            bad.data(stream, almost, Duration::from_millis(200)).await;
            if bad.is_closed() {
                break;
            }
        }
        held.push(bad);
        assert!(good.slowest(10).await < TOLERABLE);
    }
    // Two connections with 192 MiB each, plus allocator overhead for growing buffers.
    bounded(&mut server, before, 800 * MIB);
}

/// A stream's decoder keeps a buffer as long as its longest message, and each operation of a
/// transaction takes a hundred times its two bytes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn memory_for_decoding_is_charged() {
    let mut server = Server::start(&["--memory-budget-bytes=33554432"]);
    let good = server.client().await;
    let before = server.rss();
    // For a watch, this is an unknown field.
    let long = grpc(&holdfast_proto::mvccpb::KeyValue {
        value: vec![7; 1_500_000].into(),
        ..Default::default()
    });
    let many = pb::TxnRequest {
        success: vec![pb::RequestOp::default(); 1_000_000],
        ..pb::TxnRequest::default()
    };
    let refused = good.kv.clone().txn(many).await.unwrap_err();
    assert_eq!(refused.code(), tonic::Code::ResourceExhausted);
    let mut streams = Attacker::connect(server.port, &[]).await.paced().await;
    for stream in (1..160).step_by(2) {
        let begin = frame(
            HEADERS,
            END_HEADERS,
            stream,
            &call_headers("/etcdserverpb.Watch/Watch"),
        );
        streams.send(&begin, Duration::from_millis(500)).await;
        streams.data(stream, &long, Duration::from_millis(50)).await;
    }
    assert!(good.slowest(10).await < TOLERABLE);
    bounded(&mut server, before, 64 * MIB);
}
