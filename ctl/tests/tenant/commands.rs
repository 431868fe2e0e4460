//! Each command's request and output.

use holdfast_proto::admin::*;

use super::{
    check, run,
    server::{Behavior, ReceivedRequest, Server},
};

const CREATED_WITHOUT_FILES: &str = "\
Tenant a created
No credentials were written. Its clients need certificates of the platform's CA
that name the tenant: see docs/operations/certificates.md. To get a directory with
credentials instead, delete it with --grace 0s, and create it with --out DIR.
";

fn change(arguments: &[&str]) -> (String, Vec<ReceivedRequest>) {
    let server = Server::start(Behavior::Executes, None);
    let output = run(&[&["--endpoints", &server.address, "tenant"], arguments].concat());
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    check(&output, 0, &printed, "");
    (printed, server.changes())
}

#[test]
fn every_change_sends_its_request() {
    let name = || "a".to_owned();
    let mode = |mode: TenantMode| {
        ReceivedRequest::SetMode(TenantSetModeRequest {
            name: name(),
            mode: mode.into(),
        })
    };
    let delete = |force, grace_seconds| {
        ReceivedRequest::Delete(TenantDeleteRequest {
            name: name(),
            force,
            grace_seconds,
        })
    };
    let deleted = "Tenant a deleted\nUntil 2026-01-01T00:00:00Z, `holdfastctl tenant undelete a` restores it\n";
    let update = TenantUpdateRequest {
        certificates_optional: None,
        name: name(),
        limits: [("bytes".to_owned(), 5), ("keys".to_owned(), 6)].into(),
        reset_limits: vec!["leases".to_owned(), "users".to_owned()],
        client_url: None,
        owner: None,
    };
    let create = TenantCreateRequest {
        certificates_optional: false,
        name: name(),
        limits: [("bytes".to_owned(), 5)].into(),
        client_ca_pem: String::new(),
        owner: None,
    };
    let rename = TenantRenameRequest {
        name: name(),
        new_name: "b".to_owned(),
    };
    for (arguments, printed, request) in [
        (
            &["create", "a", "--limit", "bytes=5"][..],
            CREATED_WITHOUT_FILES,
            ReceivedRequest::Create(create),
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
            ReceivedRequest::Update(update),
        ),
        (
            &["rename", "a", "b"],
            "Tenant a renamed to b\n",
            ReceivedRequest::Rename(rename),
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
            ReceivedRequest::Undelete(TenantUndeleteRequest { name: name() }),
        ),
    ] {
        let (output, requests) = change(arguments);
        assert_eq!(output, printed, "{arguments:?}");
        assert_eq!(requests, [request], "{arguments:?}");
    }
    let (json, _) = change(&["suspend", "a", "-w", "json"]);
    assert!(json.starts_with("{\"name\":\"a\",\"id\":7,"), "{json}");
}

#[test]
fn lists_are_read_page_by_page() {
    let server = Server::start(Behavior::Executes, None);
    let flags = ["--endpoints", &server.address, "tenant"];
    let output = run(&[&flags[..], &["list"]].concat());
    check(
        &output,
        0,
        "NAME  STATE\na     active\nb     active\nc     active\n",
        "",
    );
    let page = |name: &str, after: &str| {
        ReceivedRequest::List(TenantListRequest {
            name: name.to_owned(),
            after: after.to_owned(),
            limit: 1000,
            // Only `usage` is called with a name here.
            all_members: !name.is_empty(),
        })
    };
    assert_eq!(server.requests(), [page("", ""), page("", "b")]);

    let output = run(&[&flags[..], &["usage", "b"]].concat());
    let table = "\
NAME  KEYS  SIZE  QUOTA  CONNECTIONS  REQUESTS/S  LAST BACKUP
b     0     0 B   -      0            -           -
";
    check(&output, 0, table, "");
    assert_eq!(server.requests().last(), Some(&page("b", "")));

    let output = run(&[&flags[..], &["get", "x"]].concat());
    let error = "Error: rpc error: code = NotFound desc = tenant not found\n";
    check(&output, 1, "", error);
}

#[test]
fn a_revocation_with_an_unknown_outcome_is_not_sent_to_the_next_endpoint() {
    let servers = [(); 2].map(|()| Server::start(Behavior::IsUnavailable, None));
    let endpoints = format!("--endpoints={},{}", servers[0].address, servers[1].address);
    let output = run(&[&endpoints, "cert", "revoke", "--all-of", "alice"]);
    assert!(
        String::from_utf8_lossy(&output.stderr).contains("no leader"),
        "{output:?}"
    );
    assert_eq!(servers[0].changes().len() + servers[1].changes().len(), 1);
}
