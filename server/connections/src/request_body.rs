//! Request bodies, counted in the memory accounting of their connection, and the messages in them.

use crate::connection_memory::{CountedRequest, header_bytes};
use crate::framing::{Inflater, Messages, WireMessage};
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
    /// Of HTTP/1.
    Http1(Incoming),
    /// Of HTTP/2.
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
pub enum Input {
    /// As a gRPC client sends them.
    Grpc(Request<CountedBody>),
    /// An encoded message from another front, which has checked its length and counts its memory.
    One(Request<Bytes>),
    /// The same for a call with a stream of requests.
    Many(Request<BoxStream<'static, Result<Bytes, Status>>>),
}

fn wrong_input() -> Status {
    Status::internal("etcdserver: the RPC takes another kind of input")
}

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
                other.escape_ascii()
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
/// The same for the headers of a stream.
const UNCOUNTED_HEADER_BYTES: usize = 2 << 10;
/// Bytes that are decoded before other tasks run. Compressed, they may be very few.
const DECODED_AT_ONCE_BYTES: usize = 32 << 10;

/// The messages of a client's stream.
pub struct Requests<M> {
    messages: BoxStream<'static, Result<Bytes, Status>>,
    /// For what the handler keeps of the longest message so far, encoded and not.
    buffer: CountedRequest,
    longest: usize,
    unyielded_bytes: usize,
    of: PhantomData<fn() -> M>,
}

impl<M: Message + Default> Stream for Requests<M> {
    type Item = Result<M, Status>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        if this.unyielded_bytes > DECODED_AT_ONCE_BYTES {
            this.unyielded_bytes = 0;
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        let Some(bytes) = ready!(Pin::new(&mut this.messages).poll_next(context)?) else {
            return Poll::Ready(None);
        };
        this.unyielded_bytes += bytes.len();
        if bytes.len() > this.longest {
            this.buffer.add(2 * (bytes.len() - this.longest))?;
            this.longest = bytes.len();
        }
        Poll::Ready(Some(M::decode(bytes).map_err(invalid)))
    }
}

fn invalid(error: prost::DecodeError) -> Status {
    Status::internal(error.to_string())
}

/// Decodes a stream of requests. `max_bytes` limits each message, compressed and not.
///
/// # Errors
/// The server does not support the compression, or there is no memory for the headers.
pub fn read_stream<M: Message + Default + 'static>(
    input: Input,
    inbound: &CountedRequest,
    max_bytes: usize,
) -> Result<Request<Requests<M>>, Status> {
    let request = match input {
        Input::Grpc(request) => {
            let is_gzip = is_gzip(request.metadata())?;
            request.map(|body| {
                let mut reader = MessageReader::new(body, Bytes::new(), max_bytes);
                let next = move |context: &mut Context<'_>| reader.poll_content(context, is_gzip);
                futures::stream::poll_fn(next).boxed()
            })
        }
        Input::Many(request) => request,
        Input::One(_) => return Err(wrong_input()),
    };
    // The count of `inbound` begins again with each message, but the handler may keep the headers.
    let buffer = inbound.sibling();
    buffer.add(header_bytes(request.metadata().as_ref()).saturating_sub(UNCOUNTED_HEADER_BYTES))?;
    Ok(request.map(|messages| Requests {
        buffer,
        longest: UNCOUNTED_MESSAGE_BYTES,
        unyielded_bytes: 0,
        messages,
        of: PhantomData,
    }))
}

/// Decodes the result of [`read_one`].
///
/// # Errors
/// The message is invalid.
pub fn decode<M: Message + Default>(request: Request<Bytes>) -> Result<Request<M>, Status> {
    let (metadata, extensions, bytes) = request.into_parts();
    let message = M::decode(bytes).map_err(invalid)?;
    Ok(Request::from_parts(metadata, extensions, message))
}

/// The memory of a decoded item of a list or map. In the request, it may have only two bytes.
const FIELD_BYTES: usize = 64;
/// The memory of every call includes the fields of a message of this length.
const FEW_FIELDS_BYTES: usize = 128;
/// It also includes this many fields of a longer one.
const INCLUDED_FIELDS: usize = FEW_FIELDS_BYTES / 2;

/// Like [`decode`], after counting the memory of the message's lists and maps. Those in nested
/// messages are not counted.
///
/// # Errors
/// The message is invalid, or there is no memory for it.
pub fn decode_counted<M: Message + Default>(
    request: Request<Bytes>,
    inbound: &CountedRequest,
) -> Result<Request<M>, Status> {
    count_fields(request.get_ref(), inbound)?;
    decode(request)
}

