//! Response bodies, counted in the memory accounting of their connection.
//!
//! A response uses memory until its client has read it, and a client may never read. So a body
//! counts its bytes in [`ConnectionMemory`] until they are written, and a stream produces no
//! further message while its connection is at the limit.

use crate::connection_memory::{
    COUNTED_BYTES_MIN, ConnectionMemory, CountedRequest, CountedResponse, ResponseSize,
    SMALL_RESPONSE_BYTES, TOO_MANY_REQUESTS, UnsentGuard,
};
use crate::large_buffer;
use crate::large_responses::ResponseReservation;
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
pub type PendingResponse = BoxFuture<'static, http::Response<ResponseBody>>;

/// Length of the gRPC prefix before each message.
const GRPC_PREFIX_BYTES: usize = 5;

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

/// The trailers for the status `OK`. Cheaper than [`trailers`], which encodes any status.
fn ok_trailers() -> Frame<Bytes> {
    let mut trailers = http::HeaderMap::with_capacity(1);
    trailers.insert(Status::GRPC_STATUS, http::HeaderValue::from_static("0"));
    Frame::trailers(trailers)
}

/// The response to a unary call: an encoded `T`, with the memory that it reserves until the client
/// has read it.
pub struct EncodedResponse<T> {
    message: Bytes,
    reservation: Option<ResponseReservation>,
    pending: Option<UnsentGuard>,
    message_type: PhantomData<fn() -> T>,
}

impl<T: Message> From<T> for EncodedResponse<T> {
    fn from(response: T) -> Self {
        EncodedResponse::new(response)
    }
}

impl<T: Message> EncodedResponse<T> {
    /// Encodes a response. Encode a large one outside the async runtime, because it takes long.
    pub fn new(response: T) -> EncodedResponse<T> {
        let length = response.encoded_len();
        let message = large_buffer::filled(GRPC_PREFIX_BYTES + length, |mut buffer| {
            put_prefix(&mut buffer, length);
            response.encode_raw(&mut buffer);
        });
        EncodedResponse {
            message,
            reservation: None,
            pending: None,
            message_type: PhantomData,
        }
    }

    /// Length of the encoded message in bytes.
    pub fn message_bytes(&self) -> usize {
        self.message.len() - GRPC_PREFIX_BYTES
    }

    /// Decodes the response again, and releases its reservation. Lock and Election use this to read
    /// the results of the KV handlers that they call.
    ///
    /// # Errors
    /// The message is nested too deeply.
    pub fn decode(self) -> Result<T, Status>
    where
        T: Default,
    {
        let message = self.message.slice(GRPC_PREFIX_BYTES..);
        T::decode(message).map_err(|error| Status::internal(error.to_string()))
    }

    /// Attaches the reservation in
    /// [`LargeResponsePool`](crate::large_responses::LargeResponsePool), released when the client
    /// has read the response.
    pub fn with_reservation(self, reservation: ResponseReservation) -> EncodedResponse<T> {
        reservation.shrink(self.message.len() as u64);
        EncodedResponse {
            reservation: Some(reservation),
            ..self
        }
    }

    /// Counts the response as unsent from now on.
    pub fn count_as_unsent(self, memory: &Arc<ConnectionMemory>) -> EncodedResponse<T> {
        let pending = UnsentGuard::new(memory.clone(), self.message.len());
        EncodedResponse {
            pending: Some(pending),
            ..self
        }
    }
}

/// Wraps `text`, the JSON translation of a part of a response, so that its memory is accounted
/// until the result is dropped: by `reservations`, or without any as unsent bytes.
///
/// `source` is the piece of the [`ResponseBody`] that was translated. The result keeps it, so that
/// the piece counts as read only when the client has read the text.
pub fn counted_translation(
    memory: &Arc<ConnectionMemory>,
    mut text: String,
    source: Bytes,
    reservations: Vec<ResponseReservation>,
) -> Bytes {
    struct Translation {
        text: String,
        _source: Bytes,
        _pending: Option<UnsentGuard>,
        _reservations: Vec<ResponseReservation>,
    }
    impl AsRef<[u8]> for Translation {
        fn as_ref(&self) -> &[u8] {
            self.text.as_bytes()
        }
    }
    let is_counted = text.capacity() >= COUNTED_BYTES_MIN;
    if is_counted {
        text.shrink_to_fit();
    }
    reservations.iter().for_each(ResponseReservation::mark_sent);
    let pending = || UnsentGuard::new(memory.clone(), text.len());
    Bytes::from_owner(Translation {
        _pending: (is_counted && reservations.is_empty()).then(pending),
        _source: source,
        _reservations: reservations,
        text,
    })
}

