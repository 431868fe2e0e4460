//! The continuous backup into a directory, the *archive*. For each tenant, the archive has
//! *chains*: a full backup, followed by the later changes.

use super::{all_keys, ctl, import::Importer, with_history};
use holdfast_harness::{
    PATIENCE, Running, Server, ServerOptions, encryption_key_flag, eventually, free_port,
    holdfast_only, http_get, outcome, require_root,
    security::holdfastctl,
    server_binary,
    wire::{del, put, revision},
};
use holdfast_proto::admin::{ImportFenceRequest, import_client::ImportClient};
use holdfast_proto::mvccpb::KeyValue;
use serde_json::Value;
use std::{
    fs,
    os::unix::fs::{PermissionsExt, chown},
    path::{Path, PathBuf},
    process::Command,
};

/// In the order of [`Server::roots`].
pub(super) const TENANTS: [&str; 3] = ["default", "inside", "neighbour"];

/// The chains of the last timeline in `backup list`, once the last one has reached `revision`.
pub(super) async fn wait_for_revision(list: impl Fn() -> Command, revision: i64) -> Vec<Value> {
    let listed = || async {
        let output = outcome(list().args(["-w", "json"])).ok()?;
        let chains = serde_json::from_str::<Value>(&output).unwrap()["timelines"]
            .as_array()?
            .last()?["chains"]
            .as_array()?
            .clone();
        (chains.last()?["last_revision"].as_i64()? >= revision).then_some(chains)
    };
    eventually(3 * PATIENCE, "the backup has the revision", listed).await
}

/// Returns a function that builds the command `backup list` with `flags`.
pub(super) fn list(folder: &Path, flags: &str) -> impl Fn() -> Command {
    move || ctl(folder, &format!("backup list {flags}"))
}

/// Starts a server on what a restore makes, with profile `etcd`.
pub(super) fn restored(folder: &Path, restore: &mut Command) -> Result<Server, String> {
    let data = folder.join("restored");
    let _ = fs::remove_dir_all(&data);
    restore.arg(encryption_key_flag(folder));
    outcome(restore.arg("--profile=etcd").arg("--data-dir").arg(&data))?;
    Ok(Server::start_with(ServerOptions::etcd().data(data)))
}

/// Like [`restored`], but with profile `strict`.
pub(super) fn restored_platform(folder: &Path, restore: &mut Command) -> Result<Server, String> {
    let data = folder.join("restored");
    let _ = fs::remove_dir_all(&data);
    restore.arg(encryption_key_flag(folder));
    outcome(restore.arg("--data-dir").arg(&data))?;
    Ok(Server::start_with(
        ServerOptions::new().idle_neighbour().data(data),
    ))
}

/// Starts a server whose tenant `default` is what `backup export` writes, with its history.
pub(super) fn exported(folder: &Path, export: &mut Command) -> Server {
    let _ = fs::remove_file(folder.join("exported.db"));
    outcome(export.arg("--output=exported.db")).unwrap();
    let mut restore = ctl(folder, "restore cluster exported.db");
    restored_platform(folder, with_history(&mut restore)).unwrap()
}

/// All files below a folder, which may be deleted meanwhile.
pub(super) fn files(folder: &Path) -> Vec<PathBuf> {
    let entries = folder.read_dir().into_iter().flatten().flatten();
    let below = |path: PathBuf| {
        if path.is_file() {
            vec![path]
        } else {
            files(&path)
        }
    };
    entries.flat_map(|entry| below(entry.path())).collect()
}

/// The directory of the only timeline.
pub(super) fn timeline(folder: &Path) -> PathBuf {
    folder
        .join("backups/format-3")
        .read_dir()
        .unwrap()
        .next()
        .unwrap()
        .unwrap()
        .path()
}

/// The full backups and large increments of the tenant with this UID, in the only timeline.
pub(super) fn tenant_files(folder: &Path, uid: &str) -> Vec<PathBuf> {
    files(&timeline(folder).join("files").join(uid))
}

/// The full backups of the list of tenants, in the only timeline.
pub(super) fn tenant_list_files(folder: &Path) -> Vec<PathBuf> {
    files(&timeline(folder).join("files/tenants"))
}

/// Writes a key in each tenant, and returns the keys of all.
async fn write_all(server: &Server, key: &str) -> Vec<Vec<KeyValue>> {
    for (raw, name) in server.roots().await.iter().zip(TENANTS) {
        raw.put(put(key, name)).await.unwrap();
    }
    read_all(server).await
}

