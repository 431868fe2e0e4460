//! The gRPC streams of the peer port: introductions, message batches, requests, and the cluster
//! description for a new member. Input: the type of the stream (one byte), the chunk sizes in which
//! it arrives (u8 length), and the stream.
//!
//! * For any chunk sizes, the same messages are read. None exceeds the limit, and no memory is
//!   allocated for a length before the data arrives.
//! * Accepted data is within its limits: messages per batch, chunks, leases, commands, names,
//!   addresses.
//! * An accepted Hello is addressed to this member, comes from another member of this cluster, and
//!   has a name without line breaks.
//! * Writing a batch gives the bytes that were read.

pub(crate) mod seeds;

use crate::input::Input;
use bytes::Bytes;
use futures::FutureExt;
use holdfast_certs::{ChannelBinding, MemberKey};
use holdfast_peer::bounds::{
    BATCH_MESSAGES_MAX, COMMAND_BYTES_MAX, FRAME_BYTES_MAX, HELLO_BYTES_MAX, LEASES_MAX,
    MEMBERS_MAX, NAME_BYTES_MAX, REQUEST_BYTES_MAX, SNAPSHOT_MESSAGE_BYTES_MAX, URL_BYTES_MAX,
    URLS_MAX, VERSION_BYTES_MAX,
};
use holdfast_peer::frames::{self, FrameError, Frames};
use holdfast_peer::{ChangeMembers, Description, HashAt, KeepAlive, TimeToLive, snapshot_message};
use holdfast_peer::{LocalMember, PeerVersion, Refusal};
use holdfast_proto::peer as pb;
use http_body::Frame;
use http_body_util::StreamBody;
use prost::Message;
use std::io;

/// The receiving member.
fn me() -> LocalMember {
    LocalMember {
        begins_strict: None,
        cluster: 0xc1,
        member: 1,
        name: "m1".to_owned(),
        instance: 11,
        version: PeerVersion::default(),
        key: MemberKey::from_seed(&[1; 32]).expect("every seed is a key's"),
    }
}

pub(crate) fn run(data: &[u8]) -> bool {
    let mut input = Input::new(data);
    let kind = input.u8() % 10;
    let max_bytes = match kind {
        0 => HELLO_BYTES_MAX,
        1 => SNAPSHOT_MESSAGE_BYTES_MAX + HELLO_BYTES_MAX,
        2 => FRAME_BYTES_MAX,
        _ => REQUEST_BYTES_MAX,
    };
    let sizes = input.short();
    let stream = input.rest();
    let (whole, end) = read(&[], stream, max_bytes);
    let (pieces, same_end) = read(sizes, stream, max_bytes);
    assert_eq!(whole, pieces, "cut otherwise, read otherwise");
    assert_eq!(end, same_end);
    let bytes: usize = whole.iter().map(|message| message.len() + 5).sum();
    assert!(bytes <= stream.len() && whole.iter().all(|message| message.len() <= max_bytes));
    let mut is_accepted = false;
    for (position, message) in whole.into_iter().enumerate() {
        is_accepted |= match kind {
            0 => messages(position, message),
            1 => snapshot(position, message),
            2 => batch(message),
            _ => request(kind, message),
        };
    }
    is_accepted
}

/// The messages in a stream, and the error that ended it, if any.
fn read(sizes: &[u8], mut stream: &[u8], max_bytes: usize) -> (Vec<Bytes>, Option<String>) {
    let mut pieces: Vec<Result<Frame<Bytes>, io::Error>> = Vec::new();
    let mut sizes = sizes.iter().cycle();
    while !stream.is_empty() {
        let size = sizes
            .next()
            .map_or(stream.len(), |size| usize::from(*size).min(stream.len()));
        // A chunk size of 0 gives an empty chunk. Limit their number, because a stream of empty
        // chunks would never end.
        let (piece, rest) = match stream.split_at(size) {
            ([], _) if pieces.len() > 4_096 => (stream, &[][..]),
            parts => parts,
        };
        stream = rest;
        pieces.push(Ok(Frame::data(Bytes::copy_from_slice(piece))));
    }
    let mut frames = Frames::new(StreamBody::new(futures::stream::iter(pieces)), max_bytes);
    let mut messages = Vec::new();
    loop {
        let next = frames.next().now_or_never();
        match next.expect("all of the stream is there") {
            Ok(Some(message)) => messages.push(message),
            Ok(None) => return (messages, None),
            Err(error) => {
                let status = error.status();
                assert!(!matches!(error, FrameError::Broken(_)), "{status:?}");
                return (messages, Some(error.to_string()));
            }
        }
    }
}

/// Checks the batch at `position` of a message stream. Only the first batch may have a Hello.
fn messages(position: usize, bytes: Bytes) -> bool {
    match frames::batch(bytes) {
        Ok(batch) if position == 0 => check_hello(batch.hello),
        Ok(batch) => batch.hello.is_none(),
        Err(_) => false,
    }
}

