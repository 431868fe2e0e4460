//! What the console learns from the Access service: the caller, its ranges, and token issuers.

use super::{Browser, Console, put};
use holdfast_harness::{
    AuthServer, Kind,
    cluster::{Cluster, ClusterOptions},
    holdfast_only,
};
use holdfast_proto::admin::{
    AccessApplyRequest, AccessSpec, IssuerSpec, RoleBinding, access_client::AccessClient,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium"]
async fn root_sees_issuers_and_appoints_an_auditor_who_only_reads() {
    holdfast_only!();
    let options = ClusterOptions::new().flag("--oidc-allowed-origins=https://id.test");
    let cluster = Cluster::start(1, options.steady());
    let (tenant, root) = (cluster.tenants()[0], cluster.raw(0));
    put(&root, "/k", "secret").await;
    root.user_add_without_password("ada").await.unwrap();
    root.role_add("readers").await.unwrap();
    root.role_set("readers", &[(Kind::Read, "/k", "")]).await;
    let issuer = IssuerSpec {
        name: "corp".to_owned(),
        url: "https://id.test".to_owned(),
        audience: "shop".to_owned(),
        groups: vec![RoleBinding {
            name: "staff".to_owned(),
            roles: vec!["readers".to_owned()],
        }],
        ..Default::default()
    };
    let request = AccessApplyRequest {
        spec: Some(AccessSpec {
            issuers: vec![issuer],
            ..Default::default()
        }),
        ..Default::default()
    };
    let mut access = AccessClient::new(root.carrier.clone());
    access.access_apply(request).await.unwrap();

    let mut browser = Browser::start();
    let console = Console::with_certificate(&cluster, tenant, "root");
    browser.open(&console.link);
    browser.go("who?key=/k");
    browser.sees(&["root in tenant inside", "group corp:staff yes no readers"]);
    browser.click("Access");
    browser.sees(&["Issuer corp Tokens of https://id.test", "holdfast:backup"]);
    browser.click("ada");
    assert_eq!(
        browser
            .evaluate("[...find('label', 'Role').control.list.options].map((o) => o.value).join()"),
        "root,holdfast:auditor,holdfast:backup,holdfast:maintenance,holdfast:monitoring"
    );
    browser.fill("Role", "holdfast:auditor");
    browser.click("Grant role");
    browser.sees(&["Read no key Write no key Administer as holdfast:auditor"]);

    let auditor = Console::with_certificate(&cluster, tenant, "ada");
    browser.open(&auditor.link);
    for (page, text) in [
        ("access", "group staff readers"),
        ("user?name=root", "Read all keys"),
        ("role?name=readers", "read /k"),
        ("audit?key=/k", "root KV/Put /k"),
        ("tenants", "Only administrators"),
        ("audit?user=ada&outcome=denied", "No record matches"),
    ] {
        browser.reload_until(page, text);
        browser.sees(&["ada in tenant inside"]);
        browser.does_not_see(r#"method="post""#);
    }
    assert_eq!(browser.errors, [""; 0]);
}

#[tokio::test]
async fn a_user_can_have_more_ranges_than_one_response_of_can_i() {
    let auth_server = AuthServer::start().await;
    let keys = Vec::from_iter((0..105).map(|n| format!("/{n:03}")));
    let mut ranges = Vec::from_iter(keys.iter().map(|key| (Kind::Read, key.as_str(), "")));
    ranges.push((Kind::Write, "/w", "\0"));
    auth_server.add_user("alice", &ranges).await;
    let console = Console::as_root(&auth_server.server);
    let page = console.sign_in().get("user?name=alice");
    let read = format!("<dd><code>{}</code></dd>", keys.join("</code>, <code>"));
    assert!(page.contains(&read), "{page}");
    assert!(page.contains("<dd>from <code>/w</code> on</dd>"), "{page}");
}
