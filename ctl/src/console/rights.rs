//! The rights of the console's user, as far as the server reports them.
//!
//! Pages use the rights to send only requests that will be permitted. Probing would fill the audit
//! log with denials, and raise alerts. Holdfast has the RPCs WhoAmI and CanI. For etcd, the rights
//! are derived from the user's roles.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use futures::{StreamExt, TryStreamExt, stream};
use holdfast_client::ErrorKind;
use holdfast_client::status::is_member_failure;
use holdfast_proto::{
    admin::{CanIRequest, WhoAmIRequest, WhoAmIResponse},
    authpb::{Permission, permission::Type},
    etcdserverpb as pb,
};
use parking_lot::Mutex;
use tonic::{Code, Status};

use crate::console::{
    cluster::{Cluster, Problem, call},
    span::{KeySpan, merge},
};

pub(crate) const ROOT_ROLE: &str = "root";
pub(crate) const PLATFORM_ROLE: &str = "holdfast:platform-admin";
pub(crate) const AUDITOR_ROLE: &str = "holdfast:auditor";
pub(crate) const MONITORING_ROLE: &str = "holdfast:monitoring";
pub(crate) const DEFAULT_TENANT: &str = "default";

/// How long the rights are used before they are read again.
const MAX_AGE: Duration = Duration::from_secs(3);
/// Maximum roles of one user that are read. This is Holdfast's limit.
const MAX_ROLES: usize = 1_000;
/// Maximum ranges of one user that are kept.
const MAX_RANGES: usize = 10_000;
/// The uncovered ranges in one response of CanI.
const RANGES_PER_RESPONSE: usize = 100;
/// Requests in flight for a list of users, roles or leases.
pub(crate) const CONCURRENT_REQUESTS: usize = 8;

/// The rights of one user.
#[derive(Debug, Clone, Default)]
pub(crate) struct Rights {
    /// `None` on etcd, and for other users than the console's.
    pub(crate) identity: Option<WhoAmIResponse>,
    /// The user has the role `root`, or authentication is off.
    pub(crate) is_admin: bool,
    pub(crate) is_auth_off: bool,
    /// The server does not report the user's roles. Pages then send their requests regardless.
    pub(crate) is_unknown: bool,
    pub(crate) roles: Vec<String>,
    pub(crate) readable: Vec<KeySpan>,
    pub(crate) writable: Vec<KeySpan>,
}

impl Rights {
    fn unlimited() -> Self {
        Self {
            readable: vec![KeySpan::prefix(b"")],
            writable: vec![KeySpan::prefix(b"")],
            ..Self::default()
        }
    }

    fn admin() -> Self {
        Self {
            is_admin: true,
            ..Self::unlimited()
        }
    }

    /// Asks Holdfast for the ranges of a user with these roles. An empty name means the caller.
    pub(crate) async fn ask(
        cluster: &Cluster,
        user: &str,
        roles: Vec<String>,
    ) -> Result<Self, Status> {
        if roles.iter().any(|role| role == ROOT_ROLE) {
            return Ok(Self {
                roles,
                ..Self::admin()
            });
        }
        let readable = permitted_spans(cluster, user, Type::Read).await?;
        let writable = permitted_spans(cluster, user, Type::Write).await?;
        Ok(Self {
            roles,
            readable,
            writable,
            ..Self::default()
        })
    }