fn batch(bytes: Bytes) -> bool {
    let Ok(batch) = frames::batch(bytes.clone()) else {
        return false;
    };
    assert!(batch.messages.len() <= BATCH_MESSAGES_MAX);
    assert!(!batch.messages.iter().any(Bytes::is_empty));
    let read: usize = batch.messages.iter().map(Bytes::len).sum();
    assert!(read <= bytes.len());
    if batch.hello.is_none() {
        let framed = frames::frame_batch(&batch.messages, batch.probe, batch.clock_ms);
        assert_eq!(framed, frames::frame(&batch));
        let again = frames::batch(framed.slice(5..)).expect("what was read is written");
        assert_eq!(again, batch);
    }
    true
}

/// Checks a Hello, by which the sender introduces itself. Returns whether it was accepted.
fn check_hello(hello: Option<pb::Hello>) -> bool {
    let me = me();
    match me.read(hello) {
        Ok(hello) => {
            assert_eq!((hello.cluster, hello.to), (me.cluster, me.member));
            assert!(hello.from != me.member && hello.from != 0 && hello.instance != 0);
            assert!(hello.name.len() <= NAME_BYTES_MAX);
            assert!(hello.version.text.len() <= VERSION_BYTES_MAX);
            let texts = [hello.name, hello.version.text].concat();
            assert!(!texts.contains(char::is_control));
            true
        }
        Err((refusal, detail)) => {
            let status = refusal.status(&detail);
            assert_eq!(Refusal::of(&status), Some(refusal));
            assert!(!detail.contains(char::is_control) && detail.len() < 100);
            false
        }
    }
}

fn snapshot(position: usize, bytes: Bytes) -> bool {
    let Ok(piece) = pb::SnapshotPiece::decode(bytes) else {
        return false;
    };
    if position > 0 {
        return piece.hello.is_none() && piece.message.is_empty();
    }
    if snapshot_message(&piece.message).is_ok() {
        assert!((1..=SNAPSHOT_MESSAGE_BYTES_MAX).contains(&piece.message.len()));
    }
    check_hello(piece.hello)
}

fn request(kind: u8, bytes: Bytes) -> bool {
    match kind {
        3 => pb::KeepAliveRequest::decode(bytes).is_ok_and(|wire| {
            KeepAlive::from_wire(wire).is_ok_and(|request| {
                assert!((1..=LEASES_MAX).contains(&request.leases.len()));
                assert!(request.caller.len() <= COMMAND_BYTES_MAX);
                true
            })
        }),
        4 => pb::TimeToLiveRequest::decode(bytes)
            .is_ok_and(|wire| TimeToLive::from_wire(wire).is_ok()),
        5 => pb::ChangeMembersRequest::decode(bytes).is_ok_and(|wire| {
            let given = wire.change;
            ChangeMembers::from_wire(wire).is_ok_and(|request| {
                assert!(request.member != 0 && request.command.len() <= COMMAND_BYTES_MAX);
                assert_eq!(request.wire_change(), given);
                true
            })
        }),
        6 => pb::HashRequest::decode(bytes).is_ok_and(|wire| HashAt::from_wire(&wire).is_ok()),
        7 => pb::MessageBatch::decode(bytes).is_ok_and(|batch| check_hello(batch.hello)),
        8 => pb::DescribeResponse::decode(bytes).is_ok_and(description),
        _ => pb::Proof::decode(bytes).is_ok_and(proof),
    }
}

/// A proof on a plaintext connection, where it is not bound to the connection.
fn proof(wire: pb::Proof) -> bool {
    let (hello, key) = (wire.hello.clone(), wire.key.clone());
    match me().read_proof(wire, ChannelBinding::PLAINTEXT, true) {
        Ok((_, proven)) => {
            assert_eq!(proven, key[..]);
            check_hello(hello)
        }
        Err((Refusal::Key, _)) => false,
        Err(_) => check_hello(hello),
    }
}

fn description(wire: pb::DescribeResponse) -> bool {
    let Ok(description) = Description::from_wire(wire) else {
        return false;
    };
    assert!(description.members.len() <= MEMBERS_MAX);
    for member in &description.members {
        assert!(member.id != 0 && member.name.len() <= NAME_BYTES_MAX);
        for urls in [&member.peer_urls, &member.client_urls] {
            assert!(urls.len() <= URLS_MAX);
            let is_url =
                |url: &String| url.len() <= URL_BYTES_MAX && !url.contains(char::is_control);
            assert!(urls.iter().all(is_url));
        }
    }
    let again = Description::from_wire(description.to_wire());
    assert_eq!(again.as_ref().ok(), Some(&description), "told on otherwise");
    true
}
