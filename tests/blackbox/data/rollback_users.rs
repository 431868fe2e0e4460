//! `holdfastctl restore tenant --with-users` replaces keys and users together, or neither.

use super::{ctl_of, run};
use holdfast_harness::{PATIENCE, Running, eventually, holdfast_only, outcome, security::Site};
use std::fs;

const ROLLBACK: &str = "restore tenant acme acme.db --with-users";

#[tokio::test]
async fn a_rollback_replaces_the_users_although_its_client_is_killed_after_the_commit() {
    holdfast_only!();
    let site = Site::new();
    let server = site.strict(&[]);
    run(&site, &server, "default", "tenant create acme --out=acme");
    let run = |arguments| run(&site, &server, "acme", arguments);
    run("put k good");
    run("user add earlier --no-password");
    run("snapshot save acme.db");
    run("put k bad");
    run("user delete earlier");
    // If the command itself deleted the users after the commit, it could not delete so many before
    // the kill below.
    let users = Vec::from_iter((0..50).map(|number| format!("u{number}: {{roles: []}}")));
    fs::write(
        site.path("access.yaml"),
        format!("users: {{{}}}", users.join(", ")),
    )
    .unwrap();
    run("access apply -f access.yaml");

    let mut command = Running::start(&mut ctl_of(&site, &server, "acme", ROLLBACK));
    command.wait_for_line("The restore is committed");
    command.process.kill().unwrap();
    let read = async || outcome(&mut ctl_of(&site, &server, "acme", "get k")).ok();
    assert_eq!(
        eventually(PATIENCE, "the tenant serves", read).await,
        "k\ngood\n"
    );
    assert_eq!(run("user list"), "earlier\nkube-apiserver\nroot\n");
}

#[test]
fn a_rollback_with_an_issuer_of_a_forbidden_origin_changes_neither_keys_nor_users() {
    holdfast_only!();
    let site = Site::new();
    let permissive = site.strict(&["--oidc-allowed-origins=https://issuer.test"]);
    let issuer = "issuers: {corp: {url: 'https://issuer.test', audience: holdfast}}";
    fs::write(site.path("access.yaml"), issuer).unwrap();
    run(&site, &permissive, "default", "tenant create old --out=old");
    for arguments in [
        "access apply -f access.yaml",
        "put k backup",
        "snapshot save acme.db",
    ] {
        run(&site, &permissive, "old", arguments);
    }

    let server = site.strict(&[]);
    run(&site, &server, "default", "tenant create acme --out=acme");
    let run = |arguments| run(&site, &server, "acme", arguments);
    run("put k present");
    run("user add present --no-password");
    let of_old = format!("{ROLLBACK} --tenant=old");
    let refused = outcome(&mut ctl_of(&site, &server, "acme", &of_old)).unwrap_err();
    assert!(refused.contains("--oidc-allowed-origins"), "{refused}");
    assert_eq!(run("get k"), "k\npresent\n");
    assert_eq!(run("user list"), "kube-apiserver\npresent\nroot\n");
}
