//! Tenants with their usage and limits.

use std::collections::BTreeMap;

use axum::response::Response;
use holdfast_client::status::UsageGaps;
use holdfast_proto::admin::{
    Move, MovePhase, Tenant, TenantGetOwnRequest, TenantListRequest, TenantMode,
};
use maud::{Markup, html};
use tonic::{Code, Status};

use crate::console::{
    cluster::{Problem, call},
    format,
    html::{self, Section, card, choice, field, note, table},
    names::{escape, message, shown},
    request::{Context, link},
    rights::{DEFAULT_TENANT, Rights},
};

const PAGE_TENANTS: usize = 100;
/// With 44 KiB of CAs each, this many tenants still fit into one response.
const TENANTS_PER_REQUEST: usize = 300;
/// The maximum number of tenants in a Holdfast cluster.
const MAX_TENANTS: usize = 100_000;
/// Bounds the limits shown for a tenant. The server has fewer kinds of limits.
const MAX_LIMITS: usize = 40;
/// The name under which the server keeps the limits of tenants that have none of their own.
const DEFAULT_LIMITS: &str = "default-limits";
const NOT_PERMITTED: &str = "Only administrators and holdfast:monitoring may see tenants.";
const TRAFFIC_NOTE: &str = "Rates are of the last second, and totals since each member's start.";
/// Stands for a value that no member reports, which must not look like zero.
const UNKNOWN: &str = "unknown";

