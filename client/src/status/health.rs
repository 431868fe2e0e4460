//! Turns a sample into warnings, each with advice and a shell command.
//!
//! Members judge their own problems. This module adds only what no member can know: that one does
//! not answer, that they disagree, and that the user's own certificate expires. For etcd, which
//! reports no problems, it also checks the quota and the server's certificate.
//!
//! People paste the commands into a shell. So they contain numbers from a server, but never its
//! text.

use std::{
    collections::BTreeSet,
    time::{Duration, SystemTime},
};

use holdfast_certs::EXPIRY_NOTICE;
use holdfast_proto::admin::{CertificateInUse, HealthProblem};
use holdfast_proto::problem::{NEAR_LIMIT_PERCENT, ProblemKind, Urgency};

use crate::status::{
    advice::{BACKUP_URL_ADVICE, LOG_COMMAND, SEE_LOG, advice_for},
    escape, format,
    sampler::{History, Member, Sample},
};

const FAR_BEHIND_ENTRIES: u64 = 5_000;
/// The maximum number of tenants that one warning names.
const MAX_NAMED_TENANTS: usize = 10;

const STATUS_COMMAND: &str = "holdfastctl endpoint status --cluster -w table";

/// A certificate in the user's own files, whose expiry is reported.
#[derive(Debug, Clone)]
pub struct Certificate {
    /// A description, such as "your client certificate".
    pub name: String,
    /// The end of its validity.
    pub not_after: SystemTime,
    /// How long before `not_after` the warning starts.
    pub notice: Duration,
}

/// A problem that an administrator should act on.
pub struct Warning {
    /// Requests fail now or very soon, or data is at risk.
    pub is_critical: bool,
    /// What is wrong, as one sentence.
    pub title: String,
    /// What to do. It ends with the introduction of `command`.
    pub advice: String,
    /// A shell command that solves the problem, or shows more about it.
    pub command: String,
    /// Its source, if that is a member's health report.
    pub(crate) reported: Option<HealthProblem>,
}

/// How urgent the worst problem is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Severity {
    /// There is no problem.
    Healthy,
    /// The cluster works, but a member or a tenant needs attention.
    Warning,
    /// Requests fail now or very soon, or data is at risk.
    Critical,
}

impl Severity {
    /// The severity of the result of [`warnings`].
    pub fn of(warnings: &[Warning]) -> Self {
        match warnings {
            [] => Self::Healthy,
            [first, ..] if first.is_critical => Self::Critical,
            _ => Self::Warning,
        }
    }
}

/// The severity and the number of problems, as a headline.
pub fn verdict(warnings: &[Warning]) -> String {
    let plural = if warnings.len() == 1 { "" } else { "s" };
    match Severity::of(warnings) {
        Severity::Healthy => "Healthy".to_owned(),
        Severity::Warning => format!("Warning: {} problem{plural}", warnings.len()),
        Severity::Critical => format!("Critical: {} problem{plural}", warnings.len()),
    }
}

/// What the verdict covers, as names with their texts.
pub fn facts(sample: &Sample) -> Vec<(&'static str, String)> {
    let Some(all) = sample.platform() else {
        let only = |name| format!("only {} is checked", escape::shown(name));
        return Vec::from_iter(sample.only_tenant().map(|name| ("Tenants", only(name))));
    };
    let size = |bytes: u64| format::bytes(bytes as f64);
    let tenants = format!("{}, with {} of data", all.tenants, size(all.data_bytes));
    let reports = sample.members.iter().filter_map(Member::platform);
    let capacities = reports.filter_map(|m| m.disk_free_bytes?.checked_add(m.store_bytes));
    let room = capacities.min().map_or("unknown".to_owned(), size);
    let mut disk = format!(
        "{room} on the smallest, for quotas of {}",
        size(all.quota_bytes)
    );
    if all.tenants_without_quota > 0 {
        disk += &format!("; tenants without a quota: {}", all.tenants_without_quota);
    }
    let verified = match sample.verified_age_seconds() {
        Some(age) => format!("{} ago", format::seconds(age as f64)),
        None if all.verifies => "not yet by this leader".to_owned(),
        None => "never, --corrupt-check-time is 0".to_owned(),
    };
    vec![
        ("Tenants", tenants),
        ("Disk space", disk),
        ("Data verified", verified),
    ]
}

