//! The JSON gateway's requests: finding the objects in a stream, and translating them.
//!
//! Input: the chunk sizes in which the stream arrives (u8 length), and the stream. The objects must
//! not depend on the chunk sizes. What is accepted is JSON for another parser, too, and protobuf of
//! bounded length. Transactions and access specs mean the same after they are translated back.

use crate::input::Input;
use holdfast_api::json::{Encoder, MessageType, Splitter, decode, route};
use holdfast_proto::admin::AccessApplyRequest;
use holdfast_proto::etcdserverpb::TxnRequest;
use prost::Message;
use std::fmt::Debug;

/// Paths of the gateway whose requests together have every type of field.
const PATHS: [&str; 8] = [
    "kv/txn",
    "kv/range",
    "watch",
    "auth/role/grant",
    "cluster/member/update",
    "access/apply",
    "admin/top",
    "tenant/delete",
];

pub(crate) fn run(data: &[u8]) -> bool {
    let mut input = Input::new(data);
    let sizes = input.short();
    let stream = input.rest();
    let found = objects(stream, &[]);
    assert_eq!(objects(stream, sizes), found);
    let mut is_accepted = false;
    for (object, path) in found
        .iter()
        .flat_map(|object| PATHS.map(|path| (object, path)))
    {
        let message = route(path).expect("a path of the gateway").request;
        match decode(message, object) {
            Ok(wire) => {
                is_accepted = true;
                assert!(wire.len() <= 4 * object.len());
                serde_json::from_slice::<&serde_json::value::RawValue>(object).expect("JSON");
                match path {
                    "kv/txn" => translate_back::<TxnRequest>(message, &wire, sizes),
                    "access/apply" => translate_back::<AccessApplyRequest>(message, &wire, sizes),
                    _ => {}
                }
            }
            Err(error) => assert!(error.to_string().len() < 1 << 10),
        }
    }
    is_accepted
}

fn pieces<'a>(mut stream: &'a [u8], sizes: &'a [u8]) -> impl Iterator<Item = &'a [u8]> {
    let mut sizes = sizes.iter().cycle();
    std::iter::from_fn(move || {
        let size = sizes
            .next()
            .map_or(usize::MAX, |size| usize::from(*size).max(1));
        stream
            .split_off(..size.min(stream.len()))
            .filter(|piece| !piece.is_empty())
    })
}

/// The objects up to the first error.
fn objects(stream: &[u8], sizes: &[u8]) -> Vec<Vec<u8>> {
    let (mut splitter, mut found) = (Splitter::default(), Vec::new());
    for piece in pieces(stream, sizes) {
        splitter.push(piece);
        loop {
            match splitter.next_object() {
                Ok(Some(object)) => found.push(object.to_vec()),
                Ok(None) => break,
                Err(_) => return found,
            }
        }
    }
    found
}

/// Checks that a message is unchanged after a translation from protobuf to JSON and back.
fn translate_back<M: Message + Default + PartialEq + Debug>(
    message: &'static MessageType,
    wire: &[u8],
    sizes: &[u8],
) {
    let request = M::decode(wire).expect("a request");
    let wire = request.encode_to_vec();
    let framed = [&[0], &(wire.len() as u32).to_be_bytes()[..], &wire].concat();
    let (mut encoder, mut text, mut is_complete) = (Encoder::new(message), String::new(), false);
    for mut piece in pieces(&framed, sizes) {
        is_complete = encoder
            .push(&mut piece, &mut text)
            .expect("a message of this type");
    }
    assert!(is_complete);
    let again = decode(message, text.as_bytes()).expect("our own JSON");
    assert_eq!(M::decode(&*again).expect("a request"), request);
}
