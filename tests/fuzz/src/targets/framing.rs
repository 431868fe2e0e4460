//! The messages in a gRPC stream.
//!
//! Input: the chunk sizes in which the stream arrives (u8 length), and the stream. For any chunk
//! sizes, the messages must be the same, and their memory must be reserved.

use crate::input::Input;
use bytes::Bytes;
use holdfast_connections::framing::{Inflater, MessageSplitter};
use std::cell::Cell;

pub(crate) fn run(data: &[u8]) -> bool {
    let mut input = Input::new(data);
    let mut sizes = input.short().iter().cycle();
    let stream = input.rest();
    let mut messages = MessageSplitter::new(stream.len().max(1 << 16));
    let (mut rest, mut piece) = (Bytes::copy_from_slice(stream), Bytes::new());
    let (mut found, reserved) = (Vec::new(), Cell::new(0));
    let reserve = |bytes| {
        reserved.set(bytes);
        Ok(())
    };
    // `rest` has not arrived yet, and `piece` has arrived but is not consumed. `found` collects the
    // offset at which each message ends.
    while let Ok(message) = messages.take(&mut piece, reserve) {
        if let Some(message) = message {
            let end = stream.len() - rest.len() - piece.len();
            assert_eq!(message.bytes, stream[end - reserved.get()..end]);
            found.push(end);
            // A compressed message that inflates must have the length that was announced.
            if let Ok(Some(length)) = messages.inflated_length(&message, true) {
                let mut inflater = Inflater::new(message, length);
                let mut steps = std::iter::repeat_with(|| inflater.step());
                if let Some(Ok(content)) = steps.find_map(Result::transpose) {
                    assert_eq!(content.len(), length);
                }
            }
        } else if rest.is_empty() {
            break;
        } else {
            let size = sizes.next().map_or(rest.len(), |size| usize::from(*size));
            piece = rest.split_to(size.clamp(1, rest.len()));
        }
    }
    assert_eq!(found, ends(stream));
    !found.is_empty()
}

/// The end offsets of all complete messages.
fn ends(stream: &[u8]) -> Vec<usize> {
    let mut ends = Vec::new();
    let mut at = 0;
    while let Some([_, length @ ..]) = stream[at..].first_chunk::<5>() {
        let length = u32::from_be_bytes(*length) as usize;
        if stream.len() - at - 5 < length {
            break;
        }
        at += 5 + length;
        ends.push(at);
    }
    ends
}