/// What a response body sends.
enum BodyContent {
    /// One message, and then the status `OK`. A small message is not counted as unsent. Instead, it
    /// keeps a part of its request's memory charge until it is sent.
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
pub struct ResponseBody {
    content: BodyContent,
    unsent: CountedResponse,
    /// Counts the message until its bytes are counted in pieces.
    pending: Option<UnsentGuard>,
    /// Bytes that were sent since this body last let other tasks run.
    unyielded_bytes: usize,
    /// Set while a stream waits for the connection to fall below its limit of unsent bytes.
    room_wait: Option<BoxFuture<'static, ()>>,
    /// See [`ResponseBody::urgent`].
    is_urgent: bool,
    /// The length of the last frame.
    last_frame_bytes: usize,
}

impl ResponseBody {
    fn new(
        content: BodyContent,
        memory: Arc<ConnectionMemory>,
        reservation: Option<ResponseReservation>,
        pending: Option<UnsentGuard>,
    ) -> ResponseBody {
        ResponseBody {
            content,
            unsent: CountedResponse::new(memory, reservation.map(Arc::new)),
            pending,
            unyielded_bytes: 0,
            room_wait: None,
            is_urgent: false,
            last_frame_bytes: 0,
        }
    }

    /// The response to a unary call. If it has a message, it has no headers yet: see
    /// [`ResponseBody::with_content_type`].
    pub fn unary<T>(
        memory: Arc<ConnectionMemory>,
        request: Arc<CountedRequest>,
        response: Result<EncodedResponse<T>, Status>,
    ) -> http::Response<ResponseBody> {
        match response {
            Ok(encoded) => {
                if let Some(reservation) = &encoded.reservation {
                    reservation.mark_sent();
                }
                let request = (encoded.message.len() < COUNTED_BYTES_MIN).then_some(request);
                let content = BodyContent::Message(encoded.message, request);
                http::Response::new(ResponseBody::new(
                    content,
                    memory,
                    encoded.reservation,
                    encoded.pending,
                ))
            }
            Err(status) => ResponseBody::refusal(memory, status),
        }
    }

    /// Adds the content type to the response of a successful unary call. [`ResponseBody::unary`]
    /// omits it, because HTTP/2 sends most such responses with a constant header block.
    pub fn with_content_type(
        response: http::Response<ResponseBody>,
    ) -> http::Response<ResponseBody> {
        match response.body().unary_message() {
            Some(_) => grpc_response(response.into_body()),
            None => response,
        }
    }

    /// The message with its prefix, if this is the unsent response to a successful unary call.
    pub(crate) fn unary_message(&self) -> Option<&[u8]> {
        match &self.content {
            BodyContent::Message(message, _) => Some(message),
            _ => None,
        }
    }

    /// The response to a server-streaming call: see [`message_stream`].
    pub fn stream<B>(
        memory: Arc<ConnectionMemory>,
        responses: Result<B, Status>,
    ) -> http::Response<ResponseBody>
    where
        B: Body<Data = Bytes, Error = Status> + Send + 'static,
    {
        match responses {
            Ok(body) => {
                let content = BodyContent::Stream(tonic::body::Body::new(body));
                grpc_response(ResponseBody::new(content, memory, None, None))
            }
            Err(status) => ResponseBody::refusal(memory, status),
        }
    }

    /// Lets a stream send small frames even if the connection has no room: leases must stay alive.
    pub fn urgent(self) -> ResponseBody {
        ResponseBody {
            is_urgent: true,
            ..self
        }
    }

