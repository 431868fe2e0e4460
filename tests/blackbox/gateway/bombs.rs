//! JSON that is made to exhaust or crash its decoder.

use super::{
    MIB,
    client::{Client, json_of, outcome},
    floods::{MemoryWatch, flood},
    pair, start_with,
};
use holdfast_harness::{ServerOptions, holdfast_only, soon};
use tonic::Code;

/// Sends each body in both versions of HTTP, and checks that the status is one of those given.
async fn withstands(cases: &[(&str, Vec<u8>, &[u16])]) {
    let (server, client) = start_with(ServerOptions::etcd(), &[]);
    let memory = MemoryWatch::begin(&server);
    for client in client.versions() {
        for (path, body, statuses) in cases {
            let response = client.try_request("POST", path, body).await;
            let start = String::from_utf8_lossy(&body[..body.len().min(60)]);
            let what = format!(
                "{:?} {path} {start}… of {} bytes",
                client.transport,
                body.len()
            );
            let response = response.unwrap_or_else(|error| panic!("{what}: {error}"));
            assert!(
                statuses.contains(&response.status),
                "{what}: {response:.300?}"
            );
            // An error does not return the bomb to its sender.
            assert!(
                response.body.len() < 4_096,
                "{what}: {} bytes",
                response.body.len()
            );
            let result = outcome(json_of(response.body.trim_end()));
            assert_eq!(result.is_ok(), response.status == 200, "{what}");
        }
    }
    // A million empty operations take 140 MiB once they are decoded, also over gRPC. If the
    // allocator kept the freed lists, they would add up to 210 MiB or more.
    memory.assert_growth_below(200 * MIB);
    client.ok("kv/put", &pair("still", "served")).await;
}

