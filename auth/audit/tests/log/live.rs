//! Reading logs while they are written and rotated.

use crate::{
    LONG_TIMEOUT, TestLog, TestNode,
    rotation::{fill, small_files_config},
};
use holdfast_audit::{
    Auditor, AuditorConfig, SinkConfig,
    read::{self, Filter, VerifyOptions},
};
use std::{
    fs::{self, OpenOptions},
    io::Write,
    path::PathBuf,
    thread,
};

/// A stopped log that consists of several files.
fn rotated() -> (TestLog, Vec<PathBuf>) {
    let log = TestLog::new();
    let (auditor, _) = Auditor::start(small_files_config(&log, 100)).unwrap();
    fill(&log, &auditor, 4);
    auditor.stop(LONG_TIMEOUT);
    let files = read::files(&log.path).unwrap();
    (log, files)
}

/// Does the first half of a rotation: renames the current file, so that for a moment there is none.
fn half_rotate(log: &TestLog) -> PathBuf {
    let text = log.text();
    let (_, rest) = text.split_once(r#""seq":"#).unwrap();
    let number: u64 = rest.split(',').next().unwrap().parse().unwrap();
    let to = log.folder.path().join(format!("audit.log.{number:020}"));
    fs::rename(&log.path, &to).unwrap();
    to
}

#[test]
fn files_that_were_rotated_since_they_were_listed_are_read() {
    let log = TestLog::new();
    log.run_node(3);
    for rotations in 1..4 {
        let listed = read::files(&log.path).unwrap();
        let (auditor, _) = Auditor::start(small_files_config(&log, 100)).unwrap();
        fill(&log, &auditor, listed.len() + rotations);
        auditor.stop(LONG_TIMEOUT);
        let now = read::files(&log.path).unwrap();
        assert!(now.len() > listed.len() + rotations);
        let report = read::verify(&listed, &log.options()).unwrap();
        assert_eq!(report, log.assert_intact());
        assert_eq!(report.files, now.len() as u64);
    }
}

#[test]
fn a_log_without_a_current_file_ends_with_the_newest_rotated_one() {
    let (log, listed) = rotated();
    let whole = log.assert_intact();
    let all = log.search(&Filter::default());
    half_rotate(&log);
    for files in [&listed, &read::files(&log.path).unwrap()] {
        assert_eq!(read::verify(files, &log.options()).unwrap(), whole);
    }
    assert_eq!(log.search(&Filter::default()), all);
}

#[test]
fn a_listed_file_may_be_missing_only_if_all_older_files_are() {
    let (log, listed) = rotated();
    // The oldest files are missing, as after a rotation: that is no error.
    fs::remove_file(&listed[0]).unwrap();
    fs::remove_file(&listed[1]).unwrap();
    let report = read::verify(&listed, &log.options()).unwrap();
    assert_eq!(report, log.assert_intact());
    assert_eq!(report.files, listed.len() as u64 - 2);

    // A file in the middle is missing: that is an error.
    fs::remove_file(&listed[3]).unwrap();
    let error = read::verify(&listed, &log.options()).unwrap_err();
    assert_eq!(error.path, listed[3]);
    assert!(!log.verify().is_intact());
    // It is also an error if none of the files exists.
    let nothing = [log.folder.path().join("nothing")];
    assert!(read::verify(&nothing, &log.options()).is_err());
    assert!(read::verify(&listed[..2], &log.options()).is_err());
}

/// A rotation deletes files that were read and the next ones to be read.
#[test]
fn files_that_are_deleted_while_older_ones_are_read_are_no_problem() {
    let (log, listed) = rotated();
    let first = fs::read(&listed[0]).unwrap();
    fs::remove_file(&listed[0]).unwrap();
    // A pipe, so that the test knows when the first file is open and not yet read.
    rustix::fs::mknodat(
        rustix::fs::CWD,
        &listed[0],
        rustix::fs::FileType::Fifo,
        rustix::fs::Mode::RUSR | rustix::fs::Mode::WUSR,
        0,
    )
    .unwrap();
    let report = thread::scope(|scope| {
        scope.spawn(|| {
            let mut pipe = OpenOptions::new().write(true).open(&listed[0]).unwrap();
            fs::remove_file(&listed[0]).unwrap();
            fs::remove_file(&listed[1]).unwrap();
            pipe.write_all(&first).unwrap();
        });
        read::verify(&listed, &log.options()).unwrap()
    });
    assert_eq!(report, log.assert_intact());
}

/// A node that fills a file with every block.
fn rotating(log: &TestLog) -> AuditorConfig {
    let mut file = log.file();
    file.max_bytes = 1;
    file.keep = 3;
    AuditorConfig {
        sinks: vec![SinkConfig::File(file)],
        ..log.config()
    }
}

#[test]
fn a_log_verifies_while_it_is_written_and_rotated() {
    let log = TestLog::new();
    let (auditor, _) = Auditor::start(rotating(&log)).unwrap();
    let options = VerifyOptions {
        closed: false,
        ..log.options()
    };
    thread::scope(|scope| {
        let node = scope.spawn(|| {
            let node = TestNode::new(&auditor);
            for id in 0..crate::quick_or_full(100, 300) {
                node.put(id);
                assert!(auditor.flush(LONG_TIMEOUT));
            }
        });
        while !node.is_finished() {
            let files = read::files(&log.path).unwrap();
            let report = read::verify(&files, &options).unwrap();
            assert!(report.is_intact(), "{report:#?}");
        }
    });
    auditor.stop(LONG_TIMEOUT);
}