    /// The response to a rejected call.
    pub fn refusal(memory: Arc<ConnectionMemory>, status: Status) -> http::Response<ResponseBody> {
        status
            .into_http::<()>()
            .map(|()| ResponseBody::new(BodyContent::Nothing, memory, None, None))
    }

    /// The body of an HTTP page. It fails if the client has too many unread responses.
    pub fn page(memory: Arc<ConnectionMemory>, page: Bytes) -> ResponseBody {
        let content = match page.len() {
            0 => BodyContent::Nothing,
            1..COUNTED_BYTES_MIN => {
                let counted = CountedRequest::new(memory.clone());
                match counted.add(SMALL_RESPONSE_BYTES) {
                    Ok(()) => BodyContent::Page(Arc::new(counted).attach_to_response(page)),
                    Err(_) => BodyContent::Refused,
                }
            }
            length if memory.has_room_for(length) => BodyContent::Page(page),
            _ => BodyContent::Refused,
        };
        ResponseBody::new(content, memory, None, None)
    }

    /// A body whose frames are results of [`counted_translation`]. Each is sent as one HTTP chunk.
    pub fn counted<B>(memory: Arc<ConnectionMemory>, body: B) -> ResponseBody
    where
        B: Body<Data = Bytes, Error = Status> + Send + 'static,
    {
        let content = BodyContent::Counted(tonic::body::Body::new(body));
        ResponseBody::new(content, memory, None, None)
    }

    /// The next frame of the content, before its bytes are counted.
    fn poll_content(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let (frame, next) = match &mut self.content {
            BodyContent::Message(message, request) => {
                let message = match (std::mem::take(message), request.take()) {
                    (message, Some(request)) => request.attach_to_response(message),
                    (message, None) => message,
                };
                (Frame::data(message), BodyContent::Status)
            }
            BodyContent::Status => (ok_trailers(), BodyContent::Nothing),
            BodyContent::Page(page) => (Frame::data(std::mem::take(page)), BodyContent::Nothing),
            BodyContent::Nothing => return Poll::Ready(None),
            BodyContent::Refused => {
                return Poll::Ready(Some(Err(Status::resource_exhausted(TOO_MANY_REQUESTS))));
            }
            BodyContent::Counted(body) => return Pin::new(body).poll_frame(context),
            BodyContent::Stream(body) => {
                let memory = self.unsent.memory();
                let is_exempt = self.is_urgent && self.last_frame_bytes < COUNTED_BYTES_MIN;
                if !is_exempt && !memory.has_room(ResponseSize::Ordinary) {
                    let memory = memory.clone();
                    let room_wait = self.room_wait.get_or_insert_with(|| {
                        Box::pin(async move { memory.wait_for_room(ResponseSize::Ordinary).await })
                    });
                    ready!(room_wait.as_mut().poll(context));
                }
                self.room_wait = None;
                return Pin::new(body).poll_frame(context);
            }
        };
        self.content = next;
        Poll::Ready(Some(Ok(frame)))
    }
}

/// A response whose status follows its body as trailers.
fn grpc_response(body: ResponseBody) -> http::Response<ResponseBody> {
    let mut response = http::Response::new(body);
    response.headers_mut().insert(
        http::header::CONTENT_TYPE,
        http::HeaderValue::from_static("application/grpc"),
    );
    response
}

impl Body for ResponseBody {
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
        if let Some(piece) = this.unsent.next_piece() {
            this.unyielded_bytes += piece.len();
            return Poll::Ready(Some(Ok(Frame::data(piece))));
        }
        let frame = ready!(this.poll_content(context));
        if matches!(this.content, BodyContent::Counted(_)) {
            return Poll::Ready(frame);
        }
        let counted_frame = frame.map(|frame| {
            frame.map(|frame| {
                frame.map_data(|bytes| {
                    this.unyielded_bytes += bytes.len();
                    this.last_frame_bytes = bytes.len();
                    this.unsent.begin_frame(bytes)
                })
            })
        });
        this.pending = None;
        Poll::Ready(counted_frame)
    }

