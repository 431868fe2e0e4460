//! A member's report about all tenants: the source of `holdfastctl status`, the console and the
//! series `holdfast_health_problems`. It loads no index and needs no quorum.
//!
//! A *problem* has a fixed kind, a summary, and a count that is 0 while it is absent. Most
//! functions here check for one kind.

use crate::metrics::problems::ProblemGauges;
use crate::moves::problems::tenants_with;
use crate::security::client_ca_expiry::{self, NAMED_MAX, NOTICE_SECS};
use holdfast_backup::continuous::BackupHealth;
use holdfast_login::unix_now;
use holdfast_node::Node;
use holdfast_peer::health::Verdict;
use holdfast_proto::admin as pb;
use holdfast_proto::problem::{ALMOST_USED_PERCENT, NEAR_LIMIT_PERCENT, ProblemKind as Kind};
use holdfast_replica::moves::MoveProblem;
use holdfast_runtime::metrics::Registry;
use holdfast_state::{AlarmKind, CopyState, Serving, ServingState, Tenant, TenantLimit};
use holdfast_storage::TenantId;
use std::collections::BTreeSet;
use std::sync::{Arc, LazyLock};

/// After this time, the report reminds of an upgrade that is not finalized.
const UPGRADE_REMINDER_SECS: u64 = 7 * 86_400;

/// An error in etcd's status.
pub(crate) const DISK_LOW_ERROR: &str = "etcdserver: this member's disk is nearly full";

/// A random ID of this process. Unlike the member ID, it differs between servers that run on copies
/// of one data directory.
pub(crate) static PROCESS_ID: LazyLock<u64> = LazyLock::new(rand::random);

pub(crate) fn problem(kind: Kind, summary: &str, is_present: bool) -> pb::HealthProblem {
    pb::HealthProblem {
        kind: kind.name().to_owned(),
        summary: summary.to_owned(),
        count: is_present.into(),
        ..Default::default()
    }
}

/// A problem that affects the tenants `names`. Only the first are named. Each kind has its own
/// list, so that tenants cannot push damage out of the report by raising alarms.
fn tenant_problem(kind: Kind, summary: &str, mut names: Vec<Arc<str>>) -> pb::HealthProblem {
    names.sort_unstable();
    pb::HealthProblem {
        count: names.len() as u64,
        tenants: names
            .iter()
            .take(NAMED_MAX)
            .map(|name| name.to_string())
            .collect(),
        ..problem(kind, summary, false)
    }
}

/// The tenants among `candidates` whose copies differ, and are not repaired.
fn damage(node: &Node, candidates: &[Arc<Tenant>]) -> pb::HealthProblem {
    let members = node.state.tenants.members();
    let (mut tenants, mut names) = (Vec::new(), BTreeSet::new());
    for tenant in candidates {
        let affected = node
            .cluster
            .findings
            .lock()
            .damaged
            .get(&tenant.id)
            .cloned();
        // The removal of one suspect ends a finding, because the others may be right.
        let affected = affected.iter().flatten().map(|id| members.get(*id));
        let affected = affected.collect::<Option<Vec<_>>>().unwrap_or_default();
        if !affected.is_empty() {
            tenants.push(tenant.name());
            names.extend(affected.iter().map(|member| member.name.clone()));
        }
    }
    let summary = format!(
        "Data differs, and may be wrong on member {}",
        Vec::from_iter(names).join(", ")
    );
    tenant_problem(Kind::Damaged, &summary, tenants)
}

