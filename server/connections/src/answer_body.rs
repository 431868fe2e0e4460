//! Response bodies, counted in the memory accounting of their connection.

use crate::connection_memory::{
    COUNTED_MIN, ConnectionMemory, CountedAnswer, CountedRequest, Kind, PendingAnswer,
    SMALL_ANSWER_BYTES, TOO_MANY_REQUESTS,
};
use crate::large_buffer;
use crate::long_answers::Share;
use bytes::{BufMut, Bytes, BytesMut};
use futures::Stream;
use futures::future::BoxFuture;
use http_body::{Body, Frame, SizeHint};
use prost::Message;
use std::collections::VecDeque;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tonic::Status;

/// The future response to a request.
pub type PendingResponse = BoxFuture<'static, http::Response<AnswerBody>>;

/// Length of the gRPC prefix before each message.
const PREFIX_BYTES: usize = 5;

/// Writes gRPC's prefix of a message: a flag (not compressed) and its length.
fn put_prefix(buffer: &mut impl BufMut, length: usize) {
    buffer.put_u8(0);
    // No client accepts a message longer than 4 GiB; the saturated length makes it refuse.
    buffer.put_u32(u32::try_from(length).unwrap_or(u32::MAX));
}

/// The gRPC status of a call, as the trailers of its response.
fn trailers(status: &Status) -> Frame<Bytes> {
    let mut trailers = http::HeaderMap::with_capacity(2);
    if let Err(error) = status.add_header(&mut trailers) {
        tracing::error!(%error, "cannot encode the gRPC status of a call");
    }
    Frame::trailers(trailers)
}

/// The same for the status `OK`, with less work.
fn ok_trailers() -> Frame<Bytes> {
    let mut trailers = http::HeaderMap::with_capacity(1);
    trailers.insert(Status::GRPC_STATUS, http::HeaderValue::from_static("0"));
    Frame::trailers(trailers)
}

/// The response to a unary call: an encoded `T`, with the memory that it reserves until the client
/// has read it.
pub struct Reply<T> {
    message: Bytes,
    share: Option<Share>,
    pending: Option<PendingAnswer>,
    of: PhantomData<fn() -> T>,
}

impl<T: Message> Reply<T> {
    /// Encodes a response. Encode a large one outside the async runtime, because it takes long.
    pub fn new(answer: T) -> Reply<T> {
        let length = answer.encoded_len();
        // Short writes to a `Vec` are cheaper than to a `BytesMut`. It is not zeroed first: for a large
        // one, the allocator would take fresh pages from the kernel.
        let mut message = Vec::with_capacity(PREFIX_BYTES + length);
        put_prefix(&mut message, length);
        answer.encode_raw(&mut message);
        Reply {
            message: large_buffer::into_bytes(message),
            share: None,
            pending: None,
            of: PhantomData,
        }
    }

    /// Length of the encoded message in bytes.
    pub fn message_bytes(&self) -> usize {
        self.message.len() - PREFIX_BYTES
    }

    /// Decodes the response again, for a call that is made of others. Releases its reservation.
    ///
    /// # Errors
    /// It is nested too deeply.
    pub fn decode(self) -> Result<T, Status>
    where
        T: Default,
    {
        let message = self.message.slice(PREFIX_BYTES..);
        T::decode(message).map_err(|error| Status::internal(error.to_string()))
    }

    /// Attaches the reservation in [`LongAnswers`](crate::long_answers::LongAnswers), released when
    /// the client has read the response.
    pub fn with_share(self, share: Share) -> Reply<T> {
        share.shrink(self.message.len() as u64);
        Reply {
            share: Some(share),
            ..self
        }
    }

    /// Counts the response as unsent from now on.
    pub fn pending(self, memory: &Arc<ConnectionMemory>) -> Reply<T> {
        let pending = PendingAnswer::new(memory.clone(), self.message.len());
        Reply {
            pending: Some(pending),
            ..self
        }
    }
}

