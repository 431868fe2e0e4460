//! `holdfastctl` keeps the owners of CAs from mistakes, and says how to continue. To register a CA
//! for a tenant, the CA's owner must *consent* by signing a challenge, such as `t/7/1/0` for the
//! tenant `t` with UID 7 in cluster 1. The last field is above 0 once the tenant is in use.

use super::{Owner, get_tenant, is_served, uri};
use holdfast_harness::security::{Site, TlsServer, holdfastctl};
use holdfast_harness::{CTL_TIMEOUTS, PATIENCE, eventually};
use std::process::{Command, Output};

/// A folder with the files of the platform's `root`, and of the CAs `a` and `b`.
fn site() -> (Site, [Owner; 2]) {
    let site = Site::new();
    site.client("root").write(&site.path(""), "root").unwrap();
    let owners = ["a", "b"].map(|name| {
        let owner = Owner::new();
        owner.ca.itself().write(&site.path(""), name).unwrap();
        owner
    });
    (site, owners)
}

fn run(site: &Site, arguments: &str) -> Output {
    let mut command = Command::new(holdfastctl());
    command.envs(CTL_TIMEOUTS).current_dir(site.path(""));
    command
        .arg("tenant")
        .args(arguments.split(' '))
        .output()
        .unwrap()
}

fn run_as(site: &Site, server: &TlsServer<'_>, user: &str, arguments: &str) -> Output {
    let endpoint = format!("--endpoints=https://127.0.0.1:{}", server.port);
    let files = format!("--cacert=ca.crt --cert={user}.crt --key={user}.key");
    run(site, &format!("{arguments} {endpoint} {files}"))
}

#[track_caller]
fn succeeds(output: &Output) {
    assert!(output.status.success(), "{output:?}");
}

#[track_caller]
fn fails(output: &Output, advice: &str) {
    assert!(
        !output.status.success() && output.stdout.is_empty(),
        "{output:?}"
    );
    assert!(
        String::from_utf8_lossy(&output.stderr).contains(advice),
        "{output:?}"
    );
}

#[test]
fn consent_for_a_tenant_in_use_needs_its_uid() {
    let (site, _) = site();
    fails(&run(&site, "consent t/7/1/1 a.crt"), "needs --uid");
    fails(
        &run(&site, "consent t/7/1/1 a.crt --ca-key=a.key"),
        "needs --uid",
    );
    fails(
        &run(&site, "consent t/7/1/0 a.crt --uid=8"),
        "another tenant",
    );
    let output = run(&site, "consent t/7/1/1 a.crt --ca-key=a.key --uid=7");
    assert!(output.stdout.starts_with(b"-----BEGIN CERTIFICATE"));
    assert!(String::from_utf8_lossy(&output.stderr).contains("state: in use"));
}

#[test]
fn a_key_may_follow_its_parameters_but_must_not_be_encrypted() {
    let (site, _) = site();
    let key = std::fs::read_to_string(site.path("a.key")).unwrap();
    let with_key = |text: String| {
        std::fs::write(site.path("a.key"), text).unwrap();
        run(&site, "consent t/7/1/0 a.crt --ca-key=a.key")
    };
    let curve = "-----BEGIN EC PARAMETERS-----\nBggqhkjOPQMBBw==\n-----END EC PARAMETERS-----\n";
    succeeds(&with_key(format!("{curve}{key}")));
    fails(
        &with_key(key.replace("PRIVATE", "ENCRYPTED PRIVATE")),
        "decrypt it first",
    );
}

#[test]
fn a_failed_creation_says_how_to_continue() {
    let (site, _) = site();
    let server = site.strict(&[]);
    let ctl = |arguments| run_as(&site, &server, "root", arguments);
    fails(
        &ctl("create t --client-ca=a.crt --ca-key=b.key"),
        "not the key",
    );
    succeeds(&ctl("create t --client-ca=a.crt"));
    let create = "create t --client-ca=a.crt --ca-key=a.key";
    fails(&ctl(create), "register-client-ca");
    fails(&ctl("set-client-ca a.crt --ca-key=a.key"), "tenant default");
    let proof = run(&site, "consent t/7/1/0 a.crt --ca-key=a.key").stdout;
    std::fs::write(site.path("proof.crt"), proof).unwrap();
    fails(
        &ctl("register-client-ca t a.crt --proof=proof.crt"),
        "another registration",
    );
    succeeds(&ctl("delete t"));
    fails(&ctl(create), "a deleted tenant");
    succeeds(&ctl("delete t --grace=0s"));
    succeeds(&ctl(create));
}

#[tokio::test]
async fn a_caller_locks_itself_out_only_by_force() {
    let (site, [a, b]) = site();
    let server = site.strict(&[]);
    let admin = server.root().await;
    let ctl = |user, arguments| run_as(&site, &server, user, arguments);
    succeeds(&ctl("root", "create t"));
    let by_uri = site.issue(&uri(&get_tenant(&admin, "t").await.unwrap().uid));
    by_uri.write(&site.path(""), "uri").unwrap();
    a.client("root").write(&site.path(""), "own").unwrap();
    fails(
        &ctl("uri", "set-client-ca a.crt --ca-key=a.key"),
        "lock out",
    );
    succeeds(&ctl(
        "uri",
        "set-client-ca a.crt --ca-key=a.key --accept-platform-ca",
    ));
    fails(
        &ctl("own", "set-client-ca b.crt --ca-key=b.key"),
        "lock out",
    );
    // The connection may close before the response.
    ctl("own", "set-client-ca b.crt --ca-key=b.key --force");
    eventually(PATIENCE, "the new CA", async || {
        is_served(&server, &b.client("root")).await.then_some(())
    })
    .await;
}