async fn read_all(server: &Server) -> Vec<Vec<KeyValue>> {
    let mut all = Vec::new();
    for raw in server.roots().await {
        all.push(all_keys(&raw).await);
    }
    all
}

async fn metric(server: &Server, name: &str) -> f64 {
    let page = http_get(server.port(), "/metrics").await.body;
    page.lines()
        .find_map(|line| line.strip_prefix(name)?.trim().parse().ok())
        .unwrap()
}

/// Adds an encrypted backup into `folder/backups` to `options`. Also returns the flags for the
/// archive's URL and key, separated by a space.
fn backed_up(folder: &Path, options: ServerOptions) -> (ServerOptions, String) {
    let key = format!(
        "--backup-key={}",
        holdfast_certs::backup_key_in(folder).unwrap().display()
    );
    let (options, url) = backed_up_without_key(folder, options.flag(&key));
    (options, format!("{url} {key}"))
}

fn backed_up_without_key(folder: &Path, options: ServerOptions) -> (ServerOptions, String) {
    let url = format!("--backup-url=file://{}/backups", folder.display());
    (
        options
            .idle_neighbour()
            .flag(&url)
            .flag("--backup-interval=200ms"),
        url,
    )
}

#[tokio::test]
async fn compactions_and_restarts_leave_no_gap() {
    holdfast_only!();
    let folder = tempfile::tempdir().unwrap();
    let (folder, (options, url)) = (
        folder.path(),
        backed_up_without_key(folder.path(), ServerOptions::new().unencrypted()),
    );
    let (mut server, inside) = (
        Server::start_with(options),
        format!("{url} --tenant=inside"),
    );
    let (endpoint, long_key) = (server.endpoint(), "k".repeat(3_000));
    for arguments in [
        "add large".to_owned(),
        format!("grant-permission large read {long_key}"),
    ] {
        outcome(&mut ctl(
            folder,
            &format!("--endpoints={endpoint} role {arguments}"),
        ))
        .unwrap();
    }
    let (mut states, mut chains) = (Vec::new(), Vec::new());
    for round in 0..2 {
        let raw = server.raw().await;
        // Once this write is in the archive, the member has found the chain to continue.
        raw.put(put("round", &round.to_string())).await.unwrap();
        wait_for_revision(list(folder, &inside), raw.revision().await).await;
        // The backup must get this key, although the key is deleted and compacted at once.
        let written = raw.put(put("short", "")).await.unwrap();
        states.push((revision(&written.header), all_keys(&raw).await));
        raw.delete(del("short")).await.unwrap();
        let last = revision(&raw.put(put("k", "")).await.unwrap().header);
        raw.compact(last).await.unwrap();
        chains = wait_for_revision(list(folder, &inside), last).await;
        assert_eq!(chains.len(), 1, "{chains:?}");
        server.kill();
        server.restart();
    }
    server.terminate();
    // The unchanged role was uploaded only once.
    let objects = files(&timeline(folder));
    let has_role =
        |path: &&PathBuf| String::from_utf8_lossy(&fs::read(path).unwrap()).contains(&long_key);
    assert_eq!(objects.iter().filter(has_role).count(), 1);
    let backup = |arguments: &str| ctl(folder, &format!("{arguments} {url}"));
    // The revisions that the member has compacted can be restored.
    for (revision, keys) in states {
        let mut export = backup(&format!("backup export --tenant=inside --at={revision}"));
        let restored = exported(folder, &mut export);
        assert_eq!(all_keys(&restored.admin().await).await, keys);
    }

    // A missing object fails `verify` and `restore`, unless its tenant is excluded.
    outcome(&mut backup("backup verify")).unwrap();
    let objects = tenant_files(folder, chains[0]["uid"].as_str().unwrap());
    fs::remove_file(&objects[0]).unwrap();
    let missing = format!(
        "{}: it is missing",
        objects[0].file_name().unwrap().display()
    );
    for command in ["backup verify", "restore cluster --data-dir=data"] {
        let output = outcome(&mut backup(command)).unwrap_err();
        assert!(
            output.contains("Tenant inside") && output.contains(&missing),
            "{output}"
        );
        outcome(backup(command).arg("--exclude=inside")).unwrap();
    }

    // A timeline has only files while its first full backups are uploaded.
    fs::remove_dir_all(timeline(folder).join("stream")).unwrap();
    let output = outcome(&mut backup("backup list")).unwrap_err();
    assert!(output.contains("until the first backup"), "{output}");
}

