//! Offline restores that are repeated, mistyped, or made from a damaged archive.

use super::{
    archive::{files, timeline},
    ctl, ctl_of, run,
};
use holdfast_harness::{
    PATIENCE, RawWatch, Server, ServerOptions, eventually, holdfast_only, outcome, reference_etcd,
    require_program,
    security::{Site, TlsServer},
    server_binary, soon, watch_key,
    wire::put,
};
use holdfast_proto::etcdserverpb::WatchCreateRequest;
use std::{fs, process::Command};

const SNAPSHOT: &str = "snapshot restore all.db --backup-key-file=backup.key";
const MEMBERS: &str = "default=https://a.test:1,b=https://b.test:1,c=https://c.test:1";

/// Runs the server's program, so that another release can be tested.
fn offline(site: &Site, arguments: &str) -> Result<String, String> {
    let mut command = Command::new(server_binary());
    outcome(
        command
            .current_dir(site.path(""))
            .args(arguments.split_whitespace()),
    )
}

fn create(site: &Site, server: &TlsServer<'_>, tenant: &str) {
    run(
        site,
        server,
        "default",
        &format!("tenant create {tenant} --out={tenant}"),
    );
    run(site, server, tenant, "put k v");
}

/// A server with the tenant `acme`, and its snapshot in `all.db`.
fn saved(site: &Site) -> TlsServer<'_> {
    let server = site.strict(&[&site.backup_key()]);
    create(site, &server, "acme");
    run(site, &server, "default", "snapshot save all.db");
    server
}

/// Starts the stopped server on the result of a restore.
fn restart_from(site: &Site, server: &mut TlsServer<'_>, restore: &str) -> String {
    let data = server.server.data_dir();
    fs::remove_dir_all(&data).unwrap();
    let output = offline(site, &format!("{restore} --data-dir={}", data.display())).unwrap();
    server.server.restart();
    output
}

#[track_caller]
fn assert_fails(result: Result<String, String>, reason: &str) {
    let output = result.unwrap_err();
    assert!(output.contains(reason), "{output}");
}

#[test]
fn a_member_that_was_restored_alone_refuses_the_settings_of_three() {
    holdfast_only!();
    let site = Site::new();
    drop(saved(&site));
    offline(
        &site,
        &format!("{SNAPSHOT} --data-dir=alone --bump-revision=1000000000 --mark-compacted"),
    )
    .unwrap();
    let options = || {
        ServerOptions::new()
            .idle_neighbour()
            .data(site.path("alone"))
    };
    let members = format!("--initial-cluster={MEMBERS}");
    for flag in [
        &members,
        "--name=n1",
        "--discovery-srv=a.test",
        "--initial-cluster-state=existing",
    ] {
        let exit = Server::refusal(options().flag(flag));
        let (name, _) = flag.split_once('=').unwrap();
        assert!(exit.logged(&format!("contradicts {name} ")), "{exit:#?}");
    }
    // After the first start, the members may have changed.
    let mut first = site.start_with(|options| options.data(site.path("alone")));
    first.server.terminate();
    site.start_with(|options| options.data(site.path("alone")).flag(&members));
}