    fn is_end_stream(&self) -> bool {
        let is_sent = match &self.content {
            BodyContent::Message(..)
            | BodyContent::Status
            | BodyContent::Page(_)
            | BodyContent::Refused => false,
            BodyContent::Nothing => true,
            BodyContent::Stream(body) | BodyContent::Counted(body) => body.is_end_stream(),
        };
        is_sent && self.unsent.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        match &self.content {
            BodyContent::Message(..) | BodyContent::Status | BodyContent::Refused => {
                SizeHint::default()
            }
            BodyContent::Page(page) => SizeHint::with_exact(page.len() as u64),
            BodyContent::Nothing => SizeHint::with_exact(0),
            BodyContent::Stream(body) | BodyContent::Counted(body) => body.size_hint(),
        }
    }
}

/// Messages that are ready are sent together, up to this size.
const BATCH_BYTES: usize = 32 << 10;

/// After a longer frame, a stream does not keep its buffer: the charge for an idle stream is small.
const KEPT_BUFFER_BYTES: usize = 4 << 10;

/// Encodes a message of a length after the current content of the buffer. Long fields need not be copied: the
/// buffer's content moves to the parts first, then the field follows as a part.
type EncodeFn<T> = fn(T, usize, &mut BytesMut, &mut VecDeque<Bytes>);

/// The response body of a server-streaming call.
struct MessageStream<S, T> {
    responses: S,
    encode: EncodeFn<T>,
    /// Encoded parts, sent before the content of `buffer`.
    parts: VecDeque<Bytes>,
    buffer: BytesMut,
    /// The final status, sent after the messages.
    final_status: Option<Status>,
    is_done: bool,
    /// Whether the connection's turn is over, so that the stream yields before its next message.
    has_used_turn: bool,
}

/// The response body of a server-streaming call.
pub fn message_stream<T, S>(
    responses: S,
) -> impl Body<Data = Bytes, Error = Status> + Send + 'static
where
    T: Message + 'static,
    S: Stream<Item = Result<T, Status>> + Send + Unpin + 'static,
{
    message_stream_in_parts(responses, |response: T, length, buffer, _| {
        buffer.reserve(length);
        response.encode_raw(buffer);
    })
}

/// Like [`message_stream`], for messages whose long fields are shared instead of copied.
pub fn message_stream_in_parts<T, S>(
    responses: S,
    encode: EncodeFn<T>,
) -> impl Body<Data = Bytes, Error = Status> + Send + 'static
where
    T: Message + 'static,
    S: Stream<Item = Result<T, Status>> + Send + Unpin + 'static,
{
    MessageStream {
        responses,
        encode,
        parts: VecDeque::new(),
        buffer: BytesMut::new(),
        final_status: None,
        is_done: false,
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
        // Encode the messages that are ready into one batch. Send it, and at last the status.
        let mut is_waiting = false;
        while this.final_status.is_none()
            && !is_waiting
            && !this.has_used_turn
            && this.parts.is_empty()
            && this.buffer.len() < BATCH_BYTES
        {
            match Pin::new(&mut this.responses).poll_next(context) {
                Poll::Ready(Some(Ok(response))) => {
                    let length = response.encoded_len();
                    this.buffer
                        .reserve(GRPC_PREFIX_BYTES + length.min(BATCH_BYTES));
                    put_prefix(&mut this.buffer, length);
                    (this.encode)(response, length, &mut this.buffer, &mut this.parts);
                    // Even a short message may have taken long, because polling a stream also
                    // handles its requests.
                    this.has_used_turn = crate::scheduler::is_turn_over();
                }
                Poll::Ready(Some(Err(status))) => this.final_status = Some(status),
                Poll::Ready(None) => this.final_status = Some(Status::ok("")),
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
        match &this.final_status {
            None => Poll::Pending,
            Some(_) if this.is_done => Poll::Ready(None),
            Some(status) => {
                this.is_done = true;
                Poll::Ready(Some(Ok(trailers(status))))
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.is_done
    }
}
