//! Files are continued after a stop, a crash or damage.

use crate::{LONG_TIMEOUT, TestLog, TestNode, offsets};
use holdfast_audit::{Auditor, NodeKey, Notice, read};
use std::{
    fs::{self, OpenOptions, Permissions},
    io::Write,
    os::unix::fs::PermissionsExt,
};

#[test]
fn a_restarted_node_continues_the_chain() {
    let log = TestLog::new();
    for _ in 0..3 {
        log.run_node(2);
    }
    let report = log.assert_intact();
    assert_eq!(report.records, 6);
    assert_eq!(report.first.unwrap().seq, 0);
    let text = log.text();
    assert_eq!(text.matches(r#""type":"header""#).count(), 1);
    assert_eq!(text.matches(r#""was_stopped":true"#).count(), 2);
    assert_eq!(text.matches(r#""type":"start""#).count(), 3);
    assert_eq!(text.matches(r#""type":"stop""#).count(), 3);
}

/// Starts on the files left by a crash, records one request and stops. Returns the notices.
fn recover(log: &TestLog) -> Vec<Notice> {
    let (auditor, notices) = Auditor::start(log.config()).unwrap();
    TestNode::new(&auditor).put(99);
    auditor.stop(LONG_TIMEOUT);
    notices
}

#[test]
fn a_file_torn_at_any_offset_is_continued_without_losing_bytes() {
    let whole = TestLog::new();
    whole.run_node(2);
    let good = fs::read(&whole.path).unwrap();
    // The header, its seal and its checkpoint are never there in part: the file gets its name only
    // afterwards.
    let created: usize = good
        .split_inclusive(|byte| *byte == b'\n')
        .take(3)
        .map(<[u8]>::len)
        .sum();
    for length in offsets(&good)
        .filter(|at| *at >= created)
        .chain([good.len()])
    {
        let log = TestLog::new();
        fs::write(&log.path, &good[..length]).unwrap();
        fs::set_permissions(&log.path, Permissions::from_mode(0o600)).unwrap();
        let notices = recover(&log);
        let after = fs::read(&log.path).unwrap();
        assert!(after.starts_with(&good[..length]), "{length}");
        let report = log.assert_intact();
        assert_eq!(report.first.unwrap().seq, 0, "{length}");
        let text = String::from_utf8(after).unwrap();
        // The record of `recover`, with the id 99.
        assert!(text.contains(r#""id":"0000000000000063""#), "{length}");

        // The restart reports the torn line. A file that lacks only its last newline still counts
        // as stopped cleanly.
        let before = &good[..length];
        let torn = length - before.iter().rposition(|byte| *byte == b'\n').unwrap() - 1;
        let is_whole = length == good.len() || length == good.len() - 1;
        assert_eq!(notices.is_empty(), is_whole, "{length}: {notices:?}");
        if let [Notice::Resumed { torn_bytes, .. }] = notices.as_slice() {
            assert_eq!(*torn_bytes, torn as u64, "{length}");
        }
        assert!(
            text.contains(&format!(r#""torn_bytes":{torn}}}"#)),
            "{length}"
        );
    }
}

#[test]
fn an_empty_file_is_initialized_and_a_foreign_file_is_not_modified() {
    let log = TestLog::new();
    fs::write(&log.path, "").unwrap();
    fs::set_permissions(&log.path, Permissions::from_mode(0o644)).unwrap();
    assert_eq!(recover(&log), []);
    log.assert_intact();

    let log = TestLog::new();
    fs::write(&log.path, "root:x:0:0:\n").unwrap();
    let error = Auditor::start(log.config()).unwrap_err().to_string();
    assert!(
        error.contains("does not begin like an audit log"),
        "{error}"
    );
    assert_eq!(log.text(), "root:x:0:0:\n");
}

#[test]
fn a_file_that_was_changed_is_set_aside_and_the_chain_goes_on() {
    let log = TestLog::new();
    log.run_node(2);
    let text = log.text().replacen("alice", "mallo", 1);
    fs::write(&log.path, &text).unwrap();
    let notices = recover(&log);
    let [Notice::SetAside { to, why, .. }] = notices.as_slice() else {
        panic!("{notices:?}");
    };
    assert!(why.contains("was changed"), "{why}");
    assert_eq!(fs::read_to_string(to).unwrap(), text);
    let files = read::files(&log.path).unwrap();
    assert_eq!(files, [to.clone(), log.path.clone()]);
    // Verification still finds the change, and nothing else.
    let report = log.verify();
    assert_eq!(report.problems.len(), 1, "{report:#?}");
}

#[test]
fn a_changed_signing_key_starts_a_new_file() {
    let mut log = TestLog::new();
    log.run_node(1);
    let first = log.key.public();
    log.key = NodeKey::from_seed([8; 32]).unwrap();
    let notices = recover(&log);
    assert!(
        matches!(notices.as_slice(), [Notice::SetAside { .. }]),
        "{notices:?}"
    );
    let mut options = log.options();
    let files = read::files(&log.path).unwrap();
    assert!(!read::verify(&files, &options).unwrap().is_intact());
    options.trusted.push(first);
    let report = read::verify(&files, &options).unwrap();
    assert!(report.is_intact() && report.is_trusted, "{report:#?}");
    // If only the keys in the headers are trusted, the change is found.
    options.trusted.clear();
    let report = read::verify(&files, &options).unwrap();
    assert_eq!(report.problems.len(), 1, "{report:#?}");
}

#[test]
fn lines_appended_by_another_process_are_detected() {
    let log = TestLog::new();
    let (auditor, _) = Auditor::start(log.config()).unwrap();
    let node = TestNode::new(&auditor);
    node.put(1);
    assert!(auditor.flush(LONG_TIMEOUT));
    let mut file = OpenOptions::new().append(true).open(&log.path).unwrap();
    writeln!(file, r#"{{"type":"rpc","time":"forged"}}"#).unwrap();
    // Long enough that the sink checks the file again.
    crate::wait_until("the sink sees it", || {
        node.put(2);
        assert!(auditor.flush(LONG_TIMEOUT));
        log.text().contains("resumed") || !log.verify().is_intact()
    });
    auditor.stop(LONG_TIMEOUT);
    // Either the sink has recorded an unclean end, or the verification fails.
    let says = log.text().contains(r#""was_stopped":false"#);
    assert!(says || !log.verify().is_intact());
}

#[test]
fn an_externally_truncated_file_is_set_aside_and_the_chain_continues() {
    let log = TestLog::new();
    let (auditor, _) = Auditor::start(log.config()).unwrap();
    let node = TestNode::new(&auditor);
    for id in 0..5 {
        node.put(id);
        assert!(auditor.flush(LONG_TIMEOUT));
    }
    let length = log.text().len() as u64;
    let file = OpenOptions::new().write(true).open(&log.path).unwrap();
    file.set_len(length / 2).unwrap();
    crate::wait_until("the sink sees it", || {
        node.put(5);
        assert!(auditor.flush(LONG_TIMEOUT));
        read::files(&log.path).unwrap().len() == 2
    });
    auditor.stop(LONG_TIMEOUT);
    let notices = auditor.notices();
    assert!(
        matches!(notices.as_slice(), [Notice::SetAside { why, .. }] if why.contains("shorter")),
        "{notices:?}"
    );
    assert!(!log.verify().is_intact());
    let rest = log.folder.path().join("rest");
    fs::copy(&log.path, &rest).unwrap();
    let report = read::verify(&[rest], &log.options()).unwrap();
    assert!(report.is_intact(), "{:#?}", report.problems);
    // The chain continues from the last written seal, not from the truncated file.
    assert!(report.first.unwrap().seq >= 6, "{report:?}");
}

#[test]
fn only_one_process_writes_to_a_file() {
    let log = TestLog::new();
    let (auditor, _) = Auditor::start(log.config()).unwrap();
    let error = Auditor::start(log.config()).unwrap_err().to_string();
    assert!(error.contains("another process"), "{error}");
    auditor.stop(LONG_TIMEOUT);
    log.run_node(1);
    log.assert_intact();
}
