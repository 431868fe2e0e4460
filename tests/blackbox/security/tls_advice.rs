//! `holdfastctl` says what a person did wrong with TLS, and what to do.

use holdfast_certs::Issued;
use holdfast_doubles::{TestCa, TestCrl, TestLeaf};
use holdfast_harness::{
    Running, Server, ServerOptions, free_port, holdfast_only,
    security::{Site, holdfastctl},
};
use std::process::Command;

const ROOT: &str = "--cacert=ca.crt --cert=root.crt --key=root.key";

/// Each of these commands reaches the server in another way.
const COMMANDS: [&str; 7] = [
    "get k",
    "put k v",
    "watch k",
    "lease keep-alive 1",
    "endpoint status",
    "endpoint health",
    "--user=alice:password get k",
];

/// Runs `command` in the site's folder. It must fail, and say `advice`.
#[track_caller]
fn check_one(site: &Site, endpoint: &str, flags: &str, command: &str, advice: &str) {
    let mut client = Command::new(holdfastctl());
    client.env_clear().current_dir(site.path(""));
    client.args(["--endpoints", endpoint, "--dial-timeout=20s"]);
    client.args(flags.split_whitespace().chain(command.split(' ')));
    let mut running = Running::start(&mut client);
    let output = running
        .errors
        .wait_after(0, advice, holdfast_harness::PATIENCE);
    assert!(
        output.is_some(),
        "{endpoint} {flags} {command}: no {advice:?}"
    );
    assert!(!running.process.wait().unwrap().success());
}

/// Checks that each of [`COMMANDS`] fails with this advice.
#[track_caller]
fn check(site: &Site, endpoint: &str, flags: &str, advice: &str) {
    for command in COMMANDS {
        check_one(site, endpoint, flags, command, advice);
    }
}

/// Writes a client's files, and returns its flags.
fn flags_for(site: &Site, name: &str, issued: &Issued) -> String {
    issued.write(&site.path(""), name).unwrap();
    format!("--cacert=ca.crt --cert={name}.crt --key={name}.key")
}

/// A site with this server certificate, and with the files that [`ROOT`] names.
fn site_with(server: &TestLeaf) -> Site {
    let site = Site::with_server(server);
    flags_for(&site, "root", &site.client("root"));
    site
}

fn usual_server() -> TestLeaf {
    TestLeaf::server(&["localhost", "127.0.0.1"])
}

#[test]
fn the_wrong_scheme_is_named() {
    holdfast_only!();
    let site = site_with(&usual_server());
    let tls_server = site.strict(&[]);
    let address = format!("localhost:{}", tls_server.port);
    let advice = format!("{address} speaks TLS: write https://{address}");
    check(&site, &address, "", &advice);
    check(&site, &format!("http://{address}"), ROOT, &advice);

    let plain = Server::start();
    let address = format!("127.0.0.1:{}", plain.port());
    let advice = format!("{address} does not speak TLS: write http://{address}");
    check(&site, &format!("https://{address}"), ROOT, &advice);
}

#[test]
fn a_refused_client_certificate_is_explained() {
    holdfast_only!();
    let site = site_with(&usual_server());
    let revoked = site.client("revoked");
    site.revoke(&TestCrl::of(&[&revoked]));
    let list = format!("--client-crl-file={}", site.path("list.crl").display());
    let tls_server = site.strict(&[&list, "--client-cert-allowed-cn=root"]);
    let endpoint = format!("https://127.0.0.1:{}", tls_server.port);
    let advice = "the server wants a client certificate: give --cert and --key, or use the host name of a tenant with optional certificates";
    check(&site, &endpoint, "--cacert=ca.crt", advice);

    let root = || TestLeaf::client("root");
    let foreign = TestCa::new("another CA").unwrap().issue(&root()).unwrap();
    for (issued, advice) in [
        (
            foreign,
            "the server does not trust the CA that signed c.crt",
        ),
        (revoked, "the client certificate c.crt is revoked"),
        (
            site.issue(&root().expired()),
            "the client certificate c.crt expired on 2",
        ),
        (
            site.issue(&root().not_yet_valid()),
            "the client certificate c.crt is not valid before 2",
        ),
        (
            site.issue(&usual_server()),
            "c.crt is not a client certificate",
        ),
        (
            site.issue(&TestLeaf {
                client_auth: false,
                ..root()
            }),
            "lacks the extended key usage clientAuth",
        ),
        (
            site.client("mallory"),
            "the server refuses the client certificate c.crt",
        ),
    ] {
        check(&site, &endpoint, &flags_for(&site, "c", &issued), advice);
    }
}

