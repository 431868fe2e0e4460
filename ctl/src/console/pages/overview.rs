//! The overview: is the cluster healthy, and if not, what is to be done?

use std::collections::BTreeMap;

use axum::response::Response;
use holdfast_proto::admin::{AccountUsage, TopResponse};
use holdfast_proto::problem::ProblemKind;
use maud::{Markup, html};

use super::FIRST_PAGE_WAIT;
use crate::console::{
    Certificate, format,
    health::{self, Severity, Warning},
    html::{self, Section, card, note, table},
    names::shown,
    request::Context,
    rights::Rights,
    sampler::{History, Member, Point, Sample},
};

const BUSIEST_ROWS: usize = 5;
/// A forecast needs samples of at least this time.
const MIN_FORECAST_SECONDS: f64 = 5.0;

pub(super) async fn show(context: Context) -> Response {
    let app = &context.app;
    let history = app.samples.history(FIRST_PAGE_WAIT).await;
    let rights = app.rights.last();
    let is_auth_off = rights.as_ref().is_some_and(|rights| rights.is_auth_off);
    let content = html! {
        div.title {
            h1 { "Overview" }
            label.check { input #refresh type="checkbox" checked; "Update automatically" }
        }
        div #live data-refresh="overview" data-proof=(app.session.proof()) {
            @if let Some(sample) = history.latest() {
                @let warnings = health::warnings(sample, &app.certificates, is_auth_off);
                (verdict(sample, &warnings))
                div.columns.three {
                    (writes(&history)) (latency(&history, sample)) (quota(&history, sample))
                }
                (card("Members", &members(&history, sample)))
                div.columns.three {
                    (backup(sample)) (certificate(sample, &app.certificates)) (alarms(sample))
                }
                div.columns {
                    (card("Busiest users", &busiest(sample, rights.as_deref(), "User")))
                    (card("Busiest tenants", &busiest(sample, rights.as_deref(), "Tenant")))
                }
            } @else {
                section.verdict { h2 #verdict { "Waiting for the members to answer." } }
            }
        }
        // The audit log can take seconds to search, so the script loads it afterwards.
        div #activity data-load="activity" data-proof=(app.session.proof()) {
            p.note { a href="activity" { "Denied and slow requests" } }
        }
    };
    context.page(Section::Overview, "Overview", Ok(content))
}

fn verdict(sample: &Sample, warnings: &[Warning]) -> Markup {
    let class = match Severity::of(warnings) {
        Severity::Healthy => "good",
        Severity::Warning => "warn",
        Severity::Critical => "bad",
    };
    let answering = sample.members.iter().filter(|it| it.has_answered()).count();
    html! {
        section.verdict.(class) {
            h2 #verdict { (health::verdict(warnings)) }
            p.muted {
                "Members that answer: " (answering) " of " (sample.members.len())
                "."
                @for (name, text) in health::facts(sample) { " " (name) ": " (text) "." }
            }
            @for warning in warnings {
                div.warning {
                    h3 { (warning.title) }
                    p { (warning.advice) }
                    code.command { (warning.command) }
                }
            }
        }
    }
}

fn tile(title: &str, figure: &str, content: &Markup) -> Markup {
    html! { section.card.tile { h2 { (title) } p.figure { (figure) } (content) } }
}

/// A tile with the latest value of a series, and its chart.
fn chart(
    title: &str,
    history: &History,
    value: fn(&Point) -> Option<f64>,
    text: fn(f64) -> String,
    empty_note: &str,
) -> Markup {
    let start = history.points.front().map(|point| point.at);
    let to_coordinates = |point: &Point| Some(((point.at - start?).as_secs_f64(), value(point)?));
    let points: Vec<_> = history.points.iter().filter_map(to_coordinates).collect();
    let Some((seconds, _)) = points.last() else {
        return tile(title, "–", &note(empty_note));
    };
    let peak = text(points.iter().map(|point| point.1).fold(0.0, f64::max));
    let summary = format!(
        "The peak of the last {} was {peak}.",
        format::seconds(*seconds)
    );
    let latest = history.points.back().and_then(value);
    let content =
        html! { (html::sparkline(&summary, &points)) p.muted aria-hidden="true" { (summary) } };
    tile(title, &latest.map_or("–".to_owned(), text), &content)
}

