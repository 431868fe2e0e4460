//! Audit records of events that are not requests of a client.

use holdfast_audit::{Auditor, End, Keys, Outcome, Record, Subject, Writer};
use std::time::{Duration, SystemTime};

/// Writes a record if the audit rules select it. `rpc` is the name of the event in the rules.
pub(super) fn record(
    (auditor, writer): (&Auditor, &Writer),
    subject: &Subject<'_>,
    rpc: &str,
    object: &str,
    outcome: Outcome<'_>,
) {
    let plan = auditor.plan(subject, rpc);
    let record = Record {
        time: SystemTime::now(),
        id: rand::random(),
        keys: &Keys::none(),
        object: Some(object),
        request_bytes: 0,
        action: None,
    };
    let end = End {
        outcome,
        revision: None,
        duration: Duration::ZERO,
    };
    // A successful event is a change of members, users or tenants. Any client can cause the others,
    // so they must not use up the space for records of administration.
    if outcome == Outcome::Ok {
        writer.end_administration(&plan, &record, &end);
    } else {
        writer.end(&plan, &record, &end);
    }
}
