//! A snapshot that the tenant `default` saves contains all tenants. The other tenants are encrypted
//! with the backup key.

use super::{
    all_keys, ctl, ctl_of, etcd,
    import::{Importer, row},
    run,
    tenants::{contents, fill, observe},
    with_history,
};
use holdfast_doubles::{TestCa, TestLeaf};
use holdfast_harness::{
    Server, encryption_key_flag, holdfast_only, outcome, reference_etcd, register_ca,
    require_program,
    security::{Site, TlsServer, holds},
};
use std::{fs, process::Command};

const KEY: &str = "--backup-key-file=backup.key";

fn create(site: &Site, server: &TlsServer<'_>, tenant: &str) {
    run(
        site,
        server,
        "default",
        &format!("tenant create {tenant} --limit=keys=99 --out={tenant}"),
    );
    run(
        site,
        server,
        tenant,
        &format!("put owner secret-of-{tenant}"),
    );
}

fn snapshot(site: &Site, arguments: &str) -> Result<String, String> {
    outcome(&mut ctl(&site.path(""), &format!("snapshot {arguments}")))
}

/// Replaces the server's data by that of `all.db`, with its history.
fn restore(site: &Site, server: &mut Server, flags: &str) -> String {
    server.kill();
    fs::remove_dir_all(server.data_dir()).unwrap();
    let to = format!("--data-dir={}", server.data_dir().display());
    let key = encryption_key_flag(server.folder());
    let mut restore = ctl(
        &site.path(""),
        &format!("snapshot restore all.db {to} {key} {flags}"),
    );
    let output = outcome(with_history(&mut restore)).unwrap();
    server.restart();
    output
}

#[track_caller]
fn assert_has(output: &str, text: &str) {
    assert!(output.contains(text), "{output}");
}

