//! The continuous backup into a directory.

use super::{all_keys, ctl};
use holdfast_proto::etcdserverpb::CompactionRequest;
use holdfast_tests::{
    PATIENCE, Server, ServerOptions, eventually, free_port, holdfast_only, http_get, outcome,
    require_root,
    security::holdfastctl,
    server_binary,
    wire::{del, put, revision},
};
use serde_json::Value;
use std::{
    fs,
    os::unix::fs::{PermissionsExt, chown},
    path::{Path, PathBuf},
    process::Command,
};

/// The chains of `backup list`, once the newest has reached `revision`.
pub(super) async fn wait_for_revision(list: impl Fn() -> Command, revision: i64) -> Vec<Value> {
    let listed = || async {
        let said = outcome(list().args(["-w", "json"])).ok()?;
        let chains = serde_json::from_str::<Value>(&said).unwrap()["chains"]
            .as_array()?
            .clone();
        (chains.last()?["last_revision"].as_i64()? >= revision).then_some(chains)
    };
    eventually(3 * PATIENCE, "the backup has the revision", listed).await
}

pub(super) fn list(folder: &Path, flags: &str) -> impl Fn() -> Command {
    move || ctl(folder, &format!("backup list {flags}"))
}

/// Starts a server on what `backup restore` makes with these flags.
pub(super) fn restored(folder: &Path, restore: &mut Command) -> Result<Server, String> {
    let data = folder.join("restored");
    let _ = fs::remove_dir_all(&data);
    outcome(restore.arg("--profile=etcd").arg("--data-dir").arg(&data))?;
    Ok(Server::start_with(ServerOptions::etcd().data(data)))
}

pub(super) fn files(folder: &Path, extension: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for path in folder
        .read_dir()
        .unwrap()
        .map(|entry| entry.unwrap().path())
    {
        match path.is_dir() {
            true => found.extend(files(&path, extension)),
            false => found.extend(
                path.extension()
                    .is_some_and(|one| one == extension)
                    .then_some(path),
            ),
        }
    }
    found.sort();
    found
}

async fn metric(server: &Server, name: &str) -> f64 {
    let page = http_get(server.port(), "/metrics").await.body;
    page.lines()
        .find_map(|line| line.strip_prefix(name)?.trim().parse().ok())
        .unwrap()
}

fn backed_up(folder: &Path, more: &[&str]) -> (ServerOptions, String) {
    let url = format!("--backup-url=file://{}/backups", folder.display());
    let options = ServerOptions::etcd()
        .flag(&url)
        .flag("--backup-interval=200ms");
    (
        more.iter()
            .fold(options, |options, flag| options.flag(*flag)),
        url,
    )
}

#[tokio::test]
async fn compactions_and_restarts_leave_no_gap() {
    holdfast_only!();
    let folder = tempfile::tempdir().unwrap();
    let (folder, (options, url)) = (folder.path(), backed_up(folder.path(), &[]));
    let mut server = Server::start_with(options);
    wait_for_revision(list(folder, &url), 1).await;
    let mut states = Vec::new();
    for round in 0..3 {
        let raw = server.raw().await;
        // Once this has arrived, the member has found its chain.
        raw.put(put("round", &round.to_string())).await.unwrap();
        wait_for_revision(list(folder, &url), raw.revision().await).await;
        for _ in 0..2 {
            let written = raw.put(put("short", "")).await.unwrap();
            states.push((revision(&written.header), all_keys(&raw).await));
            raw.delete(del("short")).await.unwrap();
            let last = raw.put(put("k", "")).await.unwrap();
            raw.compact(revision(&last.header)).await.unwrap();
        }
        let chains = wait_for_revision(list(folder, &url), raw.revision().await).await;
        assert_eq!(chains.len(), 1, "{chains:?}");
        server.kill();
        server.restart();
    }
    for (revision, keys) in states {
        let restored = restored(
            folder,
            &mut ctl(
                folder,
                &format!("backup restore {url} --revision={revision}"),
            ),
        )
        .unwrap();
        assert_eq!(all_keys(&restored.raw().await).await, keys);
    }

    let verify = || outcome(&mut ctl(folder, &format!("backup verify {url}")));
    verify().unwrap();
    let (full, increment) = (&files(folder, "db")[0], &files(folder, "increment")[1]);
    let snapshot = |path: &Path| outcome(ctl(folder, "snapshot verify").arg(path));
    snapshot(full).unwrap();
    assert!(snapshot(increment).unwrap_err().contains("is an increment"));
    let mut bytes = fs::read(increment).unwrap();
    bytes[9_000] ^= 1;
    fs::write(increment, bytes).unwrap();
    let damaged = verify().unwrap_err();
    assert!(
        damaged.contains(increment.file_name().unwrap().to_str().unwrap()),
        "{damaged}"
    );
    for path in &files(folder, "increment")[..4] {
        fs::remove_file(path).unwrap();
    }
    assert!(verify().unwrap_err().contains("is missing"));
    let listed = outcome(&mut list(folder, &url)()).unwrap();
    assert!(listed.contains("then a gap"), "{listed}");
}

