//! The conditions of a search.

use crate::{LONG_TIMEOUT, TestLog, alice, ok, rules};
use holdfast_audit::{
    Auditor, End, KeySpan, Outcome, Record, Subject,
    read::{self, Filter, KeyFilter, OutcomeFilter},
};
use std::time::SystemTime;

#[test]
fn a_search_finds_the_requests_that_match_each_condition() {
    let log = TestLog::new();
    let mut config = log.config();
    config.rules = rules("rules: [{level: keys}]");
    let (auditor, _) = Auditor::start(config).unwrap();
    let writer = auditor.writer();
    let denied = Outcome::Denied {
        code: "PermissionDenied",
        reason: "no",
    };
    let anonymous = Subject {
        principal: None,
        ..alice()
    };
    let bob = Subject {
        principal: Some("bob"),
        tenant: "other",
        ..alice()
    };
    let spans: [KeySpan<'_>; 4] = [
        KeySpan::Point(b"/a/1"),
        KeySpan::Span(b"/a/", b"/b"),
        KeySpan::From(b"/z\xff"),
        KeySpan::Point(b"/b/\n"),
    ];
    // Four requests with the ids 0 to 3, one hour apart from the start of 1970.
    for (id, (subject, rpc, outcome)) in [
        (alice(), "KV/Put", Outcome::Ok),
        (bob, "KV/Range", Outcome::Ok),
        (anonymous, "KV/Range", denied),
        (alice(), "Auth/UserAdd", denied),
    ]
    .into_iter()
    .enumerate()
    {
        let plan = auditor.plan(&subject, rpc);
        let keys = plan.keys([spans[id]]);
        let record = Record {
            time: SystemTime::UNIX_EPOCH + std::time::Duration::from_secs(id as u64 * 3600),
            id: id as u64,
            keys: &keys,
            object: None,
            request_bytes: 1,
            action: None,
        };
        writer.end(&plan, &record, &End { outcome, ..ok() });
    }
    auditor.stop(LONG_TIMEOUT);
    let found = |filter: Filter| log.search(&filter);
    assert_eq!(found(Filter::default()), [0, 1, 2, 3]);
    let name = |text: &str| Some(text.into());
    let by = |change: fn(&mut Filter, Option<read::NamePattern>), text| {
        let mut filter = Filter::default();
        change(&mut filter, name(text));
        found(filter)
    };
    assert_eq!(by(|filter, name| filter.principal = name, "alice"), [0, 3]);
    assert_eq!(by(|filter, name| filter.principal = name, "b*"), [1]);
    assert_eq!(by(|filter, name| filter.principal = name, ""), [2]);
    assert_eq!(by(|filter, name| filter.rpc = name, "KV/*"), [0, 1, 2]);
    assert_eq!(by(|filter, name| filter.tenant = name, "other"), [1]);
    let parse_outcome = |text: &str| OutcomeFilter::parse(text, &["OK", "PermissionDenied"]);
    let outcome = |text: &str| {
        found(Filter {
            outcome: Some(parse_outcome(text).unwrap()),
            ..Filter::default()
        })
    };
    assert_eq!(outcome("denied"), [2, 3]);
    assert_eq!(outcome("PermissionDenied"), [2, 3]);
    assert_eq!(outcome("ok"), [0, 1]);
    assert_eq!(parse_outcome("perhaps"), Err(read::FilterError::Outcome));
    let prefix = |text: &str| {
        found(Filter {
            keys: Some(KeyFilter::Prefix(text.into())),
            ..Filter::default()
        })
    };
    assert_eq!(prefix("/a/"), [0, 1]);
    assert_eq!(prefix("/zz"), Vec::<u64>::new());
    assert_eq!(prefix("/b/"), [3]);
    let between = |since: &str, until: &str| {
        found(Filter {
            since: Some(since.parse().unwrap()),
            until: Some(until.parse().unwrap()),
            ..Filter::default()
        })
    };
    assert_eq!(between("1970", "1970-01-01T01"), [0, 1]);
    assert_eq!(
        between("1970-01-01T02:00:00Z", "2000-01-01T00:00:00.000000Z"),
        [2, 3]
    );
    assert_eq!(between("1970-01-01T01:00:01Z", "1970-01-01T02:00:00Z"), [2]);
    for wrong in ["", "197", "1970/01", "now", "1970-01-01T00:00:00.0000000Z"] {
        assert!(wrong.parse::<read::TimePrefix>().is_err(), "{wrong}");
    }
}