/// The tenants that a setting holds on some members, those that some members have no usable copy
/// of, and those that no running one has.
fn quarantines(node: &Node, only: Option<TenantId>) -> [pb::HealthProblem; 3] {
    let members = node.state.tenants.members();
    let running = [node.cluster.net.connected(), vec![node.identity.member]].concat();
    let mut all = node.quarantines();
    all.retain(|id, _| only.is_none_or(|only| only == *id));
    let (lost, others): (Vec<_>, Vec<_>) = all.into_iter().partition(|(_, copies)| {
        members.iter().all(|member| {
            copies.get(&member.id) == Some(&CopyState::Unusable)
                || !member.is_started()
                || !running.contains(&member.id)
        })
    });
    let name_of = |id: &TenantId| Some(node.state.tenants.get(*id)?.name());
    let problem = |kind, summary, state| {
        let (mut tenants, mut names) = (Vec::new(), BTreeSet::new());
        for (id, copies) in &others {
            let affected = Vec::from_iter(copies.iter().filter(|(_, it)| **it == state));
            tenants.extend(name_of(id).filter(|_| !affected.is_empty()));
            let affected = affected.iter().filter_map(|(id, _)| members.get(**id));
            names.extend(affected.map(|member| member.name.clone()));
        }
        let summary = format!("{summary} on member {}", Vec::from_iter(names).join(", "));
        tenant_problem(kind, &summary, tenants)
    };
    [
        problem(
            Kind::Held,
            "A setting holds intact data back",
            CopyState::Held,
        ),
        problem(
            Kind::Quarantined,
            "Data waits for its repair",
            CopyState::Unusable,
        ),
        tenant_problem(
            Kind::NoGoodCopy,
            "No running member has a usable copy of the data",
            lost.iter().filter_map(|(id, _)| name_of(id)).collect(),
        ),
    ]
}

/// The tenants that are too large for the free disk space.
fn disk_short(node: &Node, candidates: &[Arc<Tenant>]) -> pb::HealthProblem {
    let refused = candidates.iter().filter(|t| !node.store.has_room_for(t));
    let names = refused.map(|tenant| tenant.name()).collect();
    tenant_problem(
        Kind::DiskShort,
        "Disk space is short, so puts are refused",
        names,
    )
}

/// The tenants that are too large for the spare memory.
fn memory_short(node: &Node, candidates: &[Arc<Tenant>]) -> pb::HealthProblem {
    let refused = candidates.iter().filter(|t| !node.has_memory_for(t));
    let names = refused.map(|tenant| tenant.name()).collect();
    tenant_problem(
        Kind::MemoryShort,
        "Memory is short, so puts are refused",
        names,
    )
}

fn memory_nearly_full(node: &Node) -> pb::HealthProblem {
    let used = node.memory_use();
    if !used.is_nearly_full() {
        return problem(Kind::MemoryNearlyFull, "", false);
    }
    let members = node.state.tenants.members();
    let member = members.get(used.smallest_voter).map_or("", |it| &it.name);
    let largest = node
        .state
        .tenants
        .all()
        .into_iter()
        .max_by_key(|it| it.memory_bytes());
    let mut summary = format!(
        "The state, of which tenant {} has most, takes {} of the {} MiB that fit into member {member}",
        largest.map(|it| it.name()).unwrap_or_default(),
        used.bytes >> 20,
        used.bytes_max >> 20
    );
    if !node.limits_memory() {
        summary += ", so puts may be refused after `upgrade finalize`";
    }
    problem(Kind::MemoryNearlyFull, &summary, true)
}

fn exceeds(percent: u64, used: u64, limit: Option<u64>) -> bool {
    limit.is_some_and(|limit| u128::from(used) * 100 > u128::from(limit) * u128::from(percent))
}

fn is_near(used: u64, limit: Option<u64>) -> bool {
    exceeds(NEAR_LIMIT_PERCENT, used, limit)
}

