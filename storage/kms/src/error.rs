//! The error of all operations.

use aws_lc_rs::error::Unspecified;
use std::{error::Error, fmt::Display};

/// Enough for the resource name of a cloud provider's key, or for an error that contains one.
const FOREIGN_CHARACTERS_MAX: usize = 400;

/// Why a key was not wrapped or unwrapped. The message names the sources, and has no secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct KmsError {
    message: String,
    is_transient: bool,
}

impl KmsError {
    /// Whether a retry may succeed: the service is sealed or stopped, or the token is missing or
    /// expired.
    pub fn is_transient(&self) -> bool {
        self.is_transient
    }

    pub(crate) fn new(is_transient: bool, message: impl Display) -> Self {
        Self {
            message: message.to_string(),
            is_transient,
        }
    }

    pub(crate) fn permanent(message: impl Display) -> Self {
        Self::new(false, message)
    }

    pub(crate) fn transient(message: impl Display) -> Self {
        Self::new(true, message)
    }

    pub(crate) fn connection(error: impl Error) -> Self {
        Self::transient(root_cause(&error)).context("the connection failed")
    }

    pub(crate) fn damaged() -> Self {
        Self::permanent("the wrapped key is damaged")
    }

    pub(crate) fn context(self, context: impl Display) -> Self {
        Self::new(self.is_transient, format!("{context}: {self}"))
    }
}

impl From<Unspecified> for KmsError {
    fn from(_: Unspecified) -> Self {
        Self::permanent("the cryptographic library failed")
    }
}

pub(crate) fn root_cause(error: &dyn Error) -> String {
    error.source().map_or_else(|| error.to_string(), root_cause)
}

/// Makes text from a service or a wrapped key safe for logs and terminals.
pub(crate) fn printable(text: &str) -> String {
    let words = text.split(|character: char| !character.is_ascii_graphic());
    let words: Vec<_> = words.filter(|word| !word.is_empty()).collect();
    words
        .join(" ")
        .chars()
        .take(FOREIGN_CHARACTERS_MAX)
        .collect()
}
