//! What audit records contain, and which tenant reads them.

use super::{Owner, create, metrics::records, own, set_cas, uri};
use crate::data::{ctl_of, run};
use crate::moves::side::{pair, succeeds};
use holdfast_certs::{CaCertificate, ca_fingerprint};
use holdfast_harness::{
    PATIENCE, Raw,
    cluster::Tenant,
    denied, eventually, holdfast_only, outcome,
    security::{AuditFile, Site, audit::AuditedServer},
    wire::{IntoOp, exists, get, in_groups, numbered, put, txn},
};
use holdfast_proto::admin::TenantAuditRequest;
use holdfast_proto::v3lockpb::{LockRequest, lock_client::LockClient};
use serde_json::{Value, json};
use std::{fs, time::SystemTime};

/// Waits until a tenant reads at least `count` end records of an RPC, and returns all.
async fn ends(root: &Raw, rpc: &str, count: usize) -> Vec<Value> {
    eventually(PATIENCE, &format!("{count} records of {rpc}"), async || {
        let request = TenantAuditRequest {
            rpc: Some(rpc.to_owned()),
            ..Default::default()
        };
        let mut found = records(root, request).await.ok()?;
        found.retain(|record| record["stage"] == "end");
        (found.len() >= count).then_some(found)
    })
    .await
}

fn texts<'a>(records: &'a [Value], field: &str) -> Vec<&'a str> {
    records
        .iter()
        .map(|record| record[field].as_str().unwrap_or_default())
        .collect()
}

#[tokio::test]
async fn a_tenant_with_a_reused_number_inherits_no_records() {
    holdfast_only!();
    let site = Site::new();
    let file = AuditFile::beside(&site.path(""));
    let mut puts = Vec::new();
    // Like a restore, the second data directory assigns the number again. The name repeats, too.
    for _ in 0..2 {
        let mut server = site.strict(&[&file.flag()]);
        let root = create(&server.root().await, "bank")
            .await
            .raw(&server, "root")
            .await;
        root.put(put("account", "v")).await.unwrap();
        let uid = own(&root).await.uid;
        puts.push((uid, ends(&root, "KV/Put", 1).await));
        server.server.terminate();
    }
    let (first, second) = (&puts[0].1, &puts[1].1);
    assert!(
        !second.contains(&first[0]),
        "it reads the records of another tenant"
    );
    assert_eq!(first[0]["tenant_id"], second[0]["tenant_id"]);
    for (uid, found) in &puts {
        assert_eq!(texts(found, "tenant_uid"), [uid]);
    }
}

#[tokio::test]
async fn a_rule_for_a_uid_follows_its_tenant_through_a_rename() {
    holdfast_only!();
    let site = Site::new();
    let rules = site.path("rules.yaml");
    fs::write(&rules, "rules: [{tenant: acme, level: metadata}]").unwrap();
    let server = site.strict(&[&format!("--audit-rules-file={}", rules.display())]);
    let acme = create(&server.root().await, "acme").await;
    let uid = own(&acme.raw(&server, "root").await).await.uid;
    fs::write(
        &rules,
        format!("rules: [{{tenant: '{uid}', level: keys}}, {{level: metadata}}]"),
    )
    .unwrap();
    server.server.signal(rustix::process::Signal::HUP);
    let log = server.server.log();
    log.wait_after(0, "reloaded the audit log's rules", PATIENCE)
        .unwrap();
    run(&site, &server, "default", "tenant rename acme other");
    let next = create(&server.root().await, "acme").await;
    for (owner, keys) in [(acme, json!([["k"]])), (next, Value::Null)] {
        let root = owner.raw(&server, "root").await;
        root.put(put("k", "v")).await.unwrap();
        assert_eq!(ends(&root, "KV/Put", 1).await[0]["keys"], keys);
    }
    assert!(log.contains("a rename evades it"));
}

