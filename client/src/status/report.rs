//! One sample with its problems, for `holdfastctl status`.

use crate::{Client, Link, Retry};
use holdfast_proto::admin::WhoAmIRequest;
use holdfast_proto::etcdserverpb::{AuthStatusRequest, AuthUserListRequest};
use serde_json::{Value, json};
use tokio::time::timeout;
use tonic::{Code, Response, Status};

use crate::status::{
    escape, format,
    health::{self, Certificate, Severity, Warning},
    sampler::{Member, Sample, Sampler, monitoring_client},
};

/// The state of a cluster, as far as its user may see it.
pub struct ClusterStatus {
    /// The severity of the worst problem.
    pub severity: Severity,
    /// The verdict and the figures, as lines of text.
    pub summary: Vec<String>,
    /// One row for each member, with [`ClusterStatus::COLUMNS`].
    pub members: Vec<Vec<String>>,
    /// Title, advice and command of each problem.
    pub problems: Vec<[String; 3]>,
    /// The whole status as JSON, for scripts.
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

    /// Asks all members once. `client` must have logged in, if it has a password.
    pub async fn read(client: &Client, own: &[Certificate]) -> Self {
        let client = &monitoring_client(client);
        let request_timeout = client.options().request_timeout;
        let sample = Sampler::new(client, request_timeout).sample(false).await;
        let auth_check = client.call(Retry::Safe, |link| check_auth_off(client, link));
        // Without a leader or a quorum, the check would only wait for the timeout.
        let is_auth_off = health::leadership(&sample).is_none()
            && matches!(timeout(request_timeout, auth_check).await, Ok(Ok(true)));
        let warnings = health::warnings(&sample, own, is_auth_off);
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

/// Whether authentication is disabled. Uses the best RPC that the server has.
async fn check_auth_off(client: &Client, link: Link) -> Result<Response<bool>, Status> {
    match link.access().who_am_i(WhoAmIRequest {}).await {
        Err(status) if status.code() == Code::Unimplemented => {}
        response => return Ok(response?.map(|caller| !caller.auth_enabled)),
    }
    match link.auth().auth_status(AuthStatusRequest {}).await {
        Err(status) if status.code() == Code::Unimplemented => {}
        response => return Ok(response?.map(|status| !status.enabled)),
    }
    // With authentication, etcd 3.4 has the user root, and lists no users for anonymous callers.
    let is_anonymous = client.token().is_none() && client.tls().is_none();
    let response = link.auth().user_list(AuthUserListRequest {}).await?;
    Ok(response.map(|list| is_anonymous || list.users.iter().all(|name| name != "root")))
}

fn summary(sample: &Sample, own: &[Certificate], warnings: &[Warning]) -> Vec<String> {
    let mut lines = vec![health::verdict(warnings)];
    let facts = health::facts(sample).into_iter();
    lines.extend(facts.map(|(name, text)| format!("{name}: {text}")));
    if sample.platform().is_some() {
        let is_unknown = sample.of_leader().is_none() || health::is_backup_pending(sample);
        lines.push(match health::backup_age_seconds(sample) {
            Some(age) => format!("Backup lag: at most {}", format::seconds(age)),
            None if is_unknown => "Backup lag: unknown".to_owned(),
            None => "Backup lag: no continuous backup runs (--backup-url)".to_owned(),
        });
        lines.extend(match health::backup_verified_age_seconds(sample) {
            Some(age) => Some(format!("Backup verified: {} ago", format::seconds(age))),
            None => {
                health::backup_age_seconds(sample).map(|_| "Backup verified: not yet".to_owned())
            }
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
    Some(escape::shown(&member.platform()?.release))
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
        "backup_verified_age_seconds": health::backup_verified_age_seconds(sample).map(|age| age as u64),
        "verified_age_seconds": sample.verified_age_seconds(),
        "next_expiry": certificate.map(|(name, end)| json!({"name": name, "at_unix": end as u64})),
        "members": Vec::from_iter(members),
        "problems": Vec::from_iter(problems),
    })
}
