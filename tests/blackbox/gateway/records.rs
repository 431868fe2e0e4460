//! A call leaves the same audit records and metrics through the gateway as over gRPC.

use super::{
    client::{Client, Transport},
    credentials::token_variants,
    key, pair,
    paths::rows,
    token_of, watch,
};
use bytes::Bytes;
use holdfast_harness::{
    Kind::Readwrite,
    PATIENCE, ServerOptions, holdfast_only, http_get,
    security::{audit::AuditedServer, holds},
    watch_key,
    wire::{IntoOp, always, b, del, get, put},
};
use holdfast_proto::{etcdserverpb as pb, v3lockpb::LockRequest};
use prost::Message;
use serde_json::json;
use std::{collections::BTreeSet, time::Instant};

const RULES: &str = "rules:\n  - {rpc: KV/Put, level: keys, delivery: strict}\n  - {level: keys}\n";

/// Requests as the path of the gateway, JSON, and protobuf.
fn requests() -> Vec<(&'static str, String, Vec<u8>)> {
    let create = pb::watch_request::RequestUnion::CreateRequest(watch_key("a"));
    let request_union = Some(create);
    let lock = LockRequest {
        name: b("l"),
        lease: 7,
    };
    let mut all = vec![
        ("kv/put", pair("a", "1"), put("a", "1").encode_to_vec()),
        ("kv/put", pair("z", "1"), put("z", "1").encode_to_vec()),
        ("kv/range", key("a"), get("a").encode_to_vec()),
        ("kv/range", key("b\n\"\0"), get("b\n\"\0").encode_to_vec()),
        ("kv/deleterange", key("a"), del("a").encode_to_vec()),
        (
            "kv/txn",
            format!(r#"{{"success":[{{"request_put":{}}}]}}"#, pair("c", "1")),
            always(vec![put("c", "1").op()]).encode_to_vec(),
        ),
        (
            "lease/grant",
            r#"{"ID":7,"TTL":600}"#.to_owned(),
            pb::LeaseGrantRequest { id: 7, ttl: 600 }.encode_to_vec(),
        ),
        (
            "lock/lock",
            r#"{"name":"bA==","lease":7}"#.to_owned(),
            lock.encode_to_vec(),
        ),
        (
            "watch",
            watch("a"),
            pb::WatchRequest { request_union }.encode_to_vec(),
        ),
    ];
    // With an empty message, these would wait, choose a random lease, or race with their client.
    let special = [
        "watch",
        "lease/grant",
        "lease/keepalive",
        "lock/lock",
        "election/campaign",
    ];
    let others = rows()
        .into_iter()
        .filter(|row| !special.contains(&row.path));
    all.extend(others.map(|row| (row.path, "{}".to_owned(), Vec::new())));
    all
}

/// Sends all requests for three callers to a new server; over gRPC if there is no transport.
async fn serve_all(transport: Option<Transport>) -> AuditedServer {
    let audited = AuditedServer::start_with(ServerOptions::etcd(), RULES, &[]).await;
    let auth_server = &audited.auth_server;
    auth_server.add_user("u", &[(Readwrite, "a", "m")]).await;
    let token = token_of(auth_server, "u").await;
    let rows = rows();
    for token in [None, Some("garbage"), Some(&*token)] {
        let (mut raw, mut client) = (
            auth_server.anonymous(),
            Client::plain(auth_server.server.port()),
        );
        if let Some(token) = token {
            (raw, client) = (raw.with_token(token), client.token(token));
        }
        for (path, json, protobuf) in requests() {
            if let Some(transport) = transport {
                let _ = client.over(transport).call(path, &json).await;
            } else {
                let method = rows
                    .iter()
                    .find(|row| row.path == path)
                    .unwrap()
                    .grpc_path();
                let _ = raw.call_by_path(&method, Bytes::from(protobuf)).await;
            }
        }
    }
    audited
}

/// The counters of calls, and the audit records without what differs from run to run.
async fn traces(audited: &AuditedServer) -> BTreeSet<String> {
    let page = http_get(audited.auth_server.server.port(), "/metrics")
        .await
        .body;
    let names = [
        "grpc_server_",
        "holdfast_requests_denied_total",
        "holdfast_tenant_requests_total",
    ];
    let counters = page
        .lines()
        .filter(|line| names.iter().any(|name| line.starts_with(name)));
    let mut traces: BTreeSet<_> = counters.map(str::to_owned).collect();
    for mut record in audited.file.records() {
        let source = record["source"].as_str().unwrap();
        record["source"] = source.split(':').next().into();
        for name in ["time", "last_time", "count", "id", "duration_us"] {
            record.as_object_mut().unwrap().remove(name);
        }
        traces.insert(record.to_string());
    }
    traces
}

#[tokio::test]
async fn audit_records_and_metrics_equal_those_of_grpc() {
    holdfast_only!();
    let over_grpc = serve_all(None).await;
    // Wait for the record of the last request.
    over_grpc.file.end_of("Auth/AuthDisable", "u").await;
    for transport in [Transport::Http1, Transport::Http2, Transport::WebSocket] {
        let over_http = serve_all(Some(transport)).await;
        // Records and the ends of streams arrive a little later than the responses.
        let deadline = Instant::now() + PATIENCE;
        loop {
            let (expected, found) = (traces(&over_grpc).await, traces(&over_http).await);
            if expected == found {
                break;
            }
            let missing: Vec<_> = expected.difference(&found).collect();
            let surplus: Vec<_> = found.difference(&expected).collect();
            let is_early = Instant::now() < deadline;
            assert!(
                is_early,
                "{transport:?} lacks {missing:#?} and has {surplus:#?}"
            );
        }
    }
}

#[tokio::test]
async fn cve_2021_28235_no_password_token_or_value_is_recorded() {
    holdfast_only!();
    const SECRET: &str = "zanzibar-zanzibar";
    let mut audited =
        AuditedServer::start_with(ServerOptions::etcd(), RULES, &["--log-level=debug"]).await;
    let token = token_of(&audited.auth_server, "root").await;
    let client = Client::plain(audited.auth_server.server.port());
    let good = json!({ "name": "u", "password": SECRET }).to_string();
    let requests = [
        ("auth/user/add", good.clone()),
        ("auth/authenticate", good.clone()),
        ("kv/put", pair("a", SECRET)),
        // The errors of the decoder quote their input.
        (
            "auth/authenticate",
            good.replace(&format!("\"{SECRET}\""), SECRET),
        ),
        (
            "auth/authenticate",
            good.replace(SECRET, &format!("{SECRET}\\x")),
        ),
        ("auth/authenticate", format!("\"{SECRET}\"")),
        (
            "auth/user/add",
            json!({ "name": "v", "options": SECRET }).to_string(),
        ),
        (
            "kv/put",
            json!({ "key": "YQ==", "value": format!("{SECRET}!") }).to_string(),
        ),
        ("watch", json!({ "create_request": SECRET }).to_string()),
    ];
    for client in token_variants(&client, &token) {
        for (path, body) in &requests {
            let _ = client.call(path, body).await;
        }
    }
    for client in token_variants(&client, SECRET) {
        client.call("kv/range", &key("a")).await.unwrap_err();
    }
    let page = client.request("GET", "/metrics", "").await.body;
    assert!(page.contains("grpc_server_"), "{page}");
    let log = audited.auth_server.server.terminate().log.join("\n");
    assert!(
        audited
            .file
            .records()
            .iter()
            .any(|record| record["rpc"] == "KV/Range")
    );
    for (location, text) in [
        ("metrics", page.into_bytes()),
        ("log", log.into_bytes()),
        ("audit log", audited.file.bytes()),
    ] {
        for secret in [SECRET, &super::b64(SECRET), &token] {
            assert!(
                !holds(&text, secret.as_bytes()),
                "{secret} in the {location}"
            );
        }
    }
}
