//! Tests of `audit verify` on logs written by the audit crate.

use std::{
    fs,
    path::Path,
    process::{Command, Output},
    time::{Duration, SystemTime},
};

use holdfast_audit::{
    Auditor, AuditorConfig, AuthMethod, End, FileConfig, KeySpan, NodeKey, Outcome, Record, Rules,
    SinkConfig, Subject,
};

const TIMEOUT: Duration = Duration::from_secs(60);
const SEED: [u8; 32] = [7; 32];

struct Log {
    folder: tempfile::TempDir,
    auditor: Auditor,
}

impl Log {
    /// A log with three requests: alice puts a/1, bob is denied a/2, and an unauthenticated request
    /// for b fails.
    fn start() -> Log {
        Log::start_in(tempfile::tempdir().expect("a folder"))
    }

    /// Continues the log in a folder, or starts a new one.
    fn start_in(folder: tempfile::TempDir) -> Log {
        let key = NodeKey::from_seed(SEED).expect("a key");
        fs::write(
            folder.path().join("keys"),
            format!("# n1\n{}\n", key.public()),
        )
        .expect("written");
        let other = NodeKey::from_seed([8; 32]).expect("a key").public();
        fs::write(folder.path().join("wrong"), other.to_string()).expect("written");
        let mut config = AuditorConfig::new("n1", "cluster", "0.1.0", key);
        config.rules = Rules::parse("rules: [{level: keys}]").expect("rules");
        config.sinks = vec![SinkConfig::File(FileConfig::new(
            folder.path().join("audit.log"),
        ))];
        config.deadline = TIMEOUT;
        let (auditor, _) = Auditor::start(config).expect("an auditor");
        let log = Log { folder, auditor };
        let refused = |code| Outcome::Denied {
            code,
            reason: "etcdserver: permission denied",
        };
        log.record(Some("alice"), "KV/Put", b"a/1", Outcome::Ok);
        log.record(Some("bob"), "KV/Range", b"a/2", refused("PermissionDenied"));
        let failed = Outcome::Failed {
            code: "Unavailable",
            reason: "etcdserver: no leader",
        };
        log.record(None, "KV/Put", b"b", failed);
        log
    }

    fn record(&self, principal: Option<&str>, rpc: &str, key: &[u8], outcome: Outcome<'_>) {
        let subject = Subject {
            tenant_id: None,
            tenant_uid: None,
            certificate: None,
            tenant: "default",
            principal,
            auth: AuthMethod::None,
            source: None,
            is_platform_call: false,
        };
        let plan = self.auditor.plan(&subject, rpc);
        let keys = plan.keys([KeySpan::Point(key)]);
        let record = Record {
            time: SystemTime::now(),
            id: 1,
            keys: &keys,
            object: None,
            request_bytes: 5,
            action: None,
        };
        let end = End {
            outcome,
            revision: Some(3),
            duration: Duration::from_millis(1),
        };
        self.auditor.writer().end(&plan, &record, &end);
        assert!(self.auditor.flush(TIMEOUT));
    }

    fn stop(self) -> tempfile::TempDir {
        self.auditor.stop(TIMEOUT);
        self.folder
    }
}

fn run(arguments: &[&str], folder: &Path) -> (Option<i32>, String, String) {
    let Output {
        status,
        stdout,
        stderr,
    } = Command::new(env!("CARGO_BIN_EXE_holdfastctl"))
        .args(arguments)
        .env_clear()
        .current_dir(folder)
        .output()
        .expect("the binary runs");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (status.code(), text(&stdout), text(&stderr))
}

const VERIFY: &[&str] = &["audit", "verify", "--public-key", "keys"];

#[test]
fn verify_succeeds_only_with_the_signers_public_key() {
    let folder = Log::start().stop();
    for place in ["audit.log", ".", "./audit.log"] {
        let (code, out, err) = run(&[VERIFY, &[place, "--closed"]].concat(), folder.path());
        assert_eq!((code, err.as_str()), (Some(0), ""), "{out}");
        assert!(out.starts_with("audit.log: proven\n  1 files, "), "{out}");
        assert!(out.contains(" 3 records, 0 records lost"), "{out}");
    }
    let (code, out, _) = run(
        &[VERIFY, &["audit.log", "-w", "json"]].concat(),
        folder.path(),
    );
    assert_eq!(code, Some(0));
    assert!(out.starts_with("[{\"log\":\"audit.log\",\"proven\":true,\"files\":1,"));
    assert!(
        out.ends_with("\"problems\":[],\"more_problems\":0}]\n"),
        "{out}"
    );

    // Without a public key, the signer is unknown; with the wrong key, the signature is invalid.
    let (code, out, err) = run(&["audit", "verify", "audit.log"], folder.path());
    assert_eq!(code, Some(1));
    assert_eq!(
        err,
        "Error: the audit log could not be verified completely\n"
    );
    assert!(out.starts_with("audit.log: NOT PROVEN\n"), "{out}");
    let wrong = ["audit", "verify", "--public-key=wrong", "audit.log"];
    let (code, out, _) = run(&wrong, folder.path());
    assert_eq!(code, Some(1));
    assert!(out.starts_with("audit.log:1 "), "{out}");
}

