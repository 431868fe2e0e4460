//! Roles and their permissions.

use axum::response::Response;
use bytes::Bytes;
use holdfast_proto::{
    authpb::{Permission, permission::Type},
    etcdserverpb as pb,
};
use maud::{Markup, html};

use crate::console::{
    cluster::{Problem, call},
    html::{self, Section, card, choice, field, note, table},
    names::{escape, shown},
    request::{Context, link},
    rights::{
        AUDITOR_ROLE, DEFAULT_TENANT, MONITORING_ROLE, PLATFORM_ROLE, ROOT_ROLE, Rights, verbs,
    },
    span::KeySpan,
};

/// Permissions in the list of roles, and on the page of one. The second is Holdfast's limit.
const SUMMARY_PERMISSIONS: usize = 3;
const SHOWN_PERMISSIONS: usize = 1_000;

const BUILT_IN: [(&str, &str); 6] = [
    (ROOT_ROLE, "This role permits everything."),
    (
        AUDITOR_ROLE,
        "This role reads the audit log, users and roles.",
    ),
    (
        "holdfast:backup",
        "This role takes snapshots, which contain all keys.",
    ),
    (
        "holdfast:maintenance",
        "This role compacts, defragments, and raises and clears alarms.",
    ),
    (MONITORING_ROLE, "This role sees usage and health."),
    (PLATFORM_ROLE, "This role administers members and tenants."),
];

const ACCESS_TYPES: [(&str, &str); 3] = [
    ("READ", "read"),
    ("READWRITE", "read and write"),
    ("WRITE", "write"),
];
const RANGE_KINDS: [(&str, &str); 3] = [
    ("prefix", "keys with the prefix"),
    ("key", "the key"),
    ("range", "keys from"),
];

pub(super) fn anchor(name: &str) -> Markup {
    html! { a href=(link("role", &[("name", &escape(name))])) { (shown(name)) } }
}

fn describe_permission(permission: &Permission) -> Markup {
    let verb = match verbs(permission) {
        (true, true) => "read and write ",
        (true, false) => "read ",
        (false, true) => "write ",
        (false, false) => "unknown access to ",
    };
    html! { (verb) (html::span(&KeySpan::from_wire(&permission.key, &permission.range_end))) }
}

/// What a built-in role permits.
pub(super) fn built_in(name: &str) -> Option<&'static str> {
    let found = BUILT_IN.into_iter().find(|(role, _)| *role == name);
    found.map(|(_, sentence)| sentence)
}

/// The built-in roles that can be granted in the user's tenant, with what they permit.
pub(super) fn grantable(rights: &Rights) -> Vec<(&'static str, &'static str)> {
    let mut roles = BUILT_IN.to_vec();
    roles.retain(|(role, _)| match rights.tenant() {
        Some(tenant) => *role != PLATFORM_ROLE || tenant == DEFAULT_TENANT,
        None => *role == ROOT_ROLE,
    });
    roles
}

/// The first permissions of a role.
pub(super) fn summary(name: &str, granted: &[Permission]) -> Markup {
    html! {
        @if let Some(sentence) = built_in(name) { (sentence) } @else {
            @for permission in granted.iter().take(SUMMARY_PERMISSIONS) {
                div { (describe_permission(permission)) }
            }
            @if granted.len() > SUMMARY_PERMISSIONS {
                "and " (granted.len() - SUMMARY_PERMISSIONS) " more"
            }
            @if granted.is_empty() { span.muted { "no permission" } }
        }
    }
}

pub(super) async fn show(context: Context) -> Response {
    let content = role(&context).await;
    context.page(Section::Access, "Role", content)
}

