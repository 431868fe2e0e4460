//! Reads request bodies, and decodes the gRPC messages in them.
//!
//! A small request can cost much: it can announce a long message and never send it, expand when it
//! is decompressed, or consist of empty list items. So memory is counted for the connection before
//! it is allocated, a message must arrive within [`RECEIVE_TIMEOUT`], and long work yields to other
//! tasks.

use crate::connection_memory::{CountedRequest, header_bytes};
use crate::framing::{Inflater, MessageSplitter, WireMessage};
use crate::http2::StreamBody;
use crate::scheduler::is_turn_over;
use crate::unread::UnreadStream;
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt};
use http_body::{Body, Frame};
use hyper::body::Incoming;
use prost::Message;
use prost::encoding::{DecodeContext, decode_key, skip_field};
use std::future::{Future, poll_fn};
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::Sleep;
use tonic::metadata::MetadataMap;
use tonic::{Request, Status};

/// The body of a request, as it arrives.
pub enum RequestBody {
    /// The body of an HTTP/1 request.
    Http1(Incoming),
    /// The body of an HTTP/2 stream.
    Http2(StreamBody),
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        match self.get_mut() {
            RequestBody::Http1(body) => {
                let frame = Pin::new(body).poll_frame(context);
                frame.map_err(|error| Status::from_error(error.into()))
            }
            RequestBody::Http2(body) => body.poll_bytes(context).map_ok(Frame::data),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            RequestBody::Http1(body) => body.is_end_stream(),
            RequestBody::Http2(body) => body.is_end_stream(),
        }
    }
}

/// The requests of a call.
pub enum CallInput {
    /// The body that a gRPC client sends.
    Grpc(Request<CountedBody>),
    /// One encoded message from the JSON gateway or the v2 API, which has checked its length and
    /// counts its memory.
    Message(Request<Bytes>),
    /// Like [`CallInput::Message`], for a call with a stream of requests.
    Stream(Request<BoxStream<'static, Result<Bytes, Status>>>),
}

fn wrong_input() -> Status {
    Status::internal("etcdserver: the RPC takes another kind of input")
}

/// An error repeats this much of an unknown compression's name. It may wait with its call, and is
/// sent in a header, to which flow control does not apply.
const SHOWN_ENCODING_BYTES: usize = 64;

/// Whether a request's messages may be compressed.
///
/// # Errors
/// The server does not support this compression.
fn is_gzip(metadata: &MetadataMap) -> Result<bool, Status> {
    static ENCODING: http::HeaderName = http::HeaderName::from_static("grpc-encoding");
    match metadata.as_ref().get(&ENCODING).map(|name| name.as_bytes()) {
        None | Some(b"identity") => Ok(false),
        Some(b"gzip") => Ok(true),
        Some(other) => {
            let mut status = Status::unimplemented(format!(
                "grpc: Decompressor is not installed for grpc-encoding \"{}\"",
                other[..other.len().min(SHOWN_ENCODING_BYTES)].escape_ascii()
            ));
            let accepted = tonic::metadata::MetadataValue::from_static("gzip,identity");
            let metadata = status.metadata_mut();
            metadata.insert("grpc-accept-encoding", accepted);
            Err(status)
        }
    }
}

/// Messages up to this length fit into the buffer that every stream is charged for.
const UNCOUNTED_MESSAGE_BYTES: usize = 4 << 10;
/// Headers up to this size are also included in the charge for a stream.
const UNCOUNTED_HEADER_BYTES: usize = 2 << 10;
/// Bytes that are decoded before other tasks run. The limit on read bytes does not bound this work,
/// because messages may be compressed.
const DECODED_BYTES_PER_YIELD: usize = 32 << 10;

/// The messages of a client's stream.
pub struct RequestStream<M> {
    messages: BoxStream<'static, Result<Bytes, Status>>,
    /// Counts the headers, and twice the longest message so far: the handler may keep it both
    /// encoded and decoded.
    retained_memory: CountedRequest,
    longest_message_bytes: usize,
    unyielded_bytes: usize,
    message_type: PhantomData<fn() -> M>,
}

impl<M: Message + Default> Stream for RequestStream<M> {
    type Item = Result<M, Status>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        if this.unyielded_bytes > DECODED_BYTES_PER_YIELD {
            this.unyielded_bytes = 0;
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        let Some(bytes) = ready!(Pin::new(&mut this.messages).poll_next(context)?) else {
            return Poll::Ready(None);
        };
        this.unyielded_bytes += bytes.len();
        if bytes.len() > this.longest_message_bytes {
            this.retained_memory
                .add(2 * (bytes.len() - this.longest_message_bytes))?;
            this.longest_message_bytes = bytes.len();
        }
        Poll::Ready(Some(M::decode(bytes).map_err(decode_error)))
    }
}

fn decode_error(error: prost::DecodeError) -> Status {
    Status::internal(error.to_string())
}

/// Decodes a stream of requests. `max_bytes` limits each message, before and after decompression.
///
/// # Errors
/// The server does not support the compression, or there is no memory for the headers.
pub fn read_stream<M: Message + Default + 'static>(
    input: CallInput,
    request_memory: &CountedRequest,
    max_bytes: usize,
) -> Result<Request<RequestStream<M>>, Status> {
    let request = match input {
        CallInput::Grpc(request) => {
            let is_gzip = is_gzip(request.metadata())?;
            request.map(|body| {
                let mut reader = MessageReader::new(body, Bytes::new(), max_bytes);
                let next = move |context: &mut Context<'_>| reader.poll_content(context, is_gzip);
                futures::stream::poll_fn(next).boxed()
            })
        }
        CallInput::Stream(request) => request,
        CallInput::Message(_) => return Err(wrong_input()),
    };
    // `request_memory` is reset after each message, but the handler may keep the headers. So they
    // get a count of their own.
    let retained_memory = request_memory.sibling();
    retained_memory
        .add(header_bytes(request.metadata().as_ref()).saturating_sub(UNCOUNTED_HEADER_BYTES))?;
    Ok(request.map(|messages| RequestStream {
        retained_memory,
        longest_message_bytes: UNCOUNTED_MESSAGE_BYTES,
        unyielded_bytes: 0,
        messages,
        message_type: PhantomData,
    }))
}

