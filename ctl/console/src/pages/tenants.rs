//! Tenants with their usage and limits.

use std::collections::BTreeMap;

use axum::response::Response;
use holdfast_proto::admin::{
    Move, MovePhase, Tenant, TenantGetOwnRequest, TenantListRequest, TenantMode,
};
use maud::{Markup, html};
use tonic::{Code, Status};

use crate::{
    cluster::{Problem, read},
    format,
    html::{self, Section, card, choice, field, note, table},
    names::{escape, shown},
    request::{Context, link},
    rights::{DEFAULT_TENANT, Rights},
};

const PAGE_TENANTS: usize = 100;
/// With 44 KiB of CAs each, this many tenants still fit into one response.
const TENANTS_PER_REQUEST: usize = 300;
/// Holdfast's limit.
const MAX_TENANTS: usize = 100_000;
/// More than there are kinds of limits.
const MAX_LIMITS: usize = 40;
/// The name under which the server keeps the limits of tenants that have none of their own.
const DEFAULT_LIMITS: &str = "default-limits";
const NOT_PERMITTED: &str = "Only administrators and holdfast:monitoring may see tenants.";
const ONE_MEMBER: &str =
    "Connections and traffic are those of the member that answered, since its start.";

const ORDERS: [(&str, &str); 9] = [
    ("name", "name"),
    ("state", "problems first"),
    ("keys", "most keys"),
    ("bytes", "most data"),
    ("quota", "fullest quota"),
    ("leases", "most leases"),
    ("users", "most users"),
    ("connections", "most connections"),
    ("requests", "most requests"),
];

/// The limits of tenants that have none of their own.
struct Defaults {
    /// Only the platform may read them.
    record: Option<Tenant>,
    own_tenant: String,
    own_quota: Option<f64>,
}

impl Defaults {
    async fn read(context: &Context, rights: &Rights) -> Self {
        let record = match is_platform(rights) {
            true => named(context, DEFAULT_LIMITS.to_owned()).await.ok(),
            false => None,
        };
        let history = context.app.samples.history(Default::default()).await;
        Self {
            record,
            own_tenant: rights.tenant().unwrap_or(DEFAULT_TENANT).to_owned(),
            own_quota: history.latest().and_then(|sample| sample.own_quota_bytes()),
        }
    }

    fn limits<'a>(&'a self, tenant: &'a Tenant) -> BTreeMap<&'a str, i64> {
        let inherited = self.record.iter().filter(|_| tenant.name != DEFAULT_TENANT);
        inherited
            .chain([tenant])
            .flat_map(|source| source.limits.iter().take(MAX_LIMITS))
            .map(|(name, value)| (name.as_str(), *value))
            .collect()
    }

    fn quota(&self, tenant: &Tenant) -> Option<f64> {
        let quota = self.limits(tenant).get("bytes").map(|bytes| *bytes as f64);
        let own = self.own_quota.filter(|_| tenant.name == self.own_tenant);
        quota.or(own).filter(|quota| *quota > 0.0)
    }
}

fn is_platform(rights: &Rights) -> bool {
    rights.tenant().is_none_or(|name| name == DEFAULT_TENANT)
}

fn explain(status: Status) -> Problem {
    match status.code() {
        Code::Unimplemented => "Only Holdfast has tenants; this server has none.".into(),
        Code::PermissionDenied => NOT_PERMITTED.into(),
        _ => status.into(),
    }
}

async fn named(context: &Context, name: String) -> Result<Tenant, Problem> {
    let request = TenantListRequest {
        name,
        limit: 1,
        ..Default::default()
    };
    let list = read!(context.cluster(), tenants.tenant_list, request).await;
    let found = list.map_err(explain)?.tenants.pop();
    found.ok_or_else(|| "There is no such tenant.".into())
}

/// The place of a tenant in one of [`ORDERS`]. The lowest comes first, and then names decide.
fn rank(order: &str, tenant: &Tenant, defaults: &Defaults) -> i64 {
    let usage = tenant.usage.unwrap_or_default();
    let millionths = |quota: f64| (usage.bytes as f64 / quota * 1e6) as i64;
    let amount: i64 = match order {
        "state" if tenant.alarms.len() + tenant.conditions.len() > 0 => 2,
        "state" => i64::from(tenant.mode() != TenantMode::Active || tenant.purged_at_unix != 0),
        "keys" => usage.keys,
        "bytes" => usage.bytes,
        "quota" => defaults.quota(tenant).map_or(0, millionths),
        "leases" => usage.leases,
        "users" => usage.users,
        "connections" => usage.connections,
        "requests" => usage.requests,
        _ => 0,
    };
    amount.saturating_neg()
}

