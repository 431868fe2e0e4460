//! Explains access: whether a caller has a permission (`CanI`), who has it (`WhoCan`), and what a
//! denied request lacks. The decisions come from [`Access`], as for real requests; this module only
//! adds the reasons.

use crate::{
    Access, AuthState, Caller, Demand, Denied, Duty, KeyRange, PLATFORM_ADMIN, Permission, Policy,
    ROOT, RequiredAccess, RequiredRole, Verb, is_built_in,
};
use std::collections::BTreeSet;

/// A description is sent in a header, so keys are cut after this many bytes.
const SHOWN_KEY_BYTES: usize = 100;

/// Whether a caller has a permission, and why.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict {
    /// Whether the caller has the whole permission.
    pub is_allowed: bool,
    /// The caller's roles that grant at least a part.
    pub roles: Vec<String>,
    /// The parts that no role grants.
    pub uncovered: Vec<Demand>,
}

/// The kinds of principals that can be granted roles.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GranteeKind {
    /// A user.
    User,
    /// A subject of an issuer.
    Subject,
    /// A group of an issuer.
    Group,
}

/// A user, subject or group that has a permission, or a part of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grantee {
    /// Whether this is a user, a subject or a group.
    pub kind: GranteeKind,
    /// The name. For subjects and groups, it begins with the issuer's name and a colon.
    pub name: String,
    /// Its roles that grant at least a part.
    pub roles: Vec<String>,
    /// Whether it lacks some of the keys, or one of reading and writing.
    pub is_partial: bool,
}

impl AuthState {
    /// The user of this name, or else the bound subject `<issuer>:<subject>` without any group.
    pub fn caller_named(&self, name: &str) -> Option<Caller> {
        if let Some(user) = self.user(name) {
            return Some(Caller::User {
                id: user.id,
                token: None,
            });
        }
        let (issuer, subject) = name.split_once(':')?;
        self.oidc_caller(issuer, subject, &BTreeSet::new())
            .ok()
            .map(Caller::Oidc)
    }

    /// Decides whether `caller` has a permission.
    ///
    /// # Errors
    /// See [`AuthState::access`].
    pub fn verdict(&self, caller: &Caller, permission: &Permission) -> Result<Verdict, Denied> {
        let access = self.access(caller)?;
        let mut uncovered = Vec::new();
        if let Some(grants) = access.grants() {
            permission.required_access(&mut |verb, keys| {
                let parts = grants.uncovered(verb, keys).into_iter();
                uncovered.extend(parts.map(|keys| Demand { verb, keys }));
            });
        }
        let roles = access
            .roles()
            .into_iter()
            .filter(|role| self.grants_part(role, permission));
        Ok(Verdict {
            is_allowed: access.permits(Policy::KeyScoped, permission).is_ok(),
            roles: roles.map(str::to_owned).collect(),
            uncovered,
        })
    }

