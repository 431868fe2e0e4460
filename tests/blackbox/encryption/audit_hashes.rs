//! With `--audit-hash-key-file`, audit records have keyed hashes instead of key names.

use crate::data::{ctl, ctl_of, run};
use holdfast_harness::{
    holdfast_only, outcome,
    security::{AuditFile, Site, holds},
};
use std::fs;

#[test]
fn records_have_no_key_names_and_the_key_file_finds_them_in_each_tenant() {
    holdfast_only!();
    let site = Site::new();
    let file = AuditFile::beside(&site.path(""));
    fs::write(site.path("hash.key"), "5a".repeat(32)).unwrap();
    let flag = format!("--audit-hash-key-file={}", site.path("hash.key").display());
    let mut server = site.strict(&[&flag, &file.flag(), "--warning-unary-request-duration=1ms"]);
    run(&site, &server, "default", "tenant create acme --out=acme");
    for tenant in ["default", "acme"] {
        run(&site, &server, tenant, "put planted-1 v");
    }
    let acme = |arguments: &str| run(&site, &server, "acme", arguments);
    acme("role add app");
    acme("role grant-permission app read planted-2 planted-9");
    fs::write(
        site.path("access.yaml"),
        acme("access export").replace("planted-9", "planted-4"),
    )
    .unwrap();
    acme("access apply -f access.yaml");
    outcome(&mut ctl_of(
        &site,
        &server,
        "acme",
        "put planted-5 v --lease=1",
    ))
    .unwrap_err();
    server.server.terminate();
    assert!(!holds(&file.bytes(), b"planted") && !server.server.log().contains("planted"));

    let found = |name: &str| -> Vec<serde_json::Value> {
        let grep = format!("audit grep --hashed-key={name} --hash-key-file=hash.key audit.log");
        let output = outcome(&mut ctl(&site.path(""), &grep)).unwrap();
        output
            .lines()
            .map(|line| serde_json::from_str(line).unwrap())
            .collect()
    };
    let puts = found("planted-1");
    assert_eq!(puts.len(), 2);
    assert_ne!(puts[0]["keys_hashed"], puts[1]["keys_hashed"]);
    assert_eq!(found("planted-4")[0]["rpc"], "Access/AccessApply");
    assert_eq!(found("planted-5")[0]["class"], "failed");
}
