//! Revocation: a change of users or roles ends the watches that have lost their permission, before
//! any later event is delivered.

use super::shard::{CHANGE_NANOS, Job, Shard, WatchOwner};
use crate::watch::permission::{
    PERMISSION_UNSURE, TOO_MANY_CHANGES, denial_reason, may_watch, was_permitted_throughout,
};
use crate::watch::{AuthNotice, CancelReason, PermissionChange};
use holdfast_auth::{Affected, Caller, Denied};
use holdfast_storage::planted::{Defect, is_planted};
use std::collections::BTreeSet;
use std::sync::Arc;

impl Shard {
    /// Starts a job that checks the shard's watches again, unless the change affects none of their
    /// owners.
    pub(super) fn begin_revoke(&mut self, notice: Arc<AuthNotice>) {
        if is_planted(Defect::RevocationForgotten) {
            return;
        }
        let external = || Some(vec![WatchOwner::External]);
        // The owners that the change may affect; `None` means all.
        let concerned = match &notice.rights {
            PermissionChange::Unknown | PermissionChange::Replaced { .. } => None,
            PermissionChange::NewUser(_) => external(),
            PermissionChange::Changed { affected, .. } => match affected {
                Affected::Nobody => return,
                Affected::Everyone => None,
                Affected::ExternalCallersNamed(_) => external(),
                Affected::Some { users, roles } => {
                    self.cost += users.len() as u64;
                    let users = users.iter().map(|(id, _)| WatchOwner::User(*id));
                    let external = (!roles.is_empty()).then_some(WatchOwner::External);
                    Some(users.chain(external).collect())
                }
            },
        };
        let is_here = |owner: &WatchOwner| self.owners.contains_key(owner);
        let owners = concerned.map(|all| all.into_iter().filter(is_here).collect());
        if !owners.as_ref().is_some_and(BTreeSet::is_empty) {
            self.jobs.push_back(Job::Revoke(notice, owners, 0));
        }
    }

    /// Ends a watch of one of `owners` if it has lost its permission.
    pub(super) fn revoke(
        &mut self,
        index: u32,
        notice: &AuthNotice,
        owners: Option<&BTreeSet<WatchOwner>>,
    ) {
        let Some(watch) = self.watches.get(index) else {
            return;
        };
        if owners.is_some_and(|owners| !owners.contains(&WatchOwner::of(&watch.caller))) {
            return;
        }
        self.cost += CHANGE_NANOS;
        let (caller, keys) = (&watch.caller, &watch.request.keys);
        if let PermissionChange::Changed { state, .. }
        | PermissionChange::Replaced { after: state, .. } = &notice.rights
        {
            self.cost += 1_000 * state.decision_micros(caller);
        }
        let reason = match &notice.rights {
            PermissionChange::Unknown => TOO_MANY_CHANGES,
            // A new user takes the name over from callers that another issuer has authenticated.
            PermissionChange::NewUser(name) => match caller.principal() {
                Caller::External { subject, .. } if subject == name => {
                    CancelReason::Final(denial_reason(Denied::InvalidToken))
                }
                _ => return,
            },
            PermissionChange::Changed { state, .. } => match may_watch(state, caller, keys) {
                Ok(()) => return,
                Err(denied) => CancelReason::Final(denial_reason(denied)),
            },
            PermissionChange::Replaced { before, after } => match may_watch(after, caller, keys) {
                Ok(()) if was_permitted_throughout(before, after, caller) => return,
                Ok(()) => PERMISSION_UNSURE,
                Err(denied) => CancelReason::Final(denial_reason(denied)),
            },
        };
        self.end(index, notice.revision, 0, reason);
    }
}
