//! No message has a part of a secret, however its file is damaged, and whichever setting names it.
//!
//! `HOLDFAST_SEED` repeats a run, and `HOLDFAST_FULL=1` makes it ten times as long.

use crate::data::{ctl_of, random};
use holdfast_certs::{Ca, new_key_line};
use holdfast_harness::{
    PATIENCE, Running, free_port, full_size, holdfast_only,
    security::{Site, holdfastctl},
    server_binary,
};
use rand::{RngExt, rngs::StdRng, seq::IndexedRandom};
use rustix::process::Signal;
use serde_json::json;
use std::{fs, process::Command, time::Duration, time::Instant};

/// So many bytes of a secret in a message are a leak.
const LEAK_BYTES: usize = 16;

/// A member that reads one file of each kind. A later flag replaces one of them by `damaged`.
const MEMBER: &str = "--profile=strict --data-dir=data --client-cert-auth --trusted-ca-file=ca.crt \
    --cert-file=server.crt --key-file=server.key --unsafe-no-fsync";

/// The flags with which the server reads a file, and the kind of secret that belongs there.
const SERVER_READERS: &[(&str, Option<Kind>)] = &[
    ("--key-file=damaged", Some(Kind::PrivateKey)),
    (
        "--auth-token=jwt,sign-method=ES256,priv-key=damaged",
        Some(Kind::PrivateKey),
    ),
    ("--encryption-key=file:damaged", Some(Kind::HexKey)),
    (
        "--encryption-key=vault:http://CLOSED/transit/a?token-file=damaged",
        Some(Kind::Token),
    ),
    ("--backup-key-file=damaged", Some(Kind::HexKey)),
    ("--config-file=damaged", Some(Kind::Settings)),
    ("--env-file=damaged", Some(Kind::Variables)),
    ("--cert-file=damaged", None),
    ("--trusted-ca-file=damaged", None),
    ("--client-crl-file=damaged", None),
    ("--audit-rules-file=damaged", None),
];

/// The same for the client. Its endpoints and stores are a closed port of this machine.
const CLIENT_READERS: &[(&str, Option<Kind>)] = &[
    (
        "--cacert=ca.crt --cert=server.crt --key=damaged get k",
        Some(Kind::PrivateKey),
    ),
    (
        "cert create-client --ca-dir=. --out=issued --renew bob",
        Some(Kind::PrivateKey),
    ),
    ("--token-file=damaged get k", Some(Kind::Token)),
    (
        "user add bob --password-hash-file=damaged",
        Some(Kind::PasswordHash),
    ),
    (
        "backup list --backup-url=file:///nowhere --backup-key-file=damaged",
        Some(Kind::HexKey),
    ),
    (
        "backup list --backup-url=gs://bucket --backup-key-file=key",
        Some(Kind::ServiceAccount),
    ),
    ("--cacert=damaged get k", None),
    ("cert show damaged", None),
    ("access diff -f damaged", None),
    ("audit verify --public-key=damaged damaged", None),
    ("snapshot status damaged", None),
];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    PrivateKey,
    HexKey,
    Token,
    PasswordHash,
    Settings,
    Variables,
    ServiceAccount,
}

/// An intact file, and the part of it that must not be shown.
struct SecretFile {
    kind: Kind,
    text: String,
    secret: String,
}

impl SecretFile {
    fn all(site: &Site) -> Vec<SecretFile> {
        let body = |pem: &str| String::from_iter(pem.lines().filter(|line| !line.starts_with('-')));
        let key = fs::read_to_string(site.path("server.key")).unwrap();
        let rsa = Ca::for_tenant_with_rsa("a").unwrap().key_pem();
        let account = json!({"private_key": rsa, "private_key_id": "1", "client_email": "a@b"});
        let hex = new_key_line().unwrap();
        // Unlike a key in hexadecimal, a password cannot be recognised by its form.
        let word = format!("Pw{}", &hex[..40]);
        let file = |kind, text: String, secret: &str| SecretFile {
            kind,
            text,
            secret: secret.to_owned(),
        };
        vec![
            file(Kind::PrivateKey, key.clone(), &body(&key)),
            file(Kind::HexKey, hex.clone(), hex.trim()),
            file(Kind::Token, format!("e30.e30.{word}\n"), &word),
            file(Kind::PasswordHash, format!("$2a$10${word}\n"), &word),
            file(
                Kind::Settings,
                format!("name: one\ndiscovery-password: {word}\nlog-level: info\n"),
                &word,
            ),
            file(
                Kind::Variables,
                format!("ETCD_NAME=\"one\"\nAWS_SECRET_ACCESS_KEY={word}\nETCD_LOG_LEVEL=info\n"),
                &word,
            ),
            file(Kind::ServiceAccount, format!("{account:#}"), &body(&rsa)),
        ]
    }

