//! A tenant moves to another cluster, by a snapshot and while it runs.

use super::{
    archive::{list, tenant_files, wait_for_revision},
    ctl_of, run, with_history,
};
use holdfast_harness::{
    PATIENCE, Running, encryption_key_flag, eventually, holdfast_only, outcome,
    security::{Site, TlsServer, sample},
    wire::{IntoOp, always, put},
};
use std::time::{Duration, Instant};

/// What a tenant's root can find out, without the ids of cluster and member.
pub(super) fn observe(site: &Site, server: &TlsServer<'_>, tenant: &str) -> String {
    let all = [
        "get \u{1} --from-key -w fields",
        "endpoint hashkv -w fields",
        "lease list",
        "user list",
        "role list",
    ];
    let output = all
        .map(|arguments| run(site, server, tenant, arguments))
        .concat();
    let is_of_server = |line: &&str| {
        ["ClusterID", "MemberID", "RaftTerm", "Endpoint"]
            .iter()
            .any(|word| line.contains(word))
    };
    output
        .lines()
        .filter(|line| !is_of_server(line))
        .collect::<Vec<_>>()
        .join("\n")
}

/// What `restore tenant --with-users` keeps of a tenant: keys, values, users and roles.
pub(super) fn contents(site: &Site, server: &TlsServer<'_>, tenant: &str) -> [String; 3] {
    ["get \u{1} --from-key", "user list", "role list"].map(|line| run(site, server, tenant, line))
}

pub(super) fn fill(site: &Site, server: &TlsServer<'_>, tenant: &str) {
    let run = |arguments: &str| run(site, server, tenant, arguments);
    let lease = run("lease grant 900");
    run(&format!(
        "put leased {tenant} --lease={}",
        lease.split(' ').nth(1).unwrap()
    ));
    for arguments in [
        "put a 1",
        "put a 2",
        "put b 1",
        "del b",
        "compaction 5",
        "role add app",
        "role grant-permission app read a",
        "user add alice:long-enough-password",
        "user grant-role alice app",
        "user limit alice weight=7",
    ] {
        run(arguments);
    }
}

#[test]
fn a_tenant_arrives_under_another_name_and_touches_no_other() {
    holdfast_only!();
    let (first, second) = (Site::new(), Site::new());
    let (old, mut new) = (first.strict(&[]), second.strict(&[]));
    run(&first, &old, "default", "tenant create acme --out=acme");
    fill(&first, &old, "acme");
    run(&first, &old, "acme", "snapshot save acme.db");
    for tenant in ["neighbour", "restored", "migrated"] {
        run(
            &second,
            &new,
            "default",
            &format!("tenant create {tenant} --out={tenant}"),
        );
    }
    run(
        &second,
        &new,
        "default",
        "tenant create small --limit=bytes=100 --out=small",
    );
    run(&second, &new, "neighbour", "put a other");
    let untouched = ["default", "neighbour"].map(|tenant| observe(&second, &new, tenant));

    // First, restore the snapshot. This needs the root of a tenant with enough quota.
    let restore = |tenant| {
        format!(
            "restore tenant {tenant} {} --with-users",
            first.path("acme.db").display()
        )
    };
    for (caller, tenant, reason) in [
        ("default", "restored", "are of tenant \"default\""),
        ("small", "small", "The limit bytes is 100"),
    ] {
        let refused = outcome(&mut ctl_of(&second, &new, caller, &restore(tenant))).unwrap_err();
        assert!(refused.contains(reason), "{refused}");
    }
    run(&second, &new, "restored", &restore("restored"));
    // Second, migrate from the running tenant.
    let files = [
        ("cacert", "ca.crt"),
        ("cert", "acme/client.crt"),
        ("key", "acme/client.key"),
    ];
    let files = files.map(|(flag, name)| format!("--from-{flag}={}", first.path(name).display()));
    let start = format!(
        "migrate start --from=127.0.0.1:{} {}",
        old.port,
        files.join(" ")
    );
    let running = Running::start(&mut ctl_of(&second, &new, "migrated", &start));
    running.wait_for_line("Following the source");
    run(
        &second,
        &new,
        "migrated",
        "migrate finish --accept-refused-clients",
    );
    running.wait_for_line("The migration is finished");
    run(
        &first,
        &old,
        "acme",
        "migrate unfence --target-is-abandoned",
    );

    // After a crash, both copies equal the original, and the other tenants are unchanged.
    new.server.kill();
    new.server.restart();
    assert_eq!(
        observe(&second, &new, "migrated"),
        observe(&first, &old, "acme")
    );
    for tenant in ["restored", "migrated"] {
        assert_eq!(
            contents(&second, &new, tenant),
            contents(&first, &old, "acme")
        );
        for arguments in ["user limit alice", "user get alice --detail"] {
            assert_eq!(
                run(&second, &new, tenant, arguments),
                run(&first, &old, "acme", arguments)
            );
        }
        run(&second, &new, tenant, "put a 3");
    }
    assert_eq!(
        ["default", "neighbour"].map(|tenant| observe(&second, &new, tenant)),
        untouched
    );
}

