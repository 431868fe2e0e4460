//! A member as it is stored (`docs/internals/formats.md`, "State records").

use super::{MEMBER_URLS_MAX, Member, MemberVersion, Membership};
use bytes::{BufMut, Bytes};
use holdfast_runtime::codec::{ByteReader, ByteWriter, FormatError};

/// Why bytes are not a member's record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RecordError {
    #[error("member record has unknown format {0}")]
    Format(u8),
    #[error(transparent)]
    Malformed(#[from] FormatError),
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
            out.put_blob_u32(&record);
        }
        out
    }

    /// The reverse of [`Membership::encode_list`]; `None` for invalid bytes.
    pub fn decode_list(mut bytes: &[u8]) -> Option<Membership> {
        let mut members = Vec::new();
        while !bytes.is_empty() {
            let (id, record) = (bytes.take_u64_le().ok()?, bytes.take_blob_u32().ok()?);
            members.push(Member::decode(id, record).ok()?);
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
        out.put_blob_u16(self.version.text.as_bytes());
        out.put_blob_u16(self.name.as_bytes());
        for urls in [&self.peer_urls, &self.client_urls] {
            // All texts were limited on arrival, far below 64 Ki.
            out.put_u16_le(urls.len() as u16);
            urls.iter().for_each(|url| out.put_blob_u16(url.as_bytes()));
        }
        out.extend(self.key.iter().flatten());
        out.into()
    }

    /// Decodes a record. [`super::Membership::assemble`] checks whether its content is valid.
    pub(crate) fn decode(id: u64, mut value: &[u8]) -> Result<Member, RecordError> {
        let format = value.take_u8()?;
        if format != FORMAT {
            return Err(RecordError::Format(format));
        }
        let flags = value.take_u8()?;
        if flags & !(LEARNER | WANTS_VOTE | HAS_KEY) != 0 {
            return Err(RecordError::Flag);
        }
        let instance = value.take_u64_le()?;
        let level = value.take_u32_le()?;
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
            member.key = Some(value.take_array()?);
        }
        value.check_end()?;
        Ok(member)
    }
}

fn take_text(value: &mut &[u8]) -> Result<String, RecordError> {
    String::from_utf8(value.take_blob_u16()?.to_vec()).map_err(|_| RecordError::Text)
}

fn take_urls(value: &mut &[u8]) -> Result<Vec<String>, RecordError> {
    let count = value.take_u16_le()?;
    if usize::from(count) > MEMBER_URLS_MAX {
        return Err(RecordError::Urls);
    }
    (0..count).map(|_| take_text(value)).collect()
}
