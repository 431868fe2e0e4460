//! The audit log as seen by users: what it contains and what it must not contain.

use holdfast_doubles::TestLeaf;
use holdfast_harness::security::{
    AuditFile, Site,
    audit::{AuditedServer, grant_lease},
    snapshot,
};
use holdfast_harness::{
    Kind::Readwrite,
    RawWatch, Server, ServerOptions, denied, holdfast_only, password_of, unidentified, watch_key,
    wire::{IntoOp, always, b, get, put, put_leased, range},
};
use holdfast_proto::etcdserverpb as pb;
use serde_json::{Value, json};

#[tokio::test]
async fn every_call_is_recorded_with_its_caller_address_and_outcome() {
    holdfast_only!();
    let audited = AuditedServer::start_with(ServerOptions::etcd(), "", &[]).await;
    let auth_server = &audited.auth_server;
    let file = &audited.file;
    let user = auth_server.user("alice", &[(Readwrite, "a", "")]).await;
    // Successful calls. `end_of` waits for the record of a call's end.
    user.put(put("a", "a value that nobody writes down"))
        .await
        .unwrap();
    let done = file.end_of("KV/Put", "alice").await;
    assert_eq!(done["outcome"], "OK");
    assert_eq!(
        (&done["class"], &done["auth"]),
        (&json!("ok"), &json!("token"))
    );
    assert_eq!(
        (&done["tenant"], &done["revision"]),
        (&json!("default"), &json!(2))
    );
    assert!(done["source"].as_str().unwrap().starts_with("127.0.0.1:"));
    assert!(done["request_bytes"].as_u64().unwrap() > 30);
    assert!(done["time"].as_str().unwrap().ends_with('Z'));
    user.range(get("a")).await.unwrap();
    assert_eq!(file.end_of("KV/Range", "alice").await["class"], "ok");
    // Refused calls, of a user and of an anonymous client.
    denied(user.delete(holdfast_harness::wire::del("b")).await);
    let refused = file.end_of("KV/DeleteRange", "alice").await;
    assert_eq!(refused["class"], "denied");
    assert_eq!(refused["outcome"], "PermissionDenied");
    unidentified(auth_server.anonymous().compact(1).await);
    let refused = file
        .record("a call of nobody", |record| record["rpc"] == "KV/Compact")
        .await;
    assert_eq!(
        (&refused["class"], &refused["principal"]),
        (&json!("denied"), &Value::Null)
    );
    // Logins, whose `object` is the user name, even if that user does not exist.
    auth_server
        .anonymous()
        .authenticate("alice", "wrong, and secret")
        .await
        .unwrap_err();
    let login = |class: &'static str, name: &'static str| {
        move |record: &Value| {
            record["rpc"] == "Auth/Authenticate"
                && record["class"] == class
                && record["object"] == name
        }
    };
    file.record("the failed login", login("denied", "alice"))
        .await;
    file.record("the good login", login("ok", "alice")).await;
    auth_server
        .anonymous()
        .authenticate("nobody", "x")
        .await
        .unwrap_err();
    file.record("the login of nobody", login("denied", "nobody"))
        .await;
    // The calls that created alice above, and a refused watch.
    file.end_of("Auth/UserAdd", "root").await;
    file.end_of("Auth/RoleGrantPermission", "root").await;
    let watching = RawWatch::open(&user).create(watch_key("b")).await;
    assert!(watching.canceled);
    file.record("the refused watch", |record| {
        record["rpc"] == "Watch/Watch" && record["class"] == "denied"
    })
    .await;
    // Values, passwords and their hashes are never logged.
    let text = String::from_utf8(file.bytes()).unwrap();
    for secret in [
        "a value",
        "wrong, and secret",
        &password_of("alice"),
        "$argon2id",
    ] {
        assert!(!text.contains(secret), "{secret:?} in the audit log");
    }
    // By default, keys are not logged.
    assert!(
        file.records()
            .iter()
            .all(|record| record.get("keys").is_none())
    );
}

const LEVELS: &str = r"
rules:
- key_prefix: plain/
  level: keys
