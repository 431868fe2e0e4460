//! The error of the benchmarks that start servers.

use crate::{
    grpc::CallError, load::LoadError, requests::REQUEST_TIMEOUT, server_process::ServerError,
    tls::ConnectError,
};
use holdfast_certs::IssueError;

/// The reason why a benchmark or one of its steps failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BenchError {
    #[error("unknown name `{0}`; expected one of: {1}")]
    UnknownName(String, String),
    #[error(transparent)]
    Load(#[from] LoadError),
    #[error("{name}: {what}")]
    Unhealthy { name: &'static str, what: String },
    #[error("cannot write JSON: {0}")]
    Json(#[from] serde_json::Error),
    #[error(transparent)]
    Server(#[from] ServerError),
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("cannot make certificates: {0}")]
    Certificates(#[from] IssueError),
    #[error("holdfastctl {command}: {message}")]
    Ctl { command: String, message: String },
    #[error("the watch was canceled: {0}")]
    Canceled(String),
    #[error("no response within {} s", REQUEST_TIMEOUT.as_secs())]
    Timeout,
    #[error("a client thread panicked")]
    Panicked,
}

pub(crate) type Result<T = (), E = BenchError> = std::result::Result<T, E>;