fn count_fields(mut message: &[u8], inbound: &CountedRequest) -> Result<(), Status> {
    let mut fields = 0;
    while message.len() > FEW_FIELDS_BYTES {
        let rest = message.len();
        let skipped = decode_key(&mut message)
            .and_then(|(tag, kind)| skip_field(kind, tag, &mut message, DecodeContext::default()));
        if skipped.is_err() {
            // The decoder may get further, so assume the most that fit.
            fields += rest / 2;
            break;
        }
        fields += 1;
    }
    match fields {
        ..=INCLUDED_FIELDS => Ok(()),
        _ => inbound.add(fields * FIELD_BYTES),
    }
}

/// The memory of a gzip decoder: its window and its tables.
const DECODER_BYTES: usize = 48 << 10;
/// Steps of an [`Inflater`] after which the connection's other tasks run, even within its turn.
const STEPS_AT_ONCE: usize = 16;

/// Decompresses a message in the turns of its connection, whose account is charged for their time.
async fn inflate(
    message: WireMessage,
    length: usize,
    decoder: CountedRequest,
) -> Result<Bytes, Status> {
    // Many messages of one step each must not extend a turn either.
    if is_turn_over() {
        yield_task().await;
    }
    let mut inflater = Inflater::new(message, length);
    let mut uncounted_bytes = DECODER_BYTES;
    loop {
        for _ in 0..STEPS_AT_ONCE {
            if let Some(content) = inflater.step()? {
                return Ok(content);
            }
            if is_turn_over() {
                break;
            }
        }
        // Only decoders that wait can be many.
        decoder.add(std::mem::take(&mut uncounted_bytes))?;
        yield_task().await;
    }
}

/// Unlike Tokio's `yield_now`, this leaves the task ready, so that the scheduler decides.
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

type Inflating = BoxFuture<'static, Result<Bytes, Status>>;

/// Reads the gRPC messages of a body, and counts their memory.
struct MessageReader<B = RequestBody> {
    body: CountedBody<B>,
    /// What is left of the body's last chunk.
    chunk: Bytes,
    messages: Messages,
    /// The message of a stream that is being decompressed.
    inflating: Option<Inflating>,
}

