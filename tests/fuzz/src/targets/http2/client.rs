//! Turns a fuzz input into a client's bytes. Most inputs give valid frames, so that the fuzzer
//! reaches deep states. [`op::BYTES`] can give any bytes.

use super::wire::{self, frame, put_integer};
use crate::input::Input;
use std::sync::LazyLock;

/// The opcodes: the first byte of each step, modulo [`op::COUNT`]. The comment of an opcode lists
/// the operands that follow it in the input. The targets define the remaining opcodes.
pub(crate) mod op {
    /// Flags, fields.
    pub(crate) const REQUEST: u8 = 0;
    /// Stream, flags, fields. The usual pseudo-headers are not added.
    pub(crate) const HEADERS: u8 = 1;
    /// Stream, flags, size.
    pub(crate) const DATA: u8 = 2;
    /// Stream, a byte and a number, whose sum is the increment.
    pub(crate) const WINDOW_UPDATE: u8 = 3;
    /// Stream, code.
    pub(crate) const RESET: u8 = 4;
    /// Name, number.
    pub(crate) const SETTING: u8 = 5;
    /// Flags.
    pub(crate) const PING: u8 = 6;
    /// Stream, flags, type, payload.
    pub(crate) const FRAME: u8 = 7;
    pub(crate) const BYTES: u8 = 8;
    /// Count, steps.
    pub(crate) const REPEAT: u8 = 9;
    pub(crate) const COUNT: u8 = 24;
}

/// A flag that HTTP/2 does not use: the block is cut into `CONTINUATION` frames.
pub(crate) const CONTINUED: u8 = 0x40;
/// An input ends after this many steps or bytes of the client, so that each run is short.
const STEPS_MAX: usize = 700;
const SENT_BYTES_MAX: usize = 400 << 10;

/// Names and values of header fields that a server treats specially, separated by `|`.
const WORDS: &str = ":method|:scheme|:path|:authority|:status|:protocol|te|content-length|\
    connection|proxy-connection|keep-alive|upgrade|host|cookie|x|GET|HEAD|CONNECT|OPTIONS|*|/|\
    /a?b|http|trailers|example.com:1|a,b/c|0|1|5|18446744073709551615|18446744073709551616|";

/// Up to 128 KiB of a body from `offset` on. Bytes that are lost or out of order change it.
pub(crate) fn body(offset: usize, length: usize) -> &'static [u8] {
    const PERIOD: usize = 251;
    static BYTES: LazyLock<Vec<u8>> =
        LazyLock::new(|| (0..PERIOD as u8).cycle().take(129 << 10).collect());
    &BYTES[offset % PERIOD..][..length]
}

/// Reads a size up to 128 KiB. Most are small, or near a multiple of 4 KiB.
pub(crate) fn size(input: &mut Input<'_>) -> usize {
    match usize::from(input.u8()) {
        small @ ..0x7f => small,
        0x7f => usize::from(input.u16()),
        large => ((large >> 2 & 0x1f) + 1) * 4_096 - 2 + (large & 3),
    }
}

/// Reads a 32-bit number, with extra weight on the values around the largest window.
fn number(input: &mut Input<'_>) -> u32 {
    match input.u8() {
        0xff => wire::number(input.take(4)),
        0xfe => wire::U31_MAX - size(input) as u32,
        0xfd => wire::U31_MAX + 1,
        small @ ..0x80 => u32::from(small),
        _ => size(input) as u32,
    }
}

/// What a target does with the steps of an input.
pub(crate) trait Steps {
    /// Returns whether to go on.
    fn send(&mut self, bytes: &[u8]) -> bool;
    /// Makes a call on the server's side, and returns whether to go on. `which` is below 14.
    fn call(&mut self, which: u8, input: &mut Input<'_>) -> bool;
}

#[derive(Default)]
pub(crate) struct Client {
    last_stream: u32,
    steps: usize,
    sent_bytes: usize,
}

impl Client {
    /// Runs all steps of the input. Returns `false` if it has stopped early.
    pub(crate) fn run(&mut self, input: &mut Input<'_>, target: &mut impl Steps) -> bool {
        while !input.is_empty() {
            self.steps += 1;
            let continues = match input.u8() % op::COUNT {
                _ if self.steps > STEPS_MAX || self.sent_bytes > SENT_BYTES_MAX => false,
                op::REPEAT => {
                    let (count, steps) = (input.u8(), input.short());
                    !steps.is_empty()
                        && (0..2 * u16::from(count))
                            .all(|_| self.run(&mut Input::new(steps), target))
                }
                which @ ..op::REPEAT => {
                    let bytes = self.bytes(which, input);
                    self.sent_bytes += bytes.len();
                    target.send(&bytes)
                }
                which => target.call(which - op::REPEAT - 1, input),
            };
            if !continues {
                return false;
            }
        }
        true
    }

