//! The audit log on a disk of its own that loses power, fails, runs full or hangs.

use crate::data::{ctl_of, run};
use holdfast_harness::{
    PATIENCE, eventually,
    fault_disk::{Fault, FaultDisk},
    holdfast_only, outcome,
    security::{AuditFile, Site, TlsServer},
};
use rustix::io::Errno;
use std::fs;

const PASSWORD: &str = "a-long-enough-password";

/// A single member with the tenant `acme`.
fn start<'a>(site: &'a Site, disk: &FaultDisk, deadline: &str) -> (TlsServer<'a>, AuditFile) {
    let file = AuditFile::beside(&disk.data());
    let server = site.start_with(|options| {
        let options = options.flag("--profile=strict").flag(file.flag());
        let options = options.flag(format!("--audit-deadline={deadline}"));
        let environment = disk.environment();
        environment
            .iter()
            .fold(options, |options, (name, value)| options.env(name, value))
    });
    run(site, &server, "default", "tenant create acme --out=acme");
    (server, file)
}

#[test]
#[cfg_attr(
    not(all(target_os = "linux", target_env = "gnu")),
    ignore = "needs Linux with glibc"
)]
fn each_acknowledged_change_has_a_record_after_a_power_loss() {
    holdfast_only!();
    let (site, disk) = (Site::new(), FaultDisk::new());
    let (mut server, file) = start(&site, &disk, "20s");
    let acme = |arguments: &str| run(&site, &server, "acme", arguments);
    acme("user add eve --no-password");
    acme("user grant-role eve root");
    acme("tenant set-client-ca acme/client-ca.crt");
    let revoked = outcome(&mut ctl_of(
        &site,
        &server,
        "acme",
        "cert revoke --serial=1234",
    ));
    let spec = acme("access export").replace("eve", "mallory");
    fs::write(site.path("access.yaml"), spec).unwrap();
    run(&site, &server, "default", "tenant rename acme bank");
    acme("access apply -f access.yaml");
    server.server.kill();
    disk.power_cut(1);

    let bytes = file.bytes();
    let text = String::from_utf8_lossy(&bytes);
    for (rpc, object) in [
        ("TenantCreate", "acme"),
        ("TenantRegisterClientCas", "acme"),
        ("UserAdd", "eve"),
        ("UserGrantRole", "eve, role root"),
        ("TenantSetClientCas", ""),
        ("TenantRename", "bank"),
        ("AccessApply", r#"create user \"mallory\", +role \"root\""#),
        ("Access/Revoke", "1234"),
    ] {
        let parts = [rpc, object, r#""principal":"root""#];
        let is_found = text
            .lines()
            .any(|line| parts.iter().all(|part| line.contains(part)));
        assert!(is_found, "no record of {rpc}: {text}");
    }
    revoked.unwrap();
}

/// Breaks the audit disk with `fail`. Checks which calls still work, and what the audit log has
/// after the disk is healed.
async fn check_failure(fail: impl Fn(&FaultDisk)) {
    let (site, disk) = (Site::new(), FaultDisk::new());
    let (server, file) = start(&site, &disk, "2s");
    let acme = |arguments: &str| outcome(&mut ctl_of(&site, &server, "acme", arguments));
    acme(&format!("user add eve:{PASSWORD}")).unwrap();
    run(&site, &server, "default", "tenant create large");
    let (root, nobody) = (server.root().await, server.raw(&site.nobody()).await);
    root.user_add("bob", PASSWORD).await.unwrap();

    fail(&disk);
    // Calls that grant access are refused. Keys, leases, logins and removals of access still work.
    let refusal = acme("user grant-role eve root").unwrap_err();
    assert!(
        refusal.contains("audit record cannot be written"),
        "{refusal}"
    );
    assert!(!acme("user get eve").unwrap().contains("root"));
    acme("put key value").unwrap();
    acme("lease grant 60").unwrap();
    nobody.login("bob", PASSWORD).await.unwrap();
    acme("cert revoke --serial=1234").unwrap();
    assert_eq!(acme("cert unrevoke --serial=1234"), Err(refusal));
    acme("user delete eve").unwrap();
    run(
        &site,
        &server,
        "default",
        "tenant delete large --force --grace=0s",
    );
    let logged = server
        .server
        .log()
        .wait_after(0, "Auth/UserDelete", PATIENCE);
    assert!(logged.is_some());
    let output = acme("tenant audit --since=2000").unwrap_err();
    assert!(
        output.contains("Gap (drop)") || output.contains("its audit disk hangs"),
        "{output}"
    );

    disk.heal();
    disk.set_capacity(0);
    eventually(PATIENCE, "changes work again", async || {
        acme("role add app").ok()
    })
    .await;
    assert_eq!(
        file.end_of("Auth/UserDelete", "root").await["object"],
        "eve"
    );
    let output = acme("tenant audit --since=2000").unwrap_err();
    assert!(output.contains("Gap (drop)"), "{output}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(
    not(all(target_os = "linux", target_env = "gnu")),
    ignore = "needs Linux with glibc"
)]
async fn a_broken_audit_disk_refuses_grants_but_no_keys_leases_logins_or_revocations() {
    holdfast_only!();
    check_failure(|disk| {
        disk.inject(&Fault::failed_write("audit.log", Errno::IO));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for deadlines"]
async fn a_full_or_hung_audit_disk_acts_like_a_broken_one() {
    holdfast_only!();
    check_failure(|disk| disk.set_capacity(disk.used())).await;
    check_failure(|disk| {
        disk.inject(&Fault::hung_write("audit.log"));
    })
    .await;
}

#[test]
#[cfg_attr(
    not(all(target_os = "linux", target_env = "gnu")),
    ignore = "needs Linux with glibc"
)]
fn a_member_starts_with_a_broken_audit_disk() {
    holdfast_only!();
    let (site, disk) = (Site::new(), FaultDisk::new());
    let (mut server, _) = start(&site, &disk, "20s");
    server.server.kill();
    disk.inject(&Fault::failed_write("audit.log", Errno::IO));
    server.server.restart();
    run(&site, &server, "acme", "put key value");
}