#[test]
fn a_platform_restore_restores_every_tenant_or_fails() {
    holdfast_only!();
    let site = Site::new();
    let mut server = site.strict(&[&site.backup_key()]);
    create(&site, &server, "acme");
    create(&site, &server, "umbrella");
    fill(&site, &server, "acme");
    let state =
        |server: &TlsServer<'_>| ["acme", "umbrella"].map(|name| observe(&site, server, name));
    let before = state(&server);
    run(&site, &server, "default", "snapshot save all.db");
    let file = fs::read(site.path("all.db")).unwrap();
    assert!(!holds(&file, b"secret-of") && !holds(&file, b"alice"));
    let status = snapshot(&site, "status all.db -w json").unwrap();
    assert_has(&status, r#""tenants":["acme","umbrella"],"backupKey":""#);
    let line = format!("backup export all.db {KEY} --tenant=acme --output=acme.db");
    let export = || outcome(&mut ctl(&site.path(""), &line));
    export().unwrap();
    assert_has(&export().unwrap_err(), "exists");
    for (arguments, reason) in [
        ("verify all.db", "acme, umbrella are encrypted"),
        ("restore all.db --data-dir=data", "acme, umbrella are"),
        ("verify all.db --exclude=acne", "no tenant \"acne\""),
        (&format!("verify acme.db {KEY}"), "a single tenant"),
    ] {
        assert_has(&snapshot(&site, arguments).unwrap_err(), reason);
    }
    assert!(!site.path("data").exists());

    assert_has(
        &restore(&site, &mut server.server, KEY),
        "Tenant umbrella: revision 2",
    );
    assert_eq!(state(&server), before);
    assert_has(
        &run(&site, &server, "acme", "tenant get -w json"),
        r#""keys":99"#,
    );
    // A restore into a tenant refuses the whole snapshot, but accepts the exported tenant.
    run(&site, &server, "default", "tenant create copy --out=copy");
    let mut wrong = ctl_of(&site, &server, "copy", "restore tenant copy all.db");
    assert_has(&outcome(&mut wrong).unwrap_err(), "give a --tenant");
    run(
        &site,
        &server,
        "copy",
        "restore tenant copy acme.db --with-users",
    );
    assert_eq!(
        contents(&site, &server, "copy"),
        contents(&site, &server, "acme")
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn suspended_deleted_and_importing_tenants_are_restored_as_such() {
    holdfast_only!();
    let site = Site::new();
    let mut server = site.strict(&[&site.backup_key()]);
    for tenant in ["frozen", "unwanted", "gone"] {
        create(&site, &server, tenant);
    }
    let ca = TestCa::new("moving").unwrap();
    ca.write_cert(&site.path(""), "moving").unwrap();
    for arguments in [
        "suspend frozen",
        "delete gone --force",
        "create moving --client-ca=moving.crt",
    ] {
        run(&site, &server, "default", &format!("tenant {arguments}"));
    }
    register_ca(&server.root().await, "moving", &ca)
        .await
        .unwrap();
    let root = ca.issue(&TestLeaf::client("root")).unwrap();
    let mut import = Importer::begin(&server.raw(&root).await).await.unwrap();
    import.rows(1, &[row("a", (5, 3), 2, 3)], 5).await.unwrap();
    run(&site, &server, "default", "snapshot save all.db");

    let flags = format!("{KEY} --exclude=unwanted --bump-revision=1000 --mark-compacted");
    let output = restore(&site, &mut server.server, &flags);
    for text in [
        "; suspended",
        "; deleted",
        "import is not finished",
        "unwanted: left out",
        "gone continues at revision 1002",
        "a new --initial-cluster-token",
    ] {
        assert_has(&output, text);
    }
    assert!(!run(&site, &server, "default", "tenant list").contains("unwanted"));
    // The restore has cancelled the removal of the deleted tenant: this date means never.
    assert_has(
        &run(&site, &server, "default", "tenant get gone"),
        "9999-12-31",
    );
    for (tenant, action) in [("frozen", "resume"), ("gone", "undelete")] {
        run(
            &site,
            &server,
            "default",
            &format!("tenant {action} {tenant}"),
        );
        assert_has(&run(&site, &server, tenant, "get owner"), tenant);
        let mut old = ctl_of(&site, &server, tenant, "get owner --rev=1000");
        assert_has(&outcome(&mut old).unwrap_err(), "compacted");
    }
    // The import continues where it stopped.
    let mut import = Importer::begin(&server.raw(&root).await).await.unwrap();
    assert_eq!(import.rows(5, &[row("a", (6, 0), 2, 4)], 6).await, Ok(6));
}

#[test]
fn without_a_key_other_tenants_are_left_out_only_by_a_setting() {
    holdfast_only!();
    let site = Site::new();
    let server = site.strict(&[]);
    let ctl = |arguments| ctl_of(&site, &server, "default", arguments);
    let created = ctl("tenant create acme").output().unwrap();
    let refusal = outcome(&mut ctl("snapshot save all.db")).unwrap_err();
    assert_has(&refusal, "--snapshot-default-only");
    assert!(created.status.success() && holds(&created.stderr, b"--backup-key-file"));

    let server = site.strict(&["--snapshot-default-only"]);
    run(&site, &server, "default", "tenant create acme");
    run(&site, &server, "default", "snapshot save all.db");
    assert_has(
        &snapshot(&site, "verify all.db").unwrap_err(),
        "without the tenants acme",
    );
    assert_has(
        &snapshot(&site, "verify all.db --exclude=acme").unwrap(),
        "acme: left out",
    );
    snapshot(&site, "verify all.db --tenant=default").unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd and etcdctl"]
async fn etcdctl_saves_fifty_tenants_and_etcd_opens_the_files() {
    holdfast_only!();
    let site = Site::new();
    let mut server = site.etcd(&[&site.backup_key()]);
    let tenants: Vec<String> = (0..50).map(|number| format!("t{number}")).collect();
    for tenant in &tenants {
        create(&site, &server, tenant);
    }
    run(&site, &server, "default", "put owner secret-of-default");
    run(&site, &server, "t0", "auth disable");
    let etcdctl = require_program("etcdctl");
    let etcdutl = Some(reference_etcd().with_file_name("etcdutl")).filter(|path| path.is_file());
    for tenant in ["t0", "default"] {
        let save = ctl_of(&site, &server, tenant, "snapshot save all.db");
        outcome(
            Command::new(&etcdctl)
                .current_dir(site.path(""))
                .args(save.get_args()),
        )
        .unwrap();
        let data = site.path(&format!("{tenant}.etcd"));
        let mut restore = Command::new(etcdutl.as_ref().unwrap_or(&etcdctl));
        restore
            .args(["snapshot", "restore", "--data-dir"])
            .arg(&data);
        outcome(restore.arg(site.path("all.db"))).unwrap();
        let etcd = Server::start_with(etcd().data(data));
        let keys = all_keys(&etcd.raw().await).await;
        assert!(matches!(&keys[..], [only] if only.value == format!("secret-of-{tenant}")));
    }
    restore(&site, &mut server.server, &format!("{KEY} --profile=etcd"));
    for tenant in &tenants {
        let found = run(&site, &server, tenant, "get a z");
        assert_eq!(found, format!("owner\nsecret-of-{tenant}\n"));
    }
}
