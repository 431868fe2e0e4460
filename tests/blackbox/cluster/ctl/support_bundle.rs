//! Tests of `holdfastctl support-bundle`, whose archive must have diagnostics but no secrets.

use super::{Ctl, Programs, failure, mode};
use holdfast_certs::Ca;
use holdfast_harness::{
    AuthServer, ROOT_PASSWORD, Running, Server, ServerOptions,
    cluster::{Cluster, ClusterOptions, Tenant},
    holdfast_only, outcome, password_of, require_program, require_root, server_binary,
    wire::put,
};
use std::{
    fs, io,
    os::unix::{fs::PermissionsExt, process::CommandExt},
    path::Path,
    process::Command,
};

/// Runs the command in `dir`, and returns what it prints.
fn bundle(ctl: &Ctl, dir: &Path, flags: &str) -> String {
    let mut command = ctl.command(&format!("support-bundle b.tar.gz {flags}"));
    outcome(command.current_dir(dir)).unwrap()
}

/// The contents of the archive's files whose names end with `name`.
#[track_caller]
fn extract(dir: &Path, name: &str) -> String {
    let file = fs::File::open(dir.join("b.tar.gz")).unwrap();
    let mut archive = tar::Archive::new(flate2::read::GzDecoder::new(file));
    let entries = archive.entries().unwrap().map(Result::unwrap);
    let texts: Vec<_> = entries
        .filter(|entry| entry.path_bytes().ends_with(name.as_bytes()))
        .map(|entry| io::read_to_string(entry).unwrap())
        .collect();
    assert!(!texts.is_empty(), "the bundle has no file {name}");
    texts.concat()
}

#[tokio::test]
async fn a_bundle_has_diagnostics_and_no_secret() {
    holdfast_only!();
    let folder = tempfile::tempdir().unwrap();
    let dir = folder.path();
    let (s3_secret, s3_id, value) = ("s3/Secret+0f-the-test", "id-0f-the-test", "v4lue-0f-a-key");
    let options = ServerOptions::platform()
        .flag("--log-level=debug")
        .flag("--max-txn-ops=4321")
        .env("AWS_SECRET_ACCESS_KEY", s3_secret)
        .env("AWS_ACCESS_KEY_ID", s3_id);
    let auth_server = AuthServer::start_with(options).await;
    auth_server.add_user("alice", &[]).await;
    auth_server.root.put(put("key", value)).await.unwrap();
    let anonymous = auth_server.anonymous();
    let password = password_of("alice");
    let token = anonymous.authenticate("alice", &password).await.unwrap();
    let key = Ca::for_tenant("a").unwrap().key_pem();
    let (in_file, in_url) = ("f1le-secret", "ur1-secret");
    let settings = format!(
        "ETCD_DISCOVERY_PASSWORD=\"{in_file}\"\nHOLDFAST_BACKUP_URL=s3://id:{in_url}@bucket/a\n"
    );
    fs::write(dir.join("env"), settings).unwrap();
    // The server's own log, and what scripts around it may have added.
    let log = format!(
        "{}\nlogin with {ROOT_PASSWORD}, {in_file}, {s3_id} and {s3_secret}\n\
         {{\"password\":\"{password}\"}}\ncurl -H 'Authorization: {token}'\n{token}\n{key}the end\n",
        auth_server.server.log().lines().join("\n")
    );
    fs::write(dir.join("log"), log).unwrap();

    let (ctl, pid) = (
        Ctl::ours(&auth_server.server.endpoint()),
        auth_server.server.pid(),
    );
    let flags = format!("--pid {pid} --env-file env --log-file log,lost");
    let ctl = ctl.logged_in("root", ROOT_PASSWORD);
    let output = bundle(&ctl, dir, &flags);
    assert_eq!(mode(&dir.join("b.tar.gz")), 0o600);
    for (name, text) in [
        ("versions.txt", "holdfastctl "),
        ("status.json", "\"raftTerm\""),
        ("members.json", "peerURLs"),
        ("alarms.json", "header"),
        ("health.json", "true"),
        ("metrics.txt", "etcd_server_has_leader"),
        (&format!("process-{pid}.txt"), " 4321 "),
        ("logs/1-log", "ready to serve"),
        ("logs/1-log", "the end"),
        ("missing.txt", "logs/2-lost: cannot read lost: No such file"),
    ] {
        assert!(extract(dir, name).contains(text), "{name} lacks {text}");
    }
    assert!(output.contains("logs/2-lost: cannot read lost"), "{output}");
    let everything = extract(dir, "") + &output;
    let secrets = [
        ROOT_PASSWORD,
        &password,
        &token,
        s3_secret,
        s3_id,
        value,
        in_file,
        in_url,
    ];
    let key_lines = key.lines().filter(|line| !line.starts_with('-'));
    for secret in secrets.into_iter().chain(key_lines) {
        assert!(!everything.contains(secret), "{secret} is in the bundle");
    }
    let (code, errors) = failure(ctl.command("support-bundle b.tar.gz").current_dir(dir));
    assert!(code == 1 && errors.contains("already exists"), "{errors}");
}