fn writes(history: &History) -> Markup {
    let empty_note = "The chart begins with the second sample.";
    let value = |point: &Point| point.writes_per_second;
    chart(
        "Writes per second",
        history,
        value,
        format::rounded,
        empty_note,
    )
}

/// Why a tile has no value, if it comes from the metrics.
fn missing_value_note<'a>(sample: &'a Sample, otherwise: &'a str) -> &'a str {
    match sample.members.first().map(|member| &member.metrics) {
        Some(Err(problem)) if sample.metrics().next().is_none() => &problem.0,
        _ if is_tenant_view(sample) => "The cluster shows this only to the tenant default.",
        _ => otherwise,
    }
}

/// Whether the members show only the series of one tenant.
fn is_tenant_view(sample: &Sample) -> bool {
    sample.metrics().all(|metrics| !metrics.sync.exists())
}

fn latency(history: &History, sample: &Sample) -> Markup {
    let (title, empty_note) = match sample.has_request_times() {
        true => ("Request time, p99", "There was no request for keys yet."),
        false => (
            "Log sync time, p99",
            "There was no write yet. With --metrics=extensive, this shows request times.",
        ),
    };
    let empty_note = missing_value_note(sample, empty_note);
    chart(
        title,
        history,
        |p| p.p99_seconds,
        format::seconds,
        empty_note,
    )
}

fn quota(history: &History, sample: &Sample) -> Markup {
    let Some(size) = sample.size_bytes() else {
        return tile("Quota", "–", &note("No member reports its database size."));
    };
    let Some(quota) = sample.quota_bytes() else {
        let sentence = "The server has no quota, or does not report it.";
        return tile("Quota", &format::bytes(size), &note(sentence));
    };
    let basis = history.growth().filter(|g| g.1 >= MIN_FORECAST_SECONDS);
    let forecast = match (basis, health::seconds_until_full(history)) {
        (None, _) => "The forecast needs a few more samples.".to_owned(),
        (Some((_, basis)), None) => format!("No growth in the last {}.", format::seconds(basis)),
        (Some((_, basis)), Some(left)) => format!(
            "Full in about {} at the growth of the last {}.",
            format::seconds(left),
            format::seconds(basis)
        ),
    };
    let figure = format!("{} of {}", format::bytes(size), format::bytes(quota));
    let is_sum = sample.platform().is_some_and(|all| all.tenants > 1);
    let content = html! {
        (html::bar(size / quota))
        p.muted { @if is_sum { "This is the sum of all tenants. " } (forecast) }
    };
    tile("Quota", &figure, &content)
}

fn members(history: &History, sample: &Sample) -> Markup {
    let headings = [
        "Name",
        "State",
        "#Log sync, p99",
        "#Entries behind",
        "#Uptime",
        "#Size",
        "Version",
    ];
    let rows = html! { @for one in &sample.members { (member(history, sample, one)) } };
    let reason = missing_value_note(sample, "");
    html! {
        (table("Members", &headings, &rows))
        @if !reason.is_empty() { (note(&format!("Sync time and uptime are missing. {reason}"))) }
    }
}

fn member(history: &History, sample: &Sample, member: &Member) -> Markup {
    let metrics = member.metrics.as_ref().ok();
    let sync = (history.recent_sync_seconds(member.id)).or_else(|| metrics?.sync.p99());
    let uptime = metrics.and_then(|m| Some((format::now() - m.started_at?).max(0.0)));
    let duration = |seconds: Option<f64>| seconds.map_or("–".to_owned(), format::seconds);
    html! {
        tr {
            th scope="row" { (member.name) " " code.muted { (format!("{:x}", member.id)) } }
            @match &member.status {
                Err(_) => td colspan="6" { span.tag.bad { (sample.state_of(member)) } },
                Ok(status) => {
                    @let state = sample.state_of(member);
                    td { span.tag.good[state == "leader"].bad[status.leader == 0] { (state) } }
                    td.number { (duration(sync)) }
                    td.number { (format::number(sample.entries_behind(status))) }
                    td.number { (duration(uptime)) }
                    @let size = member.platform().map(|all| all.data_bytes as f64);
                    td.number { (format::bytes(size.unwrap_or(status.db_size as f64))) }
                    td {
                        @match metrics.and_then(|m| m.holdfast_version.as_ref()) {
                            Some(version) => { "Holdfast " (shown(version)) }
                            None => (shown(&status.version)),
                        }
                    }
                }
            }
        }
    }
}

