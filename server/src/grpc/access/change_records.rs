//! Describes an apply for the audit log, for example as `change user "ada", +role "ops"`.

use crate::calls::audit::CallAudit;
use holdfast_auth::{AccessSpec, Bindings, Issuer, KeyRange, Role, UserLimits, UserSpec};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The audit log cuts longer objects. Only keys can be so long.
const OBJECT_BYTES_MAX: usize = 2_048;

/// A change of one role, user, issuer or binding. A long one has several records.
pub(super) struct ChangeRecord {
    pub(super) object: String,
    /// The ranges that `object` names, so that audit rules can redact it.
    pub(super) keys: Vec<KeyRange>,
}

/// The properties of a role, user or issuer as text, with the ranges that they name.
type Facts = BTreeMap<String, Option<KeyRange>>;

/// Both specs have only what differs.
pub(super) fn between(
    before: &AccessSpec,
    after: &AccessSpec,
    audit: &CallAudit<'_>,
) -> Vec<ChangeRecord> {
    let mut records = compare("role", &before.roles, &after.roles, |role| {
        of_role(role, audit)
    });
    records.extend(compare("user", &before.users, &after.users, of_user));
    records.extend(compare(
        "issuer",
        &before.issuers,
        &after.issuers,
        |issuer| of_issuer(issuer),
    ));
    let [old, new] = [before, after].map(|spec| bound(spec, |issuer| &issuer.subjects));
    records.extend(compare("subject", &old, &new, of_user));
    let [old, new] = [before, after].map(|spec| bound(spec, |issuer| &issuer.groups));
    records.extend(compare("group", &old, &new, of_user));
    records
}

fn compare<T>(
    kind: &str,
    before: &BTreeMap<Arc<str>, T>,
    after: &BTreeMap<Arc<str>, T>,
    facts: impl Fn(&T) -> Facts,
) -> Vec<ChangeRecord> {
    let begin = |verb, name: &str| ChangeRecord {
        object: format!("{verb} {kind} {name:?}"),
        keys: Vec::new(),
    };
    let deleted = before.keys().filter(|name| !after.contains_key(*name));
    let mut records: Vec<_> = deleted.map(|name| begin("delete", name)).collect();
    for (name, new) in after {
        let (old, new) = (before.get(name).map(&facts), facts(new));
        if old.as_ref() == Some(&new) {
            continue;
        }
        let mut record = begin(if old.is_some() { "change" } else { "create" }, name);
        let old = old.unwrap_or_default();
        for (sign, these, others) in [(", +", &new, &old), (", -", &old, &new)] {
            for (text, keys) in these.iter().filter(|(text, _)| !others.contains_key(*text)) {
                if record.object.len() + sign.len() + text.len() > OBJECT_BYTES_MAX {
                    records.push(std::mem::replace(&mut record, begin("change", name)));
                }
                record
                    .object
                    .extend([sign, &text[..text.floor_char_boundary(OBJECT_BYTES_MAX)]]);
                record.keys.extend(keys.clone());
            }
        }
        records.push(record);
    }
    records
}

fn of_limits(limits: UserLimits) -> impl Iterator<Item = (String, Option<KeyRange>)> {
    limits
        .values()
        .map(|(limit, value)| (format!("{}={value}", limit.name()), None))
}

fn of_role(role: &Role, audit: &CallAudit<'_>) -> Facts {
    let permissions = role.permissions().map(|permission| {
        let text = format!(
            "{:?} {}",
            permission.kind,
            audit.range_text(&permission.keys)
        );
        (text, Some(permission.keys.clone()))
    });
    permissions.chain(of_limits(role.limits())).collect()
}

fn of_user(user: &UserSpec) -> Facts {
    let roles = user
        .roles
        .iter()
        .map(|role| (format!("role {role:?}"), None));
    roles.chain(of_limits(user.limits)).collect()
}

fn of_issuer(issuer: &Issuer) -> Facts {
    let settings = [
        ("url", &issuer.url),
        ("audience", &issuer.audience),
        ("subject-claim", &issuer.subject_claim),
        ("groups-claim", &issuer.groups_claim),
    ];
    settings
        .map(|(name, value)| (format!("{name} {value:?}"), None))
        .into()
}

/// Some bindings of all issuers, as if they were users.
fn bound(spec: &AccessSpec, of: fn(&Issuer) -> &Bindings) -> BTreeMap<Arc<str>, UserSpec> {
    let mut all = BTreeMap::new();
    for (prefix, issuer) in &spec.issuers {
        for (name, roles) in of(issuer) {
            let (roles, limits) = (roles.clone().into(), UserLimits::default());
            all.insert(
                format!("{prefix}:{name}").into(),
                UserSpec { roles, limits },
            );
        }
    }
    all
}
