//! The console's "Who changed it?" must name exactly the writer of a key. The audit page hides the
//! console's own reads.

use super::{Browser, Console, Session, put};
use holdfast_harness::{
    AuthServer, Kind, PATIENCE, ServerOptions,
    cluster::{Cluster, ClusterOptions},
    eventually, holdfast_only, wire,
};
use holdfast_proto::etcdserverpb::{RequestOp, TxnRequest, request_op::Request};
use std::fs;

fn puts(keys: &[&str]) -> Vec<RequestOp> {
    let operation = |key: &&str| RequestOp {
        request: Some(Request::RequestPut(wire::put(key, "value"))),
    };
    keys.iter().map(operation).collect()
}

/// The page for a search, as soon as it contains `text`.
async fn page_with(session: &Session<'_>, search: &str, text: &str) -> String {
    eventually(PATIENCE, text, || async {
        Some(session.get(&format!("audit?{search}"))).filter(|page| page.contains(text))
    })
    .await
}

#[tokio::test]
async fn a_writer_cannot_hide_behind_many_keys_and_a_bystander_is_not_blamed() {
    let folder = tempfile::tempdir().unwrap();
    let rules = folder.path().join("rules");
    fs::write(&rules, "rules: [{level: keys}]").unwrap();
    let options = ServerOptions::new()
        .flag(format!(
            "--audit-log=file:{}/a/log",
            folder.path().display()
        ))
        .flag(format!("--audit-rules-file={}", rules.display()));
    let auth_server = AuthServer::start_with(options).await;
    for user in ["eve", "bob"] {
        let range = (Kind::Readwrite, "/", "0");
        auth_server.add_user(user, &[range]).await;
    }
    let (eve, bob) = (
        auth_server.login("eve").await,
        auth_server.login("bob").await,
    );
    let console = Console::as_root(&auth_server.server);
    let session = console.sign_in();

    let padding = Vec::from_iter((0..25).map(|n| format!("/{n:01000}")));
    let keys = Vec::from_iter(padding.iter().map(String::as_str).chain(["/k"]));
    eve.txn(wire::always(puts(&keys))).await.unwrap();
    page_with(&session, "key=/k", "<b>eve</b> wrote the current value").await;

    // Without comparisons, the failure branch is not executed. But Bob's record has the key and the
    // same revision as Eve's, so the console must not claim to know the writer.
    let nothing = TxnRequest {
        failure: puts(&["/k"]),
        ..Default::default()
    };
    bob.txn(nothing).await.unwrap();
    page_with(&session, "key=/k", "<b>bob or eve</b> may have written").await;
    page_with(&session, "key=/k&user=bob", "<b>bob</b> may have written").await;

    put(&bob, "/k", "later").await;
    let page = page_with(&session, "key=/k", "<b>bob</b> wrote the current value").await;
    assert!(!page.contains("may have changed it"), "{page}");
    assert!(page.contains("<td>eve</td>"), "{page}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium"]
async fn the_console_hides_its_own_reads_but_no_change_and_no_other_console() {
    holdfast_only!();
    let cluster = Cluster::start(1, ClusterOptions::new().steady());
    let start = || Console::with_certificate(&cluster, cluster.tenants()[0], "root");
    let (mut browser, console) = (Browser::start(), start());
    browser.open(&console.link);
    browser.click("Access");
    browser.fill("New role", "readers");
    browser.click("Add role");
    // Leaving a page can cancel a read, and failures are never hidden.
    browser.reload_until("audit?outcome=ok", "root Auth/RoleAdd");
    browser.sees(&["Hidden records"]);
    browser.does_not_see("Access/");
    browser.evaluate("document.querySelector('main [type=checkbox]').click()");
    browser.click("Search");
    browser.sees(&["root Access/WhoAmI"]);
    browser.does_not_see("Hidden records");

    // This client has the same program, user and machine.
    let other = start();
    other.sign_in().get("access");
    browser.reload_until("audit", "root Access/AccessExport");
    assert_eq!(browser.errors, [""; 0]);
}