/// Decodes the result of [`read_unary`].
///
/// # Errors
/// The message is invalid.
pub fn decode<M: Message + Default>(request: Request<Bytes>) -> Result<Request<M>, Status> {
    let (metadata, extensions, bytes) = request.into_parts();
    let message = M::decode(bytes).map_err(decode_error)?;
    Ok(Request::from_parts(metadata, extensions, message))
}

/// The memory of a decoded item of a list or map. In the request, it may have only two bytes.
const FIELD_BYTES: usize = 64;
/// The fields of a message up to this length are not counted: the fixed charge for a call covers
/// them.
const FEW_FIELDS_BYTES: usize = 128;
/// The number of fields that this fixed charge covers. A field has at least two bytes.
const INCLUDED_FIELDS: usize = FEW_FIELDS_BYTES / 2;

/// Like [`decode`], after counting the memory of the message's lists and maps. Those in nested
/// messages are not counted.
///
/// # Errors
/// The message is invalid, or there is no memory for it.
pub fn decode_counted<M: Message + Default>(
    request: Request<Bytes>,
    request_memory: &CountedRequest,
) -> Result<Request<M>, Status> {
    count_fields(request.get_ref(), request_memory)?;
    decode(request)
}

fn count_fields(mut message: &[u8], request_memory: &CountedRequest) -> Result<(), Status> {
    let mut fields = 0;
    while message.len() > FEW_FIELDS_BYTES {
        let rest = message.len();
        let skipped = decode_key(&mut message)
            .and_then(|(tag, kind)| skip_field(kind, tag, &mut message, DecodeContext::default()));
        if skipped.is_err() {
            // The real decoder may get further, so assume that the rest consists of two-byte
            // fields.
            fields += rest / 2;
            break;
        }
        fields += 1;
    }
    match fields {
        ..=INCLUDED_FIELDS => Ok(()),
        _ => request_memory.add(fields * FIELD_BYTES),
    }
}

/// The memory of a gzip decoder: its window and its tables.
const DECODER_BYTES: usize = 48 << 10;
/// Steps of an [`Inflater`] after which the connection's other tasks run, even within its turn.
const STEPS_PER_YIELD: usize = 16;

/// Decompresses a message in the turns of its connection, whose account is charged for their time.
async fn inflate(
    message: WireMessage,
    length: usize,
    decoder_memory: CountedRequest,
) -> Result<Bytes, Status> {
    // Check before the first step, too. Otherwise many messages of one step each could extend a
    // turn.
    if is_turn_over() {
        yield_task().await;
    }
    let mut inflater = Inflater::new(message, length);
    let mut uncounted_bytes = DECODER_BYTES;
    loop {
        for _ in 0..STEPS_PER_YIELD {
            if let Some(content) = inflater.step()? {
                return Ok(content);
            }
            if is_turn_over() {
                break;
            }
        }
        // Count the decoder at its first yield. Only decoders that are suspended can pile up.
        decoder_memory.add(std::mem::take(&mut uncounted_bytes))?;
        yield_task().await;
    }
}

