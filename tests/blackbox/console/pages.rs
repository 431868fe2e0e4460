//! Walks each page, on both servers: as root, and as a user with one range.

use super::{Browser, Console, grant_lease, kinds, open_as_root, put, root, stored};
use holdfast_harness::{
    AuthServer, Kind, Raw, ServerOptions, password_of,
    wire::{del, put_leased},
};

/// A pod as a Kubernetes API server stores it, with only its name and its namespace.
const POD: &[u8] =
    b"k8s\0\x0a\x09\x0a\x02v1\x12\x03Pod\x12\x0f\x0a\x0d\x0a\x05web-0\x1a\x04shop\x1a\0\x22\0";

#[tokio::test]
#[ignore = "needs Chromium and etcd"]
async fn root_can_use_every_page() {
    let mut browser = Browser::start();
    for (kind, options) in kinds() {
        let is_holdfast = kind == "Holdfast";
        // The walk begins without tenants and audit files.
        let options = if is_holdfast {
            ServerOptions::etcd()
        } else {
            options
        };
        let (auth_server, _console) = open_as_root(&mut browser, options).await;
        browser.click("Overview");
        browser.sees(&[
            "Members that answer: 1 of 1",
            "leader",
            "of 2 GiB",
            "Alarms None",
        ]);
        browser.sees(match is_holdfast {
            true => &[
                "Holdfast 0.",
                "Throttled/s",
                "No continuous backup",
                "no audit files",
            ],
            false => &[
                "Only Holdfast offers this",
                "Only Holdfast keeps an audit log",
            ],
        });
        keys(&mut browser, &auth_server.root).await;
        watch(&mut browser, &auth_server.root).await;
        leases(&mut browser, &auth_server.root).await;
        access(&mut browser, &auth_server).await;
        browser.click("Tenants");
        browser.sees(&[if is_holdfast {
            "default active"
        } else {
            "Only Holdfast has tenants"
        }]);
        browser.click("Audit");
        browser.sees(&[if is_holdfast {
            "--audit-log"
        } else {
            "this server has none"
        }]);
        assert_eq!(browser.errors, [""; 0], "{kind}");
    }
}

