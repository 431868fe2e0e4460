//! A parsed log line, for readers.

use base64::{Engine, engine::general_purpose::STANDARD};
use serde::{
    Deserialize, Deserializer,
    de::{Error, IgnoredAny},
};

use crate::{KeySpan, line::CopiedLine, text};

/// A line about a request or about the log itself, with the fields that a search needs. Headers,
/// seals and checkpoints are not entries.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Entry {
    /// The line as it is in the file, without the newline. Unprintable characters are escaped,
    /// because a file that was tampered with can contain anything.
    #[serde(skip)]
    pub line: String,
    #[serde(rename = "type")]
    pub(super) kind: Kind,
    /// Time in RFC 3339 format, UTC. Empty if the line is unreadable.
    pub time: String,
    pub(super) tenant: Option<Text>,
    /// The tenant's number; none for `default`.
    pub(super) tenant_id: Option<u32>,
    /// The client's address, and how it was authenticated.
    pub(super) source: Option<String>,
    pub(super) auth: Option<String>,
    /// The tenant's UID; none for `default`.
    pub(super) tenant_uid: Option<String>,
    /// See [`crate::PlatformAction::target`].
    pub(super) target: Option<String>,
    pub(super) principal: Option<Text>,
    /// The RPC, such as `KV/Put`.
    pub rpc: Option<Text>,
    /// Name of the gRPC status code.
    pub(super) outcome: Option<String>,
    /// `ok`, `denied` or `failed`.
    pub class: Option<String>,
    /// Keys (one element) and ranges (two elements).
    keys: Vec<Vec<Option<Text>>>,
    /// Records of format level 2 may have hashes in place of `keys`.
    pub(super) keys_hashed: Option<IgnoredAny>,
    pub(super) keys_truncated: bool,
    /// Serial number of the client's certificate.
    pub(super) certificate: Option<String>,
    object: Option<IgnoredAny>,
    /// In a `start` line: see [`crate::AuditorConfig::has_data`].
    pub(super) has_data: bool,
}

/// The `type` of a line.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Kind {
    Rpc,
    Start,
    Stop,
    Resumed,
    Lost,
    /// Any other line, also one that is damaged or was torn by a crash.
    #[default]
    #[serde(other)]
    Other,
}

/// A name or a key: bytes that are usually text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Text(pub Vec<u8>);

impl<'de> Deserialize<'de> for Text {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        #[serde(untagged)]
        enum RawText {
            Plain(String),
            Base64 { b64: String },
        }
        match RawText::deserialize(deserializer)? {
            RawText::Plain(text) => Ok(Self(text.into_bytes())),
            RawText::Base64 { b64 } => STANDARD.decode(b64).map(Self).map_err(D::Error::custom),
        }
    }
}

impl Entry {
    /// Parses a line without its newline. Returns none for lines of the chain.
    pub(super) fn read(line: &[u8]) -> Option<Self> {
        let chain = [
            br#"{"type":"seal","#.as_slice(),
            br#"{"type":"checkpoint","#,
            br#"{"type":"header","#,
            CopiedLine::START,
        ];
        if chain.iter().any(|begin| line.starts_with(begin)) {
            return None;
        }
        Some(Self {
            line: printable(line),
            ..serde_json::from_slice(line).unwrap_or_default()
        })
    }

    /// Whether the record names a user, a role or another object.
    pub fn has_object(&self) -> bool {
        self.object.is_some()
    }

    /// The keys and ranges in the record.
    pub(super) fn keys(&self) -> impl Iterator<Item = KeySpan<'_>> {
        self.keys.iter().filter_map(|ends| match ends.as_slice() {
            [Some(key)] => Some(KeySpan::Point(&key.0)),
            [Some(start), Some(end)] => Some(KeySpan::Span(&start.0, &end.0)),
            [Some(start), None] => Some(KeySpan::From(&start.0)),
            _ => None,
        })
    }
}

fn printable(line: &[u8]) -> String {
    let line = String::from_utf8_lossy(line);
    if line.chars().all(text::is_printable) {
        return line.into_owned();
    }
    line.chars()
        .flat_map(|character| {
            let escaped = (!text::is_printable(character)).then(|| character.escape_unicode());
            let plain = escaped.is_none().then_some(character);
            escaped.into_iter().flatten().chain(plain)
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unreadable_line_has_no_time_and_its_control_characters_are_escaped() {
        let entry = Entry::read(b"\x1b[31mred").unwrap();
        assert_eq!((entry.kind, entry.time.as_str()), (Kind::Other, ""));
        assert_eq!(entry.line, r"\u{1b}[31mred");
    }
}