/// One page of a search.
#[derive(Default)]
struct Found {
    /// By rank and name.
    page: BTreeMap<(i64, String), Tenant>,
    has_next_page: bool,
    /// On all pages.
    matches: u64,
}

/// The server lists tenants only by name. So this reads all, and keeps those of one page.
async fn search(context: &Context, defaults: &Defaults) -> Result<Found, Status> {
    let filter = context.text("filter").trim().to_lowercase();
    let previous = (
        context.number("rank").unwrap_or(i64::MIN),
        context.name("after"),
    );
    let mut found = Found::default();
    let mut request = TenantListRequest {
        limit: TENANTS_PER_REQUEST as i64,
        ..Default::default()
    };
    for _ in 0..MAX_TENANTS.div_ceil(TENANTS_PER_REQUEST) {
        let list = read!(context.cluster(), tenants.tenant_list, request.clone()).await?;
        for tenant in list.tenants.into_iter().take(TENANTS_PER_REQUEST) {
            request.after.clone_from(&tenant.name);
            if !tenant.name.contains(&filter) {
                continue;
            }
            found.matches += 1;
            let place = (
                rank(context.text("order"), &tenant, defaults),
                tenant.name.clone(),
            );
            if place > previous {
                found.page.insert(place, tenant);
            }
            if found.page.len() > PAGE_TENANTS {
                found.page.pop_last();
                found.has_next_page = true;
            }
        }
        if !list.more {
            break;
        }
    }
    Ok(found)
}

pub(super) async fn list(context: Context) -> Response {
    let content = tenants(&context).await;
    context.page(Section::Tenants, "Tenants", content)
}

async fn tenants(context: &Context) -> Result<Markup, Problem> {
    let rights = context.rights().await?;
    if !rights.is_operator() {
        return Err(NOT_PERMITTED.into());
    }
    let defaults = Defaults::read(context, &rights).await;
    if !is_platform(&rights) {
        let request = TenantGetOwnRequest {};
        let own = read!(context.cluster(), tenants.tenant_get_own, request).await?;
        return Ok(details(&own.tenant.unwrap_or_default(), &defaults));
    }
    let found = search(context, &defaults).await.map_err(explain)?;
    let (filter, order) = (context.text("filter"), context.text("order"));
    let last = found.page.keys().next_back();
    let next = last.filter(|_| found.has_next_page).map(|(rank, name)| {
        let (rank, after) = (rank.to_string(), escape(name));
        link(
            "tenants",
            &[
                ("filter", filter),
                ("order", order),
                ("rank", rank.as_str()),
                ("after", after.as_str()),
            ],
        )
    });
    let headings = [
        "Tenant",
        "State",
        "#Keys",
        "Data",
        "#Leases",
        "#Users",
        "#Connections",
        "#Requests",
        "Limits",
    ];
    let rows = html! { @for tenant in found.page.values() { (row(tenant, &defaults)) } };
    Ok(html! {
        h1 { "Tenants" }
        form.row action="tenants" role="search" {
            (field("Tenants whose name contains", "filter", filter))
            (choice("Sort by", "order", &ORDERS, order))
            button { "Search" }
        }
        section.card {
            @if !found.page.is_empty() { (table("Tenants", &headings, &rows)) }
            p.note { "Tenants found: " (format::number(found.matches)) ". " (ONE_MEMBER) }
            @if let Some(next) = &next {
                p.pager { a.button rel="next" href=(next) { "Next page" } }
            }
        }
        p.note {
            "To change a limit: " code { "holdfastctl tenant update NAME --limit bytes=2000000000" }
        }
    })
}

fn phase_name(phase: MovePhase) -> String {
    let name = phase.as_str_name();
    name.trim_start_matches("MOVE_PHASE_").to_lowercase()
}

fn state(tenant: &Tenant) -> Markup {
    use MovePhase::{Aborting, Copying, Following, Moved, Receiving};
    let phase = tenant.last_move.as_ref().map(Move::phase);
    let tagged =
        phase.filter(|it| matches!(it, Copying | Following | Aborting | Moved | Receiving));
    html! {
        @match TenantMode::try_from(tenant.mode) {
            _ if phase == Some(Moved) || phase == Some(Receiving) => {},
            _ if tenant.purged_at_unix != 0 => span.tag.bad { "deleted" },
            Ok(TenantMode::Active) if tenant.alarms.len() + tenant.conditions.len() > 0 => {},
            Ok(TenantMode::Active) => span.tag.good { "active" },
            Ok(TenantMode::ReadOnly) => span.tag { "read-only" },
            Ok(TenantMode::Frozen) => span.tag.bad { "frozen" },
            _ => span.tag { "unknown" },
        }
        @if let Some(phase) = tagged { " " span.tag { (phase_name(phase)) } }
        @for problem in tenant.alarms.iter().chain(&tenant.conditions).take(4) {
            " " span.tag.bad { (shown(problem)) }
        }
    }
}