/// The tenants that near their quotas, until they have the alarm. That is critical only for
/// `reader`: a tenant must not wake the platform's administrators.
pub(crate) fn quotas(candidates: &[Arc<Tenant>], reader: TenantId) -> [pb::HealthProblem; 2] {
    let is_above = |percent, it: &Tenant| exceeds(percent, it.quota_used_bytes(), it.quota_bytes());
    let (almost_used, near): (Vec<_>, Vec<_>) = candidates
        .iter()
        .filter(|it| is_above(NEAR_LIMIT_PERCENT, it) && !it.alarms.has(AlarmKind::NoSpace))
        .partition(|it| it.id == reader && is_above(ALMOST_USED_PERCENT, it));
    [
        (Kind::NearQuota, NEAR_LIMIT_PERCENT, near),
        (Kind::QuotaAlmostUsed, ALMOST_USED_PERCENT, almost_used),
    ]
    .map(|(kind, percent, tenants)| {
        let summary = format!("Over {percent} % of the quota is used");
        tenant_problem(kind, &summary, tenants.iter().map(|it| it.name()).collect())
    })
}

/// The tenants that are near a limit which their applications fill over time, and which raises no
/// alarm.
pub(crate) fn near_limits(node: &Node, candidates: &[Arc<Tenant>]) -> [pb::HealthProblem; 3] {
    let near = |kind, limit: TenantLimit, predicate: &dyn Fn(&Tenant) -> bool| {
        let found = candidates.iter().filter(|tenant| predicate(tenant));
        let summary = format!("The limit {} is nearly used", limit.name());
        tenant_problem(kind, &summary, found.map(|tenant| tenant.name()).collect())
    };
    [
        near(Kind::NearKeys, TenantLimit::Keys, &|tenant| {
            is_near(tenant.keys() as u64, tenant.limit(TenantLimit::Keys))
        }),
        near(
            Kind::NearTotalKeyBytes,
            TenantLimit::TotalKeyBytes,
            &|tenant| {
                let limit = tenant.total_key_bytes_max(node.settings().total_key_bytes);
                is_near(tenant.total_key_bytes(), limit)
            },
        ),
        // The tenant's own limit, or its share of `--max-leases`. A single user is refused at eight
        // ninths of that, so the warning must come earlier.
        near(Kind::NearLeases, TenantLimit::Leases, &|tenant| {
            let limit = tenant.leases_max(node.config.max_leases as u64);
            is_near(tenant.leases.count() as u64, Some(limit - limit / 9))
        }),
    ]
}

/// The tenants with a client certificate that needs renewal, each with the first such expiry.
fn overdue_expiries(node: &Node, candidates: &[Arc<Tenant>]) -> Vec<(u64, Arc<str>)> {
    let of_tenant = |tenant: &Arc<Tenant>| {
        let traffic = node.admission.traffic.find(tenant.id)?;
        let expiry = traffic.certificates.first_overdue_expiry()?;
        let is_deleted = node.state.tenants.registry().get(tenant.id)?.is_deleted();
        (!is_deleted).then(|| (expiry, tenant.name()))
    };
    candidates.iter().filter_map(of_tenant).collect()
}

/// The tenants with a client certificate that needs renewal. The problem names no user or serial
/// number, because the platform's administrators read it.
fn overdue_certificates(node: &Node, candidates: &[Arc<Tenant>]) -> pb::HealthProblem {
    let names = overdue_expiries(node, candidates)
        .into_iter()
        .map(|(_, name)| name);
    tenant_problem(
        Kind::ClientCertificateExpires,
        "A client certificate in use needs renewal",
        names.collect(),
    )
}

pub(crate) fn expiring_cas(node: &Node, candidates: &[Arc<Tenant>]) -> pb::HealthProblem {
    let registry = node.state.tenants.registry();
    let soon = unix_now().saturating_add(NOTICE_SECS);
    let expiry = |tenant: &Tenant| registry.get(tenant.id)?.first_ca_expiry();
    let expiring = candidates
        .iter()
        .filter(|it| expiry(it).is_some_and(|at| at < soon));
    let summary = format!(
        "A client CA is valid for less than {} days",
        NOTICE_SECS / 86_400
    );
    tenant_problem(
        Kind::CaExpires,
        &summary,
        expiring.map(|it| it.name()).collect(),
    )
}

