//! A save or restore that is interrupted by a signal must leave no partial result.

use super::ctl;
use holdfast_harness::{
    PATIENCE, Running, Server, ServerOptions, eventually, free_port, holdfast_only, outcome,
    require_root, server_binary,
};
use rustix::process::{Pid, Signal, kill_process};
use std::{
    fs,
    io::{Read, Write},
    net::TcpListener,
    os::unix::fs::{chown, symlink},
    process::Command,
};

async fn terminate(running: &mut Running) {
    kill_process(Pid::from_child(&running.process), Signal::TERM).unwrap();
    fails(running).await;
}

async fn fails(running: &mut Running) {
    let has_ended = || std::future::ready(running.process.try_wait().unwrap());
    let status = eventually(PATIENCE, "the command ends", has_ended).await;
    assert!(!status.success());
}

/// Resets the signal handlers of a command, because the tests may run under `nohup`.
fn with_default_signals(command: &Command) -> Command {
    let mut env = Command::new("env");
    env.arg("--default-signal").arg(command.get_program());
    env.args(command.get_args());
    env.current_dir(command.get_current_dir().unwrap());
    let set = command.get_envs();
    env.envs(set.filter_map(|(name, value)| Some((name, value?))));
    env
}

/// Makes `listener` the command's S3 server.
fn with_store<'a>(command: &'a mut Command, listener: &TcpListener) -> &'a mut Command {
    let store = format!("http://{}", listener.local_addr().unwrap());
    command.envs([
        ("AWS_ENDPOINT", store.as_str()),
        ("AWS_ALLOW_HTTP", "true"),
        ("AWS_ACCESS_KEY_ID", "id"),
        ("AWS_SECRET_ACCESS_KEY", "secret"),
    ])
}

#[tokio::test]
async fn an_interrupted_reading_of_the_archive_leaves_no_download() {
    holdfast_only!();
    let export = "export --output=backup.db";
    for (command, signal) in [("verify", Signal::TERM), (export, Signal::HUP)] {
        let folder = tempfile::tempdir().unwrap();
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        silent.set_nonblocking(true).unwrap();
        let mut command = ctl(
            folder.path(),
            &format!("backup {command} --backup-url=s3://b"),
        );
        let command = with_store(&mut command, &silent).env("TMPDIR", folder.path());
        let mut running = Running::start(&mut with_default_signals(command));
        let _connection = eventually(PATIENCE, "it connects", async || silent.accept().ok()).await;
        let entries = || fs::read_dir(folder.path()).unwrap().flatten();
        let downloads = entries().next().expect("a directory for downloads").path();
        fs::write(downloads.join("download"), "secret").unwrap();
        // The program `timeout` also sends its signal twice.
        for _ in 0..2 {
            kill_process(Pid::from_child(&running.process), signal).unwrap();
        }
        fails(&mut running).await;
        assert_eq!(entries().count(), 0);
    }
}

#[tokio::test]
async fn an_interrupted_save_leaves_no_file() {
    let folder = tempfile::tempdir().unwrap();
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = silent.local_addr().unwrap();
    let arguments = format!("--endpoints={address} --dial-timeout=1h snapshot save backup.db");
    let mut save = Running::start(&mut ctl(folder.path(), &arguments));
    let files = || fs::read_dir(folder.path()).unwrap().count();
    let has_started = async || (files() == 1).then_some(());
    eventually(PATIENCE, "the save begins", has_started).await;
    terminate(&mut save).await;
    assert_eq!(files(), 0);
}

#[tokio::test]
async fn no_member_starts_after_a_restore_that_had_read_nothing_yet() {
    const FILE: &str = "data/snap/backup.db";
    holdfast_only!();
    let folder = tempfile::tempdir().unwrap();
    let (folder, data) = (folder.path(), folder.path().join("data"));
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let restore = "restore cluster --backup-url=s3://b --data-dir=data";
    let mut restore = Running::start(with_store(&mut ctl(folder, restore), &silent));
    let has_started = async || data.join("restoring").exists().then_some(());
    eventually(PATIENCE, "the restore begins", has_started).await;
    terminate(&mut restore).await;
    let is_free = async || fs::File::open(&data).unwrap().try_lock().ok();
    eventually(PATIENCE, "the restoring process ends, too", is_free).await;

    let url = format!("http://127.0.0.1:{}", free_port());
    let member = Running::start(Command::new(server_binary()).current_dir(folder).args([
        "--profile=etcd",
        "--data-dir=data",
        "--listen-peer-urls=",
        &format!("--listen-client-urls={url}"),
        &format!("--advertise-client-urls={url}"),
    ]));
    let refusal = member.errors.wait_after(0, "was interrupted", PATIENCE);
    assert!(refusal.is_some(), "{}", member.errors.tail(5));
    drop(member);

    // A repeated restore removes the marker and leftover downloads, but not its own input file.
    let download = tempfile::NamedTempFile::new_in(data.join("snap")).unwrap();
    let source = Server::etcd();
    let save = format!("--endpoints={} snapshot save {FILE}", source.endpoint());
    outcome(&mut ctl(folder, &save)).unwrap();
    let repeat = format!("snapshot restore {FILE} --profile=etcd --data-dir=data");
    outcome(&mut ctl(folder, &repeat)).unwrap();
    assert!(!data.join("restoring").exists() && !download.path().exists());
    assert!(folder.join(FILE).exists());
    Server::start_with(ServerOptions::etcd().data(data));
}

/// The owner of the parent can replace the data directory by a link at any time.
#[tokio::test]
#[ignore = "needs root"]
async fn a_restore_by_root_follows_no_link_of_another_user() {
    const OTHER_UID: Option<u32> = Some(65_534);
    holdfast_only!();
    let folder = tempfile::tempdir().unwrap();
    let (folder, data) = (folder.path(), folder.path().join("data"));
    require_root();
    chown(folder, OTHER_UID, OTHER_UID).unwrap();
    let refusal = outcome(&mut ctl(folder, "snapshot restore file --data-dir=data")).unwrap_err();
    assert!(refusal.contains("belongs to another user"), "{refusal}");
    fs::create_dir(&data).unwrap();
    chown(&data, OTHER_UID, OTHER_UID).unwrap();
    let of_root = tempfile::tempdir().unwrap();
    fs::write(of_root.path().join("file"), "").unwrap();

    // While the restore waits for S3, its directory is replaced by a link to a directory of root.
    // The cleanup after the failure must not follow that link.
    let store = TcpListener::bind("127.0.0.1:0").unwrap();
    store.set_nonblocking(true).unwrap();
    let mut restore = ctl(
        folder,
        "restore cluster --backup-url=s3://b --data-dir=data",
    );
    let mut restore = Running::start(with_store(&mut restore, &store));
    let accepted = eventually(PATIENCE, "it connects", async || store.accept().ok());
    let (mut connection, _) = accepted.await;
    fs::rename(&data, folder.join("moved")).unwrap();
    symlink(of_root.path(), &data).unwrap();
    assert!(connection.read(&mut [0; 4096]).unwrap() > 0);
    let refusal = b"HTTP/1.1 403 Forbidden\r\ncontent-length: 0\r\n\r\n";
    connection.write_all(refusal).unwrap();
    fails(&mut restore).await;
    assert!(of_root.path().join("file").exists());
}