    /// All users, subjects and groups that have at least a part of a permission. The backup role
    /// counts as reading every key, because a snapshot contains all keys. Empty while
    /// authentication is off, because no role is needed then.
    pub fn grantees(&self, permission: &Permission) -> Vec<Grantee> {
        let mut grantees = Vec::new();
        if !self.is_enabled() {
            return grantees;
        }
        // First find the roles that grant a part of the permission, then the users and the issuers'
        // subjects and groups that have one of these roles.
        let names = self.roles().map(|(name, _)| name).chain([ROOT]);
        let verbs = permission.kind.verbs();
        let granting_roles: BTreeSet<_> = names
            .filter(|role| self.grants_part(role, permission))
            .chain(verbs.contains(&Verb::Read).then(|| Duty::Backup.role()))
            .collect();
        let mut add_if_granted = |kind, name, access: Access<'_>| {
            let roles = access
                .roles()
                .into_iter()
                .filter(|role| granting_roles.contains(role));
            let roles: Vec<_> = roles.map(str::to_owned).collect();
            let has_all = |verb: &Verb| {
                (*verb == Verb::Read && access.has_duty(Duty::Backup))
                    || access.allows(*verb, &permission.keys)
            };
            if !roles.is_empty() {
                grantees.push(Grantee {
                    kind,
                    name,
                    roles,
                    is_partial: !verbs.iter().all(has_all),
                });
            }
        };
        for user in self.users() {
            if let Ok(access) = self.access(&Caller::User {
                id: user.id,
                token: None,
            }) {
                add_if_granted(GranteeKind::User, user.name.to_string(), access);
            }
        }
        for (prefix, issuer) in self.issuers() {
            let subjects = issuer
                .subjects
                .iter()
                .filter(|(name, _)| !self.is_subject_revoked(&issuer.url, name))
                .map(|binding| (GranteeKind::Subject, binding));
            let groups = issuer
                .groups
                .iter()
                .map(|binding| (GranteeKind::Group, binding));
            for (kind, (name, roles)) in subjects.chain(groups) {
                if let Ok(roles) = self.roles_named(roles.iter()) {
                    add_if_granted(
                        kind,
                        format!("{prefix}:{name}"),
                        self.access_of_roles(roles),
                    );
                }
            }
        }
        grantees
    }

    /// Whether `role` grants one of the permission's verbs on at least one of its keys.
    fn grants_part(&self, role: &str, permission: &Permission) -> bool {
        let overlaps = |verb: &Verb| {
            self.role(role)
                .is_some_and(|role| role.grants().overlaps(*verb, &permission.keys))
        };
        role == ROOT || (!is_built_in(role) && permission.kind.verbs().iter().any(overlaps))
    }
}

impl Access<'_> {
    /// Describes the first requirement that the caller fails, for example `needs the role root`.
    /// The text is ASCII, and reveals no keys but those in the request.
    pub fn missing(&self, policy: Policy, request: &impl RequiredAccess) -> Option<String> {
        let roles = [request.required_role(), policy.into()];
        if let Some(role) = roles
            .into_iter()
            .find(|role| !self.has_required_role(*role))
        {
            return Some(format!("needs the role {}", sufficient_roles(role)));
        }
        let mut first = None;
        request.required_access(&mut |verb, keys| {
            if first.is_none() && !self.allows(verb, keys) {
                let verb = if verb == Verb::Read { "read" } else { "write" };
                first = Some(format!(
                    "lacks the permission to {verb} {}",
                    describe_keys(keys)
                ));
            }
        });
        first
    }
}

fn sufficient_roles(required: RequiredRole<'_>) -> String {
    match required {
        RequiredRole::Any | RequiredRole::Admin | RequiredRole::AdminOrUser(_) => ROOT.to_owned(),
        RequiredRole::Duty(duty) => format!("{ROOT} or {}", duty.role()),
        RequiredRole::AuditorOrUser(_) | RequiredRole::AuditorOrHolder(_) => {
            format!("{ROOT} or {}", Duty::Auditor.role())
        }
        RequiredRole::PlatformAdmin => format!("{ROOT} or {PLATFORM_ADMIN} in the tenant default"),
        RequiredRole::PlatformMonitor => format!(
            "{ROOT}, {PLATFORM_ADMIN} or {} in the tenant default",
            Duty::Monitoring.role()
        ),
    }
}

fn describe_keys(keys: &KeyRange) -> String {
    let quoted = |key: &[u8]| match key.split_at_checked(SHOWN_KEY_BYTES) {
        Some((start, [_, ..])) => format!("\"{}\"...", start.escape_ascii()),
        _ => format!("\"{}\"", key.escape_ascii()),
    };
    match keys {
        KeyRange::Point(key) => quoted(key),
        KeyRange::Span { start, end } => {
            format!("all keys from {} to {}", quoted(start), quoted(end))
        }
        KeyRange::From(start) => format!("all keys from {}", quoted(start)),
        KeyRange::All => "all keys".to_owned(),
    }
}
