//! The files of `tenant create --out`: their content, and what remains after a failure.

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::{Command, Output},
};

use holdfast_certs::{DevCertificates, ServerTls, ServerTlsSettings};
use tempfile::TempDir;

use super::{
    check, holdfastctl, listing, read, run,
    server::{Behavior, ReceivedRequest, Server},
    text,
};

const NAMES: [&str; 9] = [
    "client-ca.crt",
    "client-ca.key",
    "client-kube-apiserver.crt",
    "client-kube-apiserver.key",
    "client.crt",
    "client.key",
    "etcdctl.env",
    "kube-apiserver.flags",
    "server-ca.crt",
];

/// A server with TLS, and a directory for the new files. Its name has to be quoted in a shell.
struct Setup {
    root: TempDir,
    ca: DevCertificates,
    server: Server,
}

impl Setup {
    fn new(behavior: Behavior) -> Setup {
        let root = tempfile::tempdir().expect("a directory");
        let ca = DevCertificates::open_or_create(&root.path().join("ca")).expect("a CA");
        let tls = ServerTlsSettings::new(&ca.server_cert, &ca.server_key);
        let tls = ServerTls::load(tls).expect("valid files");
        let server = Server::start(behavior, Some(tls));
        Setup { root, ca, server }
    }

    fn dir(&self) -> PathBuf {
        self.root.path().join("acme's files")
    }

    fn create(&self, flags: &[&str]) -> Output {
        let dir = self.dir();
        let own = [
            "--cacert",
            text(&self.ca.ca_cert),
            "--endpoints",
            &self.server.address,
            "tenant",
            "create",
            "acme",
            "--out",
            text(&dir),
        ];
        run(&[&own[..], flags].concat())
    }
}

#[test]
fn the_files_of_a_new_tenant_can_be_used_at_once() {
    let setup = Setup::new(Behavior::Executes);
    let dir = setup.dir();
    let output = setup.create(&[]);
    let shown = text(&dir).replace('\'', r"'\''");
    let printed = format!(
        "Tenant acme created\nIts files are in {}. To be its user root in this shell:\n\n  . '{shown}/etcdctl.env'\n",
        text(&dir)
    );
    check(&output, 0, &printed, "");

    let modes: Vec<_> = listing(&dir);
    let expected = NAMES.map(|name| {
        let mode = if name.ends_with(".key") { 0o600 } else { 0o644 };
        (name.to_owned(), mode)
    });
    assert_eq!(modes, expected);
    let mode = fs::metadata(&dir)
        .expect("a directory")
        .permissions()
        .mode();
    assert_eq!(mode & 0o777, 0o700);

    // The server gets the CA's certificate and a proof, but no private key.
    let [
        ReceivedRequest::Create(_),
        ReceivedRequest::Register(request),
        ReceivedRequest::Apply(_),
    ] = &setup.server.changes()[..]
    else {
        panic!("{:?}", setup.server.changes());
    };
    assert_eq!(request.client_ca_pem, read(&dir.join("client-ca.crt")));
    assert!(
        request.proof_pem.contains("CERTIFICATE") && !request.proof_pem.contains("PRIVATE KEY")
    );
    assert_eq!(
        read(&dir.join("server-ca.crt")),
        read(&setup.ca.ca_cert).replace("\r\n", "\n")
    );
    let address = &setup.server.address;
    let path = text(&dir);
    assert_eq!(
        read(&dir.join("kube-apiserver.flags")),
        format!(
            "--etcd-servers=https://{address}\n--etcd-cafile={path}/server-ca.crt\n\
             --etcd-certfile={path}/client-kube-apiserver.crt\n\
             --etcd-keyfile={path}/client-kube-apiserver.key\n"
        )
    );

    // This server accepts only certificates of the new CA.
    let tls = ServerTlsSettings::new(&setup.ca.server_cert, &setup.ca.server_key)
        .with_client_ca(dir.join("client-ca.crt"));
    let tls = ServerTls::load(tls).expect("valid files");
    let strict = Server::start(Behavior::Executes, Some(tls));
    let script = r#". "$1/etcdctl.env"; echo "$ETCDCTL_ENDPOINTS $ETCDCTL_API $ETCDCTL_USER"; "$2" --endpoints "$3" tenant list"#;
    let output = Command::new("sh")
        .args(["-ec", script, "sh", path])
        .arg(env!("CARGO_BIN_EXE_holdfastctl"))
        .arg(format!("https://{}", strict.address))
        .env("ETCDCTL_USER", "admin")
        .envs(crate::LONG_TIMEOUTS)
        .output()
        .expect("a shell");
    let printed =
        format!("https://{address} 3 \nNAME  STATE\na     active\nb     active\nc     active\n");
    check(&output, 0, &printed, "");
}

