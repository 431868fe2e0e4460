//! `cert` for a cluster. `procedures.rs` runs three members with these files.

use super::{Ctl, failure, mode};
use holdfast_harness::{PATIENCE, Running, free_port, holdfast_only, outcome, server_binary};
use std::{fs, path::Path, process::Command};

fn cert(dir: &Path, line: &str) -> Command {
    let mut command = Ctl::ours("").command(&format!("cert {line}"));
    command.current_dir(dir);
    command
}

#[track_caller]
fn run_ok(dir: &Path, line: &str) -> String {
    let output = outcome(&mut cert(dir, line)).unwrap();
    assert!(output.lines().all(|line| line.len() <= 80), "{output}");
    output
}

fn three_members() -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let members =
        "n1=127.0.0.1 n2=*.b.example,n2.example n3=fd00::3,n3.long-name-of-a-zone.example";
    run_ok(dir.path(), "create-ca");
    run_ok(dir.path(), &format!("create-server {members}"));
    run_ok(dir.path(), &format!("create-peer {members}"));
    dir
}

fn read(dir: &Path, name: &str) -> String {
    fs::read_to_string(dir.join("certs").join(name)).unwrap()
}

#[test]
fn three_commands_give_each_member_its_files_and_no_key_of_a_ca() {
    let dir = three_members();
    let entries = dir.path().join("certs/n2").read_dir().unwrap();
    let mut files: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
    files.sort();
    let names = files.iter().map(|file| file.file_name().unwrap().display());
    assert_eq!(
        names
            .map(|name| name.to_string())
            .collect::<Vec<_>>()
            .join(" "),
        "backup.key client-ca.crt encryption.key holdfast.env peer-ca.crt peer.crt peer.key server-ca.crt server.crt server.key"
    );
    for key in [
        "n2/peer",
        "n2/server",
        "client-root",
        "peer-ca",
        "backup",
        "n2/backup",
        "encryption",
        "n2/encryption",
    ] {
        assert_eq!(mode(&dir.path().join(format!("certs/{key}.key"))), 0o600);
    }
    let settings = read(dir.path(), "n2/holdfast.env");
    let cluster = "ETCD_INITIAL_CLUSTER=n1=https://127.0.0.1:2380,n2=https://n2.example:2380,\
                   n3=https://[fd00::3]:2380\nETCD_INITIAL_CLUSTER_STATE=new\n";
    assert!(settings.ends_with(cluster), "{settings}");

    // A later member must not found a second cluster.
    assert!(run_ok(dir.path(), "create-peer n4=10.0.0.4").contains("member add n4"));
    assert!(read(dir.path(), "n4/holdfast.env").contains("STATE=existing\n"));
}

#[test]
fn only_a_renewal_replaces_files_and_a_ca_is_never_replaced() {
    let dir = three_members();
    let dir = dir.path();
    assert_eq!(read(dir, "n2/backup.key"), read(dir, "backup.key"));
    fs::write(dir.join("certs/n2/backup.key"), "another key").unwrap();
    fs::write(dir.join("certs/n2/encryption.key"), "a rotated key").unwrap();
    let kept = [
        "backup.key",
        "n2/backup.key",
        "encryption.key",
        "n2/encryption.key",
        "client-ca.key",
        "n2/holdfast.env",
        "n1/peer.key",
    ];
    let before = kept.map(|name| read(dir, name));
    let old_key = read(dir, "n2/peer.key");
    for (line, code, text) in [
        ("create-ca", 1, "a CA is never replaced"),
        ("create-peer n9=a n2=b", 1, "give --renew"),
        ("create-client root", 1, "give --renew"),
        ("create-client --renew ca", 128, "names of the CA's"),
        ("create-client ../a", 128, "slash"),
        ("create-server ../a=b", 128, "invalid member name"),
        ("create-server n9=a:2379", 128, "without scheme and port"),
        ("create-server n9=10.0.0.256", 128, "invalid host"),
        ("create-server n9=0.0.0.0", 128, "invalid host"),
        ("create-server n9", 128, "write n9=HOST"),
        ("create-server n9=a --out other", 1, "cert create-ca"),
    ] {
        let (got, errors) = failure(&mut cert(dir, line));
        assert!(got == code && errors.contains(text), "{line}: {errors}");
    }
    assert!(!dir.join("certs/n9").exists() && !dir.join("other").exists());
    assert_eq!(read(dir, "n2/peer.key"), old_key);

    run_ok(dir, "create-peer --renew --validity 72h n2");
    assert_ne!(read(dir, "n2/peer.key"), old_key);
    assert_eq!(mode(&dir.join("certs/n2/peer.key")), 0o600);
    assert_eq!(kept.map(|name| read(dir, name)), before);
    let shown = run_ok(dir, "show certs/n2/peer.crt");
    assert!(shown.contains(" *.b.example, n2.example\n"), "{shown}");
    assert!(shown.contains("ends in 3 days, on "), "{shown}");
}

