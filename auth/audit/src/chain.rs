//! The hash chain that makes an audit file tamper-evident, and the lines that record the chain.
//! Records are appended in *blocks* of several lines.
//!
//! A *seal* ends a block. It has the block's number and `chain`: the SHA-256 of the previous
//! `chain` and of all bytes since the last seal. A *checkpoint* signs the position of the seal
//! before it, and belongs to the bytes of the next block. A *header* is the first line of each file
//! and has the position at which the previous file ended.
//!
//! Each line has exactly one valid encoding. A line that is read is rendered again and compared, or
//! is covered by the signature, so no byte can be changed unnoticed.

use aws_lc_rs::digest;
use serde::Deserialize;
use std::{fmt, str::FromStr, time::SystemTime};

use crate::{NodeKey, PublicKey, hex, line, text, timestamp_formatter::TimestampFormatter};

/// Version of the file format that is written and read.
pub(crate) const FORMAT: u64 = 1;

const HEADER: &[u8] = br#"{"type":"header","#;
const SEAL: &[u8] = br#"{"type":"seal","#;
const CHECKPOINT: &[u8] = br#"{"type":"checkpoint","#;
const RESUMED: &[u8] = br#"{"type":"resumed","#;
pub(crate) const STOP: &[u8] = br#"{"type":"stop","#;

/// A position in a chain: the number of sealed blocks and the last seal's hash. Its text form is
/// `<seq>:<64 hexadecimal digits>`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    /// Number of the last seal; 0 at the start of the log.
    pub seq: u64,
    /// Hash of the last seal; zeros at the start of the log.
    pub chain: [u8; 32],
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.seq, hex::encode(self.chain))
    }
}

/// The text is not a valid position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "expected a position in an audit chain: a number, a colon and 64 lower-case hexadecimal digits"
)]
pub struct PositionError;

impl FromStr for Position {
    type Err = PositionError;

    fn from_str(text: &str) -> Result<Self, PositionError> {
        let (seq, chain) = text.split_once(':').ok_or(PositionError)?;
        Ok(Self {
            seq: seq.parse().map_err(|_| PositionError)?,
            chain: hex::parse(chain).ok_or(PositionError)?,
        })
    }
}

/// A position, and the hash state of the bytes since.
#[derive(Clone)]
pub(crate) struct Chain {
    position: Position,
    hasher: digest::Context,
    /// Lines since the last seal.
    lines: u64,
}

impl Chain {
    pub(crate) fn at(position: Position) -> Self {
        let mut hasher = digest::Context::new(&digest::SHA256);
        hasher.update(&position.chain);
        Self {
            position,
            hasher,
            lines: 0,
        }
    }

    pub(crate) fn position(&self) -> Position {
        self.position
    }

    /// Lines since the last seal.
    pub(crate) fn unsealed_line_count(&self) -> u64 {
        self.lines
    }

    /// Adds bytes to the open block: complete lines, or parts of one.
    pub(crate) fn add(&mut self, bytes: &[u8]) {
        self.hasher.update(bytes);
        self.lines += bytes.iter().filter(|byte| **byte == b'\n').count() as u64;
    }

    /// Ends the block and returns the seal line.
    pub(crate) fn seal(&mut self) -> Vec<u8> {
        let hasher = self.hasher.clone().finish();
        let mut position = Position {
            seq: self.position.seq.saturating_add(1),
            chain: [0; 32],
        };
        position.chain.copy_from_slice(hasher.as_ref());
        let line = seal_line(position, self.lines);
        *self = Self::at(position);
        line
    }
}

