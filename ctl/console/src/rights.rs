//! What the console's user may do, as far as the server tells him.
//!
//! Pages use this to ask only for what they will get. Probing would fill the audit log with
//! denials, and raise alerts.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use futures::{StreamExt, TryStreamExt, stream};
use holdfast_proto::{
    authpb::{Permission, permission::Type},
    etcdserverpb as pb,
};
use parking_lot::Mutex;
use tonic::{Code, Status};

use crate::{
    cluster::{Cluster, Problem, is_stale, is_unanswered, read},
    span::{Span, merge},
};

pub(crate) const ROOT_ROLE: &str = "root";
pub(crate) const PLATFORM_ROLE: &str = "holdfast:platform-admin";

/// How long the rights are used before they are read again.
const MAX_AGE: Duration = Duration::from_secs(3);
/// Maximum roles of one user that are read. This is Holdfast's limit.
const MAX_ROLES: usize = 1_000;
/// Maximum ranges of one user that are kept.
const MAX_RANGES: usize = 10_000;
/// Requests in flight for a list of users, roles or leases.
pub(crate) const CONCURRENT_REQUESTS: usize = 8;

/// The rights of one user.
#[derive(Debug, Clone, Default)]
pub(crate) struct Rights {
    /// The user has the role `root`, or authentication is off.
    pub(crate) is_admin: bool,
    pub(crate) is_auth_off: bool,
    /// The server does not tell the roles. Then pages try everything.
    pub(crate) is_unknown: bool,
    pub(crate) roles: Vec<String>,
    pub(crate) readable: Vec<Span>,
    pub(crate) writable: Vec<Span>,
}

impl Rights {
    fn unlimited() -> Self {
        Self {
            readable: vec![Span::prefix(b"")],
            writable: vec![Span::prefix(b"")],
            ..Self::default()
        }
    }

    fn admin() -> Self {
        Self {
            is_admin: true,
            ..Self::unlimited()
        }
    }

    /// Reads the roles of a user, and their permissions.
    pub(crate) async fn of(cluster: &Cluster, user: &str) -> Result<Self, Status> {
        let name = user.to_owned();
        let mut roles = read!(cluster, auth.user_get, pb::AuthUserGetRequest { name })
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
        let mut answers = stream::iter(roles.clone())
            .map(|role| permissions(cluster, role))
            .buffered(CONCURRENT_REQUESTS);
        while let Some(permissions) = answers.try_next().await? {
            for permission in permissions.iter().take(MAX_RANGES) {
                let span = Span::from_wire(&permission.key, &permission.range_end);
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
    pub(crate) fn readable_in(&self, range: &Span) -> Vec<Span> {
        let spans = self.readable.iter();
        spans.filter_map(|span| span.intersect(range)).collect()
    }

    /// Whether the user administers his tenant or the platform.
    pub(crate) fn is_operator(&self) -> bool {
        self.is_admin || self.roles.iter().any(|role| role == PLATFORM_ROLE)
    }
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
    match read!(cluster, auth.role_get, pb::AuthRoleGetRequest { role }).await {
        Ok(role) => Ok(role.perm),
        Err(status) if status.message().ends_with("role name not found") => Ok(Vec::new()),
        Err(status) => Err(status),
    }
}

async fn own_rights(cluster: &Cluster) -> Result<Rights, Status> {
    // etcd 3.4 lacks AuthStatus, and 3.5 permits it only to root.
    let is_auth_on = match read!(cluster, auth.auth_status, pb::AuthStatusRequest {}).await {
        Ok(status) if !status.enabled => {
            return Ok(Rights {
                is_auth_off: true,
                ..Rights::admin()
            });
        }
        Err(status) if is_unanswered(&status) => return Err(status),
        Err(status) => status.code() != Code::Unimplemented,
        Ok(_) => true,
    };
    let named = match &cluster.settings.user {
        Some(user) => match Rights::of(cluster, user).await {
            Ok(rights) if is_auth_on || rights.is_admin => return Ok(rights),
            Err(status) if is_unanswered(&status) => return Err(status),
            outcome => outcome.ok(),
        },
        None => None,
    };
    match read!(cluster, auth.user_list, pb::AuthUserListRequest {}).await {
        Ok(_) => Ok(Rights {
            // etcd 3.4 lists its users for a caller who is not root only without authentication.
            is_auth_off: !is_auth_on && cluster.token().await.is_none(),
            ..Rights::admin()
        }),
        Err(status) if status.code() == Code::PermissionDenied => Ok(named.unwrap_or(Rights {
            is_unknown: true,
            ..Rights::unlimited()
        })),
        Err(status) if is_stale(status.message()) => Err(status),
        Err(status) => named.ok_or(status),
    }
}

/// The rights of the console's user, read at most every [`MAX_AGE`].
#[derive(Default)]
pub(crate) struct RightsCache {
    known: Mutex<Option<(Instant, Arc<Rights>)>>,
    reading: tokio::sync::Mutex<()>,
}

impl RightsCache {
    pub(crate) async fn get(&self, cluster: &Cluster) -> Result<Arc<Rights>, Problem> {
        let _turn = self.reading.lock().await;
        let known = self.known.lock().clone();
        if let Some((_, rights)) = known.filter(|(at, _)| at.elapsed() < MAX_AGE) {
            return Ok(rights);
        }
        let rights = Arc::new(own_rights(cluster).await?);
        *self.known.lock() = Some((Instant::now(), rights.clone()));
        Ok(rights)
    }

    /// The rights that were read last, for pages that must not wait for a quorum.
    pub(crate) fn last(&self) -> Option<Arc<Rights>> {
        self.known.lock().as_ref().map(|(_, rights)| rights.clone())
    }
}
