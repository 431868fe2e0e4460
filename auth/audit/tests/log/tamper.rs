//! Verification detects every change that the chain can prove.

use crate::{TestLog, offsets};
use aws_lc_rs::digest;
use holdfast_audit::{
    NodeKey, Position,
    read::{self, Report, VerifyOptions},
};
use std::{fs, path::Path};

/// A log of two runs: four checkpoints, and a `resumed` line in the middle.
fn log_of_two_runs() -> TestLog {
    let log = TestLog::new();
    log.run_node(3);
    log.run_node(2);
    let report = log.assert_intact();
    assert_eq!((report.records, report.checkpoints), (5, 4), "{report:?}");
    log
}

fn lines_of(bytes: &[u8]) -> Vec<&[u8]> {
    bytes.split_inclusive(|byte| *byte == b'\n').collect()
}

fn verify(path: &Path, bytes: &[u8], options: &VerifyOptions) -> Report {
    fs::write(path, bytes).unwrap();
    read::verify(&[path.to_owned()], options).unwrap()
}

#[track_caller]
fn assert_detected(log: &TestLog, bytes: &[u8], what: &str) {
    let path = log.folder.path().join("tampered");
    let report = verify(&path, bytes, &log.options());
    assert!(!report.is_intact(), "not noticed: {what}");
}

#[test]
fn a_flipped_bit_is_detected_anywhere_in_the_log() {
    let log = log_of_two_runs();
    let good = fs::read(&log.path).unwrap();
    for at in offsets(&good) {
        for mask in [1, 0x20] {
            let mut bad = good.clone();
            bad[at] ^= mask;
            assert_detected(&log, &bad, &format!("byte {at} ^ {mask:#x}"));
        }
    }
}

#[test]
fn every_byte_that_is_removed_or_added_is_noticed() {
    let log = log_of_two_runs();
    let good = fs::read(&log.path).unwrap();
    for at in offsets(&good) {
        let mut bad = good.clone();
        bad.remove(at);
        assert_detected(&log, &bad, &format!("byte {at} removed"));
    }
    for at in offsets(&good).chain([good.len()]) {
        let mut bad = good.clone();
        bad.insert(at, b'\n');
        assert_detected(&log, &bad, &format!("an empty line at byte {at}"));
    }
}