/// The only problems that a tenant's own metrics show: certificates and CAs that need renewal.
pub(crate) fn own_gauges(node: &Node, tenant: &Arc<Tenant>) -> [ProblemGauges; 2] {
    let only = std::slice::from_ref(tenant);
    [overdue_certificates(node, only), expiring_cas(node, only)].map(|problem| ProblemGauges {
        kind: problem.kind,
        tenants: problem.tenants,
        count: problem.count,
    })
}

/// The states in which tenants refuse writes because their keys move.
fn transfers(tenants: &[Arc<Tenant>]) -> [pb::HealthProblem; 5] {
    let names_where = |predicate: &dyn Fn(&Serving) -> bool| {
        let found = tenants.iter().filter(|tenant| predicate(&tenant.serving));
        found.map(|tenant| tenant.name()).collect()
    };
    [
        tenant_problem(
            Kind::Importing,
            "An import is not finished",
            names_where(&Serving::has_unfinished_import),
        ),
        tenant_problem(
            Kind::RollingBack,
            "A rollback is not finished",
            names_where(&|it| it.is(ServingState::RollingBack)),
        ),
        tenant_problem(
            Kind::AwaitingRollback,
            "A rollback must follow the reset",
            names_where(&|it| it.is(ServingState::AwaitingRollback)),
        ),
        tenant_problem(
            Kind::Fenced,
            "A migration has set a fence",
            names_where(&|it| it.is(ServingState::FencedForMigration)),
        ),
        tenant_problem(
            Kind::FencedForMove,
            "A move has set a fence",
            names_where(&|it| it.is(ServingState::FencedForMove)),
        ),
    ]
}

/// Why requests of a tenant fail, apart from alarms. It tells nothing about other tenants.
pub(crate) fn conditions(node: &Node, tenant: &Arc<Tenant>) -> Vec<pb::HealthProblem> {
    let only = std::slice::from_ref(tenant);
    let all = [
        damage(node, only),
        disk_short(node, only),
        memory_short(node, only),
    ]
    .into_iter()
    .chain(quarantines(node, Some(tenant.id)))
    .chain(transfers(only));
    all.filter(|problem| problem.count > 0).collect()
}

/// All kinds of problems, also those with a count of 0. The alarms of `default` are in etcd's
/// status and metrics instead.
fn problems(node: &Node) -> Vec<pb::HealthProblem> {
    let mut tenants = node.state.tenants.all();
    let lacks_key = tenants.len() > 1 && node.config.lacks_backup_key();
    let damaged = damage(node, &tenants);
    let registry = node.state.tenants.registry();
    tenants.retain(|t| registry.get(t.id).is_some_and(|r| !r.is_deleted()));
    drop(registry);
    let names_where = |predicate: &dyn Fn(&Tenant) -> bool| -> Vec<Arc<str>> {
        tenants
            .iter()
            .filter(|tenant| tenant.id != TenantId::DEFAULT && predicate(tenant))
            .map(|tenant| tenant.name())
            .collect()
    };
    let alarmed = |kind| names_where(&|tenant| tenant.alarms.has(kind));
    let mut all = vec![
        damaged,
        tenant_problem(
            Kind::Corrupt,
            "The alarm CORRUPT is raised",
            alarmed(AlarmKind::Corrupt),
        ),
        tenant_problem(
            Kind::NoSpace,
            "The alarm NOSPACE is raised",
            alarmed(AlarmKind::NoSpace),
        ),
        disk_low(node),
        disk_short(node, &tenants),
        memory_short(node, &tenants),
        memory_nearly_full(node),
        expiring_cas(node, &tenants),
        problem(
            Kind::NoBackupKey,
            "There are tenants, but no backup key",
            lacks_key,
        ),
        overdue_certificates(node, &tenants),
        root_key_problem(node),
        rewrap_problem(node),
        reload_problem(node),
        unfinalized_upgrade(node),
        differing_settings(node),
        tenant_problem(
            Kind::SecondCopy,
            "Another cluster accepts writes, too,",
            tenants_with(node, MoveProblem::SecondCopy),
        ),
        tenant_problem(
            Kind::LostOnTarget,
            "The target of a move has lost its copy of the data",
            tenants_with(node, MoveProblem::LostOnTarget),
        ),
    ];
    all.extend(quotas(&tenants, TenantId::DEFAULT));
    all.extend(near_limits(node, &tenants));
    all.extend(urgent_expiries(node));
    all.extend(backup_ages(node));
    all.extend(quarantines(node, None));
    all.extend(sickness(node));
    all.extend(transfers(&tenants));
    all.extend(leader_problems(node));
    all.extend(backup_gaps(node, &tenants));
    all
}

