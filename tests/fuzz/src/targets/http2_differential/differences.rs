//! The permitted differences between Holdfast's HTTP/2 server ("we", `ours`) and that of the crate
//! `h2` (`theirs`). `tests/fuzz/README.md` lists them by name.
//!
//! Sections are those of RFC 9113. "Left out" refers to the documentation of `holdfast-http2`.

use super::engines::{Outcome, Request};
use crate::targets::http2::wire::{self, Field, Frame, field_size};

const NO_ERROR: u32 = 0;
const PROTOCOL_ERROR: u32 = 1;
const FLOW_CONTROL_ERROR: u32 = 3;
const STREAM_CLOSED: u32 = 5;
const FRAME_SIZE_ERROR: u32 = 6;
const REFUSED_STREAM: u32 = 7;
const COMPRESSION_ERROR: u32 = 9;
const ENHANCE_YOUR_CALM: u32 = 11;

/// A stream's state before a frame (section 5.1).
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum State {
    Idle,
    /// Closed, because the client has opened a later stream.
    Skipped,
    Open,
    /// The request is complete.
    HalfClosed,
    ResetByServer,
    /// By the end of the response, or by the client's reset.
    Closed,
}

/// A frame or header block, and what both servers have done with it.
#[derive(Debug)]
pub(super) struct Case<'a> {
    pub(super) frames: &'a [Frame<'a>],
    pub(super) state: State,
    /// The fields of a header block up to its first error, and whether it has no error.
    pub(super) fields: &'a [Field],
    pub(super) is_decoded: bool,
    pub(super) header_list_bytes: usize,
    /// Whether as many streams are open as the limit permits.
    pub(super) is_full: bool,
    /// Whether the servers have announced different windows for the stream or the connection.
    pub(super) windows_differ: bool,
    /// How many resets we have sent since the last one for this stream.
    pub(super) later_resets: usize,
    /// The text of our connection error.
    pub(super) reason: &'static str,
    pub(super) ours: &'a Outcome,
    pub(super) theirs: &'a Outcome,
}

/// Whether the servers can be compared further.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Next {
    Continue,
    Stop,
}

type Rule = fn(&Case<'_>) -> bool;

const RULES: &[(Rule, Next)] = &[
    (specific_error_code, Next::Stop),
    (stream_error_suffices, Next::Stop),
    (field_syntax, Next::Stop),
    (quote_in_a_name, Next::Stop),
    (target_is_not_parsed, Next::Stop),
    (target_is_required, Next::Stop),
    (trailers_are_checked, Next::Stop),
    (reset_after_431, Next::Continue),
    (far_too_large, Next::Stop),
    (two_faults, Next::Stop),
    (late_data, Next::Continue),
    (window_update_timing, Next::Stop),
    (late_headers, Next::Stop),
    (headers_after_the_end, Next::Continue),
    (content_length_syntax, Next::Stop),
    (malformed_block_is_decoded, Next::Stop),
    (fault_before_continuation, Next::Stop),
    (wrong_stream_comes_first, Next::Stop),
    (empty_data_budget, Next::Stop),
    (extended_connect_setting, Next::Stop),
    (surplus_settings_ack, Next::Stop),
];

/// Panics if the servers differ, and no rule permits that.
pub(super) fn check_difference(case: &Case<'_>) -> Next {
    // In these cases the servers' states may diverge, even if their outcomes are equal.
    if self_dependency(case) || empty_name(case) || client_go_away(case) {
        return Next::Stop;
    }
    if case.ours == case.theirs {
        return Next::Continue;
    }
    match RULES.iter().find(|(permits, _)| permits(case)) {
        Some((_, next)) => *next,
        None => panic!("the servers differ: {}: {case:?}", case.reason),
    }
}

impl Case<'_> {
    /// The request according to the fuzz target's own HPACK decoder.
    pub(super) fn request(&self) -> Request {
        let text = |name| self.field(name).unwrap_or_default().to_vec();
        let authority = self.field(":authority");
        let mut fields = self.fields.to_vec();
        fields.retain(|(name, _)| !name.starts_with(b":"));
        fields.sort_by(|a, b| a.0.cmp(&b.0));
        Request {
            method: text(":method"),
            scheme_and_authority: authority.map(|name| (text(":scheme"), name.into())),
            path: text(":path"),
            fields,
        }
    }

    fn frame(&self) -> Frame<'_> {
        self.frames[0]
    }

    fn is(&self, kind: u8) -> bool {
        self.frame().kind == kind
    }

    fn field(&self, name: &str) -> Option<&[u8]> {
        let field = self.fields.iter().find(|field| field.0 == name.as_bytes());
        field.map(|(_, value)| &value[..])
    }

    fn list_bytes(&self) -> usize {
        self.fields.iter().map(field_size).sum()
    }

    /// Whether a field is specific to HTTP/1.1, or is a pseudo-header that is late or repeated.
    fn has_misplaced_field(&self) -> bool {
        self.fields.iter().enumerate().any(|(at, (name, value))| {
            let mut earlier = self.fields[..at].iter().map(|field| &field.0);
            match &name[..] {
                b"connection" | b"proxy-connection" | b"keep-alive" => true,
                b"transfer-encoding" | b"upgrade" => true,
                b"te" => value != b"trailers",
                [b':', ..] => earlier.any(|other| other == name || !other.starts_with(b":")),
                _ => false,
            }
        })
    }

    fn depends_on_itself(&self) -> bool {
        let frame = self.frame();
        let parent = match frame.kind {
            wire::PRIORITY => Some(frame.payload),
            wire::HEADERS if frame.has(wire::HAS_PRIORITY) => {
                frame.payload.get(usize::from(frame.has(wire::PADDED))..)
            }
            _ => None,
        };
        parent.is_some_and(|parent| wire::number(parent) & wire::U31_MAX == frame.stream)
    }
}

