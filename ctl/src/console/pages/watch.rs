//! Shows changes as they happen, through server-sent events.
//!
//! The cluster's stream is read only while the browser reads, and only the newest events of each
//! interval are passed on. So neither a slow browser nor a busy cluster makes memory grow.

use std::{collections::VecDeque, convert::Infallible, time::Duration};

use axum::{
    body::Body,
    http::header,
    response::{IntoResponse, Response},
};
use futures::{StreamExt, stream};
use holdfast_proto::mvccpb::{Event, event::EventType};
use maud::html;
use serde_json::{Value, json};
use tokio::{
    sync::OwnedSemaphorePermit,
    time::{Instant, sleep, timeout_at},
};

use super::{key::heading, keys::breadcrumbs};
use crate::console::{
    changes::{Changes, Interruption},
    cluster::Problem,
    format,
    html::{Section, table},
    names::{self, MAX_LINK_KEY_BYTES},
    request::{Context, link},
    span::KeySpan,
    value,
};

/// Browsers open six connections to a host, and pages need some of them.
pub(crate) const MAX_WATCHES: usize = 4;
/// Maximum ranges of one watch, for a user with many permissions.
const MAX_RANGES: usize = 100;
const BATCH_INTERVAL: Duration = Duration::from_millis(200);
const BATCH_EVENTS: usize = 100;
const RECONNECT_INTERVAL: Duration = Duration::from_millis(500);

pub(super) async fn show(context: Context) -> Response {
    let name = if context.has("key") { "key" } else { "prefix" };
    let content = context.key(name).map(|key| {
        let source = link("events", &[(name, context.text(name))]);
        html! {
            @if name == "key" { (heading(&context, &key, "watch")) }
            @else { (breadcrumbs(&context, &key)) h1 { "Watch" } }
            section.card #watch data-source=(source) {
                div.title {
                    p #watch-state role="status" { "The watch needs JavaScript." }
                    span #watch-count .muted {}
                    label.check { input #watch-pause type="checkbox"; "Pause" }
                }
                (table(
                    "Changes, newest first",
                    &["#Revision", "Change", "Key", "Value"],
                    &html! {},
                ))
            }
        }
    });
    context.page(Section::Keys, "Watch", content)
}

struct Watch {
    context: Context,
    changes: Changes,
    /// What the page says while a member sends changes.
    state: &'static str,
    _permit: OwnedSemaphorePermit,
}

fn message(content: &Value) -> String {
    format!("data: {content}\n\n")
}

/// The message for an interruption, and the watch if it continues.
fn interrupted(interruption: Interruption, watch: Watch) -> (String, Option<Watch>) {
    match interruption {
        Interruption::Ended(problem) => (last_message(&problem), None),
        Interruption::MemberFailed(Problem(cause)) => {
            let state = format!("Interrupted. {cause} The watch resumes where it stopped.");
            (
                message(&json!({ "state": state, "is_interrupted": true })),
                Some(watch),
            )
        }
    }
}

fn last_message(problem: &Problem) -> String {
    message(&json!({ "end": format!("The watch has ended. {}", problem.0) }))
}

pub(super) async fn events(context: Context) -> Response {
    let messages = match open(context).await {
        Ok(watch) => stream::iter([message(&json!({ "state": watch.state }))])
            .chain(stream::unfold(Some(watch), next))
            .boxed(),
        Err(problem) => stream::iter([last_message(&problem)]).boxed(),
    };
    let body = Body::from_stream(messages.map(Ok::<_, Infallible>));
    ([(header::CONTENT_TYPE, "text/event-stream")], body).into_response()
}

async fn open(context: Context) -> Result<Watch, Problem> {
    let permit = (context.app.watches.clone().try_acquire_owned())
        .map_err(|_| "Four watches are open already. Close one, and reload this page.")?;
    let range = match context.has("key") {
        true => KeySpan::key(&context.key("key")?),
        false => KeySpan::prefix(&context.key("prefix")?),
    };
    let mut spans = context.rights().await?.readable_in(&range);
    let state = match spans.len() {
        0 => return Err("Your user is not permitted to read these keys.".into()),
        1 if spans[0] == range => "Watching.",
        1..=MAX_RANGES => "Watching. It covers only the keys that you could read when it began.",
        _ => "Watching the first 100 of your ranges.",
    };
    spans.truncate(MAX_RANGES);
    let mut changes = Changes::new(spans);
    match changes.connect(context.cluster()).await {
        Ok(()) => Ok(Watch {
            context,
            changes,
            state,
            _permit: permit,
        }),
        Err(Interruption::Ended(problem) | Interruption::MemberFailed(problem)) => Err(problem),
    }
}

/// The watch is `None` once it has ended. Waits for events, and returns the message with those of
/// one interval.
async fn next(watch: Option<Watch>) -> Option<(String, Option<Watch>)> {
    let mut watch = watch?;
    let cluster = watch.context.cluster();
    if !watch.changes.is_connected() {
        sleep(RECONNECT_INTERVAL).await;
        return Some(match watch.changes.connect(cluster).await {
            Ok(()) => (message(&json!({ "state": watch.state })), Some(watch)),
            Err(interruption) => interrupted(interruption, watch),
        });
    }
    let (mut rows, mut count) = (VecDeque::new(), 0);
    let mut deadline = None;
    let interruption = loop {
        let received = match deadline {
            None => watch.changes.next(cluster).await,
            Some(deadline) if Instant::now() >= deadline => break None,
            Some(deadline) => match timeout_at(deadline, watch.changes.next(cluster)).await {
                Ok(received) => received,
                Err(_) => break None,
            },
        };
        let events = match received {
            Ok(events) => events,
            Err(interruption) => break Some(interruption),
        };
        deadline.get_or_insert_with(|| Instant::now() + BATCH_INTERVAL);
        count += events.len();
        let newest = events[events.len().saturating_sub(BATCH_EVENTS)..].iter();
        rows.extend(newest.filter_map(|event| row(&watch.context, event)));
        rows.drain(..rows.len().saturating_sub(BATCH_EVENTS));
        tokio::task::yield_now().await;
    };
    let batch = message(&json!({ "rows": rows, "count": count }));
    let (last, watch) = match interruption {
        Some(interruption) => interrupted(interruption, watch),
        None => (String::new(), Some(watch)),
    };
    Some((batch + &last, watch))
}

fn row(context: &Context, event: &Event) -> Option<Value> {
    let changed = event.kv.as_ref()?;
    let is_deleted = event.r#type == i32::from(EventType::Delete);
    // The link of a deletion leads to the last revision at which the key existed.
    let revision = changed.mod_revision.saturating_sub(is_deleted.into());
    // Long keys get no link here: a flood of them would displace those of open pages.
    let link = (changed.key.len() <= MAX_LINK_KEY_BYTES).then(|| {
        format!(
            "{}&revision={revision}",
            context.key_link("history", &changed.key)
        )
    });
    Some(json!({
        "revision": format::number(changed.mod_revision),
        "change": if is_deleted { "delete" } else { "put" },
        "key": names::shown(&changed.key),
        "link": link,
        "value": value::preview(&changed.value),
    }))
}
