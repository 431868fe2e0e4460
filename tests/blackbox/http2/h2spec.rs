//! The conformance suite h2spec, in its strict mode. `tests/clients/h2spec` names its version.

use holdfast_harness::{
    PATIENCE, Server, ServerOptions, free_port, go_build, holdfast_only, security::Site,
};
use std::process::Command;

/// Many cases need a stream that stays open until the request has ended, also for GET. Other paths
/// are answered at once, so these cases would depend on timing.
const PATH: &str = "/v2/keys/h2spec";

fn options() -> ServerOptions {
    ServerOptions::etcd()
        .flag("--enable-v2")
        // h2spec opens one stream more than this, which with the default would take long.
        .flag("--max-concurrent-streams=100")
}

/// Runs all cases. None may be skipped.
fn run(port: u16, arguments: &[&str]) {
    let folder = tempfile::tempdir().unwrap();
    let package = "github.com/summerwind/h2spec/cmd/h2spec";
    go_build("clients/h2spec", &[package], folder.path());
    let output = Command::new(folder.path().join("h2spec"))
        .args(["--strict", "--host=127.0.0.1", "--path", PATH])
        .arg(format!("--port={port}"))
        .arg(format!("--timeout={}", PATIENCE.as_secs()))
        .args(arguments)
        .output()
        .unwrap();
    let report = String::from_utf8_lossy(&output.stdout);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(report.contains(" 0 skipped, 0 failed"), "{report}{errors}");
}

#[test]
#[ignore = "needs Go and its module proxy"]
fn h2spec_passes_in_plaintext() {
    holdfast_only!();
    let server = Server::start_with(options());
    run(server.port(), &[]);
}

#[test]
#[ignore = "needs Go and its module proxy"]
fn h2spec_passes_with_tls() {
    holdfast_only!();
    let site = Site::new();
    let port = free_port();
    // h2spec cannot show a client certificate.
    let options = options()
        .flag(format!("--listen-client-urls=https://127.0.0.1:{port}"))
        .flag(format!("--cert-file={}", site.path("server.crt").display()))
        .flag(format!("--key-file={}", site.path("server.key").display()));
    let _server = Server::start_with(options);
    run(port, &["--tls", "--insecure"]);
}
