//! Encodes the membership commands.

use super::callers::take_text;
use super::codec::{blob, take_count, take_u8, take_unsigned, unsigned};
use super::{Command, DecodeError};
use crate::command::codec::RESERVE;
use crate::membership::MemberVersion;
use bytes::{Buf, BufMut, Bytes};

/// The initial role of a member.
#[derive(Clone, Copy)]
pub(super) enum MemberKind {
    Voter = 0,
    Learner = 1,
    /// A learner that becomes a voter automatically.
    LaterVoter = 2,
}

pub(super) fn encode_add(
    id: u64,
    peer_urls: &[String],
    kind: MemberKind,
    max_learners: u32,
    out: &mut Vec<u8>,
) {
    unsigned(id, out);
    encode_urls(peer_urls, out);
    out.put_u8(kind as u8);
    unsigned(u64::from(max_learners), out);
}

pub(super) fn decode_add(body: &mut Bytes) -> Result<Command, DecodeError> {
    let (id, peer_urls) = (take_unsigned(body)?, decode_urls(body)?);
    let (is_learner, wants_vote) = match take_u8(body)? {
        0 => (false, false),
        1 => (true, false),
        2 => (true, true),
        _ => return Err(DecodeError::Unknown("flag")),
    };
    Ok(Command::MemberAdd {
        id,
        peer_urls,
        is_learner,
        max_learners: take_unsigned_u32(body)?,
        wants_vote,
    })
}

pub(super) fn decode_update(body: &mut Bytes) -> Result<Command, DecodeError> {
    Ok(Command::MemberUpdate {
        id: take_unsigned(body)?,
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
    unsigned(id, out);
    blob(name.as_bytes(), out);
    encode_urls(client_urls, out);
    unsigned(instance, out);
    unsigned(u64::from(version.level), out);
    blob(version.text.as_bytes(), out);
}

pub(super) fn decode_publish(body: &mut Bytes) -> Result<Command, DecodeError> {
    Ok(Command::MemberPublish {
        id: take_unsigned(body)?,
        name: take_text(body)?,
        client_urls: decode_urls(body)?,
        instance: take_unsigned(body)?,
        version: MemberVersion {
            level: take_unsigned_u32(body)?,
            text: take_text(body)?,
        },
    })
}

pub(super) fn decode_key(body: &mut Bytes) -> Result<Command, DecodeError> {
    let id = take_unsigned(body)?;
    let mut key = [0; 32];
    body.try_copy_to_slice(&mut key)
        .map_err(|_| DecodeError::Truncated)?;
    Ok(Command::MemberKey { id, key })
}

pub(super) fn encode_urls(urls: &[String], out: &mut Vec<u8>) {
    unsigned(urls.len() as u64, out);
    urls.iter().for_each(|url| blob(url.as_bytes(), out));
}

/// Decodes all URLs as requested. The state refuses too many, with an answer.
fn decode_urls(body: &mut Bytes) -> Result<Vec<String>, DecodeError> {
    let count = take_count(body)?;
    let mut urls = Vec::with_capacity(count.min(RESERVE));
    for _ in 0..count {
        urls.push(take_text(body)?);
    }
    Ok(urls)
}

fn take_unsigned_u32(body: &mut Bytes) -> Result<u32, DecodeError> {
    u32::try_from(take_unsigned(body)?).map_err(|_| DecodeError::Unknown("number"))
}
