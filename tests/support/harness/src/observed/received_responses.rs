//! Checks watch responses against etcd's guarantees: ordered, unique, atomic, reliable, resumable,
//! bookmarkable, and with correct previous values.

use super::{Model, effects::covers, order::revisions};
use crate::{
    Raw, RawWatch, event_text,
    history::{History, mod_revision},
};
use holdfast_proto::{
    etcdserverpb as pb,
    mvccpb::{Event, KeyValue},
};
use std::{
    collections::HashMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicI64, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::task::JoinHandle;

/// Interval of progress requests.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(150);

/// A received watch response.
#[derive(Clone, Debug)]
pub struct ReceivedResponse {
    /// The time of arrival.
    pub at: Instant,
    /// The index of the stream. After a reconnect, a new stream resumes where the last one ended.
    pub stream: usize,
    /// The start revision of the stream.
    pub start: i64,
    /// The response.
    pub response: pb::WatchResponse,
}

#[derive(Default)]
struct Seen {
    received_responses: Mutex<Vec<ReceivedResponse>>,
    last: AtomicI64,
}

/// A watcher of one member, which reconnects when its stream ends. It stops on drop.
pub struct Observer {
    request: pb::WatchCreateRequest,
    member: usize,
    seen: Arc<Seen>,
    task: JoinHandle<()>,
}

impl Observer {
    /// Starts a watch on `member` through `raw`. The start revision in `request` must not be 0.
    pub fn start(member: usize, raw: Raw, request: pb::WatchCreateRequest) -> Self {
        assert!(request.start_revision > 0);
        let seen = Arc::new(Seen::default());
        seen.last
            .store(request.start_revision - 1, Ordering::Relaxed);
        let task = tokio::spawn(observe(raw, request.clone(), seen.clone()));
        Self {
            request,
            member,
            seen,
            task,
        }
    }

    /// The revision up to which it has received all events.
    pub fn last(&self) -> i64 {
        self.seen.last.load(Ordering::Relaxed)
    }

    /// A function that returns [`Self::last`], for other tasks.
    pub fn progress(&self) -> impl Fn() -> i64 + Send + use<> {
        let seen = self.seen.clone();
        move || seen.last.load(Ordering::Relaxed)
    }

    /// The watched member.
    pub fn member(&self) -> usize {
        self.member
    }

    /// The watch request.
    pub fn request(&self) -> &pb::WatchCreateRequest {
        &self.request
    }

    /// All received responses.
    pub fn received_responses(&self) -> Vec<ReceivedResponse> {
        self.seen
            .received_responses
            .lock()
            .expect("no panic with it")
            .clone()
    }

    /// All received events, in order.
    pub fn events(&self) -> Vec<Event> {
        let received_responses = self.received_responses();
        received_responses
            .into_iter()
            .flat_map(|received| received.response.events)
            .collect()
    }
}

impl Drop for Observer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn observe(raw: Raw, request: pb::WatchCreateRequest, seen: Arc<Seen>) {
    for stream in 0.. {
        let start = seen.last.load(Ordering::Relaxed) + 1;
        let mut watch = RawWatch::open(&raw);
        let request = pb::WatchCreateRequest {
            start_revision: start,
            ..request.clone()
        };
        watch.request(request).await;
        let mut asks = tokio::time::interval(PROGRESS_INTERVAL);
        loop {
            let response = tokio::select! {
                response = watch.message() => response,
                _ = asks.tick() => {
                    if watch.try_progress().is_err() {
                        break;
                    }
                    continue;
                }
            };
            let Ok(Some(response)) = response else { break };
            // The header revision of a response with events may be higher than the events sent so
            // far. Without events, everything up to it has been sent.
            let last = match response.events.last() {
                Some(event) => mod_revision(event),
                None if response.created || response.canceled => 0,
                None => response.header.as_ref().map_or(0, |header| header.revision),
            };
            let ended = response.canceled;
            seen.received_responses
                .lock()
                .expect("no panic with it")
                .push(ReceivedResponse {
                    at: Instant::now(),
                    stream,
                    start,
                    response,
                });
            seen.last.fetch_max(last, Ordering::Relaxed);
            if ended {
                break;
            }
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// The time at which each revision was first received by any watcher.
pub fn first_seen(observers: &[Observer]) -> HashMap<i64, Instant> {
    let mut first = HashMap::new();
    for received in observers.iter().flat_map(Observer::received_responses) {
        for revision in revisions(&received.response.events) {
            let at = first.entry(revision).or_insert(received.at);
            *at = received.at.min(*at);
        }
    }
    first
}

/// The events of one revision that a watch must receive, each with its previous value.
struct ExpectedRevision {
    revision: i64,
    events: Vec<(Event, Option<KeyValue>)>,
}

fn expected_revisions(
    history: &History,
    request: &pb::WatchCreateRequest,
) -> Vec<ExpectedRevision> {
    let mut expected_revisions = Vec::new();
    let mut state = Model::default();
    for revision in 2..=history.last_revision() {
        let events = history.at(revision);
        let mut due = Vec::new();
        for event in events {
            let kv = event.kv.as_ref().expect("an event has a key");
            if covers(&request.key, &request.range_end, &kv.key) {
                // The previous value is the one before the revision, even for the second event of a
                // key in the same revision.
                due.push((event.clone(), state.get(&kv.key).cloned()));
            }
        }
        state.apply(events);
        if !due.is_empty() {
            expected_revisions.push(ExpectedRevision {
                revision,
                events: due,
            });
        }
    }
    expected_revisions
}

/// Checks the responses to a watcher against all events. `compacted` is the highest compacted
/// revision; previous values below it may be missing.
pub fn check_watch_responses(
    observer: &Observer,
    history: &History,
    compacted: i64,
) -> Vec<String> {
    let who = format!("the watcher of m{}", observer.member);
    check(
        &who,
        &observer.request,
        &observer.received_responses(),
        history,
        compacted,
    )
}

fn check(
    who: &str,
    request: &pb::WatchCreateRequest,
    received_responses: &[ReceivedResponse],
    history: &History,
    compacted: i64,
) -> Vec<String> {
    let expected_revisions = expected_revisions(history, request);
    let mut violations = Vec::new();
    // `next` is the position of the next expected revision. `progress` is the revision up to which
    // the server has declared the stream complete.
    let (mut stream, mut next, mut progress) = (usize::MAX, 0, 0);
    for received in received_responses {
        let response = &received.response;
        if received.stream != stream {
            stream = received.stream;
            next = expected_revisions.partition_point(|due| due.revision < received.start);
            progress = received.start - 1;
        }
        if response.canceled {
            violations.push(format!("{who} was cancelled: {response:?}"));
        }
        let header = response.header.as_ref().map_or(0, |header| header.revision);
        // Each revision must be the next expected one, and arrive whole in one response.
        for revision in revisions(&response.events) {
            let of = |event: &&Event| mod_revision(event) == revision;
            let sent: Vec<_> = response.events.iter().filter(of).collect();
            if revision <= progress || header < revision {
                violations.push(format!(
                    "{who} was told of {progress}, then sent {revision} under {header}"
                ));
            }
            let Some(due) = expected_revisions
                .get(next)
                .filter(|due| due.revision == revision)
            else {
                let due = expected_revisions.get(next).map(|due| due.revision);
                violations.push(format!("{who} was sent {revision} instead of {due:?}"));
                continue;
            };
            next += 1;
            check_revision(who, &sent, due, request.prev_kv, compacted, &mut violations);
        }
        // A progress notification must not overtake an event.
        if response.events.is_empty() && !response.created && !response.canceled {
            progress = progress.max(header);
            if let Some(due) = expected_revisions
                .get(next)
                .filter(|due| due.revision <= progress)
            {
                violations.push(format!(
                    "{who} was told of {progress} before it was sent {}",
                    due.revision
                ));
            }
        }
    }
    if let Some(due) = expected_revisions.get(next) {
        violations.push(format!("{who} was never sent {}", due.revision));
    }
    violations
}

fn check_revision(
    who: &str,
    sent: &[&Event],
    due: &ExpectedRevision,
    previous: bool,
    compacted: i64,
    violations: &mut Vec<String>,
) {
    let bare = |event: &Event| Event {
        prev_kv: None,
        ..event.clone()
    };
    let revision = due.revision;
    let same = sent
        .iter()
        .map(|event| bare(event))
        .eq(due.events.iter().map(|(event, _)| bare(event)));
    if !same {
        let sent: Vec<_> = sent.iter().map(|event| event_text(event)).collect();
        let due: Vec<_> = due
            .events
            .iter()
            .map(|(event, _)| event_text(event))
            .collect();
        violations.push(format!(
            "{who} was sent {sent:?} at {revision}, not {due:?}"
        ));
        return;
    }
    for (event, (_, before)) in sent.iter().zip(&due.events) {
        let before = if previous { before.as_ref() } else { None };
        let may_miss = event.prev_kv.is_none() && revision - 1 < compacted;
        if event.prev_kv.as_ref() != before && !may_miss {
            let (text, found) = (event_text(event), &event.prev_kv);
            violations.push(format!(
                "{who}: {text} has {found:?} before it, not {before:?}"
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        observed::Request,
        watch_prefix,
        wire::{IntoOp, always, del, put},
    };

    /// `a` is written, then `a` and `b` in one revision, then `c`, which is not watched, then `a`
    /// is deleted.
    fn history() -> History {
        let requests = [
            Request::Put(put("w/a", "1")),
            Request::Txn(always(vec![put("w/a", "2").op(), put("w/b", "3").op()])),
            Request::Put(put("c", "4")),
            Request::Delete(del("w/a")),
        ];
        let (mut history, mut state) = (History::default(), Model::default());
        for (request, revision) in requests.iter().zip(2..) {
            let events = state.effect(request, revision).events;
            state.apply(&events);
            history.extend(events);
        }
        history
    }

    fn response(revision: i64, events: Vec<Event>) -> pb::WatchResponse {
        pb::WatchResponse {
            header: Some(pb::ResponseHeader {
                revision,
                ..Default::default()
            }),
            events,
            ..Default::default()
        }
    }

    /// The responses of a correct server to a watch with previous values.
    fn good() -> Vec<pb::WatchResponse> {
        let request = watch_prefix("w/");
        let sent = expected_revisions(&history(), &request)
            .into_iter()
            .map(|due| {
                let with_previous = |(event, prev_kv)| Event { prev_kv, ..event };
                response(
                    due.revision,
                    due.events.into_iter().map(with_previous).collect(),
                )
            });
        sent.chain([response(5, Vec::new())]).collect()
    }

    fn violations(responses: Vec<pb::WatchResponse>) -> usize {
        let request = pb::WatchCreateRequest {
            prev_kv: true,
            ..watch_prefix("w/")
        };
        let received_responses = responses.into_iter().map(|response| ReceivedResponse {
            at: Instant::now(),
            stream: 0,
            start: 1,
            response,
        });
        check(
            "w",
            &request,
            &received_responses.collect::<Vec<_>>(),
            &history(),
            0,
        )
        .len()
    }

    /// Number of violations found after the responses were modified.
    fn violations_after(how: impl FnOnce(&mut Vec<pb::WatchResponse>)) -> usize {
        let mut responses = good();
        how(&mut responses);
        violations(responses)
    }

    #[test]
    fn a_good_watch_passes() {
        assert_eq!(good().len(), 4);
        assert_eq!(violations(good()), 0);
    }

    #[test]
    fn each_violation_of_a_watch_guarantee_is_found() {
        assert_ne!(
            violations_after(|responses| responses.swap(0, 1)),
            0,
            "order"
        );
        assert_ne!(
            violations_after(|responses| responses.insert(1, responses[0].clone())),
            0,
            "twice"
        );
        assert_ne!(
            violations_after(|responses| drop(responses[1].events.pop())),
            0,
            "in part"
        );
        assert_ne!(
            violations_after(|responses| drop(responses.remove(1))),
            0,
            "not at all"
        );
        assert_ne!(
            violations_after(|responses| drop(responses.remove(2))),
            0,
            "not at the end"
        );
        assert_ne!(
            violations_after(|responses| responses.insert(0, response(3, vec![]))),
            0,
            "progress"
        );
        assert_ne!(
            violations_after(|responses| responses[2].events[0].prev_kv = None),
            0,
            "no previous value"
        );
        let older = |responses: &mut Vec<pb::WatchResponse>| {
            let older = responses[1].events[0].prev_kv.clone();
            responses[2].events[0].prev_kv = older;
        };
        assert_ne!(violations_after(older), 0, "an older previous value");
        let invented = |responses: &mut Vec<pb::WatchResponse>| {
            let first = responses[0].events[0].clone();
            responses[2].events.push(first);
        };
        assert_ne!(violations_after(invented), 0, "an event from nowhere");
        assert_ne!(
            violations_after(|responses| responses[0].canceled = true),
            0,
            "cancelled"
        );
    }
}