    /// Reads the roles of a user, and their permissions, for callers that cannot use CanI.
    pub(crate) async fn of(cluster: &Cluster, user: &str) -> Result<Self, Status> {
        let name = user.to_owned();
        let mut roles = call!(cluster, auth.user_get, pb::AuthUserGetRequest { name })
            .await?
            .roles;
        let is_root = roles.iter().any(|role| role == ROOT_ROLE);
        roles.truncate(MAX_ROLES);
        if is_root {
            return Ok(Self {
                roles,
                ..Self::admin()
            });
        }
        let mut rights = Self::default();
        let mut responses = stream::iter(roles.clone())
            .map(|role| permissions(cluster, role))
            .buffered(CONCURRENT_REQUESTS);
        while let Some(permissions) = responses.try_next().await? {
            for permission in permissions.iter().take(MAX_RANGES) {
                let span = KeySpan::from_wire(&permission.key, &permission.range_end);
                let (may_read, may_write) = verbs(permission);
                rights.readable.extend(may_read.then(|| span.clone()));
                rights.writable.extend(may_write.then_some(span));
            }
            rights.readable.truncate(MAX_RANGES);
            rights.writable.truncate(MAX_RANGES);
        }
        Ok(Self {
            roles,
            readable: merge(rights.readable),
            writable: merge(rights.writable),
            ..rights
        })
    }

    pub(crate) fn may_read(&self, key: &[u8]) -> bool {
        self.readable.iter().any(|span| span.contains(key))
    }

    pub(crate) fn may_write(&self, key: &[u8]) -> bool {
        self.writable.iter().any(|span| span.contains(key))
    }

    /// The readable parts of a range.
    pub(crate) fn readable_in(&self, range: &KeySpan) -> Vec<KeySpan> {
        let spans = self.readable.iter();
        spans.filter_map(|span| span.intersect(range)).collect()
    }

    /// `None` on etcd.
    pub(crate) fn tenant(&self) -> Option<&str> {
        Some(self.identity.as_ref()?.tenant.as_str())
    }

    /// The name of the console's user.
    pub(crate) fn user<'a>(&'a self, cluster: &'a Cluster) -> Option<&'a str> {
        match &self.identity {
            Some(identity) => Some(identity.user.as_str()).filter(|user| !user.is_empty()),
            None => cluster.user.as_deref(),
        }
    }

    fn has_role(&self, name: &str) -> bool {
        self.roles.iter().any(|role| role == name)
    }

    /// Whether the user may see the usage of its tenant, or in `default` that of all tenants.
    pub(crate) fn is_operator(&self) -> bool {
        self.is_admin || self.has_role(PLATFORM_ROLE) || self.has_role(MONITORING_ROLE)
    }

    /// Whether the user may read the audit log, and all users and roles.
    pub(crate) fn is_auditor(&self) -> bool {
        self.is_admin || self.has_role(AUDITOR_ROLE)
    }
}

/// The ranges that a user may read or write: all keys but those that CanI reports as uncovered.
async fn permitted_spans(
    cluster: &Cluster,
    user: &str,
    kind: Type,
) -> Result<Vec<KeySpan>, Status> {
    let mut spans = Vec::new();
    // No key is empty, so this is the first one.
    let mut start = vec![0_u8];
    for _ in 0..MAX_RANGES / RANGES_PER_RESPONSE {
        let request = CanIRequest {
            permission: Some(Permission {
                perm_type: kind.into(),
                key: start.clone().into(),
                range_end: vec![0_u8].into(),
            }),
            user: user.to_owned(),
        };
        let response = call!(cluster, access.can_i, request).await?;
        // The gaps between the uncovered ranges are permitted.
        for part in response.uncovered.iter().take(RANGES_PER_RESPONSE) {
            let uncovered = KeySpan::from_wire(&part.key, &part.range_end);
            spans.push(KeySpan {
                start,
                end: Some(uncovered.start),
            });
            match uncovered.end {
                Some(end) => start = end,
                None => return Ok(merge(spans)),
            }
        }
        if !response.more {
            spans.push(KeySpan::from_wire(&start, &[0]));
            break;
        }
    }
    Ok(merge(spans))
}

/// Whether a permission is for reading, and whether it is for writing.
pub(crate) fn verbs(permission: &Permission) -> (bool, bool) {
    match Type::try_from(permission.perm_type) {
        Ok(kind) => (kind != Type::Write, kind != Type::Read),
        Err(_) => (false, false),
    }
}