#[tokio::test]
async fn no_padding_of_a_transaction_hides_a_written_key() {
    holdfast_only!();
    let rules = "rules: [{key_prefix: quiet/, level: none}, {level: keys}]";
    let audited = AuditedServer::start(rules, &[]).await;
    let (root, file) = (&audited.auth_server.root, &audited.file);
    let names = |count| (0..count).map(|number| numbered("padding", number));
    let write = |key: &str| put(key, "v").op();
    let long = names(100).map(|key| write(&key.repeat(100)));
    // Request n writes the key "n", hidden behind compares, reads, a branch that does not run, many
    // writes, long keys, or keys that the rules exclude.
    let requests = [
        txn(
            names(128).map(|key| exists(&key)).collect(),
            vec![],
            vec![write("0")],
        ),
        in_groups(names(200).map(|key| get(&key).op()).chain([write("1")])),
        txn(
            vec![exists("none")],
            names(128).map(|key| write(&key)).collect(),
            vec![write("2")],
        ),
        in_groups(names(2_000).map(|key| write(&key)).chain([write("3")])),
        in_groups(long.chain([write("4")])),
        txn(
            vec![exists("quiet/a")],
            vec![],
            vec![write("quiet/b"), write("5")],
        ),
    ];
    for (number, request) in requests.into_iter().enumerate() {
        root.txn(request).await.unwrap();
        let key = json!([number.to_string()]);
        let position = |record: &Value| record["keys"].as_array()?.iter().position(|it| *it == key);
        let record = file
            .record(&key.to_string(), |it| position(it).is_some())
            .await;
        // A record lists the written keys first, and `writes` is their number.
        assert!(position(&record).map(|at| at as u64) < record["writes"].as_u64());
        assert_eq!(record["part"], record["parts"]);
    }
    assert!(!String::from_utf8(file.bytes()).unwrap().contains("quiet/"));
    assert!(file.verify(&[]).is_intact());
}

#[tokio::test]
async fn the_ids_of_records_do_not_count_the_calls_of_neighbours() {
    holdfast_only!();
    let site = Site::new();
    let server = site.strict(&[]);
    let admin = server.root().await;
    let root = create(&admin, "acme").await.raw(&server, "root").await;
    for raw in [&root, &admin, &admin, &root] {
        raw.put(put("k", "v")).await.unwrap();
    }
    let found = ends(&root, "KV/Put", 2).await;
    let id = |at: usize| u64::from_str_radix(texts(&found, "id")[at], 16).unwrap();
    assert!(id(0).abs_diff(id(1)) > 1 << 20, "{found:?}");
}

#[tokio::test]
async fn records_name_the_certificate_also_below_a_token_and_the_changed_cas() {
    holdfast_only!();
    let site = Site::new();
    let server = site.strict(&["--client-cert-uri-trust-domain=td"]);
    let admin = server.root().await;
    let acme = create(&admin, "acme").await;
    let root = acme.raw(&server, "root").await;
    root.user_add("ada", "a long password").await.unwrap();
    root.user_grant_role("ada", "root").await.unwrap();
    let (first, second) = (acme.client("ada"), acme.client("ada"));
    let with_token = server
        .raw(&second)
        .await
        .login("ada", "a long password")
        .await;
    // Three equal calls are folded into fewer records, which must name the certificate, too.
    for raw in [server.raw(&first).await, with_token.unwrap()] {
        for _ in 0..3 {
            raw.range(get("k")).await.unwrap();
        }
    }
    for record in ends(&root, "KV/Range", 4).await {
        let used = if record["auth"] == "token" {
            &second
        } else {
            &first
        };
        assert_eq!(record["certificate"], used.serial_hex);
    }
    let refused = site.issue(&uri("unknown"));
    assert!(!super::is_served(&server, &refused).await);
    assert_eq!(
        ends(&admin, "Client/Connect", 1).await[0]["certificate"],
        refused.serial_hex
    );

    // The record of a change of CAs names each added and removed CA.
    let added = Owner::new().ca;
    set_cas(&root, &[&acme.ca, &added], Some(&added), true)
        .await
        .unwrap();
    set_cas(&root, &[&acme.ca], None, true).await.unwrap();
    let parsed = CaCertificate::parse_all(added.cert_pem().as_bytes(), SystemTime::now());
    let hash = ca_fingerprint(&parsed.unwrap()[0].der);
    assert_eq!(
        texts(
            &ends(&root, "Tenants/TenantSetClientCas", 2).await,
            "object"
        ),
        [
            format!("set client CAs, +CA {hash}, +platform CA"),
            format!("set client CAs, -CA {hash}")
        ]
    );
}

