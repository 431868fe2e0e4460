//! Users: who they are, what one may do, and who may read a key.
//!
//! etcd lacks the Access service. There, each user and role costs a request.

use std::{collections::BTreeMap, time::Duration};

use axum::response::Response;
use futures::{StreamExt, TryStreamExt, stream};
use holdfast_client::ErrorKind;
use holdfast_proto::{
    admin::{
        AccessExportRequest, AccessSpec, GetLimitsRequest, IssuerSpec, RoleSpec, UserSpec,
        WhoCanRequest,
    },
    authpb::{self, permission::Type},
    etcdserverpb as pb,
};
use maud::{Markup, html};
use tonic::Status;

use super::{key::heading, roles};
use crate::console::{
    cluster::{Cluster, Problem, call},
    format,
    html::{self, Section, card, field, note, table},
    names::{escape, shown},
    request::{Context, link},
    rights::{CONCURRENT_REQUESTS, ROOT_ROLE, Rights, permissions, verbs},
    span::KeySpan,
};

/// Users, roles, issuers, and subjects or groups of one issuer in the lists.
const MAX_LISTED_NAMES: usize = 50;
/// The search for those who may read a key ends after this many roles or users, or this time.
const MAX_SEARCHED_NAMES: usize = 10_000;
const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);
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
    match call!(cluster, auth.user_get, pb::AuthUserGetRequest { name }).await {
        Ok(user) => Ok(user.roles),
        // The user was deleted after the list was read.
        Err(status) if ErrorKind::of(&status) == ErrorKind::UserNotFound => Ok(Vec::new()),
        Err(status) => Err(status),
    }
}

/// Calls `read` for each name, until a limit is reached. Also returns whether all names were read.
async fn read_each_name<T, F: Future<Output = Result<T, Status>>>(
    names: Vec<String>,
    limit: usize,
    read: impl Fn(String) -> F,
) -> Result<(Vec<(String, T)>, bool), Status> {
    let count = names.len();
    let with_name = |name: String| {
        let response = read(name.clone());
        async move { Ok::<_, Status>((name, response.await?)) }
    };
    let responses = stream::iter(names).take(limit).map(with_name);
    let found: Vec<_> = (responses.buffered(CONCURRENT_REQUESTS))
        .take_until(tokio::time::sleep(SEARCH_TIMEOUT))
        .try_collect()
        .await?;
    let is_complete = found.len() == count;
    Ok((found, is_complete))
}

async fn all_names(cluster: &Cluster) -> Result<(Vec<String>, Vec<String>), Status> {
    let (users, roles) = tokio::try_join!(
        call!(cluster, auth.user_list, pb::AuthUserListRequest {}),
        call!(cluster, auth.role_list, pb::AuthRoleListRequest {}),
    )?;
    Ok((users.users, roles.roles))
}

pub(super) async fn show(context: Context) -> Response {
    let content = async {
        let rights = context.rights().await?;
        match rights.user(context.cluster()) {
            _ if rights.is_auditor() => users_and_roles(&context, &rights).await,
            Some(user) if !rights.is_unknown => Ok(html! {
                h1 { "Access" }
                (note("Only administrators and auditors see others. These are your own rights."))
                (rights_cards(&context, user, &rights).await)
            }),
            _ => Err("The server shows your user neither its own roles nor other users.".into()),
        }
    };
    context.page(Section::Access, "Access", content.await)
}

/// The first users and roles whose names contain a text, and the issuers.
struct AccessListing {
    spec: AccessSpec,
    has_all_users: bool,
    has_all_roles: bool,
}

async fn list_access(cluster: &Cluster, filter: &str) -> Result<AccessListing, Status> {
    let export = call!(cluster, access.access_export, AccessExportRequest {}).await?;
    let mut spec = export.spec.unwrap_or_default();
    spec.users.retain(|user| user.name.contains(filter));
    spec.roles.retain(|role| role.name.contains(filter));
    let has_all_users = spec.users.len() <= MAX_LISTED_NAMES;
    let has_all_roles = spec.roles.len() <= MAX_LISTED_NAMES;
    spec.users.truncate(MAX_LISTED_NAMES);
    spec.roles.truncate(MAX_LISTED_NAMES);
    spec.issuers.truncate(MAX_LISTED_NAMES);
    Ok(AccessListing {
        spec,
        has_all_users,
        has_all_roles,
    })
}

