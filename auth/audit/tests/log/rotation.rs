//! Rotation of full files within one chain.

use crate::{LONG_TIMEOUT, TestLog, TestNode, offsets, wait_until};
use holdfast_audit::{Auditor, AuditorConfig, SinkConfig, read};
use std::fs;

pub(crate) fn small_files_config(log: &TestLog, keep: usize) -> AuditorConfig {
    let mut file = log.file();
    file.max_bytes = 3000;
    file.keep = keep;
    AuditorConfig {
        sinks: vec![SinkConfig::File(file)],
        ..log.config()
    }
}

/// Records requests until the given number of rotated files exists.
pub(crate) fn fill(log: &TestLog, auditor: &Auditor, files: usize) {
    let node = TestNode::new(auditor);
    let mut id = 0;
    wait_until("rotation", || {
        node.put(id);
        assert!(auditor.flush(LONG_TIMEOUT));
        id += 1;
        read::files(&log.path).unwrap().len() > files
    });
}

#[test]
fn rotated_files_are_one_chain() {
    let log = TestLog::new();
    for round in 1..4 {
        let (auditor, notices) = Auditor::start(small_files_config(&log, 100)).unwrap();
        assert_eq!(notices, []);
        fill(&log, &auditor, round * 3);
        auditor.stop(LONG_TIMEOUT);
    }
    let report = log.assert_intact();
    assert_eq!(report.first.unwrap().seq, 0);
    assert!(report.files >= 10, "{report:?}");
    let files = read::files(&log.path).unwrap();
    assert_eq!(files.last(), Some(&log.path));
    for file in &files {
        let size = fs::metadata(file).unwrap().len();
        assert!(size < 6000, "{}: {size}", file.display());
    }
}

#[test]
fn a_file_that_is_missing_cut_off_or_out_of_place_is_noticed() {
    let log = TestLog::new();
    let (auditor, _) = Auditor::start(small_files_config(&log, 100)).unwrap();
    fill(&log, &auditor, 4);
    auditor.stop(LONG_TIMEOUT);
    let files = read::files(&log.path).unwrap();
    let verify = |files: &[std::path::PathBuf]| read::verify(files, &log.options()).unwrap();
    assert!(verify(&files).is_intact());
    // The oldest files may be deleted: the report has the first position.
    let report = verify(&files[1..]);
    assert!(
        report.is_intact() && report.first.unwrap().seq > 0,
        "{report:#?}"
    );
    // A file in the middle is missing.
    let aside = log.folder.path().join("aside");
    for missing in &files[1..files.len() - 1] {
        fs::rename(missing, &aside).unwrap();
        assert!(!log.verify().is_intact(), "{}", missing.display());
        fs::rename(&aside, missing).unwrap();
    }
    // Two files are swapped.
    for first in 0..files.len() {
        for second in first + 1..files.len() {
            let mut some = files.clone();
            some.swap(first, second);
            assert!(!verify(&some).is_intact(), "{first} {second}");
        }
    }
    // A file is cut off.
    let whole = fs::read(&files[1]).unwrap();
    for length in offsets(&whole) {
        fs::write(&files[1], &whole[..length]).unwrap();
        assert!(!verify(&files).is_intact(), "{length}");
    }
}

#[test]
fn rotation_keeps_only_the_configured_number_of_files() {
    let log = TestLog::new();
    let (auditor, _) = Auditor::start(small_files_config(&log, 2)).unwrap();
    let node = TestNode::new(&auditor);
    let first = || log.verify().first.map_or(0, |position| position.seq);
    let mut id = 0;
    wait_until("old files go", || {
        node.put(id);
        assert!(auditor.flush(LONG_TIMEOUT));
        id += 1;
        let count = read::files(&log.path).unwrap().len();
        assert!(count <= 4, "{count}");
        count == 3 && first() > 20
    });
    auditor.stop(LONG_TIMEOUT);
    assert!(read::files(&log.path).unwrap().len() <= 3);
    log.assert_intact();
}

#[test]
fn an_externally_moved_or_deleted_file_is_recreated() {
    let log = TestLog::new();
    let (auditor, _) = Auditor::start(log.config()).unwrap();
    let node = TestNode::new(&auditor);
    node.put(1);
    assert!(auditor.flush(LONG_TIMEOUT));
    let moved = log.folder.path().join("moved");
    fs::rename(&log.path, &moved).unwrap();
    wait_until("a new file", || {
        node.put(2);
        assert!(auditor.flush(LONG_TIMEOUT));
        log.path.exists()
    });
    auditor.stop(LONG_TIMEOUT);
    let files = [moved, log.path.clone()];
    let report = read::verify(&files, &log.options()).unwrap();
    // The chain continues. Only the last checkpoint of the old file is missing, which can no longer
    // be written.
    assert!(report.problems.len() <= 1, "{report:#?}");
    let text = log.text();
    assert!(text.starts_with(r#"{"type":"header""#), "{text}");
}

#[test]
fn the_chain_continues_after_a_crash_during_rotation() {
    let log = TestLog::new();
    log.run_node(2);
    let end = log.verify().last.unwrap();
    // The crash came after the old file was renamed, and before the new one got its name.
    fs::rename(
        &log.path,
        log.folder.path().join("audit.log.00000000000000000000"),
    )
    .unwrap();
    fs::write(log.folder.path().join("audit.log.new"), "half").unwrap();
    log.run_node(1);
    let report = log.assert_intact();
    assert_eq!((report.files, report.records), (2, 3), "{report:?}");
    assert!(report.last.unwrap().seq > end.seq);
    assert!(!log.folder.path().join("audit.log.new").exists());
}

#[test]
fn the_stop_line_stays_the_last_one() {
    let log = TestLog::new();
    for round in 0..10 {
        let mut file = log.file();
        // Every block fills a file.
        file.max_bytes = 1;
        file.keep = 100;
        let config = AuditorConfig {
            sinks: vec![SinkConfig::File(file)],
            ..log.config()
        };
        let (auditor, notices) = Auditor::start(config).unwrap();
        assert_eq!(notices, []);
        TestNode::new(&auditor).put(round);
        auditor.stop(LONG_TIMEOUT);
        let text = log.text();
        let last: Vec<&str> = text.lines().rev().take(3).collect();
        for (line, kind) in last.iter().zip(["checkpoint", "seal", "stop"]) {
            assert!(
                line.starts_with(&format!(r#"{{"type":"{kind}""#)),
                "{round}: {text}"
            );
        }
    }
    assert_eq!(log.assert_intact().records, 10);
}