#[test]
fn lines_removed_repeated_reordered_or_inserted_are_noticed() {
    let log = log_of_two_runs();
    let good = fs::read(&log.path).unwrap();
    let lines = lines_of(&good);
    let record = lines
        .iter()
        .find(|line| line.starts_with(br#"{"type":"rpc""#))
        .unwrap();
    for at in 0..=lines.len() {
        let mut bad = lines.clone();
        bad.insert(at, record);
        assert_detected(
            &log,
            &bad.concat(),
            &format!("record inserted before line {at}"),
        );
    }
    for at in 0..lines.len() {
        for to in 0..=lines.len() {
            let mut bad = lines.clone();
            bad.insert(to, lines[at]);
            assert_detected(&log, &bad.concat(), &format!("line {at} repeated at {to}"));
        }
        for other in at + 1..lines.len() {
            let mut bad = lines.clone();
            bad.swap(at, other);
            if bad != lines {
                assert_detected(&log, &bad.concat(), &format!("{at} and {other} swapped"));
            }
        }
    }
}

#[test]
fn any_run_of_lines_that_is_missing_is_noticed() {
    let log = log_of_two_runs();
    let good = fs::read(&log.path).unwrap();
    let lines = lines_of(&good);
    let last = log.verify().last_checkpoint;
    let path = log.folder.path().join("tampered");
    let mut undetectable = 0;
    for from in 0..lines.len() {
        for to in from + 1..=lines.len() {
            let bad = [&lines[..from], &lines[to..]].concat().concat();
            let report = verify(&path, &bad, &log.options());
            // A file that is cut off after a checkpoint looks as if the node had stopped there,
            // unless the expected end is known.
            let is_cut = to == lines.len()
                && from > 0
                && lines[from - 1].starts_with(br#"{"type":"checkpoint""#);
            assert_eq!(
                report.is_intact(),
                is_cut,
                "lines {from}..{to}: {report:#?}"
            );
            undetectable += u64::from(is_cut);
            let options = VerifyOptions {
                expect: last,
                ..log.options()
            };
            let report = verify(&path, &bad, &options);
            assert!(!report.is_intact(), "lines {from}..{to}");
        }
    }
    // The cuts after the first three of the four checkpoints.
    assert_eq!(undetectable, 3);
    let options = VerifyOptions {
        expect: last,
        ..log.options()
    };
    assert!(verify(&path, &good, &options).is_intact());
}

#[test]
fn a_changed_record_is_reported_once_with_its_location() {
    let log = log_of_two_runs();
    let mut bad = fs::read(&log.path).unwrap();
    let text = String::from_utf8(bad.clone()).unwrap();
    let at = text.find("alice").unwrap();
    bad[at] = b'A';
    let path = log.folder.path().join("tampered");
    let report = verify(&path, &bad, &log.options());
    let [problem] = report.problems.as_slice() else {
        panic!("{report:#?}");
    };
    // The problem is reported at the seal of the record's block.
    let seal = at + text[at..].find(r#"{"type":"seal""#).unwrap();
    assert_eq!(problem.offset, seal as u64, "{problem}");
    assert_eq!(
        problem.line as usize,
        text[..seal].matches('\n').count() + 1
    );
    assert!(problem.what.contains("was changed"), "{problem}");
}

/// Changes a record and recomputes all hashes, which needs no secret.
fn rehashed(good: &[u8]) -> Vec<u8> {
    let text = String::from_utf8(good.to_vec())
        .unwrap()
        .replacen("alice", "mallo", 1);
    let mut chain = [0; 32];
    let mut block = Vec::new();
    let mut out = String::new();
    for line in text.split_inclusive('\n') {
        if line.starts_with(r#"{"type":"seal""#) {
            let mut hashed = digest::Context::new(&digest::SHA256);
            hashed.update(&chain);
            hashed.update(&block);
            chain.copy_from_slice(hashed.finish().as_ref());
            block.clear();
            let start = line.find(r#""chain":""#).unwrap() + 9;
            out.push_str(&format!(
                "{}{}\"}}\n",
                &line[..start],
                hex::encode(chain.as_slice())
            ));
        } else {
            block.extend_from_slice(line.as_bytes());
            out.push_str(line);
        }
    }
    out.into_bytes()
}

#[test]
fn a_recomputed_chain_fails_the_signature_check() {
    let log = log_of_two_runs();
    let good = fs::read(&log.path).unwrap();
    let path = log.folder.path().join("tampered");
    let report = verify(&path, &rehashed(&good), &log.options());
    // The seals are valid; the signatures of the checkpoints are not.
    assert!(
        report
            .problems
            .iter()
            .all(|problem| problem.what.contains("checkpoint")),
        "{report:#?}"
    );
    assert!(!report.is_intact());
    let unchanged = rehashed(&good);
    assert_eq!(unchanged.len(), good.len());
}

#[test]
fn a_log_signed_by_another_key_fails_if_a_trusted_key_is_given() {
    let ours = log_of_two_runs();
    let mut forged = TestLog::new();
    forged.key = NodeKey::from_seed([66; 32]).unwrap();
    forged.run_node(3);
    let files = [forged.path.clone()];
    let report = read::verify(&files, &ours.options()).unwrap();
    assert!(!report.is_intact());
    assert!(!report.is_trusted);
    // Without a trusted key the file verifies, and the report says that its key is not trusted.
    let without_trusted_keys = VerifyOptions {
        closed: true,
        ..VerifyOptions::default()
    };
    let report = read::verify(&files, &without_trusted_keys).unwrap();
    assert!(report.is_intact(), "{report:#?}");
    assert!(!report.is_trusted);
    assert_eq!(report.keys, [forged.key.public()]);
}

#[test]
fn an_unsigned_end_is_valid_only_in_a_growing_log() {
    let log = log_of_two_runs();
    let good = fs::read(&log.path).unwrap();
    let path = log.folder.path().join("growing");
    let growing = VerifyOptions {
        closed: false,
        ..log.options()
    };
    let lines = lines_of(&good);
    // Cut the log after each line from the last but one checkpoint on. Each result is valid, but
    // only the one that ends with the checkpoint is completely signed.
    let signed = lines
        .iter()
        .take(lines.len() - 1)
        .rposition(|line| line.starts_with(br#"{"type":"checkpoint""#))
        .unwrap();
    for end in signed + 1..lines.len() {
        let report = verify(&path, &lines[..end].concat(), &growing);
        assert!(report.is_intact(), "{report:#?}");
        let is_proven = report.unsigned_blocks == 0 && report.unsealed_lines == 0;
        assert_eq!(is_proven, end == signed + 1, "{end}: {report:#?}");
    }
    // An incomplete last line is valid in a growing log, but not in a stopped one.
    let cut = &good[..good.len() - 1];
    assert!(verify(&path, cut, &growing).is_intact());
    assert!(!verify(&path, cut, &log.options()).is_intact());
}

#[test]
fn a_file_that_is_not_an_audit_log_is_reported_without_a_panic() {
    let log = TestLog::new();
    for bytes in [
        b"".as_slice(),
        b"\n",
        b"{\"type\":\"seal\"",
        b"{\"type\":\"header\",\"time\":\"\"}\n",
        b"\xff\xff\n{\"type\":\"checkpoint\",\n",
        b"{\"type\":\"seal\",\"seq\":18446744073709551615,\"lines\":0,\"chain\":\"0000000000000000000000000000000000000000000000000000000000000000\"}\n\n",
    ] {
        assert_detected(&log, bytes, &String::from_utf8_lossy(bytes));
    }
    let mut long = vec![b'x'; 1 << 20];
    long.push(b'\n');
    assert_detected(&log, &long, "a line of a mebibyte");
    assert_eq!(Position::default().seq, 0);
}
