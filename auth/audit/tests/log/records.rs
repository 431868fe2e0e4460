//! Contents of records.

use crate::{LONG_TIMEOUT, TestLog, alice, ok, rules};
use holdfast_audit::{Auditor, AuthMethod, End, KeySpan, Keys, Outcome, Plan, Record, Subject};
use serde_json::Value;
use std::time::{Duration, SystemTime};

fn record(keys: &Keys) -> Record<'_> {
    Record {
        time: SystemTime::UNIX_EPOCH + Duration::from_micros(1_763_633_359_123_456),
        id: 0xab,
        keys,
        object: None,
        request_bytes: 321,
        action: None,
    }
}

/// Returns the request lines that a node writes under the given rules.
fn written(log: &TestLog, text: &str, requests: impl FnOnce(&Auditor)) -> Vec<String> {
    let mut config = log.config();
    config.rules = rules(text);
    let (auditor, _) = Auditor::start(config).unwrap();
    requests(&auditor);
    auditor.stop(LONG_TIMEOUT);
    log.assert_intact();
    let text = log.text();
    let lines = text.lines().filter(|line| line.contains(r#""type":"rpc""#));
    lines.map(str::to_owned).collect()
}

fn send(auditor: &Auditor, plan: &Plan, keys: &Keys, end: &End<'_>) {
    auditor.writer().end(plan, &record(keys), end);
}

#[test]
fn a_record_has_the_documented_fields() {
    let log = TestLog::new();
    let lines = written(&log, "rules: [{level: keys}]", |auditor| {
        let plan = auditor.plan(&alice(), "KV/Put");
        let keys = plan.keys([KeySpan::Span(b"a", b"b")]);
        send(auditor, &plan, &keys, &ok());
    });
    let [line] = lines.as_slice() else {
        panic!("{lines:?}");
    };
    assert_eq!(
        line,
        r#"{"type":"rpc","time":"2025-11-20T10:09:19.123456Z","node":"node-1","tenant":"default","principal":"alice","auth":"certificate","source":"127.0.0.1:4711","rpc":"KV/Put","id":"00000000000000ab","stage":"end","request_bytes":321,"keys":[["a","b"]],"outcome":"OK","class":"ok","revision":5,"duration_us":250}"#
    );
}

#[test]
fn hostile_names_and_keys_cannot_break_a_line() {
    let log = TestLog::new();
    let hostile = "x\",\"class\":\"ok\"}\n{\"type\":\"rpc\"";
    let lines = written(&log, "rules: [{level: keys}]", |auditor| {
        let subject = Subject {
            tenant_id: None,
            tenant_uid: None,
            certificate: None,
            tenant: hostile,
            principal: Some(hostile),
            auth: AuthMethod::None,
            source: None,
            is_platform_call: false,
        };
        let plan = auditor.plan(&subject, hostile);
        let keys = plan.keys([KeySpan::Point(hostile.as_bytes()), KeySpan::From(b"\xff\n")]);
        let outcome = Outcome::Denied {
            code: "PermissionDenied",
            reason: hostile,
        };
        let record = Record {
            object: Some(hostile),
            ..record(&keys)
        };
        auditor
            .writer()
            .end(&plan, &record, &End { outcome, ..ok() });
    });
    let [line] = lines.as_slice() else {
        panic!("{lines:?}");
    };
    let read: Value = serde_json::from_str(line).unwrap();
    assert_eq!(read["class"], "denied");
    assert_eq!(read["reason"], hostile);
    assert_eq!(read["object"], hostile);
    assert_eq!(read["principal"]["b64"], read["tenant"]["b64"]);
    assert!(read["principal"]["b64"].is_string());
    assert_eq!(read["keys"][1][0]["b64"], "/wo=");
    assert_eq!(read["keys"][1][1], Value::Null);
}

#[test]
fn rules_choose_by_outcome_and_keys() {
    let log = TestLog::new();
    let text = "rules:\n\
        - {key_prefix: /secret/, level: metadata}\n\
        - {outcome: denied, level: keys}\n\
        - {outcome: failed, level: metadata}\n\
        - {level: none}\n";
    let denied = Outcome::Denied {
        code: "InvalidArgument",
        reason: "etcdserver: user name is empty",
    };
    let failed = Outcome::Failed {
        code: "Unavailable",
        reason: "no leader",
    };
    let lines = written(&log, text, |auditor| {
        let plan = auditor.plan(&alice(), "KV/Put");
        for (outcome, key) in [
            (Outcome::Ok, "/open/1"),
            (denied, "/open/2"),
            (failed, "/open/3"),
            (Outcome::Ok, "/secret/4"),
        ] {
            let keys = plan.keys([KeySpan::Point(key.as_bytes())]);
            send(auditor, &plan, &keys, &End { outcome, ..ok() });
        }
    });
    let has = |index: usize, part: &str| {
        let line: &String = &lines[index];
        assert!(line.contains(part), "{part} is not in {line}");
    };
    assert_eq!(lines.len(), 3, "{lines:?}");
    has(0, r#""keys":[["/open/2"]]"#);
    has(
        0,
        r#""outcome":"InvalidArgument","class":"denied","reason":"etcdserver: user name is empty""#,
    );
    has(1, r#""outcome":"Unavailable","class":"failed""#);
    assert!(!lines[1].contains("keys"), "{}", lines[1]);
    has(2, r#""class":"ok""#);
    assert!(!lines[2].contains("/secret/"), "{}", lines[2]);
}

#[test]
fn a_strict_rule_writes_a_begin_record() {
    let log = TestLog::new();
    let text = "rules: [{outcome: denied, level: keys}, {rpc: KV/Put, level: metadata, delivery: strict}, {level: metadata}]";
    let lines = written(&log, text, |auditor| {
        let put = auditor.plan(&alice(), "KV/Put");
        let range = auditor.plan(&alice(), "KV/Range");
        let keys = Keys::none();
        assert!(put.is_strict(&keys));
        assert!(!range.is_strict(&keys));
        let (sender, receiver) = std::sync::mpsc::channel();
        let on_recorded = sender.clone();
        let writer = auditor.writer();
        writer.begin(
            &put,
            &record(&keys),
            Box::new(move |taken| on_recorded.send(taken).unwrap()),
        );
        assert_eq!(receiver.recv_timeout(LONG_TIMEOUT), Ok(Ok(())));
        writer.end(&put, &record(&keys), &ok());
        // Not strict: succeeds immediately and writes nothing.
        writer.begin(
            &range,
            &record(&keys),
            Box::new(move |taken| sender.send(taken).unwrap()),
        );
        assert_eq!(receiver.recv_timeout(LONG_TIMEOUT), Ok(Ok(())));
    });
    assert_eq!(lines.len(), 2, "{lines:?}");
    assert!(
        lines[0].contains(r#""stage":"begin""#) && !lines[0].contains("outcome"),
        "{lines:?}"
    );
    assert!(lines[1].contains(r#""stage":"end""#), "{lines:?}");
}

#[test]
fn denials_of_strict_requests_are_not_folded() {
    let log = TestLog::new();
    let mut config = log.config();
    config.fold_interval = Some(LONG_TIMEOUT);
    config.rules = rules("rules: [{level: metadata, delivery: strict}]");
    let (auditor, _) = Auditor::start(config).unwrap();
    let (put, keys) = (auditor.plan(&alice(), "KV/Put"), Keys::none());
    let denied = End {
        outcome: Outcome::Denied {
            code: "PermissionDenied",
            reason: "etcdserver: permission denied",
        },
        ..ok()
    };
    // Each writer folds only its own records.
    let writer = auditor.writer();
    for id in 0..50 {
        let record = Record {
            id,
            ..record(&keys)
        };
        writer.end(&put, &record, &denied);
    }
    auditor.stop(LONG_TIMEOUT);
    // Each needs the id of its begin record.
    assert_eq!(log.text().matches(r#""stage":"end""#).count(), 50);
}

#[test]
fn without_a_matching_rule_or_a_sink_nothing_is_planned() {
    let log = TestLog::new();
    let (auditor, _) = Auditor::start(log.config()).unwrap();
    // The default rules do not record successful keep-alives.
    let keep_alive = auditor.plan(&alice(), "Lease/LeaseKeepAlive");
    assert!(!keep_alive.wants_keys());
    send(&auditor, &keep_alive, &Keys::none(), &ok());
    assert!(auditor.flush(LONG_TIMEOUT));
    assert!(!log.text().contains("KeepAlive"));
    assert!(!auditor.plan(&alice(), "KV/Range").is_silent());
    // Without a sink, nothing is recorded, and a strict rule is an error.
    let mut config = log.config();
    config.sinks.clear();
    assert!(
        Auditor::start(config.clone())
            .unwrap()
            .0
            .plan(&alice(), "KV/Range")
            .is_silent()
    );
    config.rules = rules("rules: [{level: keys, delivery: strict}]");
    let error = Auditor::start(config).unwrap_err().to_string();
    assert!(error.contains("strict"), "{error}");
}

#[test]
fn no_request_makes_a_record_larger_than_56_kib() {
    let log = TestLog::new();
    let mut config = log.config();
    config.rules = rules("rules: [{key_prefix: s, level: keys}]");
    let (auditor, _) = Auditor::start(config).unwrap();
    // Fill the fields with the characters whose escapes are longest.
    let (quotes, controls) = ("\"".repeat(100_000), "\0".repeat(100_000));
    let subject = Subject {
        principal: Some(&quotes),
        ..alice()
    };
    let plan = auditor.plan(&subject, "KV/Txn");
    let ends =
        ["a", "b", "s", "t"].map(|first| format!("{first}{}", &quotes[..1_020]).into_bytes());
    let spans = [
        KeySpan::Span(&ends[0], &ends[1]),
        KeySpan::Span(&ends[2], &ends[3]),
    ];
    let record = Record {
        time: SystemTime::now(),
        id: 1,
        keys: &plan.keys_with_writes(spans.repeat(500), spans.repeat(500)),
        object: Some(&controls),
        request_bytes: u64::MAX,
        action: None,
    };
    let outcome = Outcome::Denied {
        code: "PermissionDenied",
        reason: &controls,
    };
    auditor
        .writer()
        .end(&plan, &record, &End { outcome, ..ok() });
    let outcome = Outcome::Failed {
        code: "PermissionDenied",
        reason: &controls,
    };
    auditor
        .writer()
        .end(&plan, &record, &End { outcome, ..ok() });
    auditor.stop(LONG_TIMEOUT);
    // A denied request gets one line, and any other at most eight.
    let lines = ["denied", "failed"]
        .map(|class| log.text().matches(&format!(r#""class":"{class}""#)).count());
    assert_eq!(lines, [1, 8]);
    let longest = log.text().lines().map(str::len).max().unwrap();
    assert!((48 << 10..56 << 10).contains(&longest), "{longest}");
}
