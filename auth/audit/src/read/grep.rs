//! Searches audit files.

use std::{
    fmt,
    fs::File,
    path::{Path, PathBuf},
    str::FromStr,
    sync::Arc,
};

use super::{Entry, Kind, ReadError, Text, opening::Opening};
use crate::{
    Code,
    line::Copied,
    lines::{Lines, Shape},
    record::OutcomeClass,
    rules::Pattern,
};

/// Conditions that a request must meet; all given ones must match. An empty filter matches every
/// request.
#[derive(Clone, Debug, Default)]
pub struct Filter {
    /// The authenticated user.
    pub principal: Option<NamePattern>,
    /// The RPC: `KV/Put`, `KV/*`.
    pub rpc: Option<NamePattern>,
    /// The tenant.
    pub tenant: Option<NamePattern>,
    /// The tenant's number.
    pub tenant_id: Option<u32>,
    /// The outcome. Begin records have none and do not match.
    pub outcome: Option<OutcomeFilter>,
    /// A range of the request contains keys with this prefix. Records without keys or with hashed
    /// keys do not match.
    pub key_prefix: Option<Vec<u8>>,
    /// Earliest time.
    pub since: Option<TimePrefix>,
    /// Latest time.
    pub until: Option<TimePrefix>,
}

impl Filter {
    /// Whether an entry is a request that meets all conditions.
    pub fn matches(&self, entry: &Entry) -> bool {
        let named = |pattern: &Option<NamePattern>, name: &Option<Text>| match pattern {
            None => true,
            Some(pattern) => pattern.matches(name.as_ref()),
        };
        entry.kind == Kind::Rpc
            && named(&self.principal, &entry.principal)
            && named(&self.rpc, &entry.rpc)
            && named(&self.tenant, &entry.tenant)
            && self.tenant_id.is_none_or(|id| entry.tenant_id == Some(id))
            && match self.outcome {
                None => true,
                Some(OutcomeFilter::Class(class)) => entry.class.as_deref() == Some(class.name()),
                Some(OutcomeFilter::Code(code)) => entry.outcome.as_deref() == Some(code.name()),
            }
            && match &self.key_prefix {
                None => true,
                Some(prefix) => entry.keys().any(|span| span.touches(prefix)),
            }
            && self
                .since
                .as_ref()
                .is_none_or(|since| entry.time.as_str() >= since.0.as_str())
            && self.until.as_ref().is_none_or(|until| {
                entry.time.as_str() <= until.0.as_str() || entry.time.starts_with(&until.0)
            })
    }
}

/// A name, or a prefix followed by `*`. The empty pattern matches records without a name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamePattern(Pattern);

impl NamePattern {
    fn matches(&self, name: Option<&Text>) -> bool {
        match name {
            None => self.0.matches(""),
            Some(Text(bytes)) => std::str::from_utf8(bytes).is_ok_and(|text| self.0.matches(text)),
        }
    }
}

impl From<&str> for NamePattern {
    fn from(text: &str) -> Self {
        Self(Pattern::new(text))
    }
}

/// A class of outcomes or one status code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OutcomeFilter {
    /// `ok`, `denied`, `failed`.
    Class(OutcomeClass),
    /// A status code, such as `PermissionDenied`.
    Code(Code),
}

impl FromStr for OutcomeFilter {
    type Err = FilterError;

    fn from_str(text: &str) -> Result<Self, FilterError> {
        let classes = [OutcomeClass::Ok, OutcomeClass::Denied, OutcomeClass::Failed];
        if let Some(class) = classes.into_iter().find(|class| class.name() == text) {
            return Ok(Self::Class(class));
        }
        Code::from_name(text)
            .map(Self::Code)
            .ok_or(FilterError::Outcome)
    }
}

/// A time in UTC, or its first part: `2026-11`, `2026-11-20T10`, `2026-11-20T10:15:00.5`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimePrefix(String);

impl FromStr for TimePrefix {
    type Err = FilterError;

    fn from_str(text: &str) -> Result<Self, FilterError> {
        const SHAPE: &[u8] = b"dddd-dd-ddTdd:dd:dd.ddddddZ";
        // Without a fraction, a time matches the whole second.
        let text = match text.strip_suffix('Z') {
            Some(short) if text.len() < SHAPE.len() => short,
            _ => text,
        };
        let fits = |(byte, expected): (u8, &u8)| match expected {
            b'd' => byte.is_ascii_digit(),
            _ => byte == *expected,
        };
        if (4..=SHAPE.len()).contains(&text.len()) && text.bytes().zip(SHAPE).all(fits) {
            Ok(Self(text.to_owned()))
        } else {
            Err(FilterError::Time)
        }
    }
}

