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
use holdfast_client::{Retry, status_of_cancel_reason};
use holdfast_proto::{
    etcdserverpb::{self as pb, watch_request::RequestUnion},
    mvccpb::{Event, event::EventType},
};
use maud::html;
use serde_json::{Value, json};
use tokio::{
    sync::OwnedSemaphorePermit,
    time::{Instant, timeout_at},
};
use tonic::Streaming;

use super::{key::heading, keys::breadcrumbs};
use crate::console::{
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
    responses: Streaming<pb::WatchResponse>,
    _permit: OwnedSemaphorePermit,
}

fn message(content: &Value) -> String {
    format!("data: {content}\n\n")
}

fn last_message(problem: &Problem) -> String {
    message(&json!({ "end": format!("The watch has ended. {}", problem.0) }))
}

pub(super) async fn events(context: Context) -> Response {
    let messages = match open(context).await {
        Ok((watch, state)) => stream::iter([message(&json!({ "state": state }))])
            .chain(stream::unfold(Some(watch), next))
            .boxed(),
        Err(problem) => stream::iter([last_message(&problem)]).boxed(),
    };
    let body = Body::from_stream(messages.map(Ok::<_, Infallible>));
    ([(header::CONTENT_TYPE, "text/event-stream")], body).into_response()
}

async fn open(context: Context) -> Result<(Watch, &'static str), Problem> {
    let permit = (context.app.watches.clone().try_acquire_owned())
        .map_err(|_| "Four watches are open already. Close one, and reload this page.")?;
    let range = match context.has("key") {
        true => KeySpan::key(&context.key("key")?),
        false => KeySpan::prefix(&context.key("prefix")?),
    };
    let mut spans = context.rights().await?.readable_in(&range);
    let state = match spans.len() {
        0 => return Err("Your user is not permitted to read these keys.".into()),
        1..=MAX_RANGES => "Watching.",
        _ => "Watching the first 100 of your ranges.",
    };
    spans.truncate(MAX_RANGES);
    let watch = Watch {
        responses: create(&context, &spans).await?,
        context,
        _permit: permit,
    };
    Ok((watch, state))
}

async fn create(
    context: &Context,
    spans: &[KeySpan],
) -> Result<Streaming<pb::WatchResponse>, tonic::Status> {
    let requests = spans.iter().map(|span| {
        let (key, range_end) = span.to_wire();
        pb::WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(pb::WatchCreateRequest {
                key,
                range_end,
                fragment: true,
                ..Default::default()
            })),
        }
    });
    let requests = stream::iter(requests.collect::<Vec<_>>());
    let cluster = context.cluster();
    let confirmed = cluster.call(Retry::Safe, requests, |link, requests| {
        Box::pin(async move {
            // The server continues a watch after the last request.
            let mut responses = link.watch().watch(requests).await?;
            // A watch reports a rejected token in its first response, and not as a status.
            match responses.get_mut().message().await? {
                Some(first) if first.canceled => Err(status_of_cancel_reason(&first.cancel_reason)),
                Some(_) => Ok(responses),
                None => Err(tonic::Status::unavailable("the watch was not confirmed")),
            }
        })
    });
    confirmed.await
}

/// The watch is `None` once it has ended. Waits for events, and returns the message with those of
/// one interval.
async fn next(watch: Option<Watch>) -> Option<(String, Option<Watch>)> {
    let mut watch = watch?;
    let (mut rows, mut count) = (VecDeque::new(), 0);
    let mut deadline = None;
    let end = loop {
        let received = match deadline {
            None => watch.responses.message().await,
            Some(deadline) if Instant::now() >= deadline => break None,
            Some(deadline) => match timeout_at(deadline, watch.responses.message()).await {
                Ok(received) => received,
                Err(_) => break None,
            },
        };
        let response = match received {
            Ok(Some(response)) if !response.canceled => response,
            Ok(Some(cancel)) => break Some(cancellation(&cancel)),
            Ok(None) => break Some("The server has closed it.".into()),
            Err(status) => break Some(status.into()),
        };
        deadline.get_or_insert_with(|| Instant::now() + BATCH_INTERVAL);
        count += response.events.len();
        let newest = response.events.len().saturating_sub(BATCH_EVENTS);
        let events = response.events[newest..].iter();
        rows.extend(events.filter_map(|event| row(&watch.context, event)));
        rows.drain(..rows.len().saturating_sub(BATCH_EVENTS));
        tokio::task::yield_now().await;
    };
    let batch = message(&json!({ "rows": rows, "count": count }));
    Some(match end {
        Some(problem) => (batch + &last_message(&problem), None),
        None => (batch, Some(watch)),
    })
}

fn cancellation(response: &pb::WatchResponse) -> Problem {
    match response.compact_revision {
        0 => tonic::Status::aborted(&response.cancel_reason).into(),
        _ => "The changes that it had yet to show are compacted.".into(),
    }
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
