//! The same bytes of a client for `holdfast-http2` and for the server of the crate `h2`.
//!
//! What must hold: after each frame or header block, both have done the same. They accept the same
//! requests with the same headers and bodies, and report the same errors of streams and of the
//! connection. [`differences`] has the exceptions, each with its reason.

mod differences;
mod engines;

use super::http2::client::{Client, Steps};
use super::http2::wire::{self, Decoder, Field, Frame};
use crate::input::Input;
use differences::{Case, Next, State};
use engines::{H2, Holdfast, Outcome, Step};
use holdfast_http2::{Limits, Rate};
use std::collections::BTreeMap;

/// The input is a byte of options, and then the steps of the target `http2`.
pub(crate) fn run(data: &[u8]) -> bool {
    let mut input = Input::new(data);
    let options = usize::from(input.u8());
    let unlimited = Rate {
        burst: u32::MAX,
        per_second: 0,
    };
    let limits = Limits {
        streams: [8, 2][options & 1],
        header_list_bytes: [30_000, 400][options >> 1 & 1],
        stream_window: 65_535,
        connection_window: [1 << 20, 65_535][options >> 2 & 1],
        control_frames: unlimited,
        paced_frames: unlimited,
        ..Limits::default()
    };
    let releases = options & 8 == 0;
    let mut pair = Pair {
        ours: Holdfast::new(limits, releases),
        theirs: H2::new(limits, releases),
        limits,
        unsent: Vec::new(),
        decoder: Decoder::new(),
        states: BTreeMap::new(),
        resets: Vec::new(),
        has_request: false,
    };
    let is_whole = pair.send(&wire::frame(wire::SETTINGS, 0, 0, &[]))
        && Client::default().run(&mut input, &mut pair);
    is_whole && pair.has_request
}

/// Both servers, and the state of the connection as the client sees it.
struct Pair {
    ours: Holdfast,
    theirs: H2,
    limits: Limits,
    /// The beginning of a frame or header block.
    unsent: Vec<u8>,
    decoder: Decoder,
    /// The streams that the client has opened.
    states: BTreeMap<u32, State>,
    /// The streams of our `RST_STREAM` frames.
    resets: Vec<u32>,
    has_request: bool,
}

impl Steps for Pair {
    fn send(&mut self, bytes: &[u8]) -> bool {
        let all = [&self.unsent, bytes].concat();
        let mut rest = &all[..];
        while let Some((bytes, frames)) = take_unit(&mut rest) {
            if !self.compare(bytes, &frames) {
                return false;
            }
        }
        self.unsent = rest.to_vec();
        true
    }

    fn call(&mut self, which: u8, input: &mut Input<'_>) -> bool {
        let position = usize::from(input.u8()) % self.ours.streams.len().max(1);
        let Some(&id) = self.ours.streams.keys().nth(position) else {
            return true;
        };
        let step = [Step::Respond(id), Step::Cancel(id)][usize::from(which % 2)];
        let ours = self.ours.step(step);
        let theirs = self.theirs.step(step, id);
        assert_eq!(ours, theirs);
        self.note(id, &ours);
        true
    }
}

impl Pair {
    /// Gives one frame or header block to both servers, and compares their outcomes. Returns
    /// whether the servers are still in the same state.
    fn compare(&mut self, bytes: &[u8], frames: &[Frame<'_>]) -> bool {
        let (frame, step) = (frames[0], Step::Receive(bytes));
        let id = frame.stream;
        if frame.kind == wire::PUSH_PROMISE {
            differences::push_promise(&self.ours.step(step));
            return false;
        }
        let windows_differ = [0, id]
            .iter()
            .any(|id| self.ours.updates.get(id) != self.theirs.updates.get(id));
        let (ours, theirs) = (self.ours.step(step), self.theirs.step(step, id));
        let (fields, is_decoded) = self.decode(frames);
        let is_idle = id % 2 == 0 || self.states.range(id..).next().is_none();
        let unused = if is_idle { State::Idle } else { State::Skipped };
        let case = Case {
            frames,
            state: self.states.get(&id).copied().unwrap_or(unused),
            fields: &fields,
            is_decoded,
            header_list_bytes: self.limits.header_list_bytes as usize,
            is_full: self.open_streams() >= self.limits.streams as usize,
            windows_differ,
            later_resets: self.resets.iter().rev().take_while(|it| **it != id).count(),
            reason: self.ours.reason,
            ours: &ours,
            theirs: &theirs,
        };
        if let Some((_, request)) = &ours.request {
            assert_eq!(*request, case.request());
        }
        let next = differences::check_difference(&case);
        self.note(id, &ours);
        next == Next::Continue && ours.failure.is_none()
    }

    fn open_streams(&self) -> usize {
        let states = self.states.values();
        states
            .filter(|state| matches!(state, State::Open | State::HalfClosed))
            .count()
    }

    /// A third decoder, because neither server shows the fields of a request that it refuses.
    fn decode(&mut self, frames: &[Frame<'_>]) -> (Vec<Field>, bool) {
        let mut fields = Vec::new();
        if frames[0].kind != wire::HEADERS {
            return (fields, true);
        }
        let parts: Vec<_> = frames.iter().filter_map(Frame::content).collect();
        let is_decoded = self.decoder.decode(&parts.concat(), &mut fields).is_some();
        assert!(is_decoded || !self.ours.reason.is_empty());
        (fields, is_decoded)
    }

    /// Updates the state of stream `id` from the outcome of Holdfast's server.
    fn note(&mut self, id: u32, ours: &Outcome) {
        self.has_request |= ours.request.is_some();
        self.resets.extend(ours.reset.map(|(id, _)| id));
        let state = match ours {
            Outcome { reset: Some(_), .. } => State::ResetByServer,
            _ if ours.cancelled.is_some() || ours.response.is_some() => State::Closed,
            Outcome { ended: Some(_), .. } => State::HalfClosed,
            _ if ours.request.is_some() => State::Open,
            _ => return,
        };
        self.states.insert(id, state);
    }
}

/// Takes a frame, or a header block up to the frame that ends or interrupts it.
fn take_unit<'a>(bytes: &mut &'a [u8]) -> Option<(&'a [u8], Vec<Frame<'a>>)> {
    let mut rest = *bytes;
    let mut frames = vec![Frame::take(&mut rest)?];
    let (mut last, id) = (frames[0], frames[0].stream);
    let mut is_open = last.kind == wire::HEADERS;
    while is_open && !last.has(wire::END_HEADERS) {
        last = Frame::take(&mut rest)?;
        is_open = last.kind == wire::CONTINUATION && last.stream == id;
        frames.push(last);
    }
    Some((bytes.split_off(..bytes.len() - rest.len())?, frames))
}
