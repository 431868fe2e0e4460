//! The audit log: who changed a key, what was denied, and what was slow.

use std::collections::BTreeSet;

use axum::response::Response;
use holdfast_proto::admin::TenantAuditRequest;
use maud::{Markup, html};

use super::FIRST_PAGE_WAIT;
use super::key::{get, heading};
use crate::console::{
    audit::{self, Record, TopRecords, user_of},
    cluster::Problem,
    format,
    html::{self, Section, card, choice, field, note, table},
    names::{message, shown},
    request::Context,
    sampler::{History, Sample},
};

const SHOWN_RECORDS: usize = 100;
const PERIODS: [(&str, &str); 4] = [
    ("3600", "the last hour"),
    ("86400", "the last day"),
    ("604800", "the last week"),
    ("0", "all records"),
];
const OUTCOMES: [(&str, &str); 4] = [
    ("", "any"),
    ("ok", "succeeded"),
    ("denied", "denied"),
    ("failed", "failed"),
];

pub(super) async fn show(context: Context) -> Response {
    let content = records(&context).await;
    context.page(Section::Audit, "Audit", content)
}

/// The search of the form. A key is searched in all records, unless the form says otherwise.
fn request(context: &Context) -> (TenantAuditRequest, u32) {
    let default = if context.text("key").is_empty() {
        3_600
    } else {
        0
    };
    let period = context.number("period").unwrap_or(default);
    let request = TenantAuditRequest {
        since: match period {
            0 => String::new(),
            seconds => audit::since(seconds.into()),
        },
        principal: Some(context.name("user")).filter(|user| !user.is_empty()),
        outcome: context.text("outcome").to_owned(),
        ..Default::default()
    };
    (request, period)
}

/// The calls that can have stored the current value of a key.
#[derive(Default)]
struct CandidateWriters {
    /// The put, or else the earliest call.
    likeliest: Option<Record>,
    users: BTreeSet<String>,
}

impl CandidateWriters {
    fn add(&mut self, record: &Record) {
        if self.users.len() < SHOWN_RECORDS {
            self.users.insert(user_of(record));
        }
        let is_likelier = |old: &Record| !old.is_put() && record.time < old.time;
        if record.is_put() || self.likeliest.as_ref().is_none_or(is_likelier) {
            self.likeliest = Some(record.clone());
        }
    }

    /// A put makes a revision of its own. A later transaction that changes nothing returns the same
    /// revision, so other calls prove a writer only if the search has missed no record.
    fn verdict(&self, is_complete: bool) -> Markup {
        html! {
            @if let Some(record) = &self.likeliest {
                @if record.is_put() || is_complete && self.users.len() == 1 {
                    p.done {
                        b { (user_of(record)) }
                        " wrote the current value at " (time(record)) " UTC."
                    }
                } @else {
                    p.problem {
                        b { (Vec::from_iter(self.users.iter().cloned()).join(" or ")) }
                        " may have written the current value. "
                        "A transaction that changed nothing can have the same revision."
                    }
                }
            }
        }
    }
}

async fn records(context: &Context) -> Result<Markup, Problem> {
    let key = context.key("key")?;
    let rights = context.rights().await?;
    // The revision of the key's current value, which identifies the record of its writer.
    let current = match key.is_empty() || !rights.is_auditor() || !rights.may_read(&key) {
        true => None,
        false => get(context, &key, 0).await?.map(|found| found.mod_revision),
    };
    let (request, period) = request(context);
    let is_unfiltered = period == 0 && request.principal.is_none();
    let (mut newest, mut truncated) = (
        TopRecords::newest(SHOWN_RECORDS),
        TopRecords::newest(SHOWN_RECORDS),
    );
    let mut writers = CandidateWriters::default();
    let (user, sources) = (rights.user(context.cluster()), &context.cluster().sources);
    let (shows_all, mut hidden) = (context.has("all"), 0_u64);
    // Without a key, list all but routine calls. With a key, list the calls that may have changed
    // it, and separately the writes whose records omit keys.
    let search = audit::search(&context.app, request, |record| {
        if key.is_empty() {
            if shows_all || !record.is_routine(user, sources) {
                newest.add(record);
            } else {
                hidden += 1;
            }
        } else if current.is_some_and(|revision| record.may_have_stored(&key, revision)) {
            writers.add(&record);
            newest.add(record);
        } else if record.is_write() && record.names_key(&key) {
            newest.add(record);
        } else if record.omits_keys() {
            truncated.add(record);
        }
    });
    let gaps = search.await?;
    Ok(html! {
        @if key.is_empty() { h1 { "Audit" } } @else { (heading(context, &key, "audit")) }
        form.row action="audit" role="search" {
            (field("Who changed this key?", "key", context.text("key")))
            (field("User", "user", context.text("user")))
            (choice("Outcome", "outcome", &OUTCOMES, context.text("outcome")))
            (choice("Period", "period", &PERIODS, &period.to_string()))
            label.check {
                input type="checkbox" name="all" checked[shows_all];
                "Show this console's reads and status checks"
            }
            button { "Search" }
        }
        @for gap in &gaps { p.problem role="alert" { (gap) } }
        (writers.verdict(is_unfiltered && gaps.is_empty()))
        section.card {
            (list("Records", &mut newest))
            @if truncated.match_count > 0 {
                p.problem { "These calls may have changed it too: their records omit some keys." }
                (list("Records that omit keys", &mut truncated))
            }
            @if hidden > 0 {
                p.note {
                    "Hidden records: " (format::number(hidden)) ". They are successful reads of "
                    "this console, and successful calls of Status, MemberList, Top and Health."
                }
            }
            @if !key.is_empty() {
                p.note {
                    "A transaction is listed if it names the key, even only to compare it. "
                    "Records have keys only at the audit level keys, as in profile strict."
                }
            }
        }
    })
}