impl Outcome {
    fn resets(&self, code: u32) -> bool {
        self.reset.is_some_and(|reset| reset.1 == code)
    }

    fn fails(&self, code: u32) -> bool {
        self.failure == Some(code)
    }

    fn is_nothing(&self) -> bool {
        *self == Outcome::default()
    }

    /// Whether no handler gets anything of the client's frame.
    fn delivers_nothing(&self) -> bool {
        self.request.is_none() && self.body.is_empty() && self.ended.is_none()
    }
}

/// Both refuse a stream that depends on itself. `h2` does not decode its header block, so its table
/// is wrong afterwards (section 4.3). It also resets idle streams, which section 6.4 forbids.
fn self_dependency(case: &Case<'_>) -> bool {
    case.depends_on_itself() && case.ours.delivers_nothing() && case.theirs.delivers_nothing()
}

/// A field's name must not be empty (section 8.2.1). Before `CONTINUATION`, `h2` skips such a
/// field. It may then accept the request, and its table lacks the field.
fn empty_name(case: &Case<'_>) -> bool {
    let has_empty_name = case.fields.iter().any(|(name, _)| name.is_empty());
    has_empty_name && case.frames.len() > 1 && case.ours.delivers_nothing()
}

/// After a client's `GOAWAY`, `h2` closes the connection when it has no streams. We go on (left
/// out).
fn client_go_away(case: &Case<'_>) -> bool {
    let frame = case.frame();
    let is_valid = frame.kind == wire::GOAWAY && frame.stream == 0 && frame.payload.len() >= 8;
    is_valid && case.ours.is_nothing()
}

/// Both end the connection. `h2` reports every frame that it cannot parse as `PROTOCOL_ERROR`,
/// where sections 4.2, 4.3, 5.1 and 6.5.2 name other codes.
fn specific_error_code(case: &Case<'_>) -> bool {
    let codes = match case.frame().kind {
        wire::HEADERS => &[FRAME_SIZE_ERROR, COMPRESSION_ERROR, STREAM_CLOSED][..],
        wire::SETTINGS => &[FRAME_SIZE_ERROR, FLOW_CONTROL_ERROR],
        _ => &[FRAME_SIZE_ERROR],
    };
    case.theirs.fails(PROTOCOL_ERROR) && codes.iter().any(|code| case.ours.fails(*code))
}

/// `h2` ends the connection where sections 5.1 and 6.9 ask for a stream error: for a frame after
/// the end of a request, and for a window update of zero. On a closed stream the update is ignored.
fn stream_error_suffices(case: &Case<'_>) -> bool {
    let is_over = matches!(case.state, State::HalfClosed | State::Closed);
    let is_ours_right = match case.frame().kind {
        wire::DATA | wire::HEADERS => is_over && case.ours.resets(STREAM_CLOSED),
        wire::WINDOW_UPDATE if wire::number(case.frame().payload) & wire::U31_MAX == 0 => {
            match case.state {
                State::Open | State::HalfClosed => case.ours.resets(PROTOCOL_ERROR),
                _ => case.ours.is_nothing(),
            }
        }
        _ => false,
    };
    is_ours_right && case.theirs.fails(PROTOCOL_ERROR)
}

/// A field with invalid characters or an unknown pseudo-header makes a request malformed, which is
/// a stream error (section 8.1.1). `h2` finds it while it decodes, and ends the connection.
fn field_syntax(case: &Case<'_>) -> bool {
    let is_invalid = |(name, value): &Field| match &name[..] {
        b":method" => http::Method::from_bytes(value).is_err(),
        b":status" => http::StatusCode::from_bytes(value).is_err(),
        b":scheme" | b":path" | b":authority" | b":protocol" => str::from_utf8(value).is_err(),
        _ => {
            http::HeaderName::from_lowercase(name).is_err()
                || http::HeaderValue::from_bytes(value).is_err()
        }
    };
    case.fields.iter().any(is_invalid)
        && case.theirs.fails(PROTOCOL_ERROR)
        && case.ours.delivers_nothing()
}

