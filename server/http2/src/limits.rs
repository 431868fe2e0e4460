//! What one client may use.

use std::time::Duration;

/// A token bucket for frames.
#[derive(Clone, Copy, Debug)]
pub struct Rate {
    /// Frames that may arrive at once.
    pub burst: u32,
    /// Frames that may arrive each second in the long run. Every response earns a few more.
    pub per_second: u32,
}

/// Pings that find clients which have gone without closing their connection.
#[derive(Clone, Copy, Debug)]
pub struct KeepAlive {
    /// Time without a frame of the client, after which it gets a ping.
    pub interval: Duration,
    /// Time after the ping within which any frame must arrive; `None` for no limit.
    pub timeout: Option<Duration>,
}

/// The bounds of a connection.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Streams that may be open at once.
    pub streams: u32,
    /// Size of a request's headers after decoding: names, values, and 32 bytes for each field.
    pub header_list_bytes: u32,
    /// Bytes of one request that may be received and not released; at least 65,535.
    pub stream_window: u32,
    /// Like `stream_window`, for all requests together.
    pub connection_window: u32,
    /// Response data is added to the output while that is shorter than this many bytes. With four
    /// times as many, no input is taken. Only frames of streams that are open can then be added.
    pub output_bytes: usize,
    /// Frames that belong to no request: pings, settings, priorities, empty and unknown frames. An
    /// error of a stream counts as ten. More end the connection.
    pub control_frames: Rate,
    /// Resets, window updates and refused streams. Correct clients can send any number of them, so
    /// more only pause the input.
    pub paced_frames: Rate,
    /// Time for the preface and the first settings.
    pub preface_timeout: Duration,
    /// Time for the rest of a frame or header block that has begun.
    pub frame_timeout: Duration,
    /// `None` if the server sends no pings.
    pub keep_alive: Option<KeepAlive>,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            streams: 100,
            header_list_bytes: 32 << 10,
            stream_window: 2 << 20,
            connection_window: 4 << 20,
            output_bytes: 64 << 10,
            control_frames: Rate {
                burst: 10_000,
                per_second: 1_000,
            },
            paced_frames: Rate {
                burst: 50_000,
                per_second: 10_000,
            },
            preface_timeout: Duration::from_secs(10),
            frame_timeout: Duration::from_secs(60),
            keep_alive: None,
        }
    }
}
