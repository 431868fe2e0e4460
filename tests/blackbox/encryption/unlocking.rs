//! Starts and restores with the right key, a wrong one and none.

use super::{KeyFile, VALUE, check_value, files, start_with_value, status};
use aws_lc_rs::encoding::{AsDer, Pkcs8V1Der, PublicKeyX509Der};
use aws_lc_rs::rsa::{KeySize, PrivateDecryptingKey};
use base64::{Engine, engine::general_purpose::STANDARD};
use holdfast_harness::security::{holdfastctl, holds, snapshot};
use holdfast_harness::{
    PATIENCE, Running, Server, ServerOptions, eventually, free_port, holdfast_only, outcome,
    server_binary,
};
use rustix::process::{Pid, Signal, kill_process};
use std::{fs, os::unix::net::UnixDatagram, path::Path, process::Command};

#[track_caller]
fn check_refused_unchanged(data: &Path, options: ServerOptions, text: &str) {
    let before = files(data);
    let exit = Server::refusal(options.data(data.to_owned()));
    assert!(exit.failed() && exit.logged(text), "{exit:#?}");
    assert!(files(data) == before, "a file has changed: {text}");
}

#[tokio::test]
async fn a_wrong_or_missing_key_is_explained_and_changes_no_file() {
    holdfast_only!();
    let (right, wrong) = (KeyFile::new(&[1]), KeyFile::new(&[2]));
    let mut server = start_with_value(right.options()).await;
    server.kill();
    let (data, plain) = (server.data_dir(), ServerOptions::new().unencrypted());
    check_refused_unchanged(&data, wrong.options(), "does not open the data directory");
    fs::remove_file(&wrong.path).unwrap();
    check_refused_unchanged(&data, wrong.options(), wrong.path.to_str().unwrap());
    check_refused_unchanged(&data, plain.clone(), "is encrypted: give --encryption-key");

    // A key file must not lie in the data directory, even behind a link.
    fs::copy(&right.path, data.join("inside.key")).unwrap();
    std::os::unix::fs::symlink(data.join("inside.key"), &wrong.path).unwrap();
    check_refused_unchanged(&data, wrong.options(), "which is inside");
    let backup_key = format!("--backup-key-file={}", wrong.path.display());
    check_refused_unchanged(&data, right.options().flag(backup_key), "which is inside");
    // A key that is given in place of its path must not be logged.
    let digits = "5a".repeat(32);
    let exit = Server::refusal(ServerOptions::new().flag(format!("--encryption-key={digits}")));
    assert!(
        exit.logged("give the path") && !exit.logged(&digits),
        "{exit:#?}"
    );

    // A missing keyring is not created anew.
    fs::rename(data.join("keyring"), data.join("saved")).unwrap();
    fs::remove_file(data.join("keyring-copy")).unwrap();
    for options in [right.options(), plain] {
        check_refused_unchanged(&data, options, "keyring-copy are missing");
    }
    fs::rename(data.join("saved"), data.join("keyring")).unwrap();
    server.restart();
    check_value(&server.raw().await).await;
}

#[tokio::test]
async fn a_first_start_waits_for_its_key_service_and_can_be_stopped_and_repeated() {
    holdfast_only!();
    let folder = tempfile::tempdir().unwrap();
    let [data, notify, plugin] = ["data", "notify", "plugin"].map(|name| folder.path().join(name));
    let systemd = UnixDatagram::bind(&notify).unwrap();
    systemd.set_read_timeout(Some(PATIENCE)).unwrap();
    let url = format!("http://127.0.0.1:{}", free_port());
    let mut command = Command::new(server_binary());
    command
        .env("NOTIFY_SOCKET", &notify)
        .arg("--profile=etcd")
        .args([
            format!("--data-dir={}", data.display()),
            format!("--listen-client-urls={url}"),
            format!("--advertise-client-urls={url}"),
            format!("--encryption-key=kms:{}", plugin.display()),
        ]);
    let mut waiting = Running::start(&mut command);
    let line = waiting
        .errors
        .wait_after(0, "waiting for the root key", PATIENCE);
    assert!(line.is_some(), "{}", waiting.errors.tail(10));
    let mut message = [0; 1024];
    let length = systemd.recv(&mut message).unwrap();
    assert!(message[..length].starts_with(b"STATUS=waiting for the root key"));
    kill_process(Pid::from_child(&waiting.process), Signal::TERM).unwrap();
    let ended = || std::future::ready(waiting.process.try_wait().unwrap());
    assert!(
        eventually(PATIENCE, "the server ends", ended)
            .await
            .success()
    );
    Server::start_with(ServerOptions::new().data(data));
}