/// A field's name is a token (RFC 9110, section 5.1). `h2` also accepts quotation marks in it.
fn quote_in_a_name(case: &Case<'_>) -> bool {
    case.fields.iter().any(|(name, _)| name.contains(&b'"')) && case.ours.resets(PROTOCOL_ERROR)
}

/// `h2` parses scheme, authority and path into a URI, which refuses some and changes others. We
/// pass the client's bytes on (left out: the syntax of these three).
fn target_is_not_parsed(case: &Case<'_>) -> bool {
    fn is_kept<T: for<'a> TryFrom<&'a [u8]> + ToString>(text: Option<&[u8]>) -> bool {
        text.is_none_or(|text| T::try_from(text).is_ok_and(|it| it.to_string().as_bytes() == text))
    }
    let is_uri = is_kept::<http::uri::Scheme>(case.field(":scheme"))
        && is_kept::<http::uri::Authority>(case.field(":authority"))
        && is_kept::<http::uri::PathAndQuery>(case.field(":path"));
    !is_uri && case.ours.request.is_some()
}

/// Section 8.3.1 requires a scheme, and a path that begins with a slash or is `*` for `OPTIONS`.
/// Section 8.5 requires an authority for `CONNECT`. `h2` accepts requests without them.
fn target_is_required(case: &Case<'_>) -> bool {
    let has_target = match (case.field(":method"), case.field(":path")) {
        (Some(b"CONNECT"), _) => case.field(":authority").is_some(),
        (Some(b"OPTIONS"), Some(b"*")) | (_, Some([b'/', ..])) => {
            case.field(":scheme") != Some(b"")
        }
        _ => false,
    };
    !has_target && case.ours.resets(PROTOCOL_ERROR) && case.theirs.request.is_some()
}

/// Trailers must have no pseudo-headers (section 8.1), and we apply the size limit. `h2` drops what
/// it does not want, and accepts the rest.
fn trailers_are_checked(case: &Case<'_>) -> bool {
    let is_invalid = case.list_bytes() > case.header_list_bytes
        || case.fields.iter().any(|(name, _)| name.starts_with(b":"));
    is_invalid && case.state == State::Open && case.ours.resets(PROTOCOL_ERROR)
}

/// After status 431 we stop the request with `NO_ERROR` (section 8.1), `h2` with `PROTOCOL_ERROR`.
fn reset_after_431(case: &Case<'_>) -> bool {
    let is_stopped = case.ours.resets(NO_ERROR) || case.frame().has(wire::END_STREAM);
    is_stopped && case.ours.response.is_some() && case.ours.response == case.theirs.response
}

/// Each server has its own point at which headers beyond the limit end the connection (section
/// 10.5).
fn far_too_large(case: &Case<'_>) -> bool {
    let encoded: usize = case.frames.iter().map(|frame| frame.payload.len()).sum();
    let is_large = case.list_bytes().max(encoded) > case.header_list_bytes;
    let gives_up = case.ours.fails(ENHANCE_YOUR_CALM)
        || case.theirs.fails(ENHANCE_YOUR_CALM)
        || case.theirs.fails(COMPRESSION_ERROR);
    is_large && gives_up
}

/// A request is too large, malformed or one too many, and more than one of these. The RFC does not
/// say which is reported (section 5.4).
fn two_faults(case: &Case<'_>) -> bool {
    let is_large = case.list_bytes() > case.header_list_bytes;
    let ours = case.ours.response.is_some() || case.ours.resets(PROTOCOL_ERROR);
    let theirs = case.theirs.resets(REFUSED_STREAM) && case.is_full
        || case.theirs.resets(PROTOCOL_ERROR) && is_large;
    case.is(wire::HEADERS) && case.state == State::Idle && ours && theirs
}

/// `DATA` on a closed stream may be ignored or answered with `STREAM_CLOSED` (section 5.1). That
/// depends on how long a server remembers the stream.
fn late_data(case: &Case<'_>) -> bool {
    let is_permitted = |outcome: &Outcome| outcome.is_nothing() || outcome.resets(STREAM_CLOSED);
    case.is(wire::DATA)
        && matches!(case.state, State::Closed | State::ResetByServer)
        && is_permitted(case.ours)
        && is_permitted(case.theirs)
}

/// The RFC leaves open when window updates are sent (section 5.2.1). So data can exceed the window
/// of only one server.
fn window_update_timing(case: &Case<'_>) -> bool {
    let exceeds = |it: &Outcome| it.resets(FLOW_CONTROL_ERROR) || it.fails(FLOW_CONTROL_ERROR);
    case.is(wire::DATA) && case.windows_differ && (exceeds(case.ours) || exceeds(case.theirs))
}

