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
    }
}

/// The iterator of [`grep`]. After an error it continues with the next file.
pub struct Grep {
    files: Opening,
    filter: Filter,
    open: Option<(Arc<Path>, Lines<File>)>,
}

impl Grep {
    /// Reads the next line, and returns its entry if that matches. `None` at the end.
    ///
    /// # Errors
    /// A file cannot be read. The next call continues with the next file.
    fn next_line(&mut self) -> Option<Result<Option<Entry>, ReadError>> {
        let Some((path, lines)) = &mut self.open else {
            let opened = self.files.next()?;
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
                let entry = Entry::read(path, text);
                return Some(Ok(entry.filter(|entry| self.filter.matches(entry))));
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
