//! Tenants with their usage and limits.

use std::collections::BTreeMap;

use axum::response::Response;
use holdfast_proto::admin::{Tenant, TenantListRequest, TenantMode};
use maud::{Markup, html};
use tonic::Code;

use crate::{
    cluster::{Problem, read},
    format,
    html::{self, Section, note, table},
    names::{escape, shown},
    request::{Context, link},
};

const PAGE_TENANTS: usize = 100;
/// More than there are kinds of limits.
const MAX_LIMITS: usize = 40;
/// The name under which the server keeps the limits of tenants that have none of their own.
const DEFAULT_LIMITS: &str = "default-limits";
const NOT_PERMITTED: &str = "Only administrators of the platform may see tenants.";

pub(super) async fn show(context: Context) -> Response {
    let content = tenants(&context).await;
    context.page(Section::Tenants, "Tenants", content)
}

async fn tenants(context: &Context) -> Result<Markup, Problem> {
    if !context.rights().await?.is_operator() {
        return Err(NOT_PERMITTED.into());
    }
    let request = TenantListRequest {
        after: context.name("after"),
        limit: PAGE_TENANTS as i64,
        ..Default::default()
    };
    let list = read!(context.cluster(), tenants.tenant_list, request).await;
    let mut list = list.map_err(|status| match status.code() {
        Code::Unimplemented => "Only Holdfast has tenants; this server has none.".into(),
        Code::PermissionDenied => NOT_PERMITTED.into(),
        _ => Problem::from(status),
    })?;
    list.tenants.truncate(PAGE_TENANTS);
    let request = TenantListRequest {
        name: DEFAULT_LIMITS.to_owned(),
        ..Default::default()
    };
    let defaults = read!(context.cluster(), tenants.tenant_list, request).await;
    let defaults = defaults.ok().and_then(|d| d.tenants.into_iter().next());
    let history = context.app.samples.history(Default::default()).await;
    let own_quota = history.latest().and_then(|sample| sample.own_quota_bytes());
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
    let rows =
        html! { @for tenant in &list.tenants { (row(tenant, defaults.as_ref(), own_quota)) } };
    Ok(html! {
        h1 { "Tenants" }
        section.card {
            (table("Tenants", &headings, &rows))
            (note(
                "Connections and requests are those of the member that answered, since its start.",
            ))
            @if let Some(last) = list.tenants.last().filter(|_| list.more) {
                @let next = link("tenants", &[("after", &escape(&last.name))]);
                p.pager { a.button rel="next" href=(next) { "Next page" } }
            }
        }
        p.note {
            "To change a limit: " code { "holdfastctl tenant update NAME --limit bytes=2000000000" }
        }
    })
}

fn row(tenant: &Tenant, defaults: Option<&Tenant>, own_quota: Option<f64>) -> Markup {
    let is_default = tenant.name == "default";
    let sources = defaults.filter(|_| !is_default).into_iter().chain([tenant]);
    let mut limits: BTreeMap<&str, i64> = sources
        .flat_map(|source| source.limits.iter().take(MAX_LIMITS))
        .map(|(name, value)| (name.as_str(), *value))
        .collect();
    let quota = limits.remove("bytes").map(|bytes| bytes as f64);
    let quota = quota.or(own_quota.filter(|_| is_default));
    let usage = tenant.usage.unwrap_or_default();
    html! {
        tr {
            th scope="row" { (shown(&tenant.name)) }
            td {
                @match TenantMode::try_from(tenant.mode) {
                    _ if tenant.purged_at_unix != 0 => span.tag.bad { "deleted" },
                    Ok(TenantMode::Active) if tenant.alarms.len() + tenant.conditions.len() > 0 => {},
                    Ok(TenantMode::Active) => span.tag.good { "active" },
                    Ok(TenantMode::ReadOnly) => span.tag { "read-only" },
                    Ok(TenantMode::Frozen) => span.tag.bad { "frozen" },
                    _ => span.tag { "unknown" },
                }
                @for problem in tenant.alarms.iter().chain(&tenant.conditions).take(4) {
                    " " span.tag.bad { (shown(problem)) }
                }
            }
            td.number { (format::number(usage.keys)) }
            td {
                (format::bytes(usage.bytes as f64))
                @if let Some(quota) = quota.filter(|quota| *quota > 0.0) {
                    " of " (format::bytes(quota)) (html::bar(usage.bytes as f64 / quota))
                }
            }
            @for count in [usage.leases, usage.users, usage.connections, usage.requests] {
                td.number { (format::number(count)) }
            }
            td {
                @for (name, value) in &limits {
                    div { (shown(name)) ": " (format::number(*value)) }
                }
                @if limits.is_empty() { span.muted { "the server's" } }
            }
        }
    }
}
