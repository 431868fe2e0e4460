//! A parsed log line, for readers.

use std::{fmt, path::Path, sync::Arc};

use base64::{Engine, engine::general_purpose::STANDARD};
use serde::{Deserialize, Deserializer, de::Error};

use crate::{HashKey, KeySpan, hex, line::CopiedLine, text};

/// A line about a request or about the log itself. Headers, seals and checkpoints are not entries.
#[derive(Clone, Debug)]
pub struct Entry {
    /// The file that contains it.
    pub file: Arc<Path>,
    /// The line as it is in the file, without the newline. Unprintable characters are escaped,
    /// because a file that was tampered with can contain anything.
    pub line: String,
    /// Kind of line.
    pub kind: Kind,
    /// Time in RFC 3339 format, UTC.
    pub time: String,
    /// The node.
    pub node: Option<Text>,
    /// The tenant.
    pub tenant: Option<Text>,
    /// The tenant's number; none for `default`.
    pub tenant_id: Option<u32>,
    /// The tenant's UID; none for `default`, and in the records of 0.1.0.
    pub tenant_uid: Option<u128>,
    /// See [`crate::PlatformAction::target`].
    pub(super) target: Option<String>,
    /// The authenticated user; none if there is none.
    pub principal: Option<Text>,
    /// How the principal was authenticated.
    pub auth: Option<String>,
    /// Address and port of the caller.
    pub source: Option<String>,
    /// The RPC, such as `KV/Put`.
    pub rpc: Option<Text>,
    /// `begin` or `end`.
    pub stage: Option<String>,
    /// ID of the request, 16 hexadecimal digits.
    pub id: Option<String>,
    /// Name of the gRPC status code.
    pub outcome: Option<String>,
    /// `ok`, `denied` or `failed`.
    pub class: Option<String>,
    /// Message of the status.
    pub reason: Option<String>,
    /// Keys (one element) and ranges (two elements).
    keys: Vec<Vec<Option<Text>>>,
    pub(super) keys_hashed: Vec<Vec<Option<String>>>,
    pub(super) keys_truncated: bool,
    /// Serial number of the client's certificate.
    pub certificate: Option<String>,
    /// Whether the record names a user, a role or another object.
    pub has_object: bool,
}

/// Kinds of lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A request.
    Rpc,
    /// An event of the log: start, stop, new rules, lost records, resumed file.
    Event,
    /// Not a valid line of this version: damaged, or torn by a crash.
    Unknown,
}

/// A name or a key: bytes that are usually text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Text(pub Vec<u8>);

impl fmt::Display for Text {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut out = Vec::new();
        text::name(&mut out, &self.0);
        f.write_str(&String::from_utf8_lossy(&out))
    }
}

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

#[derive(Deserialize)]
struct RawLine {
    r#type: String,
    time: String,
    node: Option<Text>,
    tenant: Option<Text>,
    tenant_id: Option<u32>,
    tenant_uid: Option<String>,
    target: Option<String>,
    principal: Option<Text>,
    auth: Option<String>,
    source: Option<String>,
    rpc: Option<Text>,
    stage: Option<String>,
    id: Option<String>,
    outcome: Option<String>,
    class: Option<String>,
    reason: Option<String>,
    #[serde(default)]
    keys: Vec<Vec<Option<Text>>>,
    #[serde(default)]
    keys_hashed: Vec<Vec<Option<String>>>,
    #[serde(default)]
    keys_truncated: bool,
    certificate: Option<String>,
    object: Option<serde::de::IgnoredAny>,
}

impl Entry {
    #[cfg(test)]
    pub(super) fn parse(line: &str) -> Option<Self> {
        Self::read(&Path::new("").into(), line.as_bytes())
    }

    /// Parses a line without its newline. Returns none for lines of the chain.
    pub(super) fn read(file: &Arc<Path>, line: &[u8]) -> Option<Self> {
        let chain = [
            br#"{"type":"seal","#.as_slice(),
            br#"{"type":"checkpoint","#,
            br#"{"type":"header","#,
            CopiedLine::START,
        ];
        if chain.iter().any(|begin| line.starts_with(begin)) {
            return None;
        }
        let printable_line = printable(line);
        let Ok(raw) = serde_json::from_slice::<RawLine>(line) else {
            return Some(Self::unknown(file, printable_line));
        };
        let kind = match raw.r#type.as_str() {
            "rpc" => Kind::Rpc,
            "start" | "stop" | "rules" | "lost" | "resumed" => Kind::Event,
            _ => Kind::Unknown,
        };
        Some(Self {
            file: Arc::clone(file),
            line: printable_line,
            kind,
            time: raw.time,
            node: raw.node,
            tenant: raw.tenant,
            tenant_id: raw.tenant_id,
            tenant_uid: raw.tenant_uid.as_deref().and_then(hex::parse_uid),
            target: raw.target,
            principal: raw.principal,
            auth: raw.auth,
            source: raw.source,
            rpc: raw.rpc,
            stage: raw.stage,
            id: raw.id,
            outcome: raw.outcome,
            class: raw.class,
            reason: raw.reason,
            keys: raw.keys,
            keys_hashed: raw.keys_hashed,
            keys_truncated: raw.keys_truncated,
            certificate: raw.certificate,
            has_object: raw.object.is_some(),
        })
    }

    fn unknown(file: &Arc<Path>, line: String) -> Self {
        Self {
            file: Arc::clone(file),
            line,
            kind: Kind::Unknown,
            time: String::new(),
            node: None,
            tenant: None,
            tenant_id: None,
            tenant_uid: None,
            target: None,
            principal: None,
            auth: None,
            source: None,
            rpc: None,
            stage: None,
            id: None,
            outcome: None,
            class: None,
            reason: None,
            keys: Vec::new(),
            keys_hashed: Vec::new(),
            keys_truncated: false,
            certificate: None,
            has_object: false,
        }
    }

    /// The hash that a key name has, or would have, in this record.
    pub fn hash_of(&self, key: &HashKey, name: &[u8]) -> String {
        match (self.tenant_uid, self.tenant_id) {
            (None, Some(id)) => key.hash_by_tenant_id(id, name),
            (uid, _) => key.hash(uid, name),
        }
    }

    /// The keys and ranges in the record.
    pub fn keys(&self) -> impl Iterator<Item = KeySpan<'_>> {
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