/// A request for key `a` with further JSON fields. The tests use `zz` as an unknown field.
fn with(members: &str) -> Vec<u8> {
    format!(r#"{{"key":"YQ==",{members}}}"#).into_bytes()
}

fn nested(open: &str, inner: &str, close: &str, depth: usize) -> String {
    [&open.repeat(depth), inner, &close.repeat(depth)].concat()
}

/// A list of equal items, without brackets.
fn repeated(item: &str, count: usize) -> String {
    format!("{item},").repeat(count - 1) + item
}

#[tokio::test]
async fn deep_nesting_is_refused() {
    holdfast_only!();
    let txns = |depth| nested(r#"{"success":[{"request_txn":"#, "{}", "}]}", depth).into_bytes();
    let unknown = |text: String| with(&format!(r#""zz":{text}"#));
    withstands(&[
        ("kv/txn", txns(20), &[200]),
        ("kv/txn", txns(200), &[400]),
        ("kv/txn", txns(50_000), &[400]),
        ("kv/range", unknown(nested("[", "", "]", 20)), &[200]),
        ("kv/range", unknown(nested("[", "", "]", 500_000)), &[400]),
        (
            "kv/range",
            unknown(nested(r#"{"a":"#, "1", "}", 200_000)),
            &[400],
        ),
        ("kv/range", unknown("[".repeat(MIB)), &[400]),
        ("kv/range", "[".repeat(MIB).into_bytes(), &[400]),
        ("watch", unknown(nested("[", "", "]", 500_000)), &[400]),
    ])
    .await;
}

#[tokio::test]
async fn a_million_fields_or_items_use_bounded_memory() {
    holdfast_only!();
    let different = |count| {
        (0..count)
            .map(|n| format!(r#""{n:x}":0"#))
            .collect::<Vec<_>>()
    };
    let list = |name: &str, item, count| {
        format!(r#"{{"{name}":[{}]}}"#, repeated(item, count)).into_bytes()
    };
    let refused = &[400, 429][..];
    withstands(&[
        (
            "kv/range",
            with(&different(1_000_000).join(",")),
            &[200, 429],
        ),
        ("kv/range", with(&different(150_000).join(",")), &[200]),
        (
            "kv/range",
            with(&repeated(r#""":0"#, 1_000_000)),
            &[200, 429],
        ),
        ("kv/range", with(&repeated(r#""limit":1"#, 150_000)), &[400]),
        (
            "kv/range",
            with(&format!(r#""{}":0"#, "k".repeat(MIB))),
            &[200],
        ),
        ("kv/txn", list("success", "{}", 1_000_000), refused),
        ("kv/txn", list("compare", "{}", 1_000_000), refused),
        ("kv/txn", list("success", "{}", 600_000), refused),
        (
            "kv/txn",
            list("failure", r#"{"request_txn":{}}"#, 100_000),
            refused,
        ),
        (
            "cluster/member/add",
            list("peerURLs", r#""""#, 600_000),
            refused,
        ),
    ])
    .await;
}

#[tokio::test]
async fn huge_numbers_and_unknown_enum_values_are_refused() {
    holdfast_only!();
    let limit = |number: &str| with(&format!(r#""limit":{number}"#));
    let (nines, zeros) = ("9".repeat(MIB), "0".repeat(MIB));
    let text = |text: &str| text.as_bytes().to_vec();
    withstands(&[
        ("kv/range", limit(&nines), &[400]),
        ("kv/range", limit(&format!("\"-{nines}\"")), &[400]),
        ("kv/range", limit(&format!("1e{nines}")), &[400]),
        ("kv/range", limit(&format!("1e-{nines}")), &[400]),
        ("kv/range", limit(&format!("0.{zeros}1")), &[400]),
        ("kv/range", limit(&format!("1.{zeros}")), &[200, 400]),
        ("kv/range", limit("0e999999999999"), &[200, 400]),
        ("kv/range", limit("1e2147483647"), &[400]),
        ("kv/range", limit("1e-2147483648"), &[400]),
        ("kv/range", limit("1e18446744073709551616"), &[400]),
        ("kv/range", limit("-9223372036854775808"), &[200]),
        ("kv/range", with(r#""sort_target":-2147483648"#), &[400]),
        (
            "kv/txn",
            text(r#"{"compare":[{"key":"YQ==","target":99}]}"#),
            &[400],
        ),
        ("kv/txn", text(r#"{"success":[{}]}"#), &[400]),
        ("maintenance/alarm", text(r#"{"action":99}"#), &[400]),
        (
            "lease/grant",
            text(r#"{"TTL":9223372036854775807}"#),
            &[400],
        ),
    ])
    .await;
}

#[tokio::test]
async fn invalid_utf_8_and_base64_are_refused() {
    holdfast_only!();
    let between = |start: &str, bytes: &[u8]| [start.as_bytes(), bytes, b"\"}"].concat();
    let mut cases: Vec<(&str, Vec<u8>, &[u16])> = Vec::new();
    let invalid: [&[u8]; 6] = [
        b"\xff",
        b"\xc3",
        b"\xc0\xaf",
        b"\xed\xa0\x80",
        b"\0",
        b"\\udc00",
    ];
    for bytes in invalid {
        cases.push(("auth/role/add", between(r#"{"name":""#, bytes), &[400]));
        cases.push(("kv/put", between(r#"{"key":""#, bytes), &[400]));
        // Escapes in unknown fields are not decoded (docs/reference/gateway.md).
        let statuses: &[u16] = if bytes[0] == b'\\' {
            &[200, 400]
        } else {
            &[400]
        };
        cases.push((
            "kv/put",
            between(r#"{"key":"YQ==","zz":""#, bytes),
            statuses,
        ));
        cases.push(("kv/range", [b"{\"", bytes, b"\":1}"].concat(), &[400]));
    }
    for value in [
        "A".repeat(MIB) + "!",
        "=".repeat(MIB),
        "é".repeat(MIB / 2),
        "\\u0000".repeat(100_000),
    ] {
        cases.push(("kv/put", with(&format!(r#""value":"{value}""#)), &[400]));
    }
    let utf_16 = pair("a", "1")
        .encode_utf16()
        .flat_map(u16::to_le_bytes)
        .collect();
    cases.push(("kv/put", utf_16, &[400]));
    withstands(&cases).await;
}

/// Sends `start`, and then `piece` again and again. Checks that the server ends the request.
async fn endless(client: &Client, path: &str, start: &str, piece: &str) {
    eprintln!("{:?} {path} {start}{piece}…", client.transport);
    let mut stream = client.duplex(path).await;
    stream.send(start).await;
    let piece = stream.sender.framed(piece.repeat(16_384).as_bytes());
    // After a refusal, the server may read and discard data for a moment, so that the client
    // receives the refusal.
    flood(&mut stream.sender, &piece, 16 * MIB).await;
    // The response can be lost when the server closes a connection on which data still arrives.
    if let Ok(Some(message)) = soon("a refusal", stream.try_next()).await {
        let code = outcome(message).unwrap_err().code();
        assert!(
            matches!(code, Code::ResourceExhausted | Code::InvalidArgument),
            "{code:?}"
        );
    }
}

#[tokio::test]
async fn an_endless_json_text_is_refused() {
    holdfast_only!();
    let (server, client) = start_with(ServerOptions::etcd(), &[]);
    let memory = MemoryWatch::begin(&server);
    for client in client.versions() {
        for path in ["kv/put", "watch", "lease/keepalive"] {
            for (start, piece) in [
                (" ", " "),
                ("{", "\n"),
                (r#"{"key":""#, "A"),
                (r#"{"zz":["#, "0,"),
            ] {
                endless(&client, path, start, piece).await;
            }
        }
    }
    let socket = client.over(super::client::Transport::WebSocket);
    endless(&socket, "kv/put", "{", " ").await;
    endless(&socket, "watch", r#"{"zz":""#, "A").await;
    // The length alone is enough for a refusal.
    let mut announced = client.begin("POST", "kv/put", Some(1 << 40)).await.unwrap();
    flood(&mut announced.sender, &[b' '; 65_536], 64 * MIB).await;
    assert_eq!(announced.head().await.status, 429);
    memory.assert_growth_below(100 * MIB);
}