#[tokio::test]
async fn all_tenants_are_restored_from_the_continuous_backup() {
    holdfast_only!();
    let site = Site::new();
    let url = format!("--backup-url=file://{}", site.path("backups").display());
    let mut server = site.strict(&[&url, &site.backup_key(), "--backup-interval=100ms"]);
    let url = format!("{url} {}", site.backup_key());
    for tenant in ["acme", "umbrella"] {
        run(
            &site,
            &server,
            "default",
            &format!("tenant create {tenant} --limit=keys=99 --out={tenant}"),
        );
        fill(&site, &server, tenant);
        run(&site, &server, tenant, "put last write");
        wait_for_revision(list(&site.path(""), &format!("{url} --tenant={tenant}")), 7).await;
    }
    let tenants = ["default", "acme", "umbrella"];
    let before = tenants.map(|tenant| observe(&site, &server, tenant));
    let uid = |server: &TlsServer<'_>, tenant| {
        let output = run(&site, server, tenant, "tenant get -w json");
        serde_json::from_str::<serde_json::Value>(&output).unwrap()["uid"].take()
    };
    let uid_before = uid(&server, "acme");
    server.server.kill();
    let data = server.server.data_dir();
    std::fs::remove_dir_all(&data).unwrap();

    let ctl = |arguments: &str| super::ctl(&site.path(""), &format!("{arguments} {url}"));
    let refusal = outcome(&mut ctl("backup export --at=3 --output=acme.db")).unwrap_err();
    assert!(refusal.contains("needs a single --tenant"), "{refusal}");
    outcome(&mut ctl(
        "backup export --tenant=acme --at=6 --output=acme.db",
    ))
    .unwrap();
    let key = encryption_key_flag(&site.path(""));
    let mut restore = ctl(&format!(
        "restore cluster {key} --data-dir={}",
        data.display()
    ));
    let output = outcome(with_history(&mut restore)).unwrap();
    assert!(output.contains("Restored 3 tenants"), "{output}");
    server.server.restart();
    assert_eq!(
        tenants.map(|tenant| observe(&site, &server, tenant)),
        before
    );
    assert!(run(&site, &server, "default", "tenant get acme -w json").contains("99"));
    // A restore of the cluster keeps a tenant's UID, but a restore into a new tenant does not.
    run(
        &site,
        &server,
        "default",
        "tenant create earlier --out=earlier",
    );
    run(&site, &server, "earlier", "restore tenant earlier acme.db");
    assert_eq!(uid(&server, "acme"), uid_before);
    assert_ne!(uid(&server, "earlier"), uid_before);
    assert_eq!(
        run(&site, &server, "earlier", "get a z"),
        "a\n2\nleased\nacme\n"
    );
}

