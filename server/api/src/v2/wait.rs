//! Waits for changes (`wait=true`), with a v3 watch.

use crate::grpc::status::is_compacted;
use crate::v2::error::{Error, ErrorCode};
use crate::v2::node::{Action, Node, now_ms};
use crate::v2::path::Path;
use crate::v2::request::Wait;
use crate::v2::response::{self, Body, Event, Response};
use crate::v2::store::{Store, WatchStream};
use crate::v2::tree::Tree;
use bytes::Bytes;
use futures::StreamExt;
use holdfast_proto::etcdserverpb as pb;
use holdfast_proto::mvccpb::{self, event::EventType};
use http::StatusCode;
use std::collections::VecDeque;
use std::time::Duration;
use tonic::Status;

/// How long a watch may take to deliver what is already in the store.
const HISTORY_TIMEOUT: Duration = Duration::from_secs(5);

/// Creates the watch, and returns a response whose body delivers its events.
pub(crate) async fn start<S: Store>(tree: Tree<S>, wait: Wait) -> Result<Response, Error> {
    let header = exists_at(&tree, &wait.path, 0).await?.header;
    let header = header.unwrap_or_default();
    let first = match wait.index {
        0 => header.revision + 1,
        index => index,
    };
    // Check for a compacted index now, because the HTTP status is sent before the first event. That
    // event also needs the node of the previous revision.
    if first <= header.revision {
        let before = (first - 1).max(1);
        match exists_at(&tree, &wait.path, before).await {
            Err(status) if is_compacted(&status) => {
                let error = index_cleared_error(&tree, &wait, before).await;
                return Err(error.at(header.revision));
            }
            checked => drop(checked?),
        }
    }
    let waiter = Waiter {
        responses: watch(&tree, &wait.path, wait.recursive, first).await?,
        events: VecDeque::new(),
        tree,
        wait,
    };
    // The waiter is dropped with its last event. That cancels the watch even if the client never
    // reads the event.
    let lines = futures::stream::unfold(Some(waiter), |waiter| async move {
        let mut waiter = waiter?;
        let line = response::line(waiter.next().await?.json(now_ms()));
        Some((line, waiter.wait.stream.then_some(waiter)))
    });
    let body = Body::Events(lines.boxed());
    Ok(response::success(StatusCode::OK, &header, body))
}

async fn exists_at<S: Store>(
    tree: &Tree<S>,
    path: &Path,
    revision: i64,
) -> Result<pb::RangeResponse, Status> {
    let count = pb::RangeRequest {
        count_only: true,
        ..tree.read_request_at(path, revision)
    };
    tree.store.range(count).await
}

/// The error for a compacted index. Only a watch reports the oldest revision that is left.
async fn index_cleared_error<S: Store>(tree: &Tree<S>, wait: &Wait, compacted: i64) -> Error {
    let response = first_response(tree, &wait.path, compacted).await;
    let oldest = response.map_or(0, |response| response.compact_revision + 1);
    let index = wait.index;
    let cause = format!("the requested history has been cleared [{oldest}/{index}]");
    Error::new(ErrorCode::IndexCleared, cause)
}

/// The first response of a watch of one node that starts in the past.
async fn first_response<S: Store>(
    tree: &Tree<S>,
    path: &Path,
    revision: i64,
) -> Option<pb::WatchResponse> {
    let first = async {
        watch(tree, path, false, revision)
            .await
            .ok()?
            .next()
            .await?
            .ok()
    };
    tokio::time::timeout(HISTORY_TIMEOUT, first).await.ok()?
}

/// Creates a watch, and waits until the store has accepted it.
async fn watch<S: Store>(
    tree: &Tree<S>,
    path: &Path,
    recursive: bool,
    start_revision: i64,
) -> Result<WatchStream, Status> {
    let create = pb::WatchCreateRequest {
        key: tree.key(path),
        range_end: if recursive {
            tree.end(path)
        } else {
            Bytes::new()
        },
        start_revision,
        prev_kv: true,
        ..pb::WatchCreateRequest::default()
    };
    let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
    let mut responses = tree.store.watch(pb::WatchRequest { request_union }).await?;
    let ended = || Status::unavailable("the watch has ended");
    let created = responses.next().await.ok_or_else(ended)??;
    if !created.canceled {
        return Ok(responses);
    }
    // In etcd's protocol, a refused watch has its code only in this prefix.
    let reason = created.cancel_reason;
    let has_code = |code: &str| reason.starts_with(&format!("rpc error: code = {code} "));
    Err(
        match has_code("PermissionDenied") || has_code("Unauthenticated") {
            true => Status::permission_denied(reason),
            false => Status::resource_exhausted(reason),
        },
    )
}

