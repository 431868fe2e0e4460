//! Describes the changes of an `AccessApply` for the audit log, for example as `change user "ada",
//! +role "ops"`.

use crate::calls::audit::range_text;
use holdfast_auth::{AccessSpec, Bindings, Issuer, KeyRange, Role, UserLimits, UserSpec};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The audit log truncates longer objects, so a longer change is split. Only a permission with long
/// keys can exceed this alone.
const OBJECT_BYTES_MAX: usize = 2_048;

/// A change of one role, user, issuer or binding. A long one has several records.
pub(super) struct ChangeRecord {
    pub(super) object: String,
    /// The ranges that `object` names, so that audit rules can redact it.
    pub(super) keys: Vec<KeyRange>,
}

/// The properties of a role, user or issuer as text, with the ranges that they name.
type Properties = BTreeMap<String, Option<KeyRange>>;

/// The records for the changes from `before` to `after`. Both specs need to contain only what
/// differs.
pub(super) fn between(before: &AccessSpec, after: &AccessSpec) -> Vec<ChangeRecord> {
    let mut records = compare("role", &before.roles, &after.roles, |role| {
        role_properties(role)
    });
    records.extend(compare(
        "user",
        &before.users,
        &after.users,
        user_properties,
    ));
    records.extend(compare(
        "issuer",
        &before.issuers,
        &after.issuers,
        |issuer| issuer_properties(issuer),
    ));
    let [old, new] = [before, after].map(|spec| bindings_as_users(spec, |issuer| &issuer.subjects));
    records.extend(compare("subject", &old, &new, user_properties));
    let [old, new] = [before, after].map(|spec| bindings_as_users(spec, |issuer| &issuer.groups));
    records.extend(compare("group", &old, &new, user_properties));
    records
}

/// The records for the deleted, created and changed items of one `kind`, such as "role".
fn compare<T>(
    kind: &str,
    before: &BTreeMap<Arc<str>, T>,
    after: &BTreeMap<Arc<str>, T>,
    properties: impl Fn(&T) -> Properties,
) -> Vec<ChangeRecord> {
    let new_record = |verb, name: &str| ChangeRecord {
        object: format!("{verb} {kind} {name:?}"),
        keys: Vec::new(),
    };
    let deleted = before.keys().filter(|name| !after.contains_key(*name));
    let mut records: Vec<_> = deleted.map(|name| new_record("delete", name)).collect();
    for (name, new) in after {
        let (old, new) = (before.get(name).map(&properties), properties(new));
        if old.as_ref() == Some(&new) {
            continue;
        }
        let mut record = new_record(if old.is_some() { "change" } else { "create" }, name);
        let old = old.unwrap_or_default();
        // List the added properties with `+`, and then the removed ones with `-`.
        for (sign, these, others) in [(", +", &new, &old), (", -", &old, &new)] {
            for (text, keys) in these.iter().filter(|(text, _)| !others.contains_key(*text)) {
                if record.object.len() + sign.len() + text.len() > OBJECT_BYTES_MAX {
                    records.push(std::mem::replace(&mut record, new_record("change", name)));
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

fn limit_properties(limits: UserLimits) -> impl Iterator<Item = (String, Option<KeyRange>)> {
    limits
        .values()
        .map(|(limit, value)| (format!("{}={value}", limit.name()), None))
}

fn role_properties(role: &Role) -> Properties {
    let permissions = role.permissions().map(|permission| {
        let text = format!("{:?} {}", permission.kind, range_text(&permission.keys));
        (text, Some(permission.keys.clone()))
    });
    permissions.chain(limit_properties(role.limits())).collect()
}

fn user_properties(user: &UserSpec) -> Properties {
    let roles = user
        .roles
        .iter()
        .map(|role| (format!("role {role:?}"), None));
    roles.chain(limit_properties(user.limits)).collect()
}

fn issuer_properties(issuer: &Issuer) -> Properties {
    let settings = [
        ("url", &issuer.url),
        ("audience", &issuer.audience),
        ("subject-claim", &issuer.subject_claim),
        ("groups-claim", &issuer.groups_claim),
    ];
    let settings = settings.map(|(name, value)| format!("{name} {value:?}"));
    let keys = issuer
        .keys
        .iter()
        .map(|keys| format!("keys with SHA-256 {}", keys.sha256()));
    keys.chain(settings).map(|text| (text, None)).collect()
}

/// The subject or group bindings of all issuers, as users named `issuer:name`, so that they can be
/// compared like users.
fn bindings_as_users(
    spec: &AccessSpec,
    bindings_of: fn(&Issuer) -> &Bindings,
) -> BTreeMap<Arc<str>, UserSpec> {
    let mut all = BTreeMap::new();
    for (prefix, issuer) in &spec.issuers {
        for (name, roles) in bindings_of(issuer) {
            let (roles, limits) = (roles.clone().into(), UserLimits::default());
            all.insert(
                format!("{prefix}:{name}").into(),
                UserSpec { roles, limits },
            );
        }
    }
    all
}