/// `HEADERS` on a stream that the server has reset must be ignored, but only for some time (section
/// 5.1). We remember the last 256 resets. `h2` remembers all here, except those of refused streams.
fn late_headers(case: &Case<'_>) -> bool {
    let is_forgotten = case.ours.fails(STREAM_CLOSED) && case.later_resets >= 256;
    let is_permitted = case.ours.is_nothing() || is_forgotten;
    case.is(wire::HEADERS) && case.state == State::ResetByServer && is_permitted
}

/// `HEADERS` after the end of a request are `STREAM_CLOSED` (section 5.1). `h2` first checks them
/// as trailers, and reports `PROTOCOL_ERROR`.
fn headers_after_the_end(case: &Case<'_>) -> bool {
    case.is(wire::HEADERS)
        && case.state == State::HalfClosed
        && case.ours.resets(STREAM_CLOSED)
        && case.theirs.resets(PROTOCOL_ERROR)
}

/// A `content-length` is one or more digits (RFC 9110, section 8.6). `h2` reads an empty one as
/// zero, refuses more than 19 digits, and does not check it in trailers.
fn content_length_syntax(case: &Case<'_>) -> bool {
    let lengths = case.fields.iter().filter(|it| it.0 == b"content-length");
    let mut digits = lengths.map(|(_, value)| value.len());
    match case.ours.resets(PROTOCOL_ERROR) {
        true => digits.any(|count| count == 0 || case.state == State::Open),
        false => digits.any(|count| count > 19) && case.theirs.resets(PROTOCOL_ERROR),
    }
}

/// A malformed request is a stream error, and its block must still be decoded (section 4.3). `h2`
/// stops after the frame with the fault, and takes the next `CONTINUATION` for a connection error.
fn malformed_block_is_decoded(case: &Case<'_>) -> bool {
    case.frames.len() > 1
        && case.has_misplaced_field()
        && case.ours.delivers_nothing()
        && case.theirs.fails(PROTOCOL_ERROR)
}

/// If a frame ends within a field, `h2` forgets the faults before it, and accepts a malformed
/// request (section 8.1.1). It also accepts a late table size update in `CONTINUATION` (RFC 7541,
/// 4.2).
fn fault_before_continuation(case: &Case<'_>) -> bool {
    let is_late_update = case.ours.fails(COMPRESSION_ERROR) && !case.is_decoded;
    let is_malformed = case.has_misplaced_field() && case.ours.delivers_nothing();
    case.frames.len() > 1 && (is_late_update || is_malformed)
}

/// A client's `PUSH_PROMISE` ends the connection (section 8.4). `h2` first looks at its fields and
/// its stream, and may only reset or ignore it. On a cancelled stream it fails a debug assertion,
/// so it does not get the frame.
pub(super) fn push_promise(ours: &Outcome) {
    assert!(ours.fails(PROTOCOL_ERROR) || ours.fails(FRAME_SIZE_ERROR));
}

/// `HEADERS` on an even or closed stream end the connection (sections 5.1 and 5.1.1). If they are
/// also malformed, `h2` only resets the stream.
fn wrong_stream_comes_first(case: &Case<'_>) -> bool {
    let is_wrong = case.frame().stream.is_multiple_of(2)
        || matches!(case.state, State::Skipped | State::Closed);
    case.is(wire::HEADERS) && is_wrong && case.ours.failure.is_some() && case.has_misplaced_field()
}

/// `h2` has a fixed limit for empty `DATA` frames (section 10.5). Our budget is unlimited here.
fn empty_data_budget(case: &Case<'_>) -> bool {
    let is_empty = case.frame().content().is_some_and(<[u8]>::is_empty);
    case.is(wire::DATA) && is_empty && case.theirs.fails(ENHANCE_YOUR_CALM)
}

/// `h2` checks `SETTINGS_ENABLE_CONNECT_PROTOCOL` of RFC 8441 (left out), which is unknown to us.
fn extended_connect_setting(case: &Case<'_>) -> bool {
    let is_invalid = |(name, value)| name == 8 && value > 1;
    case.is(wire::SETTINGS)
        && case.frame().settings().any(is_invalid)
        && case.theirs.fails(PROTOCOL_ERROR)
}

/// `h2` ends the connection at a second acknowledgement of its settings. The RFC has no rule for
/// that, and we do not wait for acknowledgements (left out: `SETTINGS_TIMEOUT`).
fn surplus_settings_ack(case: &Case<'_>) -> bool {
    case.is(wire::SETTINGS)
        && case.frame().has(wire::ACK)
        && case.ours.is_nothing()
        && case.theirs.fails(PROTOCOL_ERROR)
}
