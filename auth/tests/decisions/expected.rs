//! What the model of users and roles implies for the policies of RPCs, and for open streams.

use super::{AffectedCallers, OwnedRequiredRole, Request};
use holdfast_auth::{Caller, Denied, KeyRange, Policy, Verb};
use holdfast_model::{AuthModel, ModelCaller};

/// Callers whose permissions or tokens differ between the two states.
pub(super) fn affected(before: &AuthModel, after: &AuthModel) -> AffectedCallers {
    if before.enabled != after.enabled {
        return None;
    }
    let roles: Vec<String> = before
        .roles
        .iter()
        .filter(|(name, permissions)| match after.roles.get(*name) {
            None => true,
            // The permissions in the record of `root` have no effect.
            Some(now) => now != *permissions && *name != "root",
        })
        .map(|(name, _)| name.clone())
        .collect();
    let mut users: Vec<(u64, bool)> = Vec::new();
    for user in before.users.values() {
        match after.users.values().find(|now| now.id == user.id) {
            None => users.push((user.id, false)),
            Some(now) => {
                let other_role = now.roles.iter().any(|role| roles.contains(role));
                if now.epoch != user.epoch || other_role {
                    users.push((user.id, true));
                }
            }
        }
    }
    users.sort_unstable();
    Some((users, roles))
}

pub(super) fn decide(
    model: &AuthModel,
    caller: &Caller,
    policy: Policy,
    request: &Request,
) -> Result<(), Denied> {
    let required_access = flat(request);
    if policy == Policy::Public && request.required_role.is_none() && required_access.is_empty() {
        return Ok(());
    }
    let who = model.who(caller, false)?;
    if matches!(policy, Policy::TenantAdmin | Policy::PlatformAdmin) && !who.admin {
        return Err(Denied::NotPermitted);
    }
    // A write of an empty range needs the permission for its start.
    let required_access = required_access.into_iter().map(|(verb, keys)| match keys {
        KeyRange::Span { start, end } if verb == Verb::Write && end <= start => {
            (verb, KeyRange::Point(start))
        }
        keys => (verb, keys),
    });
    permits(&who, request, required_access.collect())
}

pub(super) fn decide_stream(
    model: &AuthModel,
    caller: &Caller,
    request: &Request,
) -> Result<(), Denied> {
    permits(&model.who(caller, true)?, request, flat(request))
}

fn permits(
    who: &ModelCaller,
    request: &Request,
    required_access: Vec<(Verb, KeyRange)>,
) -> Result<(), Denied> {
    let has_required_role = match &request.required_role {
        None => true,
        Some(OwnedRequiredRole::Admin) => false,
        Some(OwnedRequiredRole::User(user)) => who.name.as_ref() == Some(user),
        Some(OwnedRequiredRole::Holder(role)) => who.roles.contains(role),
    };
    let granted = required_access
        .iter()
        .all(|(verb, keys)| who.may_all(*verb, keys));
    if who.admin || has_required_role && granted {
        Ok(())
    } else {
        Err(Denied::NotPermitted)
    }
}

/// Whether a single permission of the caller grants `verb` on all of `keys`.
pub(super) fn one_permission_covers(who: &ModelCaller, verb: Verb, keys: &KeyRange) -> bool {
    keys.is_empty()
        || who.permissions.iter().any(|permission| {
            let alone = ModelCaller {
                permissions: vec![permission.clone()],
                ..ModelCaller::default()
            };
            alone.may_all(verb, keys)
        })
}

/// All required access of a request and its branches, computed independently of `required_access`.
pub(super) fn flat(request: &Request) -> Vec<(Verb, KeyRange)> {
    let mut required_access = Vec::new();
    let mut open = vec![request];
    while let Some(next) = open.pop() {
        required_access.extend(next.own.iter().cloned());
        open.extend(&next.branches);
    }
    required_access
}