#[test]
fn a_log_that_is_being_written_is_proven_up_to_its_last_checkpoint() {
    // Continue a copy: child processes of other tests hold the original's lock until they exec.
    let (stopped, copy) = (Log::start().stop(), tempfile::tempdir().expect("a folder"));
    let [from, to] = [&stopped, &copy].map(|folder| folder.path().join("audit.log"));
    fs::copy(from, to).expect("copied");
    let log = Log::start_in(copy);
    let (code, out, err) = run(&[VERIFY, &["."]].concat(), log.folder.path());
    assert_eq!(code, Some(7), "{out}{err}");
    let printed = "audit.log: proven up to the last checkpoint\n";
    assert!(out.starts_with(printed), "{out}");
}

#[test]
fn verify_reports_a_modified_or_truncated_log() {
    let folder = Log::start().stop();
    let path = folder.path().join("audit.log");
    let whole = fs::read_to_string(&path).expect("the log");
    let (_, out, _) = run(&[VERIFY, &["."]].concat(), folder.path());
    let last = out
        .lines()
        .find_map(|line| line.strip_prefix("  last checkpoint "));
    let last = last.expect("a checkpoint").to_owned();
    let expect = ["--expect", &last];

    // The unchanged log passes, and one with a changed user name fails.
    let (code, _, _) = run(&[VERIFY, &expect, &["."]].concat(), folder.path());
    assert_eq!(code, Some(0));
    fs::write(&path, whole.replace("bob", "eve")).expect("written");
    let (code, out, _) = run(&[VERIFY, &["."]].concat(), folder.path());
    assert_eq!(code, Some(1));
    assert!(out.starts_with("audit.log:"), "{out}");
    let (code, out, _) = run(&[VERIFY, &[".", "-w", "json"]].concat(), folder.path());
    assert_eq!(code, Some(1));
    assert!(out.contains("\"proven\":false"), "{out}");
    assert!(
        out.contains("\"problems\":[{\"file\":\"audit.log\",\"line\":"),
        "{out}"
    );

    // A log truncated after a checkpoint passes, unless --expect names a later checkpoint.
    let lines: Vec<&str> = whole.lines().collect();
    let checkpoint = |line: &&str| line.starts_with("{\"type\":\"checkpoint\"");
    let last_but_one = lines[..lines.len() - 1].iter().rposition(checkpoint);
    let kept = last_but_one.map_or(1, |at| at + 1);
    fs::write(&path, lines[..kept].join("\n") + "\n").expect("written");
    let (code, out, _) = run(&[VERIFY, &expect, &["."]].concat(), folder.path());
    assert_eq!(code, Some(1), "{out}");
    assert!(out.contains("is not in these files"), "{out}");
}

#[test]
fn invalid_audit_arguments_get_a_specific_error() {
    let folder = Log::start().stop();
    for (arguments, error) in [
        (
            &["audit", "verify"][..],
            "the following required arguments were not provided",
        ),
        (
            &["audit", "verify", "missing"],
            "cannot read missing: entity not found",
        ),
        (
            &["audit", "verify", "--public-key", "keys,audit.log", "."],
            "audit.log:1: ",
        ),
        (
            &["audit", "verify", "--public-key", "nothing", "."],
            "cannot read the keys in nothing: No such file or directory (os error 2)",
        ),
        (
            &["audit", "verify", "--expect", "5", "audit.log"],
            "--expect \"5\": expected a position in an audit chain",
        ),
    ] {
        let (code, out, err) = run(arguments, folder.path());
        assert_eq!((code, out.as_str()), (Some(128), ""), "{arguments:?}");
        assert!(err.starts_with(&format!("Error: {error}")), "{err}");
    }
    let (code, _, err) = run(&["audit", "verify", ".", "-w", "fields"], folder.path());
    assert_eq!(code, Some(4));
    assert_eq!(err, "Error: fields not supported as output format\n");
}