async fn role(context: &Context) -> Result<Markup, Problem> {
    let role = context.name("name");
    let title = html! { h1 { "Role " (shown(&role)) } };
    if let Some(sentence) = built_in(&role) {
        return Ok(html! { (title) (note(sentence)) });
    }
    let name = &escape(&role);
    let is_admin = context.rights().await?.is_admin;
    let request = pb::AuthRoleGetRequest { role };
    let granted = call!(context.cluster(), auth.role_get, request).await?.perm;
    let rows = html! {
        @for permission in granted.iter().take(SHOWN_PERMISSIONS) {
            @let key = context.parameter(&permission.key);
            @let end = context.parameter(&permission.range_end);
            @let hidden = [("change", "revoke"), ("name", name), ("key", &key), ("end", &end)];
            tr {
                td { (describe_permission(permission)) }
                td.number { @if is_admin {
                    (context.confirm(
                        "Revoke",
                        "All users of the role lose this at once.",
                        "role",
                        &hidden,
                    ))
                } }
            }
        }
    };
    let grant = html! { div.row {
        (choice("Permit to", "verb", &ACCESS_TYPES, "READ"))
        (choice("What", "shape", &RANGE_KINDS, "prefix"))
        (field("Key or prefix", "key", ""))
        (field("To before (only for a range)", "end", ""))
        button { "Grant" }
    } };
    let consequence = "All its users lose the role. This cannot be undone.";
    Ok(html! {
        (title)
        (card("Permissions", &html! {
            @if granted.is_empty() { (note("This role permits nothing.")) }
            @else { (table("Permissions", &["Permission", "#Action"], &rows)) }
            @if granted.len() > SHOWN_PERMISSIONS { (note("These are the first 1,000.")) }
            @if is_admin { (context.form("role", &[("change", "grant"), ("name", name)], &grant)) }
        }))
        @if is_admin {
            (context.confirm(
                "Delete the role",
                consequence,
                "role",
                &[("change", "delete"), ("name", name)],
            ))
        }
    })
}

pub(super) async fn change(context: Context) -> Response {
    let next = apply(&context).await;
    context.changed(Section::Access, next)
}

/// The permission in the form. An empty field must not grant more than the user meant.
fn permission(context: &Context) -> Result<Permission, Problem> {
    let (start, end) = (context.key("key")?, context.key("end")?);
    if start.is_empty() {
        return Err("Give a key. For all keys, choose a range from \\x00 to \\x00.".into());
    }
    let (key, range_end) = match (context.text("shape"), end.is_empty()) {
        ("prefix", true) => KeySpan::prefix(&start).to_wire(),
        ("key", true) => (start.into(), Bytes::new()),
        ("range", false) => (start.into(), end.into()),
        _ => return Err("A range needs an end, and a key or a prefix must have none.".into()),
    };
    let verb = Type::from_str_name(context.text("verb")).ok_or("The form names no access.")?;
    Ok(Permission {
        perm_type: verb.into(),
        key,
        range_end,
    })
}

async fn apply(context: &Context) -> Result<String, Problem> {
    let (cluster, name) = (context.cluster(), context.name("name"));
    let done = match context.text("change") {
        "add" => {
            call!(cluster, auth.role_add, pb::AuthRoleAddRequest { name }).await?;
            "added"
        }
        "grant" => {
            let perm = Some(permission(context)?);
            let request = pb::AuthRoleGrantPermissionRequest { name, perm };
            call!(cluster, auth.role_grant_permission, request).await?;
            "granted"
        }
        "revoke" => {
            let request = pb::AuthRoleRevokePermissionRequest {
                role: name,
                key: context.key("key")?.into(),
                range_end: context.key("end")?.into(),
            };
            call!(cluster, auth.role_revoke_permission, request).await?;
            "revoked"
        }
        "delete" => {
            let request = pb::AuthRoleDeleteRequest { role: name };
            call!(cluster, auth.role_delete, request).await?;
            return Ok("access?done=deleted".to_owned());
        }
        _ => return Err("The form names no change.".into()),
    };
    Ok(link(
        "role",
        &[("name", context.text("name")), ("done", done)],
    ))
}
