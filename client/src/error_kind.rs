//! Maps the errors of a server to types.
//!
//! etcd's protocol tells errors apart only by their messages, which all of its clients compare.
//! Holdfast adds a few messages of its own. So the texts here are part of the wire protocol,
//! and the server must not reword them.

use std::{error::Error, sync::Arc};

use holdfast_proto::{DENIED_HEADER, LIMIT_HEADER};
use tonic::{Code, Status};

/// The cause of an error, where its gRPC code is not specific enough.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ErrorKind {
    /// No connection to the endpoint could be opened.
    Unreachable,
    /// A setting of the client is wrong. The message says which.
    Misconfigured,
    /// The token has expired, or is older than a change of its user.
    StaleToken,
    /// Authentication is enabled, and the request has neither a token nor a user's certificate.
    NoUser,
    /// The user name or the password is wrong.
    WrongPassword,
    /// A login is not possible, because authentication is disabled.
    AuthDisabled,
    /// The user lacks a permission.
    PermissionDenied,
    /// The user that the request names does not exist.
    UserNotFound,
    /// The role that the request names does not exist.
    RoleNotFound,
    /// A user of that name exists already.
    UserExists,
    /// A role of that name exists already.
    RoleExists,
    /// Authentication cannot be enabled, because the user root lacks the role root.
    RootLacksRole,
    /// The requested revision is compacted.
    Compacted,
    /// The member is still starting.
    NotReady,
    /// The member is a learner, which does not serve this RPC.
    Learner,
    /// The member is busy, or a rate limit is reached.
    TooManyRequests,
    /// The request exceeds the size limit of the tenant or of the server.
    RequestTooLarge,
    /// The quota of the tenant or of the user is used up.
    QuotaExceeded,
    /// A disk of the members is full.
    DiskFull,
    /// The tenant's list of revocations has no room for an entry.
    RevocationsFull,
    /// The tenant has no import in progress.
    NotImporting,
    /// The member writes no audit files that could be searched.
    NoAuditFiles,
    /// The request needs a higher format level than the cluster has.
    NotFinalized,
    /// Any other error with the prefix `etcdserver: `, which only a member sends.
    OtherOfMember,
    /// Any other error. It may come from a proxy, or from a broken connection.
    Other,
}

impl ErrorKind {
    /// The kind of a gRPC error.
    pub fn of(status: &Status) -> Self {
        if let Some(LocalError { kind, .. }) = status.source().and_then(|it| it.downcast_ref()) {
            return *kind;
        }
        let Some(message) = status.message().strip_prefix("etcdserver: ") else {
            return Self::Other;
        };
        match message {
            "invalid auth token" | "revision of auth store is old" => Self::StaleToken,
            "user name is empty" => Self::NoUser,
            "authentication failed, invalid user ID or password" => Self::WrongPassword,
            "authentication is not enabled" => Self::AuthDisabled,
            "user name not found" => Self::UserNotFound,
            "role name not found" => Self::RoleNotFound,
            "user name already exists" => Self::UserExists,
            "role name already exists" => Self::RoleExists,
            "root user does not have root role" => Self::RootLacksRole,
            "mvcc: required revision has been compacted" => Self::Compacted,
            "mvcc: database space exceeded" => Self::QuotaExceeded,
            "rpc not supported for learner" => Self::Learner,
            "import: no import is in progress" => Self::NotImporting,
            // Holdfast adds details to the following messages.
            _ if message.contains("writes no audit files") => Self::NoAuditFiles,
            _ if message.starts_with("permission denied") => Self::PermissionDenied,
            _ if message.starts_with("not ready") => Self::NotReady,
            _ if message.starts_with("too many requests") => Self::TooManyRequests,
            _ if message.starts_with("request is too large") => Self::RequestTooLarge,
            _ if message.starts_with("the list of revocations is full") => Self::RevocationsFull,
            _ if message.starts_with("no space left") => Self::DiskFull,
            _ if message.starts_with("this needs format level") => Self::NotFinalized,
            _ => Self::OtherOfMember,
        }
    }

    /// Whether the request may succeed with a new token. A client gets `NoUser` if authentication
    /// was enabled after its first login.
    pub fn needs_login(self) -> bool {
        matches!(self, Self::StaleToken | Self::NoUser)
    }

    /// A status of this kind for an error that arose in the client.
    pub(crate) fn status(self, code: Code, text: String) -> Status {
        let mut status = Status::new(code, &text);
        status.set_source(Arc::new(LocalError { kind: self, text }));
        status
    }
}

/// The source of a status that the client has created. A server cannot forge a source.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
struct LocalError {
    kind: ErrorKind,
    text: String,
}

/// Why Holdfast has refused a request. The message must stay etcd's, so a header has the reason.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum RefusalReason {
    /// The client certificate and the token name different users.
    ConflictingUsers,
    /// The tenant has the alarm NOSPACE.
    NoSpaceAlarm,
    /// A limit of the tenant is reached.
    TenantLimit,
    /// The reason concerns one user, not the whole tenant.
    User,
}

impl RefusalReason {
    /// The reason as a sentence for people.
    pub fn text(status: &Status) -> Option<&str> {
        let mut headers = [DENIED_HEADER, LIMIT_HEADER].into_iter();
        headers.find_map(|name| status.metadata().get(name)?.to_str().ok())
    }

    /// The reason of a gRPC error, if it is one of the known ones.
    pub fn of(status: &Status) -> Option<Self> {
        let text = Self::text(status).unwrap_or_default();
        let has = |part| text.contains(part) || status.message().contains(part);
        if has("certificate and token name different users") {
            Some(Self::ConflictingUsers)
        } else if has("has the alarm NOSPACE") {
            Some(Self::NoSpaceAlarm)
        } else if has("has the limit") {
            Some(Self::TenantLimit)
        } else {
            text.starts_with("user ").then_some(Self::User)
        }
    }
}

/// The error in the `cancel_reason` of a refused watch, which has the format of grpc-go:
/// `rpc error: code = <code> desc = <message>`. The result always has the code FailedPrecondition.
pub fn status_of_cancel_reason(reason: &str) -> Status {
    let parts = reason.split_once("desc = ");
    Status::failed_precondition(parts.map_or(reason, |(_, message)| message))
}