impl<B: Body<Data = Bytes, Error = Status> + Unpin> MessageReader<B> {
    fn new(body: CountedBody<B>, chunk: Bytes, max_bytes: usize) -> MessageReader<B> {
        let messages = Messages::new(max_bytes);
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
                // This frees its memory.
                self.chunk = Bytes::new();
            }
            if let Some(message) = message {
                return Poll::Ready(Some(Ok(message)));
            }
            let is_in_message = self.messages.is_in_message();
            self.body.is_begun |= is_in_message;
            match ready!(self.body.poll_chunk(context)?) {
                Some(chunk) => self.chunk = chunk,
                None => {
                    let cut = || Err(Status::internal("the request ends within a message"));
                    return Poll::Ready(is_in_message.then(cut));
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

    fn begin_inflating(&self, message: WireMessage, length: usize) -> Result<Inflating, Status> {
        self.body.reserve(length)?;
        Ok(Box::pin(inflate(
            message,
            length,
            self.body.inbound.sibling(),
        )))
    }
}

/// Receives the request of a unary call. Decoding it can take long, and multiplies its memory.
///
/// # Errors
/// There is no complete message, or no memory for it.
pub async fn read_one(input: Input, max_bytes: usize) -> Result<Request<Bytes>, Status> {
    let mut request = match input {
        Input::Grpc(request) => request,
        Input::One(request) => return Ok(request),
        Input::Many(_) => return Err(wrong_input()),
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
        body.inbound.add(first.len())?;
        return Ok(request.map(|_| first.slice_ref(message)));
    }
    let request = request.map(|body| MessageReader::new(body, first, max_bytes));
    Box::pin(read_one_in_parts(request, is_gzip)).await
}

async fn read_one_in_parts<B: Body<Data = Bytes, Error = Status> + Unpin>(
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
pub const COMPLETE_MAX: Duration = Duration::from_secs(60);

/// The error for a request that exceeds [`COMPLETE_MAX`].
pub fn incomplete() -> Status {
    Status::deadline_exceeded("etcdserver: request was not received completely in time")
}

/// A request's body.
pub struct CountedBody<B = RequestBody> {
    body: B,
    inbound: Arc<CountedRequest>,
    /// Set if the request is a stream of messages, each complete before the next begins.
    stream: Option<Box<UnreadStream>>,
    /// Whether an incomplete request or message is pending.
    is_begun: bool,
    complete_max: Duration,
    /// Deadline to complete it. Created only when the server has to wait for data: most requests
    /// arrive complete.
    deadline: Option<Pin<Box<Sleep>>>,
}

impl<B> CountedBody<B> {
    /// `streams` marks a stream of requests. The reader limits the length of messages, and calls
    /// [`CountedBody::restart`] after each one of a stream.
    pub fn new(body: B, inbound: Arc<CountedRequest>, streams: bool) -> CountedBody<B> {
        CountedBody {
            body,
            stream: streams.then(|| Box::new(UnreadStream::new(inbound.unread().clone()))),
            inbound,
            is_begun: !streams,
            complete_max: COMPLETE_MAX,
            deadline: None,
        }
    }

    /// Starts to count the next message of a stream, of which `received` bytes are there.
    ///
    /// # Errors
    /// There is no memory for them.
    pub fn restart(&mut self, received: usize) -> Result<(), Status> {
        self.inbound.reset();
        self.is_begun = received > 0;
        self.deadline = None;
        self.inbound.add(received)
    }

    /// Counts the memory of a gRPC message. Keep-alives must pass even if the account has none.
    fn reserve(&self, bytes: usize) -> Result<(), Status> {
        match self.stream.is_some() && bytes <= UNCOUNTED_MESSAGE_BYTES {
            true => Ok(()),
            false => self.inbound.add(bytes),
        }
    }

    /// Returns `Pending` until the deadline of an incomplete request has passed.
    fn poll_deadline(&mut self, context: &mut Context<'_>) -> Poll<Status> {
        if !self.is_begun {
            return Poll::Pending;
        }
        let deadline = self
            .deadline
            .get_or_insert_with(|| Box::pin(tokio::time::sleep(self.complete_max)));
        ready!(deadline.as_mut().poll(context));
        Poll::Ready(incomplete())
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
            self.is_begun |= !chunk.is_empty();
            self.inbound.add(chunk.len())?;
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
            return self.poll_deadline(context).map(|late| Some(Err(late)));
        }
        polled.map_ok(|frame| {
            let chunk = frame.into_data().unwrap_or_default();
            if let Some(stream) = &self.stream {
                stream.read(chunk.len());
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

    const SHORT: Duration = Duration::from_millis(50);

    /// Sends the frames, then stays open without sending more.
    fn unfinished(
        frames: &[&'static [u8]],
        streams: bool,
    ) -> MessageReader<impl Body<Data = Bytes, Error = Status> + Unpin> {
        let frames: Vec<_> = frames
            .iter()
            .map(|bytes| Ok(Frame::data(Bytes::from_static(bytes))))
            .collect();
        let body = StreamBody::new(futures::stream::iter(frames).chain(futures::stream::pending()));
        let inbound = CountedRequest::new(ConnectionMemory::new(lone_account(1 << 20)));
        let mut counted = CountedBody::new(body, Arc::new(inbound), streams);
        counted.complete_max = SHORT;
        MessageReader::new(counted, Bytes::new(), 1 << 10)
    }

    async fn unary_error(frames: &[&'static [u8]]) -> tonic::Code {
        let read = read_one_in_parts(Request::new(unfinished(frames, false)), true);
        read.await.unwrap_err().code()
    }

    #[tokio::test]
    async fn a_request_has_to_be_complete_in_time() {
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
        let more = tokio::time::timeout(4 * SHORT, silent.next()).await;
        assert!(more.is_err(), "{more:?}");
        let mut begun = stream(&[&[0, 0, 0, 0, 1, 9, 0]]);
        begun.next().await.expect("a message").expect("data");
        begun.next().await.expect("an end").expect_err("late");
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

        let mut many: Vec<_> = (0..20)
            .map(|_| reader.begin_inflating(message(), 0).unwrap())
            .collect();
        let mut polled = many.iter_mut().map(|each| each.as_mut().poll(&mut context));
        assert!(polled.any(|result| matches!(result, Poll::Ready(Err(_)))));
    }

    #[test]
    fn the_items_of_a_list_are_counted_before_they_are_decoded() {
        let inbound = CountedRequest::new(ConnectionMemory::new(lone_account(1 << 20)));
        count_fields(&"x".repeat(100_000).encode_to_vec(), &inbound).unwrap();
        count_fields(&[0x0a, 0].repeat(50_000), &inbound).unwrap_err();
    }
}