const SORT_ORDERS: [(&str, &str); 9] = [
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
struct DefaultLimits {
    /// The record of the default limits, which only the platform's users may read.
    record: Option<Tenant>,
}

impl DefaultLimits {
    async fn read(context: &Context, rights: &Rights) -> Self {
        let record = match is_platform(rights) {
            true => get_tenant(context, DEFAULT_LIMITS.to_owned()).await.ok(),
            false => None,
        };
        Self { record }
    }

    /// A tenant's own limits, and the defaults for the others. The tenant `default` inherits none.
    fn limits<'a>(&'a self, tenant: &'a Tenant) -> BTreeMap<&'a str, i64> {
        let inherited = self.record.iter().filter(|_| tenant.name != DEFAULT_TENANT);
        inherited
            .chain([tenant])
            .flat_map(|source| source.limits.iter().take(MAX_LIMITS))
            .map(|(name, value)| (name.as_str(), *value))
            .collect()
    }
}

/// The quota that is in effect for a tenant.
fn quota(tenant: &Tenant) -> Option<f64> {
    let bytes = tenant.cluster_usage.as_ref()?.quota_bytes?;
    (bytes > 0).then_some(bytes as f64)
}

fn is_platform(rights: &Rights) -> bool {
    rights.tenant().is_none_or(|name| name == DEFAULT_TENANT)
}

fn explain_error(status: Status) -> Problem {
    match status.code() {
        Code::Unimplemented => "Only Holdfast has tenants; this server has none.".into(),
        Code::PermissionDenied => NOT_PERMITTED.into(),
        _ => status.into(),
    }
}

async fn get_tenant(context: &Context, name: String) -> Result<Tenant, Problem> {
    let request = TenantListRequest {
        name,
        limit: 1,
        all_members: true,
        ..Default::default()
    };
    let list = call!(context.cluster(), tenants.tenant_list, request).await;
    let found = list.map_err(explain_error)?.tenants.pop();
    found.ok_or_else(|| "There is no such tenant.".into())
}

/// A tenant's rank in one of [`SORT_ORDERS`]. The lowest comes first; names break ties.
fn rank(order: &str, tenant: &Tenant) -> i64 {
    let usage = tenant.usage.unwrap_or_default();
    let millionths = |quota: f64| (usage.bytes as f64 / quota * 1e6) as i64;
    let amount: i64 = match order {
        "state" if tenant.alarms.len() + tenant.conditions.len() > 0 => 2,
        "state" => i64::from(tenant.mode() != TenantMode::Active || tenant.purged_at_unix != 0),
        "keys" => usage.keys,
        "bytes" => usage.bytes,
        "quota" => quota(tenant).map_or(0, millionths),
        "leases" => usage.leases,
        "users" => usage.users,
        "connections" => usage.connections,
        "requests" => request_rate(tenant).map_or(usage.requests, |rate| rate as i64),
        _ => 0,
    };
    amount.saturating_neg()
}

/// One page of a search.
#[derive(Default)]
struct SearchPage {
    /// By rank and name.
    page: BTreeMap<(i64, String), Tenant>,
    has_next_page: bool,
    /// The number of matching tenants on all pages.
    matches: u64,
}

/// The server lists tenants only by name. So this reads all, and keeps those of one page.
async fn search(context: &Context) -> Result<SearchPage, Status> {
    let filter = context.text("filter").trim().to_lowercase();
    // The sort key of the last tenant on the previous page.
    let previous = (
        context.number("rank").unwrap_or(i64::MIN),
        context.name("after"),
    );
    let mut found = SearchPage::default();
    let mut request = TenantListRequest {
        limit: TENANTS_PER_REQUEST as i64,
        all_members: true,
        ..Default::default()
    };
    let mut listed = 0;
    while listed < MAX_TENANTS {
        let list = call!(context.cluster(), tenants.tenant_list, request.clone()).await?;
        listed += list.tenants.len();
        let is_last_page = !list.more || list.tenants.is_empty();
        for tenant in list.tenants.into_iter().take(TENANTS_PER_REQUEST) {
            request.after.clone_from(&tenant.name);
            if !tenant.name.contains(&filter) {
                continue;
            }
            found.matches += 1;
            let sort_key = (rank(context.text("order"), &tenant), tenant.name.clone());
            if sort_key > previous {
                found.page.insert(sort_key, tenant);
            }
            if found.page.len() > PAGE_TENANTS {
                found.page.pop_last();
                found.has_next_page = true;
            }
        }
        if is_last_page {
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
    let defaults = DefaultLimits::read(context, &rights).await;
    if !is_platform(&rights) {
        let request = TenantGetOwnRequest { all_members: true };
        let own = call!(context.cluster(), tenants.tenant_get_own, request).await?;
        return Ok(details(&own.tenant.unwrap_or_default(), &defaults));
    }
    let found = search(context).await.map_err(explain_error)?;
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
        "#Requests/s",
        "Last backup",
        "Limits",
    ];
    let rows = html! { @for tenant in found.page.values() { (row(tenant, &defaults)) } };
    Ok(html! {
        h1 { "Tenants" }
        form.row action="tenants" role="search" {
            (field("Tenants whose name contains", "filter", filter))
            (choice("Sort by", "order", &SORT_ORDERS, order))
            button { "Search" }
        }
        section.card {
            @if !found.page.is_empty() { (table("Tenants", &headings, &rows)) }
            p.note { "Tenants found: " (format::number(found.matches)) "." }
            (gap_notes(found.page.values()))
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

/// Tags for a tenant's mode, for the phase of its move, and for its first problems.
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

fn request_rate(tenant: &Tenant) -> Option<u64> {
    Some(tenant.cluster_usage.as_ref()?.requests_per_second)
}

fn count(value: Option<impl Into<i128>>) -> String {
    value.map_or(UNKNOWN.to_owned(), format::number)
}

fn last_backup(tenant: &Tenant) -> String {
    match tenant
        .cluster_usage
        .as_ref()
        .map_or(0, |cluster| cluster.last_backup_at_unix)
    {
        0 => "none known".to_owned(),
        at => format!(
            "{} ago",
            format::seconds((format::now() - at as f64).max(1.0))
        ),
    }
}

fn gap_notes<'a>(tenants: impl IntoIterator<Item = &'a Tenant>) -> Markup {
    html! { @for text in &UsageGaps::of(tenants).notes { (note(&message(text))) } }
}

fn data(tenant: &Tenant) -> Markup {
    let Some(bytes) = tenant.usage.map(|usage| usage.bytes as f64) else {
        return html! { (UNKNOWN) };
    };
    html! {
        (format::bytes(bytes))
        @if let Some(quota) = quota(tenant) {
            " of " (format::bytes(quota)) (html::bar(bytes / quota))
        }
    }
}

/// The limits other than the quota.
fn limits(tenant: &Tenant, defaults: &DefaultLimits) -> Markup {
    let mut limits = defaults.limits(tenant);
    limits.remove("bytes");
    html! {
        @for (name, value) in &limits { div { (shown(name)) ": " (format::number(*value)) } }
        @if limits.is_empty() { span.muted { "the server's" } }
    }
}

fn row(tenant: &Tenant, defaults: &DefaultLimits) -> Markup {
    let usage = tenant.usage;
    let page = link("tenant", &[("name", &escape(&tenant.name))]);
    html! {
        tr {
            th scope="row" { a href=(page) { (shown(&tenant.name)) } }
            td { (state(tenant)) }
            td.number { (count(usage.map(|usage| usage.keys))) }
            td { (data(tenant)) }
            td.number { (count(usage.map(|usage| usage.leases))) }
            td.number { (count(usage.map(|usage| usage.users))) }
            td.number { (count(usage.map(|usage| usage.connections))) }
            td.number { (count(request_rate(tenant))) }
            td { (last_backup(tenant)) }
            td { (limits(tenant, defaults)) }
        }
    }
}

pub(super) async fn show(context: Context) -> Response {
    let content = tenant_page(&context).await;
    context.page(Section::Tenants, "Tenant", content)
}

async fn tenant_page(context: &Context) -> Result<Markup, Problem> {
    let rights = context.rights().await?;
    if !rights.is_operator() || !is_platform(&rights) {
        return Err("Only operators of the platform may open a tenant by its name.".into());
    }
    let tenant = get_tenant(context, context.name("name")).await?;
    let defaults = DefaultLimits::read(context, &rights).await;
    Ok(details(&tenant, &defaults))
}

fn details(tenant: &Tenant, defaults: &DefaultLimits) -> Markup {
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
        dt { "Last backup" } dd { (last_backup(tenant)) }
    } };
    let usage = html! {
        @if let Some(usage) = &tenant.usage {
            dl.fields {
                dt { "Data" } dd { (data(tenant)) }
                dt { "Keys" } dd { (format::number(usage.keys)) }
                dt { "Revision" } dd { (format::number(usage.revision)) }
                dt { "Leases" } dd { (format::number(usage.leases)) }
                dt { "Users" } dd { (format::number(usage.users)) }
                dt { "Connections" } dd { (format::number(usage.connections)) }
                dt { "Watch streams" } dd { (format::number(usage.watch_streams)) }
                @if let Some(cluster) = &tenant.cluster_usage {
                    dt { "Requests/s" } dd { (format::number(cluster.requests_per_second)) }
                }
                dt { "Requests" } dd { (format::number(usage.requests)) }
                dt { "Received" } dd { (format::bytes(usage.received_bytes as f64)) }
                dt { "Sent" } dd { (format::bytes(usage.sent_bytes as f64)) }
            }
            (note(TRAFFIC_NOTE))
        } @else {
            (note("No member that responded has a sound and loaded copy of this tenant."))
        }
        (gap_notes([tenant]))
    };
    html! {
        h1 { "Tenant " (shown(&tenant.name)) }
        div.columns { (card("Settings", &settings)) (card("Usage", &usage)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tenant_without_a_sound_copy_does_not_look_empty() {
        let defaults = DefaultLimits { record: None };
        let row = row(&Tenant::default(), &defaults).into_string();
        assert!(
            row.contains("<td>unknown</td>") && !row.contains(">0"),
            "{row}"
        );
    }
}
