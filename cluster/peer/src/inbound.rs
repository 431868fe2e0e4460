//! Incoming message streams.

use super::bounds::FRAME_BYTES_MAX;
use super::clocks::unix_millis;
use super::frames::{self, Body, Frames, frame, respond, trailers};
use super::handler::PeerHandler;
use super::hello::Refusal;
use super::inbound_connection::{InboundConnection, read_first_message};
use bytes::Bytes;
use holdfast_proto::peer as pb;
use http::Response;
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Incoming;
use std::io;
use std::sync::Arc;
use std::task::Poll;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

/// Maximum unsent acks. Members request one at a time. A member that requests more without reading
/// them loses some.
const UNSENT_ACKS_MAX: usize = 8;

type Acks = mpsc::Sender<Result<Frame<Bytes>, io::Error>>;

/// Responds to the Hello, and passes the following messages to the handler until the stream ends.
pub(super) async fn messages(
    served: Arc<InboundConnection>,
    mut frames: Frames<Incoming>,
    handler: Arc<dyn PeerHandler>,
) -> Result<Response<Body>, Status> {
    let batch = read_first_message(&mut frames).await?;
    frames.set_max_bytes(FRAME_BYTES_MAX);
    let batch = frames::batch(batch).map_err(|error| error.status())?;
    let hello = served.authenticate_hello(batch.hello).await?;
    if !batch.messages.is_empty() {
        return Err(
            Refusal::Malformed.status("unexpected messages together with the hello message")
        );
    }
    let (acks, responses) = mpsc::channel(UNSENT_ACKS_MAX);
    let hello_ack = pb::Ack {
        welcome: Some(served.shared.me.hello(hello.from)),
        settings: handler.settings().to_vec(),
        memory_limit_bytes: handler.memory_limit_bytes(),
        ..pb::Ack::default()
    };
    // This cannot fail: the channel is still empty.
    let _ = acks.try_send(Ok(Frame::data(frame(&hello_ack))));
    let end = served.shared.streams.replace(hello.from);
    tokio::spawn(async move {
        let from = hello.from;
        let (_, broken) = served.shared.metrics.from(from);
        let status = tokio::select! {
            biased;
            () = end.notified() => Status::aborted("replaced by a newer stream of the same member"),
            status = read(&served, from, frames, &acks, handler) => status,
        };
        if status.code() != tonic::Code::Ok {
            broken.inc();
            tracing::debug!("remote-peer-id" = %format_args!("{from:x}"), %status, "stream of a member ended");
        }
        // The receiver may have stopped reading, so ignore errors.
        let _ = acks.try_send(Ok(Frame::trailers(trailers(&status))));
        served.shared.streams.remove(from, &end);
    });
    let body = StreamBody::new(ReceiverStream::new(responses));
    Ok(respond(BodyExt::boxed_unsync(body)))
}

/// Reads messages until the stream ends. Returns its final status.
async fn read(
    served: &InboundConnection,
    from: u64,
    mut frames: Frames<Incoming>,
    acks: &Acks,
    handler: Arc<dyn PeerHandler>,
) -> Status {
    let (received, _) = served.shared.metrics.from(from);
    loop {
        let bytes = match frames.next().await {
            Ok(Some(bytes)) => bytes,
            Ok(None) => return Status::ok(""),
            Err(error) => return error.status(),
        };
        received.inc_by(bytes.len() as u64);
        let batch = match frames::batch(bytes) {
            Ok(batch) if batch.hello.is_none() => batch,
            Ok(_) => return Refusal::Malformed.status("unexpected second hello message"),
            Err(error) => return error.status(),
        };
        if batch.probe != 0 {
            let ack = pb::Ack {
                probe: batch.probe,
                clock_ms: unix_millis(),
                health: *served.shared.report.lock(),
                ..pb::Ack::default()
            };
            let _ = acks.try_send(Ok(Frame::data(frame(&ack))));
            // Send the ack before this thread handles the messages, so that only the network delay
            // is measured.
            tokio::task::yield_now().await;
        }
        if !batch.messages.is_empty() {
            let shared = &served.shared;
            let age = shared.clocks.age(from, batch.clock_ms);
            let are_late = age.is_some_and(|age| served.interruptions.is_late(age));
            handler.receive(from, batch.messages, are_late);
        }
        yield_without_polling().await;
    }
}

/// Lets other tasks run, but does not poll the sockets, which would need a system call per batch.
async fn yield_without_polling() {
    let mut has_yielded = false;
    std::future::poll_fn(|context| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}