/// The problems of this member's own health, which concern all tenants.
pub(crate) fn sickness(node: &Node) -> [pb::HealthProblem; 3] {
    let verdict = node.verdict();
    let summary = format!("Member {} is {verdict}", node.config.name);
    let hang_summary = format!(
        "A disk of member {} hangs, and the majority may depend on it",
        node.config.name
    );
    [
        problem(
            Kind::MemberDegraded,
            &summary,
            matches!(verdict, Verdict::Degraded(_)),
        ),
        problem(Kind::MemberUnavailable, &summary, verdict.is_unavailable()),
        problem(
            Kind::DiskHangs,
            &hang_summary,
            node.has_hung_disk() && !verdict.is_unavailable(),
        ),
    ]
}

pub(crate) fn disk_low(node: &Node) -> pb::HealthProblem {
    let summary = format!("A disk of member {} is nearly full", node.config.name);
    pb::HealthProblem {
        status_errors: vec![DISK_LOW_ERROR.to_owned()],
        ..problem(Kind::DiskLow, &summary, node.store.disks.is_low())
    }
}

/// This member's certificates and revocation lists that are about to expire. The earlier warnings
/// are among the errors of etcd's status.
pub(crate) fn urgent_expiries(node: &Node) -> [pb::HealthProblem; 3] {
    let found = node.cluster.findings.lock().urgent_expiries.clone();
    [
        (Kind::ServerCertificateExpires, "The server certificate"),
        (Kind::PeerCertificateExpires, "A peer certificate or CA"),
        (Kind::RevocationListExpires, "A revocation list"),
    ]
    .map(|(kind, what)| {
        let ends = found.iter().filter(|it| it.0 == kind).map(|it| it.1);
        let until = ends.min().map(|end| holdfast_certs::utc(end).to_string());
        let summary = format!(
            "{what} of member {} is valid only until {}",
            node.config.name,
            until.as_deref().unwrap_or_default()
        );
        let warnings = node.cluster.expiry_warnings.lock();
        let repeated = warnings.iter().filter(|it| it.problem == Some(kind));
        pb::HealthProblem {
            status_errors: repeated.map(|it| it.text.clone()).collect(),
            ..problem(kind, &summary, until.is_some())
        }
    })
}

/// Whether the leader's backup, or its verification, is too old.
fn backup_ages(node: &Node) -> [pb::HealthProblem; 2] {
    let (leads, findings) = (node.raft.status.leads(), node.cluster.findings.lock());
    let (summary, is_old) = match findings.backup_age {
        Some(age) => (
            format!("The last backup is {} minutes old", age.as_secs() / 60),
            age > BackupHealth::AGE_MAX,
        ),
        None => (
            "No complete backup is known, and none can be made".to_owned(),
            findings.backup_failure.is_some(),
        ),
    };
    let verification = match findings.backup_verified_age {
        Some(age) => format!("was last verified {} hours ago", age.as_secs() / 3_600),
        None => "was never verified".to_owned(),
    };
    [
        problem(Kind::BackupOld, &summary, leads && is_old),
        problem(
            Kind::BackupNotVerified,
            &format!("The backup {verification}"),
            leads && findings.is_backup_verification_overdue,
        ),
    ]
}