    /// The file after the accidents of shells, editors and templates, and after random edits.
    fn damaged(&self, random: &mut StdRng) -> Vec<Vec<u8>> {
        let text = &self.text;
        let mut all = Vec::from(
            [
                text.replace('\n', " "),
                text.replace('\n', ""),
                text.replace('\n', "\\n"),
                text.replace("\\n", " "),
                text.replace(": ", ":"),
                text.replacen('"', "", 1),
                text.replace("-----\n", "----- ").replace("-----\\n", " "),
                json!(text).to_string(),
            ]
            .map(String::into_bytes),
        );
        for _ in 0..if full_size() { 120 } else { 6 } {
            let mut bytes = all.choose(random).unwrap().clone();
            if random.random() {
                bytes = text.clone().into_bytes();
            }
            let start = random.random_range(0..bytes.len());
            let end = bytes.len().min(start + random.random_range(0..20));
            let inserted = *b"\n\r\t \"'\\:=-#{[!*\0\xff".choose(random).unwrap();
            match random.random_range(0..4) {
                0 => bytes.truncate(start),
                1 => drop(bytes.drain(..start)),
                2 => drop(bytes.drain(start..end)),
                _ => bytes.insert(start, inserted),
            }
            all.push(bytes);
        }
        all
    }

    /// Also searches for the secret as a list of numbers, which is how Rust shows bytes.
    #[track_caller]
    fn assert_not_in(&self, output: &str, context: &str) {
        let joined = output.replace("\\n", "").replace(char::is_whitespace, "");
        for part in self.secret.as_bytes().windows(LEAK_BYTES) {
            let numbers = Vec::from_iter(part.iter().map(u8::to_string)).join(",");
            let is_shown =
                joined.contains(str::from_utf8(part).unwrap()) || joined.contains(&numbers);
            assert!(!is_shown, "{context} shows a {:?}:\n{output}", self.kind);
        }
    }
}

/// Gives each reader the damaged files of its own kind, and the intact ones of all kinds, also as
/// the name of a field in YAML.
fn check_readers(readers: &[(&str, Option<Kind>)], output_of: impl Fn(&Site, &str) -> String) {
    let site = Site::new();
    let mut random = random();
    fs::write(site.path("key"), new_key_line().unwrap()).unwrap();
    fs::copy(site.path("ca.crt"), site.path("client-ca.crt")).unwrap();
    std::os::unix::fs::symlink("damaged", site.path("client-ca.key")).unwrap();
    for file in SecretFile::all(&site) {
        for (reader, kind) in readers {
            let whole = file.text.trim();
            let misplaced = [
                file.text.clone(),
                format!("{whole}:"),
                format!("{{{whole}}}"),
            ];
            let mut variants = Vec::from(misplaced.map(String::into_bytes));
            if *kind == Some(file.kind) {
                variants.extend(file.damaged(&mut random));
            }
            for bytes in variants {
                fs::write(site.path("damaged"), &bytes).unwrap();
                let output = output_of(&site, reader);
                assert!(
                    !output.contains("not defined") && !output.contains("Usage"),
                    "{output}"
                );
                file.assert_not_in(&output, &format!("{reader} with {}", bytes.escape_ascii()));
            }
        }
    }
}

