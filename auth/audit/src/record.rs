//! Contents of an audit record.
//!
//! There is no field for values, passwords or tokens.

use std::{
    net::SocketAddr,
    time::{Duration, SystemTime},
};

/// The caller of a request and its address.
#[derive(Clone, Copy, Debug)]
pub struct Subject<'a> {
    /// Name of the tenant that the request is for.
    pub tenant: &'a str,
    /// Number of the tenant; none for `default`. Another tenant can get it after a restore.
    pub tenant_id: Option<u32>,
    /// Identity of the tenant; none for `default`.
    pub tenant_uid: Option<u128>,
    /// Authenticated name of the user; none if unauthenticated.
    pub principal: Option<&'a str>,
    /// How the principal was authenticated.
    pub auth: AuthMethod,
    /// Serial number of the connection's client certificate, even if a token names the principal.
    pub certificate: Option<&'a str>,
    /// Remote address; none for unix sockets.
    pub source: Option<SocketAddr>,
    /// Whether the RPC is only for administrators of the platform. Such records have their own
    /// share of the protected space.
    pub is_platform_call: bool,
}

/// How a caller was authenticated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum AuthMethod {
    /// Not at all.
    None,
    /// By a client certificate.
    Certificate,
    /// By a token of this cluster.
    Token,
    /// By a token of an external issuer.
    External,
}

impl AuthMethod {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Certificate => "certificate",
            Self::Token => "token",
            Self::External => "external",
        }
    }
}

/// The part of a record that is known when the request arrives.
#[derive(Clone, Copy, Debug)]
pub struct Record<'a> {
    /// Time of arrival (begin) or response (end).
    pub time: SystemTime,
    /// ID of the request, in all its records. It is random, because a counter would show a tenant
    /// how many calls other tenants make.
    pub id: u64,
    /// Keys and ranges of the request, from [`crate::Plan::keys`].
    pub keys: &'a crate::Keys,
    /// What else the request names: a user, a role, a lease or a member. Truncated to 2,048 bytes.
    pub object: Option<&'a str>,
    /// Size of the request message.
    pub request_bytes: u64,
    /// What an administrator of the platform does to a tenant.
    pub action: Option<&'a PlatformAction>,
}

/// The part of a platform administrator's record that the affected tenant may read.
#[derive(Clone, Debug)]
pub struct PlatformAction {
    /// The UID of that tenant; none if all tenants are affected.
    pub target: Option<u128>,
    /// What is done. It must say nothing about other tenants.
    pub text: String,
}

impl PlatformAction {
    /// The `target` in a record that affects all tenants.
    pub(crate) const ALL_TENANTS: &str = "*";
}

/// How a request ended.
#[derive(Clone, Copy, Debug)]
pub struct End<'a> {
    /// Outcome of the request.
    pub outcome: Outcome<'a>,
    /// Store revision in the response, if it has one.
    pub revision: Option<i64>,
    /// Time from the request's arrival to its response.
    pub duration: Duration,
}

/// Outcome of a request. Reasons are truncated to 256 bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome<'a> {
    /// The request was carried out.
    Ok,
    /// Refused because the caller is unauthenticated or lacks permission. (For callers without a
    /// user name, etcd returns `InvalidArgument`.)
    Denied {
        /// Name of the gRPC status code, such as `PermissionDenied`.
        code: &'static str,
        /// Message of the gRPC status.
        reason: &'a str,
    },
    /// Refused or failed for any other reason.
    Failed {
        /// Name of the gRPC status code, such as `PermissionDenied`.
        code: &'static str,
        /// Message of the gRPC status.
        reason: &'a str,
    },
}

impl Outcome<'_> {
    /// The class that rules and filters match.
    pub fn class(&self) -> OutcomeClass {
        match self {
            Self::Ok => OutcomeClass::Ok,
            Self::Denied { .. } => OutcomeClass::Denied,
            Self::Failed { .. } => OutcomeClass::Failed,
        }
    }
}

/// Classes of outcomes, for rules and filters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OutcomeClass {
    /// Carried out.
    Ok,
    /// Refused because the caller is unauthenticated or lacks permission.
    Denied,
    /// Refused or failed for any other reason.
    Failed,
}

impl OutcomeClass {
    /// The name in records and rules.
    pub fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Denied => "denied",
            Self::Failed => "failed",
        }
    }
}
