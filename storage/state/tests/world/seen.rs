//! A watch from the view of its client, and the events that it must get.

use super::{Gap, Oracle, encode, main_of};
use holdfast_auth::{Caller, Denied};
use holdfast_model::Model;
use holdfast_state::watch::{WatchRequest, denial_reason};
use std::collections::HashSet;

const UNSURE: &str =
    "rpc error: code = Unavailable desc = etcdserver: permissions may have changed, watch again";

/// A watch from the view of its client.
pub(crate) struct ObservedWatch {
    pub(crate) request: WatchRequest,
    pub(crate) caller: Caller,
    /// When it was requested.
    pub(crate) requested_at: u64,
    pub(crate) start: i64,
    /// The events, each with the compacted revision at its arrival.
    pub(crate) events: Vec<(String, i64)>,
    /// The highest revision of the last complete response.
    pub(crate) last_response_revision: i64,
    /// The received parts of an incomplete response.
    pub(crate) open_parts: usize,
    pub(crate) created_at: i64,
    /// Set once the watch has ended: the compacted revision in its cancellation, or 0.
    pub(crate) ended: Option<i64>,
}

impl ObservedWatch {
    /// The first change since the request that withdraws its permission.
    pub(crate) fn revoked(&self, model: &Oracle) -> Option<(i64, Denied)> {
        let since = model
            .auth_log
            .iter()
            .filter(|point| point.at > self.requested_at);
        let mut denials = since.filter_map(|point| {
            let denied = point
                .auth
                .may_watch(&self.caller, &self.request.keys)
                .err()?;
            Some((point.revision, denied))
        });
        denials.next()
    }

    /// The revisions and reasons with which the hub may have ended this watch for its permission. A
    /// gap is the part of the log that a snapshot has skipped. If users changed in a gap, the hub
    /// may end even a watch that is still permitted.
    pub(crate) fn ends(&self, model: &Oracle) -> Vec<(i64, String)> {
        let mut ends = Vec::new();
        let (caller, keys) = (&self.caller, &self.request.keys);
        // The changes that the hub has seen: logical time, revision, the denial after the change,
        // and whether it is a gap.
        let mut points: Vec<(u64, i64, Option<Denied>, bool)> = Vec::new();
        for point in &model.auth_log {
            let seen = |gap: &Gap| gap.from <= point.at && point.at < gap.to;
            if !model.gaps.iter().any(seen) {
                let denied = point.auth.may_watch(caller, keys).err();
                points.push((point.at, point.revision, denied, false));
            }
        }
        for gap in model.gaps.iter().filter(|gap| gap.auth_changed) {
            let known = model.auth_log.iter().take_while(|point| point.at < gap.to);
            let denied = known
                .last()
                .and_then(|point| point.auth.may_watch(caller, keys).err());
            points.push((gap.to, gap.before, denied, true));
        }
        points.sort_by_key(|(at, ..)| *at);
        for (at, revision, denied, is_gap) in points {
            if at <= self.requested_at {
                continue;
            }
            if let Some(denied) = denied {
                ends.push((revision, denial_reason(denied)));
                return ends;
            }
            if is_gap {
                ends.push((revision, UNSURE.to_owned()));
            }
        }
        ends
    }

    /// The events that it must get for everything written up to `until`, with what they replaced.
    pub(crate) fn expected(&self, model: &Model, until: i64) -> Vec<ExpectedEvent> {
        let rows = model.rows.iter().enumerate();
        rows.filter(|(_, row)| {
            row.revision.main >= self.start
                && row.revision.main <= until
                && self.request.keys.contains(&row.key)
                && !(if row.tombstone {
                    self.request.no_delete
                } else {
                    self.request.no_put
                })
        })
        .map(|(at, row)| {
            let before = model.replaced_by(row).filter(|_| self.request.previous);
            let plain = String::from_utf8(encode(row, None).to_vec()).unwrap();
            let full =
                before.map(|before| String::from_utf8(encode(row, Some(before)).to_vec()).unwrap());
            // The key was changed again in the same transaction, and the history was compacted up
            // to there: a watch that is behind may not get this row.
            let again = model.rows[at + 1..]
                .iter()
                .take_while(|other| other.revision.main == row.revision.main)
                .any(|other| other.key == row.key);
            ExpectedEvent {
                plain,
                full,
                may_be_gone: again && model.marks.contains(&row.revision.main),
            }
        })
        .collect()
    }

    /// Checks that the received events are the expected ones, in order. The last ones may be
    /// missing only if the watch has ended, or its stream is no longer `open`.
    pub(crate) fn check(&self, model: &Model, open: bool) {
        let mut events = self.events.iter().peekable();
        for expected in self.expected(model, i64::MAX) {
            let Some((found, compacted)) =
                events.next_if(|(event, _)| base(event) == base(&expected.plain))
            else {
                if expected.may_be_gone {
                    continue;
                }
                assert_eq!(events.next(), None, "{:?}", self.request);
                let complete = open && self.ended.is_none();
                assert!(!complete, "{:?} lost {}", self.request, expected.plain);
                return;
            };
            match expected.full {
                Some(full) if *found == full => {}
                // The previous row may be missing if the revision before the event was compacted.
                Some(_) => {
                    assert_eq!(*found, expected.plain, "{:?}", self.request);
                    assert!(
                        main_of(found) <= *compacted,
                        "{found}: what it replaced was not told"
                    );
                }
                None => assert_eq!(*found, expected.plain, "{:?}", self.request),
            }
        }
        assert_eq!(events.next(), None, "{:?}: too many events", self.request);
    }

    /// Checks a notification that everything up to `revision` was delivered.
    pub(crate) fn check_progress(&self, revision: i64, model: &Model) {
        assert!(
            revision + 1 >= self.start,
            "progress of a watch that has not begun"
        );
        assert_eq!(self.open_parts, 0);
        let came: HashSet<&str> = self.events.iter().map(|(event, _)| base(event)).collect();
        for due in self.expected(model, revision) {
            assert!(
                due.may_be_gone || came.contains(base(&due.plain)),
                "revision {revision} claimed before {} came",
                due.plain
            );
        }
    }
}

/// An event that a watch must get.
pub(crate) struct ExpectedEvent {
    plain: String,
    /// With the previous row, if that was requested.
    full: Option<String>,
    may_be_gone: bool,
}

/// An event without the previous row.
fn base(event: &str) -> &str {
    event.split('|').next().unwrap_or(event)
}
