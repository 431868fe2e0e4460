//! Valid inputs of the two HTTP/2 targets. Each is a sequence of opcodes with their operands, which
//! the modules `op` (frames of the client) and `call` (calls of the server) describe.

use super::client::{CONTINUED, op};
use super::server::call;
use super::wire::{ACK, END_STREAM, HAS_PRIORITY, PADDED, PRIORITY};

/// Sizes, as [`size`](super::client::size) reads them.
const KIB_16: u8 = 0x8e;
const KIB_100: u8 = 0xe2;
/// Stream zero, and a new stream.
const CONNECTION: u8 = 0x80;
const NEW: u8 = 0xe0;

/// Steps that send a request: `OPEN` leaves its body open, and `GET` has no body.
const OPEN: &[u8] = &[op::REQUEST, 0, 0];
const GET: &[u8] = &[op::REQUEST, END_STREAM, 0];

/// The opcode of a call on the server's side.
const fn step(call: u8) -> u8 {
    op::REPEAT + 1 + call
}

/// What a client sends, for both targets.
fn requests() -> [(&'static str, Vec<u8>); 5] {
    // `te: trailers` and an authority in Huffman code go into the table, and are used again.
    let host = b"\x04\x01\xbc\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff";
    let table: &[&[u8]] = &[
        &[op::REQUEST, END_STREAM, 2],
        host,
        &[0, 6, 23],
        &[
            op::REQUEST,
            CONTINUED | PADDED | HAS_PRIORITY,
            2,
            0xbe + 1,
            0xbe,
        ],
        &[0, 1, 7, 1, 1],
        &[op::HEADERS, NEW, END_STREAM, 4, 0x68, 100, 0x82, 0x87, 0x85],
    ];
    let trailers: &[&[u8]] = &[
        &[op::REQUEST, 0, 1, 1, 7, 28],
        &[op::DATA, 0, PADDED, 5, 9],
        &[op::HEADERS, 0, END_STREAM, 1, 1, 14, 27],
    ];
    let upload: &[&[u8]] = &[
        OPEN,
        &[op::REPEAT, 1, 4, op::DATA, 0, 0, KIB_16],
        &[op::RESET, 0, 8, op::PING, 0, op::SETTING, 1, 0],
    ];
    // Two fields of 34 bytes fill the table exactly, and the older one is used again.
    let full_table: &[&[u8]] = &[
        &[op::HEADERS, NEW, END_STREAM, 7, 0x68, 68, 0x82, 0x86, 0x84],
        &[0, 14, 26, 0, 14, 27, 0xbf],
    ];
    let connect = [op::HEADERS, NEW, 0, 2, 1, 0, 17, 1, 3, 24];
    [
        ("table", table.concat()),
        ("full_table", full_table.concat()),
        ("trailers", trailers.concat()),
        ("upload", upload.concat()),
        ("connect", connect.to_vec()),
    ]
}

pub(crate) fn connections() -> Vec<(&'static str, Vec<u8>)> {
    let unary: &[&[u8]] = &[
        OPEN,
        &[op::DATA, 0, END_STREAM, 9, step(call::RELEASE), 0, 9],
        &[step(call::WHOLE), 0, 20, 0, 0, step(call::WRITE), 30],
    ];
    let download: &[&[u8]] = &[
        GET,
        &[step(call::HEAD), 0, 0, step(call::DATA), 0, KIB_100],
        &[step(call::TRAILERS), 0, 0x80, KIB_16, op::SETTING, 4, 0],
        &[op::WINDOW_UPDATE, CONNECTION, 0, 0x80, KIB_100],
        &[op::WINDOW_UPDATE, 0, 0, 0x80, KIB_100],
    ];
    let shutdown: &[&[u8]] = &[
        OPEN,
        &[step(call::SHUT_DOWN), op::PING, ACK, step(call::CUT), 5],
        GET,
        &[step(call::WAIT), 9, step(call::CUT), 0],
        &[step(call::AWAIT_END), 0, step(call::ONLY_HEAD), 0, 0],
    ];
    let upload: &[&[u8]] = &[
        OPEN,
        &[op::REPEAT, 3, 7, op::DATA, 0, 0, KIB_16],
        &[step(call::RELEASE), 0, KIB_16],
        &[op::DATA, 0, 0, KIB_16, op::DATA, 0, 0, KIB_16],
        &[step(call::AWAIT_END), 0, step(call::ONLY_HEAD), 0, 0],
        &[op::DATA, 0, END_STREAM, 1],
    ];
    let early_response: &[&[u8]] = &[
        OPEN,
        &[op::REPEAT, 1, 4, op::DATA, 0, 0, KIB_16, op::SETTING, 4, 0],
        &[step(call::HEAD), 0, 0, step(call::LAST_DATA), 0, 5],
        &[step(call::RELEASE), 0, KIB_100],
    ];
    let priority = [OPEN, &[op::FRAME, 0, 0, PRIORITY, 5, 0, 0, 0, 1, 0]];
    let responses = [
        ("early_response", early_response.concat()),
        ("released", upload.concat()),
        ("self_dependency", priority.concat()),
        ("unary", unary.concat()),
        ("download", download.concat()),
        ("shutdown", shutdown.concat()),
    ];
    let all = requests().into_iter().chain(responses);
    all.map(|(name, steps)| (name, [&[0; 3], &steps[..]].concat()))
        .collect()
}

pub(crate) fn differential() -> Vec<(&'static str, Vec<u8>)> {
    let all = requests().into_iter();
    all.map(|(name, steps)| (name, [&[0], &steps[..]].concat()))
        .collect()
}