/// Whether the root key is unavailable. The member goes on serving, but could not start again.
fn root_key_problem(node: &Node) -> pb::HealthProblem {
    let fails = node
        .encryption
        .as_ref()
        .is_some_and(|keys| keys.has_probe_failed());
    let summary = format!("The root key of member {} is unavailable", node.config.name);
    problem(Kind::RootKeyUnavailable, &summary, fails)
}

fn rewrap_problem(node: &Node) -> pb::HealthProblem {
    let keys = node.encryption.as_ref();
    let summary = format!(
        "The keyring of member {} cannot follow the rotations of its root key",
        node.config.name
    );
    problem(
        Kind::RewrapFails,
        &summary,
        keys.is_some_and(|keys| keys.has_rewrap_failed()),
    )
}

fn reload_problem(node: &Node) -> pb::HealthProblem {
    let failures = node.security.reload_failures.describe();
    let summary = format!(
        "Member {} cannot load {}",
        node.config.name,
        failures.join(", and ")
    );
    problem(Kind::ReloadFails, &summary, !failures.is_empty())
}

fn differing_settings(node: &Node) -> pb::HealthProblem {
    let settings = node.differing_settings();
    let summary = format!("The members' settings differ: {}", settings.join(", "));
    problem(Kind::SettingsDiffer, &summary, !settings.is_empty())
}

fn unfinalized_upgrade(node: &Node) -> pb::HealthProblem {
    let is_old = |started_at| unix_now().saturating_sub(started_at) > UPGRADE_REMINDER_SECS;
    problem(
        Kind::UpgradeNotFinalized,
        "An upgrade began over a week ago, and is not finalized",
        node.upgrade_started_at().is_some_and(is_old),
    )
}

/// The problems of the tasks that only a leader runs.
fn leader_problems(node: &Node) -> [pb::HealthProblem; 5] {
    let (leads, findings) = (node.raft.status.leads(), node.cluster.findings.lock());
    let failed = |kind, what: &str, error: Option<&str>| {
        let summary = format!("{what}: {}", error.unwrap_or_default());
        problem(kind, &summary, leads && error.is_some())
    };
    [
        failed(
            Kind::NotVerified,
            "The last verification was incomplete",
            findings.verification_failure.as_deref(),
        ),
        failed(
            Kind::BackupFails,
            "The continuous backup has failed",
            findings.backup_failure.as_deref(),
        ),
        problem(
            Kind::BackupUnknown,
            "The leader knows no complete backup yet",
            // Without a timeline, a follower knows that no leader has begun a backup.
            (leads || !node.state.tenants.has_timeline())
                && node.config.backup.is_some()
                && findings.backup_age.is_none()
                && !(leads && findings.backup_failure.is_some()),
        ),
        failed(
            Kind::BackupUnreadable,
            "The verification of the backup has failed",
            findings.backup_verification_failure.as_deref(),
        ),
        problem(
            Kind::BackupNotRenewed,
            "A full backup is older than twice --backup-full-interval",
            leads && findings.is_backup_renewal_overdue,
        ),
    ]
}

/// What the continuous backup lacks although no upload fails.
fn backup_gaps(node: &Node, tenants: &[Arc<Tenant>]) -> [pb::HealthProblem; 2] {
    let summary = format!(
        "The cluster has a continuous backup, but member {} has no --backup-url",
        node.config.name
    );
    let importing = tenants
        .iter()
        .filter(|tenant| node.config.backup.is_some() && tenant.serving.has_unfinished_import());
    [
        problem(Kind::NoBackupUrl, &summary, node.lacks_backup_url()),
        tenant_problem(
            Kind::BackupLacksImport,
            "The backup lacks the keys of an unfinished import",
            importing.map(|tenant| tenant.name()).collect(),
        ),
    ]
}

