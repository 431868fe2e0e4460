//! Tests of the public API of the audit log: records, recovery and verification.

#![expect(
    clippy::unwrap_used,
    clippy::panic,
    reason = "test code: a panic is the report of a failure"
)]

mod live;
mod owners;
mod permissions;
mod records;
mod reload;
mod restart;
mod rotation;
mod search;
mod syslog;
mod tamper;

use holdfast_audit::{
    Auditor, AuditorConfig, AuthMethod, End, FileConfig, KeySpan, NodeKey, Outcome, Plan, Record,
    Rules, SinkConfig, Subject, SyncPolicy, Writer,
    read::{self, Cursor, Filter, Report, VerifyOptions},
};
use std::{
    fs,
    path::PathBuf,
    time::{Duration, Instant, SystemTime},
};
use tempfile::TempDir;

/// Longer than any operation here takes.
pub(crate) const LONG_TIMEOUT: Duration = Duration::from_secs(60);

/// A directory with a log.
pub(crate) struct TestLog {
    pub(crate) folder: TempDir,
    pub(crate) path: PathBuf,
    pub(crate) key: NodeKey,
}

impl TestLog {
    pub(crate) fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("audit.log");
        let key = NodeKey::from_seed([7; 32]).unwrap();
        Self { folder, path, key }
    }

    pub(crate) fn file(&self) -> FileConfig {
        FileConfig {
            sync: SyncPolicy::None,
            ..FileConfig::new(&self.path)
        }
    }

    pub(crate) fn config(&self) -> AuditorConfig {
        AuditorConfig {
            sinks: vec![SinkConfig::File(self.file())],
            // A disk that is slow for a while must not cause lost records.
            deadline: LONG_TIMEOUT,
            retry_after: Duration::from_millis(20),
            ..AuditorConfig::new("node-1", "cluster-1", "0.1.0", self.key.clone())
        }
    }

    /// Runs a node that records `count` requests, each in its own block, and stops.
    pub(crate) fn run_node(&self, count: u64) {
        let (auditor, _) = Auditor::start(self.config()).unwrap();
        let node = TestNode::new(&auditor);
        for id in 0..count {
            node.put(id);
            assert!(auditor.flush(LONG_TIMEOUT));
        }
        auditor.stop(LONG_TIMEOUT);
    }

    pub(crate) fn options(&self) -> VerifyOptions {
        VerifyOptions {
            trusted: vec![self.key.public()],
            closed: true,
            expect: None,
        }
    }

    pub(crate) fn verify(&self) -> Report {
        let files = read::files(&self.path).unwrap();
        read::verify(&files, &self.options()).unwrap()
    }

    #[track_caller]
    pub(crate) fn assert_intact(&self) -> Report {
        let report = self.verify();
        assert!(report.is_intact(), "{:#?}", report.problems);
        report
    }

    /// The ids of the requests that match a filter.
    pub(crate) fn search(&self, filter: &Filter) -> Vec<u64> {
        let (mut cursor, mut ids) = (Cursor::default(), Vec::new());
        while !cursor.is_done() {
            for entry in cursor.next_page(&self.path, filter).unwrap() {
                let record: serde_json::Value = serde_json::from_str(&entry.line).unwrap();
                ids.push(u64::from_str_radix(record["id"].as_str().unwrap(), 16).unwrap());
            }
        }
        ids
    }

    pub(crate) fn text(&self) -> String {
        fs::read_to_string(&self.path).unwrap()
    }
}

/// A node that serves requests.
pub(crate) struct TestNode {
    pub(crate) writer: Writer,
    pub(crate) plan: Plan,
}

impl TestNode {
    pub(crate) fn new(auditor: &Auditor) -> Self {
        Self {
            writer: auditor.writer(),
            plan: auditor.plan(&alice(), "KV/Put"),
        }
    }

    pub(crate) fn put(&self, id: u64) {
        let keys = self.plan.keys([KeySpan::Point(b"/a/key")]);
        let record = Record {
            time: SystemTime::now(),
            id,
            keys: &keys,
            object: None,
            request_bytes: 100,
            action: None,
        };
        self.writer.end(&self.plan, &record, &ok());
    }
}

pub(crate) fn alice() -> Subject<'static> {
    Subject {
        tenant_id: None,
        tenant_uid: None,
        certificate: None,
        tenant: "default",
        principal: Some("alice"),
        auth: AuthMethod::Certificate,
        source: Some(([127, 0, 0, 1], 4711).into()),
        is_platform_call: false,
    }
}

pub(crate) fn ok() -> End<'static> {
    End {
        outcome: Outcome::Ok,
        revision: Some(5),
        duration: Duration::from_micros(250),
    }
}

pub(crate) fn rules(text: &str) -> Rules {
    Rules::parse(text).unwrap()
}

/// Waits for a condition that other threads make true.
#[track_caller]
pub(crate) fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < LONG_TIMEOUT, "not in time: {what}");
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// The size of a randomised or exhaustive test: `full` with `HOLDFAST_FULL=1`, otherwise `quick`.
fn quick_or_full<T>(quick: T, full: T) -> T {
    match std::env::var("HOLDFAST_FULL").as_deref() {
        Ok("1") => full,
        _ => quick,
    }
}

/// The offsets at which a test damages a log: those next to a line break, and every 13th of the
/// others. With `HOLDFAST_FULL=1`, all offsets.
fn offsets(log: &[u8]) -> impl Iterator<Item = usize> {
    let step = quick_or_full(13, 1);
    (0..log.len()).filter(move |at| {
        let around = &log[at.saturating_sub(1)..log.len().min(at + 2)];
        at.is_multiple_of(step) || around.contains(&b'\n')
    })
}