#[tokio::test]
async fn a_restore_keeps_a_deleted_tenant_and_no_alarm_for_the_quota() {
    holdfast_only!();
    let site = Site::new();
    let url = format!("--backup-url=file://{}", site.path("backups").display());
    let mut server = site.strict(&[&url, &site.backup_key(), "--backup-interval=100ms"]);
    let url = format!("{url} {}", site.backup_key());
    run(&site, &server, "default", "tenant create gone --out=gone");
    run(&site, &server, "gone", "put k v");
    run(
        &site,
        &server,
        "default",
        "tenant delete gone --force --grace=1h",
    );
    run(
        &site,
        &server,
        "default",
        "tenant create full --limit=bytes=1048576 --out=full",
    );
    let large = format!("put k {}", "v".repeat(120_000));
    assert!((0..10).any(|_| outcome(&mut ctl_of(&site, &server, "full", &large)).is_err()));
    let is_raised = async || run(&site, &server, "full", "alarm list").find("NOSPACE");
    eventually(PATIENCE, "the alarm is raised", is_raised).await;
    server.server.terminate();
    std::fs::remove_dir_all(server.server.data_dir()).unwrap();
    let mut restore = super::ctl(&site.path(""), &format!("restore cluster {url} --data-dir"));
    let output = outcome(restore.arg(server.server.data_dir())).unwrap();
    server.server.restart();
    assert_eq!(run(&site, &server, "full", "alarm list"), "");
    assert!(output.contains("; deleted, and kept until"), "{output}");
    assert!(run(&site, &server, "default", "tenant get gone").contains("9999-12-31"));
    run(&site, &server, "default", "tenant undelete gone");
    assert_eq!(run(&site, &server, "gone", "get k"), "k\nv\n");
}

#[tokio::test]
async fn the_retention_of_a_removed_tenant_begins_at_its_removal() {
    holdfast_only!();
    const AGE: Duration = Duration::from_secs(3);
    let site = Site::new();
    let url = format!("--backup-url=file://{}", site.path("backups").display());
    let server = site.strict(&[
        &url,
        &site.backup_key(),
        "--backup-interval=100ms",
        "--backup-full-interval=1s",
        &format!("--backup-retention-age={}s", AGE.as_secs()),
    ]);
    run(&site, &server, "default", "tenant create acme");
    let of_acme = format!("{url} {} --tenant=acme", site.backup_key());
    let id = &wait_for_revision(list(&site.path(""), &of_acme), 1).await[0]["uid"];
    let files = || tenant_files(&site.path(""), id.as_str().unwrap());
    // The tenant's last change becomes older than the retention.
    tokio::time::sleep(AGE).await;
    assert!(!files().is_empty());

    let removed_at = Instant::now();
    run(&site, &server, "default", "tenant delete acme --grace=0s");
    let is_deleted = || async { files().is_empty().then_some(()) };
    eventually(3 * PATIENCE, "the backup is deleted", is_deleted).await;
    assert!(removed_at.elapsed() >= AGE);
}

/// An import must not wait for pauses in another tenant's writes, so it is never throttled.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_import_needs_no_gaps_while_others_write() {
    holdfast_only!();
    let site = Site::new();
    let server = site.strict(&[]);
    let root = server.root().await;
    for first in (0..15_000).step_by(100) {
        let puts = (first..first + 100).map(|n| put(&format!("k{n}"), "").op());
        root.txn(always(puts.collect())).await.unwrap();
    }
    run(&site, &server, "default", "snapshot save all.db");
    run(&site, &server, "default", "tenant create copy --out=copy");

    let mut restore = ctl_of(
        &site,
        &server,
        "copy",
        "restore tenant copy all.db --tenant=default",
    );
    let restoring = std::thread::spawn(move || outcome(&mut restore));
    while !restoring.is_finished() {
        root.put(put("other", "")).await.unwrap();
    }
    restoring.join().unwrap().unwrap();
    let waits = "holdfast_account_throttled_total{class=\"user\"}";
    assert_eq!(sample(&server.metrics().await, waits), Some(0.0));
}
