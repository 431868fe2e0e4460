//! Formats the lines for requests and for events of the log itself. `chain.rs` formats the lines of
//! the chain.

use std::{ops::Range, time::SystemTime};

use crate::{
    Level, Plan, hex,
    record::{End, Outcome, PlatformAction, Record},
    text,
    timestamp_formatter::TimestampFormatter,
};

/// Maximum bytes of a reason in a record.
const MAX_REASON_BYTES: usize = 256;
/// Maximum bytes of the `object` field. For a change of access, it must hold several full names.
const MAX_OBJECT_BYTES: usize = 2_048;

/// The start of every request line.
pub(crate) const RPC: &[u8] = br#"{"type":"rpc","time":"#;

/// Formats a begin record if `end` is `None`, otherwise an end record. A record that writes many
/// keys is split into several lines, its *parts*.
///
/// For a record of one line, returns the byte range of the fields between `id` and `duration_us`.
/// Folding compares these bytes to recognise repetitions.
pub(crate) fn request(
    out: &mut Vec<u8>,
    timestamp_formatter: &mut TimestampFormatter,
    plan: &Plan,
    level: Level,
    record: &Record<'_>,
    end: Option<&End<'_>>,
) -> Option<Range<usize>> {
    // A denied request gets only one line: it changed no key, and any client could otherwise fill
    // the log with long records.
    let is_denied = end.is_some_and(|end| matches!(end.outcome, Outcome::Denied { .. }));
    let parts = if is_denied {
        1
    } else {
        record.keys.parts(level)
    };
    let mut compared_range = 0..0;
    for part in 0..parts {
        compared_range = request_part(
            out,
            timestamp_formatter,
            plan,
            (level, part, parts),
            record,
            end,
        );
    }
    (parts == 1).then_some(compared_range)
}

/// Formats line number `part` (from 0) of a record with `parts` lines. Returns the range that
/// folding compares, relative to the start of the line.
fn request_part(
    out: &mut Vec<u8>,
    timestamp_formatter: &mut TimestampFormatter,
    plan: &Plan,
    (level, part, parts): (Level, usize, usize),
    record: &Record<'_>,
    end: Option<&End<'_>>,
) -> Range<usize> {
    let start = out.len();
    out.extend_from_slice(RPC);
    timestamp_formatter.push(out, record.time);
    out.extend_from_slice(plan.fixed_fields());
    out.extend_from_slice(br#","id":""#);
    hex::push(out, &record.id.to_be_bytes());
    let after_id = out.len() - start;
    out.extend_from_slice(match end {
        None => br#"","stage":"begin","request_bytes":"#.as_slice(),
        Some(_) => br#"","stage":"end","request_bytes":"#,
    });
    text::number(out, record.request_bytes);
    record.keys.push_fields(out, level, part, parts);
    if let Some(object) = record.object {
        out.extend_from_slice(br#","object":"#);
        text::message(out, object, MAX_OBJECT_BYTES);
    }
    if let Some(action) = record.action {
        let uid = action.target.map(|uid| format!("{uid:032x}"));
        let target = uid.as_deref().unwrap_or(PlatformAction::ALL_TENANTS);
        out.extend_from_slice(format!(r#","target":"{target}","action":"#).as_bytes());
        text::message(out, &action.text, MAX_OBJECT_BYTES);
    }
    if let Some(end) = end {
        push_end(out, end);
    }
    let compared_range = after_id..out.len() - start;
    if let Some(end) = end {
        out.extend_from_slice(br#","duration_us":"#);
        let micros = u64::try_from(end.duration.as_micros()).unwrap_or(u64::MAX);
        text::number(out, micros);
    }
    out.extend_from_slice(b"}\n");
    compared_range
}

fn push_end(out: &mut Vec<u8>, end: &End<'_>) {
    match end.outcome {
        Outcome::Ok => out.extend_from_slice(br#","outcome":"OK","class":"ok""#),
        Outcome::Denied { code, reason } | Outcome::Failed { code, reason } => {
            out.extend_from_slice(br#","outcome":""#);
            out.extend_from_slice(code.as_bytes());
            out.extend_from_slice(br#"","class":""#);
            out.extend_from_slice(end.outcome.class().name().as_bytes());
            out.extend_from_slice(br#"","reason":"#);
            text::message(out, reason, MAX_REASON_BYTES);
        }
    }
    if let Some(revision) = end.revision {
        out.extend_from_slice(br#","revision":"#);
        text::signed(out, revision);
    }
}

/// A line about a start, a stop, or new rules. `fixed_fields` are the fields that every line of
/// this node contains.
pub(crate) fn event(
    kind: &str,
    fixed_fields: &[u8],
    rules: Option<(u64, Option<&[u8; 32]>)>,
) -> Vec<u8> {
    let mut out = begin(kind);
    out.extend_from_slice(fixed_fields);
    if let Some((generation, digest)) = rules {
        out.extend_from_slice(br#","generation":"#);
        text::number(&mut out, generation);
        out.extend_from_slice(br#","rules":""#);
        match digest {
            Some(digest) => {
                out.extend_from_slice(b"sha256:");
                hex::push(&mut out, digest);
            }
            None => out.extend_from_slice(b"built in"),
        }
        out.push(b'"');
    }
    out.extend_from_slice(b"}\n");
    out
}

/// A line that states how many records are missing at this place in the log.
pub(crate) fn lost(count: u64) -> Vec<u8> {
    let mut out = begin("lost");
    out.extend_from_slice(br#","count":"#);
    text::number(&mut out, count);
    out.extend_from_slice(b"}\n");
    out
}

/// The first line of each block in a retained log. It names the block of the main log from which
/// the records were copied.
#[derive(serde::Deserialize)]
pub(crate) struct CopiedLine {
    pub(crate) time: String,
    /// The name of the retained log.
    pub(crate) log: String,
    /// The number of the block in the main log.
    pub(crate) seq: u64,
}

impl CopiedLine {
    pub(crate) const START: &[u8] = br#"{"type":"copied","#;

    pub(crate) fn line(log: &str, seq: u64) -> Vec<u8> {
        let mut out = begin("copied");
        out.extend_from_slice(format!(",\"log\":\"{log}\",\"seq\":{seq}}}\n").as_bytes());
        out
    }

    pub(crate) fn parse(line: &[u8]) -> Option<Self> {
        line.strip_prefix(Self::START)?;
        serde_json::from_slice(line).ok()
    }
}

/// Starts a line with its type and the current time: `{"type":"…","time":"…"`.
pub(crate) fn begin(kind: &str) -> Vec<u8> {
    let mut out = Vec::with_capacity(256);
    out.extend_from_slice(br#"{"type":""#);
    out.extend_from_slice(kind.as_bytes());
    out.extend_from_slice(br#"","time":"#);
    TimestampFormatter::default().push(&mut out, SystemTime::now());
    out
}