#[test]
fn show_says_whom_a_certificate_identifies() {
    let dir = three_members();
    let dir = dir.path();
    run_ok(dir, "create-client alice --no-user");
    outcome(&mut cert(dir, "create-ca --tenant acme --out acme")).unwrap();
    for (file, text) in [
        ("certs/client-alice.crt", "user alice\n"),
        ("certs/client-anyone.crt", "no user: its holder logs in"),
        ("certs/n1/peer.crt", "member n1 "),
        ("certs/n1/server.crt", "no user and no member\n"),
        ("acme/client.crt", "user root of tenant acme\n"),
        ("acme/client-ca.crt", "the client CA of tenant acme\n"),
    ] {
        let shown = run_ok(dir, &format!("show {file}"));
        assert!(shown.contains(&format!("Identifies  {text}")), "{shown}");
    }
    let (code, errors) = failure(&mut cert(dir, "show certs/client-root.key"));
    assert!(code == 1 && errors.contains("certificate"), "{errors}");
}

#[test]
fn a_member_with_generated_files_accepts_root_but_no_peer_as_a_client() {
    holdfast_only!();
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    run_ok(dir, "create-ca");
    run_ok(dir, "create-server root=127.0.0.1");
    run_ok(dir, "create-peer root=127.0.0.1 --install-dir .");
    let (client, peer) = (format!(":{}", free_port()), format!(":{}", free_port()));
    let with_ports = |name| {
        let text = read(dir, name).replace(":2379", "<client>");
        text.replace(":2380", &peer).replace("<client>", &client)
    };
    let mut server = Command::new(server_binary());
    let settings = with_ports("root/holdfast.env");
    std::os::unix::process::CommandExt::arg0(&mut server, "holdfast")
        .current_dir(dir.join("certs/root"))
        .env_clear()
        .envs(settings.lines().filter_map(|line| line.split_once('=')));
    let server = Running::start(&mut server);
    let ready = server.errors.wait_after(0, "ready to serve", PATIENCE);
    assert!(ready.is_some());
    assert!(dir.join("certs/root").join("root.etcd/keyring").exists());

    let variables = with_ports("root.env").replace("export ", "");
    let as_root = |line: &str| {
        let mut command = Ctl::ours("").command(line);
        let variables = variables.lines().filter_map(|line| line.split_once('='));
        outcome(command.current_dir(dir.join("certs/root")).envs(variables))
    };
    assert_eq!(as_root("user list").unwrap(), "root\n");
    let peer = "--cert peer.crt --key peer.key --dial-timeout 1s";
    let refused = as_root(&format!("user list {peer}")).unwrap_err();
    assert!(refused.contains("certificate"), "{refused}");
}

#[test]
fn the_hints_for_one_machine_are_the_commands_of_the_readme() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    run_ok(dir, "create-ca");
    let output = run_ok(dir, "create-server n1=127.0.0.2 n2=localhost");
    let next = "create-peer --install-dir . n1=127.0.0.2 n2=localhost";
    assert!(output.ends_with(&format!("{next}\n")), "{output}");
    assert!(run_ok(dir, next).contains("&& holdfast --data-dir data)\n"));
    let output = run_ok(dir, "create-server n3=127.0.0.3 n4=10.0.0.4");
    assert!(
        output.ends_with("create-peer n3=127.0.0.3 n4=10.0.0.4\n"),
        "{output}"
    );
}