#[test]
fn members_take_their_settings_from_files_and_share_one_new_restore_time() {
    holdfast_only!();
    let site = Site::new();
    drop(saved(&site));
    let variables = format!(
        "ETCD_NAME=b\nETCD_DATA_DIR=b\nETCD_INITIAL_ADVERTISE_PEER_URLS=https://b.test:1\n\
         ETCD_INITIAL_CLUSTER=\"{MEMBERS}\"\nHOLDFAST_BACKUP_KEY_FILE=backup.key\nAWS_REGION=x\n"
    );
    let yaml = format!(
        "name: c\ndata-dir: c\ninitial-advertise-peer-urls: https://c.test:1\n\
         initial-cluster: {MEMBERS}\nbackup-key-file: backup.key\n"
    );
    fs::write(site.path("b.env"), variables).unwrap();
    fs::write(site.path("c.yaml"), yaml).unwrap();
    assert!(
        offline(&site, "--print-config --env-file=b.env")
            .unwrap()
            .contains(MEMBERS)
    );
    let restore = |flags: &str| {
        outcome(&mut ctl(
            &site.path(""),
            &format!("snapshot restore all.db {flags}"),
        ))
    };
    fs::write(site.path("client.env"), "export ETCDCTL_CERT=root.crt\n").unwrap();
    assert_fails(restore("--env-file=client.env"), "names no member");
    // The refusal ends with a suggested flag. With that flag, both members get the same cluster.
    let refusal = restore("--env-file=b.env").unwrap_err();
    assert!(refusal.contains("--restore-time is missing"), "{refusal}");
    let time = refusal.split_whitespace().next_back().unwrap();
    let [b, c] = ["--env-file=b.env", "--config-file=c.yaml"].map(|file| {
        let output = restore(&format!("{file} {time}")).unwrap();
        output
            .split_once("of the new cluster")
            .unwrap()
            .1
            .to_owned()
    });
    assert!(
        b.contains("of default, b, c") && b.contains("acme continues at"),
        "{b}"
    );
    assert_eq!(b, c);

    fs::remove_dir_all(site.path("b")).unwrap();
    for (time, reason) in [
        (time, "was used for an earlier restore"),
        ("--restore-time=2020-01-01T00:00:00Z", "a day old"),
        ("--restore-time=2999-01-01T00:00:00Z", "in the future"),
    ] {
        assert_fails(restore(&format!("--env-file=b.env {time}")), reason);
    }
    // Profile `etcd` needs no restore time, and keeps the revisions.
    let output = restore("--env-file=b.env --profile=etcd").unwrap();
    assert!(!output.contains("continues at"), "{output}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watcher_is_told_to_list_again_after_each_restore_of_one_file() {
    holdfast_only!();
    let site = Site::new();
    let mut server = saved(&site);
    let bump = "--bump-revision=1000 --mark-compacted";
    let mut seen = server
        .root()
        .await
        .put(put("k", ""))
        .await
        .unwrap()
        .header
        .unwrap();
    for flags in [bump, bump, ""] {
        server.server.kill();
        restart_from(&site, &mut server, &format!("{SNAPSHOT} {flags}"));
        let root = server.root().await;
        let now = root.put(put("k", "")).await.unwrap().header.unwrap();
        assert!(
            now.cluster_id != seen.cluster_id && now.revision > seen.revision,
            "{now:?} after {seen:?}"
        );
        let resumed = WatchCreateRequest {
            start_revision: seen.revision + 1,
            ..watch_key("k")
        };
        let (mut watch, _) = RawWatch::on(&root, resumed).await;
        assert!(soon("the watch ends", watch.next()).await.compact_revision > seen.revision);
        seen = now;
    }
    assert_eq!(run(&site, &server, "acme", "get k"), "k\nv\n");
    let mut audit = ctl_of(&site, &server, "acme", "tenant audit --since=2000");
    assert_fails(outcome(&mut audit), "Gap (restore)");
}

#[test]
#[ignore = "needs etcd and etcdctl"]
fn a_snapshot_that_went_through_etcdutl_restores_all_tenants_or_fails() {
    holdfast_only!();
    let site = Site::new();
    let mut server = saved(&site);
    server.server.kill();
    let etcdutl = Some(reference_etcd().with_file_name("etcdutl")).filter(|path| path.is_file());
    let mut tool = Command::new(etcdutl.unwrap_or_else(|| require_program("etcdctl")));
    tool.args(["snapshot", "restore", "all.db", "--data-dir=etcd"]);
    outcome(tool.current_dir(site.path(""))).unwrap();
    let restore = "snapshot restore etcd/member/snap/db --skip-hash-check";
    assert_fails(
        offline(&site, &format!("{restore} --data-dir=none")),
        "acme are encrypted",
    );
    let output = restart_from(
        &site,
        &mut server,
        &format!("{restore} {}", site.backup_key()),
    );
    assert!(output.contains("An etcd has changed"), "{output}");
    assert_eq!(run(&site, &server, "acme", "get k"), "k\nv\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_backups_of_default_and_of_the_tenant_list_block_no_other_tenant() {
    holdfast_only!();
    let site = Site::new();
    let (url, key) = (
        format!("--backup-url=file://{}", site.path("backups").display()),
        site.backup_key(),
    );
    let mut server = site.strict(&[&url, &key, "--backup-interval=200ms"]);
    let backup = |arguments: &str| offline(&site, &format!("backup {arguments} {url} {key}"));
    let has = async |text: &str| {
        eventually(3 * PATIENCE, text, async || {
            backup("verify").ok()?.find(text)
        })
        .await;
    };
    create(&site, &server, "early");
    has("early: revision 2").await;
    // A clean stop also uploads the registration of the tenant's CA.
    server.server.terminate();
    let timeline = timeline(&site.path(""));
    let intact = files(&timeline.join("tenants"));
    server.server.restart();
    create(&site, &server, "late");
    has("late: revision 2").await;
    server.server.terminate();

    // Remove the backup of `default`, whose UID is all zeros.
    fs::remove_dir_all(timeline.join("0".repeat(32))).unwrap();
    assert_fails(backup("restore --data-dir=none"), "Tenant default: ");
    backup("verify --exclude=default").unwrap();
    // Damage the part of the tenant list that was written after the restart, which has `late`.
    for file in files(&timeline.join("tenants"))
        .iter()
        .filter(|file| !intact.contains(file))
    {
        fs::write(file, "damaged").unwrap();
    }
    assert_fails(
        backup("restore --data-dir=none --exclude=default"),
        "--rebuild-tenant-list",
    );

    // Member c also excludes `late`, so it must not form a cluster with the other two.
    let restore = "restore --rebuild-tenant-list --exclude=default";
    let [a, b, c] =
        [("default", "a", ""), ("b", "b", ""), ("c", "c", ",late")].map(|(name, host, more)| {
            let member =
                format!("--name={name} --initial-advertise-peer-urls=https://{host}.test:1");
            let output = backup(&format!(
                "{restore}{more} {member} --initial-cluster={MEMBERS}"
            ))
            .unwrap();
            output
                .split_once("of the new cluster")
                .unwrap()
                .1
                .to_owned()
        });
    assert!(
        a == b && b != c,
        "only the same tenants make one cluster: {a}{b}{c}"
    );

    // `late` has its keys, but its CA must be registered again.
    let output = restart_from(&site, &mut server, &format!("backup {restore} {url} {key}"));
    assert!(
        output.contains("default: left out") && output.contains("late accepts no client"),
        "{output}"
    );
    assert_eq!(run(&site, &server, "early", "get k"), "k\nv\n");
    let register = "tenant register-client-ca late late/client-ca.crt --ca-key=late/client-ca.key";
    run(&site, &server, "default", register);
    assert_eq!(run(&site, &server, "late", "get k"), "k\nv\n");

    // The tenants are found even without any tenant list.
    fs::remove_dir_all(timeline.join("tenants")).unwrap();
    let id = timeline.file_name().unwrap().display();
    let output = backup(&format!(
        "verify --rebuild-tenant-list --exclude=default --timeline={id}"
    ))
    .unwrap();
    assert!(
        output.contains("are lost") && output.contains("early: revision 2"),
        "{output}"
    );
}
