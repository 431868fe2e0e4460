//! Derives warnings from samples. Each warning has advice and a shell command.
//!
//! People paste these commands into a shell. So they contain numbers from a server, but never its
//! text.

use std::{
    collections::BTreeSet,
    time::{Duration, SystemTime},
};

use holdfast_proto::admin::{CertificateInUse, HealthProblem};

use crate::status::{
    escape, format,
    sampler::{History, Member, Sample},
};

/// The thresholds are those of the alert rules in `deploy/prometheus`, where there is one.
const SLOW_SYNC_SECONDS: f64 = 0.5;
const QUOTA_WARNING_SHARE: f64 = 0.8;
const OLD_BACKUP_SECONDS: f64 = 900.0;
const UNVERIFIED_BACKUP_SECONDS: f64 = 86_400.0;
const EXPIRY_WARNING_SECONDS: f64 = 14.0 * 86_400.0;
const FAR_BEHIND_ENTRIES: u64 = 5_000;
/// The forecast warns if the quota will be used up within `FULL_SOON_SECONDS`. The growth must have
/// been measured for at least `FORECAST_BASIS_SECONDS`.
const FULL_SOON_SECONDS: f64 = 4.0 * 3_600.0;
const FORECAST_BASIS_SECONDS: f64 = 300.0;
/// The maximum number of tenants that one warning names.
const MAX_NAMED_TENANTS: usize = 10;

const BACKUP_URL_ADVICE: &str =
    "Give all members the same --backup-url, or the value off to end the backup. Restart each:";
const STATUS_COMMAND: &str = "holdfastctl endpoint status --cluster -w table";
const LOG_COMMAND: &str = "journalctl -u holdfast -u etcd -n 100";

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
    /// Requests fail now, or data is at risk.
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
    /// Requests fail now, or data is at risk.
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

/// What to do about a kind of problem, and the command for that.
#[expect(clippy::too_many_lines, reason = "one arm for each kind")]
fn advice_for(kind: &str) -> (&'static str, &'static str) {
    match kind {
        "damaged" => (
            "It is not repaired automatically. Compare the copies before you replace a member. See:",
            LOG_COMMAND,
        ),
        "held" => (
            "To serve the tenant again, restart these members without --quarantine-tenants. See:",
            LOG_COMMAND,
        ),
        "quarantined" => (
            "Remove no member. --auto-repair=false and --quarantine-tenants prevent the repair. See:",
            LOG_COMMAND,
        ),
        "no_good_copy" => (
            "Start all members. If that does not help, see:",
            "holdfastctl tenant reset --help",
        ),
        "member_degraded" | "member_unavailable" => (
            "It returns by itself when the cause is gone. Stop no other member. Its log has more:",
            LOG_COMMAND,
        ),
        "disk_hangs" => (
            "Writes may stop until it is repaired. On that machine, see:",
            "journalctl -k -n 100",
        ),
        "corrupt" => (
            "Writes are refused. Unless a member is damaged, the tenant's root can run:",
            "holdfastctl alarm disarm",
        ),
        "no_space" | "near_quota" => (
            "Puts are refused at the quota. Tell the owner, or raise it:",
            "holdfastctl tenant update NAME --limit bytes=SIZE",
        ),
        "near_keys" => (
            "New keys are refused at the limit. Delete keys, or have the platform raise it:",
            "holdfastctl tenant update NAME --limit keys=NUMBER",
        ),
        "near_total_key_bytes" => (
            "New keys are refused at the limit. Delete keys and compact, or have the platform raise it:",
            "holdfastctl tenant update NAME --limit total-key-bytes=SIZE",
        ),
        "near_leases" => (
            "New leases are refused at the limit. Revoke leases, or raise --max-leases or the tenant's limit:",
            "holdfastctl tenant update NAME --limit leases=NUMBER",
        ),
        "disk_short" => (
            "The largest tenants are refused first. Enlarge the disks, or delete and compact:",
            "holdfastctl tenant usage",
        ),
        "memory_short" | "memory_nearly_full" => (
            "The largest tenants are refused first. Give the smallest member more memory, or delete and compact:",
            "holdfastctl tenant usage",
        ),
        "root_key_unavailable" => (
            "Do not restart it. Bring the key back, or rotate to a new one:",
            "holdfastctl encryption status",
        ),
        "rewrap_fails" => (
            "Retire no version of that key. This tries again, and shows the reason:",
            "holdfastctl encryption rotate",
        ),
        "reload_fails" => (
            "It keeps the old contents, so a removed CA or key still works. See on that member:",
            LOG_COMMAND,
        ),
        "importing" | "backup_lacks_import" => (
            "Writes are refused until it is finished. The tenant's root sees the progress:",
            "holdfastctl migrate status --help",
        ),
        "rolling_back" => (
            "Requests are refused until the cluster has completed it. Check again:",
            "holdfastctl status",
        ),
        "awaiting_rollback" => (
            "The tenant has no data, and is not served. Its root restores the backup:",
            "holdfastctl restore tenant --help",
        ),
        "fenced_for_move" => (
            "The tenant is not served. This shows what its move waits for:",
            "holdfastctl tenant get NAME",
        ),
        "second_copy" => (
            "This can outlast a deletion by a minute. If both clusters still list it, run on one:",
            "holdfastctl tenant delete NAME --force",
        ),
        "lost_on_target" => (
            "Delete the copy here if the tenant was deleted or has moved on. Otherwise open it:",
            "holdfastctl tenant move NAME --abort --force",
        ),
        "fenced" => (
            "Writes are refused. Delete the tenant if it has moved. Otherwise see:",
            "holdfastctl migrate unfence --help",
        ),
        "ca_expires" => (
            "The tenant's root must renew or remove it:",
            "holdfastctl tenant set-client-ca --help",
        ),
        "client_certificate_expires" => (
            "Its client is refused when it expires. The tenant's root sees which one it is:",
            "holdfastctl cert list",
        ),
        "settings_differ" => (
            "This is normal during a rolling change. Otherwise correct them, and on that member run:",
            "systemctl restart holdfast",
        ),
        "upgrade_not_finalized" => (
            "New features stay off until it is. Finalize it, or go back to the old release. See:",
            "holdfastctl upgrade status",
        ),
        "no_backup_url" => (BACKUP_URL_ADVICE, "systemctl restart holdfast"),
        "no_backup_key" => (
            "Snapshots cannot include them. Give all members the same --backup-key-file:",
            "(umask 077; set -C; openssl rand -hex 32 > backup.key)",
        ),
        _ => ("The leader's log has the details:", LOG_COMMAND),
    }
}