- rpc: KV/Range
  outcome: ok
  level: none
- level: metadata
";

#[tokio::test]
async fn keys_are_recorded_according_to_the_rules_and_values_are_never_recorded() {
    holdfast_only!();
    let audited = AuditedServer::start(LEVELS, &[]).await;
    let (root, file) = (&audited.auth_server.root, &audited.file);
    let value = "value-of-the-test";
    for key in ["plain/1", "silent/1"] {
        root.put(put(key, value)).await.unwrap();
    }
    let txn = always(vec![
        put("plain/in a txn", value).op(),
        put("x", value).op(),
    ]);
    root.txn(txn).await.unwrap();
    root.range(get("silent/1")).await.unwrap();
    root.range(range("plain/", "plain0")).await.unwrap();
    root.range(range("a", "z")).await.unwrap();
    // Once the record of this last call is in the file, the earlier ones are, too.
    grant_lease(root, "the last of all").await;
    file.end_of("Lease/LeaseGrant", "root").await;
    let puts: Vec<_> = file
        .records()
        .into_iter()
        .filter(|record| record["rpc"] == "KV/Put")
        .collect();
    assert_eq!(puts.len(), 2);
    assert_eq!(puts[0]["keys"], json!([["plain/1"]]));
    assert_eq!(puts[1].get("keys"), None);
    let txn = file.end_of("KV/Txn", "root").await;
    assert_eq!(txn["keys"][0], json!(["plain/in a txn"]));
    let ranges: Vec<_> = file
        .records()
        .into_iter()
        .filter(|record| record["rpc"] == "KV/Range")
        .collect();
    assert!(
        ranges.iter().all(|record| record.get("keys").is_some()),
        "{ranges:?}"
    );
    assert_eq!(ranges.len(), 2, "that of silent/1 is not told: {ranges:?}");
    let text = String::from_utf8(file.bytes()).unwrap();
    for never in [value, "silent/1"] {
        assert!(!text.contains(never), "{never:?} in the audit log");
    }
}

const SECRETS: &str = "
rules:
- key_prefix: /s/
  level: keys
";

#[tokio::test]
async fn a_rule_for_a_prefix_matches_every_request_that_overlaps_it() {
    holdfast_only!();
    let audited = AuditedServer::start(SECRETS, &[]).await;
    let (root, file) = (&audited.auth_server.root, &audited.file);
    let lease = root.grant(pb::LeaseGrantRequest { ttl: 600, id: 0 });
    let id = lease.await.unwrap().id;
    root.put(put_leased("/s/1", "v", id)).await.unwrap();
    // The matching key is recorded even as the last of 128 operations.
    let mut puts: Vec<_> = (0..127)
        .map(|number| put(&format!("other{number}"), "v").op())
        .collect();
    puts.push(put("/s/2", "v").op());
    root.txn(always(puts)).await.unwrap();
    let named = file.end_of("KV/Txn", "root").await;
    let named = named["keys"].as_array().unwrap();
    assert!(named.contains(&json!(["/s/2"])), "{named:?}");
    // A snapshot covers all keys, and a call for a lease covers the attached keys.
    snapshot(root).await;
    file.end_of("Maintenance/Snapshot", "root").await;
    let keys = pb::LeaseTimeToLiveRequest { id, keys: true };
    root.time_to_live(keys).await.unwrap();
    let named = file.end_of("Lease/LeaseTimeToLive", "root").await;
    assert_eq!(named["keys"], json!([["/s/1"]]));
    root.revoke(id).await.unwrap();
    let named = file.end_of("Lease/LeaseRevoke", "root").await;
    assert_eq!(named["keys"], json!([["/s/1"]]));
    // For a lease with very many keys, the record names the whole key space.
    let lease = root.grant(pb::LeaseGrantRequest { ttl: 600, id: 0 });
    let id = lease.await.unwrap().id;
    for first in (0..1_100).step_by(100) {
        let puts = (first..first + 100).map(|key| put_leased(&format!("/t/{key}"), "v", id).op());
        root.txn(always(puts.collect())).await.unwrap();
    }
    root.revoke(id).await.unwrap();
    let object = format!("{id:x}");
    let named = file.record("the second lease", |record| record["object"] == object);
    assert_eq!(named.await["keys"], json!([["", null]]));
    // Grants that give access to the prefix.
    root.role_add("reader").await.unwrap();
    root.role_grant("reader", (Readwrite, "/", "0"))
        .await
        .unwrap();
    let named = file.end_of("Auth/RoleGrantPermission", "root").await;
    assert_eq!(named["keys"], json!([["/", "0"]]));
    root.user_add("bob", "a long password").await.unwrap();
    root.user_grant_role("bob", "reader").await.unwrap();
    file.end_of("Auth/UserGrantRole", "root").await;
    let all = file.records();
    // The two grants also have begin records.
    assert_eq!(all.len(), 10, "and nothing else is told: {all:?}");
}