#[tokio::test]
async fn a_tenant_reads_what_the_platform_did_to_it_and_nothing_of_others() {
    holdfast_only!();
    let site = Site::new();
    let server = site.strict(&[]);
    let acme = create(&server.root().await, "acme").await;
    let order =
        |by, text: &str| outcome(&mut ctl_of(&site, &server, by, &format!("tenant {text}")));
    order("default", "create globex --out=globex").unwrap();
    assert!(
        order("globex", "suspend acme")
            .unwrap_err()
            .contains("permission denied")
    );
    assert!(
        order("default", "rename acme globex")
            .unwrap_err()
            .contains("exists")
    );
    for text in [
        "suspend globex",
        "rename acme shop",
        "suspend shop",
        "resume shop",
        "update shop --limit keys=7",
        "update default-limits --limit leases=9",
        "delete shop",
        "undelete shop",
    ] {
        order("default", text).unwrap();
    }
    let expected = [
        r#"create as "acme""#,
        "set client CAs, +CA ",
        r#"rename from "acme""#,
        r#"rename from "acme" to "shop""#,
        "suspend",
        "resume",
        "update, keys=7",
        "update the default limits, leases=9",
        "delete, with a grace period of 86400 seconds",
        "undelete",
    ];
    let root = acme.raw(&server, "root").await;
    let mut found = eventually(PATIENCE, "the actions of the platform", async || {
        let mut found = ends(&root, "Tenants/*", 0).await;
        found.retain(|record| record["auth"] == "platform");
        (found.len() >= expected.len()).then_some(found)
    })
    .await;
    found.sort_by_key(|record| record["time"].to_string());
    assert_eq!(found.len(), expected.len(), "{found:?}");
    for (record, action) in found.iter().zip(expected) {
        assert!(
            record["object"].as_str().unwrap().starts_with(action),
            "{record}"
        );
        assert_eq!(record["platform_user"], "root");
        for field in ["principal", "source", "certificate", "reason", "revision"] {
            assert!(record[field].is_null(), "{record}");
        }
        assert!(!record.to_string().contains("globex"), "{record}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tenants_audit_log_shows_copies_by_a_held_move_and_by_a_snapshot() {
    holdfast_only!();
    let (source, target) = pair(1).await;
    source.hold_for(&target).await;
    succeeds(source.order("--abort")).await;
    let found = ends(&source.root(), "Tenants/TenantMove", 2).await;
    let header = target
        .admin()
        .range(get("k"))
        .await
        .unwrap()
        .header
        .unwrap();
    for verb in ["start and hold", "abort"] {
        let action = format!("{verb} the move to cluster {:x}", header.cluster_id);
        let is_it = |text: &&str| text.starts_with(&action) && text.contains(", at https://");
        assert!(texts(&found, "object").iter().any(is_it), "{found:?}");
    }
    source.run(Tenant::Default, "snapshot save all.db");
    assert_eq!(
        ends(&source.root(), "Maintenance/Snapshot", 1).await[0]["auth"],
        "platform"
    );
}

#[tokio::test]
async fn a_search_for_a_key_finds_a_rollback_and_a_lock_that_still_waits() {
    holdfast_only!();
    let site = Site::new();
    let server = site.strict(&[]);
    let root = server.root().await;
    root.put(put("lock/0", "")).await.unwrap();
    for command in ["snapshot save s.db", "restore tenant default s.db"] {
        run(&site, &server, "default", command);
    }
    let mut locks = LockClient::new(root.carrier.clone());
    let waiting = tokio::spawn(async move {
        locks
            .lock(LockRequest {
                name: "lock".into(),
                lease: 0,
            })
            .await
    });
    let is_found = async || {
        let found = run(
            &site,
            &server,
            "default",
            "tenant audit --changes --key-prefix=lock/",
        );
        (found.contains("Lock/Lock") && found.contains("Import/ImportCommit")).then_some(())
    };
    eventually(PATIENCE, "both records", is_found).await;
    assert!(!waiting.is_finished());
}

#[tokio::test]
async fn a_denied_transaction_with_many_long_keys_has_one_line() {
    holdfast_only!();
    let audited = AuditedServer::start("rules: [{level: keys}]", &[]).await;
    let user = audited.auth_server.user("u", &[]).await;
    let writes = (0..500).map(|number| put(&numbered("k", number).repeat(100), "").op());
    denied(user.txn(in_groups(writes)).await);
    let record = audited.file.end_of("KV/Txn", "u").await;
    assert_eq!(
        (&record["parts"], &record["keys_truncated"]),
        (&Value::Null, &json!(true))
    );
}

#[tokio::test]
async fn a_search_of_a_reversed_period_is_refused() {
    holdfast_only!();
    let site = Site::new();
    let server = site.strict(&[]);
    let root = server.root().await;
    for (until, expected) in [
        ("2020-01", Some(tonic::Code::InvalidArgument)),
        ("2020", None),
    ] {
        let request = TenantAuditRequest {
            since: "2020-02".to_owned(),
            until: until.to_owned(),
            allow_partial: true,
            ..Default::default()
        };
        assert_eq!(
            records(&root, request)
                .await
                .err()
                .map(|status| status.code()),
            expected
        );
    }
}