#[tokio::test]
async fn compactions_force_only_one_full_backup_an_hour() {
    holdfast_only!();
    let folder = tempfile::tempdir().unwrap();
    let (folder, (_, url)) = (folder.path(), backed_up(folder.path(), &[]));
    let server = Server::start_with(
        ServerOptions::etcd()
            .flag(&url)
            .flag("--backup-interval=3s"),
    );
    let raw = server.raw().await;
    raw.put(put("k", "")).await.unwrap();
    wait_for_revision(list(folder, &url), 2).await;
    // More compactions between two uploads than there may be waiting increments.
    let is_paused = || async {
        for _ in 0..20 {
            raw.put(put("k", "")).await.unwrap();
            let revision = revision(&raw.put(put("k", "")).await.unwrap().header);
            let physical = true;
            let request = CompactionRequest { revision, physical };
            raw.compaction(request).await.unwrap();
        }
        // On a busy machine, the one permitted full backup may be just as late.
        let chains = wait_for_revision(list(folder, &url), 2).await.len();
        let age = metric(&server, "holdfast_backup_age_seconds").await;
        (age > 7.0 && chains > 1).then_some(chains)
    };
    let chains = eventually(6 * PATIENCE, "the backups pause", is_paused).await;
    assert_eq!(chains, 2);
}

#[tokio::test]
async fn another_history_or_key_begins_another_chain_and_old_ones_are_deleted() {
    holdfast_only!();
    let folder = tempfile::tempdir().unwrap();
    let (folder, (options, url)) = (folder.path(), backed_up(folder.path(), &[]));
    let mut server = Server::start_with(options.clone());
    server.raw().await.put(put("k", "first")).await.unwrap();
    wait_for_revision(list(folder, &url), 2).await;
    // The same names and URLs give the same cluster id.
    server.kill();
    fs::remove_dir_all(server.data_dir()).unwrap();
    server.restart_with(ServerOptions::etcd());
    for value in ["second", "a secret"] {
        server.raw().await.put(put("k", value)).await.unwrap();
    }
    server.kill();
    server.restart_with(options);
    assert_eq!(wait_for_revision(list(folder, &url), 3).await.len(), 2);

    fs::write(folder.join("key"), "0f".repeat(32)).unwrap();
    let key = format!("--backup-key-file={}/key", folder.display());
    let flags = [
        &key,
        "--backup-full-interval=1s",
        "--backup-retention-age=0s",
        "--backup-retention-count=1",
    ];
    server.kill();
    server.restart_with(backed_up(folder, &flags).0);
    let is_secret =
        |path: &PathBuf| fs::read(path).is_ok_and(|bytes| bytes.starts_with(b"HFCRYPT2"));
    let only_encrypted =
        || async { matches!(&files(folder, "db")[..], [only] if is_secret(only)).then_some(()) };
    eventually(PATIENCE, "only the encrypted chain is left", only_encrypted).await;
    let restore = |flags: &str| {
        restored(
            folder,
            &mut ctl(folder, &format!("backup restore {url} {flags}")),
        )
    };
    assert!(restore("").is_err_and(|error| error.contains("give --backup-key-file")));
    assert_eq!(
        all_keys(&restore(&key).unwrap().raw().await).await[0].value,
        "a secret"
    );
}

#[tokio::test]
async fn an_archive_that_fails_shows_in_the_metrics_and_stops_no_write() {
    holdfast_only!();
    let folder = tempfile::tempdir().unwrap();
    let (folder, (options, url)) = (folder.path(), backed_up(folder.path(), &[]));
    fs::write(folder.join("backups"), "not a directory").unwrap();
    let server = Server::start_with(options);
    server.raw().await.put(put("k", "")).await.unwrap();
    let metric = |name| metric(&server, name);
    let is_late = || async { (metric("holdfast_backup_age_seconds").await > 1.0).then_some(()) };
    eventually(PATIENCE, "the age grows", is_late).await;
    assert!(metric("holdfast_backup_failures_total").await > 0.0);
    fs::remove_file(folder.join("backups")).unwrap();
    wait_for_revision(list(folder, &url), 2).await;
    let is_current = || async { (metric("holdfast_backup_age_seconds").await < 1.0).then_some(()) };
    eventually(PATIENCE, "the age falls", is_current).await;

    for (flag, reason) in [
        ("--backup-url=s4://b", "must be file://"),
        ("--backup-interval=1s", "needs --backup-url"),
    ] {
        assert!(
            Server::refusal(ServerOptions::etcd().flag(flag)).says(reason),
            "{flag}"
        );
    }
}

