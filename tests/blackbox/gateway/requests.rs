//! The HTTP of unary calls: paths, methods, headers, bodies and their sizes.

use super::{
    MIB, b64, bytes_of,
    client::{http1, http2, json_of, outcome},
    key, pair, start,
};
use holdfast_harness::{holdfast_only, is_reference, refused};
use tonic::Code;

#[tokio::test]
async fn only_exact_paths_and_post_are_served() {
    let (server, client) = start(&[]);
    let put = pair("a", "1");
    for client in client.versions() {
        for path in ["nope", "kv/put/", "kv/PUT", "KV/put", "kv", "", "kv/put/x"] {
            refused(client.call(path, &put).await, Code::NotFound, "Not Found");
        }
        for path in ["/v3alpha/kv/put", "/V3/kv/put", "/v4/kv/put", "/kv/put"] {
            let response = client.post(path, &put).await;
            assert_eq!(response.status, 404, "{path}");
            assert!(
                response.body.starts_with("404 page not found"),
                "{response:?}"
            );
        }
        for (path, clean) in [("//v3/kv/put", "/v3/kv/put"), ("/v3", "/v3/")] {
            let response = client.post(path, &put).await;
            let found = (response.status, response.header("location"));
            assert_eq!(found, (307, Some(clean)), "{path}");
        }
        for method in ["GET", "PUT", "DELETE", "PATCH"] {
            let response = client.request(method, "kv/put", &put).await;
            assert_eq!(response.status, 501, "{method}");
            let error = outcome(json_of(&response.body));
            refused(error, Code::Unimplemented, "Method Not Allowed");
        }
        for path in ["kv/put", "nope", "/v3beta/watch"] {
            let response = client.request("OPTIONS", path, &put).await;
            assert_eq!((response.status, &*response.body), (200, ""), "{path}");
        }
    }
    assert_eq!(server.raw().await.revision().await, 1);
}

#[tokio::test]
async fn content_type_accept_and_the_query_are_ignored() {
    let (_server, client) = start(&[]);
    for client in client.versions() {
        for (name, value) in [
            ("Content-Type", "application/json; charset=utf-8"),
            ("Content-Type", "application/x-www-form-urlencoded"),
            ("Content-Type", "text/plain"),
            ("Content-Type", "application/x-protobuf"),
            ("Accept", "text/html"),
            ("Accept-Encoding", "gzip"),
        ] {
            let client = client.header(name, value);
            let response = client
                .post("kv/put?key=Yg==&lease=7", &pair("a", "1"))
                .await;
            assert_eq!(response.status, 200, "{name}: {value}: {response:?}");
            assert_eq!(response.header("content-type"), Some("application/json"));
            assert_eq!(response.header("content-encoding"), None);
        }
        assert!(client.ok("kv/range", &key("b")).await["kvs"].is_null());
    }
}

#[tokio::test]
async fn a_success_and_an_error_have_etcds_headers() {
    let (_server, client) = start(&[]);
    for client in client.versions() {
        let response = client.post("kv/put", &pair("a", "1")).await;
        let kind = response.header("grpc-metadata-content-type");
        assert_eq!(kind, Some("application/grpc"));
        let length = response.body.len().to_string();
        assert_eq!(response.header("content-length"), Some(&*length));
        assert!(response.body.ends_with('}'), "{response:?}");
        assert!(
            is_reference() || !response.body.contains(' '),
            "{response:?}"
        );

        let response = client.post("kv/put", "{}").await;
        assert_eq!(response.status, 400);
        assert_eq!(response.header("content-type"), Some("application/json"));
        assert_eq!(response.header("grpc-metadata-content-type"), None);
    }
}

#[tokio::test]
async fn a_body_is_one_json_object_or_empty() {
    let (_server, client) = start(&[]);
    for client in client.versions() {
        // As in etcd, whatever follows the first object is ignored.
        for body in [
            "",
            "{}",
            " \r\n\t{ }\n",
            "\n",
            "{}{",
            "{} garbage",
            "{}null",
        ] {
            client.ok("maintenance/status", body).await;
        }
        for body in [
            "null",
            "[]",
            "[{}]",
            "1",
            "\"\"",
            "true",
            "{",
            "}",
            "a=b",
            "\u{feff}{}",
        ] {
            let error = client.call("kv/txn", body).await.unwrap_err();
            assert_eq!(error.code(), Code::InvalidArgument, "{body}");
        }
        // A second object is not executed.
        client
            .ok("kv/put", &(pair("a", "1") + &pair("b", "1")))
            .await;
        assert!(client.ok("kv/range", &key("b")).await["kvs"].is_null());
    }
}

#[tokio::test]
async fn a_body_can_arrive_byte_by_byte() {
    let (_server, client) = start(&[]);
    let body = r#"{"zz":["}\"\\",{"é":1e1}],"key":"YQ==","value":"MQ=="}"#;
    for client in client.versions() {
        let mut stream = client.duplex("kv/put").await;
        for byte in body.bytes() {
            stream.sender.send(&[byte]).await.unwrap();
        }
        // The server may respond as soon as the object is complete.
        let _ = stream.sender.finish().await;
        stream.outcome().await.unwrap();
    }
}