/// A problem of a health report as a sentence, with the first of its tenants.
pub fn describe(problem: &HealthProblem) -> String {
    let summary = escape::message(&problem.summary);
    let named = Vec::from_iter(
        problem
            .tenants
            .iter()
            .take(MAX_NAMED_TENANTS)
            .map(escape::shown),
    );
    let (list, count) = (named.join(", "), problem.count);
    match named.len() as u64 {
        0 => format!("{summary}."),
        1 => format!("{summary} in tenant {list}."),
        shown if shown < count => format!("{summary} in {count} tenants, such as {list}."),
        _ => format!("{summary} in tenants {list}."),
    }
}

/// The problems in the members' reports.
fn report_warnings(sample: &Sample) -> Vec<Warning> {
    let mut all: Vec<Warning> = Vec::new();
    let reports = sample.members.iter().filter_map(Member::platform);
    let responses = sample.members.iter().flat_map(|member| &member.health);
    let own = Vec::from_iter(responses.flat_map(|health| &health.problems));
    for problem in reports
        .flat_map(|report| &report.problems)
        .chain(own.iter().copied())
    {
        if all.iter().any(|w| w.reported.as_ref() == Some(problem)) {
            continue;
        }
        let kind = problem.known_kind();
        let (advice, command) = kind.map_or(SEE_LOG, advice_for);
        all.push(Warning {
            is_critical: match kind.map(ProblemKind::urgency) {
                Some(Urgency::Critical) => true,
                Some(Urgency::CriticalForTenant) => own.contains(&problem),
                Some(Urgency::Warning) | None => false,
            },
            reported: Some(problem.clone()),
            ..warning(describe(problem), advice, command)
        });
    }
    all
}

fn warning(title: impl Into<String>, advice: impl Into<String>, command: &str) -> Warning {
    Warning {
        is_critical: false,
        title: title.into(),
        advice: advice.into(),
        command: command.to_owned(),
        reported: None,
    }
}

fn critical(title: impl Into<String>, advice: impl Into<String>, command: &str) -> Warning {
    Warning {
        is_critical: true,
        ..warning(title, advice, command)
    }
}

/// All warnings, the critical ones first.
pub fn warnings(sample: &Sample, own: &[Certificate], is_auth_off: bool) -> Vec<Warning> {
    let mut all = Vec::from_iter(foreign_endpoints(sample));
    all.extend(leadership(sample));
    for member in &sample.members {
        all.extend(member_warnings(sample, member));
    }
    all.extend(reported(sample));
    all.extend(report_warnings(sample));
    all.extend(backup_keys(sample));
    all.extend(stopped_backup(sample));
    all.extend(etcd_quota(sample));
    all.extend(expiring_file(sample, own));
    all.extend(overdue_client_certificates(sample));
    if is_auth_off {
        all.push(warning(
            "Authentication is off.",
            "Whoever can connect may read and change everything. To switch it on:",
            "holdfastctl user add root && holdfastctl user grant-role root root \
             && holdfastctl auth enable",
        ));
    }
    all.sort_by_key(|warning| !warning.is_critical);
    all
}

/// Whether the leader has `--backup-url`, but knows no complete backup.
pub fn is_backup_pending(sample: &Sample) -> bool {
    let mut problems = sample.of_leader().into_iter().flat_map(|it| &it.problems);
    backup_age_seconds(sample).is_none()
        && problems.any(|it| it.is_any_of(&[ProblemKind::BackupUnknown, ProblemKind::BackupOld]))
}

/// Warns if the leader makes no backups, although a member's report shows that they are expected.
fn stopped_backup(sample: &Sample) -> Option<Warning> {
    let has_url = sample.of_leader()?.has_backup_url || backup_age_seconds(sample).is_some();
    let mut reports = sample.members.iter().filter_map(Member::platform);
    let is_expected = reports.any(|report| {
        report.has_backup_url
            || report
                .problems
                .iter()
                .any(|it| it.is_any_of(&[ProblemKind::NoBackupUrl]))
    });
    (is_expected && !has_url && !is_backup_pending(sample)).then(|| {
        critical(
            "No backups are made, because the leader has no --backup-url.",
            BACKUP_URL_ADVICE,
            "systemctl restart holdfast",
        )
    })
}