/// Lets other tasks run. Unlike Tokio's `yield_now`, this wakes the task at once, so that our
/// scheduler decides when it continues.
async fn yield_task() {
    let mut has_yielded = false;
    poll_fn(|context| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

type InflateFuture = BoxFuture<'static, Result<Bytes, Status>>;

/// Reads the gRPC messages of a body, and counts their memory.
struct MessageReader<B = RequestBody> {
    body: CountedBody<B>,
    /// What is left of the body's last chunk.
    chunk: Bytes,
    messages: MessageSplitter,
    /// The message of a stream that is being decompressed.
    inflating: Option<InflateFuture>,
}

impl<B: Body<Data = Bytes, Error = Status> + Unpin> MessageReader<B> {
    fn new(body: CountedBody<B>, chunk: Bytes, max_bytes: usize) -> MessageReader<B> {
        let messages = MessageSplitter::new(max_bytes);
        MessageReader {
            body,
            chunk,
            messages,
            inflating: None,
        }
    }

    fn poll_message(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<WireMessage, Status>>> {
        loop {
            let reserve = |bytes| self.body.reserve(bytes);
            let message = self.messages.take(&mut self.chunk, reserve)?;
            if self.chunk.is_empty() {
                // An empty slice would still keep the chunk's allocation.
                self.chunk = Bytes::new();
            }
            if let Some(message) = message {
                return Poll::Ready(Some(Ok(message)));
            }
            let is_in_message = self.messages.is_in_message();
            self.body.is_incomplete |= is_in_message;
            match ready!(self.body.poll_chunk(context)?) {
                Some(chunk) => self.chunk = chunk,
                None => {
                    let truncated = || Err(Status::internal("the request ends within a message"));
                    return Poll::Ready(is_in_message.then(truncated));
                }
            }
        }
    }

    /// The next message of a stream, decompressed.
    fn poll_content(
        &mut self,
        context: &mut Context<'_>,
        is_gzip: bool,
    ) -> Poll<Option<Result<Bytes, Status>>> {
        let content = loop {
            if let Some(inflating) = &mut self.inflating {
                let content = ready!(inflating.as_mut().poll(context));
                self.inflating = None;
                break content?;
            }
            let message = match ready!(self.poll_message(context)) {
                // A client that cancels its stream has not failed.
                Some(Err(status)) if status.code() == tonic::Code::Cancelled => None,
                message => message.transpose()?,
            };
            let Some(message) = message else {
                return Poll::Ready(None);
            };
            match self.messages.inflated_length(&message, is_gzip)? {
                Some(length) => self.inflating = Some(self.begin_inflating(message, length)?),
                None => break message.bytes.into(),
            }
        };
        Poll::Ready(Some(self.body.restart(0).map(|()| content)))
    }

    fn begin_inflating(
        &self,
        message: WireMessage,
        length: usize,
    ) -> Result<InflateFuture, Status> {
        self.body.reserve(length)?;
        Ok(Box::pin(inflate(
            message,
            length,
            self.body.request_memory.sibling(),
        )))
    }
}

/// Receives the request of a unary call, still encoded. The caller decodes it later, because
/// decoding can take long and multiplies its memory.
///
/// # Errors
/// There is no complete message, or no memory for it.
pub async fn read_unary(input: CallInput, max_bytes: usize) -> Result<Request<Bytes>, Status> {
    let mut request = match input {
        CallInput::Grpc(request) => request,
        CallInput::Message(request) => return Ok(request),
        CallInput::Stream(_) => return Err(wrong_input()),
    };
    let is_gzip = is_gzip(request.metadata())?;
    let body = request.get_mut();
    let first = poll_fn(|context| body.poll_chunk(context)).await;
    let first = first.transpose()?.unwrap_or_default();
    // Most requests are one chunk, and need no copy.
    if let [0, a, b, c, d, message @ ..] = &first[..]
        && u32::from_be_bytes([*a, *b, *c, *d]) as usize == message.len()
        && message.len() <= max_bytes
        && body.body.is_end_stream()
    {
        body.request_memory.add(first.len())?;
        return Ok(request.map(|_| first.slice_ref(message)));
    }
    let request = request.map(|body| MessageReader::new(body, first, max_bytes));
    Box::pin(read_unary_in_parts(request, is_gzip)).await
}

async fn read_unary_in_parts<B: Body<Data = Bytes, Error = Status> + Unpin>(
    mut request: Request<MessageReader<B>>,
    is_gzip: bool,
) -> Result<Request<Bytes>, Status> {
    let reader = request.get_mut();
    let message = poll_fn(|context| reader.poll_message(context)).await;
    let message = message.ok_or_else(|| Status::internal("the request has no message"))??;
    // The request is complete when its body ends.
    if let Some(second) = poll_fn(|context| reader.poll_message(context)).await {
        return second.and(Err(Status::internal("the request has several messages")));
    }
    let content = match reader.messages.inflated_length(&message, is_gzip)? {
        Some(length) => reader.begin_inflating(message, length)?.await?,
        None => message.bytes.into(),
    };
    Ok(request.map(|_| content))
}

/// Time limit to complete a request, or a message of a stream, after it has begun.
pub const RECEIVE_TIMEOUT: Duration = Duration::from_secs(60);

/// The error for a request that exceeds [`RECEIVE_TIMEOUT`].
pub fn receive_timed_out() -> Status {
    Status::deadline_exceeded("etcdserver: request was not received completely in time")
}

/// A request's body, with memory accounting and a deadline for each message.
pub struct CountedBody<B = RequestBody> {
    body: B,
    request_memory: Arc<CountedRequest>,
    /// Set if the request is a stream of messages, each complete before the next begins.
    stream: Option<Box<UnreadStream>>,
    /// Whether an incomplete request or message is pending.
    is_incomplete: bool,
    receive_timeout: Duration,
    /// The deadline of the incomplete request or message. Created only when the server has to wait
    /// for data: most requests arrive complete.
    deadline: Option<Pin<Box<Sleep>>>,
}

impl<B> CountedBody<B> {
    /// `is_stream` marks a stream of requests. The reader limits the length of messages, and calls
    /// [`CountedBody::restart`] after each one of a stream.
    pub fn new(body: B, request_memory: Arc<CountedRequest>, is_stream: bool) -> CountedBody<B> {
        CountedBody {
            body,
            stream: is_stream.then(|| Box::new(UnreadStream::new(request_memory.unread().clone()))),
            request_memory,
            is_incomplete: !is_stream,
            receive_timeout: RECEIVE_TIMEOUT,
            deadline: None,
        }
    }

    /// Starts to count the next message of a stream, of which `received` bytes have arrived
    /// already.
    ///
    /// # Errors
    /// There is no memory for them.
    pub fn restart(&mut self, received: usize) -> Result<(), Status> {
        self.request_memory.reset();
        self.is_incomplete = received > 0;
        self.deadline = None;
        self.request_memory.add(received)
    }

    /// Counts the memory of a gRPC message. Short messages of a stream are free, so that
    /// keep-alives pass even if the account has used up its share.
    fn reserve(&self, bytes: usize) -> Result<(), Status> {
        match self.stream.is_some() && bytes <= UNCOUNTED_MESSAGE_BYTES {
            true => Ok(()),
            false => self.request_memory.add(bytes),
        }
    }

    /// Returns `Pending` until the deadline of an incomplete request has passed.
    fn poll_deadline(&mut self, context: &mut Context<'_>) -> Poll<Status> {
        if !self.is_incomplete {
            return Poll::Pending;
        }
        let deadline = self
            .deadline
            .get_or_insert_with(|| Box::pin(tokio::time::sleep(self.receive_timeout)));
        ready!(deadline.as_mut().poll(context));
        Poll::Ready(receive_timed_out())
    }
}

impl<B: Body<Data = Bytes, Error = Status> + Unpin> CountedBody<B> {
    /// The next bytes of the body; `None` at its end.
    ///
    /// # Errors
    /// The client has gone or is too slow, or there is no memory for the bytes.
    pub async fn next_bytes(&mut self) -> Result<Option<Bytes>, Status> {
        let chunk = poll_fn(|context| self.poll_chunk(context))
            .await
            .transpose()?;
        if let Some(chunk) = &chunk {
            self.is_incomplete |= !chunk.is_empty();
            self.request_memory.add(chunk.len())?;
        }
        Ok(chunk)
    }

    /// The next bytes of the body. The caller counts what it keeps of them.
    fn poll_chunk(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, Status>>> {
        let body = Pin::new(&mut self.body);
        let polled = match &self.stream {
            Some(stream) => stream.poll(context, |context| body.poll_frame(context)),
            None => body.poll_frame(context),
        };
        if polled.is_pending() {
            return self.poll_deadline(context).map(|status| Some(Err(status)));
        }
        polled.map_ok(|frame| {
            let chunk = frame.into_data().unwrap_or_default();
            if let Some(stream) = &self.stream {
                stream.count_read(chunk.len());
            }
            chunk
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connection_memory::{ConnectionMemory, lone_account};
    use http_body_util::StreamBody;

    const SHORT_TIMEOUT: Duration = Duration::from_millis(50);

    /// Sends the frames, then stays open without sending more.
    fn unfinished(
        frames: &[&'static [u8]],
        is_stream: bool,
    ) -> MessageReader<impl Body<Data = Bytes, Error = Status> + Unpin> {
        let frames: Vec<_> = frames
            .iter()
            .map(|bytes| Ok(Frame::data(Bytes::from_static(bytes))))
            .collect();
        let body = StreamBody::new(futures::stream::iter(frames).chain(futures::stream::pending()));
        let request_memory = CountedRequest::new(ConnectionMemory::new(lone_account(1 << 20)));
        let mut counted = CountedBody::new(body, Arc::new(request_memory), is_stream);
        counted.receive_timeout = SHORT_TIMEOUT;
        MessageReader::new(counted, Bytes::new(), 1 << 10)
    }

    async fn unary_error(frames: &[&'static [u8]]) -> tonic::Code {
        let read = read_unary_in_parts(Request::new(unfinished(frames, false)), true);
        read.await.unwrap_err().code()
    }

    #[tokio::test]
    async fn an_incomplete_request_fails_at_its_deadline() {
        assert_eq!(unary_error(&[]).await, tonic::Code::DeadlineExceeded);
        // A complete message without the end of its stream is an incomplete request.
        let endless = unary_error(&[&[0, 0, 0, 0, 1, 9]]).await;
        assert_eq!(endless, tonic::Code::DeadlineExceeded);
    }

    #[tokio::test]
    async fn a_unary_call_has_only_one_message() {
        assert_eq!(unary_error(&[&[0; 10]]).await, tonic::Code::Internal);
    }

    #[tokio::test]
    async fn a_stream_may_be_silent_between_messages_and_not_within_one() {
        let stream = |frames| {
            let mut reader = unfinished(frames, true);
            futures::stream::poll_fn(move |context| reader.poll_content(context, false))
        };
        let mut silent = stream(&[&[0, 0, 0, 0, 1], &[9]]);
        silent.next().await.expect("a message").expect("data");
        let more = tokio::time::timeout(4 * SHORT_TIMEOUT, silent.next()).await;
        assert!(more.is_err(), "{more:?}");
        let mut partial = stream(&[&[0, 0, 0, 0, 1, 9, 0]]);
        partial.next().await.expect("a message").expect("data");
        partial.next().await.expect("an end").expect_err("late");
    }

    #[test]
    fn empty_gzip_blocks_are_decompressed_in_slices_with_counted_memory() {
        let (header, four_blocks) = ([0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 0], [2, 8, 0x20, 0x80, 0]);
        let bytes = [&header[..], &four_blocks.repeat(8_192), &[3], &[0; 9]].concat();
        let message = || WireMessage {
            flag: 1,
            bytes: bytes.clone(),
        };
        let mut context = Context::from_waker(std::task::Waker::noop());
        let mut reader = unfinished(&[], true);
        assert!(reader.begin_inflating(message(), 1 << 20).is_err());
        reader.inflating = reader.begin_inflating(message(), 0).ok();
        let mut poll = || {
            reader
                .poll_content(&mut context, true)
                .map(|next| next.unwrap().unwrap())
        };
        assert!((0..10).all(|_| poll().is_pending()));
        assert_eq!(poll(), Poll::Ready(Bytes::new()));

        // Each suspended decoder is charged, so twenty of them exceed the account's share.
        let mut many: Vec<_> = (0..20)
            .map(|_| reader.begin_inflating(message(), 0).unwrap())
            .collect();
        let mut polled = many.iter_mut().map(|each| each.as_mut().poll(&mut context));
        assert!(polled.any(|result| matches!(result, Poll::Ready(Err(_)))));
    }

    #[test]
    fn the_items_of_a_list_are_counted_before_they_are_decoded() {
        let request_memory = CountedRequest::new(ConnectionMemory::new(lone_account(1 << 20)));
        count_fields(&"x".repeat(100_000).encode_to_vec(), &request_memory).unwrap();
        count_fields(&[0x0a, 0].repeat(50_000), &request_memory).unwrap_err();
    }
}
