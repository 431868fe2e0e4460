//! One sample with the overview's verdict, for `holdfastctl status`.

use holdfast_proto::reported_release;
use serde_json::{Value, json};
use tokio::{sync::mpsc, time::timeout};

use crate::{
    Certificate, Settings,
    cluster::{Cluster, LoginRequest},
    format,
    health::{self, Severity, Warning},
    names,
    rights::RightsCache,
    sampler::{History, Member, Sample, Sampler},
};

/// The state of a cluster, as far as its user may see it.
pub struct ClusterStatus {
    /// That of the worst problem.
    pub severity: Severity,
    /// The verdict and the figures, as lines of text.
    pub summary: Vec<String>,
    /// One row for each member, with [`ClusterStatus::COLUMNS`].
    pub members: Vec<Vec<String>>,
    /// Title, advice and command of each problem.
    pub problems: Vec<[String; 3]>,
    /// The same for scripts.
    pub json: Value,
}

impl ClusterStatus {
    /// The headings of [`ClusterStatus::members`].
    pub const COLUMNS: [&str; 8] = [
        "member",
        "ID",
        "state",
        "version",
        "behind",
        "store",
        "reclaimable",
        "disk free",
    ];

    /// Asks all members once. `settings` must have an endpoint.
    pub async fn read(settings: Settings) -> Self {
        let (sender, mut logins) = mpsc::channel::<LoginRequest>(1);
        let token = settings.token.clone();
        tokio::spawn(async move {
            // The login has just happened, so another one would not help.
            while let Some(reply) = logins.recv().await {
                let _ = reply.send(Ok(token.clone()));
            }
        });
        let (cluster, rights) = (Cluster::new(settings, sender), RightsCache::default());
        let (limit, own) = (
            cluster.settings.request_timeout,
            &cluster.settings.certificates,
        );
        let sample = Sampler::new(&cluster, limit).sample(false).await;
        // Without a leader or a quorum, this would only wait for the timeout.
        if health::leadership(&sample).is_none() {
            let _ = timeout(limit, rights.get(&cluster)).await;
        }
        let is_auth_off = rights.last().is_some_and(|rights| rights.is_auth_off);
        let warnings = health::warnings(&History::default(), &sample, own, is_auth_off);
        Self {
            severity: Severity::of(&warnings),
            summary: summary(&sample, own, &warnings),
            members: sample
                .members
                .iter()
                .map(|member| row(&sample, member))
                .collect(),
            json: to_json(&sample, own, &warnings),
            problems: warnings
                .into_iter()
                .map(|w| [w.title, w.advice, w.command])
                .collect(),
        }
    }
}

fn summary(sample: &Sample, own: &[Certificate], warnings: &[Warning]) -> Vec<String> {
    let mut lines = vec![health::verdict(warnings)];
    let facts = health::facts(sample).into_iter();
    lines.extend(facts.map(|(name, text)| format!("{name}: {text}")));
    if sample.platform().is_some() {
        let is_unknown = sample.of_leader().is_none_or(|report| {
            report
                .problems
                .iter()
                .any(|one| one.kind == "backup_unknown")
        });
        lines.push(match health::backup_age_seconds(sample) {
            Some(age) => format!("Oldest backup: {} ago", format::seconds(age)),
            None if is_unknown => "Oldest backup: unknown".to_owned(),
            None => "Oldest backup: no continuous backup runs (--backup-url)".to_owned(),
        });
        lines.push(format!("Pending erasures: {}", pending_erasures(sample)));
    }
    if let Some((name, end)) = health::first_certificate(sample, own) {
        lines.push(format!("Next expiry: {}, {name}", format::date(end)));
    }
    lines
}

/// The removed tenants that each member has not erased yet.
fn pending_erasures(sample: &Sample) -> String {
    let of_member = |member: &Member| match member.platform().map(|all| all.pending_erasures) {
        Some(0) => None,
        Some(count) => Some(format!("{count} on {}", member.name)),
        None => Some(format!("unknown on {}", member.name)),
    };
    let pending = Vec::from_iter(sample.members.iter().filter_map(of_member));
    if pending.is_empty() {
        "none".to_owned()
    } else {
        pending.join(", ")
    }
}

fn release(member: &Member) -> Option<String> {
    Some(names::shown(reported_release(&member.platform()?.release)))
}

fn row(sample: &Sample, member: &Member) -> Vec<String> {
    let size = |bytes: Option<u64>| bytes.map_or("-".to_owned(), |n| format::bytes(n as f64));
    let behind = member
        .status
        .as_ref()
        .map(|status| sample.entries_behind(status));
    vec![
        member.name.clone(),
        format!("{:x}", member.id),
        sample.state_of(member).to_owned(),
        release(member).unwrap_or_else(|| "-".to_owned()),
        behind.map_or("-".to_owned(), format::number),
        size(member.platform().map(|all| all.store_bytes)),
        size(member.platform().map(|all| all.reclaimable_bytes)),
        size(member.platform().and_then(|all| all.disk_free_bytes)),
    ]
}

fn to_json(sample: &Sample, own: &[Certificate], warnings: &[Warning]) -> Value {
    let members = sample.members.iter().map(|member| {
        json!({
            "name": member.name,
            "id": format!("{:x}", member.id),
            "state": sample.state_of(member),
            "version": release(member),
            "store_bytes": member.platform().map(|all| all.store_bytes),
            "reclaimable_bytes": member.platform().map(|all| all.reclaimable_bytes),
            "pending_erasures": member.platform().map(|all| all.pending_erasures),
            "disk_free_bytes": member.platform().and_then(|all| all.disk_free_bytes),
        })
    });
    let problems = warnings.iter().map(|warning| {
        let reported = warning.reported.as_ref();
        json!({
            "critical": warning.is_critical,
            "summary": warning.title,
            "kind": reported.map(|problem| &problem.kind),
            "tenants": reported.map(|problem| &problem.tenants),
            "count": reported.map(|problem| problem.count),
        })
    });
    let certificate = health::first_certificate(sample, own);
    json!({
        "status": match Severity::of(warnings) {
            Severity::Healthy => "healthy",
            Severity::Warning => "warning",
            Severity::Critical => "critical",
        },
        "only_tenant": sample.only_tenant(),
        "tenants": sample.platform().map(|all| all.tenants),
        "data_bytes": sample.size_bytes().map(|bytes| bytes as u64),
        "quota_bytes": sample.quota_bytes().map(|bytes| bytes as u64),
        "backup_age_seconds": health::backup_age_seconds(sample).map(|age| age as u64),
        "verified_age_seconds": sample.verified_age_seconds(),
        "next_expiry": certificate.map(|(name, end)| json!({"name": name, "at_unix": end as u64})),
        "members": Vec::from_iter(members),
        "problems": Vec::from_iter(problems),
    })
}