/// Turns the responses of a v3 watch into the events of one v2 wait.
struct Waiter<S> {
    tree: Tree<S>,
    wait: Wait,
    responses: WatchStream,
    /// The rest of the last response.
    events: VecDeque<Event>,
}

impl<S: Store> Waiter<S> {
    /// `None` if the watch has ended. Clients then ask again, and that request gets the error.
    async fn next(&mut self) -> Option<Event> {
        loop {
            while let Some(event) = self.events.pop_front() {
                if event.node.path == self.wait.path && event.action.removes() {
                    let ancestor = removed_ancestor(&self.tree, &self.wait.path, event.revision);
                    return Some(ancestor.await.unwrap_or(event));
                }
                if !event.node.path.is_hidden_from(&self.wait.path) {
                    return Some(event);
                }
            }
            self.events = VecDeque::new();
            let response = self.responses.next().await?.ok()?;
            if response.canceled {
                return None;
            }
            self.events = translate(&self.tree, response.events).into();
        }
    }
}

/// If the node was removed with a directory, v2 reports the event of that directory. It is
/// outside of the watch, and the caller may have no permission for it.
async fn removed_ancestor<S: Store>(tree: &Tree<S>, path: &Path, revision: i64) -> Option<Event> {
    let mut top = None;
    let mut next = path.parent();
    while let Some(path) = next {
        let reads = [revision - 1, revision].map(|at| tree.read_request_at(&path, at));
        match tree.first_keys(reads).await {
            Ok((_, keys)) if matches!(keys[..], [Some(_), None]) => {}
            _ => break,
        }
        next = path.parent();
        top = Some(path);
    }
    let response = first_response(tree, &top?, revision).await?;
    let mut events = translate(tree, response.events).into_iter();
    events.find(|event| event.revision == revision)
}

fn revision_of(event: &mvccpb::Event) -> i64 {
    event.kv.as_ref().map_or(0, |stored| stored.mod_revision)
}

/// The v2 events for the events of whole revisions.
fn translate<S: Store>(tree: &Tree<S>, mut events: Vec<mvccpb::Event>) -> Vec<Event> {
    // A directory then precedes its contents. The order of one key's events is kept.
    let key = |event: &mvccpb::Event| event.kv.as_ref().map(|stored| stored.key.clone());
    events.sort_by_key(|event| (revision_of(event), key(event)));
    let mut translated: Vec<Event> = Vec::new();
    for event in events.iter().filter_map(|event| translate_one(tree, event)) {
        // The removal of a node is one event. Drop those of the same revision at or below it.
        let is_implied = translated.last().is_some_and(|last| {
            last.revision == event.revision
                && last.action.removes()
                && last.node.path.contains(&event.node.path)
        });
        if !is_implied {
            translated.push(event);
        }
    }
    translated
}

fn translate_one<S: Store>(tree: &Tree<S>, event: &mvccpb::Event) -> Option<Event> {
    let node = tree.node(event.kv.as_ref()?)?;
    let previous = event.prev_kv.as_ref().and_then(|stored| tree.node(stored));
    let has_lease = |node: &Node| node.lease.id != 0;
    let action = match event.r#type() {
        _ if node.path.is_root() => return None,
        EventType::Put => node.action?,
        // A client's DELETE of a node with a lease first puts a marker, whose event hides this one
        // (see `TxnBuilder::mark_and_delete`). So this event remains only for an expiry.
        EventType::Delete if previous.as_ref().is_some_and(has_lease) => Action::Expire,
        EventType::Delete => Action::Delete,
    };
    Some(Event {
        action,
        revision: revision_of(event),
        node: previous
            .clone()
            .filter(|_| action.removes())
            .unwrap_or(node),
        previous,
    })
}
