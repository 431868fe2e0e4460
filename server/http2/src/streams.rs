//! The open streams of a connection (RFC 9113, section 5.1).

use crate::hpack::HeaderBlock;
use crate::window::ReceiveWindow;
use bytes::Bytes;
use std::collections::VecDeque;

/// How many of the streams that the server has reset are remembered, so that their late frames are
/// ignored. Late data on an older stream gets a second reset, which does no harm.
const RESETS_REMEMBERED: usize = 256;
/// Larger tables are freed when their last stream closes.
const KEPT_SLOTS_MAX: usize = 256;

/// Names a stream. After the stream has closed, calls with its key do nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamKey {
    pub(crate) id: u32,
    slot: u32,
}

impl StreamKey {
    /// The stream's identifier in frames.
    pub fn id(self) -> u32 {
        self.id
    }

    /// A number below [`Limits::streams`](crate::Limits::streams) that no other open stream has.
    /// The caller can keep its own state of streams in an array.
    pub fn index(self) -> usize {
        self.slot as usize
    }
}

/// How far a response is.
pub(crate) enum ResponseState {
    /// The caller has sent nothing.
    NotStarted,
    /// The caller has sent the head.
    HeadSent,
    /// The caller has ended the response, with or without trailers, but some data is still unsent.
    Draining(Option<HeaderBlock>),
    /// The whole response is in the output, but the client has not ended its request. This many
    /// more bytes of the request are dropped before the stream is reset.
    Sent(u32),
}

pub(crate) struct Stream {
    pub(crate) id: u32,
    /// Whether the client may send more of its request.
    pub(crate) is_receiving: bool,
    pub(crate) receive_window: ReceiveWindow,
    /// Bytes that the caller has got and not released.
    pub(crate) unreleased: u32,
    /// Bytes that must still arrive according to `content-length`.
    pub(crate) content_left: Option<u64>,
    pub(crate) response: ResponseState,
    /// See [`Connection::await_request_end`](crate::Connection::await_request_end).
    pub(crate) awaits_request_end: bool,
    /// Negative if the client has lowered its initial window.
    pub(crate) send_window: i64,
    pub(crate) unsent: Bytes,
    /// Whether the stream is in the queue of those that can send.
    pub(crate) is_queued: bool,
}

impl Stream {
    /// Whether the caller has not ended the response, and so gets the stream's events.
    pub(crate) fn is_handled(&self) -> bool {
        matches!(
            self.response,
            ResponseState::NotStarted | ResponseState::HeadSent
        )
    }
}

#[derive(Default)]
pub(crate) struct Streams {
    slots: Vec<Option<Stream>>,
    /// The indexes of the empty slots.
    free: Vec<u32>,
    /// In ascending order of their identifiers. The client chooses these, so a hash table would
    /// need a slow hash function.
    keys: VecDeque<StreamKey>,
    /// The identifiers of the streams that the server has reset most recently.
    reset: VecDeque<u32>,
}

impl Streams {
    pub(crate) fn len(&self) -> usize {
        self.keys.len()
    }

    /// Adds a stream whose identifier is higher than all before.
    pub(crate) fn insert(&mut self, stream: Stream) -> StreamKey {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() as u32 - 1
        });
        let key = StreamKey {
            id: stream.id,
            slot,
        };
        self.slots[key.index()] = Some(stream);
        self.keys.push_back(key);
        key
    }

    fn position(&self, id: u32) -> Option<usize> {
        // Mostly, frames are for the newest stream, and the oldest one closes.
        if self.keys.back()?.id == id {
            return Some(self.keys.len() - 1);
        }
        if self.keys.front()?.id == id {
            return Some(0);
        }
        self.keys.binary_search_by_key(&id, |key| key.id).ok()
    }

    pub(crate) fn find(&mut self, id: u32) -> Option<(StreamKey, &mut Stream)> {
        let key = self.keys[self.position(id)?];
        Some((key, self.get(key)?))
    }

    pub(crate) fn get(&mut self, key: StreamKey) -> Option<&mut Stream> {
        let stream = self.slots.get_mut(key.index())?.as_mut()?;
        (stream.id == key.id).then_some(stream)
    }

    pub(crate) fn remove(&mut self, key: StreamKey) -> Option<Stream> {
        self.keys.remove(self.position(key.id)?);
        let stream = self.slots[key.index()].take();
        self.free.push(key.slot);
        if self.keys.is_empty() && self.slots.len() > KEPT_SLOTS_MAX {
            (self.slots, self.free, self.keys) = Default::default();
        }
        stream
    }

    /// All streams, the oldest first.
    pub(crate) fn keys(&self) -> Vec<StreamKey> {
        self.keys.iter().copied().collect()
    }

    pub(crate) fn remember_reset(&mut self, id: u32) {
        if self.reset.len() == RESETS_REMEMBERED {
            self.reset.pop_front();
        }
        self.reset.push_back(id);
    }

    pub(crate) fn was_reset(&self, id: u32) -> bool {
        self.reset.contains(&id)
    }
}
