//! Errors of streams and connections (RFC 9113, sections 5.4 and 7).

/// The reason in a `RST_STREAM` or `GOAWAY` frame. A client may send any number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ErrorCode(pub u32);

impl ErrorCode {
    /// Nothing is wrong.
    pub const NO_ERROR: ErrorCode = ErrorCode(0);
    /// A rule of the protocol was broken.
    pub const PROTOCOL_ERROR: ErrorCode = ErrorCode(1);
    /// The sender has failed.
    pub const INTERNAL_ERROR: ErrorCode = ErrorCode(2);
    /// A window was exceeded, or became too large.
    pub const FLOW_CONTROL_ERROR: ErrorCode = ErrorCode(3);
    /// A frame arrived after the end of its stream.
    pub const STREAM_CLOSED: ErrorCode = ErrorCode(5);
    /// A frame has an invalid length.
    pub const FRAME_SIZE_ERROR: ErrorCode = ErrorCode(6);
    /// The request was not processed, and can be sent again.
    pub const REFUSED_STREAM: ErrorCode = ErrorCode(7);
    /// The stream is no longer needed.
    pub const CANCEL: ErrorCode = ErrorCode(8);
    /// A header block cannot be decoded.
    pub const COMPRESSION_ERROR: ErrorCode = ErrorCode(9);
    /// The peer causes too much load.
    pub const ENHANCE_YOUR_CALM: ErrorCode = ErrorCode(11);
}

/// Why a connection has ended. The output ends with a `GOAWAY` frame that has code and reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{reason} (HTTP/2 error code {})", code.0)]
pub struct ConnectionError {
    /// The code that the client gets.
    pub code: ErrorCode,
    /// What the client has done.
    pub reason: &'static str,
}

impl ConnectionError {
    pub(crate) const fn new(code: ErrorCode, reason: &'static str) -> ConnectionError {
        ConnectionError { code, reason }
    }

    pub(crate) const fn protocol(reason: &'static str) -> ConnectionError {
        ConnectionError::new(ErrorCode::PROTOCOL_ERROR, reason)
    }

    pub(crate) const fn frame_size(reason: &'static str) -> ConnectionError {
        ConnectionError::new(ErrorCode::FRAME_SIZE_ERROR, reason)
    }

    pub(crate) const fn flow_control(reason: &'static str) -> ConnectionError {
        ConnectionError::new(ErrorCode::FLOW_CONTROL_ERROR, reason)
    }

    pub(crate) const fn compression(reason: &'static str) -> ConnectionError {
        ConnectionError::new(ErrorCode::COMPRESSION_ERROR, reason)
    }

    pub(crate) const fn overload(reason: &'static str) -> ConnectionError {
        ConnectionError::new(ErrorCode::ENHANCE_YOUR_CALM, reason)
    }
}
