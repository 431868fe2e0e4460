//! Reads and verifies the audit log file.

use super::holdfastctl;
use crate::{AuthServer, PATIENCE, Raw, ServerOptions, eventually, soon};
use holdfast_proto::etcdserverpb as pb;
use rustix::process::Signal;
use serde_json::Value;
use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Output},
    time::Duration,
};
use tempfile::TempDir;

/// A file of the audit log.
pub struct AuditFile(pub PathBuf);

impl AuditFile {
    /// The path of a file in `folder` that the server will create.
    pub fn beside(folder: &Path) -> Self {
        Self(folder.join("audit.log"))
    }

    /// The server flag for this file.
    pub fn flag(&self) -> String {
        format!("--audit-log=file:{}", self.0.display())
    }

    /// Everything in it so far, as bytes.
    pub fn bytes(&self) -> Vec<u8> {
        fs::read(&self.0).unwrap_or_default()
    }

    /// All complete lines so far. Each must be valid JSON.
    pub fn lines(&self) -> Vec<Value> {
        let bytes = self.bytes();
        let text = std::str::from_utf8(&bytes).unwrap();
        let whole = text.rfind('\n').map_or("", |end| &text[..end]);
        let parse = |line: &str| match serde_json::from_str(line) {
            Ok(value) => value,
            Err(error) => panic!("{error} in {line:?}"),
        };
        whole.lines().map(parse).collect()
    }

    /// All records of requests so far.
    pub fn records(&self) -> Vec<Value> {
        let mut lines = self.lines();
        lines.retain(|line| line["type"] == "rpc");
        lines
    }

    /// Waits for a record that matches `wanted`, and returns it.
    pub async fn record(&self, what: &str, wanted: impl Fn(&Value) -> bool) -> Value {
        let look = || async { self.records().into_iter().find(|record| wanted(record)) };
        eventually(
            Duration::from_secs(10),
            &format!("a record of {what}"),
            look,
        )
        .await
    }

    /// Waits for the record of a completed `rpc` call by `principal`.
    pub async fn end_of(&self, rpc: &str, principal: &str) -> Value {
        self.record(&format!("{rpc} by {principal}"), |record| {
            record["rpc"] == rpc && record["stage"] == "end" && record["principal"] == principal
        })
        .await
    }

    /// The block numbers of the hash chain.
    pub fn blocks(&self) -> Vec<u64> {
        let mut lines = self.lines();
        lines.retain(|line| line["type"] == "seal");
        let numbers = lines.iter().filter_map(|line| line["seq"].as_u64());
        numbers.collect()
    }

    /// Runs `holdfastctl audit verify` with these arguments and the key named in the first file of
    /// the log.
    pub fn verify(&self, arguments: &[&str]) -> Verdict {
        let keys = self.0.with_file_name("audit-keys");
        let key = self.lines()[0]["public_key"].as_str().map(str::to_owned);
        fs::write(&keys, key.unwrap()).unwrap();
        self.verify_with_keys(&keys, arguments)
    }

    /// The same with the keys in another file.
    pub fn verify_with_keys(&self, keys: &Path, arguments: &[&str]) -> Verdict {
        let output = Command::new(holdfastctl())
            .args(["audit", "verify", "--write-out=json"])
            .arg(format!("--public-key={}", keys.display()))
            .args(arguments)
            .arg(&self.0)
            .output()
            .unwrap();
        Verdict::of(&output)
    }
}

/// The result of `holdfastctl audit verify`.
#[derive(Debug)]
pub struct Verdict {
    /// Whether the log is unchanged and signed up to its end.
    pub is_proven: bool,
    /// The report about the log.
    pub report: Value,
}

impl Verdict {
    fn of(output: &Output) -> Self {
        let report: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        // The reports of the retained logs follow that of the main log.
        let mut all = report.as_array().into_iter().flatten();
        let are_proven = all.all(|log| log["proven"] == true);
        let report = report[0].clone();
        let is_proven = output.status.success();
        let text = String::from_utf8_lossy(&output.stderr);
        assert_eq!(are_proven, is_proven, "{report} {text}");
        Self { is_proven, report }
    }

    /// Whether no record was changed or removed. The end may not be signed yet.
    pub fn is_intact(&self) -> bool {
        self.report["problems"]
            .as_array()
            .is_some_and(Vec::is_empty)
    }
}

/// A server with authentication enabled and a separate audit log.
pub struct AuditedServer {
    /// The folder of log and rules.
    pub folder: TempDir,
    /// The audit log.
    pub file: AuditFile,
    /// The server and its users.
    pub auth_server: AuthServer,
}

impl AuditedServer {
    /// Starts a server with these audit rules, or without rules if empty.
    pub async fn start(rules: &str, flags: &[&str]) -> Self {
        Self::start_with(ServerOptions::new(), rules, flags).await
    }

    /// Like [`Self::start`], with other server options. The tenant `neighbour` gets no background
    /// requests, so all records are those of the test.
    pub async fn start_with(options: ServerOptions, rules: &str, flags: &[&str]) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let file = AuditFile::beside(folder.path());
        let mut options = options.idle_neighbour().flag(file.flag());
        if !rules.is_empty() {
            let path = folder.path().join("rules.yaml");
            fs::write(&path, rules).unwrap();
            options = options.flag(format!("--audit-rules-file={}", path.display()));
        }
        for flag in flags {
            options = options.flag(*flag);
        }
        let auth_server = AuthServer::start_with(options).await;
        Self {
            folder,
            file,
            auth_server,
        }
    }

    /// Replaces the audit rules and waits until the server logs `expected`.
    pub async fn reload(&self, rules: &str, expected: &'static str) {
        let server = &self.auth_server.server;
        fs::write(self.folder.path().join("rules.yaml"), rules).unwrap();
        let mark = server.log().len();
        server.signal(Signal::HUP);
        let log = server.log().clone();
        let line = tokio::task::spawn_blocking(move || log.wait_after(mark, expected, PATIENCE));
        assert!(
            soon("a line", line).await.unwrap().is_some(),
            "nothing said of {expected:?}"
        );
    }
}

/// Makes a request that does not access keys.
pub async fn grant_lease(raw: &Raw, what: &str) {
    let request = pb::LeaseGrantRequest { ttl: 60, id: 0 };
    let granted = raw.grant(request).await;
    assert!(granted.is_ok(), "{what}: {granted:?}");
}