    /// Reads the operands of the opcode `which`, and returns the bytes that the client sends.
    fn bytes(&mut self, which: u8, input: &mut Input<'_>) -> Vec<u8> {
        if which == op::BYTES {
            return input.short().to_vec();
        }
        let id = match which {
            op::REQUEST => self.next_stream(),
            op::SETTING | op::PING => 0,
            _ => self.stream(input),
        };
        let byte = input.u8();
        match which {
            op::REQUEST | op::HEADERS => {
                self.last_stream = self.last_stream.max(id & wire::U31_MAX);
                // In HPACK, these bytes are `:method: POST`, `:scheme: http` and `:path: /`.
                let start: &[u8] = match which {
                    op::REQUEST => b"\x83\x86\x84",
                    _ => b"",
                };
                headers(id, byte, &[start, &block(input)].concat(), input)
            }
            op::DATA => {
                let content = body(id as usize, size(input).min(wire::PAYLOAD_BYTES_MAX + 1));
                frame(wire::DATA, byte, id, &padded(byte, content, input))
            }
            op::WINDOW_UPDATE => {
                let increment = number(input).saturating_add(u32::from(byte));
                frame(wire::WINDOW_UPDATE, 0, id, &increment.to_be_bytes())
            }
            op::RESET => frame(wire::RST_STREAM, 0, id, &[0, 0, 0, byte]),
            op::SETTING => {
                let entry = [&[0, byte % 10][..], &number(input).to_be_bytes()].concat();
                frame(wire::SETTINGS, 0, 0, &entry)
            }
            op::PING => frame(wire::PING, byte, 0, b"shutdown"),
            _ => frame(input.u8() % 12, byte, id, input.short()),
        }
    }

    fn next_stream(&self) -> u32 {
        (self.last_stream + 1) | 1
    }

    /// Mostly one of the latest streams.
    fn stream(&self, input: &mut Input<'_>) -> u32 {
        match input.u8() {
            back @ ..0x80 => self.last_stream.saturating_sub(2 * u32::from(back % 8)),
            id @ ..0xe0 => u32::from(id % 16),
            ahead @ ..0xff => self.next_stream() + 2 * u32::from(ahead % 2),
            0xff => wire::number(input.take(4)),
        }
    }
}

fn padded(flags: u8, content: &[u8], input: &mut Input<'_>) -> Vec<u8> {
    if flags & wire::PADDED == 0 {
        return content.to_vec();
    }
    let padding = input.u8();
    [&[padding], content, &vec![0; padding.into()]].concat()
}

/// Splits a header block into a `HEADERS` frame and any `CONTINUATION` frames.
fn headers(id: u32, flags: u8, mut block: &[u8], input: &mut Input<'_>) -> Vec<u8> {
    let mut take = |input: &mut Input<'_>, may_cut: bool| {
        let length = match may_cut && flags & CONTINUED != 0 {
            true => size(input),
            false => usize::MAX,
        };
        let (part, rest) = block.split_at(length.min(block.len()).min(16_000));
        block = rest;
        (
            part,
            if rest.is_empty() {
                wire::END_HEADERS
            } else {
                0
            },
        )
    };
    let priority = match flags & wire::HAS_PRIORITY {
        0 => Vec::new(),
        _ => vec![0, 0, 0, input.u8(), 0],
    };
    let (part, mut end) = take(input, true);
    let payload = padded(flags, &[&priority, part].concat(), input);
    let mut frames = frame(
        wire::HEADERS,
        flags & !wire::END_HEADERS | end,
        id,
        &payload,
    );
    for count in 0.. {
        if end != 0 {
            break;
        }
        let part;
        (part, end) = take(input, count < 2);
        frames.extend(frame(wire::CONTINUATION, end, id, part));
    }
    frames
}

/// Reads a number of fields, and the fields.
fn block(input: &mut Input<'_>) -> Vec<u8> {
    let mut block = Vec::new();
    for _ in 0..input.u8() % 16 {
        match input.u8() {
            // Entries of the static and the dynamic table.
            indexed @ 0x80.. => block.push(indexed),
            // Raw bytes.
            0x70.. => block.extend(input.short()),
            // An update of the table's size.
            0x68.. => put_integer(0x20, 5, size(input), &mut block),
            // Many references to the newest entry of the dynamic table.
            0x60.. => block.extend([0xbe].repeat(input.u8().into())),
            // A literal field: indexed, not indexed or never indexed (RFC 7541, section 6.2).
            literal => {
                let (first, bits) = [(0x40, 6), (0, 4), (0x10, 4), (0x40, 6)][literal as usize % 4];
                let index = if literal & 4 == 0 { 0 } else { input.u8() % 80 };
                put_integer(first, bits, index.into(), &mut block);
                if index == 0 {
                    string(input, &mut block);
                }
                string(input, &mut block);
            }
        }
    }
    block
}

/// Appends an HPACK string: one of [`WORDS`], bytes of the input (plain, or marked as Huffman
/// code), or a long run of one letter.
fn string(input: &mut Input<'_>, block: &mut Vec<u8>) {
    let (huffman, text) = match input.u8() {
        word @ ..0x80 => {
            let word = WORDS.split('|').nth(usize::from(word % 32));
            (0, word.unwrap_or_default().into())
        }
        length @ ..0xb0 => (0, input.take(usize::from(length % 16)).to_vec()),
        length @ ..0xf0 => (0x80, input.take(usize::from(length % 16)).to_vec()),
        _ => (0, vec![b'a'; size(input) % 20_000]),
    };
    put_integer(huffman, 7, text.len(), block);
    block.extend(text);
}
