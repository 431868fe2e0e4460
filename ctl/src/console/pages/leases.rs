//! Leases, their remaining time, and their keys.

use axum::response::Response;
use futures::{StreamExt, stream};
use holdfast_proto::etcdserverpb as pb;
use maud::{Markup, html};
use tonic::Status;

use crate::console::{
    cluster::{Problem, call},
    format,
    html::{self, Section, card, field, note, table},
    names::shown,
    request::{Context, link},
    rights::CONCURRENT_REQUESTS,
};

const PAGE_LEASES: usize = 50;
const SHOWN_KEYS: usize = 200;

fn hex(id: i64) -> String {
    format!("{id:016x}")
}

fn parameter(context: &Context, name: &str) -> Option<i64> {
    let id = u64::from_str_radix(context.text(name).trim(), 16).ok()?;
    Some(id as i64)
}

fn id_of(context: &Context) -> Result<i64, Problem> {
    parameter(context, "id").ok_or_else(|| "The ID of a lease has hexadecimal digits only.".into())
}

pub(super) fn anchor(id: i64) -> Markup {
    html! { a.key href=(link("lease", &[("id", &hex(id))])) { (hex(id)) } }
}

async fn time_to_live(
    context: &Context,
    id: i64,
    keys: bool,
) -> Result<pb::LeaseTimeToLiveResponse, Status> {
    let request = pb::LeaseTimeToLiveRequest { id, keys };
    call!(context.cluster(), lease.lease_time_to_live, request).await
}

pub(super) async fn list(context: Context) -> Response {
    let content = html! {
        h1 { "Leases" }
        form.row action="lease" role="search" { (field("Lease ID", "id", "")) button { "Open" } }
        section.card { (page(&context).await.unwrap_or_else(|problem| note(&problem.0))) }
    };
    context.page(Section::Leases, "Leases", Ok(content))
}

async fn page(context: &Context) -> Result<Markup, Problem> {
    let all = call!(
        context.cluster(),
        lease.lease_leases,
        pb::LeaseLeasesRequest {}
    )
    .await?;
    let after = parameter(context, "after");
    let mut ids: Vec<i64> = all.leases.iter().map(|lease| lease.id).collect();
    ids.retain(|id| Some(*id) > after);
    ids.sort_unstable();
    // The last id of this page, if another page follows.
    let last = ids.get(PAGE_LEASES).map(|_| ids[PAGE_LEASES - 1]);
    ids.truncate(PAGE_LEASES);
    let leases: Vec<_> = stream::iter(ids)
        .map(|id| async move { (id, time_to_live(context, id, false).await) })
        .buffered(CONCURRENT_REQUESTS)
        .collect()
        .await;
    let rows = html! {
        @for (id, lease) in leases {
            tr {
                th scope="row" { (anchor(id)) }
                @match lease {
                    Ok(lease) if lease.ttl < 0 => td colspan="3" { "It has just expired." },
                    Ok(lease) => {
                        td.number { (format::seconds(lease.granted_ttl as f64)) }
                        td.number { (format::seconds(lease.ttl as f64)) }
                        td {
                            (html::remaining_bar(lease.ttl as f64 / lease.granted_ttl.max(1) as f64))
                        }
                    }
                    Err(status) => td colspan="3" { (Problem::from(status).0) },
                }
            }
        }
    };
    Ok(html! {
        @if rows.0.is_empty() { (note("There is no lease that you may see.")) } @else {
            (table("Leases", &["ID", "#Granted for", "#Remaining", "Share that remains"], &rows))
            (note(&format!("Leases in all: {}.", format::number(all.leases.len() as u64))))
        }
        @if let Some(last) = last {
            p.pager {
                a.button rel="next" href=(link("leases", &[("after", &hex(last))])) { "Next page" }
            }
        }
    })
}

pub(super) async fn show(context: Context) -> Response {
    let content = lease(&context).await;
    context.page(Section::Leases, "Lease", content)
}

async fn lease(context: &Context) -> Result<Markup, Problem> {
    let (id, rights) = (id_of(context)?, context.rights().await?);
    // If the request with keys fails, still show the lease's times.
    let (lease, problem) = match time_to_live(context, id, true).await {
        Ok(lease) => (lease, None),
        Err(status) => (time_to_live(context, id, false).await?, Some(status)),
    };
    if lease.ttl < 0 {
        return Err("This lease does not exist, or has expired.".into());
    }
    // Old versions of etcd also name the keys that the user may not read.
    let mut keys: Vec<_> = lease.keys.iter().filter(|k| rights.may_read(k)).collect();
    keys.sort_unstable();
    let list = html! {
        ul.plain { @for key in keys.iter().take(SHOWN_KEYS) {
            li { a.key href=(context.key_link("key", key)) { (shown(key)) } }
        } }
        @if let Some(status) = problem { (note(&Problem::from(status).0)) }
        @else if keys.is_empty() { (note("It has no key that you may read.")) }
        @else if keys.len() > SHOWN_KEYS {
            (note(&format!("These are the first of {}.", keys.len())))
        }
    };
    let consequence = "The lease ends, and all its keys are deleted. This cannot be undone.";
    Ok(html! {
        h1 { "Lease " (hex(id)) }
        dl.facts {
            div { dt { "Granted for" } dd { (format::seconds(lease.granted_ttl as f64)) } }
            div { dt { "Remaining" } dd { (format::seconds(lease.ttl as f64)) } }
        }
        (card("Keys", &list))
        (context.confirm("Revoke the lease", consequence, "lease", &[("id", &hex(id))]))
    })
}

pub(super) async fn revoke(context: Context) -> Response {
    let next = async {
        let request = pb::LeaseRevokeRequest {
            id: id_of(&context)?,
        };
        call!(context.cluster(), lease.lease_revoke, request).await?;
        Ok("leases?done=revoked".to_owned())
    };
    context.changed(Section::Leases, next.await)
}