#[tokio::test]
async fn http_1_0_and_expect_100_continue_work() {
    let (_server, client) = start(&[]);
    let body = pair("a", "1");
    let request = http1::request(&client, "kv/put", &body);
    let mut old = http1::connection(&client).await;
    old.send(&request.replace("HTTP/1.1", "HTTP/1.0")).await;
    old.outcome().await.unwrap();

    let expecting = client.header("Expect", "100-continue");
    let opened = expecting.begin("POST", "kv/put", Some(body.len())).await;
    let mut stream = opened.unwrap();
    assert_eq!(stream.head().await.status, 100);
    stream.send(&body).await;
    assert_eq!(http1::next_response(&mut stream.receiver).await.status, 200);
}

#[tokio::test]
async fn a_connection_stays_usable_after_any_response() {
    let (_server, client) = start(&[]);
    let mut connection = http1::connection(&client).await;
    let trailing = pair("a", "1") + &" x".repeat(20_000);
    let broken = "]".repeat(40_000);
    for (path, body, status) in [
        ("kv/put", &*pair("a", "1"), 200),
        ("kv/put", "{}", 400),
        ("kv/put", &trailing, 200),
        ("kv/put", &broken, 400),
        ("nope", "{}", 404),
        ("lease/keepalive", r#"{"ID":5}"#, 200),
        ("lease/leases", "", 200),
        ("kv/range", &key("a"), 200),
    ] {
        connection.send(&http1::request(&client, path, body)).await;
        let response = http1::next_response(&mut connection.receiver).await;
        assert_eq!(response.status, status, "{path} {body:.40}: {response:?}");
    }
}

#[tokio::test]
async fn requests_and_a_watch_share_a_connection_of_http_2() {
    holdfast_only!();
    let (_server, client) = start(&[]);
    let connection = http2::Connection::open(&client).await.unwrap();
    let mut watch = connection.begin("POST", "watch").await.unwrap();
    watch.send(&super::watch("a")).await;
    assert_eq!(watch.result().await["created"], true);
    let body = pair("a", "1");
    let puts = (0..50).map(|_| connection.post("kv/put", &body));
    for response in futures::future::join_all(puts).await {
        assert_eq!(response.status, 200);
    }
    let mut events = 0;
    while events < 50 {
        events += watch.result().await["events"].as_array().unwrap().len();
    }
}

#[tokio::test]
async fn the_size_limit_is_that_of_the_protobuf_message() {
    let (_server, client) = start(&[]);
    let put = |key: &str, bytes: usize| pair(key, &"v".repeat(bytes));
    for client in client.versions() {
        // As JSON, this is larger than the limit of 1.5 MiB.
        client.ok("kv/put", &put("a", 3 * MIB / 2 - 1_000)).await;
        let response = client.call("kv/put", &put("a", 3 * MIB / 2 + 1_000)).await;
        refused(
            response,
            Code::InvalidArgument,
            "etcdserver: request is too large",
        );
        // From 2 MiB on, the error is that of gRPC's own limit.
        let response = client.call("kv/put", &put("a", 2 * MIB)).await;
        let text = "grpc: received message larger than max (2097160 vs. 2097152)";
        refused(response, Code::ResourceExhausted, text);
    }
}

#[tokio::test]
async fn a_response_can_be_larger_than_any_request() {
    let (_server, client) = start(&[]);
    let value = "v".repeat(MIB);
    for key in ["a", "b", "c", "d", "e"] {
        client.ok("kv/put", &pair(key, &value)).await;
    }
    let all = format!(r#"{{"key":"{}","range_end":"{}"}}"#, b64("a"), b64("z"));
    for client in client.transports() {
        let response = client.ok("kv/range", &all).await;
        assert_eq!(response["count"], "5");
        assert!(bytes_of(&response["kvs"][4]["value"]) == value.as_bytes());
    }
}

#[tokio::test]
async fn grpc_timeout_ends_a_call_that_waits() {
    let (_server, client) = start(&[]);
    let lock = |lease: u8| format!(r#"{{"name":"bQ==","lease":{lease}}}"#);
    for lease in 1..=5 {
        let grant = format!(r#"{{"ID":{lease},"TTL":600}}"#);
        client.ok("lease/grant", &grant).await;
    }
    client.ok("lock/lock", &lock(1)).await;
    for client in client.versions() {
        // About 100 ms, in milliseconds, microseconds and nanoseconds.
        for (timeout, lease) in [("100m", 2), ("100000u", 3), ("99999999n", 4)] {
            let client = client.header("Grpc-Timeout", timeout);
            let response = client.call("lock/lock", &lock(lease)).await;
            assert_eq!(response.unwrap_err().code(), Code::DeadlineExceeded);
        }
        for timeout in ["1H", "1M", "30S", "99999999H"] {
            let client = client.header("Grpc-Timeout", timeout);
            // The largest value overflows in etcd.
            if !(is_reference() && timeout.len() > 3) {
                client.ok("kv/put", &pair("a", "1")).await;
            }
        }
    }
}