fn backup_keys(sample: &Sample) -> Option<Warning> {
    let all = sample
        .members
        .iter()
        .filter_map(|m| Some((&m.name, &m.platform()?.backup_key_id)));
    let keys = Vec::from_iter(all.filter(|(_, id)| !id.is_empty()));
    keys.windows(2).any(|two| two[0].1 != two[1].1).then(|| {
        let each = keys
            .iter()
            .map(|(name, id)| format!("{} on {name}", escape::shown(id)));
        warning(
            format!(
                "The backup keys differ: {}.",
                Vec::from_iter(each).join(", ")
            ),
            "Keep all of them. Give all members the same --backup-key-file, and restart each:",
            "systemctl restart holdfast",
        )
    })
}

/// Warns if the given endpoints belong to different clusters.
fn foreign_endpoints(sample: &Sample) -> Option<Warning> {
    let refusal = || {
        let endpoint = sample.refusing_endpoint.as_ref()?;
        let all_respond = sample.members.iter().all(|member| member.health.is_ok());
        all_respond.then(|| format!("credentials that work with all members fail with {endpoint}"))
    };
    let reason = sample.split.clone().or_else(refusal)?;
    Some(critical(
        format!("The endpoints are not one cluster: {reason}."),
        "Correct --endpoints. If they should be one cluster, stop the clients, save a snapshot of \
         each, and restore all from one backup. Compare:",
        "holdfastctl endpoint status -w table",
    ))
}

/// Warns if no member responds, or if the cluster lacks a leader or a quorum.
pub(crate) fn leadership(sample: &Sample) -> Option<Warning> {
    if sample.statuses().next().is_none() {
        if let Some(Err(problem)) = sample
            .members
            .iter()
            .find(|it| it.refuses_user)
            .map(|it| &it.status)
        {
            return Some(critical(
                "The members refuse your user, so their health is unknown.",
                format!("{} Check:", problem.0),
                "holdfastctl whoami",
            ));
        }
        return Some(critical(
            "No member tells its status.",
            "The members are down, cannot be reached, or have your tenant in quarantine. Check:",
            "holdfastctl endpoint health",
        ));
    }
    // A leader notices the loss of its quorum only after an election timeout.
    let voters = || sample.members.iter().filter(|member| !member.is_learner);
    let unresponsive =
        voters().filter(|it| it.endpoint.is_some() && it.status.is_err() && !it.refuses_user);
    (sample.leader().is_none() || 2 * unresponsive.count() >= voters().count()).then(|| {
        critical(
            match sample.leader() {
                None => "The cluster has no leader.",
                Some(_) => "No majority of the members answers.",
            },
            "Writes fail until a majority of the members runs and can reach each other. \
             Start the missing members, and check:",
            STATUS_COMMAND,
        )
    })
}

fn member_warnings(sample: &Sample, member: &Member) -> Vec<Warning> {
    let name = &member.name;
    let status = match &member.status {
        Ok(status) => status,
        // One warning covers all members.
        Err(_) if member.refuses_user && sample.statuses().next().is_none() => return Vec::new(),
        Err(problem) if member.refuses_user => {
            let advice = format!("{} On its machine, see the log:", problem.0);
            return vec![warning(
                format!("Member {name} refuses your user."),
                advice,
                LOG_COMMAND,
            )];
        }
        Err(problem) => {
            return vec![warning(
                format!("Member {name} does not answer."),
                format!(
                    "{} It is down, starting, or cannot be reached from here. On its machine, see the log:",
                    problem.0
                ),
                LOG_COMMAND,
            )];
        }
    };
    let mut all = Vec::new();
    if let Err(problem) = &member.health {
        all.push(warning(
            format!("Member {name} gives no health report."),
            format!("{} On its machine, see the log:", problem.0),
            LOG_COMMAND,
        ));
    }
    if status.leader == 0 && sample.leader().is_some() {
        all.push(warning(
            format!("Member {name} knows no leader."),
            "It cannot reach the other members. On its machine, look at the log:",
            LOG_COMMAND,
        ));
    }
    let behind = sample.entries_behind(status);
    if behind > FAR_BEHIND_ENTRIES {
        let behind = format::number(behind);
        all.push(warning(
            format!("Member {name} is {behind} entries behind."),
            "Its disk or its network is too slow, or it is catching up. See whether it gains:",
            STATUS_COMMAND,
        ));
    }
    all
}