fn seal_line(position: Position, lines: u64) -> Vec<u8> {
    let mut out = Vec::with_capacity(160);
    out.extend_from_slice(br#"{"type":"seal","seq":"#);
    text::number(&mut out, position.seq);
    out.extend_from_slice(br#","lines":"#);
    text::number(&mut out, lines);
    out.extend_from_slice(br#","chain":""#);
    hex::push(&mut out, &position.chain);
    out.extend_from_slice(b"\"}\n");
    out
}

/// Signs a position. The signature covers the line up to the signature's own field.
pub(crate) fn checkpoint(position: Position, key: &NodeKey) -> Vec<u8> {
    let mut out = line::begin("checkpoint");
    out.extend_from_slice(br#","seq":"#);
    text::number(&mut out, position.seq);
    out.extend_from_slice(br#","chain":""#);
    hex::push(&mut out, &position.chain);
    out.extend_from_slice(br#"","key":""#);
    out.extend_from_slice(key.public().kid().as_bytes());
    out.push(b'"');
    let signature = key.sign(&out);
    out.extend_from_slice(SIGNATURE);
    hex::push(&mut out, &signature);
    out.extend_from_slice(b"\"}\n");
    out
}

const SIGNATURE: &[u8] = br#","signature":""#;

/// The node that writes a file, as named in the header.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NodeIdentity {
    pub(crate) version: String,
    pub(crate) node: String,
    pub(crate) cluster: String,
    pub(crate) public: PublicKey,
}

/// The first line of a file. It continues the chain at `position`.
pub(crate) fn header(identity: &NodeIdentity, position: Position) -> Vec<u8> {
    let mut out = Vec::with_capacity(512);
    out.extend_from_slice(br#"{"type":"header","time":"#);
    TimestampFormatter::default().push(&mut out, SystemTime::now());
    out.extend_from_slice(br#","format":"#);
    text::number(&mut out, FORMAT);
    for (name, value) in [
        ("version", &identity.version),
        ("node", &identity.node),
        ("cluster", &identity.cluster),
    ] {
        out.extend_from_slice(format!(",\"{name}\":").as_bytes());
        text::message(&mut out, value, MAX_IDENTITY_BYTES);
    }
    out.extend_from_slice(br#","seq":"#);
    text::number(&mut out, position.seq);
    out.extend_from_slice(br#","chain":""#);
    hex::push(&mut out, &position.chain);
    out.extend_from_slice(br#"","key":""#);
    out.extend_from_slice(identity.public.kid().as_bytes());
    out.extend_from_slice(br#"","public_key":""#);
    out.extend_from_slice(identity.public.to_string().as_bytes());
    out.extend_from_slice(b"\"}\n");
    out
}

const MAX_IDENTITY_BYTES: usize = 256;

/// The line that records that a process continues an existing file, and in which state the file
/// was.
pub(crate) fn resumed(was_stopped: bool, unsealed_lines: u64, torn_bytes: u64) -> Vec<u8> {
    let mut out = line::begin("resumed");
    out.extend_from_slice(br#","was_stopped":"#);
    out.extend_from_slice(if was_stopped { b"true" } else { b"false" });
    out.extend_from_slice(br#","unsealed_lines":"#);
    text::number(&mut out, unsealed_lines);
    out.extend_from_slice(br#","torn_bytes":"#);
    text::number(&mut out, torn_bytes);
    out.extend_from_slice(b"}\n");
    out
}

/// A parsed line, in as much detail as the chain needs.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ParsedLine {
    Header(Header),
    Seal {
        position: Position,
        lines: u64,
    },
    Checkpoint(Checkpoint),
    Resumed {
        torn_bytes: u64,
    },
    /// A header, seal, checkpoint or resumed line that is damaged or incomplete.
    Damaged(&'static str),
    /// Any other line.
    Other,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Header {
    pub(crate) identity: NodeIdentity,
    pub(crate) position: Position,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Checkpoint {
    pub(crate) position: Position,
    /// The id of the signing key.
    pub(crate) kid: String,
    /// The part of the line that the signature covers.
    signed: Vec<u8>,
    signature: Vec<u8>,
}

impl Checkpoint {
    pub(crate) fn is_signed_by(&self, key: &PublicKey) -> bool {
        key.kid() == self.kid && key.verifies(&self.signed, &self.signature)
    }
}

/// Parses a line, including its newline.
pub(crate) fn parse(line: &[u8]) -> ParsedLine {
    if !line.starts_with(br#"{"type":""#) || line.starts_with(line::RPC) {
        return ParsedLine::Other;
    }
    let (parsed, kind) = if line.starts_with(SEAL) {
        (parse_seal(line), "seal")
    } else if line.starts_with(CHECKPOINT) {
        (parse_checkpoint(line), "checkpoint")
    } else if line.starts_with(HEADER) {
        (parse_header(line), "header")
    } else if line.starts_with(RESUMED) {
        (parse_resumed(line), "resumed")
    } else {
        return ParsedLine::Other;
    };
    parsed.unwrap_or(ParsedLine::Damaged(kind))
}

#[derive(Deserialize)]
struct RawSeal<'a> {
    seq: u64,
    lines: u64,
    chain: &'a str,
}

fn parse_seal(line: &[u8]) -> Option<ParsedLine> {
    let raw: RawSeal<'_> = serde_json::from_slice(line).ok()?;
    let position = Position {
        seq: raw.seq,
        chain: hex::parse(raw.chain)?,
    };
    (seal_line(position, raw.lines) == line).then_some(ParsedLine::Seal {
        position,
        lines: raw.lines,
    })
}

#[derive(Deserialize)]
struct RawCheckpoint<'a> {
    seq: u64,
    chain: &'a str,
    key: &'a str,
    signature: &'a str,
}

fn parse_checkpoint(line: &[u8]) -> Option<ParsedLine> {
    let raw: RawCheckpoint<'_> = serde_json::from_slice(line).ok()?;
    let signature: [u8; 64] = hex::parse(raw.signature)?;
    let mut end = SIGNATURE.to_vec();
    hex::push(&mut end, &signature);
    end.extend_from_slice(b"\"}\n");
    Some(ParsedLine::Checkpoint(Checkpoint {
        position: Position {
            seq: raw.seq,
            chain: hex::parse(raw.chain)?,
        },
        kid: raw.key.to_owned(),
        signed: line.strip_suffix(end.as_slice())?.to_vec(),
        signature: signature.to_vec(),
    }))
}

#[derive(Deserialize)]
struct RawHeader {
    format: u64,
    version: String,
    node: String,
    cluster: String,
    seq: u64,
    chain: String,
    public_key: String,
}

fn parse_header(line: &[u8]) -> Option<ParsedLine> {
    let raw: RawHeader = serde_json::from_slice(line).ok()?;
    if raw.format != FORMAT {
        return None;
    }
    Some(ParsedLine::Header(Header {
        identity: NodeIdentity {
            version: raw.version,
            node: raw.node,
            cluster: raw.cluster,
            public: raw.public_key.parse().ok()?,
        },
        position: Position {
            seq: raw.seq,
            chain: hex::parse(&raw.chain)?,
        },
    }))
}

#[derive(Deserialize)]
struct RawResumed {
    torn_bytes: u64,
}

fn parse_resumed(line: &[u8]) -> Option<ParsedLine> {
    let raw: RawResumed = serde_json::from_slice(line).ok()?;
    Some(ParsedLine::Resumed {
        torn_bytes: raw.torn_bytes,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chain_line_with_a_flipped_bit_is_not_accepted() {
        let key = NodeKey::from_seed([7; 32]).unwrap();
        let mut chain = Chain::at(Position::default());
        chain.add(b"one\ntwo\n");
        let seal = chain.seal();
        let checkpoint = checkpoint(chain.position(), &key);
        assert!(
            matches!(parse(&seal), ParsedLine::Seal { position, lines: 2 } if position == chain.position())
        );
        let ParsedLine::Checkpoint(read) = parse(&checkpoint) else {
            panic!("{}", String::from_utf8_lossy(&checkpoint));
        };
        assert_eq!(read.position, chain.position());
        assert!(read.is_signed_by(&key.public()));
        assert!(!read.is_signed_by(&NodeKey::from_seed([8; 32]).unwrap().public()));
        for line in [seal, checkpoint] {
            for at in 0..line.len() {
                for bit in 0..8 {
                    let mut bad = line.clone();
                    bad[at] ^= 1 << bit;
                    let is_accepted = match parse(&bad) {
                        ParsedLine::Checkpoint(read) => read.is_signed_by(&key.public()),
                        // A flipped bit can give another valid number or hash, which then does not
                        // match.
                        ParsedLine::Seal { position, lines } => {
                            position == chain.position() && lines == 2
                        }
                        _ => false,
                    };
                    assert!(!is_accepted, "{}", String::from_utf8_lossy(&bad));
                }
            }
        }
    }

    #[test]
    fn a_position_round_trips_through_its_text_form() {
        let position = Position {
            seq: 12,
            chain: [0xab; 32],
        };
        assert_eq!(position.to_string().parse(), Ok(position));
        for wrong in ["", "12", "12:", "x:00", "-1:00"] {
            assert_eq!(wrong.parse::<Position>(), Err(PositionError), "{wrong}");
        }
    }
}