/// Counts `text` as unsent until it is dropped, unless `shares` are reserved for it. `source` is the
/// piece of an [`AnswerBody`] that it was made from, which counts as read by the client only then.
pub fn counted_translation(
    memory: &Arc<ConnectionMemory>,
    mut text: String,
    source: Bytes,
    shares: Vec<Share>,
) -> Bytes {
    struct Translation {
        text: String,
        _source: Bytes,
        _pending: Option<PendingAnswer>,
        _shares: Vec<Share>,
    }
    impl AsRef<[u8]> for Translation {
        fn as_ref(&self) -> &[u8] {
            self.text.as_bytes()
        }
    }
    let is_counted = text.capacity() >= COUNTED_MIN;
    if is_counted {
        text.shrink_to_fit();
    }
    shares.iter().for_each(Share::sent);
    let pending = || PendingAnswer::new(memory.clone(), text.len());
    Bytes::from_owner(Translation {
        _pending: (is_counted && shares.is_empty()).then(pending),
        _source: source,
        _shares: shares,
        text,
    })
}

/// What a response body sends.
enum Content {
    /// One message, and then the status `OK`. A small one counts as its request until it is sent.
    Message(Bytes, Option<Arc<CountedRequest>>),
    /// The status `OK`.
    Status,
    /// An HTTP page, without a gRPC status.
    Page(Bytes),
    /// Nothing: the headers are the whole response, or everything is sent.
    Nothing,
    /// An error, which resets the stream: there is no memory for the page.
    Refused,
    Stream(tonic::body::Body),
    /// Frames that are counted already, and must not be split.
    Counted(tonic::body::Body),
}

/// A response body.
pub struct AnswerBody {
    content: Content,
    unsent: CountedAnswer,
    /// Counts the message until its bytes are counted in pieces.
    pending: Option<PendingAnswer>,
    /// Bytes that were sent since this body last let other tasks run.
    unyielded_bytes: usize,
    /// A stream's wait until the connection has room.
    room: Option<BoxFuture<'static, ()>>,
    /// See [`AnswerBody::urgent`].
    is_urgent: bool,
    /// The length of the last frame.
    last_bytes: usize,
}

impl AnswerBody {
    fn new(
        content: Content,
        memory: Arc<ConnectionMemory>,
        share: Option<Share>,
        pending: Option<PendingAnswer>,
    ) -> AnswerBody {
        AnswerBody {
            content,
            unsent: CountedAnswer::new(memory, share.map(Arc::new)),
            pending,
            unyielded_bytes: 0,
            room: None,
            is_urgent: false,
            last_bytes: 0,
        }
    }

    /// The response to a unary call. If it has a message, it has no headers yet: see
    /// [`AnswerBody::with_content_type`].
    pub fn unary<T>(
        memory: Arc<ConnectionMemory>,
        request: Arc<CountedRequest>,
        answer: Result<Reply<T>, Status>,
    ) -> http::Response<AnswerBody> {
        match answer {
            Ok(reply) => {
                if let Some(share) = &reply.share {
                    share.sent();
                }
                let request = (reply.message.len() < COUNTED_MIN).then_some(request);
                let content = Content::Message(reply.message, request);
                http::Response::new(AnswerBody::new(content, memory, reply.share, reply.pending))
            }
            Err(status) => AnswerBody::refusal(memory, status),
        }
    }

    /// Completes the headers of a unary call's response. Most are sent without a map of headers.
    pub fn with_content_type(response: http::Response<AnswerBody>) -> http::Response<AnswerBody> {
        match response.body().unary_message() {
            Some(_) => respond(response.into_body()),
            None => response,
        }
    }

    /// The message with its prefix, if this is the unsent response to a successful unary call.
    pub(crate) fn unary_message(&self) -> Option<&[u8]> {
        match &self.content {
            Content::Message(message, _) => Some(message),
            _ => None,
        }
    }

    /// The response to a server-streaming call: see [`message_stream`].
    pub fn stream<B>(
        memory: Arc<ConnectionMemory>,
        answers: Result<B, Status>,
    ) -> http::Response<AnswerBody>
    where
        B: Body<Data = Bytes, Error = Status> + Send + 'static,
    {
        match answers {
            Ok(body) => {
                let content = Content::Stream(tonic::body::Body::new(body));
                respond(AnswerBody::new(content, memory, None, None))
            }
            Err(status) => AnswerBody::refusal(memory, status),
        }
    }

