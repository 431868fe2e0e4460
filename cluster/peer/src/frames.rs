//! gRPC framing over HTTP/2 bodies, and limits that are checked before a message is decoded.
//!
//! Both ends are written by hand, not generated, to avoid copies. An outgoing batch is copied once,
//! and an incoming one not at all: raft messages are slices of the received buffer.

use super::bounds::{BATCH_MESSAGES_MAX, FRAME_BYTES_MAX};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use holdfast_proto::peer as pb;
use http::{HeaderMap, HeaderValue};
use http_body::{Body as HttpBody, Frame};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use prost::Message;
use prost::encoding::{WireType, decode_key, decode_varint, encode_key, encode_varint};
use std::convert::Infallible;
use std::io;
use tonic::Status;

/// Length of the prefix: a compression flag and four bytes for the message's length.
const PREFIX_BYTES: usize = 5;
/// Maximum bytes reserved before they arrive, because the announced length is untrusted.
const RESERVED_BYTES_MAX: usize = 64 << 10;

/// An outgoing body.
pub(super) type Body = UnsyncBoxBody<Bytes, io::Error>;

/// Why a message cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum FrameError {
    /// The connection failed.
    #[error("the stream failed: {0}")]
    Broken(Box<dyn std::error::Error + Send + Sync>),
    /// The stream ended within a message.
    #[error("the stream ended within a message")]
    Truncated,
    /// The message exceeds the reader's limit.
    #[error("a message of {0} bytes is too long")]
    TooLong(usize),
    /// The message is compressed, which is not supported.
    #[error("a message is compressed, which is not supported")]
    Compressed,
    /// The message cannot be decoded.
    #[error("invalid message: {0}")]
    Malformed(String),
}

impl FrameError {
    /// The gRPC status for this error.
    pub fn status(&self) -> Status {
        match self {
            Self::Broken(_) => Status::unavailable(self.to_string()),
            Self::TooLong(_) => Status::resource_exhausted(self.to_string()),
            _ => Status::invalid_argument(self.to_string()),
        }
    }
}

impl From<prost::DecodeError> for FrameError {
    fn from(error: prost::DecodeError) -> FrameError {
        Self::Malformed(error.to_string())
    }
}

/// Encodes a message with its prefix.
pub fn frame(message: &impl Message) -> Bytes {
    let length = message.encoded_len();
    let mut frame = BytesMut::with_capacity(PREFIX_BYTES + length);
    put_prefix(&mut frame, length);
    message.encode_raw(&mut frame);
    frame.freeze()
}

fn put_prefix(frame: &mut BytesMut, length: usize) {
    frame.put_u8(0);
    // No message comes near 4 GiB. The receiver would refuse the saturated length.
    frame.put_u32(u32::try_from(length).unwrap_or(u32::MAX));
}

/// Encodes a batch with its prefix. The result equals that of `frame`, but needs no intermediate
/// message.
pub fn frame_batch(messages: &[Bytes], probe: u64, clock_ms: u64) -> Bytes {
    const MESSAGES: u32 = 2;
    const PROBE: u32 = 3;
    const CLOCK: u32 = 4;
    let key = prost::encoding::key_len(MESSAGES);
    let mut length: usize = messages
        .iter()
        .map(|message| {
            key + prost::encoding::encoded_len_varint(message.len() as u64) + message.len()
        })
        .sum();
    let numbers = [(PROBE, probe), (CLOCK, clock_ms)];
    let numbers = || numbers.iter().filter(|(_, number)| *number != 0);
    for (tag, number) in numbers() {
        length += prost::encoding::uint64::encoded_len(*tag, number);
    }
    let mut frame = BytesMut::with_capacity(PREFIX_BYTES + length);
    put_prefix(&mut frame, length);
    for message in messages {
        encode_key(MESSAGES, WireType::LengthDelimited, &mut frame);
        encode_varint(message.len() as u64, &mut frame);
        frame.put_slice(message);
    }
    for (tag, number) in numbers() {
        prost::encoding::uint64::encode(*tag, number, &mut frame);
    }
    frame.freeze()
}

/// Decodes a batch. Its messages are slices of `bytes`.
///
/// # Errors
/// The batch is malformed, or has too many messages or an empty one.
pub fn batch(bytes: Bytes) -> Result<pb::MessageBatch, FrameError> {
    check_repeated_len(&bytes, 2, BATCH_MESSAGES_MAX)?;
    let batch = pb::MessageBatch::decode(bytes)?;
    if batch.messages.iter().any(Bytes::is_empty) {
        return Err(FrameError::Malformed("an empty message".to_owned()));
    }
    Ok(batch)
}