/// The names of the raised alarms. The status has them, and unlike `Alarm` it needs no quorum.
pub fn alarms(sample: &Sample) -> Vec<&'static str> {
    let errors = || sample.statuses().flat_map(|status| &status.errors);
    let is_raised = |name: &&str| errors().any(|text| text.contains(&format!("alarm:{name}")));
    ["NOSPACE", "CORRUPT"]
        .into_iter()
        .filter(is_raised)
        .collect()
}

fn reclaim_command(sample: &Sample) -> String {
    let revision = sample.revision().unwrap_or(0);
    format!("holdfastctl compaction {revision} && holdfastctl defrag --cluster")
}

/// Alarms, and the other errors in the status of members.
fn reported(sample: &Sample) -> Vec<Warning> {
    let alarms = alarms(sample).into_iter().map(|alarm| match alarm {
        "NOSPACE" => critical(
            "The alarm NOSPACE is raised: puts are refused.",
            "Delete keys or raise the quota. This discards all old revisions and clears the alarm:",
            &format!("{} && holdfastctl alarm disarm", reclaim_command(sample)),
        ),
        _ => critical(
            "The alarm CORRUPT is raised: the members' data differs.",
            "Find the member whose hash differs from the others, and replace it:",
            "holdfastctl endpoint hashkv --cluster -w table",
        ),
    });
    let mut all: Vec<_> = alarms.collect();
    for member in &sample.members {
        let errors = member.status.iter().flat_map(|status| &status.errors);
        let own = member.health.iter().flat_map(|health| &health.problems);
        let problems = own.chain(member.platform().into_iter().flat_map(|all| &all.problems));
        let shown = Vec::from_iter(problems.flat_map(|problem| &problem.status_errors));
        let errors = errors.filter(|error| !shown.contains(error));
        for error in errors.filter(|e| !e.contains("alarm:") && !e.ends_with("no leader")) {
            all.push(warning(
                format!("Member {} reports: {}", member.name, escape::message(error)),
                "On its machine, the log has the details:",
                LOG_COMMAND,
            ));
        }
    }
    all
}

/// Seconds until the quota is used, if the data grows as it did while the console ran.
pub fn seconds_until_full(history: &History) -> Option<f64> {
    let sample = history.latest()?;
    let (growth, _) = history.growth().filter(|(growth, _)| *growth > 0.0)?;
    Some((sample.quota_bytes()? - sample.size_bytes()?).max(0.0) / growth)
}

/// Warns if the quota of an etcd is nearly used. The alarm NOSPACE has its own warning.
fn etcd_quota(sample: &Sample) -> Option<Warning> {
    let percent = 100.0 * sample.own_size_bytes()? / sample.own_quota_bytes()?;
    let is_near = percent > NEAR_LIMIT_PERCENT as f64 && !alarms(sample).contains(&"NOSPACE");
    (is_near && sample.members.iter().any(Member::is_etcd)).then(|| {
        warning(
            format!("The data takes {percent:.0} % of the quota."),
            "Puts are refused when it is used. This discards all old revisions:",
            &reclaim_command(sample),
        )
    })
}

/// The age of the oldest backup. Only the leader knows it, because it uploads the backups.
pub fn backup_age_seconds(sample: &Sample) -> Option<f64> {
    Some(sample.of_leader()?.backup_age_seconds? as f64)
}

pub(crate) fn backup_verified_age_seconds(sample: &Sample) -> Option<f64> {
    Some(sample.of_leader()?.backup_verified_age_seconds? as f64)
}

