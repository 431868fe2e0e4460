//! The conditions of a search.

use std::{fmt, str::FromStr};

use super::{
    entry::{Entry, Kind, Text},
    key_filter::KeyFilter,
    owner::Owner,
};
use crate::{record::OutcomeClass, rules::Pattern};

/// Conditions that a request must meet; all given ones must match. An empty filter matches every
/// request.
#[derive(Clone, Debug, Default)]
pub struct Filter {
    /// The authenticated user.
    pub principal: Option<NamePattern>,
    /// The RPC: `KV/Put`, `KV/*`.
    pub rpc: Option<NamePattern>,
    /// The tenant's name.
    pub tenant: Option<NamePattern>,
    /// The tenant that searches, if it may only see its own records.
    pub owner: Option<Owner>,
    /// The outcome. Begin records have none and do not match.
    pub outcome: Option<OutcomeFilter>,
    /// Earliest time.
    pub since: Option<TimePrefix>,
    /// Latest time.
    pub until: Option<TimePrefix>,
    /// The request may concern these keys.
    pub keys: Option<KeyFilter>,
    /// Serial number of the client's certificate, in lower-case hexadecimal digits.
    pub certificate: Option<String>,
    /// An additional condition, for callers that know what the RPCs mean. This crate does not.
    pub predicate: Option<fn(&Entry) -> bool>,
}

impl Filter {
    /// Returns a matching entry as the owner may read it.
    pub(super) fn select(&self, entry: Entry) -> Option<Entry> {
        let entry = match &self.owner {
            Some(owner) => owner.view(entry)?,
            None => entry,
        };
        self.matches(&entry).then_some(entry)
    }

    /// Whether the filter's period includes any time from `from` to `to`.
    pub fn overlaps(&self, from: &str, to: &str) -> bool {
        let (since, until) = (self.since.as_ref(), self.until.as_ref());
        since.is_none_or(|since| *to >= *since.0)
            && until.is_none_or(|until| *from <= *until.0 || from.starts_with(&until.0))
    }

    /// Whether an entry is a request that meets all conditions.
    fn matches(&self, entry: &Entry) -> bool {
        let has_serial = |wanted: &String| {
            let serial = entry.certificate.as_ref();
            serial.is_some_and(|serial| {
                serial.trim_start_matches('0') == wanted.trim_start_matches('0')
            })
        };
        let name_matches = |pattern: &Option<NamePattern>, name: &Option<Text>| match pattern {
            None => true,
            Some(pattern) => pattern.matches(name.as_ref()),
        };
        entry.kind == Kind::Rpc
            && name_matches(&self.principal, &entry.principal)
            && name_matches(&self.rpc, &entry.rpc)
            && name_matches(&self.tenant, &entry.tenant)
            && match self.outcome {
                None => true,
                Some(OutcomeFilter::Class(class)) => entry.class.as_deref() == Some(class.name()),
                Some(OutcomeFilter::Code(code)) => entry.outcome.as_deref() == Some(code),
            }
            && self.certificate.as_ref().is_none_or(has_serial)
            && self.overlaps(&entry.time, &entry.time)
            && self.keys.as_ref().is_none_or(|keys| keys.may_match(entry))
            && self.predicate.is_none_or(|predicate| predicate(entry))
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
    /// The name of a status code, such as `PermissionDenied`.
    Code(&'static str),
}

impl OutcomeFilter {
    /// Reads the name of a class, or one of the names in `codes`.
    ///
    /// # Errors
    /// The text is neither.
    pub fn parse(text: &str, codes: &[&'static str]) -> Result<Self, FilterError> {
        let classes = [OutcomeClass::Ok, OutcomeClass::Denied, OutcomeClass::Failed];
        if let Some(class) = classes.into_iter().find(|class| class.name() == text) {
            return Ok(Self::Class(class));
        }
        let code = codes.iter().copied().find(|code| *code == text);
        code.map(Self::Code).ok_or(FilterError::Outcome)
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
