//! WebSocket (RFC 6455) frame by frame, so that tests can also send invalid frames.

use super::{Client, Receiver, Sender, Stream, http1};

/// Marks the last frame of a message.
pub(crate) const FIN: u8 = 0x80;
pub(crate) const CONTINUATION: u8 = 0;
pub(crate) const TEXT: u8 = 1;
pub(crate) const BINARY: u8 = 2;
pub(crate) const CLOSE: u8 = 8;
pub(crate) const PING: u8 = 9;
pub(crate) const PONG: u8 = 10;

/// The example of RFC 6455, 1.3.
const KEY: &str = "dGhlIHNhbXBsZSBub25jZQ==";
const ACCEPT: &str = "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=";
const MASK: [u8; 4] = [0x37, 0xfa, 0x21, 0x3d];

/// Sends the handshake and waits for its response, which may be a refusal.
pub(super) async fn begin(client: &Client, path: &str) -> Result<Stream, String> {
    let (io, mut reader) = http1::connect(client).await?;
    let upgrade = format!(
        "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
         Sec-WebSocket-Key: {KEY}\r\n"
    );
    let mut sender = Sender::WebSocket(io);
    let request = http1::head(client, "GET", path, &upgrade);
    sender.raw(request.as_bytes()).await?;
    let head = reader.head().await?;
    if head.status == 101 {
        assert_eq!(head.header("sec-websocket-accept"), Some(ACCEPT));
    }
    Ok(Stream::new(sender, Receiver::WebSocket(reader)))
}

/// The header of a client's frame. `first` has the opcode and [`FIN`].
pub(crate) fn frame_header(first: u8, length: u64) -> Vec<u8> {
    let mut header = vec![first];
    // The top bit says that the frame is masked. The lengths 126 and 127 announce a real length of
    // 2 and 8 bytes.
    match length {
        ..126 => header.push(0x80 | length as u8),
        126..65_536 => header.extend([0xfe, (length >> 8) as u8, length as u8]),
        _ => header.extend([0xff].into_iter().chain(length.to_be_bytes())),
    }
    header.extend(MASK);
    header
}

/// A client's frame.
pub(crate) fn frame(first: u8, payload: &[u8]) -> Vec<u8> {
    let mut frame = frame_header(first, payload.len() as u64);
    let start = frame.len();
    frame.extend_from_slice(payload);
    for index in 0..payload.len() {
        frame[start + index] ^= MASK[index % 4];
    }
    frame
}

async fn read_frame(reader: &mut http1::Reader) -> Result<(u8, Vec<u8>), String> {
    let header = reader.bytes(2).await?;
    let length = match header[1] {
        126 => reader.bytes(2).await?,
        127 => reader.bytes(8).await?,
        short @ ..126 => vec![short],
        _ => panic!("a server must not mask its frames"),
    };
    let length = length.iter().fold(0, |sum, byte| sum << 8 | *byte as usize);
    Ok((header[0], reader.bytes(length).await?))
}

/// The first byte and the payload of the next frame.
pub(crate) async fn next_frame(stream: &mut Stream) -> Result<(u8, Vec<u8>), String> {
    let Receiver::WebSocket(reader) = &mut stream.receiver else {
        panic!("not a WebSocket");
    };
    holdfast_harness::soon("a frame", read_frame(reader)).await
}

/// The next text message; `None` after a close frame.
pub(super) async fn message(reader: &mut http1::Reader) -> Result<Option<Vec<u8>>, String> {
    let mut message = Vec::new();
    loop {
        let (first, payload) = read_frame(reader).await?;
        match first & !FIN {
            CLOSE => return Ok(None),
            PONG => continue,
            TEXT | CONTINUATION => message.extend(payload),
            _ => panic!("a frame that begins with {first:#x}"),
        }
        if first & FIN != 0 {
            return Ok(Some(message));
        }
    }
}