    /// Lets a stream send small frames even if the connection has no room: leases must stay alive.
    pub fn urgent(self) -> AnswerBody {
        AnswerBody {
            is_urgent: true,
            ..self
        }
    }

    /// The response to a rejected call.
    pub fn refusal(memory: Arc<ConnectionMemory>, status: Status) -> http::Response<AnswerBody> {
        status
            .into_http::<()>()
            .map(|()| AnswerBody::new(Content::Nothing, memory, None, None))
    }

    /// The body of an HTTP page. It fails if the client has too many unread responses.
    pub fn page(memory: Arc<ConnectionMemory>, page: Bytes) -> AnswerBody {
        let content = match page.len() {
            0 => Content::Nothing,
            1..COUNTED_MIN => {
                let counted = CountedRequest::new(memory.clone());
                match counted.add(SMALL_ANSWER_BYTES) {
                    Ok(()) => Content::Page(Arc::new(counted).into_answer(page)),
                    Err(_) => Content::Refused,
                }
            }
            length if memory.has_room_for(length) => Content::Page(page),
            _ => Content::Refused,
        };
        AnswerBody::new(content, memory, None, None)
    }

    /// A body whose frames are results of [`counted_translation`]. Each is sent as one HTTP chunk.
    pub fn counted<B>(memory: Arc<ConnectionMemory>, body: B) -> AnswerBody
    where
        B: Body<Data = Bytes, Error = Status> + Send + 'static,
    {
        let content = Content::Counted(tonic::body::Body::new(body));
        AnswerBody::new(content, memory, None, None)
    }

    /// The next frame of the content, before its bytes are counted.
    fn poll_content(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let (frame, next) = match &mut self.content {
            Content::Message(message, request) => {
                let message = match (std::mem::take(message), request.take()) {
                    (message, Some(request)) => request.into_answer(message),
                    (message, None) => message,
                };
                (Frame::data(message), Content::Status)
            }
            Content::Status => (ok_trailers(), Content::Nothing),
            Content::Page(page) => (Frame::data(std::mem::take(page)), Content::Nothing),
            Content::Nothing => return Poll::Ready(None),
            Content::Refused => {
                return Poll::Ready(Some(Err(Status::resource_exhausted(TOO_MANY_REQUESTS))));
            }
            Content::Counted(body) => return Pin::new(body).poll_frame(context),
            Content::Stream(body) => {
                let memory = self.unsent.memory();
                let is_exempt = self.is_urgent && self.last_bytes < COUNTED_MIN;
                if !is_exempt && !memory.has_room(Kind::Short) {
                    let memory = memory.clone();
                    let room = self.room.get_or_insert_with(|| {
                        Box::pin(async move { memory.room(Kind::Short).await })
                    });
                    ready!(room.as_mut().poll(context));
                }
                self.room = None;
                return Pin::new(body).poll_frame(context);
            }
        };
        self.content = next;
        Poll::Ready(Some(Ok(frame)))
    }
}

/// A response whose status follows its body as trailers.
fn respond(body: AnswerBody) -> http::Response<AnswerBody> {
    let mut response = http::Response::new(body);
    response.headers_mut().insert(
        http::header::CONTENT_TYPE,
        http::HeaderValue::from_static("application/grpc"),
    );
    response
}

impl Body for AnswerBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = &mut *self;
        if this.unyielded_bytes >= BATCH_BYTES {
            // Encoding and writing that much takes long, so yield to other responses.
            this.unyielded_bytes = 0;
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        if let Some(piece) = this.unsent.next() {
            this.unyielded_bytes += piece.len();
            return Poll::Ready(Some(Ok(Frame::data(piece))));
        }
        let frame = ready!(this.poll_content(context));
        if matches!(this.content, Content::Counted(_)) {
            return Poll::Ready(frame);
        }
        let begun = frame.map(|frame| {
            frame.map(|frame| {
                frame.map_data(|bytes| {
                    this.unyielded_bytes += bytes.len();
                    this.last_bytes = bytes.len();
                    this.unsent.begin(bytes)
                })
            })
        });
        this.pending = None;
        Poll::Ready(begun)
    }

    fn is_end_stream(&self) -> bool {
        let is_sent = match &self.content {
            Content::Message(..) | Content::Status | Content::Page(_) | Content::Refused => false,
            Content::Nothing => true,
            Content::Stream(body) | Content::Counted(body) => body.is_end_stream(),
        };
        is_sent && self.unsent.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        match &self.content {
            Content::Message(..) | Content::Status | Content::Refused => SizeHint::default(),
            Content::Page(page) => SizeHint::with_exact(page.len() as u64),
            Content::Nothing => SizeHint::with_exact(0),
            Content::Stream(body) | Content::Counted(body) => body.size_hint(),
        }
    }
}