/// The problems for the metrics. A reader who may not see tenants gets only their number.
pub(crate) fn gauges(node: &Node, may_see_tenants: bool) -> Vec<ProblemGauges> {
    let gauges = problems(node).into_iter().map(|problem| ProblemGauges {
        kind: problem.kind,
        tenants: if may_see_tenants {
            problem.tenants
        } else {
            Vec::new()
        },
        count: problem.count,
    });
    gauges.collect()
}

/// The whole report, for administrators of the platform.
pub(crate) fn report(node: &Node, metrics: &Registry) -> pb::PlatformHealth {
    let [server, peer] = metrics.gauge_values([
        "holdfast_certificate_not_after_seconds",
        "holdfast_peer_certificate_not_after_seconds",
    ]);
    let mut certificates = Vec::new();
    for (what, expiries) in [
        ("the server certificate", server),
        ("a peer certificate or CA", peer),
    ] {
        let expiries = expiries.into_iter().filter(|expiry| *expiry > 0.0);
        certificates.extend(
            expiries.map(|expiry| (expiry as u64, format!("{what} of {}", node.config.name))),
        );
    }
    let first_ca = client_ca_expiry::earliest(node, 1).into_iter().next();
    certificates.extend(first_ca.map(|ca| {
        (
            ca.not_after,
            format!("a client CA of tenant {}", ca.label()),
        )
    }));
    let (certificate_expires_at_unix, certificate) =
        certificates.into_iter().min().unwrap_or_default();
    let tenants = node.state.tenants.all();
    let (overdue_expiry, overdue_tenant) = overdue_expiries(node, &tenants)
        .into_iter()
        .min()
        .unwrap_or_default();
    let sum = |value: fn(&Tenant) -> u64| {
        tenants
            .iter()
            .map(|t| value(t))
            .fold(0, u64::saturating_add)
    };
    let backup_age = node.cluster.findings.lock().backup_age;
    let backup_verified_age = node.cluster.findings.lock().backup_verified_age;
    let verified_at = node.cluster.findings.lock().verified_at;
    let space = node.state.tenants.store().space();
    pb::PlatformHealth {
        problems: problems(node)
            .into_iter()
            .filter(|problem| problem.count > 0)
            .collect(),
        tenants: tenants.len() as u64,
        data_bytes: sum(Tenant::size_bytes),
        quota_bytes: sum(|tenant| tenant.quota_bytes().unwrap_or(0)),
        tenants_without_quota: sum(|tenant| tenant.quota_bytes().is_none().into()),
        // The sum may wrap, because an import can give a tenant any revision.
        revisions: tenants
            .iter()
            .map(|tenant| tenant.revision())
            .fold(0, i64::wrapping_add),
        store_bytes: space.live_bytes + space.reclaimable_bytes,
        reclaimable_bytes: space.reclaimable_bytes,
        pending_erasures: node.state.tenants.pending_erasures() as u64,
        disk_free_bytes: node.store.disks.store_space().ok().map(|space| space.free),
        backup_age_seconds: backup_age.map(|age| age.as_secs()),
        backup_verified_age_seconds: backup_verified_age.map(|age| age.as_secs()),
        has_backup_url: node.config.backup.is_some(),
        connected_peers: node.cluster.net.connected(),
        certificate,
        certificate_expires_at_unix,
        client_certificate_tenant: overdue_tenant.to_string(),
        client_certificate_expires_at_unix: overdue_expiry,
        backup_key_id: match node.backup_keys.as_ref().map(|keys| keys.reread()?.id()) {
            Some(Ok(id)) => id.to_string(),
            Some(Err(_)) => "unreadable".to_owned(),
            None => String::new(),
        },
        release: holdfast_node::version::HOLDFAST.to_owned(),
        verifies: node.verification_interval().is_some(),
        verified_age_seconds: verified_at.map(|at| at.elapsed().as_secs()),
    }
}