/// A certificate's description, and its end in seconds since 1970.
type Expiry = (String, f64);

fn earliest(all: impl Iterator<Item = Expiry>) -> Option<Expiry> {
    all.min_by(|a, b| a.1.total_cmp(&b.1))
}

fn own_expiry(own: &Certificate) -> Expiry {
    (own.name.clone(), format::unix(own.not_after))
}

fn server_expiry(member: &Member) -> Option<Expiry> {
    let name = format!("the server certificate of {}", member.name);
    member.certificate_end.map(|end| (name, format::unix(end)))
}

/// The members' certificates, and the CAs that they trust.
fn member_expiries(sample: &Sample) -> impl Iterator<Item = Expiry> {
    sample.members.iter().flat_map(|member| {
        let report = member.platform().filter(|all| !all.certificate.is_empty());
        server_expiry(member).into_iter().chain(report.map(|all| {
            (
                escape::message(&all.certificate),
                all.certificate_expires_at_unix as f64,
            )
        }))
    })
}

/// The certificates that clients of the user's tenant depend on.
fn client_certificates(sample: &Sample) -> impl Iterator<Item = &CertificateInUse> {
    let responses = sample.members.iter().flat_map(|member| &member.health);
    responses.flat_map(|health| &health.client_certificates)
}

fn client_expiry(certificate: &CertificateInUse) -> Expiry {
    let serial = escape::shown(&certificate.serial);
    let name = match &*certificate.user {
        "" => format!("the client certificate {serial}"),
        user => format!("the certificate {serial} of user {}", escape::shown(user)),
    };
    (name, certificate.expires_at_unix as f64)
}

/// The certificate that expires first. Those of other tenants' clients count only if they need
/// renewal: one of the short-lived ones would always be first.
pub fn first_certificate(sample: &Sample, own: &[Certificate]) -> Option<Expiry> {
    let reports = sample.members.iter().filter_map(Member::platform);
    let of_tenants = reports
        .filter(|all| !all.client_certificate_tenant.is_empty())
        .map(|all| {
            let tenant = escape::shown(&all.client_certificate_tenant);
            (
                format!("a client certificate of tenant {tenant}"),
                all.client_certificate_expires_at_unix as f64,
            )
        });
    let of_clients = client_certificates(sample)
        .map(client_expiry)
        .chain(of_tenants);
    earliest(
        own.iter()
            .map(own_expiry)
            .chain(member_expiries(sample))
            .chain(of_clients),
    )
}

/// Warns of the first certificate of the user or of an etcd that expires soon. Those of other
/// clients have a separate warning, so that they cannot hide this one.
fn expiring_file(sample: &Sample, own: &[Certificate]) -> Option<Warning> {
    let now = format::now();
    let own = own
        .iter()
        .filter(|own| format::unix(own.not_after) - now < own.notice.as_secs_f64());
    let etcds = sample.members.iter().filter(|member| member.is_etcd());
    let of_members = (etcds.filter_map(server_expiry))
        .filter(|(_, end)| end - now < EXPIRY_NOTICE.as_secs_f64());
    let (name, end) = earliest(own.map(own_expiry).chain(of_members))?;
    Some(warning(
        format!("A certificate is valid only until {}.", format::date(end)),
        format!("It is {name}. Issue a new one; this lists the commands for it:"),
        "holdfastctl cert --help",
    ))
}

fn overdue_client_certificates(sample: &Sample) -> Option<Warning> {
    let overdue = || client_certificates(sample).filter(|one| one.needs_renewal);
    let (name, end) = earliest(overdue().map(client_expiry))?;
    let others = match BTreeSet::from_iter(overdue().map(|one| &one.serial)).len() - 1 {
        0 => String::new(),
        count => format!(", and at least {count} more must be renewed"),
    };
    Some(warning(
        format!(
            "A client certificate in use is valid only until {}.",
            format::date(end)
        ),
        format!("It is {name}{others}. Issue a new one, and let its client connect again. See:"),
        "holdfastctl cert list",
    ))
}