#[tokio::test]
async fn a_clean_stop_uploads_the_last_writes() {
    holdfast_only!();
    let folder = tempfile::tempdir().unwrap();
    let (folder, (_, url)) = (
        folder.path(),
        backed_up(folder.path(), ServerOptions::new()),
    );
    let options = url
        .split(' ')
        .fold(ServerOptions::new().idle_neighbour(), |options, flag| {
            options.flag(flag)
        });
    let mut server = Server::start_with(options.flag("--backup-interval=1h"));
    let verify = async || {
        outcome(&mut ctl(
            folder,
            &format!("backup verify {url} --tenant=default"),
        ))
        .ok()
    };
    eventually(3 * PATIENCE, "the first round is over", verify).await;
    let keys = write_all(&server, "last").await;
    server.terminate();
    let restored = restored_platform(folder, &mut ctl(folder, &format!("restore cluster {url}")));
    assert_eq!(read_all(&restored.unwrap()).await, keys);
}

#[tokio::test]
async fn each_restore_has_its_own_cluster_id_timeline_and_revisions() {
    holdfast_only!();
    let folder = tempfile::tempdir().unwrap();
    let (folder, (options, url)) = (
        folder.path(),
        backed_up(folder.path(), ServerOptions::new()),
    );
    let mut server = Server::start_with(options);
    let keys = write_all(&server, "k").await;
    server.terminate();
    let first = timeline(folder).file_name().unwrap().display().to_string();
    let restore = format!("restore cluster {url} --timeline={first}");
    let mut headers = Vec::new();
    for _ in 0..2 {
        fs::remove_dir_all(server.data_dir()).unwrap();
        outcome(
            ctl(folder, &restore)
                .arg(encryption_key_flag(folder))
                .arg("--data-dir")
                .arg(server.data_dir()),
        )
        .unwrap();
        server.restart();
        assert_eq!(read_all(&server).await, keys);
        for raw in server.roots().await {
            headers.push(raw.put(put("lost", "")).await.unwrap().header.unwrap());
        }
        server.terminate();
    }
    // Headers 0 to 2 are those of the three tenants after the first restore, 3 to 5 after the
    // second.
    assert_ne!(headers[0].cluster_id, headers[3].cluster_id);
    let revisions: Vec<i64> = headers.iter().map(|header| header.revision).collect();
    assert_eq!(revisions, [[revisions[0]; 3], [revisions[3]; 3]].concat());
    assert!(
        revisions[0] > 1_000_000 && revisions[3] > revisions[0],
        "{revisions:?}"
    );
    let listed = outcome(&mut list(folder, &url)()).unwrap();
    assert_eq!(
        listed.matches(&format!("from timeline {first}")).count(),
        2,
        "{listed}"
    );
}

#[tokio::test]
async fn a_cluster_that_is_founded_again_or_forced_has_another_timeline() {
    holdfast_only!();
    let folder = tempfile::tempdir().unwrap();
    let (folder, (options, url)) = (
        folder.path(),
        backed_up(folder.path(), ServerOptions::new()),
    );
    // The same names and URLs give the same cluster id, tenant numbers and revisions.
    let mut lost = Server::start_with(options.clone());
    let keys = write_all(&lost, "first").await;
    lost.terminate();
    let first = timeline(folder);
    let mut server = Server::start_with(options.clone());
    write_all(&server, "second").await;
    server.terminate();
    server.restart_with(options.flag("--force-new-cluster"));
    server.terminate();
    assert_eq!(first.parent().unwrap().read_dir().unwrap().count(), 3);

    let restore = || ctl(folder, &format!("restore cluster {url}"));
    assert!(
        restored_platform(folder, &mut restore())
            .is_err_and(|output| output.contains("--timeline"))
    );
    let restored = restored_platform(
        folder,
        restore().arg("--timeline").arg(first.file_name().unwrap()),
    );
    assert_eq!(read_all(&restored.unwrap()).await, keys);
}