fn output_of_client(site: &Site, arguments: &str) -> String {
    let closed = format!("127.0.0.1:{}", free_port());
    let mut client = Command::new(holdfastctl());
    client.env_clear().current_dir(site.path(""));
    client.env("ETCDCTL_ENDPOINTS", format!("https://{closed}"));
    client.env(
        "ETCDCTL_INSECURE_SKIP_TLS_VERIFY",
        (!arguments.contains("cacert")).to_string(),
    );
    client.env("ETCDCTL_DIAL_TIMEOUT", "10ms");
    client.env("GOOGLE_SERVICE_ACCOUNT", "damaged");
    client.env("GOOGLE_BASE_URL", format!("http://{closed}"));
    client.env("AWS_WEB_IDENTITY_TOKEN_FILE", "damaged");
    client.env("AWS_ROLE_ARN", "role");
    for variable in [
        "AWS_ENDPOINT",
        "AWS_ENDPOINT_URL_STS",
        "AWS_METADATA_ENDPOINT",
    ] {
        client.env(variable, format!("https://{closed}"));
    }
    let output = client.args(arguments.split(' ')).output().unwrap();
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

/// The log of a member until it has ended or is ready.
fn output_of_server(site: &Site, flag: &str) -> String {
    let mut server = Command::new(server_binary());
    server.env_clear().current_dir(site.path(""));
    let url = format!("https://127.0.0.1:{}", free_port());
    server.args([
        "--listen-client-urls",
        &url,
        "--advertise-client-urls",
        &url,
    ]);
    server.arg(format!(
        "--listen-peer-urls=http://127.0.0.1:{}",
        free_port()
    ));
    let flag = &flag.replace("CLOSED", &format!("127.0.0.1:{}", free_port()));
    let mut running = Running::start(server.args(MEMBER.split(' ')).arg(flag));
    let deadline = Instant::now() + PATIENCE;
    // A member waits for a root key that an agent may still be writing.
    let is_settled = |running: &Running| {
        ["ready to serve", "root key"]
            .iter()
            .any(|text| running.errors.contains(text))
    };
    while running.process.try_wait().unwrap().is_none() && !is_settled(&running) {
        assert!(Instant::now() < deadline, "{flag} neither starts nor fails");
        running.errors.wait_closed(Duration::from_millis(10));
    }
    let _ = running.process.kill();
    running.process.wait().unwrap();
    running.errors.wait_closed(PATIENCE);
    let _ = fs::remove_dir_all(site.path("data"));
    [running.output.lines(), running.errors.lines()]
        .concat()
        .join("\n")
}

#[test]
fn the_client_shows_no_part_of_a_damaged_or_misplaced_secret() {
    holdfast_only!();
    check_readers(CLIENT_READERS, output_of_client);
}

#[test]
fn the_server_shows_no_part_of_a_damaged_or_misplaced_secret() {
    holdfast_only!();
    check_readers(SERVER_READERS, output_of_server);
}

/// The library sends the token in a URL, and names the URL in its error.
#[test]
fn a_failed_login_to_a_store_does_not_show_the_token() {
    holdfast_only!();
    let site = Site::new();
    let token = SecretFile::all(&site)
        .into_iter()
        .find(|file| file.kind == Kind::Token);
    let token = token.unwrap();
    fs::write(site.path("damaged"), &token.text).unwrap();
    fs::write(site.path("key"), new_key_line().unwrap()).unwrap();
    let output = output_of_client(
        &site,
        "backup list --backup-url=s3://bucket --backup-key-file=key",
    );
    assert!(output.contains("POST"), "{output}");
    token.assert_not_in(&output, "the error");
}

#[test]
fn a_key_that_is_damaged_while_it_serves_is_in_no_log_status_or_audit_record() {
    holdfast_only!();
    let site = Site::new();
    let server = site.strict(&[]);
    let key = SecretFile::all(&site).swap_remove(0);
    let one_line = key.text.replace('\n', " ").replacen("END", "END ", 1);
    let cut_off = key.text.replace('\n', " ")[..150].to_owned() + "-----";
    for damaged in [one_line, key.text.replacen('\n', "!", 2), cut_off] {
        let mark = server.server.log().len();
        fs::write(site.path("server.key"), damaged).unwrap();
        server.server.signal(Signal::HUP);
        let refused = server
            .server
            .log()
            .wait_after(mark, "not valid PEM", PATIENCE);
        assert!(refused.is_some(), "the reload is not refused");
        let checked_output = |command| {
            let output = ctl_of(&site, &server, "default", command).output().unwrap();
            let output = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
            key.assert_not_in(&output, command);
            output
        };
        // Members collect their health in rounds.
        let deadline = Instant::now() + PATIENCE;
        while !checked_output("status").contains("not valid PEM") {
            assert!(Instant::now() < deadline, "status has no error");
        }
        assert!(checked_output("status -w json").contains("not valid PEM"));
        checked_output("tenant audit");
    }
    key.assert_not_in(&server.server.log().lines().join("\n"), "the log");
}
