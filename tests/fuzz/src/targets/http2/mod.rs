//! An HTTP/2 connection with small limits: any bytes of a client, cut anywhere, between any calls
//! of the server.
//!
//! What must hold:
//! * The output is a valid sequence of frames: within the client's windows, not on idle or closed
//!   streams, with the headers and bodies that the caller has passed.
//! * Streams, headers, unreleased bytes and the output stay within the limits. A chunk is dropped
//!   as soon as it is sent, or its stream is closed.
//! * Nothing waits without a reason: data is sent if the windows permit it, a stream that becomes
//!   writable is reported, released bytes return as window, and a shutdown ends.
//! * Events and output do not depend on where the input is cut.

mod checker;
pub(crate) mod client;
mod cuts;
pub(crate) mod seeds;
mod server;
pub(crate) mod wire;

use crate::input::Input;
use client::Client;
use holdfast_http2::{KeepAlive, Limits, PREFACE, Rate};
use server::Server;
use std::time::Duration;

/// The input is three bytes of limits and options, and then steps (see [`client::op`]).
pub(crate) fn run(data: &[u8]) -> bool {
    let mut input = Input::new(data);
    let (limits, options) = (limits(input.u16()), input.u8());
    // The lowest bit of `options` says whether each step is checked. The other bits choose the size
    // of the reads in `cuts::check`; their two highest values also omit all or part of the client's
    // preface.
    let mut server = Server::new(limits, options & 1 == 0);
    let start = [PREFACE, &wire::frame(wire::SETTINGS, 0, 0, &[])].concat();
    let start = match options >> 1 {
        0x7f => &[],
        0x7e => PREFACE,
        _ => &start[..],
    };
    client::Steps::send(&mut server, start);
    Client::default().run(&mut input, &mut server);
    let is_served = server.finish();
    let cut_bytes = usize::from(options >> 1) + 1;
    cuts::check(limits, &server.client_bytes, cut_bytes);
    is_served
}

/// Each pair of bits chooses one of four values for a limit.
fn limits(mut bits: u16) -> Limits {
    let mut choose = |values: [u32; 4]| {
        let value = values[usize::from(bits % 4)];
        bits /= 4;
        value
    };
    let mut rate = || Rate {
        burst: choose([10_000, 100, 12, 2]),
        per_second: 50,
    };
    let (control_frames, paced_frames) = (rate(), rate());
    let seconds = |seconds: u32| Duration::from_secs(seconds.into());
    Limits {
        control_frames,
        paced_frames,
        streams: choose([4, 1, 20, 300]),
        header_list_bytes: choose([1_000, 130, 5_000, 40_000]),
        stream_window: choose([65_535, 65_536, 100_000, wire::U31_MAX]),
        connection_window: choose([65_535, 70_000, 200_000, wire::U31_MAX]),
        output_bytes: choose([65_536, 20_000, 100, 10]) as usize,
        preface_timeout: seconds(2),
        frame_timeout: seconds(3),
        keep_alive: Some(choose([0, 1, 2, 5]))
            .filter(|interval| *interval > 0)
            .map(|interval| KeepAlive {
                interval: seconds(interval),
                timeout: (interval > 1).then_some(seconds(2)),
            }),
    }
}