/// Checks the length of a repeated field before decoding: an empty element has two bytes on the
/// wire, but dozens in memory.
///
/// # Errors
/// The field has more than `max` elements, or the message is malformed.
pub(super) fn check_repeated_len(
    mut bytes: &[u8],
    field: u32,
    max: usize,
) -> Result<(), FrameError> {
    let too_short = || FrameError::Malformed("it is truncated".to_owned());
    let mut count = 0;
    while !bytes.is_empty() {
        let (tag, kind) = decode_key(&mut bytes)?;
        let skip = match kind {
            WireType::Varint => {
                decode_varint(&mut bytes)?;
                0
            }
            WireType::ThirtyTwoBit => 4,
            WireType::SixtyFourBit => 8,
            WireType::LengthDelimited => {
                usize::try_from(decode_varint(&mut bytes)?).map_err(|_| too_short())?
            }
            // Groups are an obsolete protobuf feature.
            WireType::StartGroup | WireType::EndGroup => {
                return Err(FrameError::Malformed(
                    "it has a group, which is not supported".to_owned(),
                ));
            }
        };
        bytes = bytes.get(skip..).ok_or_else(too_short)?;
        if tag == field {
            count += 1;
            if count > max {
                return Err(FrameError::Malformed(format!("more than {max} elements")));
            }
        }
    }
    Ok(())
}

/// Reads messages from a body.
pub struct Frames<B> {
    body: B,
    /// Received bytes that have not been returned yet.
    chunk: Bytes,
    max_bytes: usize,
    trailers: Option<HeaderMap>,
}

impl<B> Frames<B>
where
    B: HttpBody<Data = Bytes> + Unpin,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    /// Reads messages of up to `max_bytes` bytes, and at most [`FRAME_BYTES_MAX`].
    pub fn new(body: B, max_bytes: usize) -> Frames<B> {
        Frames {
            body,
            chunk: Bytes::new(),
            max_bytes: max_bytes.min(FRAME_BYTES_MAX),
            trailers: None,
        }
    }

    /// Changes the maximum size of messages to `max_bytes` bytes.
    pub(super) fn set_max_bytes(&mut self, max_bytes: usize) {
        self.max_bytes = max_bytes.min(FRAME_BYTES_MAX);
    }

    /// Returns the next message, or `None` at the end of the body. If this future is cancelled, the
    /// reader must not be used again.
    pub async fn next(&mut self) -> Result<Option<Bytes>, FrameError> {
        let Some(mut prefix) = self.take(PREFIX_BYTES).await? else {
            return Ok(None);
        };
        if prefix.get_u8() != 0 {
            return Err(FrameError::Compressed);
        }
        let length = prefix.get_u32() as usize;
        if length > self.max_bytes {
            return Err(FrameError::TooLong(length));
        }
        match self.take(length).await? {
            Some(message) => Ok(Some(message)),
            None => Err(FrameError::Truncated),
        }
    }

    /// The final status of a response stream. Valid after [`Self::next`] returned `None`.
    pub(super) fn status(&self) -> Status {
        self.trailers
            .as_ref()
            .and_then(status_in)
            .unwrap_or_else(|| Status::unavailable("the stream ended without a status"))
    }

    /// Returns exactly `count` bytes, or `None` if the body ended before the first one. Bytes that
    /// arrived together are not copied.
    async fn take(&mut self, count: usize) -> Result<Option<Bytes>, FrameError> {
        if self.chunk.is_empty() && count > 0 && !self.fill().await? {
            return Ok(None);
        }
        if self.chunk.len() >= count {
            return Ok(Some(self.chunk.split_to(count)));
        }
        let mut gathered = BytesMut::with_capacity(count.min(RESERVED_BYTES_MAX));
        loop {
            let missing = count - gathered.len();
            let piece = self.chunk.split_to(missing.min(self.chunk.len()));
            gathered.extend_from_slice(&piece);
            if gathered.len() == count {
                return Ok(Some(gathered.freeze()));
            }
            if !self.fill().await? {
                return Err(FrameError::Truncated);
            }
        }
    }

    /// Waits for more bytes. Returns false at the end of the body.
    async fn fill(&mut self) -> Result<bool, FrameError> {
        loop {
            let frame = match self.body.frame().await {
                None => return Ok(false),
                Some(Err(error)) => return Err(FrameError::Broken(error.into())),
                Some(Ok(frame)) => frame,
            };
            match frame.into_data() {
                Ok(data) if data.is_empty() => {}
                Ok(data) => {
                    self.chunk = data;
                    return Ok(true);
                }
                Err(frame) => self.trailers = frame.into_trailers().ok(),
            }
        }
    }
}

/// The body of a unary request.
pub(super) fn unary_body(message: &impl Message) -> Body {
    let body = Full::new(frame(message));
    body.map_err(|never: Infallible| match never {})
        .boxed_unsync()
}

/// A successful unary response.
pub(super) fn unary_response(message: &impl Message) -> http::Response<Body> {
    let frames = [Frame::data(frame(message)), Frame::trailers(success())];
    let body = StreamBody::new(futures::stream::iter(frames.map(Ok)));
    respond(BodyExt::boxed_unsync(body))
}

/// The start of a response stream.
pub(super) fn respond(body: Body) -> http::Response<Body> {
    let mut response = http::Response::new(body);
    response.headers_mut().insert(
        http::header::CONTENT_TYPE,
        HeaderValue::from_static("application/grpc"),
    );
    response
}