async fn list_access_on_etcd(cluster: &Cluster, filter: &str) -> Result<AccessListing, Status> {
    let (mut users, mut roles) = all_names(cluster).await?;
    users.retain(|name| name.contains(filter));
    roles.retain(|name| name.contains(filter));
    let ((users, has_all_users), (roles, has_all_roles)) = tokio::try_join!(
        read_each_name(users, MAX_LISTED_NAMES, |name| roles_of(cluster, name)),
        read_each_name(roles, MAX_LISTED_NAMES, |name| permissions(cluster, name)),
    )?;
    let users = users.into_iter().map(|(name, roles)| UserSpec {
        name,
        roles,
        ..Default::default()
    });
    let roles = roles.into_iter().map(|(name, permissions)| RoleSpec {
        name,
        permissions,
        ..Default::default()
    });
    let spec = AccessSpec {
        users: users.collect(),
        roles: roles.collect(),
        issuers: Vec::new(),
    };
    Ok(AccessListing {
        spec,
        has_all_users,
        has_all_roles,
    })
}

async fn users_and_roles(context: &Context, rights: &Rights) -> Result<Markup, Problem> {
    let filter = context.name("filter");
    // Only Holdfast reports an identity.
    let found = match rights.identity {
        Some(_) => list_access(context.cluster(), &filter).await?,
        None => Box::pin(list_access_on_etcd(context.cluster(), &filter)).await?,
    };
    let user_rows = html! {
        @for user in &found.spec.users {
            tr { th scope="row" { (user_link(&user.name)) } td { (role_links(&user.roles)) } }
        }
    };
    let role_rows = html! {
        @for role in &found.spec.roles {
            tr {
                th scope="row" { (roles::anchor(&role.name)) }
                td { (roles::summary(&role.name, &role.permissions)) }
            }
        }
    };
    let built_in_rows = html! {
        @for (name, sentence) in roles::grantable(rights) {
            tr { th scope="row" { (name) } td { (sentence) } }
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
    Ok(html! {
        h1 { "Access" }
        @if rights.is_auth_off { (note("Authentication is off, so these rights have no effect.")) }
        div.columns {
            (who_form(""))
            form.row action="access" role="search" {
                (field("Users and roles whose name contains", "filter", context.text("filter")))
                button { "Search" }
            }
        }
        (card("Users", &html! {
            (list("Users", &["User", "Roles"], &user_rows, found.has_all_users))
            @if rights.is_admin { (context.form("user", &[("change", "add")], &new_user)) }
        }))
        (card("Roles", &html! {
            (list("Roles", &["Role", "Permissions"], &role_rows, found.has_all_roles))
            @if rights.is_admin { (context.form("role", &[("change", "add")], &new_role)) }
        }))
        (card("Built-in roles", &table("Built-in roles", &["Role", "Purpose"], &built_in_rows)))
        @for one in &found.spec.issuers { (issuer(one, &filter)) }
    })
}

fn list(title: &str, headings: &[&str], rows: &Markup, is_complete: bool) -> Markup {
    html! {
        @if rows.0.is_empty() { (note("There are none.")) } @else { (table(title, headings, rows)) }
        @if !is_complete { (note("There are more. Search for a part of the name.")) }
    }
}

/// An OpenID Connect provider, with its groups and subjects whose names contain `filter`.
fn issuer(issuer: &IssuerSpec, filter: &str) -> Markup {
    let groups = issuer.groups.iter().map(|binding| ("group", binding));
    let subjects = issuer.subjects.iter().map(|binding| ("subject", binding));
    let mut bindings = Vec::from_iter(groups.chain(subjects));
    bindings.retain(|(_, binding)| binding.name.contains(filter));
    let rows = html! {
        @for (kind, binding) in bindings.iter().take(MAX_LISTED_NAMES) {
            tr {
                th scope="row" { (kind) " " (shown(&binding.name)) }
                td { (role_links(&binding.roles)) }
            }
        }
    };
    let title = format!("Issuer {}", shown(&issuer.name));
    let content = html! {
        p.note {
            "Tokens of " code { (shown(&issuer.url)) }
            " for the audience " code { (shown(&issuer.audience)) }
            ". To change it: " code { "holdfastctl access apply -f FILE" }
        }
        (list(&title, &["Group or subject", "Roles"], &rows, bindings.len() <= MAX_LISTED_NAMES))
    };
    card(&title, &content)
}

fn who_form(key: &str) -> Markup {
    html! {
        form.row action="who" { (field("Who may read this key?", "key", key)) button { "Ask" } }
    }
}

pub(super) async fn who(context: Context) -> Response {
    let content = readers(&context).await;
    context.page(Section::Access, "Who may read this key?", content)
}

/// What one user, group or subject may do with a key, and through which roles.
#[derive(Default)]
struct Grant {
    may_read: bool,
    may_write: bool,
    roles: Vec<String>,
}

/// By kind and name, as in the response of WhoCan.
type Grants = BTreeMap<(String, String), Grant>;

/// The grants for `key`, and whether that list is complete.
async fn grants(cluster: &Cluster, key: &[u8]) -> Result<(Grants, bool), Status> {
    let (mut grants, mut is_complete) = (Grants::new(), true);
    for kind in [Type::Read, Type::Write] {
        let permission = Some(authpb::Permission {
            perm_type: kind.into(),
            key: key.to_vec().into(),
            ..Default::default()
        });
        let response = call!(cluster, access.who_can, WhoCanRequest { permission }).await?;
        is_complete &= response.grantees.len() <= MAX_SEARCHED_NAMES;
        for grantee in response.grantees.into_iter().take(MAX_SEARCHED_NAMES) {
            let grant = grants.entry((grantee.kind, grantee.name)).or_default();
            grant.may_read |= kind == Type::Read;
            grant.may_write |= kind == Type::Write;
            grant.roles.extend(grantee.roles);
            grant.roles.sort();
            grant.roles.dedup();
        }
    }
    Ok((grants, is_complete))
}

/// Like [`grants`]: finds the roles that cover `key`, and then the users that have those roles.
async fn grants_on_etcd(cluster: &Cluster, key: &[u8]) -> Result<(Grants, bool), Status> {
    let (users, roles) = all_names(cluster).await?;
    let verbs_of = |role| async move {
        let granted = permissions(cluster, role).await?;
        let covers =
            |p: &&authpb::Permission| KeySpan::from_wire(&p.key, &p.range_end).contains(key);
        let all = granted.iter().filter(covers).map(verbs);
        Ok(all.fold((false, false), |a, b| (a.0 || b.0, a.1 || b.1)))
    };
    let (roles, has_all_roles) = read_each_name(roles, MAX_SEARCHED_NAMES, verbs_of).await?;
    let mut roles: BTreeMap<_, _> = roles.into_iter().filter(|(_, v)| v.0 || v.1).collect();
    roles.insert(ROOT_ROLE.to_owned(), (true, true));
    let roles = &roles;
    let relevant = |user| async move {
        let mut granted_roles = roles_of(cluster, user).await?;
        granted_roles.retain(|role| roles.contains_key(role));
        Ok(granted_roles)
    };
    let (users, has_all_users) = read_each_name(users, MAX_SEARCHED_NAMES, relevant).await?;
    let mut grants = Grants::new();
    for (user, granted_roles) in users
        .into_iter()
        .filter(|(_, granted_roles)| !granted_roles.is_empty())
    {
        let grant = grants.entry(("user".to_owned(), user)).or_default();
        for (may_read, may_write) in granted_roles.iter().filter_map(|role| roles.get(role)) {
            grant.may_read |= *may_read;
            grant.may_write |= *may_write;
        }
        grant.roles = granted_roles;
    }
    Ok((grants, has_all_roles && has_all_users))
}

async fn readers(context: &Context) -> Result<Markup, Problem> {
    let (key, rights) = (context.key("key")?, context.rights().await?);
    if !rights.is_auditor() {
        return Err(
            "Only users with the role root or holdfast:auditor may ask who may read a key.".into(),
        );
    }
    let (grants, is_complete) = match rights.identity {
        _ if rights.is_auth_off => (Grants::new(), true),
        Some(_) => grants(context.cluster(), &key).await?,
        None => Box::pin(grants_on_etcd(context.cluster(), &key)).await?,
    };
    let yes_or_no = |is_granted: bool| if is_granted { "yes" } else { "no" };
    let rows = html! {
        @for ((kind, name), grant) in &grants {
            tr {
                th scope="row" {
                    @if kind == "user" { (user_link(name)) }
                    @else { (shown(kind)) " " (shown(name)) }
                }
                td { (yes_or_no(grant.may_read)) }
                td { (yes_or_no(grant.may_write)) }
                td { (role_links(&grant.roles)) }
            }
        }
    };
    Ok(html! {
        (heading(context, &key, "who"))
        section.card {
            @if rights.is_auth_off {
                (note("Authentication is off: whoever can connect may read and write it."))
            } @else if grants.is_empty() {
                (note("No user has a permission for this key."))
            } @else {
                (table("Users", &["User", "May read", "May write", "Through the roles"], &rows))
            }
            @if !is_complete {
                p.problem { "This list is incomplete: there are too many users or roles to read." }
            }
        }
        (who_form(context.text("key")))
    })
}

async fn user_limits(context: &Context, name: &str) -> Markup {
    let name = name.to_owned();
    let limits = call!(
        context.cluster(),
        admin.get_user_limits,
        GetLimitsRequest { name }
    )
    .await;
    let amount = |value: Option<i64>| value.map_or("–".to_owned(), format::number);
    match limits {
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
    }
}

/// What a user may do.
async fn rights_cards(context: &Context, name: &str, rights: &Rights) -> Markup {
    let limits = match &rights.identity {
        Some(own) if own.method == "oidc" => note("Callers of an issuer have no user to show."),
        _ => user_limits(context, name).await,
    };
    let mut duties = rights.roles.clone();
    duties.retain(|role| roles::built_in(role).is_some());
    let abilities = html! {
        dl.fields {
            dt { "Read" } dd { (html::spans(&rights.readable, SHOWN_RANGES)) }
            dt { "Write" } dd { (html::spans(&rights.writable, SHOWN_RANGES)) }
            dt { "Administer" }
            dd {
                @if rights.is_admin { "users, roles and maintenance" }
                @else if duties.is_empty() { "nothing" }
                @else { "as " (role_links(&duties)) }
            }
            dt { "Roles" } dd { (role_links(&rights.roles)) }
        }
    };
    html! { div.columns { (card("What this user may do", &abilities)) (card("Limits", &limits)) } }
}

pub(super) async fn user(context: Context) -> Response {
    let content = async {
        let name = context.name("name");
        let (cluster, own) = (context.cluster(), context.rights().await?);
        // Only root may use CanI for others. Without authentication, it would ignore the roles.
        let rights = if own.identity.is_some() && own.is_admin && !own.is_auth_off {
            let request = pb::AuthUserGetRequest { name: name.clone() };
            let granted_roles = call!(cluster, auth.user_get, request).await?.roles;
            Rights::ask(cluster, &name, granted_roles).await?
        } else {
            Rights::of(cluster, &name).await?
        };
        Ok(html! {
            h1 { "User " (shown(&name)) }
            (rights_cards(&context, &name, &rights).await)
            @if own.is_admin { (user_forms(&context, &own, &escape(&name), &rights.roles)) }
        })
    };
    context.page(Section::Access, "User", content.await)
}

fn user_forms(context: &Context, own: &Rights, name: &str, granted_roles: &[String]) -> Markup {
    let rows = html! {
        @for role in granted_roles {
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
    let grant = html! { div.row {
        label.grow { "Role" input type="text" name="role" list="suggestions" spellcheck="false"; }
        datalist id="suggestions" {
            @for (role, sentence) in roles::grantable(own) {
                option value=(role) { (role) " – " (sentence) }
            }
        }
        button { "Grant role" }
    } };
    let consequence = "The user can no longer log in. This cannot be undone.";
    html! {
        (card("Roles", &html! {
            @if !granted_roles.is_empty() { (table("Roles", &["Role", "#Action"], &rows)) }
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
    // The server's error for this is also the one for a missing login.
    if name.is_empty() {
        return Err("Enter the name of the user.".into());
    }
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
            call!(cluster, auth.user_add, request).await?;
            "added"
        }
        "grant" => {
            let request = pb::AuthUserGrantRoleRequest { user: name, role };
            call!(cluster, auth.user_grant_role, request).await?;
            "granted"
        }
        "revoke" => {
            let request = pb::AuthUserRevokeRoleRequest { name, role };
            call!(cluster, auth.user_revoke_role, request).await?;
            "revoked"
        }
        "delete" => {
            call!(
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
