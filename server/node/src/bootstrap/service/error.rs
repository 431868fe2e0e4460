//! The errors of a discovery through a service, and the quoting of the service's texts in them.

use holdfast_config::ConfigError;
use std::io;

/// Maximum characters of a text from the service in a message.
const QUOTED_CHARS_MAX: usize = 200;

/// Why the discovery service does not yield a cluster for this member. No message has the token.
#[derive(Debug, thiserror::Error)]
pub enum ServiceError {
    /// The settings for the service are unsafe or cannot be used.
    #[error("{0}")]
    Settings(String),
    /// The TLS files for the service cannot be loaded.
    #[error("{0}")]
    Tls(String),
    /// This member or a registered one has unsuitable peer URLs.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The runtime for the client cannot be started.
    #[error("cannot start a runtime: {0}")]
    Runtime(#[from] io::Error),
    /// The service refuses a request, and a retry would not help.
    #[error("{0}")]
    Refused(String),
    /// The token has no size.
    #[error(
        "the service does not know the token: check --discovery-token, or create a token with \
         `holdfastctl discovery create`"
    )]
    UnknownToken,
    /// The size or a registration is invalid.
    #[error("the key /_etcd/registry/<token>/{key} is invalid: {reason}. Create a new token")]
    Invalid {
        /// The key, relative to the token.
        key: String,
        /// What is wrong with its value.
        reason: String,
    },
    /// Another registration has this member's name or one of its URLs.
    #[error(
        "{0}. Give each member its own --name and --initial-advertise-peer-urls. If this member \
         registered with other settings before, use those again or create a new token"
    )]
    Taken(String),
    /// The cluster is complete without this member.
    #[error(
        "the cluster is full: its {size} members registered before this one. To join it, add this \
         member (`etcdctl member add`) and start it with the printed settings instead of \
         --discovery-token and --discovery-endpoints"
    )]
    Full {
        /// The size of the cluster.
        size: usize,
    },
}

/// Shortens a text from the service, and removes what could forge a log line.
pub(super) fn sanitize(text: &str) -> String {
    let printable = |c: char| if c.is_control() { '?' } else { c };
    text.chars().take(QUOTED_CHARS_MAX).map(printable).collect()
}