impl fmt::Display for TimePrefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Why a filter cannot be parsed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FilterError {
    /// Neither an outcome class nor a status code.
    #[error("expected ok, denied, failed, or the name of a gRPC code such as PermissionDenied")]
    Outcome,
    /// Not a time or its first part.
    #[error("expected a time such as 2026-11-20T10:15:00Z (UTC), or the beginning of one")]
    Time,
}

/// Finds all requests that match a filter. `files` are from [`super::files`]; the log may be
/// written meanwhile.
pub fn grep(files: &[PathBuf], filter: Filter) -> Grep {
    Grep {
        files: Opening::new(files),
        filter,
        open: None,
        retained: Vec::new(),
        read_blocks: Vec::new(),
        stage: Stage::Main,
    }
}

/// Like [`grep`] for all files of a log. Then it finds the older records that only the retained
/// logs still have, so that each record is found once.
///
/// # Errors
///
/// A directory cannot be read.
pub fn grep_with_retained(current: &Path, filter: Filter) -> Result<Grep, ReadError> {
    let files = super::files(current).map_err(ReadError::at(current))?;
    let retained = super::retained(current)?.into_iter().rev();
    Ok(Grep {
        retained: retained.map(|(_, files)| files).collect(),
        ..grep(&files, filter)
    })
}

/// The fields of a header or seal that tell which blocks a file has.
#[derive(serde::Deserialize)]
struct ChainLine {
    seq: u64,
    /// Seals have none.
    time: Option<String>,
}

/// The blocks that were read from a file of the main log.
struct ReadBlocks {
    /// When the file was created. A log that was deleted by hand begins again with block 1.
    created: String,
    after: u64,
    last: u64,
}

/// What a search is reading.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Main,
    /// Copies whose originals were not read.
    Retained,
    /// Copies whose originals were read, or were written during the search.
    Duplicates,
}

/// The iterator of [`grep`]. After an error it continues with the next file.
pub struct Grep {
    files: Opening,
    filter: Filter,
    open: Option<(Arc<Path>, Lines<File>)>,
    /// The files of the retained logs that are still to be read, the last log first. They follow
    /// the main log, because a flood can delete its files during the search.
    retained: Vec<Vec<PathBuf>>,
    read_blocks: Vec<ReadBlocks>,
    stage: Stage,
}

impl Stage {
    /// Notes a line that is not an entry.
    fn advance(&mut self, line: &[u8], read: &mut Vec<ReadBlocks>) {
        if *self != Self::Main {
            if let Some(Copied { time, seq, .. }) = Copied::parse(line) {
                let is_read = |file: &ReadBlocks| {
                    (file.after < seq && seq <= file.last) && file.created <= time
                };
                let is_new = |file: &ReadBlocks| file.last < seq && file.created <= time;
                *self = match read.last().is_some_and(is_new) || read.iter().any(is_read) {
                    true => Self::Duplicates,
                    false => Self::Retained,
                };
            }
            return;
        }
        let Ok(ChainLine { seq, time }) = serde_json::from_slice(line) else {
            return;
        };
        if line.starts_with(br#"{"type":"header","#) {
            read.push(ReadBlocks {
                created: time.unwrap_or_default(),
                after: seq,
                last: seq,
            });
        } else if let Some(file) = read.last_mut() {
            file.last = seq;
        }
    }
}

impl Grep {
    /// Reads the next line, and returns its entry if that matches. So the caller can limit the time
    /// of a search. `None` at the end.
    ///
    /// # Errors
    /// A file cannot be read. The next call continues with the next file.
    pub fn next_line(&mut self) -> Option<Result<Option<Entry>, ReadError>> {
        let Some((path, lines)) = &mut self.open else {
            let Some(opened) = self.files.next() else {
                self.files = Opening::new(&self.retained.pop()?);
                self.stage = Stage::Retained;
                return Some(Ok(None));
            };
            return Some(opened.map(|opened| {
                self.open = Some((opened.path.into(), Lines::new(opened.file, 0)));
                None
            }));
        };
        match lines.next() {
            Ok(None) => self.open = None,
            Ok(Some(line)) if line.shape != Shape::Whole => {}
            Ok(Some(line)) => {
                let text = line.bytes.strip_suffix(b"\n").unwrap_or(line.bytes);
                match Entry::read(path, text) {
                    None => self.stage.advance(text, &mut self.read_blocks),
                    Some(entry)
                        if self.stage != Stage::Duplicates && self.filter.matches(&entry) =>
                    {
                        return Some(Ok(Some(entry)));
                    }
                    Some(_) => {}
                }
            }
            Err(source) => {
                let path = path.to_path_buf();
                self.open = None;
                return Some(Err(ReadError { path, source }));
            }
        }
        Some(Ok(None))
    }
}

impl Iterator for Grep {
    type Item = Result<Entry, ReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            match self.next_line()? {
                Ok(None) => {}
                Ok(Some(entry)) => return Some(Ok(entry)),
                Err(error) => return Some(Err(error)),
            }
        }
    }
}
