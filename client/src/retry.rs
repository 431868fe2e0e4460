//! The rule for retries.
//!
//! An error does not always mean that a request had no effect: a member may commit a write, and
//! fail before it responds. A client that sent the write again would execute it twice, and could
//! overwrite what another client wrote in between. So a request is repeated only if it is harmless
//! to execute twice, or if the error proves that it was not executed.

use std::error::Error;

use holdfast_certs::ConnectError;
pub use holdfast_proto::rpc::Retry;
use holdfast_runtime::diagnostics::causes;
use tonic::{Code, Status};

use crate::error_kind::ErrorKind;

/// What an error says about the request that caused it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The request was not executed. Another member, or a later attempt, may execute it.
    NotExecuted,
    /// The member or the connection has failed. The request may have been executed, or still be.
    Unknown,
    /// The request was not executed, and every member would refuse it.
    Refused,
    /// Another attempt would fail, too, but the request may have been executed. For example, its
    /// response was too large.
    Failed,
}

impl Outcome {
    /// The outcome of a request that has failed with `status`.
    pub fn of(status: &Status) -> Self {
        use ErrorKind::{Learner, Misconfigured, NotReady, Other, TooManyRequests, Unreachable};
        let mut causes = causes(status);
        match (ErrorKind::of(status), status.code()) {
            (Unreachable | NotReady | Learner | TooManyRequests, _) => Self::NotExecuted,
            // The channel could not reconnect, so it has sent nothing.
            _ if causes.any(|cause| cause.is::<ConnectError>()) => Self::NotExecuted,
            // The token was rejected, and the client cannot get a new one.
            (Misconfigured, Code::Unauthenticated) => Self::Refused,
            (_, Code::OutOfRange) => Self::Failed,
            // An error of the connection has a source, whatever its code is.
            _ if status.source().is_some() => Self::Unknown,
            (_, Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled) => Self::Unknown,
            // A proxy that loses its member in the middle of a response causes these codes.
            (Other, Code::Internal | Code::Unknown) => Self::Unknown,
            (_, Code::Internal | Code::Unknown | Code::Aborted | Code::DataLoss) => Self::Failed,
            _ => Self::Refused,
        }
    }

    /// Whether the request may be sent again after an attempt with this outcome.
    pub fn permits(self, retry: Retry) -> bool {
        match self {
            Self::NotExecuted => true,
            Self::Unknown => retry == Retry::Safe,
            Self::Refused | Self::Failed => false,
        }
    }

    /// Whether a later attempt may succeed.
    pub fn is_temporary(self) -> bool {
        self.permits(Retry::Safe)
    }

    /// Whether the request may have had its effect in spite of the error.
    pub fn may_have_executed(self) -> bool {
        matches!(self, Self::Unknown | Self::Failed)
    }
}

#[cfg(test)]
mod tests {
    use std::{io, sync::Arc};

    use super::*;

    #[test]
    fn a_write_is_repeated_only_after_an_error_that_proves_it_was_not_executed() {
        use Outcome::{Failed, NotExecuted, Refused, Unknown};
        let mut reset = Status::permission_denied("");
        reset.set_source(Arc::new(io::Error::other("reset")));
        let unsent = Status::from_error(Box::new(ConnectError::NoHttp2(String::new())));
        // A member also sends this error if the quarantine began during the request.
        let quarantine = "etcdserver: the tenant is in quarantine on this member";
        for (status, expected) in [
            (unsent, NotExecuted),
            (Status::unavailable("etcdserver: not ready: x"), NotExecuted),
            (Status::already_exists(""), Refused),
            (Status::permission_denied(""), Refused),
            (reset, Unknown),
            (
                Status::unavailable("etcdserver: request timed out"),
                Unknown,
            ),
            (Status::unavailable(quarantine), Unknown),
            (Status::deadline_exceeded(""), Unknown),
            (Status::cancelled(""), Unknown),
            (Status::unknown(""), Unknown),
            (Status::internal(""), Unknown),
            (Status::internal("etcdserver: any text"), Failed),
            (Status::out_of_range(""), Failed),
        ] {
            assert_eq!(Outcome::of(&status), expected, "{status}");
            assert_eq!(expected.permits(Retry::Unsafe), expected == NotExecuted);
        }
    }
}
