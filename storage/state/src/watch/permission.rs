//! The permissions of watches, and notifications about their changes.

use holdfast_auth::{Affected, AuthState, Caller, Denied, KeyRange, Verb};
use holdfast_storage::TenantId;
use std::sync::Arc;

/// Notifies the hub of a change of users or roles. The state machine queues it between the earlier
/// and the later transactions, so that the hub ends the affected watches at the same position.
#[derive(Clone, Debug)]
pub struct AuthNotice {
    /// The tenant.
    pub tenant: TenantId,
    /// The tenant's revision at the change. No later event is delivered to a watch that the change
    /// ends.
    pub revision: i64,
    /// What has changed.
    pub rights: PermissionChange,
}

/// The change in an [`AuthNotice`].
#[derive(Clone, Debug)]
pub enum PermissionChange {
    /// The permissions of some callers have changed.
    Changed {
        /// The affected callers.
        affected: Affected,
        /// The state directly after the change.
        state: Arc<AuthState>,
    },
    /// A user with this name was created. Its own roles apply from then on, also to external
    /// callers with that name.
    NewUser(Arc<str>),
    /// The whole state was replaced by a later one. The changes in between are unknown.
    Replaced {
        /// The replaced state, which is that at [`AuthNotice::revision`].
        before: Arc<AuthState>,
        /// The new state.
        after: Arc<AuthState>,
    },
    /// There were more changes than can wait for the hub. All watches of the tenant end, since each
    /// of them may be affected.
    Unknown,
}

impl AuthNotice {
    /// The memory of the notice, counted in users and roles. The state may be shared with others.
    pub(super) fn weight(&self) -> usize {
        let size = |state: &AuthState| state.users().len() + state.roles().len();
        match &self.rights {
            PermissionChange::Changed { affected, state } => {
                let affected = match affected {
                    Affected::Some { users, .. } => users.len(),
                    Affected::Nobody | Affected::ExternalCallersNamed(_) | Affected::Everyone => 0,
                };
                1 + affected + size(state)
            }
            PermissionChange::Replaced { before, after } => 1 + size(before) + size(after),
            PermissionChange::NewUser(_) | PermissionChange::Unknown => 1,
        }
    }
}

/// Whether a caller may watch these keys. On a stream, a token stays valid until the password
/// changes with which it was obtained.
pub(crate) fn may_watch(state: &AuthState, caller: &Caller, keys: &KeyRange) -> Result<(), Denied> {
    if state.stream_access(caller)?.allows(Verb::Read, keys) {
        Ok(())
    } else {
        Err(Denied::NotPermitted)
    }
}

/// Whether a caller who may watch in `after` had that permission at every moment since `before`, as
/// far as the two states prove it. If not, the watch must end. The permission may have been
/// withdrawn and granted again in between. Members that applied those changes ended the watch at
/// the withdrawal, and no later event may reach it.
///
/// There are two proofs. First, the auth revision is equal: it counts every change except enabling
/// authentication, which can then only have led to the permissions of `after`. Second, the user has
/// the role root and was not changed: while authentication is on, its permissions depend on nothing
/// else, except for a revocation that was taken back.
///
/// Without a proof, the watch may end needlessly. The client can create it again where it ended,
/// with a new check of its permission. This is rare, since only a member that is far behind needs a
/// snapshot.
pub(super) fn was_permitted_throughout(
    before: &AuthState,
    after: &AuthState,
    caller: &Caller,
) -> bool {
    if before.revision() == after.revision() || *caller == Caller::Server {
        return true;
    }
    let Caller::User { id, .. } = caller.principal() else {
        return false;
    };
    match (before.user_by_id(*id), after.user_by_id(*id)) {
        (Some(then), Some(now)) => {
            then.epoch == now.epoch && then.is_root() && now.is_root() && before.is_enabled()
        }
        _ => false,
    }
}

/// The reason why a watch was refused or ended, for etcd's clients
/// (docs/internals/etcd-behaviour.md §3.7).
pub fn denial_reason(denied: Denied) -> String {
    let code = match denied {
        Denied::NotPermitted | Denied::Disagree | Denied::NeedsCertificate | Denied::Revoked => {
            "PermissionDenied"
        }
        Denied::Unidentified => "InvalidArgument",
        Denied::InvalidToken => "Unauthenticated",
    };
    format!("rpc error: code = {code} desc = {denied}")
}

/// Why a watch has ended. `Display` gives the form of etcd's field `cancel_reason`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CancelReason {
    /// The watch cannot be resumed. The text is in the words that clients parse. It is empty if
    /// the client cancelled the watch, or if its revision was compacted.
    #[error("{0}")]
    Final(String),
    /// This member cannot continue the watch, but the client may resume it. Clients do so only if
    /// the whole stream ends with `UNAVAILABLE`.
    #[error("rpc error: code = Unavailable desc = {0}")]
    Interrupted(&'static str),
}

/// The reason if the caller of an ended watch may create it again.
pub(super) const PERMISSION_UNSURE: CancelReason =
    CancelReason::Interrupted("etcdserver: permissions may have changed, watch again");

/// The reason if all watches of a tenant have ended.
pub(super) const TOO_MANY_CHANGES: CancelReason =
    CancelReason::Interrupted("etcdserver: too many changes of users and roles, watch again");

/// The reason if the history of a watch could not be read.
pub(super) const UNREADABLE: CancelReason =
    CancelReason::Interrupted("etcdserver: the history cannot be read, watch again");