/// Messages that are ready are sent together, up to this size.
const BATCH_BYTES: usize = 32 << 10;

/// After a longer frame, a stream does not keep its buffer: the charge for an idle stream is small.
const KEPT_BUFFER_BYTES: usize = 4 << 10;

/// Encodes a message after the current content of the buffer. Long fields need not be copied: the
/// buffer's content moves to the parts first, then the field follows as a part.
type Encode<T> = fn(T, &mut BytesMut, &mut VecDeque<Bytes>);

/// The response body of a server-streaming call.
struct MessageStream<S, T> {
    answers: S,
    encode: Encode<T>,
    /// Encoded parts, sent before the content of `buffer`.
    parts: VecDeque<Bytes>,
    buffer: BytesMut,
    /// The final status, sent after the messages.
    end: Option<Status>,
    done: bool,
    /// Whether it yields before the next message.
    has_used_turn: bool,
}

/// The response body of a server-streaming call.
pub fn message_stream<T, S>(answers: S) -> impl Body<Data = Bytes, Error = Status> + Send + 'static
where
    T: Message + 'static,
    S: Stream<Item = Result<T, Status>> + Send + Unpin + 'static,
{
    message_stream_in_parts(answers, |answer: T, buffer, _| answer.encode_raw(buffer))
}

/// Like [`message_stream`], for messages whose long fields are shared instead of copied.
pub fn message_stream_in_parts<T, S>(
    answers: S,
    encode: Encode<T>,
) -> impl Body<Data = Bytes, Error = Status> + Send + 'static
where
    T: Message + 'static,
    S: Stream<Item = Result<T, Status>> + Send + Unpin + 'static,
{
    MessageStream {
        answers,
        encode,
        parts: VecDeque::new(),
        buffer: BytesMut::new(),
        end: None,
        done: false,
        has_used_turn: false,
    }
}

impl<S, T> Body for MessageStream<S, T>
where
    T: Message,
    S: Stream<Item = Result<T, Status>> + Unpin,
{
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = &mut *self;
        if this.parts.is_empty()
            && this.buffer.is_empty()
            && std::mem::take(&mut this.has_used_turn)
        {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        let mut is_waiting = false;
        while this.end.is_none()
            && !is_waiting
            && !this.has_used_turn
            && this.parts.is_empty()
            && this.buffer.len() < BATCH_BYTES
        {
            match Pin::new(&mut this.answers).poll_next(context) {
                Poll::Ready(Some(Ok(answer))) => {
                    let length = answer.encoded_len();
                    this.buffer.reserve(PREFIX_BYTES + length.min(BATCH_BYTES));
                    put_prefix(&mut this.buffer, length);
                    (this.encode)(answer, &mut this.buffer, &mut this.parts);
                    // A short message may have taken long, as a stream also handles its requests.
                    this.has_used_turn = crate::scheduler::is_turn_over();
                }
                Poll::Ready(Some(Err(status))) => this.end = Some(status),
                Poll::Ready(None) => this.end = Some(Status::ok("")),
                Poll::Pending => is_waiting = true,
            }
        }
        if let Some(part) = this.parts.pop_front() {
            return Poll::Ready(Some(Ok(Frame::data(part))));
        }
        if !this.buffer.is_empty() {
            let frame = match this.buffer.len() < KEPT_BUFFER_BYTES {
                true => this.buffer.split(),
                false => std::mem::take(&mut this.buffer),
            };
            return Poll::Ready(Some(Ok(Frame::data(frame.freeze()))));
        }
        match &this.end {
            None => Poll::Pending,
            Some(_) if this.done => Poll::Ready(None),
            Some(status) => {
                this.done = true;
                Poll::Ready(Some(Ok(trailers(status))))
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.done
    }
}
