//! A member as it is stored (`docs/internals/formats.md`, "State records").

use super::{MEMBER_URLS_MAX, Member, MemberVersion, Membership};
use bytes::{Buf, BufMut, Bytes};

/// Why bytes are not a member's record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RecordError {
    #[error("member record has unknown format {0}")]
    Format(u8),
    #[error("member record is truncated")]
    Truncated,
    #[error("member record has trailing bytes")]
    Trailing,
    #[error("member record has an unknown flag")]
    Flag,
    #[error("member record has too many URLs")]
    Urls,
    #[error("member record has text that is not valid UTF-8")]
    Text,
}

const FORMAT: u8 = 1;
const LEARNER: u8 = 1;
const WANTS_VOTE: u8 = 2;
/// The member's key is at the end.
const HAS_KEY: u8 = 4;

impl Membership {
    /// The present members, each as `id u64 | length u32 | record`, little endian.
    pub fn encode_list(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for member in self.iter() {
            let record = member.encode();
            out.put_u64_le(member.id);
            out.put_u32_le(record.len() as u32);
            out.put_slice(&record);
        }
        out
    }

    /// The reverse of [`Membership::encode_list`]; `None` for invalid bytes.
    pub fn decode_list(mut bytes: &[u8]) -> Option<Membership> {
        let mut members = Vec::new();
        while !bytes.is_empty() {
            let (id, length) = (bytes.try_get_u64_le().ok()?, bytes.try_get_u32_le().ok()?);
            members.push(Member::decode(id, bytes.split_off(..length as usize)?).ok()?);
        }
        Membership::assemble(members, []).ok()
    }
}

impl Member {
    /// The record's value; the id is its key.
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        out.put_u8(FORMAT);
        let flag = |is_set, flag| if is_set { flag } else { 0 };
        out.put_u8(
            flag(self.is_learner, LEARNER)
                | flag(self.wants_vote, WANTS_VOTE)
                | flag(self.key.is_some(), HAS_KEY),
        );
        out.put_u64_le(self.instance);
        out.put_u32_le(self.version.level);
        put_text(&self.version.text, &mut out);
        put_text(&self.name, &mut out);
        for urls in [&self.peer_urls, &self.client_urls] {
            // All texts were limited on arrival, far below 64 Ki.
            out.put_u16_le(urls.len() as u16);
            urls.iter().for_each(|url| put_text(url, &mut out));
        }
        out.extend(self.key.iter().flatten());
        out.into()
    }

    /// Decodes a record. [`super::Membership::assemble`] checks whether its content is valid.
    pub(crate) fn decode(id: u64, mut value: &[u8]) -> Result<Member, RecordError> {
        let format = value.try_get_u8().map_err(|_| RecordError::Truncated)?;
        if format != FORMAT {
            return Err(RecordError::Format(format));
        }
        let flags = value.try_get_u8().map_err(|_| RecordError::Truncated)?;
        if flags & !(LEARNER | WANTS_VOTE | HAS_KEY) != 0 {
            return Err(RecordError::Flag);
        }
        let instance = value.try_get_u64_le().map_err(|_| RecordError::Truncated)?;
        let level = value.try_get_u32_le().map_err(|_| RecordError::Truncated)?;
        let mut member = Member {
            id,
            is_learner: flags & LEARNER != 0,
            wants_vote: flags & WANTS_VOTE != 0,
            instance,
            version: MemberVersion {
                level,
                text: take_text(&mut value)?,
            },
            name: take_text(&mut value)?,
            peer_urls: take_urls(&mut value)?,
            client_urls: take_urls(&mut value)?,
            key: None,
        };
        if flags & HAS_KEY != 0 {
            let (key, rest) = value.split_first_chunk().ok_or(RecordError::Truncated)?;
            member.key = Some(*key);
            value = rest;
        }
        if !value.is_empty() {
            return Err(RecordError::Trailing);
        }
        Ok(member)
    }
}

fn put_text(text: &str, out: &mut Vec<u8>) {
    out.put_u16_le(text.len() as u16);
    out.put_slice(text.as_bytes());
}

fn take_text(value: &mut &[u8]) -> Result<String, RecordError> {
    let length = value.try_get_u16_le().map_err(|_| RecordError::Truncated)?;
    let (text, rest) = value
        .split_at_checked(usize::from(length))
        .ok_or(RecordError::Truncated)?;
    *value = rest;
    match std::str::from_utf8(text) {
        Ok(text) => Ok(text.to_owned()),
        Err(_) => Err(RecordError::Text),
    }
}

fn take_urls(value: &mut &[u8]) -> Result<Vec<String>, RecordError> {
    let count = value.try_get_u16_le().map_err(|_| RecordError::Truncated)?;
    if usize::from(count) > MEMBER_URLS_MAX {
        return Err(RecordError::Urls);
    }
    (0..count).map(|_| take_text(value)).collect()
}