#[test]
fn a_refused_server_certificate_is_explained() {
    holdfast_only!();
    for (leaf, advice) in [
        (usual_server().expired(), "expired on 2"),
        (usual_server().not_yet_valid(), "is not valid before 2"),
        (
            TestLeaf::server(&["n1.example", "10.0.0.1"]),
            "is only for n1.example, 10.0.0.1: use such a name in --endpoints",
        ),
    ] {
        let site = site_with(&leaf);
        let tls_server = site.strict(&[]);
        let address = format!("127.0.0.1:{}", tls_server.port);
        let advice = format!("the certificate of {address} {advice}");
        check(&site, &address, ROOT, &advice);
    }
}

#[test]
fn a_missing_or_wrong_ca_is_named() {
    holdfast_only!();
    let site = site_with(&usual_server());
    let tls_server = site.strict(&[]);
    let endpoint = format!("https://127.0.0.1:{}", tls_server.port);
    let advice = "this machine does not know: give that CA's certificate with --cacert";
    check(&site, &endpoint, "--cert=root.crt --key=root.key", advice);
    // The second has the name of the right CA, as after a new quick start.
    for name in ["another CA", "the clients' CA"] {
        let other = TestCa::new(name).unwrap();
        other.write_cert(&site.path(""), "other").unwrap();
        let advice = "is not from the CA in other.crt: give --cacert";
        check(&site, &endpoint, "--cacert=other.crt", advice);
    }
}

#[test]
fn unusable_files_are_named_with_their_flags() {
    holdfast_only!();
    let site = site_with(&usual_server());
    for (flags, advice) in [
        ("--cert=root.crt", "--cert needs --key"),
        ("--key=root.key", "--key needs --cert"),
        (
            "--cacert=ca.crt --cert=root.crt --key=server.key",
            "does not match the certificate in root.crt: give --key the key",
        ),
        (
            "--cacert=none.crt",
            "cannot read none.crt: No such file or directory (os error 2): check --cacert",
        ),
        (
            "--cacert=ca.crt --cert=root.key --key=root.crt",
            "root.key contains no PEM certificate: check --cert",
        ),
        ("--cacert=ca.crt --cert=root.crt --key=.", "check --key"),
    ] {
        check_one(&site, "https://127.0.0.1:1", flags, "get k", advice);
    }
}

#[test]
fn the_wrong_port_is_named() {
    holdfast_only!();
    let site = site_with(&usual_server());
    let peers = TestCa::new("the members' CA").unwrap();
    peers.write_cert(&site.path(""), "peer-ca").unwrap();
    let member = peers.issue(&TestLeaf::member("default")).unwrap();
    member.write(&site.path(""), "peer").unwrap();
    // Starts a server, and returns it with its peer address. Another process may take the free port
    // first, so there are five attempts.
    let start = |scheme: &str| {
        let serving = (0..5).find_map(|_| {
            let port = free_port();
            let url = format!("{scheme}://127.0.0.1:{port}");
            let file = |name: &str| site.path(name).display().to_string();
            let options = ServerOptions::etcd()
                .flag(format!("--listen-peer-urls={url}"))
                .flag(format!("--peer-cert-file={}", file("peer.crt")))
                .flag(format!("--peer-key-file={}", file("peer.key")))
                .flag(format!("--peer-trusted-ca-file={}", file("peer-ca.crt")));
            Some((
                Server::try_start(options).ok()?,
                format!("127.0.0.1:{port}"),
            ))
        });
        serving.unwrap()
    };
    let (_secured, address) = start("https");
    let advice = format!("{address} looks like the peer port, which is only for members");
    check(&site, &address, ROOT, &advice);
    check(&site, &address, "", &advice);
    let (_plain, address) = start("http");
    let advice = format!("{address} does not serve clients; it may be the peer port");
    check(&site, &address, "", &advice);

    let advice = "nothing listens on 127.0.0.1:1: start the server";
    check_one(&site, "127.0.0.1:1", "", "endpoint status", advice);
}