fn data(tenant: &Tenant, defaults: &Defaults) -> Markup {
    let bytes = tenant.usage.unwrap_or_default().bytes as f64;
    html! {
        (format::bytes(bytes))
        @if let Some(quota) = defaults.quota(tenant) {
            " of " (format::bytes(quota)) (html::bar(bytes / quota))
        }
    }
}

/// The limits other than the quota.
fn limits(tenant: &Tenant, defaults: &Defaults) -> Markup {
    let mut limits = defaults.limits(tenant);
    limits.remove("bytes");
    html! {
        @for (name, value) in &limits { div { (shown(name)) ": " (format::number(*value)) } }
        @if limits.is_empty() { span.muted { "the server's" } }
    }
}

fn row(tenant: &Tenant, defaults: &Defaults) -> Markup {
    let usage = tenant.usage.unwrap_or_default();
    let page = link("tenant", &[("name", &escape(&tenant.name))]);
    html! {
        tr {
            th scope="row" { a href=(page) { (shown(&tenant.name)) } }
            td { (state(tenant)) }
            td.number { (format::number(usage.keys)) }
            td { (data(tenant, defaults)) }
            @for count in [usage.leases, usage.users, usage.connections, usage.requests] {
                td.number { (format::number(count)) }
            }
            td { (limits(tenant, defaults)) }
        }
    }
}

pub(super) async fn show(context: Context) -> Response {
    let content = one(&context).await;
    context.page(Section::Tenants, "Tenant", content)
}

async fn one(context: &Context) -> Result<Markup, Problem> {
    let rights = context.rights().await?;
    if !rights.is_operator() || !is_platform(&rights) {
        return Err("Only operators of the platform may open a tenant by its name.".into());
    }
    let tenant = named(context, context.name("name")).await?;
    let defaults = Defaults::read(context, &rights).await;
    Ok(details(&tenant, &defaults))
}

fn details(tenant: &Tenant, defaults: &Defaults) -> Markup {
    let times = [
        ("Created", tenant.created_at_unix),
        ("Data is removed", tenant.purged_at_unix),
        ("First CA expires", tenant.client_ca_expires_at_unix),
    ];
    let accepts_platform_ca = tenant.accepts_platform_ca || tenant.name == DEFAULT_TENANT;
    let settings = html! { dl.fields {
        dt { "State" } dd { (state(tenant)) }
        dt { "ID" } dd { (tenant.id) }
        @if !tenant.uid.is_empty() { dt { "UID" } dd { code { (shown(&tenant.uid)) } } }
        @if !tenant.client_url.is_empty() { dt { "Client URL" } dd { (shown(&tenant.client_url)) } }
        @if let Some(last) = &tenant.last_move {
            dt { "Move" }
            dd {
                (phase_name(last.phase()))
                @if !last.message.is_empty() { ": " (shown(&last.message)) }
            }
            @if !last.target_urls.is_empty() {
                dt { "Move target" } dd { (shown(last.target_urls.join(", "))) }
            }
        }
        @for (label, unix) in times {
            @if unix != 0 {
                dt { (label) } dd { (format::timestamp(unix as f64).replace('T', " ")) " UTC" }
            }
        }
        dt { "Own client CAs" } dd { (tenant.client_ca_pem.matches("BEGIN CERTIFICATE").count()) }
        dt { "Platform's CA" } dd { @if accepts_platform_ca { "accepted" } @else { "refused" } }
        dt { "Limits" } dd { (limits(tenant, defaults)) }
    } };
    let usage = html! {
        @if let Some(usage) = &tenant.usage {
            dl.fields {
                dt { "Data" } dd { (data(tenant, defaults)) }
                dt { "Keys" } dd { (format::number(usage.keys)) }
                dt { "Revision" } dd { (format::number(usage.revision)) }
                dt { "Leases" } dd { (format::number(usage.leases)) }
                dt { "Users" } dd { (format::number(usage.users)) }
                dt { "Connections" } dd { (format::number(usage.connections)) }
                dt { "Watch streams" } dd { (format::number(usage.watch_streams)) }
                dt { "Requests" } dd { (format::number(usage.requests)) }
                dt { "Request units" } dd { (format::number(usage.units)) }
                dt { "Received" } dd { (format::bytes(usage.received_bytes as f64)) }
                dt { "Sent" } dd { (format::bytes(usage.sent_bytes as f64)) }
            }
            (note(ONE_MEMBER))
        } @else {
            (note("The member that answered has not loaded this tenant."))
        }
    };
    html! {
        h1 { "Tenant " (shown(&tenant.name)) }
        div.columns { (card("Settings", &settings)) (card("Usage", &usage)) }
    }
}
