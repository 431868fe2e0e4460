//! What only Holdfast has, on three members with certificates: audit records, tenants, backups, the
//! busiest users.

use super::{Browser, Console, TIMEOUTS, put};
use holdfast_harness::{
    Raw,
    cluster::{Cluster, ClusterOptions},
    holdfast_only, outcome,
    security::holdfastctl,
    wire::get,
};
use std::{path::Path, process::Command, time::Duration};

const CONFIGURATIONS: [&str; 2] = [
    r#"{"replicas":2,"currency":"EUR","features":{"wishlist":false,"reviews":true}}"#,
    r#"{"replicas":3,"currency":"EUR","features":{"wishlist":true,"reviews":true}}"#,
];

fn start_cluster(folder: &Path) -> Cluster {
    let key = holdfast_certs::backup_key_in(folder).unwrap();
    let folder = folder.display();
    let options = (ClusterOptions::etcd().tls().steady())
        .flag("--profile=strict")
        .flag("--metrics=extensive")
        .flag(format!("--backup-key={}", key.display()))
        .flag(format!("--backup-url=file://{folder}/backups"));
    let options = (0..3).fold(options, |options, member| {
        let sink = format!("file:{folder}/{member}/audit.log");
        options.member_env(member, "HOLDFAST_AUDIT_LOG", &sink)
    });
    Cluster::start(3, options)
}

/// holdfastctl with the certificate of a user, and the first member as its only endpoint.
fn ctl(cluster: &Cluster, folder: &Path, user: &str, arguments: &str) -> Command {
    let certificates = cluster.certificates();
    let issued = certificates.issue_client(user);
    issued.write(folder, user).unwrap();
    let mut command = Command::new(holdfastctl());
    (command.args(arguments.split(' ')).current_dir(folder))
        .args(TIMEOUTS)
        .env("ETCDCTL_ENDPOINTS", cluster.member(0).endpoint())
        .env("ETCDCTL_CACERT", certificates.client_ca_file())
        .env("ETCDCTL_CERT", format!("{user}.crt"))
        .env("ETCDCTL_KEY", format!("{user}.key"));
    command
}

/// Writes at a rate that rises and falls, until the test ends.
async fn load(raw: Raw) {
    for step in 0..u32::MAX {
        let key = format!("/shop/carts/{}", step % 40);
        let _ = raw.put(holdfast_harness::wire::put(&key, "{}")).await;
        let pause = 40.0 + 25.0 * (f64::from(step) / 25.0).sin();
        tokio::time::sleep(Duration::from_millis(pause as u64)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "needs Chromium"]
async fn a_cluster_with_certificates_shows_members_audit_records_and_tenants() {
    holdfast_only!();
    let mut browser = Browser::start();
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    let mut cluster = start_cluster(folder);
    for arguments in [
        "role add shop",
        "role grant-permission shop readwrite --prefix /shop/",
        "user add alice --no-password",
        "user grant-role alice shop",
        "user add checkout --no-password",
        "user grant-role checkout shop",
        "tenant create acme --limit bytes=1073741824 --limit leases=5000 --out acme",
    ] {
        outcome(&mut ctl(&cluster, folder, "root", arguments)).unwrap();
    }
    // These requests go to members that the console has to find by itself.
    let (root, alice) = (cluster.raw(1), cluster.raw_as(2, "alice"));
    put(&root, "/shop/config", CONFIGURATIONS[0]).await;
    put(&alice, "/shop/config", CONFIGURATIONS[1]).await;
    alice.range(get("/billing/secret")).await.unwrap_err();
    tokio::spawn(load(cluster.raw_as(1, "checkout")));

    let console = Console::start(&mut ctl(&cluster, folder, "root", "console"));
    browser.open(&console.link);
    browser.sees(&[
        "Members that answer: 3 of 3",
        "leader",
        "follower",
        "checkout",
    ]);
    browser.sees(&[
        "Request time, p99",
        "Full in about",
        "has all older changes",
        "It is ",
    ]);
    browser.sees(&["alice KV/Range /billing/secret"]);
    browser.click("Keys");
    browser.click("shop/");
    browser.click("config");
    browser.click("History");
    browser.click("Who changed it?");
    browser.sees(&["alice wrote the current value", "root KV/Put /shop/config"]);
    browser.click("Access");
    browser.click("Tenants");
    browser.sees(&["acme active", "of 1 GiB", "leases: 5,000"]);
    browser.click("Overview");
    cluster.kill(2);
    browser.sees(&["Member m2 does not answer", "Members that answer: 2 of 3"]);
    browser.click("Audit");
    browser.sees(&["Records of m2 are missing"]);

    // `go` checks that each page fits this narrow window.
    browser.resize(400, 800);
    for page in ["overview", "keys", "access", "tenants", "audit"] {
        browser.go(page);
    }
    assert_eq!(browser.errors, [""; 0]);

    // A certificate names the user, too.
    let narrow = Console::start(&mut ctl(&cluster, folder, "alice", "console"));
    browser.open(&narrow.link);
    browser.click("Keys");
    browser.sees(&["You may read prefix /shop/.", "carts/", "config"]);
}
