//! Watches, keep-alives, snapshots and observations over HTTP.

use super::{
    MIB, b64, bytes_of,
    client::{Client, Transport, json_of},
    key, pair, start, start_with, watch,
};
use holdfast_harness::{
    PATIENCE, ServerOptions,
    cluster::{Cluster, ClusterOptions},
    eventually, holdfast_only, is_reference, refused,
    security::sample,
    soon,
};
use serde_json::json;
use sha2::{Digest, Sha256};
use std::time::Duration;
use tonic::Code;

/// The Python client etcd3gw parses each chunk as one message.
#[tokio::test]
async fn each_message_is_one_line_in_one_chunk() {
    let (_server, client) = start(&[]);
    let mut stream = client.open("watch", &watch("a")).await;
    assert_eq!(
        stream.head().await.header("transfer-encoding"),
        Some("chunked")
    );
    let mut chunk = async || {
        let mut chunk = soon("a chunk", stream.receiver.piece())
            .await
            .unwrap()
            .unwrap();
        // etcd sends the newline of a long message in a chunk of its own.
        if is_reference() && !chunk.ends_with(b"\n") {
            chunk.extend(stream.receiver.piece().await.unwrap().unwrap());
        }
        let text = String::from_utf8(chunk).unwrap();
        assert_eq!(text.find('\n'), Some(text.len() - 1), "{text:.200}");
        json_of(&text)["result"].take()
    };
    assert_eq!(chunk().await["created"], true);
    for length in [1, 5_000, 100_000, MIB] {
        let value = "v".repeat(length);
        client.ok("kv/put", &pair("a", &value)).await;
        assert!(chunk().await["events"][0]["kv"]["value"] == b64(value));
    }
    // These events wait together while the client does not read.
    for _ in 0..100 {
        client.ok("kv/put", &pair("a", "1")).await;
    }
    let mut events = 0;
    while events < 100 {
        events += chunk().await["events"].as_array().unwrap().len();
    }
}

