//! The log line of a slow request says who asked for what, and where the time went.

use holdfast_harness::cluster::{Cluster, ClusterOptions};
use holdfast_harness::fault_disk::{Fault, FaultDisk};
use holdfast_harness::security::audit::AuditedServer;
use holdfast_harness::wire::{del_range, get, put, range};
use holdfast_harness::{Kind::Readwrite, Log, PATIENCE, Server, eventually, holdfast_only};
use serde_json::Value;
use std::time::{Duration, Instant};

const ALL_ARE_SLOW: &str = "--warning-unary-request-duration=0s";
const PHASES: [&str; 8] = [
    "queue_ms",
    "receive_ms",
    "quorum_ms",
    "log_sync_ms",
    "apply_ms",
    "store_ms",
    "encoding_ms",
    "other_ms",
];

fn lines(log: &Log) -> Vec<Value> {
    let lines = log
        .lines()
        .into_iter()
        .filter(|line| line.contains("slow request"));
    lines
        .map(|line| serde_json::from_str(&line).unwrap())
        .collect()
}

/// Waits for a line with all these fields. Its phases must add up.
async fn line(log: &Log, fields: &[(&str, &str)]) -> Value {
    let is_wanted = |line: &Value| fields.iter().all(|(name, value)| line[name] == *value);
    let line = eventually(
        PATIENCE,
        &format!("a slow request with {fields:?}"),
        async || lines(log).into_iter().find(is_wanted),
    )
    .await;
    let sum: f64 = PHASES.iter().map(|phase| millis(&line, phase)).sum();
    assert!((sum - millis(&line, "took_ms")).abs() < 0.5, "{line}");
    line
}

fn millis(line: &Value, name: &str) -> f64 {
    line[name].as_f64().unwrap_or(0.0)
}

#[tokio::test]
#[cfg_attr(
    not(all(target_os = "linux", target_env = "gnu")),
    ignore = "needs Linux with glibc"
)]
async fn a_slow_disk_is_named_also_when_the_client_gives_up() {
    holdfast_only!();
    let disk = FaultDisk::new();
    let server = Server::start_with(disk.options());
    let raw = server.raw().await;
    disk.inject(&Fault::slow_sync("/log/", Duration::from_millis(600)));
    raw.put(put("key", "value")).await.unwrap();
    let found = line(
        server.log(),
        &[("method", "/etcdserverpb.KV/Put"), ("code", "OK")],
    )
    .await;
    assert!(millis(&found, "log_sync_ms") >= 600.0, "{found}");
    assert_eq!(found["request_bytes"], 12);

    // A slow sync makes the raft thread take over, so the worker can notice the cancellation.
    disk.heal();
    disk.inject(&Fault::slow_sync("/log/", Duration::from_secs(5)));
    let given_up = tokio::time::timeout(Duration::from_secs(2), raw.put(put("key", "other")));
    assert!(given_up.await.is_err());
    let found = line(server.log(), &[("code", "Canceled")]).await;
    assert!(millis(&found, "log_sync_ms") >= 500.0, "{found}");
}

#[tokio::test]
async fn the_wait_for_other_members_is_named() {
    holdfast_only!();
    let mut cluster = Cluster::start(2, ClusterOptions::new().steady());
    let leader = cluster.leader().await;
    let raw = cluster.raw(leader);
    cluster.pause(1 - leader);
    let both = async { tokio::join!(raw.put(put("key", "value")), raw.range(get("key"))) };
    let _ = tokio::time::timeout(Duration::from_secs(2), both).await;
    for method in ["/etcdserverpb.KV/Put", "/etcdserverpb.KV/Range"] {
        let fields = [("method", method), ("code", "Canceled")];
        let found = line(cluster.member(leader).log(), &fields).await;
        assert!(millis(&found, "quorum_ms") >= 300.0, "{found}");
    }
}

#[tokio::test]
async fn keys_are_shown_as_the_audit_rules_say() {
    holdfast_only!();
    let rules = "rules:
  - {key_prefix: /secret/, level: metadata}
  - {key_prefix: /open/, level: keys}
  - {level: metadata}";
    let audited = AuditedServer::start(rules, &[ALL_ARE_SLOW]).await;
    let (auth_server, log) = (&audited.auth_server, audited.auth_server.server.log());
    for key in ["/open/a", "/open/b", "/secret/a"] {
        auth_server
            .root
            .put(put(key, "confidential"))
            .await
            .unwrap();
    }
    let alice = auth_server.user("alice", &[(Readwrite, "/", "0")]).await;
    // Each step has its own user, because one user gets only two lines in a second.
    alice.range(range("/open/", "/open0")).await.unwrap();
    let found = line(log, &[("user", "alice"), ("tenant", "inside")]).await;
    assert_eq!(found["keys"], r#"[["/open/","/open0"]]"#);
    assert_eq!(found["keys_examined"], 2);
    assert_eq!(found["keys_returned"], 2);
    assert!(found["response_bytes"].as_u64().unwrap() > 24, "{found}");

    let bob = auth_server.user("bob", &[(Readwrite, "/", "0")]).await;
    bob.delete(del_range("/secret/", "/secret0")).await.unwrap();
    let found = line(log, &[("user", "bob")]).await;
    assert!(found["keys"].is_null(), "{found}");
    assert_eq!(found["keys_deleted"], 1);

    let carol = auth_server.user("carol", &[(Readwrite, "/", "0")]).await;
    carol.range(get("/unlisted")).await.unwrap();
    line(log, &[("user", "carol")]).await;
    for hidden in ["/secret/", "/unlisted", "confidential"] {
        assert!(!log.contains(hidden), "{hidden}");
    }
}

#[tokio::test]
async fn one_user_cannot_flood_the_log_or_silence_the_others() {
    holdfast_only!();
    let audited = AuditedServer::start("", &[ALL_ARE_SLOW]).await;
    let (auth_server, log) = (&audited.auth_server, audited.auth_server.server.log());
    let mallory = auth_server.user("mallory", &[]).await;
    let bob = auth_server.user("bob", &[]).await;
    let started_at = Instant::now();
    for _ in 0..300 {
        mallory.range(get("key")).await.unwrap_err();
    }
    let seconds = started_at.elapsed().as_secs() as usize + 2;
    bob.range(get("key")).await.unwrap_err();
    line(log, &[("user", "bob"), ("code", "PermissionDenied")]).await;
    let all = lines(log);
    assert!(all.iter().filter(|line| line["user"] == "mallory").count() <= 2 * seconds);
    let omitted = all.iter().filter_map(|line| line["omitted_lines"].as_u64());
    assert!(omitted.sum::<u64>() as usize >= 300 - 2 * seconds);
}
