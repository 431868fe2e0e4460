//! Users: who they are, what one may do, and who may read a key.

use std::{collections::BTreeMap, time::Duration};

use axum::response::Response;
use futures::{StreamExt, TryStreamExt, stream};
use holdfast_proto::{admin::GetLimitsRequest, authpb, etcdserverpb as pb};
use maud::{Markup, html};
use tonic::Status;

use super::{key::heading, roles};
use crate::{
    cluster::{Cluster, Problem, change, read},
    format,
    html::{self, Section, card, field, note, table},
    names::{escape, shown},
    request::{Context, link},
    rights::{CONCURRENT_REQUESTS, PLATFORM_ROLE, ROOT_ROLE, Rights, permissions, verbs},
    span::Span,
};

/// Users and roles in the lists. Each costs a request, which etcd writes to its log.
const LISTED_NAMES: usize = 50;
/// The search for those who may read a key ends after this many roles or users, or this time.
const SEARCHED_NAMES: usize = 10_000;
const SEARCH_TIME: Duration = Duration::from_secs(5);
/// Roles in one row of a table, and ranges on the page of a user.
const SHOWN_ROLES: usize = 20;
const SHOWN_RANGES: usize = 200;

pub(super) fn user_link(name: &str) -> Markup {
    html! { a href=(link("user", &[("name", &escape(name))])) { (shown(name)) } }
}

fn role_links(names: &[String]) -> Markup {
    html! {
        @for (index, name) in names.iter().take(SHOWN_ROLES).enumerate() {
            @if index > 0 { ", " }
            (roles::anchor(name))
        }
        @if names.len() > SHOWN_ROLES { " and " (names.len() - SHOWN_ROLES) " more" }
        @if names.is_empty() { span.muted { "no role" } }
    }
}

async fn roles_of(cluster: &Cluster, name: String) -> Result<Vec<String>, Status> {
    match read!(cluster, auth.user_get, pb::AuthUserGetRequest { name }).await {
        Ok(user) => Ok(user.roles),
        // The user was deleted after the list was read.
        Err(status) if status.message().ends_with("user name not found") => Ok(Vec::new()),
        Err(status) => Err(status),
    }
}

/// Reads something about each name, until a limit is reached. Also says whether all were read.
async fn each<T, F: Future<Output = Result<T, Status>>>(
    names: Vec<String>,
    limit: usize,
    read: impl Fn(String) -> F,
) -> Result<(Vec<(String, T)>, bool), Status> {
    let count = names.len();
    let with_name = |name: String| {
        let answer = read(name.clone());
        async move { Ok::<_, Status>((name, answer.await?)) }
    };
    let answers = stream::iter(names).take(limit).map(with_name);
    let found: Vec<_> = (answers.buffered(CONCURRENT_REQUESTS))
        .take_until(tokio::time::sleep(SEARCH_TIME))
        .try_collect()
        .await?;
    let is_complete = found.len() == count;
    Ok((found, is_complete))
}

async fn all_names(cluster: &Cluster) -> Result<(Vec<String>, Vec<String>), Status> {
    let (users, roles) = tokio::try_join!(
        read!(cluster, auth.user_list, pb::AuthUserListRequest {}),
        read!(cluster, auth.role_list, pb::AuthRoleListRequest {}),
    )?;
    Ok((users.users, roles.roles))
}

pub(super) async fn show(context: Context) -> Response {
    let content = async {
        let rights = context.rights().await?;
        match &context.cluster().settings.user {
            _ if rights.is_admin => directory(&context, &rights).await,
            Some(user) if !rights.is_unknown => Ok(html! {
                h1 { "Access" }
                (note("Only users with the role root may see others. These are your own rights."))
                (abilities(&context, user, &rights).await)
            }),
            _ => Err("The server shows your user neither its own roles nor other users.".into()),
        }
    };
    context.page(Section::Access, "Access", content.await)
}

