//! The conditions of a search.

use std::{fmt, str::FromStr};

use time::{OffsetDateTime, format_description::well_known::Rfc3339};

use super::{
    entry::{Entry, Kind, Text},
    key_filter::KeyFilter,
    owner::Owner,
};
use crate::{chain::NodeIdentity, record::OutcomeClass, rules::Pattern};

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
    /// Returns a matching entry as the owner may read it. `writer` is from the header of its file.
    pub(super) fn select(&self, entry: Entry, writer: Option<&NodeIdentity>) -> Option<Entry> {
        let entry = match &self.owner {
            Some(owner) => owner.view(entry, writer)?,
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
        self.certificate.as_ref().is_none_or(has_serial) && self.matches_but_for_certificate(entry)
    }

    pub(super) fn matches_but_for_certificate(&self, entry: &Entry) -> bool {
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
            && self.overlaps(&entry.time, &entry.time)
            && self.keys.as_ref().is_none_or(|keys| keys.may_match(entry))
            && self.predicate.is_none_or(|predicate| predicate(entry))
    }
}

/// A name, or a prefix followed by `*`. The empty pattern matches records without a name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamePattern(Pattern);

impl NamePattern {
    /// Checks that the pattern matches one of the RPCs in `known`.
    ///
    /// # Errors
    /// A message with the nearest name.
    pub fn check_rpc(&self, known: &[String]) -> Result<(), String> {
        self.0.check_rpc(known)
    }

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
        const EARLIEST: &str = "0000-01-01T00:00:00.000000Z";
        /// The lengths of a text that ends with a whole field or within the fraction.
        const LENGTHS: [usize; 13] = [4, 7, 10, 13, 16, 19, 21, 22, 23, 24, 25, 26, 27];
        // Without a fraction, a time matches the whole second.
        let text = match text.strip_suffix('Z') {
            Some(short) if text.len() < EARLIEST.len() => short,
            _ => text,
        };
        // Times are compared as text, so only the form that records have is valid.
        let fits = |(byte, earliest): (u8, u8)| {
            byte == earliest || byte.is_ascii_digit() && earliest.is_ascii_digit()
        };
        if !LENGTHS.contains(&text.len()) || !text.bytes().zip(EARLIEST.bytes()).all(fits) {
            return Err(FilterError::Time);
        }
        let start = [text, &EARLIEST[text.len()..]].concat();
        OffsetDateTime::parse(&start, &Rfc3339).map_err(|_| FilterError::Time)?;
        Ok(Self(text.to_owned()))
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
    #[error(
        "expected a time such as 2026-11-20T10:15:00Z (UTC), or its first fields, such as 2026-11"
    )]
    Time,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_that_no_record_can_have_is_refused() {
        for valid in [
            "2028",
            "2028-02-29",
            "2028-02-29T23Z",
            "2028-02-29T23:59:59.5",
        ] {
            assert!(valid.parse::<TimePrefix>().is_ok(), "{valid}");
        }
        for invalid in [
            "2027-1",
            "2027-01-",
            "2027-13",
            "2027-02-29",
            "2027-31-01",
            "2027-01-08T24",
            "2027-01-08T9",
            "2027-01-08T10:60",
            "2027-01-08 10:00",
            "2027-01-08T10:00:00+01:00",
        ] {
            assert_eq!(
                invalid.parse::<TimePrefix>(),
                Err(FilterError::Time),
                "{invalid}"
            );
        }
    }
}