#[test]
fn the_variables_of_a_moved_directory_name_its_own_files() {
    let setup = Setup::new(Behavior::Executes);
    assert!(setup.create(&[]).status.success());
    let moved = setup.root.path().join("handed over");
    fs::rename(setup.dir(), &moved).expect("a new name");
    // Another tenant's files take the old place.
    assert!(setup.create(&[]).status.success());
    for (shell, source, dir) in [
        ("bash", "cd acme* && . ../handed*/etcdctl.env", &moved),
        ("sh", "cd handed* && . ./etcdctl.env", &moved),
        (
            "bash",
            "cd acme* && ln -s ../handed*/etcdctl.env link && . ./link",
            &moved,
        ),
        (
            "sh",
            "ln -s acme*/etcdctl.env . && . ./etcdctl.env && rm etcdctl.env",
            &setup.dir(),
        ),
        ("sh", "cd handed* && . ../acme*/etcdctl.env", &setup.dir()),
    ] {
        let script =
            format!(r#"{source}; cd /; cat "$ETCDCTL_CACERT" "$ETCDCTL_CERT" "$ETCDCTL_KEY""#);
        let output = Command::new(shell)
            .args(["-euc", &script])
            .current_dir(setup.root.path())
            .output();
        let files = ["server-ca.crt", "client.crt", "client.key"].map(|name| read(&dir.join(name)));
        check(&output.expect("a shell"), 0, &files.concat(), "");
    }
    // A shell that does not know the script's path must not fall back to the other tenant.
    let output = Command::new("sh")
        .args([
            "-euc",
            r#"eval "$(cat handed*/etcdctl.env)"; echo "$ETCDCTL_CERT""#,
        ])
        .current_dir(setup.root.path())
        .output();
    let warning = "The directory of etcdctl.env has moved. Read the file from within it.\n";
    check(
        &output.expect("a shell"),
        0,
        "/nonexistent/client.crt\n",
        warning,
    );
}

#[test]
fn the_user_of_an_api_server_is_not_created_in_another_tenant() {
    let setup = Setup::new(Behavior::Executes);
    let output = holdfastctl(&["tenant", "create", "other", "--out", text(&setup.dir())])
        .args(["--endpoints", &setup.server.address])
        .args(["--cacert", text(&setup.ca.ca_cert)])
        .output()
        .expect("the binary runs");
    let printed = String::from_utf8_lossy(&output.stderr);
    assert!(printed.contains("leads to tenant acme"), "{printed}");
    let changes = setup.server.changes();
    assert!(matches!(
        changes[..],
        [ReceivedRequest::Create(_), ReceivedRequest::Register(_)]
    ));
}

#[test]
fn existing_files_are_refused_before_anything_is_sent() {
    for name in NAMES {
        let setup = Setup::new(Behavior::Executes);
        fs::create_dir(setup.dir()).expect("a new directory");
        let path = setup.dir().join(name);
        fs::write(&path, "old").expect("a new file");
        let error = format!(
            "Error: {} already exists; use another directory, or move the file away\n",
            path.display()
        );
        check(&setup.create(&[]), 1, "", &error);
        assert_eq!(read(&path), "old");
        assert_eq!(listing(&setup.dir()).len(), 1);
        assert_eq!(setup.server.requests(), []);
    }
}

#[test]
fn nothing_remains_if_the_server_refuses() {
    for (behavior, changes, error) in [
        (
            Behavior::Refuses,
            1,
            "Error: rpc error: code = AlreadyExists desc = tenant exists\n",
        ),
        // No key is created for a client that may not create tenants.
        (
            Behavior::RefusesAll,
            0,
            "Error: etcdserver: permission denied\n\
             `holdfastctl whoami` shows your user and roles, and `holdfastctl can-i` checks a key.\n",
        ),
    ] {
        let setup = Setup::new(behavior);
        check(&setup.create(&[]), 1, "", error);
        assert!(!setup.dir().exists());
        assert_eq!(setup.server.changes().len(), changes);

        // A directory that existed before is kept, with everything else in it.
        fs::create_dir(setup.dir()).expect("a new directory");
        fs::write(setup.dir().join("notes"), "").expect("a new file");
        check(&setup.create(&[]), 1, "", error);
        assert_eq!(listing(&setup.dir()).len(), 1);
    }
}

/// With TLS 1.3, a client without a valid certificate can connect, and fails when it reads.
#[test]
fn a_refused_client_leaves_no_files() {
    let setup = Setup::new(Behavior::Executes);
    let tls = ServerTlsSettings::new(&setup.ca.server_cert, &setup.ca.server_key)
        .with_client_ca(&setup.ca.ca_cert);
    let tls = ServerTls::load(tls).expect("valid files");
    let setup = Setup {
        server: Server::start(Behavior::Executes, Some(tls)),
        ..setup
    };
    let output = setup.create(&["--dial-timeout=1s"]);
    let printed = String::from_utf8_lossy(&output.stderr);
    // The reason depends on whether the connection closes before or after the request.
    assert!(printed.starts_with("Error: "), "{printed}");
    assert!(!printed.contains("not known"), "{printed}");
    assert!(!setup.dir().exists());
}

#[test]
fn the_files_are_kept_if_the_outcome_is_unknown() {
    check_files_are_kept(
        Behavior::Resets,
        "60s",
        "Error: rpc error: code = Internal desc = ",
    );
    check_files_are_kept(
        Behavior::IsUnavailable,
        "60s",
        "Error: etcdserver: no leader\n",
    );
}

#[test]
#[ignore = "slow: waits for the 5 s command timeout"]
fn the_files_are_kept_after_a_timeout() {
    check_files_are_kept(Behavior::Hangs, "5s", "Error: context deadline exceeded\n");
}

fn check_files_are_kept(behavior: Behavior, timeout: &str, error: &str) {
    let setup = Setup::new(behavior);
    let output = setup.create(&["--command-timeout", timeout]);
    let printed = String::from_utf8_lossy(&output.stderr);
    assert!(printed.starts_with(error), "{printed}");
    let hint = format!(
        "\nIt is not known whether the tenant was created: `holdfastctl tenant get acme` tells.\n\
         Its files are in {}. Remove them if there is no such tenant; otherwise run `holdfastctl tenant register-client-ca`.\n",
        setup.dir().display()
    );
    assert!(printed.ends_with(&hint), "{printed}");
    assert_eq!(output.status.code(), Some(1));
    assert_eq!(listing(&setup.dir()).len(), NAMES.len());
    let [ReceivedRequest::Create(request)] = &setup.server.changes()[..] else {
        panic!("{:?}", setup.server.changes());
    };
    let ca = read(&setup.dir().join("client-ca.crt"));
    assert_eq!(request.client_ca_pem, ca);
}

#[test]
fn nothing_is_sent_if_a_file_cannot_be_written() {
    let setup = Setup::new(Behavior::Executes);
    // A file instead of a directory fails for every user, unlike missing permissions.
    fs::write(setup.dir(), "").expect("a new file");
    let output = setup.create(&[]);
    let printed = String::from_utf8_lossy(&output.stderr);
    assert!(printed.starts_with("Error: cannot create "), "{printed}");
    assert_eq!(output.status.code(), Some(1));
    assert_eq!(setup.server.changes(), []);
}

#[test]
fn without_tls_or_a_ca_the_files_say_so() {
    let server = Server::start(Behavior::Executes, None);
    let root = tempfile::tempdir().expect("a directory");
    let output = holdfastctl(&["tenant", "create", "acme", "--out", "new", "-w", "json"])
        .args(["--endpoints", &server.address])
        .current_dir(root.path())
        .output()
        .expect("the binary runs");
    let printed = String::from_utf8_lossy(&output.stderr);
    assert!(printed.contains("there is no server-ca.crt"), "{printed}");
    let plain = format!("{} does not use TLS", server.address);
    assert!(printed.contains(&plain), "{printed}");
    assert!(printed.contains("cannot create the user"), "{printed}");
    assert_eq!(printed.lines().count(), 3, "{printed}");
    assert!(output.stdout.starts_with(b"{\"name\":\"acme\""));

    let dir = root.path().join("new");
    assert_eq!(listing(&dir).len(), NAMES.len() - 1);
    assert!(!dir.join("server-ca.crt").exists());
    let variables = read(&dir.join("etcdctl.env"));
    assert!(variables.contains("unset ETCDCTL_CACERT\n"), "{variables}");
    let flags = read(&dir.join("kube-apiserver.flags"));
    let endpoint = format!("--etcd-servers=http://{}\n", server.address);
    assert!(flags.starts_with(&endpoint), "{flags}");
    assert!(!flags.contains("--etcd-cafile"), "{flags}");
    assert!(flags.contains("--etcd-certfile=/"), "{flags}");
}

#[test]
fn only_certificates_of_existing_cas_are_sent() {
    let setup = Setup::new(Behavior::Executes);
    let all = setup.root.path().join("all.pem");
    let cert = read(&setup.ca.ca_cert).replace("\r\n", "\n");
    fs::write(&all, read(&setup.ca.ca_key) + &cert).expect("a new file");
    let create = |file: &Path| {
        let own = ["--endpoints", &setup.server.address, "--cacert"];
        let own = [&own[..], &[text(&setup.ca.ca_cert)]].concat();
        let command = ["tenant", "set-client-ca", text(file)];
        run(&[own, command.to_vec()].concat())
    };
    check(&create(&all), 0, "Client CAs replaced\n", "");
    let [ReceivedRequest::SetClientCas(request)] = &setup.server.changes()[..] else {
        panic!("{:?}", setup.server.changes());
    };
    assert_eq!(request.client_ca_pem, cert);
    let output = create(&setup.ca.ca_key);
    assert_eq!(output.status.code(), Some(128));
    assert_eq!(setup.server.changes().len(), 1);
}
