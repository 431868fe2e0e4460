//! The server's side of HTTP/2 (RFC 9113) with HPACK (RFC 7541), as a state machine.
//!
//! A [`Connection`] takes the client's bytes and returns [`Event`]s. It takes responses and returns
//! the bytes for the client. It has no socket, no task and no clock: the time is a parameter. This
//! crate must not know RPCs, accounts or TLS.
//!
//! ```
//! use holdfast_http2::{Connection, Event, HeaderBlock, Limits, PREFACE, RequestHead};
//!
//! let (mut connection, mut head) = (Connection::new(Limits::default()), RequestHead::default());
//! let settings = [0, 0, 0, 4, 0, 0, 0, 0, 0];
//! let get = [0, 0, 3, 1, 5, 0, 0, 0, 1, 0x82, 0x86, 0x84];
//! let received = [PREFACE, &settings, &get].concat();
//!
//! let mut input = &received[..];
//! while let Some(event) = connection.receive(&mut input, &mut head)? {
//!     if let Event::Request { stream, .. } = event {
//!         assert_eq!((head.method(), head.path()), (&b"GET"[..], &b"/"[..]));
//!         connection.send_head(stream, &HeaderBlock::response(200));
//!         connection.send_last_data(stream, "hello".into());
//!     }
//! }
//! let written = connection.output().len();
//! connection.advance_output(written);
//! # Ok::<(), holdfast_http2::ConnectionError>(())
//! ```
//!
//! # Bounds
//!
//! Every bound is a field of [`Limits`]. What a correct client may send in any number never ends a
//! connection.
//!
//! | what a client can cause | bound |
//! | --- | --- |
//! | streams | more are refused with `REFUSED_STREAM` |
//! | header bytes after decoding | status 431; far more end the connection |
//! | received data that nobody has read | the flow control windows; the caller holds the data |
//! | response data that is not sent | one chunk a stream, which the caller has counted |
//! | frames that the client does not read | no more input is taken |
//! | its resets and window updates | beyond a budget, input is taken more slowly |
//! | pings, settings, priorities, empty frames, stream errors | beyond a budget, `ENHANCE_YOUR_CALM` |
//! | a preface, frame or header block that does not end | a deadline |
//!
//! A reset frees its stream at once. So the caller must stop the work of a request when it gets
//! [`Event::Reset`], or count it elsewhere (CVE-2023-44487, CVE-2025-8671).
//!
//! # What is left out, and why
//!
//! * **The client's side, server push and informational responses.** gRPC servers need none of
//!   them.
//! * **Priorities** (RFC 9113, section 5.3; RFC 9218) are checked and ignored. RFC 9113 deprecates
//!   the tree, whose upkeep was an attack (CVE-2019-9513). Streams take turns, a frame each.
//! * **The upgrade from HTTP/1.1** (section 3.1), which is deprecated, and **extended CONNECT**
//!   (RFC 8441). WebSocket clients use HTTP/1.1.
//! * **Trailers of requests** are checked and dropped. No handler reads them.
//! * **The syntax of `:authority`** is not checked (section 8.3.1). gRPC's C core and older Go
//!   clients send address lists and socket paths there. Nor is it compared with `host`: the caller
//!   checks both.
//! * **The syntax of `:scheme` and `:path`** is not checked, except that a path begins with a
//!   slash. A caller that needs a URI parses them.
//! * **White space around a field's value** (section 8.2.1) is accepted, as by gRPC's own servers.
//!   It is a danger only to those who forward the field.
//! * **Cookies** are not joined (section 8.2.3). No handler reads them.
//! * **The encoder** uses no Huffman code, and its dynamic table holds only the two fields of a
//!   successful gRPC call. So no secret is ever compressed together with a client's text.
//! * **The client's `SETTINGS_MAX_FRAME_SIZE` and `SETTINGS_MAX_HEADER_LIST_SIZE`** are not used.
//!   Frames have at most 16 KiB, which every client accepts, and the second setting is advice.
//! * **No `SETTINGS_TIMEOUT`** (section 6.5.3). The server's settings apply from the start, and a
//!   client that has not seen them loses at most a stream that it may retry.
//! * **A client's GOAWAY** changes nothing, because it concerns streams that a server opens.

mod budget;
mod connection;
mod error;
mod frame;
mod hpack;
mod limits;
mod output;
mod request_head;
mod streams;
mod window;

pub use connection::{Connection, Event};
pub use error::{ConnectionError, ErrorCode};
pub use frame::{FRAME_BYTES_MAX, PREFACE};
pub use hpack::{HeaderBlock, decode_huffman};
pub use limits::{KeepAlive, Limits, Rate};
pub use request_head::RequestHead;
pub use streams::StreamKey;