#[tokio::test]
async fn an_archive_that_fails_shows_in_the_metrics_and_stops_no_write() {
    holdfast_only!();
    let folder = tempfile::tempdir().unwrap();
    let (folder, (options, url)) = (
        folder.path(),
        backed_up(folder.path(), ServerOptions::etcd()),
    );
    fs::write(folder.join("backups"), "not a directory").unwrap();
    // The directory of the backups is replaced while the server runs.
    let options = options.flag(format!("--sandbox-writable-paths={}", folder.display()));
    let server = Server::start_with(options);
    server.raw().await.put(put("k", "")).await.unwrap();
    let metric = |name| metric(&server, name);
    let is_late = || async { (metric("holdfast_backup_age_seconds").await > 1.0).then_some(()) };
    eventually(PATIENCE, "the age grows", is_late).await;
    let status = format!("--endpoints={} status", server.endpoint());
    let has_error = async || {
        let output = String::from_utf8(ctl(folder, &status).output().unwrap().stdout).unwrap();
        output
            .contains("The continuous backup has failed")
            .then_some(output)
    };
    let output = eventually(PATIENCE, "the status has the error", has_error).await;
    assert!(
        output.contains("Critical") && output.contains("Backup lag: unknown"),
        "{output}"
    );
    assert!(metric("holdfast_backup_failures_total").await > 0.0);
    // The backup resumes once its directory can be created.
    fs::remove_file(folder.join("backups")).unwrap();
    wait_for_revision(list(folder, &url), 2).await;
    let is_current = || async { (metric("holdfast_backup_age_seconds").await < 1.0).then_some(()) };
    eventually(PATIENCE, "the age falls", is_current).await;

    // Invalid backup settings prevent the start.
    for (flag, reason) in [
        ("--backup-url=s4://b", "must be file://"),
        ("--backup-url=file:///b", "needs --backup-key"),
        ("--backup-interval=1s", "needs --backup-url"),
    ] {
        assert!(
            Server::refusal(ServerOptions::etcd().flag(flag)).logged(reason),
            "{flag}"
        );
    }
}

/// Shares such as SMB refuse hard links.
#[tokio::test]
#[cfg(target_os = "linux")]
async fn an_archive_needs_no_hard_links() {
    holdfast_only!();
    let share = holdfast_harness::fault_disk::FaultDisk::new();
    let folder = share.data().with_file_name("share");
    fs::create_dir_all(&folder).unwrap();
    let (mut options, url) = backed_up(&folder, ServerOptions::new());
    for (name, value) in share.environment() {
        options = options.env(name, &value);
    }
    let mut server = Server::start_with(options.env("FAULT_DISK_NO_HARD_LINKS", "1"));
    let keys = write_all(&server, "k").await;
    server.terminate();
    let mut restore = ctl(&folder, &format!("restore cluster {url}"));
    let restored = restored_platform(&folder, &mut restore).unwrap();
    assert_eq!(read_all(&restored).await, keys);
}

#[tokio::test]
async fn lost_backups_are_made_again() {
    holdfast_only!();
    let folder = tempfile::tempdir().unwrap();
    let (folder, (options, url)) = (
        folder.path(),
        backed_up(folder.path(), ServerOptions::new()),
    );
    // The directory of the backups is replaced while the server runs.
    let options = options.flag(format!("--sandbox-writable-paths={}", folder.display()));
    let server = Server::start_with(options.flag("--backup-full-interval=1s"));
    write_all(&server, "k").await;
    let has_all = async || {
        let output = outcome(&mut ctl(folder, &format!("backup verify {url}"))).ok()?;
        (output.matches("revision 2 with 1 keys").count() == TENANTS.len()).then_some(())
    };
    eventually(3 * PATIENCE, "all tenants have backups", has_all).await;
    fs::rename(folder.join("backups"), folder.join("gone")).unwrap();
    eventually(3 * PATIENCE, "all have backups again", has_all).await;
}

#[tokio::test]
async fn the_compacted_history_of_an_import_cannot_be_restored() {
    holdfast_only!();
    let source = Server::etcd();
    for key in ["a", "b", "b", "b"] {
        source.raw().await.put(put(key, "")).await.unwrap();
    }
    source.raw().await.compact(5).await.unwrap();
    let (folder, (options, url)) = (
        source.folder(),
        backed_up(source.folder(), ServerOptions::etcd()),
    );
    let target = Server::start_with(options);
    wait_for_revision(list(folder, &url), 1).await;
    let (from, to) = (source.endpoint(), target.endpoint());
    let migrate = |step: &str| ctl(folder, &format!("--endpoints={to} migrate {step}"));
    let running = Running::start(&mut migrate(&format!("start --from={from}")));
    running.wait_for_line("Following the source");
    outcome(&mut migrate("finish")).unwrap();
    wait_for_revision(list(folder, &url), 5).await;
    let refused = outcome(&mut ctl(folder, &format!("backup verify {url} --at=3"))).unwrap_err();
    assert!(refused.contains("no backup has revision 3"), "{refused}");
}

