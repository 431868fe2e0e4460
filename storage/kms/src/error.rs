//! The error of all operations.

use aws_lc_rs::error::Unspecified;
use holdfast_runtime::diagnostics::root_cause;
use std::{error::Error, fmt::Display};

/// The maximum length of text from a service in a message. It is enough for the resource name of a
/// cloud provider's key, or for an error that contains one.
const UNTRUSTED_TEXT_CHARS_MAX: usize = 400;

/// Why a key was not wrapped or unwrapped. The message names the sources, and has no secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct KmsError {
    message: String,
    persistence: Persistence,
}

/// Whether a failure ends by itself, from the most to the least likely.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Persistence {
    Transient,
    Uncertain,
    Permanent,
}

impl KmsError {
    /// Whether a retry may succeed: the service is sealed or stopped, or the token is missing or
    /// expired.
    pub fn is_transient(&self) -> bool {
        self.persistence == Persistence::Transient
    }

    /// Whether a working source has answered that the key is wrong, deleted or retired. One such
    /// answer is no proof: a request may be throttled, or a file half written. A missing file is
    /// neither transient nor permanent: its path may be wrong, or its disk may be mounted later.
    pub fn is_permanent(&self) -> bool {
        self.persistence == Persistence::Permanent
    }

    pub(crate) fn uncertain(message: impl Display) -> Self {
        Self {
            message: message.to_string(),
            persistence: Persistence::Uncertain,
        }
    }

    /// The failure of several attempts, of which one success would have been enough.
    pub(crate) fn of_all(failures: &[Self], message: String) -> Self {
        let min_persistence = failures.iter().map(|failure| failure.persistence).min();
        Self {
            message,
            persistence: min_persistence.unwrap_or(Persistence::Permanent),
        }
    }

    pub(crate) fn new(is_transient: bool, message: impl Display) -> Self {
        Self {
            message: message.to_string(),
            persistence: match is_transient {
                true => Persistence::Transient,
                false => Persistence::Permanent,
            },
        }
    }

    pub(crate) fn permanent(message: impl Display) -> Self {
        Self::new(false, message)
    }

    pub(crate) fn transient(message: impl Display) -> Self {
        Self::new(true, message)
    }

    pub(crate) fn connection(error: impl Error + 'static) -> Self {
        Self::transient(root_cause(&error)).context("the connection failed")
    }

    pub(crate) fn damaged() -> Self {
        Self::permanent("the wrapped key is damaged")
    }

    pub(crate) fn context(self, context: impl Display) -> Self {
        Self {
            message: format!("{context}: {self}"),
            ..self
        }
    }
}

impl From<Unspecified> for KmsError {
    fn from(_: Unspecified) -> Self {
        Self::permanent("the cryptographic library failed")
    }
}

/// Makes text from a service or a wrapped key safe for logs and terminals.
pub(crate) fn printable(text: &str) -> String {
    let words = text.split(|character: char| !character.is_ascii_graphic());
    let words: Vec<_> = words.filter(|word| !word.is_empty()).collect();
    words
        .join(" ")
        .chars()
        .take(UNTRUSTED_TEXT_CHARS_MAX)
        .collect()
}