fn backup(sample: &Sample) -> Markup {
    if let Some(age) = health::backup_age_seconds(sample) {
        let figure = format!("{} ago", format::seconds(age));
        let sentence = note("The continuous backup has all older changes.");
        return tile("Last backup", &figure, &sentence);
    }
    let sentence = match sample.of_leader().is_some() {
        _ if sample.only_tenant().is_some() => "Only administrators of the platform see backups.",
        _ if sample.leader().is_none() => "Only a leader reports backups, and there is none.",
        true if health::is_backup_pending(sample) => "The leader knows no complete backup yet.",
        true => "No continuous backup runs. The setting --backup-url starts one.",
        false => "This server does not report backups.",
    };
    tile("Last backup", "–", &note(sentence))
}

fn certificate(sample: &Sample, own: &[Certificate]) -> Markup {
    let title = "First certificate to expire";
    let Some((name, end)) = health::first_certificate(sample, own) else {
        return tile(title, "–", &note("The console sees no certificate."));
    };
    let figure = match end - format::now() {
        left if left > 0.0 => format!("in {}", format::seconds(left)),
        _ => "expired".to_owned(),
    };
    let sentence = format!("It is {name}, on {}.", format::date(end));
    tile(title, &figure, &note(&sentence))
}

fn alarms(sample: &Sample) -> Markup {
    let mut raised = health::alarms(sample);
    for (kind, name) in [
        (ProblemKind::NoSpace, "NOSPACE"),
        (ProblemKind::Corrupt, "CORRUPT"),
    ] {
        let mut problems = sample.platform().into_iter().flat_map(|all| &all.problems);
        if problems.any(|problem| problem.is_any_of(&[kind])) && !raised.contains(&name) {
            raised.push(name);
        }
    }
    let (figure, sentence) = match raised.is_empty() {
        _ if sample.statuses().next().is_none() => ("–".to_owned(), "No member answers."),
        true => ("None".to_owned(), "No member reports NOSPACE or CORRUPT."),
        false => (raised.join(", "), "The warning above says what to do."),
    };
    tile("Alarms", &figure, &note(sentence))
}

/// The usage of users or tenants, summed over the members. `kind` is "User" or "Tenant".
fn busiest(sample: &Sample, rights: Option<&Rights>, kind: &str) -> Markup {
    let responses = || sample.members.iter().filter_map(|m| m.top.as_ref());
    let tops: Vec<&TopResponse> = responses().flatten().collect();
    if tops.is_empty() {
        return match responses().next() {
            Some(Err(problem)) => note(&problem.0),
            _ if rights.is_some_and(|rights| !rights.is_operator()) => {
                note("Only administrators and holdfast:monitoring may see who uses the cluster.")
            }
            _ => note("This comes with the next answer of a member."),
        };
    }
    let mut sums: BTreeMap<String, [u64; 3]> = BTreeMap::new();
    let rows = tops.iter().flat_map(|top| match kind {
        "Tenant" => &top.tenants,
        _ => &top.accounts,
    });
    for usage in rows {
        let rates = [
            usage.units_per_second,
            usage.requests_per_second,
            usage.throttled_per_second,
        ];
        for (sum, rate) in sums
            .entry(account(usage))
            .or_default()
            .iter_mut()
            .zip(rates)
        {
            *sum = sum.saturating_add(rate);
        }
    }
    // The request units only order the rows. Their number would tell a reader nothing.
    let mut sums = Vec::from_iter(sums);
    sums.sort_by_key(|(_, rates)| std::cmp::Reverse(*rates));
    let rows = html! {
        @for (name, rates) in sums.iter().take(BUSIEST_ROWS) {
            tr {
                th scope="row" { (name) } @for rate in &rates[1..] {
                    td.number { (format::number(*rate)) }
                }
            }
        }
    };
    match sums.is_empty() {
        true => note("No client is connected."),
        false => table(kind, &[kind, "#Requests/s", "#Throttled/s"], &rows),
    }
}

fn account(usage: &AccountUsage) -> String {
    match (usage.name.as_str(), usage.tenant.as_str()) {
        ("", tenant) => shown(tenant),
        (name, "default") => shown(name),
        (name, "(unauthenticated)") => format!("{} (no user)", shown(name)),
        (name, tenant) => format!("{} in {}", shown(name), shown(tenant)),
    }
}