#[test]
#[ignore = "needs bash and awk"]
fn the_restore_drill_passes() {
    holdfast_only!();
    let ports: Vec<String> = (0..6).map(|_| free_port().to_string()).collect();
    let mut drill = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/drills/restore"));
    drill
        .env("HOLDFAST", server_binary())
        .env("HOLDFASTCTL", holdfastctl());
    let output = outcome(drill.args(["--seconds", "3", "--ports", &ports.join(",")])).unwrap();
    assert!(output.contains("The drill has passed"), "{output}");
}

/// As under systemd: root restores for the service's user, who may not write to the parent.
#[tokio::test]
#[ignore = "needs root"]
async fn root_leaves_no_download_after_a_restore_for_another_user() {
    holdfast_only!();
    const OTHER_UID: u32 = 65_534;
    let folder = tempfile::tempdir().unwrap();
    let (folder, (options, url)) = (
        folder.path(),
        backed_up(folder.path(), ServerOptions::etcd()),
    );
    let data = folder.join("lib/holdfast");
    fs::create_dir_all(&data).unwrap();
    fs::set_permissions(folder, fs::Permissions::from_mode(0o755)).unwrap();
    require_root();
    chown(&data, Some(OTHER_UID), Some(OTHER_UID)).unwrap();
    let _server = Server::start_with(options);
    wait_for_revision(list(folder, &url), 1).await;
    let mut restore = ctl(folder, &format!("restore cluster {url} --data-dir"));
    outcome(restore.arg(&data).arg(encryption_key_flag(folder))).unwrap();
    let count = |path: PathBuf| path.read_dir().unwrap().count();
    assert_eq!(
        (count(folder.join("lib")), count(data.join("snap"))),
        (1, 0)
    );
}

#[tokio::test]
async fn the_fence_of_default_survives_restores() {
    holdfast_only!();
    let folder = tempfile::tempdir().unwrap();
    let (folder, (options, url)) = (
        folder.path(),
        backed_up(folder.path(), ServerOptions::etcd()),
    );
    let mut server = Server::start_with(options);
    let fence = ImportFenceRequest {
        target: "elsewhere".to_owned(),
        lift: false,
    };
    // A fence closes the tenant's connections, possibly before its own response is sent.
    let _ = ImportClient::new(server.raw().await.carrier)
        .import_fence(fence)
        .await;
    let endpoint = server.endpoint();
    let online = |line: &str| ctl(folder, &format!("--endpoints={endpoint} {line}"));
    let status = String::from_utf8(online("status").output().unwrap().stdout).unwrap();
    assert!(
        status.contains("Critical") && status.contains("a fence in tenant default"),
        "{status}"
    );
    outcome(&mut online("snapshot save all.db")).unwrap();
    server.terminate();
    for source in ["all.db", &url] {
        let command = |verb| ctl(folder, &format!("{verb} {source} --tenant=default"));
        assert!(
            outcome(&mut command("backup verify"))
                .unwrap()
                .contains("fenced by a migration")
        );
        let restored = restored(folder, &mut command("restore cluster")).unwrap();
        let refusal = restored.raw().await.put(put("k", "")).await.unwrap_err();
        assert!(refusal.message().contains("is fenced"), "{refusal}");
    }
}

#[tokio::test]
async fn a_restore_does_not_empty_an_importing_tenant() {
    holdfast_only!();
    let folder = tempfile::tempdir().unwrap();
    let (folder, (options, url)) = (
        folder.path(),
        backed_up(folder.path(), ServerOptions::new()),
    );
    let mut server = Server::start_with(options);
    Importer::begin(&server.raw().await).await.unwrap();
    server.terminate();
    let backup = |line: &str| outcome(&mut ctl(folder, &format!("{line} {url}")));
    assert!(
        backup("backup verify")
            .unwrap()
            .contains("import was not finished")
    );
    assert!(
        backup("restore cluster --data-dir=data")
            .unwrap_err()
            .contains("unfinished import")
    );
    backup("restore cluster --data-dir=data --exclude=inside").unwrap();
}