#[test]
fn neither_a_known_secret_nor_a_forged_key_mark_hides_other_text() {
    let server = Server::start();
    let folder = tempfile::tempdir().unwrap();
    let dir = folder.path();
    // These secrets equal the patterns by which other secrets are recognised.
    fs::write(
        dir.join("env"),
        "A_TOKEN=PASSWORD\nB_TOKEN=eyJh\nC_TOKEN=s3://\n",
    )
    .unwrap();
    // A client can put the marks of a private key into the log, to have the lines between removed.
    let marks = ["END", "BEGIN", "END", "BEGIN"]
        .map(|mark| {
            format!("{{\"user\":\"-----{mark} PRIVATE KEY-----\"}}\n{{\"msg\":\"disk failed\"}}\n")
        })
        .concat();
    let secrets = "DB_PASSWORD=hunter2 eyJhbGciOiJFZERTQSJ9.e30.c2ln s3://id:hunter3@b\n";
    fs::write(dir.join("log"), format!("{marks}{secrets}")).unwrap();
    bundle(
        &Ctl::ours(&server.endpoint()),
        dir,
        "--env-file env --log-file log",
    );
    let rest = "DB_[redacted]=[redacted] [redacted] [redacted]@b\n";
    assert_eq!(extract(dir, "1-log"), format!("{marks}{rest}"));
}

#[test]
fn a_process_with_the_name_of_a_server_removes_no_text() {
    check_impostor(false);
}

#[test]
#[ignore = "needs root"]
fn a_process_with_the_name_of_a_server_neither_removes_text_nor_gains_rights() {
    check_impostor(true);
}

/// Runs `cat` under the name `holdfast`. Its environment declares a log line to be a secret, and
/// names a private file as its configuration. Neither may affect the bundle.
fn check_impostor(is_other_user: bool) {
    holdfast_only!();
    const NOBODY: u32 = 65534;
    let server = Server::start();
    let folder = tempfile::tempdir().unwrap();
    let dir = folder.path();
    let set_mode = |path: &Path, mode| fs::set_permissions(path, PermissionsExt::from_mode(mode));
    set_mode(dir, 0o755).unwrap();
    fs::write(dir.join("log"), "disk failed\n").unwrap();
    fs::write(dir.join("private"), "name: only-for-root\n").unwrap();
    set_mode(&dir.join("private"), 0o600).unwrap();
    std::os::unix::fs::symlink("/bin/cat", dir.join("holdfast")).unwrap();
    let mut command = Command::new(dir.join("holdfast"));
    command.current_dir(dir);
    command
        .env("A_TOKEN", "disk failed")
        .env("ETCD_CONFIG_FILE", "private");
    if is_other_user {
        require_root();
        command.uid(NOBODY).gid(NOBODY);
    }
    let impostor = Running::start(&mut command);
    let (ctl, pid) = (Ctl::ours(&server.endpoint()), impostor.process.id());
    bundle(&ctl, dir, "--log-file log");
    assert_eq!(extract(dir, "1-log"), "disk failed\n");
    assert!(!extract(dir, "").contains("only-for-root"));
    if is_other_user {
        // The other user may be unable to reach the folder of the build.
        outcome(
            Command::new("cp")
                .arg(server_binary())
                .arg(dir.join("server")),
        )
        .unwrap();
        fs::remove_file(dir.join("b.tar.gz")).unwrap();
        let output = bundle(
            &ctl,
            dir,
            &format!("--log-file log --holdfast server --pid {pid}"),
        );
        assert!(
            output.contains("private") && output.contains("Permission denied"),
            "{output}"
        );
        assert!(!extract(dir, "").contains("only-for-root"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn one_endpoint_leads_to_all_members_and_a_dead_one_is_listed() {
    let mut cluster = Cluster::start(3, ClusterOptions::new().steady());
    let (leader, dead) = (cluster.leader().await, cluster.follower().await);
    cluster.wait_healthy().await;
    cluster.kill(dead);
    let dir = tempfile::tempdir().unwrap();
    let ctl = Ctl::ours(&cluster.member(leader).endpoint());
    let tls = cluster
        .certificates()
        .client_flags(Tenant::Default, "root")
        .join(" ");
    let output = bundle(&ctl, dir.path(), &format!("--pid 0 --log-file none {tls}"));
    assert_eq!(extract(dir.path(), "status.json").lines().count(), 2);
    let port = cluster.member(dead).port();
    assert!(output.contains(&format!("-127.0.0.1_{port}: ")), "{output}");
}

#[test]
#[ignore = "needs etcd and tar"]
fn a_bundle_has_the_status_and_the_metrics_of_any_etcd() {
    for server in Programs::WithEtcd.servers() {
        let dir = tempfile::tempdir().unwrap();
        let ctl = Ctl::ours(&server.endpoint());
        bundle(&ctl, dir.path(), "--pid 0 --log-file none");
        assert!(extract(dir.path(), "status.json").contains("raftTerm"));
        assert!(extract(dir.path(), "metrics.txt").contains("etcd_server_has_leader"));
        let mut tar = Command::new(require_program("tar"));
        let read = outcome(tar.args(["-xzOf", "b.tar.gz"]).current_dir(&dir));
        assert_eq!(read, Ok(extract(dir.path(), "")));
    }
}