#[tokio::test]
async fn in_profile_strict_the_log_says_who_changed_a_key_and_who_tried() {
    holdfast_only!();
    let site = Site::new();
    let tls_server = site.strict(&[]);
    let root = tls_server.root().await;
    tls_server.add_user(&root, "alice", "/app/", "/app0").await;
    let file = AuditFile(tls_server.server.data_dir().join("audit/audit.log"));
    let alice = tls_server.raw(&site.client("alice")).await;
    alice.put(put("/app/greeting", "hello")).await.unwrap();
    let written = file.end_of("KV/Put", "alice").await;
    assert_eq!(written["keys"], json!([["/app/greeting"]]));
    denied(alice.range(get("/secrets/1")).await);
    let tried = file.end_of("KV/Range", "alice").await;
    assert_eq!(tried["keys"], json!([["/secrets/1"]]));
}

/// The record of an attempt is useless without its target.
#[tokio::test]
async fn refused_changes_of_users_and_roles_name_their_target() {
    holdfast_only!();
    let audited = AuditedServer::start("", &[]).await;
    let user = audited.auth_server.user("bob", &[]).await;
    denied(user.user_grant_role("mallory", "root").await);
    denied(user.role_delete("theirs").await);
    for (what, name) in [("a granted role", "mallory"), ("a deleted role", "theirs")] {
        let is_named = |record: &Value| {
            let object = record["object"].as_str();
            object.is_some_and(|object| object.contains(name))
        };
        let record = audited.file.record(what, is_named).await;
        assert_eq!(record["class"], "denied", "{record}");
    }
}

#[tokio::test]
async fn no_byte_of_a_client_breaks_a_line() {
    holdfast_only!();
    let audited = AuditedServer::start("rules:\n- level: keys\n", &[]).await;
    let (auth_server, file) = (&audited.auth_server, &audited.file);
    let forged = "x\"}\n{\"type\":\"rpc\",\"principal\":\"root\",\"forged\":true}\n";
    let rows: [&[u8]; 7] = [
        forged.as_bytes(),
        b"\xff\xfe\x00\x80",
        b"\r\n\t\x1b[2J\x7f",
        "\u{202e}txet\u{2066}".as_bytes(),
        "\u{feff}\u{2028}".as_bytes(),
        b"\\\"\\u0000",
        &[b'k'; 5_000],
    ];
    // Send the hostile bytes as keys, and below as user names, passwords and tokens.
    for key in rows {
        let key = bytes::Bytes::copy_from_slice(key);
        auth_server
            .root
            .put(pb::PutRequest {
                key: key.clone(),
                ..put("", "v")
            })
            .await
            .unwrap();
        auth_server
            .root
            .range(pb::RangeRequest {
                key,
                range_end: b("\0"),
                ..Default::default()
            })
            .await
            .unwrap();
    }
    for name in [
        forged,
        "a\u{0}b",
        "\u{202e}toor",
        "x\r\ny",
        &"n".repeat(3_000),
    ] {
        auth_server
            .anonymous()
            .authenticate(name, name)
            .await
            .unwrap_err();
        let _ = auth_server.root.user_add(name, "a long password").await;
        let _ = auth_server.root.user_get(name).await;
        let _ = auth_server
            .root
            .with_token(&name.escape_debug().to_string())
            .range(get("a"))
            .await;
    }
    grant_lease(&auth_server.root, "the last").await;
    file.end_of("Lease/LeaseGrant", "root").await;
    check_lines(file);
    assert!(file.verify(&[]).is_intact());
}

