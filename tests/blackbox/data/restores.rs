//! Restores that are repeated or mistyped, and the revisions at which they continue.

use super::{archive::timeline, ctl, ctl_of, run};
use holdfast_certs::{ClientTls, ClientTlsSettings};
use holdfast_harness::{
    PATIENCE, Raw, RawWatch, Server, ServerOptions, eventually, holdfast_only, outcome,
    reference_etcd, require_program,
    security::{Dial, Site, TlsServer},
    server_binary, soon, watch_key,
    wire::put,
};
use holdfast_proto::etcdserverpb::{ResponseHeader, WatchCreateRequest};
use serde_json::Value;
use std::{fs, process::Command, time::UNIX_EPOCH};

const SNAPSHOT: &str = "snapshot restore all.db --backup-key-file=backup.key";
const MEMBERS: &str = "default=https://a.test:1,b=https://b.test:1,c=https://c.test:1";

/// Runs `holdfastctl` without a cluster.
pub(super) fn offline(site: &Site, arguments: &str) -> Result<String, String> {
    outcome(&mut ctl(&site.path(""), arguments))
}

pub(super) fn create(site: &Site, server: &TlsServer<'_>, tenant: &str) {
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

/// A server with an archive, and the flags that name the archive and its key.
pub(super) fn backed_up(site: &Site) -> (TlsServer<'_>, String) {
    let url = format!("--backup-url=file://{}", site.path("backups").display());
    let server = site.strict(&[&url, &site.backup_key(), "--backup-interval=200ms"]);
    (server, format!("{url} {}", site.backup_key()))
}

/// Waits for a whole second to begin and to end, and returns it as a time for `--at`.
pub(super) async fn passed_second() -> String {
    let now = || UNIX_EPOCH.elapsed().unwrap().as_secs();
    let second = now() + 1;
    eventually(PATIENCE, "the second ends", async || {
        (now() > second).then_some(())
    })
    .await;
    let date = outcome(Command::new("date").args(["-u", "+%FT%TZ", &format!("--date=@{second}")]));
    date.unwrap().trim().to_owned()
}

/// Starts the stopped server on the result of a restore.
pub(super) fn restart_from(site: &Site, server: &mut TlsServer<'_>, restore: &str) -> String {
    let data = server.server.data_dir();
    fs::remove_dir_all(&data).unwrap();
    let output = offline(site, &format!("{restore} --data-dir={}", data.display())).unwrap();
    server.server.restart();
    output
}

#[track_caller]
pub(super) fn assert_fails(result: Result<String, String>, reason: &str) {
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
    let mut print = Command::new(server_binary());
    print
        .current_dir(site.path(""))
        .args(["--print-config", "--env-file=b.env"]);
    assert!(outcome(&mut print).unwrap().contains(MEMBERS));
    let restore = |flags: &str| offline(&site, &format!("snapshot restore all.db {flags}"));
    fs::write(site.path("client.env"), "export ETCDCTL_CERT=root.crt\n").unwrap();
    assert_fails(restore("--env-file=client.env"), "without `export`");
    fs::write(site.path("client.env"), "ETCDCTL_CERT=root.crt\n").unwrap();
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

/// Asserts that a watch that resumes after revision `seen` ends as compacted, and that Lua's cjson
/// can send the revision of a new write. Returns the header of that write.
async fn assert_watch_is_compacted(raw: &Raw, seen: i64) -> ResponseHeader {
    let now = raw.put(put("k", "")).await.unwrap().header.unwrap();
    assert!(
        (seen + 1..10_i64.pow(14)).contains(&now.revision),
        "{now:?} after {seen}"
    );
    let resumed = WatchCreateRequest {
        start_revision: seen + 1,
        ..watch_key("k")
    };
    let (mut watch, _) = RawWatch::on(raw, resumed).await;
    assert!(soon("the watch ends", watch.next()).await.compact_revision > seen);
    now
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watcher_is_told_to_list_again_after_each_restore_of_a_sequence() {
    holdfast_only!();
    let site = Site::new();
    let (mut server, flags) = backed_up(&site);
    create(&site, &server, "acme");
    run(&site, &server, "default", "snapshot save all.db");
    let mut seen = server
        .root()
        .await
        .put(put("k", ""))
        .await
        .unwrap()
        .header
        .unwrap();
    server.server.terminate();
    let first = timeline(&site.path(""))
        .file_name()
        .unwrap()
        .display()
        .to_string();
    let archive = format!("restore cluster {flags} --timeline={first}");
    let bump = "--bump-revision=1000000000 --mark-compacted";
    for (source, bump) in [
        (SNAPSHOT, bump),
        (SNAPSHOT, ""),
        (&archive, bump),
        (&archive, ""),
    ] {
        restart_from(&site, &mut server, &format!("{source} {bump}"));
        let now = assert_watch_is_compacted(&server.root().await, seen.revision).await;
        assert_ne!(now.cluster_id, seen.cluster_id);
        seen = now;
        server.server.kill();
    }
    restart_from(&site, &mut server, SNAPSHOT);
    let seen = assert_watch_is_compacted(&server.root().await, seen.revision).await;
    assert_eq!(run(&site, &server, "acme", "get k"), "k\nv\n");
    let mut audit = ctl_of(&site, &server, "acme", "tenant audit --since=2000");
    assert_fails(outcome(&mut audit), "Gap (restore)");

    // The clients of `default` continue in a new tenant.
    run(&site, &server, "default", "tenant create copy --out=copy");
    run(
        &site,
        &server,
        "copy",
        "restore tenant copy all.db --tenant=default",
    );
    let files = |name: &str| site.path(&format!("copy/client.{name}"));
    let settings = ClientTlsSettings {
        ca_file: Some(site.path("ca.crt")),
        cert_file: Some(files("crt")),
        key_file: Some(files("key")),
        alpn: vec!["h2".to_owned()],
        ..ClientTlsSettings::default()
    };
    let copy = Dial::tls(server.port, ClientTls::load(&settings).unwrap());
    assert_watch_is_compacted(&copy.raw().await.unwrap(), seen.revision).await;
}

#[test]
fn a_revision_above_the_clock_rises_by_the_step() {
    holdfast_only!();
    const STEP: i64 = 1_000_000_000_000;
    let site = Site::new();
    let mut server = saved(&site);
    let revision = |server: &TlsServer<'_>, tenant| {
        let read: Value =
            serde_json::from_str(&run(&site, server, tenant, "get k -w json")).unwrap();
        read["header"]["revision"].as_i64().unwrap()
    };
    server.server.kill();
    let bump = "--bump-revision=900000000000000 --mark-compacted";
    restart_from(&site, &mut server, &format!("{SNAPSHOT} {bump}"));
    let high = revision(&server, "acme");
    assert_eq!(high, 900_000_000_000_002);
    run(&site, &server, "acme", "snapshot save acme.db");
    run(&site, &server, "default", "tenant create copy --out=copy");
    run(&site, &server, "copy", "restore tenant copy acme.db");
    // The keys of a restored tenant take a few revisions.
    assert!((0..10).contains(&(revision(&server, "copy") - high - STEP)));
    server.server.kill();
    restart_from(&site, &mut server, "restore cluster acme.db");
    assert_eq!(revision(&server, "default"), high + STEP);
}

#[tokio::test]
async fn members_need_one_new_restore_time_for_an_archive_and_a_late_one_names_the_timeline() {
    holdfast_only!();
    let site = Site::new();
    let (mut server, flags) = backed_up(&site);
    create(&site, &server, "acme");
    let early = passed_second().await;
    run(&site, &server, "acme", "put k later");
    server.server.terminate();
    let first = timeline(&site.path(""))
        .file_name()
        .unwrap()
        .display()
        .to_string();
    let restore_in = |directory: &str, name: &str, more: &str| {
        let _ = fs::remove_dir_all(site.path(directory));
        let member = format!(
            "--data-dir={directory} --name={name} --initial-advertise-peer-urls=https://{name}.test:1"
        );
        let output = offline(
            &site,
            &format!("restore cluster {flags} {member} --initial-cluster={MEMBERS} {more}"),
        )?;
        Ok(output
            .split_once("of the new cluster")
            .unwrap()
            .1
            .to_owned())
    };
    let restore = |name: &str, more: &str| restore_in(name, name, more);
    assert_fails(restore("b", ""), "--restore-time is missing");
    let old = format!("--restore-time=2026-01-01T00:00:00Z --timeline={first}");
    assert_fails(restore("b", &old), "more than a day before");
    assert_fails(
        restore("b", &format!("--restore-time={early}")),
        "--restore-time is before",
    );
    let time = format!("--restore-time={}", passed_second().await);
    let cluster = restore("b", &time).unwrap();
    assert_eq!(restore("c", &time).unwrap(), cluster);
    // Only members with the same tenants in the same state form a cluster.
    for (directory, flag) in [("d", "--exclude=acme"), ("e", &format!("--at={early}"))] {
        let other = restore_in(directory, "c", &format!("{time} {flag}")).unwrap();
        assert_ne!(other.lines().next(), cluster.lines().next(), "{flag}");
    }
    // A second attempt with another state must not repeat the revisions of the first.
    let again = format!("{time} --timeline={first} --at={early}");
    assert_fails(restore("b", &again), "was used for an earlier restore");

    // A cluster that was restored with this time writes a new timeline.
    restart_from(
        &site,
        &mut server,
        &format!("restore cluster {flags} {time}"),
    );
    server.server.terminate();
    let late = |flags: &str| restore_in("late", "c", flags);
    assert_fails(late(&time), "give the --timeline that they printed");
    assert_eq!(
        late(&format!("{time} --timeline={first}")).unwrap(),
        cluster
    );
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
