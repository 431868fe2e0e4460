//! A failed request as sentences for the user.

use std::error::Error;

use crate::{ErrorKind, Outcome};
use holdfast_runtime::diagnostics::root_cause;
use tonic::{Code, Status};

use crate::status::escape;

/// Whether the member or the connection has failed, and not the request.
pub fn is_member_failure(status: &Status) -> bool {
    status.code() == Code::Unavailable || Outcome::of(status) == Outcome::Unknown
}

/// Whether a member has answered, but accepts neither the user's token nor the password.
pub(super) fn is_user_refused(status: &Status) -> bool {
    let kind = ErrorKind::of(status);
    kind.needs_login() || matches!(kind, ErrorKind::WrongPassword | ErrorKind::PermissionDenied)
}

/// Why something cannot be shown or done, as sentences for the user.
#[derive(Debug, Clone)]
pub struct Problem(pub String);

impl From<&str> for Problem {
    fn from(text: &str) -> Self {
        Self(text.to_owned())
    }
}

impl From<Status> for Problem {
    fn from(status: Status) -> Self {
        let kind = ErrorKind::of(&status);
        let message = status.message().trim_start_matches("etcdserver: ");
        let cause = status.source().map(root_cause);
        let cause = escape::message(cause.as_deref().unwrap_or(message));
        Self(match status.code() {
            Code::PermissionDenied => "Your user is not permitted to do this.".to_owned(),
            Code::Unimplemented => "Only Holdfast offers this; this server does not.".to_owned(),
            _ if kind.needs_login() || kind == ErrorKind::WrongPassword => format!(
                "The cluster does not accept your login ({cause}). Run the command again, \
                 with --user or with the certificate of a user."
            ),
            Code::DeadlineExceeded => "There is no answer in time.".to_owned(),
            _ if is_member_failure(&status) && kind != ErrorKind::NotReady => {
                format!("There is no answer: {cause}.")
            }
            _ => format!("The server says: {cause}."),
        })
    }
}