#[tokio::test]
async fn a_body_can_have_several_requests_with_or_without_separators() {
    let (_server, client) = start(&[]);
    client.ok("lease/grant", r#"{"ID":1,"TTL":600}"#).await;
    for client in client.streaming() {
        let body = "{\"ID\":1}{\"ID\":2}\n\r\n {\"zz\":\"}{\",\"ID\":3}\n";
        let mut stream = client.open("lease/keepalive", body).await;
        for (id, ttl) in [("1", json!("600")), ("2", json!(null)), ("3", json!(null))] {
            let result = stream.result().await;
            assert_eq!((&result["ID"], &result["TTL"]), (&json!(id), &ttl));
        }
        if client.transport != Transport::WebSocket {
            assert_eq!(stream.next().await, None);
            let empty = client.post("lease/keepalive", "").await;
            assert_eq!((empty.status, &*empty.body), (200, ""));
        }

        let mut stream = client.open("watch", &(watch("a") + &watch("b"))).await;
        // The first watch has the id 0, and JSON omits default values.
        assert!(stream.result().await["watch_id"].is_null());
        assert_eq!(stream.result().await["watch_id"], "1");
        client
            .over(Transport::Http1)
            .ok("kv/put", &pair("b", "1"))
            .await;
        assert_eq!(stream.result().await["watch_id"], "1");
    }
}

#[tokio::test]
async fn requests_and_responses_alternate_on_an_open_stream() {
    let (_server, plain) = start(&[]);
    // etcd sends nothing over HTTP/1.1 before the end of the request.
    let is_duplex = |client: &Client| !is_reference() || client.transport != Transport::Http1;
    for client in plain.streaming().into_iter().filter(is_duplex) {
        let mut stream = client.duplex("watch").await;
        let create = json!({ "create_request": {
            "key": b64("a"), "watch_id": "7", "prev_kv": true, "filters": ["NOPUT"],
        } });
        stream.send(&create.to_string()).await;
        assert_eq!(stream.result().await["watch_id"], "7");
        plain.ok("kv/put", &pair("a", "1")).await;
        let header = plain.ok("kv/deleterange", &key("a")).await["header"].take();
        let event = stream.result().await["events"][0].take();
        assert_eq!(event["type"], "DELETE");
        assert_eq!(event["prev_kv"]["value"], b64("1"));
        stream.send(r#"{"progress_request":{}}"#).await;
        assert_eq!(
            stream.result().await,
            json!({ "header": header, "watch_id": "-1" })
        );
        stream.send(r#"{"cancel_request":{"watch_id":7}}"#).await;
        assert_eq!(stream.result().await["canceled"], true);

        let mut stream = client.duplex("lease/keepalive").await;
        for id in ["1", "2", "3"] {
            stream.send(&json!({ "ID": id }).to_string()).await;
            assert_eq!(stream.result().await["ID"], id);
        }
    }
}

/// Waits until a gauge of the metrics page has this value.
pub(crate) async fn wait_for_gauge(client: &Client, series: &str, value: f64) {
    let client = client.over(Transport::Http1);
    eventually(PATIENCE, &format!("{series} is {value}"), async || {
        let page = client.request("GET", "/metrics", "").await.body;
        (sample(&page, series) == Some(value)).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_watch_outlives_its_body_and_ends_with_its_connection() {
    let (_server, plain) = start(&[]);
    for client in plain.streaming() {
        eprintln!("{:?}", client.transport);
        let mut stream = client.watching("a").await;
        wait_for_gauge(&plain, "etcd_debugging_mvcc_watch_stream_total", 1.0).await;
        plain.ok("kv/put", &pair("a", "1")).await;
        let event = stream.result().await["events"][0].take();
        // `PUT` is the default value, so it is omitted.
        assert!(event["type"].is_null(), "{event}");
        drop(stream);
        wait_for_gauge(&plain, "etcd_debugging_mvcc_watch_stream_total", 0.0).await;
    }
}

#[tokio::test]
async fn the_gauge_of_watchers_follows_those_of_the_gateway() {
    let (_server, client) = start_with(ServerOptions::platform(), &[]);
    let stream = client.watching("a").await;
    wait_for_gauge(&client, "etcd_debugging_mvcc_watcher_total", 1.0).await;
    drop(stream);
    wait_for_gauge(&client, "etcd_debugging_mvcc_watcher_total", 0.0).await;
}

#[tokio::test]
async fn a_watch_of_a_compacted_revision_is_created_and_then_canceled() {
    let (_server, client) = start(&[]);
    for value in ["1", "2", "3"] {
        client.ok("kv/put", &pair("a", value)).await;
    }
    client.ok("kv/compaction", r#"{"revision":4}"#).await;
    for client in client.streaming() {
        let old = r#"{"create_request":{"key":"YQ==","start_revision":"2","filters":[]}}"#;
        let mut stream = client.open("watch", old).await;
        assert_eq!(stream.result().await["created"], true);
        let result = stream.result().await;
        assert_eq!(result["canceled"], true);
        assert_eq!(result["compact_revision"], "4");
    }
}

#[tokio::test]
async fn a_timeout_is_an_http_status_before_the_first_message_and_a_line_after_it() {
    let (_server, client) = start(&[]);
    for client in client.versions() {
        let hasty = client.header("Grpc-Timeout", "200m");
        for (path, body) in [("watch", ""), ("watch", "{}"), ("election/observe", "{}")] {
            let response = hasty.post(path, body).await;
            assert_eq!(response.status, 504, "{path} {body}: {response:?}");
            // etcd answers as for a unary call if the call has not even begun.
            let is_line =
                response.body.starts_with(r#"{"error":{"#) && response.body.ends_with('\n');
            assert!(is_line || is_reference(), "{response:?}");
        }
        let mut stream = client.header("Grpc-Timeout", "2S").watching("a").await;
        let error = stream.outcome().await.unwrap_err();
        assert_eq!(error.code(), Code::DeadlineExceeded);
        assert_eq!(stream.next().await, None);
    }
}

#[tokio::test]
async fn a_malformed_request_of_a_stream_is_an_error() {
    holdfast_only!();
    let (_server, client) = start(&[]);
    for client in client.streaming() {
        for body in ["nonsense", "[]", r#"{"create_request":{"key":"!"}}"#] {
            let error = client.call("watch", body).await.unwrap_err();
            assert_eq!(error.code(), Code::InvalidArgument, "{body}");
        }
        let mut stream = client.duplex("watch").await;
        stream.send(&watch("a")).await;
        assert_eq!(stream.result().await["created"], true);
        stream.send(r#"{"create_request":7}"#).await;
        let error = stream.outcome().await.unwrap_err();
        assert_eq!(error.code(), Code::InvalidArgument);
        assert_eq!(stream.next().await, None);
    }
    for client in client.versions() {
        let error = client.call("watch", r#"{"create_request":{"#).await;
        assert_eq!(error.unwrap_err().code(), Code::InvalidArgument);
    }
}

#[tokio::test]
async fn a_snapshot_arrives_in_blobs_and_ends_with_its_hash() {
    let (_server, client) = start(&[]);
    let value = "a value in the snapshot ".repeat(10_000);
    client.ok("kv/put", &pair("a", &value)).await;
    for client in client.transports() {
        let mut stream = client.open("maintenance/snapshot", "{}").await;
        let mut results = Vec::new();
        while let Some(mut message) = stream.next().await {
            results.push(message["result"].take());
        }
        let hash = bytes_of(&results.pop().unwrap()["blob"]);
        let mut file = Vec::new();
        // After each blob, the received and the remaining bytes must add up to the size of the
        // file.
        let mut totals = Vec::new();
        for result in &results {
            let blob = bytes_of(&result["blob"]);
            assert!(blob.len() <= 32 * 1024);
            assert!(result["version"].is_string());
            file.extend(blob);
            let remaining = result["remaining_bytes"].as_str().unwrap_or("0");
            totals.push(file.len() + remaining.parse::<usize>().unwrap());
        }
        assert!(
            totals.iter().all(|total| *total == file.len()),
            "{totals:?}"
        );
        assert!(file.len() > value.len());
        assert_eq!(Sha256::digest(&file)[..], hash);
    }
}

#[tokio::test]
async fn an_observer_gets_nothing_before_there_is_a_leader() {
    let (_server, plain) = start(&[]);
    for client in plain.transports() {
        plain.ok("lease/grant", r#"{"ID":1,"TTL":600}"#).await;
        let mut stream = client.open("election/observe", r#"{"name":"ZQ=="}"#).await;
        let early = tokio::time::timeout(Duration::from_millis(100), stream.try_next()).await;
        assert!(early.is_err(), "{early:?}");
        let campaign = r#"{"name":"ZQ==","lease":1,"value":"QQ=="}"#;
        let leader = plain.ok("election/campaign", campaign).await["leader"].take();
        assert_eq!(stream.result().await["kv"]["value"], "QQ==");
        let proclaim = json!({ "leader": leader, "value": "Qg==" }).to_string();
        plain.ok("election/proclaim", &proclaim).await;
        assert_eq!(stream.result().await["kv"]["value"], "Qg==");
        plain.ok("lease/revoke", r#"{"ID":1}"#).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_that_requires_a_leader_ends_without_a_quorum() {
    let mut cluster = Cluster::start(3, ClusterOptions::etcd());
    let follower = cluster.follower().await;
    let plain = Client::plain(cluster.member(follower).port());
    let client = plain.header("Grpc-Metadata-Hasleader", "true");
    let mut streams = Vec::new();
    for client in client.versions() {
        streams.push(client.watching("a").await);
    }
    client.ok("kv/put", &pair("a", "1")).await;
    for other in (0..3).filter(|index| *index != follower) {
        cluster.kill(other);
    }
    let no_leader = "etcdserver: no leader";
    for stream in &mut streams {
        assert!(stream.result().await["events"].is_array());
        refused(stream.outcome().await, Code::Unavailable, no_leader);
        assert_eq!(stream.next().await, None);
    }
    refused(
        client.call("kv/range", &key("a")).await,
        Code::Unavailable,
        no_leader,
    );
    // Without the header, a serializable read still works.
    plain
        .ok("kv/range", r#"{"key":"YQ==","serializable":true}"#)
        .await;
}

#[tokio::test]
async fn open_streams_do_not_delay_a_shutdown() {
    holdfast_only!();
    let (mut server, client) = start(&[]);
    let mut streams = Vec::new();
    for client in client.streaming() {
        streams.push(client.watching("a").await);
        streams.push(client.duplex("kv/put").await);
        streams.push(client.open("election/observe", "{}").await);
    }
    let exit = tokio::task::spawn_blocking(move || server.terminate());
    for stream in &mut streams {
        stream.ends().await;
    }
    let exit = exit.await.unwrap();
    assert!(exit.status.is_some() && !exit.failed(), "{exit:?}");
}
