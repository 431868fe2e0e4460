//! Errors that end the program: an exit code and a message.

use std::{error::Error as _, io};

use holdfast_client::{Error, ErrorKind};
use holdfast_runtime::diagnostics::root_cause;
use tonic::{Code, Status};

use crate::{output::printable, refusal};

/// The exit codes of etcdctl.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    /// The request failed, or the command line has an unknown command or flag.
    Error = 1,
    /// No endpoint could be reached.
    BadConnection = 2,
    /// A line of a transaction or an interactive watch that cannot be parsed.
    InvalidInput = 3,
    /// A known flag with a value that is not supported.
    BadFeature = 4,
    /// A watch or a snapshot ended early.
    Interrupted = 5,
    /// Standard output cannot be written.
    Io = 6,
    /// An audit log is valid up to its last checkpoint, but has unsigned lines after it.
    NotAllSigned = 7,
    /// `status` found problems, none of which is critical.
    Warnings = 8,
    /// `access diff` found differences.
    Differences = 9,
    /// The answer of `can-i` is no.
    NotAllowed = 10,
    /// Wrong number or type of arguments.
    BadArguments = 128,
    /// The reader of standard output has closed it. Shells report this code for a program killed by
    /// SIGPIPE.
    BrokenPipe = 141,
}

/// The reason why the program fails.
#[derive(Debug, thiserror::Error)]
#[error("{}", text.as_deref().unwrap_or_default())]
pub struct Failure {
    exit: Exit,
    text: Option<String>,
    /// Lines that are printed after `text`. They are separate, so that `text` matches etcdctl's.
    advice: String,
    /// The exit code of a command that this program has run. It replaces `exit`.
    child_code: Option<u8>,
    /// The cause, if an RPC has failed.
    pub(crate) kind: ErrorKind,
}

impl Failure {
    /// An error with a message for the user.
    pub fn new(exit: Exit, text: impl Into<String>) -> Failure {
        Failure {
            text: Some(printable_lines(&text.into())),
            ..Failure::reported(exit)
        }
    }

    /// An error whose message has already been printed.
    pub(crate) fn reported(exit: Exit) -> Failure {
        Failure {
            exit,
            text: None,
            advice: String::new(),
            child_code: None,
            kind: ErrorKind::Other,
        }
    }

    /// The failure of a command that this program has run, whose exit code is passed on.
    pub(crate) fn from_child(code: u8, text: String) -> Failure {
        Failure {
            child_code: Some(code),
            ..Failure::new(Exit::Error, text)
        }
    }

    /// The number with which the process exits.
    pub(crate) fn code(&self) -> u8 {
        self.child_code.unwrap_or(self.exit as u8)
    }

    /// A failed RPC, with the server's message.
    pub(crate) fn rpc(exit: Exit, status: &Status) -> Failure {
        let exit = match is_local(status) {
            true => Exit::BadConnection,
            false => exit,
        };
        Failure {
            kind: ErrorKind::of(status),
            advice: refusal::advice(status),
            ..Failure::new(exit, status_text(status))
        }
    }

    /// The same error, followed by these whole lines.
    pub(crate) fn with_advice(self, advice: impl Into<String>) -> Failure {
        Failure {
            advice: advice.into(),
            ..self
        }
    }

    /// The lines to print after the text, if any.
    pub(crate) fn advice(&self) -> &str {
        &self.advice
    }

    /// The exit code of the process.
    pub fn exit(&self) -> Exit {
        self.exit
    }

    /// The text to print after `Error: `; `None` if it has already been printed.
    pub fn text(&self) -> Option<&str> {
        self.text.as_deref()
    }

    /// The same error with its message replaced by `wrap`.
    pub(crate) fn map_text(self, wrap: impl FnOnce(&str) -> String) -> Failure {
        Failure {
            text: self.text.map(|text| wrap(&text)),
            ..self
        }
    }

    /// The same error with another exit code, except that `BadConnection` is kept.
    pub(crate) fn with_exit(self, exit: Exit) -> Failure {
        match self.exit {
            Exit::BadConnection => self,
            _ => Failure { exit, ..self },
        }
    }
}

impl From<io::Error> for Failure {
    /// For standard output only; errors of other files are created with the file name.
    fn from(error: io::Error) -> Failure {
        match error.kind() {
            io::ErrorKind::BrokenPipe => Failure::reported(Exit::BrokenPipe),
            _ => Failure::new(
                Exit::Io,
                format!("cannot write to standard output: {error}"),
            ),
        }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        match error {
            Error::Settings(cause) => match cause.downcast() {
                // The password prompt has failed.
                Ok(failure) => *failure,
                Err(cause) => Failure::new(Exit::BadArguments, cause.to_string()),
            },
            Error::Connect(status) => Failure::rpc(Exit::BadConnection, &status),
            Error::Request(status) => Failure::rpc(Exit::Error, &status),
        }
    }
}

/// Whether the message of the status is the client's own text about an endpoint or a flag.
pub(crate) fn is_local(status: &Status) -> bool {
    matches!(
        ErrorKind::of(status),
        ErrorKind::Misconfigured | ErrorKind::Unreachable
    )
}

/// The text that etcdctl prints for a gRPC status: the message alone for etcd's own errors, the
/// format of grpc-go for others.
pub(crate) fn status_text(status: &Status) -> String {
    if is_local(status) {
        printable_lines(status.message())
    } else if ErrorKind::of(status) != ErrorKind::Other {
        printable(status.message())
    } else if status.code() == Code::DeadlineExceeded {
        DEADLINE.to_owned()
    } else {
        let mut text = format!(
            "rpc error: code = {:?} desc = {}",
            status.code(),
            status.message()
        );
        // Only the innermost cause says why a connection failed, such as a TLS alert.
        if let Some(cause) = status.source().map(root_cause) {
            text = format!("{text}: {cause}");
        }
        printable(&text)
    }
}

/// Escapes control characters other than line breaks: an error may quote what a server has sent.
fn printable_lines(text: &str) -> String {
    let lines: Vec<String> = text.split('\n').map(printable).collect();
    lines.join("\n")
}

/// etcdctl's message for an exceeded command timeout.
pub(crate) const DEADLINE: &str = holdfast_client::DEADLINE_EXCEEDED;