async fn keys(browser: &mut Browser, root: &Raw) {
    put(root, "/app/config", r#"{"replicas":2,"zone":"east"}"#).await;
    put(root, "/app/config", r#"{"replicas":3,"zone":"east"}"#).await;
    put(root, "/app/notes", "größe: 1 # kept\nlist:\n  - a\n").await;
    put(root, "/registry/pods/shop/web-0", POD).await;
    browser.click("Keys");
    browser.click("app/");
    browser.click("config");
    browser.sees(&[r#"{ "replicas": 3, "zone": "east" }"#]);
    for (view, text) in [
        ("YAML", "replicas: 3 zone: east"),
        ("Hex", "00000000 7b 22 72"),
        ("Text", r#"{"replicas":3,"#),
        ("Kubernetes", "not an object of Kubernetes"),
    ] {
        browser.click(view);
        browser.sees(&[text]);
    }
    browser.click("History");
    browser.sees(&[
        r#"- "replicas": 2, + "replicas": 3,"#,
        "The key was created here",
    ]);
    root.compact(root.revision().await).await.unwrap();
    browser.click("History");
    browser.sees(&["Older revisions are compacted"]);
    browser.go("key?key=/app/notes");
    browser.sees(&["größe: 1 # kept list: - a"]);
    let names = "[...document.querySelectorAll('pre .name')].map((e) => e.textContent).join()";
    assert_eq!(browser.evaluate(names), "größe,list");

    // A search, with the keyboard alone.
    browser.click("Keys");
    for key in "/registry/pods/shop/w".chars() {
        browser.press(&key.to_string());
    }
    browser.press("Enter");
    browser.click("web-0");
    browser.sees(&["Kind Pod API version v1 Name web-0 Namespace shop"]);
}

async fn watch(browser: &mut Browser, root: &Raw) {
    browser.go("keys?prefix=/app/");
    browser.click("Watch");
    browser.sees(&["Watching."]);
    put(root, "/elsewhere", "unseen").await;
    put(root, "/app/live", "first value").await;
    root.delete(del("/app/live")).await.unwrap();
    browser.sees(&[
        "put /app/live first value",
        "delete /app/live",
        "Changes: 2.",
    ]);
    browser.click("/app/live");
    browser.sees(&["first value"]);
}

async fn leases(browser: &mut Browser, root: &Raw) {
    grant_lease(root, 0xabc).await;
    root.put(put_leased("/app/leased", "1", 0xabc))
        .await
        .unwrap();
    browser.click("Leases");
    browser.click("0000000000000abc");
    browser.sees(&["Granted for 60 min", "/app/leased"]);
    browser.confirm("Revoke the lease");
    browser.sees(&["It is revoked.", "There is no lease"]);
    assert_eq!(stored(root, "/app/leased").await, None);
}

async fn access(browser: &mut Browser, auth_server: &AuthServer) {
    browser.click("Access");
    browser.fill("New role", "readers");
    browser.click("Add role");
    browser.click("Grant");
    browser.sees(&["Give a key."]);
    browser.go("role?name=readers");
    browser.fill("Key or prefix", "/app/");
    browser.click("Grant");
    browser.sees(&["read prefix /app/"]);
    browser.click("Access");
    browser.fill("New user", "bob");
    browser.fill("Password (none: certificate only)", &password_of("bob"));
    browser.click("Add user");
    browser.fill("Role", "readers");
    browser.click("Grant role");
    browser.sees(&["Read prefix /app/ Write no key"]);
    assert!(
        stored(&auth_server.login("bob").await, "/app/config")
            .await
            .is_some()
    );

    browser.click("Access");
    browser.fill("Who may read this key?", "/app/config");
    browser.click("Ask");
    browser.sees(&["bob yes no readers", "root yes yes root"]);
    browser.fill("Who may read this key?", "/app0");
    browser.click("Ask");
    browser.does_not_see("bob");

    browser.go("role?name=readers");
    browser.confirm("Revoke");
    browser.sees(&["This role permits nothing."]);
    browser.go("user?name=bob");
    browser.confirm("Revoke");
    browser.sees(&["Roles no role"]);
    browser.confirm("Delete the user");
    browser.click("readers");
    browser.confirm("Delete the role");
    let root = root(auth_server).await;
    assert_eq!(root.user_list().await.unwrap(), ["root"]);
    assert!(
        !root
            .role_list()
            .await
            .unwrap()
            .contains(&"readers".to_owned())
    );
}

#[tokio::test]
#[ignore = "needs Chromium and etcd"]
async fn a_user_with_one_range_lands_in_it_and_sees_nothing_else() {
    let mut browser = Browser::start();
    for (kind, options) in kinds() {
        let auth_server = AuthServer::start_with(options).await;
        let range = (Kind::Readwrite, "/teams/a/", "/teams/a0");
        auth_server.add_user("alice", &[range]).await;
        let root = root(&auth_server).await;
        grant_lease(&root, 7).await;
        put(&root, "/teams/a/mine", "1").await;
        put(&root, "/hidden", "hidden").await;
        root.put(put_leased("/teams/hidden/x", "hidden", 7))
            .await
            .unwrap();
        let endpoint = auth_server.server.endpoint();
        let console = Console::start(&mut Console::command(
            &endpoint,
            "alice",
            &password_of("alice"),
        ));
        browser.open(&console.link);
        // On a loaded machine, the console may not know the user's permissions for the very first
        // page.
        browser.click("Keys");
        browser.go("start");
        browser.sees(&["You may read prefix /teams/a/.", "mine"]);
        for (page, sentence) in [
            ("keys?prefix=", "/"),
            ("keys?prefix=/", "teams/"),
            ("keys?prefix=/teams/", "a/"),
            ("keys?prefix=&flat=on", "/teams/a/mine"),
            (
                "overview",
                "Only users with the role root or holdfast:auditor may read the audit log",
            ),
            ("access", "Read prefix /teams/a/ Write prefix /teams/a/"),
            ("who?key=/teams/a/mine", "Only users with the role root"),
            ("user?name=root", "not permitted"),
            ("leases", "Lease ID"),
            ("lease?id=7", "Lease"),
            ("tenants", "Only administrators"),
            ("audit", "Only users with the role root"),
        ] {
            browser.go(page);
            browser.sees(&[sentence]);
            browser.does_not_see("/hidden");
            browser.does_not_see("hidden/");
        }
        for page in ["key", "history", "download", "edit", "watch"] {
            browser.go(&format!("{page}?key=/hidden"));
            browser.sees(&["not permitted to read"]);
        }
        browser.go("edit?new&key=/other");
        browser.click("Save");
        browser.sees(&["not permitted"]);
        browser.go("watch?prefix=");
        browser.sees(&["Watching."]);
        put(&root, "/hidden", "again").await;
        put(&root, "/teams/a/mine", "2").await;
        browser.sees(&["put /teams/a/mine 2", "Changes: 1."]);
        assert_eq!(browser.errors, [""; 0], "{kind}");
    }
}
