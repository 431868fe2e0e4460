//! Exit codes distinguish permanent failures from transient ones, after which a restart may help.

use holdfast_harness::{Server, ServerOptions, free_port, holdfast_only, security::Site};
use holdfast_proto::ServerExit;
use std::fs;

#[test]
fn the_unit_and_the_reference_have_the_servers_codes() {
    let unit = include_str!("../../../deploy/systemd/holdfast.service");
    let page = include_str!("../../../docs/reference/exit-codes.md");
    let mut permanent = Vec::new();
    for exit in ServerExit::ALL {
        let code = exit.code();
        let action = match code {
            _ if !exit.is_permanent() => "restart",
            86..=88 => "replace the member",
            _ => "wait for a person",
        };
        let row = format!("\n| {code} | {action} |");
        assert!(page.contains(&row), "{row}");
        permanent.extend(exit.is_permanent().then_some(code));
    }
    permanent.sort_unstable();
    let permanent: Vec<_> = permanent.iter().map(u8::to_string).collect();
    let line = format!("\nRestartPreventExitStatus={}\n", permanent.join(" "));
    assert!(unit.contains(&line), "{line}");
    assert!(unit.contains("\nStartLimitIntervalSec=0\n"));
}

#[tokio::test]
async fn only_permanent_failures_have_permanent_exit_codes() {
    holdfast_only!();
    let mut server = Server::start();
    server.terminate();
    let (data, wrong_key) = (server.data_dir(), server.folder().join("wrong.key"));
    let check = |flag: &str, code, text| {
        let exit = Server::refusal(ServerOptions::new().data(data.clone()).flag(flag));
        assert!(
            exit.code() == Some(code) && exit.logged(text),
            "{flag}: {exit:#?}"
        );
    };
    let key_flag = format!("--encryption-key={}", wrong_key.display());
    // Code 1 is transient: an address or a file may appear later. The other codes are permanent.
    check(
        "--listen-metrics-urls=https://203.0.113.77:2381",
        1,
        "cannot listen",
    );
    check("--cert-file=/no/such.crt", 1, "/no/such.crt");
    check(&key_flag, 1, "No such file");
    fs::write(&wrong_key, "5a".repeat(32)).unwrap();
    check(&key_flag, 78, "does not open");
    check("--heartbeat-interval=often", 78, "invalid value");
    check("--profile=etcd", 78, "created with profile strict");
    check("--backup-url=ftp://host/path", 78, "s3://");
    fs::remove_file(data.join("identity")).unwrap();
    check("--name=default", 83, "identity is missing");
}

#[test]
fn a_member_serves_without_its_bucket_backup_key_service_and_syslog() {
    holdfast_only!();
    let site = Site::new();
    let tls_server = site.start_with(|options| {
        options
            .flag("--profile=strict")
            .flag("--backup-url=s3://bucket/prefix")
            .flag("--backup-key=kms:/no/such/plugin.sock")
            .flag("--audit-log=syslog:/no/such/syslog.sock")
            .env(
                "AWS_ENDPOINT",
                &format!("https://127.0.0.1:{}", free_port()),
            )
            .env("AWS_ACCESS_KEY_ID", "id")
            .env("AWS_SECRET_ACCESS_KEY", "secret")
    });
    crate::data::run(&site, &tls_server, "default", "put k v");
}