async fn directory(context: &Context, rights: &Rights) -> Result<Markup, Problem> {
    let cluster = context.cluster();
    let filter = context.name("filter");
    let (mut users, mut roles) = all_names(cluster).await?;
    users.retain(|name| name.contains(&filter));
    roles.retain(|name| name.contains(&filter));
    let (users, roles) = tokio::try_join!(
        each(users, LISTED_NAMES, |name| roles_of(cluster, name)),
        each(roles, LISTED_NAMES, |name| permissions(cluster, name)),
    )?;
    let user_rows = html! {
        @for (name, roles) in &users.0 {
            tr { th scope="row" { (user_link(name)) } td { (role_links(roles)) } }
        }
    };
    let role_rows = html! {
        @for (name, granted) in &roles.0 {
            tr { th scope="row" { (roles::anchor(name)) } td { (roles::summary(name, granted)) } }
        }
    };
    let new_user = html! { div.row {
        (field("New user", "name", ""))
        label.grow {
            "Password (none: certificate only)"
            input type="password" name="password" autocomplete="new-password";
        }
        button { "Add user" }
    } };
    let new_role = html! { div.row { (field("New role", "name", "")) button { "Add role" } } };
    let list = |title, headings: &[&str], rows, count, is_complete: bool| {
        html! {
            @if count == 0 { (note("There are none.")) } @else { (table(title, headings, rows)) }
            @if !is_complete { (note("There are more. Search for a part of the name.")) }
        }
    };
    Ok(html! {
        h1 { "Access" }
        @if rights.is_auth_off { (note("Authentication is off, so these rights have no effect.")) }
        div.columns {
            (question(""))
            form.row action="access" role="search" {
                (field("Users and roles whose name contains", "filter", context.text("filter")))
                button { "Search" }
            }
        }
        (card("Users", &html! {
            (list("Users", &["User", "Roles"], &user_rows, users.0.len(), users.1))
            (context.form("user", &[("change", "add")], &new_user))
        }))
        (card("Roles", &html! {
            (list("Roles", &["Role", "Permissions"], &role_rows, roles.0.len(), roles.1))
            (context.form("role", &[("change", "add")], &new_role))
        }))
    })
}

fn question(key: &str) -> Markup {
    html! {
        form.row action="who" { (field("Who may read this key?", "key", key)) button { "Ask" } }
    }
}

pub(super) async fn who(context: Context) -> Response {
    let content = readers(&context).await;
    context.page(Section::Access, "Who may read this key?", content)
}

async fn readers(context: &Context) -> Result<Markup, Problem> {
    let (cluster, key, rights) = (
        context.cluster(),
        context.key("key")?,
        context.rights().await?,
    );
    if !rights.is_admin {
        return Err("Only users with the role root may see the rights of others.".into());
    }
    let (users, roles) = all_names(cluster).await?;
    let key = &key;
    let verbs_of = |role| async move {
        let granted = permissions(cluster, role).await?;
        let covers = |p: &&authpb::Permission| Span::from_wire(&p.key, &p.range_end).contains(key);
        let all = granted.iter().filter(covers).map(verbs);
        Ok(all.fold((false, false), |a, b| (a.0 || b.0, a.1 || b.1)))
    };
    let (roles, has_all_roles) = each(roles, SEARCHED_NAMES, verbs_of).await?;
    let mut roles: BTreeMap<_, _> = roles.into_iter().filter(|(_, v)| v.0 || v.1).collect();
    roles.insert(ROOT_ROLE.to_owned(), (true, true));
    let roles = &roles;
    let relevant = |user| async move {
        let mut held = roles_of(cluster, user).await?;
        held.retain(|role| roles.contains_key(role));
        Ok(held)
    };
    let (users, has_all_users) = each(users, SEARCHED_NAMES, relevant).await?;
    let word = |is_so: bool| if is_so { "yes" } else { "no" };
    let rows = html! {
        @for (user, held) in users.iter().filter(|(_, held)| !held.is_empty()) {
            @let verbs = || held.iter().filter_map(|role| roles.get(role));
            tr {
                th scope="row" { (user_link(user)) }
                td { (word(verbs().any(|verbs| verbs.0))) }
                td { (word(verbs().any(|verbs| verbs.1))) }
                td { (role_links(held)) }
            }
        }
    };
    Ok(html! {
        (heading(context, key, "who"))
        @if rights.is_auth_off {
            (note("Authentication is off: whoever can connect may read and write it."))
        }
        section.card {
            @if rows.0.is_empty() { (note("No user has a permission for this key.")) }
            @else {
                (table("Users", &["User", "May read", "May write", "Through the roles"], &rows))
            }
            @if !(has_all_roles && has_all_users) {
                p.problem { "This list is incomplete: there are too many users or roles to read." }
            }
        }
        (question(context.text("key")))
    })
}

