//! A watch stream that gives access to every request and response.

use crate::{PATIENCE, Raw, denied_or_bad_token, reason, soon};
use holdfast_proto::{etcdserverpb as pb, mvccpb};
use pb::watch_request::RequestUnion;
use std::time::Duration;
use tokio::{sync::mpsc, task::JoinHandle};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

/// One watch stream.
pub struct RawWatch {
    requests: mpsc::Sender<pb::WatchRequest>,
    responses: Responses,
}

/// etcd sends the response headers only with the first response. So the call stays open in the
/// background until a response is needed.
enum Responses {
    Opening(JoinHandle<Result<Streaming<pb::WatchResponse>, Status>>),
    Open(Box<Streaming<pb::WatchResponse>>),
}

impl RawWatch {
    /// Opens a stream without a watch.
    pub fn open(raw: &Raw) -> Self {
        let (requests, receiver) = mpsc::channel(1024);
        let mut client = raw.watch.clone();
        let opening = async move {
            let response = client.watch(ReceiverStream::new(receiver)).await?;
            Ok(response.into_inner())
        };
        Self {
            requests,
            responses: Responses::Opening(tokio::spawn(opening)),
        }
    }

    /// Opens a stream, creates one watch and waits for its `created` response. Returns the revision
    /// in that response.
    pub async fn on(raw: &Raw, request: pb::WatchCreateRequest) -> (Self, i64) {
        let mut watch = Self::open(raw);
        let created = watch.create(request).await;
        assert!(created.created && !created.canceled, "{created:?}");
        (watch, crate::wire::revision(&created.header))
    }

    /// Sends a create request.
    pub async fn request(&self, request: pb::WatchCreateRequest) {
        self.send(RequestUnion::CreateRequest(request)).await;
    }

    /// Sends a create request and reads the next response, which must be `created`.
    pub async fn create(&mut self, request: pb::WatchCreateRequest) -> pb::WatchResponse {
        self.request(request).await;
        let response = self.next().await;
        assert!(
            response.created,
            "the next answer is not `created`: {response:?}"
        );
        response
    }

    /// Sends a cancel request.
    pub async fn cancel(&self, watch_id: i64) {
        self.send(RequestUnion::CancelRequest(pb::WatchCancelRequest {
            watch_id,
        }))
        .await;
    }

    /// Sends a progress request.
    pub async fn progress(&self) {
        self.send(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}))
            .await;
    }

    /// Sends a message without a request.
    pub async fn empty_frame(&self) {
        self.requests
            .send(pb::WatchRequest {
                request_union: None,
            })
            .await
            .expect("the stream is open");
    }

    async fn send(&self, union: RequestUnion) {
        let request = pb::WatchRequest {
            request_union: Some(union),
        };
        // If the stream has ended, reading the responses returns the error.
        let _ = self.requests.send(request).await;
    }

    /// The next response.
    pub async fn next(&mut self) -> pb::WatchResponse {
        self.next_within(PATIENCE)
            .await
            .expect("a watch answer in time")
    }

    /// The next response, or `None` after `limit`.
    pub async fn next_within(&mut self, limit: Duration) -> Option<pb::WatchResponse> {
        let next = tokio::time::timeout(limit, self.message()).await.ok()?;
        Some(
            next.expect("the stream goes on")
                .expect("the stream does not end"),
        )
    }

    /// The next response, `None` at the end of the stream, or its error.
    pub async fn message(&mut self) -> Result<Option<pb::WatchResponse>, Status> {
        if let Responses::Opening(opening) = &mut self.responses {
            let stream = opening.await.expect("the call does not panic")?;
            self.responses = Responses::Open(Box::new(stream));
        }
        match &mut self.responses {
            Responses::Open(stream) => stream.message().await,
            Responses::Opening(_) => unreachable!("opened above"),
        }
    }

    /// Waits until the watch or its stream ends for lack of access. No event may come before.
    pub async fn loses_access(&mut self) {
        let status = match soon("the end of a watch", self.message()).await {
            Ok(response) => {
                let response = response.expect("a reason");
                assert!(
                    response.canceled && response.events.is_empty(),
                    "{response:?}"
                );
                reason(&response.cancel_reason)
            }
            Err(status) => status,
        };
        denied_or_bad_token::<()>(Err(status));
    }

    /// Closes the client's side of the stream.
    pub fn close_requests(&mut self) {
        self.requests = mpsc::channel(1).0;
    }

    /// Reads responses until at least `count` events have arrived, and returns all events.
    pub async fn events(&mut self, count: usize) -> Vec<mvccpb::Event> {
        let mut events = Vec::new();
        while events.len() < count {
            let response = self.next().await;
            assert!(!response.canceled, "cancelled: {response:?}");
            events.extend(response.events);
        }
        events
    }
}

/// A watch of one key.
pub fn watch_key(key: &str) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest {
        key: crate::wire::b(key),
        ..Default::default()
    }
}

/// A watch of all keys with a prefix.
pub fn watch_prefix(prefix: &str) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest {
        range_end: crate::wire::prefix_end(prefix.as_bytes()),
        ..watch_key(prefix)
    }
}

/// An event as text: `+key=value@mod` or `-key@mod`.
pub fn event_text(event: &mvccpb::Event) -> String {
    let kv = event.kv.as_ref().expect("an event has a key");
    let key = String::from_utf8_lossy(&kv.key);
    let value = String::from_utf8_lossy(&kv.value);
    if event.r#type == mvccpb::event::EventType::Delete as i32 {
        format!("-{key}@{}", kv.mod_revision)
    } else {
        format!("+{key}={value}@{}", kv.mod_revision)
    }
}