/// The permissions of a role. A user can hold a role that does not exist as an object.
pub(crate) async fn permissions(
    cluster: &Cluster,
    role: String,
) -> Result<Vec<Permission>, Status> {
    match call!(cluster, auth.role_get, pb::AuthRoleGetRequest { role }).await {
        Ok(role) => Ok(role.perm),
        Err(status) if ErrorKind::of(&status) == ErrorKind::RoleNotFound => Ok(Vec::new()),
        Err(status) => Err(status),
    }
}

async fn own_rights(cluster: &Cluster) -> Result<Rights, Status> {
    let identity = match call!(cluster, access.who_am_i, WhoAmIRequest {}).await {
        Err(status) if status.code() == Code::Unimplemented => None,
        response => Some(response?),
    };
    let rights = match &identity {
        None => Box::pin(own_rights_on_etcd(cluster)).await?,
        Some(own) if own.auth_enabled => Rights::ask(cluster, "", own.roles.clone()).await?,
        Some(_) => Rights {
            is_auth_off: true,
            ..Rights::admin()
        },
    };
    Ok(Rights { identity, ..rights })
}

async fn own_rights_on_etcd(cluster: &Cluster) -> Result<Rights, Status> {
    // So a refusal means that authentication is on. etcd 3.4 lacks AuthStatus, and 3.5 permits it
    // only to root.
    let is_auth_on = match call!(cluster, auth.auth_status, pb::AuthStatusRequest {}).await {
        Ok(status) if !status.enabled => {
            return Ok(Rights {
                is_auth_off: true,
                ..Rights::admin()
            });
        }
        Err(status) if is_member_failure(&status) => return Err(status),
        Err(status) => status.code() != Code::Unimplemented,
        Ok(_) => true,
    };
    // The user's roles decide, unless authentication may be off.
    let named = match &cluster.user {
        Some(user) => match Rights::of(cluster, user).await {
            Ok(rights) if is_auth_on || rights.is_admin => return Ok(rights),
            Err(status) if is_member_failure(&status) => return Err(status),
            outcome => outcome.ok(),
        },
        None => None,
    };
    // Otherwise try a call that only administrators may make.
    match call!(cluster, auth.user_list, pb::AuthUserListRequest {}).await {
        Ok(_) => Ok(Rights {
            // etcd 3.4 lists its users for a caller who is not root only without authentication.
            is_auth_off: !is_auth_on && cluster.client.token().is_none(),
            ..Rights::admin()
        }),
        Err(status) if status.code() == Code::PermissionDenied => Ok(named.unwrap_or(Rights {
            is_unknown: true,
            ..Rights::unlimited()
        })),
        Err(status) if ErrorKind::of(&status).needs_login() => Err(status),
        Err(status) => named.ok_or(status),
    }
}

/// The rights of the console's user, read at most every [`MAX_AGE`].
#[derive(Default)]
pub(crate) struct RightsCache {
    cached: Mutex<Option<(Instant, Arc<Rights>)>>,
    refresh_lock: tokio::sync::Mutex<()>,
}

impl RightsCache {
    pub(crate) async fn get(&self, cluster: &Cluster) -> Result<Arc<Rights>, Problem> {
        let _turn = self.refresh_lock.lock().await;
        let cached = self.cached.lock().clone();
        if let Some((_, rights)) = cached.filter(|(at, _)| at.elapsed() < MAX_AGE) {
            return Ok(rights);
        }
        let rights = Arc::new(own_rights(cluster).await?);
        *self.cached.lock() = Some((Instant::now(), rights.clone()));
        Ok(rights)
    }

    /// The rights that were read last, for pages that must not wait for a quorum.
    pub(crate) fn last(&self) -> Option<Arc<Rights>> {
        self.cached
            .lock()
            .as_ref()
            .map(|(_, rights)| rights.clone())
    }
}
