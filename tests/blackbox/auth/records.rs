//! The audit record of every RPC under the built-in rules, as a reviewed file.
//! `UPDATE_GOLDEN=1 cargo xtask tier2 reference` rewrites it.

use super::{rpc_table::rows, rpcs::call};
use holdfast_harness::{ServerOptions, holdfast_only, security::audit::AuditedServer};
use serde_json::Value;
use std::{collections::BTreeSet, env, fs};

const EXPECTED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/blackbox/auth/records.txt");

/// The fields that the table of RPCs and the handlers decide.
fn summary(log: &str, record: &Value) -> String {
    let fields = ["rpc", "principal", "stage", "outcome", "keys", "object"];
    let mut values = fields.map(|name| record[name].to_string());
    // These objects have numbers that vary.
    let varies =
        ["Lease/LeaseGrant", "Admin/FinalizeUpgrade"].contains(&record["rpc"].as_str().unwrap());
    if record["object"].is_string() && (varies || values[5].contains("auth revision")) {
        values[5] = "varying".to_owned();
    }
    format!("{} in {log}\n", values.join(" "))
}

#[tokio::test]
async fn the_reference_of_audit_records_is_current() {
    holdfast_only!();
    let mut audited = AuditedServer::start_with(ServerOptions::platform(), "", &[]).await;
    let auth_server = &mut audited.auth_server;
    let user = auth_server.user("u", &[]).await;
    for raw in [&auth_server.anonymous(), &user, &auth_server.root] {
        for row in rows() {
            let _ = call(raw, &row).await;
        }
    }
    auth_server.server.terminate();
    let mut found = BTreeSet::new();
    for (log, file) in [
        ("all", "audit.log"),
        ("retained", "audit.log.retained/administration.log"),
    ] {
        let text = fs::read_to_string(audited.folder.path().join(file)).unwrap();
        let lines = text
            .lines()
            .filter_map(|line| serde_json::from_str::<Value>(line).ok());
        let records = lines.filter(|line| line["type"] == "rpc");
        found.extend(records.map(|record| summary(log, &record)));
    }
    let found = String::from_iter(found);
    if env::var_os("UPDATE_GOLDEN").is_some() {
        fs::write(EXPECTED, &found).unwrap();
    }
    let expected = fs::read_to_string(EXPECTED).unwrap();
    let [found, expected] = [&found, &expected].map(|it| BTreeSet::from_iter(it.lines()));
    let differing = Vec::from_iter(found.symmetric_difference(&expected));
    assert!(
        differing.is_empty(),
        "run UPDATE_GOLDEN=1 cargo xtask tier2 reference: {differing:#?}"
    );
}
