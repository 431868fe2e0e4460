//! Each command's request and output.

use holdfast_proto::admin::*;

use super::{
    check, run,
    server::{Rule, Seen, Server},
};

fn change(arguments: &[&str]) -> (String, Vec<Seen>) {
    let server = Server::start(Rule::Executes, None);
    let output = run(&[&["--endpoints", &server.address, "tenant"], arguments].concat());
    let said = String::from_utf8_lossy(&output.stdout).into_owned();
    check(&output, 0, &said, "");
    (said, server.changes())
}

#[test]
fn every_change_sends_its_request() {
    let name = || "a".to_owned();
    let mode = |mode: TenantMode| {
        Seen::SetMode(TenantSetModeRequest {
            name: name(),
            mode: mode.into(),
        })
    };
    let delete = |force, grace_seconds| {
        Seen::Delete(TenantDeleteRequest {
            name: name(),
            force,
            grace_seconds,
        })
    };
    let deleted = "Tenant a deleted\nUntil 2026-01-01T00:00:00Z, `holdfastctl tenant undelete a` restores it\n";
    let update = TenantUpdateRequest {
        name: name(),
        limits: [("bytes".to_owned(), 5), ("keys".to_owned(), 6)].into(),
        reset_limits: vec!["leases".to_owned(), "users".to_owned()],
        client_url: None,
    };
    let create = TenantCreateRequest {
        name: name(),
        limits: [("bytes".to_owned(), 5)].into(),
        client_ca_pem: String::new(),
    };
    let rename = TenantRenameRequest {
        name: name(),
        new_name: "b".to_owned(),
    };
    for (arguments, said, request) in [
        (
            &["create", "a", "--limit", "bytes=5"][..],
            "Tenant a created\n",
            Seen::Create(create),
        ),
        (
            &[
                "update",
                "a",
                "--limit=bytes=5",
                "--limit=keys=6",
                "--reset-limit=leases",
                "--reset-limit=users",
            ],
            "Tenant a updated\n",
            Seen::Update(update),
        ),
        (
            &["rename", "a", "b"],
            "Tenant a renamed to b\n",
            Seen::Rename(rename),
        ),
        (
            &["suspend", "a"],
            "Tenant a is now frozen\n",
            mode(TenantMode::Frozen),
        ),
        (
            &["suspend", "a", "--mode=read-only"],
            "Tenant a is now read-only\n",
            mode(TenantMode::ReadOnly),
        ),
        (
            &["resume", "a"],
            "Tenant a resumed\n",
            mode(TenantMode::Active),
        ),
        (&["delete", "a"], deleted, delete(false, None)),
        (
            &["delete", "a", "--force", "--grace=2h"],
            deleted,
            delete(true, Some(7200)),
        ),
        (
            &["delete", "a", "--grace=0s"],
            "Tenant a deleted\n",
            delete(false, Some(0)),
        ),
        (
            &["undelete", "a"],
            "Tenant a restored\n",
            Seen::Undelete(TenantUndeleteRequest { name: name() }),
        ),
    ] {
        let (output, requests) = change(arguments);
        assert_eq!(output, said, "{arguments:?}");
        assert_eq!(requests, [request], "{arguments:?}");
    }
    let (json, _) = change(&["suspend", "a", "-w", "json"]);
    assert!(json.starts_with("{\"name\":\"a\",\"id\":7,"), "{json}");
}

#[test]
fn lists_are_read_page_by_page() {
    let server = Server::start(Rule::Executes, None);
    let flags = ["--endpoints", &server.address, "tenant"];
    let output = run(&[&flags[..], &["list"]].concat());
    check(
        &output,
        0,
        "NAME  STATE\na     active\nb     active\nc     active\n",
        "",
    );
    let page = |name: &str, after: &str| {
        Seen::List(TenantListRequest {
            name: name.to_owned(),
            after: after.to_owned(),
            limit: 1000,
        })
    };
    assert_eq!(server.requests(), [page("", ""), page("", "b")]);

    let output = run(&[&flags[..], &["usage", "b"]].concat());
    let table = "\
NAME  KEYS  SIZE  REVISION  LEASES  WATCH STREAMS  USERS  CONNECTIONS  REQUESTS  RECEIVED  SENT  UNITS
b     0     0 B   0         0       0              0      0            0         0 B       0 B   0
";
    check(&output, 0, table, "");
    assert_eq!(server.requests().last(), Some(&page("b", "")));

    let output = run(&[&flags[..], &["get", "x"]].concat());
    let error = "Error: rpc error: code = NotFound desc = tenant not found\n";
    check(&output, 1, "", error);
}
