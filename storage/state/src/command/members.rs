//! Encodes the membership commands.

use super::callers::take_text;
use super::codec::take_list;
use super::{Command, DecodeError};
use crate::membership::MemberVersion;
use bytes::{BufMut, Bytes};
use holdfast_runtime::codec::{ByteReader, ByteWriter};

/// The initial role of a member.
#[derive(Clone, Copy)]
pub(super) enum MemberKind {
    Voter = 0,
    Learner = 1,
    /// A learner that becomes a voter automatically.
    AutoPromotedLearner = 2,
}

pub(super) fn encode_add(
    id: u64,
    peer_urls: &[String],
    kind: MemberKind,
    max_learners: u32,
    out: &mut Vec<u8>,
) {
    out.put_varint(id);
    encode_urls(peer_urls, out);
    out.put_u8(kind as u8);
    out.put_varint(u64::from(max_learners));
}

pub(super) fn decode_add(body: &mut Bytes) -> Result<Command, DecodeError> {
    let (id, peer_urls) = (body.take_varint()?, decode_urls(body)?);
    let (is_learner, wants_vote) = match body.take_u8()? {
        0 => (false, false),
        1 => (true, false),
        2 => (true, true),
        _ => return Err(DecodeError::Unknown("flag")),
    };
    Ok(Command::MemberAdd {
        id,
        peer_urls,
        is_learner,
        max_learners: body.take_varint_as()?,
        wants_vote,
    })
}

pub(super) fn decode_update(body: &mut Bytes) -> Result<Command, DecodeError> {
    Ok(Command::MemberUpdate {
        id: body.take_varint()?,
        peer_urls: decode_urls(body)?,
    })
}

pub(super) fn encode_publish(
    id: u64,
    name: &str,
    client_urls: &[String],
    instance: u64,
    version: &MemberVersion,
    out: &mut Vec<u8>,
) {
    out.put_varint(id);
    out.put_blob(name.as_bytes());
    encode_urls(client_urls, out);
    out.put_varint(instance);
    out.put_varint(u64::from(version.level));
    out.put_blob(version.text.as_bytes());
}

pub(super) fn decode_publish(body: &mut Bytes) -> Result<Command, DecodeError> {
    Ok(Command::MemberPublish {
        id: body.take_varint()?,
        name: take_text(body)?,
        client_urls: decode_urls(body)?,
        instance: body.take_varint()?,
        version: MemberVersion {
            level: body.take_varint_as()?,
            text: take_text(body)?,
        },
    })
}

pub(super) fn decode_key(body: &mut Bytes) -> Result<Command, DecodeError> {
    let id = body.take_varint()?;
    let key = body.take_array()?;
    Ok(Command::MemberKey { id, key })
}

pub(super) fn encode_urls(urls: &[String], out: &mut Vec<u8>) {
    out.put_varint(urls.len() as u64);
    urls.iter().for_each(|url| out.put_blob(url.as_bytes()));
}

/// Decodes any number of URLs. Applying the command refuses too many, whereas a decoding error
/// would stop the member.
fn decode_urls(body: &mut Bytes) -> Result<Vec<String>, DecodeError> {
    take_list(body, take_text)
}