/// What a user may do.
async fn abilities(context: &Context, name: &str, rights: &Rights) -> Markup {
    let name = name.to_owned();
    let limits = read!(
        context.cluster(),
        admin.get_user_limits,
        GetLimitsRequest { name }
    )
    .await;
    let amount = |value: Option<i64>| value.map_or("–".to_owned(), format::number);
    let limits = match limits {
        Ok(limits) => table(
            "Limits",
            &["Limit", "#In effect", "#Used"],
            &html! {
                @for limit in limits.limits.iter().take(SHOWN_ROLES) {
                    tr {
                        th scope="row" { (shown(&limit.name)) }
                        td.number { (amount(limit.effective)) } td.number { (amount(limit.used)) }
                    }
                }
            },
        ),
        Err(status) => note(&Problem::from(status).0),
    };
    let abilities = html! {
        dl.fields {
            dt { "Read" } dd { (html::spans(&rights.readable, SHOWN_RANGES)) }
            dt { "Write" } dd { (html::spans(&rights.writable, SHOWN_RANGES)) }
            dt { "Administer" }
            dd {
                @if rights.is_admin { "users, roles and maintenance" }
                @else if rights.roles.iter().any(|role| role == PLATFORM_ROLE) {
                    "members and tenants"
                }
                @else { "nothing" }
            }
            dt { "Roles" } dd { (role_links(&rights.roles)) }
        }
    };
    html! { div.columns { (card("What this user may do", &abilities)) (card("Limits", &limits)) } }
}

pub(super) async fn user(context: Context) -> Response {
    let content = async {
        let name = context.name("name");
        let is_admin = context.rights().await?.is_admin;
        let rights = Rights::of(context.cluster(), &name).await?;
        Ok(html! {
            h1 { "User " (shown(&name)) }
            (abilities(&context, &name, &rights).await)
            @if is_admin { (user_forms(&context, &escape(&name), &rights.roles)) }
        })
    };
    context.page(Section::Access, "User", content.await)
}

fn user_forms(context: &Context, name: &str, held: &[String]) -> Markup {
    let rows = html! {
        @for role in held {
            @let hidden = [("change", "revoke"), ("name", name), ("role", &escape(role))];
            tr {
                th scope="row" { (roles::anchor(role)) }
                td.number {
                    (context.confirm(
                        "Revoke",
                        "The user loses this role at once.",
                        "user",
                        &hidden,
                    ))
                }
            }
        }
    };
    let grant = html! { div.row { (field("Role", "role", "")) button { "Grant role" } } };
    let consequence = "The user can no longer log in. This cannot be undone.";
    html! {
        (card("Roles", &html! {
            @if !held.is_empty() { (table("Roles", &["Role", "#Action"], &rows)) }
            (context.form("user", &[("change", "grant"), ("name", name)], &grant))
        }))
        (context.confirm(
            "Delete the user",
            consequence,
            "user",
            &[("change", "delete"), ("name", name)],
        ))
    }
}

pub(super) async fn change_user(context: Context) -> Response {
    let next = apply(&context).await;
    context.changed(Section::Access, next)
}

async fn apply(context: &Context) -> Result<String, Problem> {
    let (cluster, name, role) = (
        context.cluster(),
        context.name("name"),
        context.name("role"),
    );
    let done = match context.text("change") {
        "add" => {
            let password = context.text("password").to_owned();
            let no_password = password.is_empty();
            let request = pb::AuthUserAddRequest {
                name,
                password,
                options: Some(authpb::UserAddOptions { no_password }),
                ..Default::default()
            };
            change!(cluster, auth.user_add, request).await?;
            "added"
        }
        "grant" => {
            let request = pb::AuthUserGrantRoleRequest { user: name, role };
            change!(cluster, auth.user_grant_role, request).await?;
            "granted"
        }
        "revoke" => {
            let request = pb::AuthUserRevokeRoleRequest { name, role };
            change!(cluster, auth.user_revoke_role, request).await?;
            "revoked"
        }
        "delete" => {
            change!(
                cluster,
                auth.user_delete,
                pb::AuthUserDeleteRequest { name }
            )
            .await?;
            return Ok("access?done=deleted".to_owned());
        }
        _ => return Err("The form names no change.".into()),
    };
    Ok(link(
        "user",
        &[("name", context.text("name")), ("done", done)],
    ))
}