/// Checks that no line was injected, and that control characters are escaped.
#[track_caller]
fn check_lines(file: &AuditFile) {
    for line in file.lines() {
        assert_eq!(line.get("forged"), None, "{line}");
        assert!(line["type"].is_string(), "{line}");
    }
    let bytes = file.bytes();
    let control = |byte: &u8| (*byte < 0x20 && *byte != b'\n') || *byte == 0x7f;
    assert!(!bytes.iter().any(control), "control characters");
    let text = String::from_utf8(bytes).unwrap();
    assert!(!text.contains(['\u{202e}', '\u{2066}', '\u{2028}', '\u{feff}']));
}

#[tokio::test]
async fn no_name_in_a_certificate_breaks_a_line() {
    holdfast_only!();
    let site = Site::new();
    let file = AuditFile(site.path("audit.log"));
    let tls_server = site.strict(&[&file.flag()]);
    for name in [
        "x\"}\n{\"type\":\"rpc\",\"forged\":true}\n",
        "\u{202e}toor",
        "a\u{7f}\u{1b}[2J",
        "\\",
    ] {
        let shown = site.issue(&TestLeaf::client(name));
        if let Ok(raw) = tls_server.try_raw(Some(&shown)).await {
            raw.range(get("a")).await.unwrap_err();
        }
    }
    grant_lease(&tls_server.root().await, "the last").await;
    let last = file.end_of("Lease/LeaseGrant", "root").await;
    assert_eq!(last["auth"], "certificate");
    check_lines(&file);
}

/// Rules with a level that does not exist.
const HASHED: &str = "rules: [{level: keys_hashed}]";

#[test]
fn a_rule_with_an_unknown_level_stops_the_start() {
    holdfast_only!();
    let folder = tempfile::tempdir().unwrap();
    let rules = folder.path().join("rules.yaml");
    std::fs::write(&rules, HASHED).unwrap();
    let flag = format!("--audit-rules-file={}", rules.display());
    let exit = Server::refusal(ServerOptions::new().flag(flag));
    assert!(
        exit.failed() && exit.logged("is not none, metadata or keys"),
        "{exit:#?}"
    );
}

#[tokio::test]
async fn rules_are_reloaded_by_sighup_and_a_bad_file_changes_nothing() {
    holdfast_only!();
    let audited = AuditedServer::start("rules:\n- level: metadata\n", &[]).await;
    let (root, file) = (&audited.auth_server.root, &audited.file);
    root.put(put("before", "v")).await.unwrap();
    let first = file.end_of("KV/Put", "root").await;
    assert_eq!(first.get("keys"), None);
    for bad in [
        "rules:\n- level: everything\n",
        "rules:\n- level: keys\n  unknown: 1\n",
        "rules: 1\n",
        "\u{0}\u{1}",
        "",
    ] {
        audited
            .reload(bad, "cannot reload the audit log's rules")
            .await;
    }
    audited
        .reload(HASHED, "is not none, metadata or keys")
        .await;
    root.put(put("between", "v")).await.unwrap();
    grant_lease(root, "a mark").await;
    file.end_of("Lease/LeaseGrant", "root").await;
    assert!(
        file.records()
            .iter()
            .all(|record| record.get("keys").is_none())
    );
    audited
        .reload(
            "rules:\n- rpc: KV/Put\n  level: keys\n- level: none\n",
            "reloaded the audit log",
        )
        .await;
    root.put(put("after", "v")).await.unwrap();
    let recorded = file
        .record("the put after", |record| record["keys"][0][0] == "after")
        .await;
    assert_eq!(recorded["rpc"], "KV/Put");
    // The change of the rules is logged too.
    let rules = |line: &&Value| line.get("generation").is_some();
    assert!(
        file.lines().iter().filter(rules).count() >= 2,
        "{:?}",
        file.lines()
    );
}
