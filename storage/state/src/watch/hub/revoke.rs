//! Revocation: a change of users or roles ends the watches that have lost their permission, before
//! any later event is delivered.

use super::shard::{CHANGE_NANOS, Holder, Job, Shard};
use crate::watch::permission::{
    PERMISSION_UNSURE, TOO_MANY_CHANGES, denial_reason, may_watch, was_permitted_throughout,
};
use crate::watch::{AuthNotice, Rights};
use holdfast_auth::{Affected, Caller, Denied};
use holdfast_storage::planted::{Defect, is_planted};
use std::collections::BTreeSet;
use std::sync::Arc;

impl Shard {
    pub(super) fn begin_revoke(&mut self, notice: Arc<AuthNotice>) {
        if is_planted(Defect::RevocationForgotten) {
            return;
        }
        let external = || Some(vec![Holder::External]);
        let concerned = match &notice.rights {
            Rights::Unknown | Rights::Replaced { .. } => None,
            Rights::NewUser(_) => external(),
            Rights::Changed { affected, .. } => match affected {
                Affected::Nobody => return,
                Affected::Everyone => None,
                Affected::NamedLike(_) => external(),
                Affected::Some { users, roles } => {
                    self.cost += users.len() as u64;
                    let users = users.iter().map(|(id, _)| Holder::User(*id));
                    let external = (!roles.is_empty()).then_some(Holder::External);
                    Some(users.chain(external).collect())
                }
            },
        };
        let is_here = |holder: &Holder| self.holders.contains_key(holder);
        let holders = concerned.map(|all| all.into_iter().filter(is_here).collect());
        if !holders.as_ref().is_some_and(BTreeSet::is_empty) {
            self.jobs.push_back(Job::Revoke(notice, holders, 0));
        }
    }

    /// Ends a watch of one of `holders` if it has lost its permission.
    pub(super) fn revoke(
        &mut self,
        index: u32,
        notice: &AuthNotice,
        holders: Option<&BTreeSet<Holder>>,
    ) {
        let Some(watch) = self.watches.get(index) else {
            return;
        };
        if holders.is_some_and(|holders| !holders.contains(&Holder::of(&watch.caller))) {
            return;
        }
        self.cost += CHANGE_NANOS;
        let (caller, keys) = (&watch.caller, &watch.request.keys);
        if let Rights::Changed { state, .. } | Rights::Replaced { after: state, .. } =
            &notice.rights
        {
            self.cost += 1_000 * state.decision_micros(caller);
        }
        let reason = match &notice.rights {
            Rights::Unknown => TOO_MANY_CHANGES.to_owned(),
            Rights::NewUser(name) => match caller {
                Caller::External { subject, .. } if subject == name => {
                    denial_reason(Denied::InvalidToken)
                }
                _ => return,
            },
            Rights::Changed { state, .. } => match may_watch(state, caller, keys) {
                Ok(()) => return,
                Err(denied) => denial_reason(denied),
            },
            Rights::Replaced { before, after } => match may_watch(after, caller, keys) {
                Ok(()) if was_permitted_throughout(before, after, caller) => return,
                Ok(()) => PERMISSION_UNSURE.to_owned(),
                Err(denied) => denial_reason(denied),
            },
        };
        self.end(index, notice.revision, 0, reason);
    }
}
