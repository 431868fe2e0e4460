//! Watches of whole resources.

use super::{history::History, mix::PROGRESS_INTERVAL, storage::Storage, tally::Timed};
use crate::{
    grpc::{CallError, Inbound, Outbound},
    load::now_nanoseconds,
};
use holdfast_proto::etcdserverpb::{self as pb, watch_request::RequestUnion};
use prost::Message;
use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

/// Maximum time without a message. Servers send a progress notification every five seconds.
const MAX_SILENCE: Duration = Duration::from_secs(20);

/// A watch of one resource.
pub(super) struct Watch {
    storage: Arc<Storage>,
    history: History,
    received: Arc<AtomicU64>,
}

impl Watch {
    /// Lists the resource and watches it from there. Returns the number of events about writes
    /// since then, which increases while the runtime exists.
    pub(super) async fn start(storage: Arc<Storage>) -> Result<Arc<AtomicU64>, CallError> {
        let (list, revision) = storage.list(Duration::ZERO).await?;
        let mut connection = storage.connection.clone();
        let rpc = connection.rpc("/etcdserverpb.Watch/Watch")?;
        let mut stream = connection.open_stream(&rpc).await?;
        stream.send(&request(RequestUnion::CreateRequest(
            pb::WatchCreateRequest {
                key: storage.keys.prefix(),
                range_end: storage.keys.end(),
                start_revision: revision + 1,
                progress_notify: true,
                prev_kv: true,
                ..Default::default()
            },
        )))?;
        let (outbound, mut inbound) = stream.begin().await?;
        let created = next_message(&mut inbound).await?;
        if !created.created || created.canceled {
            return Err(CallError::Wrong("the server refused a watch"));
        }
        storage.objects.lock().writes = 0;
        let received = Arc::new(AtomicU64::new(0));
        let watch = Self {
            history: History::new(
                storage.keys.clone(),
                storage.resource.expires,
                list,
                revision,
            ),
            received: Arc::clone(&received),
            storage,
        };
        drop(tokio::spawn(request_progress(
            outbound,
            watch.storage.resource.changes(),
        )));
        drop(tokio::spawn(watch.receive(inbound)));
        Ok(received)
    }

    async fn receive(mut self, mut inbound: Inbound) {
        loop {
            let message = match next_message(&mut inbound).await {
                Ok(message) if !message.canceled => message,
                Ok(message) => {
                    let reason = format!("the server canceled a watch: {}", message.cancel_reason);
                    return self.storage.fail(&reason);
                }
                Err(error) => return self.storage.fail(&error),
            };
            let now = now_nanoseconds();
            for event in &message.events {
                match self.history.event(event, now) {
                    Ok(Some(delay)) => self.storage.shared.tally.record(Timed::Event, delay),
                    Ok(None) => {}
                    Err(error) => self.storage.fail(&error),
                }
            }
            let writes = self.history.writes;
            self.received.store(writes, Ordering::Relaxed);
            // Requested notifications are for all watches of a stream and have no valid id.
            let is_exact = message.watch_id >= 0 || self.storage.shared.has_exact_progress;
            if message.events.is_empty() && is_exact {
                let revision = message.header.map_or(0, |header| header.revision);
                self.history.progress(revision);
            }
            if let Err(error) = self.history.check_expiry(now) {
                return self.storage.fail(&error);
            }
        }
    }
}

fn request(union: RequestUnion) -> pb::WatchRequest {
    pb::WatchRequest {
        request_union: Some(union),
    }
}

async fn next_message(inbound: &mut Inbound) -> Result<pb::WatchResponse, CallError> {
    let read = |message: &mut _| Ok(pb::WatchResponse::decode(message)?);
    match tokio::time::timeout(MAX_SILENCE, inbound.next(read)).await {
        Ok(message) => message?.ok_or(CallError::Closed),
        Err(_) => Err(CallError::Wrong(
            "a watch received no progress notification",
        )),
    }
}

/// Requests progress notifications if `active`. Keeps the stream open, which ends if `outbound` is
/// dropped.
async fn request_progress(mut outbound: Outbound, active: bool) {
    let progress = request(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}));
    loop {
        tokio::time::sleep(PROGRESS_INTERVAL).await;
        // The receiving task reports the errors of the stream.
        if active && outbound.send(&progress).is_err() {
            return;
        }
    }
}