/// The status in headers or trailers, without its details: tonic 0.14 panics if they are not
/// base64.
pub(super) fn status_in(headers: &HeaderMap) -> Option<Status> {
    if !headers.contains_key(Status::GRPC_STATUS_DETAILS) {
        return Status::from_header_map(headers);
    }
    let mut headers = headers.clone();
    headers.remove(Status::GRPC_STATUS_DETAILS);
    Status::from_header_map(&headers)
}

/// The trailers of a successful call.
fn success() -> HeaderMap {
    let mut trailers = HeaderMap::with_capacity(1);
    trailers.insert("grpc-status", HeaderValue::from_static("0"));
    trailers
}

/// The trailers of a stream that ends with this status.
pub(super) fn trailers(status: &Status) -> HeaderMap {
    let mut trailers = HeaderMap::with_capacity(3);
    // The message text is escaped. If that fails, send the status without its text.
    if status.add_header(&mut trailers).is_err() {
        trailers.insert(
            "grpc-status",
            HeaderValue::from_static("13"), // INTERNAL
        );
    }
    trailers
}

#[cfg(test)]
mod tests {
    use super::*;

    fn body(pieces: Vec<Bytes>) -> Body {
        let frames = pieces.into_iter().map(|piece| Ok(Frame::data(piece)));
        BodyExt::boxed_unsync(StreamBody::new(futures::stream::iter(
            frames.collect::<Vec<_>>(),
        )))
    }

    async fn read(pieces: Vec<Bytes>, max_bytes: usize) -> Result<Vec<Bytes>, FrameError> {
        let mut frames = Frames::new(body(pieces), max_bytes);
        let mut read = Vec::new();
        while let Some(message) = frames.next().await? {
            read.push(message);
        }
        Ok(read)
    }

    fn messages() -> Vec<Bytes> {
        [1usize, 300, 70_000]
            .map(|length| Bytes::from(vec![7; length]))
            .to_vec()
    }

    #[test]
    fn a_batch_is_framed_as_prost_would() {
        for probe in [0, 1, u64::MAX] {
            let wire = pb::MessageBatch {
                hello: None,
                messages: messages(),
                probe,
                clock_ms: probe / 2,
            };
            assert_eq!(frame_batch(&messages(), probe, probe / 2), frame(&wire));
        }
    }

    #[tokio::test]
    async fn messages_are_reassembled_from_chunks_of_any_size() {
        let wire = [frame_batch(&messages(), 3, 5), frame_batch(&[], 9, 0)].concat();
        for size in [1, 4, 5, 6, 1_000, wire.len()] {
            let pieces = wire.chunks(size).map(Bytes::copy_from_slice).collect();
            let read = read(pieces, 1 << 20).await.expect("messages");
            let read: Vec<_> = read
                .into_iter()
                .map(|bytes| batch(bytes).expect("batch"))
                .collect();
            assert_eq!((read.len(), read[0].probe, read[1].probe), (2, 3, 9));
            assert_eq!(read[0].messages, messages());
        }
    }

    #[tokio::test]
    async fn bad_frames_are_errors() {
        let cases: [(&[u8], &str); 4] = [
            (&[1, 0, 0, 0, 0], "Compressed"),
            (&[0, 255, 255, 255, 255], "TooLong(4294967295)"),
            (&[0, 0, 0, 0, 9, 1], "Truncated"),
            (&[0, 0], "Truncated"),
        ];
        for (wire, expected) in cases {
            let error = read(vec![Bytes::copy_from_slice(wire)], 1 << 20).await;
            assert_eq!(format!("{:?}", error.expect_err("refused")), expected);
        }
    }

    #[test]
    fn counts_are_bounded_before_anything_is_decoded() {
        // Each repetition is protobuf field 2 with a message of one byte.
        let many = [0x12, 1, 5].repeat(BATCH_MESSAGES_MAX);
        assert!(batch(Bytes::from(many.clone())).is_ok());
        let more = [many, vec![0x12, 1, 5]].concat();
        assert!(batch(Bytes::from(more)).is_err());
        assert!(batch(Bytes::from_static(&[0x12, 0])).is_err(), "empty");
    }

    /// Arbitrary bytes give a result or an error.
    #[test]
    fn arbitrary_bytes_cause_no_panic() {
        let good = frame_batch(
            &[Bytes::from_static(b"abc"), Bytes::from_static(b"d")],
            77,
            0,
        );
        let good = good.slice(PREFIX_BYTES..);
        for position in 0..good.len() {
            for value in 0..=255 {
                let mut bad = good.to_vec();
                bad[position] = value;
                let _ = batch(Bytes::from(bad));
            }
            let _ = batch(good.slice(..position));
        }
    }

    #[test]
    fn invalid_status_details_cause_no_panic() {
        let mut headers = trailers(&Status::unavailable("no"));
        headers.insert(Status::GRPC_STATUS_DETAILS, HeaderValue::from_static("!"));
        assert_eq!(status_in(&headers).expect("a status").message(), "no");
    }
}
