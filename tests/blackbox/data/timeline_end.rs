//! A restore of an earlier second takes CAs, revocations and mode from the end of the timeline. If
//! that end is damaged or lacks a tenant, the tenant arrives suspended.

use super::{
    archive::{tenant_files, tenant_list_files},
    ctl_of,
    restores::{assert_fails, backed_up, create, offline, passed_second, restart_from},
    run,
};
use holdfast_harness::{
    PATIENCE, eventually, holdfast_only, outcome,
    security::{Site, TlsServer},
};
use serde_json::Value;
use std::{fs, path::PathBuf};

/// Creates tenants, and returns a second that the archive has of all. The clean stop uploads
/// everything.
async fn create_early(
    site: &Site,
    server: &mut TlsServer<'_>,
    flags: &str,
    names: &[&str],
) -> String {
    names.iter().for_each(|name| create(site, server, name));
    let has_all = async || {
        let output = offline(site, &format!("backup verify {flags}")).ok()?;
        (output.matches("revision 2 with").count() == names.len()).then_some(())
    };
    eventually(3 * PATIENCE, "all tenants have backups", has_all).await;
    let second = passed_second().await;
    server.server.terminate();
    second
}

/// Damages those of `all` files that are not `intact`.
fn damage(all: &[PathBuf], intact: &[PathBuf]) {
    let later = Vec::from_iter(all.iter().filter(|file| !intact.contains(file)));
    assert!(!later.is_empty());
    later
        .iter()
        .for_each(|file| fs::write(file, "damaged").unwrap());
}

/// Asserts that a tenant serves only after `tenant resume`, and then has its early key.
#[track_caller]
fn assert_suspended(site: &Site, server: &TlsServer<'_>, tenant: &str) {
    assert_fails(
        outcome(&mut ctl_of(site, server, tenant, "get k")),
        "suspended",
    );
    run(site, server, "default", &format!("tenant resume {tenant}"));
    assert_eq!(run(site, server, tenant, "get k"), "k\nv\n");
}

#[tokio::test]
async fn an_earlier_second_keeps_a_later_revocation_ca_and_suspension() {
    holdfast_only!();
    let site = Site::new();
    // Another cluster makes the next CA of `acme`, and a certificate of it.
    run(
        &site,
        &site.strict(&[]),
        "default",
        "tenant create acme --out=next",
    );
    let (mut server, flags) = backed_up(&site);
    let second = create_early(&site, &mut server, &flags, &["acme", "paused"]).await;
    server.server.restart();
    let cas =
        ["acme", "next"].map(|ca| fs::read(site.path(&format!("{ca}/client-ca.crt"))).unwrap());
    fs::write(site.path("both.crt"), cas.concat()).unwrap();
    for (caller, arguments) in [
        ("acme", "put k later"),
        (
            "acme",
            "tenant set-client-ca both.crt --ca-key=next/client-ca.key",
        ),
        ("next", "tenant set-client-ca next/client-ca.crt"),
        ("next", "cert revoke --serial=abcdef0123456789"),
        ("default", "tenant suspend paused"),
    ] {
        run(&site, &server, caller, arguments);
    }
    server.server.terminate();

    restart_from(
        &site,
        &mut server,
        &format!("restore cluster {flags} --at={second}"),
    );
    assert_eq!(run(&site, &server, "next", "get k"), "k\nv\n");
    let revoked = run(&site, &server, "next", "cert list-revoked");
    assert!(
        revoked.to_lowercase().contains("abcdef0123456789"),
        "{revoked}"
    );
    let mut replaced = ctl_of(&site, &server, "acme", "get k --dial-timeout=1s");
    assert_fails(outcome(&mut replaced), "certificate");
    assert_suspended(&site, &server, "paused");
}

#[tokio::test]
async fn a_tenant_that_is_deleted_or_damaged_at_the_end_arrives_suspended() {
    holdfast_only!();
    let site = Site::new();
    let (mut server, flags) = backed_up(&site);
    let names = ["intact", "deleted", "removed", "damaged"];
    let second = create_early(&site, &mut server, &flags, &names).await;
    let listed = offline(
        &site,
        &format!("backup list {flags} --tenant=damaged -w json"),
    );
    let listed: Value = serde_json::from_str(&listed.unwrap()).unwrap();
    let uid = listed["timelines"][0]["chains"][0]["uid"].as_str().unwrap();
    let intact = tenant_files(&site.path(""), uid);
    site.rotate_backup_key();
    server.server.restart();
    run(&site, &server, "damaged", "put k later");
    run(&site, &server, "default", "tenant delete deleted --force");
    run(
        &site,
        &server,
        "default",
        "tenant delete removed --force --grace=0s",
    );
    server.server.terminate();
    damage(&tenant_files(&site.path(""), uid), &intact);

    let output = restart_from(
        &site,
        &mut server,
        &format!("restore cluster {flags} --at={second}"),
    );
    for (reason, count) in [
        ("it is deleted at the end", 2),
        ("its revocations at the end", 1),
    ] {
        let line = format!("It arrives suspended: {reason}");
        assert_eq!(output.matches(&line).count(), count, "{output}");
    }
    assert_eq!(run(&site, &server, "intact", "get k"), "k\nv\n");
    for tenant in &names[1..] {
        assert_suspended(&site, &server, tenant);
    }
}

#[tokio::test]
async fn damaged_backups_of_default_and_of_the_tenant_list_block_no_other_tenant() {
    holdfast_only!();
    let site = Site::new();
    let (mut server, flags) = backed_up(&site);
    let ctl = |arguments: &str| offline(&site, &format!("{arguments} {flags}"));
    let second = create_early(&site, &mut server, &flags, &["early"]).await;
    let intact = tenant_list_files(&site.path(""));
    site.rotate_backup_key();
    server.server.restart();
    create(&site, &server, "late");
    server.server.terminate();

    // The UID of `default` is all zeros.
    damage(&tenant_files(&site.path(""), &"0".repeat(32)), &[]);
    assert_fails(ctl("restore cluster --data-dir=none"), "Tenant default: ");
    ctl("backup verify --exclude=default").unwrap();
    damage(&tenant_list_files(&site.path("")), &intact);
    assert_fails(
        ctl("restore cluster --data-dir=none --exclude=default"),
        "give an earlier --at",
    );
    // An export needs no list of tenants.
    let output = ctl("backup export --tenant=late --output=late.db").unwrap();
    assert!(
        output.contains("the list of tenants cannot be read"),
        "{output}"
    );

    let restore = format!("restore cluster {flags} --at={second} --exclude=default");
    let output = restart_from(&site, &mut server, &restore);
    assert!(
        output.contains("It arrives suspended: the list of tenants"),
        "{output}"
    );
    assert_suspended(&site, &server, "early");
    run(&site, &server, "default", "tenant create late --out=again");
    run(&site, &server, "again", "restore tenant late late.db");
    assert_eq!(run(&site, &server, "again", "get k"), "k\nv\n");
}