/// The problems in the members' reports. Those that another tenant can cause are not critical.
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
        let (advice, command) = advice_for(&problem.kind);
        all.push(Warning {
            // Critical are problems of the user's own tenant, dangers to any tenant's data, and a
            // failing backup without an earlier one. A sick member or a quarantine is not, because
            // other members serve. Neither is a limit that is near.
            is_critical: (own.contains(&problem)
                && !problem.kind.starts_with("member_")
                && !problem.kind.starts_with("near_")
                && !matches!(&*problem.kind, "held" | "quarantined"))
                || matches!(&*problem.kind, "damaged" | "second_copy" | "no_good_copy")
                || (problem.kind == "backup_fails" && backup_age_seconds(sample).is_none()),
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
pub fn warnings(
    history: &History,
    sample: &Sample,
    own: &[Certificate],
    is_auth_off: bool,
) -> Vec<Warning> {
    let mut all = Vec::from_iter(foreign_endpoints(sample));
    all.extend(leadership(sample));
    for member in &sample.members {
        all.extend(member_warnings(history, sample, member));
    }
    all.extend(reported(sample));
    all.extend(report_warnings(sample));
    all.extend(backup_keys(sample));
    all.extend(stopped_backup(sample));
    all.extend(unverified_backup(sample));
    all.extend(quota(history, sample));
    if let Some(age) = backup_age_seconds(sample).filter(|age| *age > OLD_BACKUP_SECONDS) {
        all.push(critical(
            format!("The last backup is {} old.", format::seconds(age)),
            "The leader's log says why uploads fail. Until they work, take a snapshot:",
            "holdfastctl snapshot save backup.db",
        ));
    }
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
    problems.any(|problem| problem.kind == "backup_unknown")
}

/// Warns if the leader makes no backups, although a member's report shows that they are expected.
fn stopped_backup(sample: &Sample) -> Option<Warning> {
    let has_url = sample.of_leader()?.has_backup_url || backup_age_seconds(sample).is_some();
    let mut reports = sample.members.iter().filter_map(Member::platform);
    let is_expected = reports.any(|report| {
        report.has_backup_url || report.problems.iter().any(|it| it.kind == "no_backup_url")
    });
    (is_expected && !has_url && !is_backup_pending(sample)).then(|| {
        critical(
            "No backups are made, because the leader has no --backup-url.",
            BACKUP_URL_ADVICE,
            "systemctl restart holdfast",
        )
    })
}

fn unverified_backup(sample: &Sample) -> Option<Warning> {
    let age = backup_verified_age_seconds(sample).filter(|age| *age > UNVERIFIED_BACKUP_SECONDS)?;
    Some(warning(
        format!("The backup was last verified {} ago.", format::seconds(age)),
        "It may not be restorable. Check it yourself:",
        "holdfastctl backup verify --help",
    ))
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
        return Some(critical(
            "No member tells its status.",
            "The members are down, cannot be reached, refuse your user, or have your tenant in quarantine. Check:",
            "holdfastctl endpoint health",
        ));
    }
    // A leader notices the loss of its quorum only after an election timeout.
    let voters = || sample.members.iter().filter(|member| !member.is_learner);
    let unresponsive =
        voters().filter(|member| member.endpoint.is_some() && member.status.is_err());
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

fn member_warnings(history: &History, sample: &Sample, member: &Member) -> Vec<Warning> {
    let name = &member.name;
    let status = match &member.status {
        Ok(status) => status,
        Err(problem) => {
            return vec![warning(
                format!("Member {name} does not answer."),
                format!(
                    "{} It is down, or cannot be reached from here. On its machine, see the log:",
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
    let sync = history.recent_sync_seconds(member.id);
    if let Some(sync) = sync.filter(|sync| *sync > SLOW_SYNC_SECONDS) {
        let sync = format::seconds(sync);
        all.push(warning(
            format!("Member {name} takes up to {sync} to sync its log."),
            "Writes wait for this disk. On its machine, see what else uses it:",
            "iostat -x 1 5",
        ));
    }
    if member.metrics.as_ref().is_ok_and(|m| m.is_disk_low) {
        all.push(critical(
            format!("A disk of member {name} is nearly full."),
            "Puts and new leases are refused. On its machine, find the disk and free space:",
            "df -h",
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

/// Warns if the quota is nearly used, or will be soon. The alarm NOSPACE has its own warning.
fn quota(history: &History, sample: &Sample) -> Option<Warning> {
    let share = sample.own_size_bytes()? / sample.own_quota_bytes()?;
    let title = if alarms(sample).contains(&"NOSPACE") {
        return None;
    } else if share > QUOTA_WARNING_SHARE {
        format!("The data takes {:.0} % of the quota.", share * 100.0)
    } else {
        history.growth().filter(|g| g.1 > FORECAST_BASIS_SECONDS)?;
        let seconds_left =
            seconds_until_full(history).filter(|seconds_left| *seconds_left < FULL_SOON_SECONDS)?;
        format!(
            "The quota will be used in about {}.",
            format::seconds(seconds_left)
        )
    };
    Some(warning(
        title,
        "Puts are refused when it is used. This discards all old revisions:",
        &reclaim_command(sample),
    ))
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

/// The members' certificates, and the CAs that they trust.
fn member_expiries(sample: &Sample) -> impl Iterator<Item = Expiry> {
    sample.members.iter().flat_map(|member| {
        let name = format!("the server certificate of {}", member.name);
        let server_certificate = member.certificate_end.map(|end| (name, format::unix(end)));
        let report = member.platform().filter(|all| !all.certificate.is_empty());
        server_certificate.into_iter().chain(report.map(|all| {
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

/// Warns of the first certificate of the user or of a member that expires soon. Those of other
/// clients have a separate warning, so that they cannot hide this one.
fn expiring_file(sample: &Sample, own: &[Certificate]) -> Option<Warning> {
    let now = format::now();
    let own = own
        .iter()
        .filter(|own| format::unix(own.not_after) - now < own.notice.as_secs_f64());
    let of_members = member_expiries(sample).filter(|(_, end)| end - now < EXPIRY_WARNING_SECONDS);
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