fn time(record: &Record) -> String {
    let seconds: String = record.time.chars().take(19).collect();
    shown(seconds.replace('T', " "))
}

/// The call of a record, with what it names.
fn call(record: &Record) -> Markup {
    html! {
        (shown(&record.rpc))
        @let spans = Vec::from_iter(record.spans());
        @if !spans.is_empty() { " " (html::spans(&crate::console::span::merge(spans), 2)) }
        @if let Some(object) = &record.object { " " code { (message(object)) } }
        @if let Some(count) = record.count { span.muted { " (" (format::number(count)) " times)" } }
    }
}

fn duration(record: &Record) -> String {
    format::seconds(record.duration_us as f64 / 1e6)
}

fn list(label: &str, newest: &mut TopRecords) -> Markup {
    let match_count = newest.match_count;
    let rows = html! {
        @for record in newest.sorted() {
            tr {
                td.time { (time(record)) }
                td { (user_of(record)) }
                td { (call(record)) }
                td { span.tag.bad[record.class != "ok"] { (shown(&record.outcome)) } }
                td.number {
                    @if let Some(revision) = record.revision { (format::number(revision)) }
                }
                td.number { (duration(record)) }
                td.time { (shown(record.source.as_deref().unwrap_or("local socket"))) }
            }
        }
    };
    let headings = [
        "Time (UTC)",
        "User",
        "Request",
        "Outcome",
        "#Revision",
        "#Took",
        "From",
    ];
    html! {
        @if match_count == 0 { (note("No record matches.")) } @else {
            (table(label, &headings, &rows))
        }
        @if match_count > SHOWN_RECORDS as u64 {
            (note(&format!("These are the newest 100 of {} records.", format::number(match_count))))
        }
    }
}

/// The lower part of the overview, which is also a page of its own.
pub(super) async fn activity(context: Context) -> Response {
    let summary_table = |label, best: &mut TopRecords, last: &str, cell: fn(&Record) -> String| {
        let rows = html! {
            @for record in best.sorted() {
                tr { td { (user_of(record)) } td { (call(record)) } td.number { (cell(record)) } }
            }
        };
        match best.match_count {
            0 => note("The audit log of your tenant has none in the last 15 minutes."),
            _ => table(label, &["User", "Request", last], &rows),
        }
    };
    let clock = |record: &Record| time(record).chars().skip(11).collect();
    let history = context.app.samples.history(FIRST_PAGE_WAIT).await;
    let platform = history.latest().and_then(Sample::platform);
    let has_other_tenants = platform.is_some_and(|all| all.tenants > 1);
    let (denied, slowest) = match audit::activity(&context.app).await {
        Ok(mut found) => (
            html! {
                (summary_table("Denied requests", &mut found.denied, "#Time (UTC)", clock))
                @for gap in &found.gaps { p.problem { (gap) } }
                @if has_other_tenants {
                    (note("The records of other tenants are theirs. This number includes them:"))
                    (denied_count(&history))
                }
                p.note { a href="audit?outcome=denied" { "All denied requests" } }
            },
            summary_table("Slowest requests", &mut found.slowest, "#Took", duration),
        ),
        Err(problem) => (
            html! { (note(&problem.0)) (denied_count(&history)) },
            note(&format!(
                "Single requests come from the audit log. {}",
                problem.0
            )),
        ),
    };
    let content = html! {
        h1 { "Denied and slow requests" }
        div #activity data-proof=(context.app.session.proof()) { div.columns {
            (card("Denied in the last 15 minutes", &denied))
            (card("Slowest in the last 15 minutes", &slowest))
        } }
    };
    context.page(Section::Overview, "Denied and slow requests", Ok(content))
}

/// The number of denied requests from the metrics.
fn denied_count(history: &History) -> Markup {
    let metrics = history.latest().into_iter().flat_map(|s| s.metrics());
    html! {
        @if let Some(count) = metrics.filter_map(|m| m.denied).reduce(|a, b| a + b) {
            (note(
                &format!("Denied requests since the members started: {}.", format::rounded(count)),
            ))
        }
    }
}