/// The public and the private key in PEM.
fn recovery_key_pair() -> [String; 2] {
    let key = PrivateDecryptingKey::generate(KeySize::Rsa2048).unwrap();
    let public: PublicKeyX509Der<'static> = key.public_key().as_der().unwrap();
    let private: Pkcs8V1Der<'static> = key.as_der().unwrap();
    let pem = |kind: &str, der: &[u8]| {
        let lines = Vec::from_iter(der.chunks(48).map(|line| STANDARD.encode(line))).join("\n");
        format!("-----BEGIN {kind} KEY-----\n{lines}\n-----END {kind} KEY-----\n")
    };
    [
        pem("PUBLIC", public.as_ref()),
        pem("PRIVATE", private.as_ref()),
    ]
}

#[tokio::test]
async fn the_recovery_key_replaces_a_lost_root_key() {
    holdfast_only!();
    let (keys, [public, private]) = (KeyFile::new(&[1]), recovery_key_pair());
    let public = format!(
        "--encryption-recovery-key-file={}",
        keys.write("public.pem", &public)
    );
    let both = format!(
        "{},recovery:{}",
        keys.flag(),
        keys.write("private.pem", &private)
    );
    let mut server = start_with_value(keys.options()).await;
    server.kill();
    server.restart_with(keys.options().flag(&public));
    assert_ne!(status(&server.admin().await).await.recovery_key, "");

    server.kill();
    keys.set(&[2]);
    server.restart_with(ServerOptions::new().flag(&both).flag(&public));
    server.kill();
    server.restart_with(keys.options());
    check_value(&server.raw().await).await;

    // The last start has removed the recovery key.
    server.kill();
    keys.set(&[3]);
    check_refused_unchanged(
        &server.data_dir(),
        ServerOptions::new().flag(both),
        "does not open",
    );
}

#[tokio::test]
async fn a_restore_encrypts_with_the_key_and_says_so_without_it() {
    holdfast_only!();
    let (keys, server) = (
        KeyFile::new(&[1]),
        start_with_value(ServerOptions::new()).await,
    );
    fs::write(
        server.folder().join("saved.db"),
        snapshot(&server.raw().await).await,
    )
    .unwrap();
    for (name, flag) in [("not encrypted", None), ("encrypted", Some(keys.flag()))] {
        let mut restore = Command::new(holdfastctl());
        restore.current_dir(server.folder()).args([
            "snapshot",
            "restore",
            "saved.db",
            "--data-dir",
            name,
        ]);
        let output = outcome(restore.args(&flag)).unwrap();
        assert!(
            output.contains(&format!("The directory is {name}")),
            "{output}"
        );
        let written = files(&server.folder().join(name));
        assert_eq!(
            written.values().any(|bytes| holds(bytes, VALUE.as_bytes())),
            flag.is_none()
        );
    }
    let restored = Server::start_with(keys.options().data(server.folder().join("encrypted")));
    check_value(&restored.admin().await).await;
}

#[tokio::test]
async fn a_key_with_an_unencrypted_directory_stops_the_start_and_changes_no_file() {
    holdfast_only!();
    let key = KeyFile::new(&[1]);
    let mut server = start_with_value(ServerOptions::new().unencrypted()).await;
    server.terminate();
    let data = server.data_dir();
    check_refused_unchanged(&data, key.options(), "replace the members one by one");

    // Without its identity, the directory is like that of an interrupted first start.
    let identity = server.folder().join("saved-identity");
    fs::rename(data.join("identity"), &identity).unwrap();
    let exit = Server::refusal(key.options().data(data.clone()));
    assert!(exit.logged("has files of an earlier start"), "{exit:#?}");
    assert!(!data.join("keyring").exists());
    fs::rename(identity, data.join("identity")).unwrap();

    server.restart();
    check_value(&server.raw().await).await;
}
