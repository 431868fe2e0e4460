//! The error of a call.

use tonic::{Code, Status};

use crate::{error_kind::ErrorKind, retry::Outcome};

/// An error of any type.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Why a call has failed, by the step at which it failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An endpoint, a TLS file or the credentials cannot be used. Nothing was sent.
    #[error("{0}")]
    Settings(BoxError),
    /// The connection or the login has failed. The request was not executed.
    #[error("{}", .0.message())]
    Connect(Status),
    /// The request has failed.
    #[error("{}", .0.message())]
    Request(#[from] Status),
}

impl Error {
    pub(crate) fn settings(error: impl Into<BoxError>) -> Self {
        Self::Settings(error.into())
    }

    /// The gRPC code, such as `NotFound` for a tenant that does not exist.
    pub fn code(&self) -> Code {
        match self {
            Self::Settings(_) => Code::InvalidArgument,
            Self::Connect(status) | Self::Request(status) => status.code(),
        }
    }

    /// The cause, where the code is not specific enough.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Settings(_) => ErrorKind::Misconfigured,
            Self::Connect(status) | Self::Request(status) => ErrorKind::of(status),
        }
    }

    /// Whether the request may have been executed, and whether another attempt may succeed.
    pub fn outcome(&self) -> Outcome {
        match self {
            Self::Request(status) => Outcome::of(status),
            // The member limits logins, so they must not be repeated at once.
            Self::Connect(_) if self.kind() == ErrorKind::TooManyRequests => Outcome::Refused,
            Self::Connect(status) if Outcome::of(status).is_temporary() => Outcome::NotExecuted,
            // A wrong password fails at every member, and each attempt counts towards a lock-out.
            Self::Connect(_) | Self::Settings(_) => Outcome::Refused,
        }
    }
}

impl From<Error> for Status {
    fn from(error: Error) -> Status {
        match error {
            Error::Connect(status) | Error::Request(status) => status,
            Error::Settings(_) => error.kind().status(error.code(), error.to_string()),
        }
    }
}
