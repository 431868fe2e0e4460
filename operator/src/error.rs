//! Why a reconciliation failed.

use holdfast_certs::{IssueError, TlsError};
use holdfast_runtime::diagnostics::with_causes;

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

/// Why a reconciliation failed. It is retried with a back-off.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("a request to Kubernetes failed: {}", kubernetes_message(.0))]
    Kubernetes(Box<kube::Error>),
    #[error("a request to the Holdfast cluster failed: {0}")]
    Holdfast(#[from] holdfast_client::Error),
    #[error(transparent)]
    Issue(#[from] IssueError),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error("an object is malformed: {0}")]
    Json(#[from] serde_json::Error),
    #[error("waiting for the Job {0}, which opens the backup")]
    JobPending(String),
    /// The object is invalid, or waits for something. `reason` is that of its condition.
    #[error("{message}")]
    Blocked {
        reason: &'static str,
        message: String,
    },
}

impl Error {
    pub(crate) fn blocked(reason: &'static str, message: impl Into<String>) -> Self {
        Self::Blocked {
            reason,
            message: message.into(),
        }
    }

    /// The reason for a condition, in upper camel case.
    pub(crate) fn reason(&self) -> &'static str {
        match self {
            Self::Kubernetes(_) => "KubernetesRequestFailed",
            Self::Holdfast(_) => "ClusterRequestFailed",
            Self::Issue(_) | Self::Tls(_) => "CertificateFailed",
            Self::JobPending(_) => "OpeningBackup",
            Self::Json(_) => "Invalid",
            Self::Blocked { reason, .. } => reason,
        }
    }

    /// The text for the author of a Tenant. Other texts can name objects of other namespaces.
    pub(crate) fn public_message(&self) -> String {
        match self {
            Self::Blocked { message, .. } => message.clone(),
            _ => "A step failed and is retried. The operator's log has the cause.".to_owned(),
        }
    }

    /// The HTTP status with which Kubernetes refused a request.
    pub(crate) fn http_status(&self) -> Option<u16> {
        match self {
            Self::Kubernetes(error) => match &**error {
                kube::Error::Api(status) => Some(status.code),
                _ => None,
            },
            _ => None,
        }
    }
}

impl From<kube::Error> for Error {
    fn from(error: kube::Error) -> Self {
        Self::Kubernetes(Box::new(error))
    }
}

/// The library's own text includes the `Debug` form of the response.
fn kubernetes_message(error: &kube::Error) -> String {
    match error {
        kube::Error::Api(status) => status.message.clone(),
        other => with_causes(other),
    }
}