#[tokio::test]
async fn lost_backups_are_made_again_and_a_lost_cluster_replaces_none() {
    holdfast_only!();
    let folder = tempfile::tempdir().unwrap();
    let (folder, (options, url)) = (
        folder.path(),
        backed_up(folder.path(), &["--backup-full-interval=1s"]),
    );
    let mut server = Server::start_with(options);
    server.raw().await.put(put("k", "")).await.unwrap();
    wait_for_revision(list(folder, &url), 2).await;
    fs::rename(folder.join("backups"), folder.join("gone")).unwrap();
    wait_for_revision(list(folder, &url), 2).await;

    server.kill();
    fs::remove_dir_all(server.data_dir()).unwrap();
    server.restart();
    assert!(
        server
            .log()
            .wait_after(0, "may have lost its data", PATIENCE)
            .is_some()
    );
    let verified = outcome(&mut ctl(folder, &format!("backup verify {url}"))).unwrap();
    assert!(verified.contains("revision 2 with 1 keys"), "{verified}");

    server.kill();
    let tenant = files(&folder.join("backups"), "db")[0]
        .ancestors()
        .nth(2)
        .unwrap()
        .to_owned();
    let forged = tenant.join(u64::MAX.to_string());
    fs::create_dir(&forged).unwrap();
    fs::write(forged.join("0000000000001-0-1-0000000000000000.db"), "").unwrap();
    server.restart();
    assert!(
        server
            .log()
            .wait_after(0, "far in the future", PATIENCE)
            .is_some()
    );
}

#[tokio::test]
async fn the_compacted_past_of_an_import_is_not_offered() {
    holdfast_only!();
    let source = Server::etcd();
    for key in ["a", "b", "b", "b"] {
        source.raw().await.put(put(key, "")).await.unwrap();
    }
    source.raw().await.compact(5).await.unwrap();
    let (folder, (options, url)) = (source.folder(), backed_up(source.folder(), &[]));
    let target = Server::start_with(options);
    wait_for_revision(list(folder, &url), 1).await;
    for (server, arguments) in [
        (&source, "save a.db"),
        (&target, "restore a.db --to-tenant=default"),
    ] {
        outcome(&mut ctl(
            folder,
            &format!("--endpoints={} snapshot {arguments}", server.endpoint()),
        ))
        .unwrap();
    }
    wait_for_revision(list(folder, &url), 5).await;
    let refused = outcome(&mut ctl(
        folder,
        &format!("backup verify {url} --revision=3"),
    ))
    .unwrap_err();
    assert!(refused.contains("no backup has revision 3"), "{refused}");
}

#[test]
#[ignore = "needs bash and awk"]
fn the_restore_drill_passes() {
    holdfast_only!();
    let ports: Vec<String> = (0..6).map(|_| free_port().to_string()).collect();
    let mut drill = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/drill"));
    drill
        .env("HOLDFAST", server_binary())
        .env("HOLDFASTCTL", holdfastctl());
    let said = outcome(drill.args(["--seconds", "3", "--ports", &ports.join(",")])).unwrap();
    assert!(said.contains("The drill has passed"), "{said}");
}

/// As under systemd: root restores for the service's user, who may not write to the parent.
#[tokio::test]
#[ignore = "needs root"]
async fn root_leaves_no_download_after_a_restore_for_another_user() {
    holdfast_only!();
    const SOMEBODY: u32 = 65_534;
    let folder = tempfile::tempdir().unwrap();
    let (folder, (options, url)) = (folder.path(), backed_up(folder.path(), &[]));
    let data = folder.join("lib/holdfast");
    fs::create_dir_all(&data).unwrap();
    fs::set_permissions(folder, fs::Permissions::from_mode(0o755)).unwrap();
    require_root();
    chown(&data, Some(SOMEBODY), Some(SOMEBODY)).unwrap();
    let _server = Server::start_with(options);
    wait_for_revision(list(folder, &url), 1).await;
    let mut restore = ctl(folder, &format!("backup restore {url} --data-dir"));
    outcome(restore.arg(&data)).unwrap();
    let count = |path: PathBuf| path.read_dir().unwrap().count();
    assert_eq!(
        (count(folder.join("lib")), count(data.join("snap"))),
        (1, 0)
    );
}
