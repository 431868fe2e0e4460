//! A member's report about all tenants: the source of `holdfastctl status`, the console and the
//! series `holdfast_health_problems`. It loads no index and needs no quorum.
//!
//! A *problem* has a fixed kind, a summary, and a count that is 0 while it is absent. Most
//! functions here check for one kind.

use crate::metrics::problems::ProblemGauges;
use crate::moves::problems::tenants_with;
use crate::security::client_ca_expiry::{self, NAMED_MAX, NOTICE_SECS};
use holdfast_login::unix_now;
use holdfast_node::Node;
use holdfast_peer::health::Verdict;
use holdfast_proto::admin as pb;
use holdfast_replica::moves::MoveProblem;
use holdfast_runtime::metrics::Registry;
use holdfast_state::{AlarmKind, CopyState, Serving, ServingState, Tenant, TenantLimit};
use holdfast_storage::TenantId;
use std::collections::BTreeSet;
use std::sync::{Arc, LazyLock};

/// After this time, the report reminds of an upgrade that is not finalized.
const UPGRADE_REMINDER_SECS: u64 = 7 * 86_400;

/// A random ID of this process. Unlike the member ID, it differs between servers that run on copies
/// of one data directory.
pub(crate) static PROCESS_ID: LazyLock<u64> = LazyLock::new(rand::random);

pub(crate) fn problem(kind: &str, summary: &str, is_present: bool) -> pb::HealthProblem {
    pb::HealthProblem {
        kind: kind.to_owned(),
        summary: summary.to_owned(),
        count: is_present.into(),
        tenants: Vec::new(),
    }
}

/// A problem that affects the tenants `names`. Only the first are named. Each kind has its own
/// list, so that tenants cannot push damage out of the report by raising alarms.
fn tenant_problem(kind: &str, summary: &str, mut names: Vec<Arc<str>>) -> pb::HealthProblem {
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
    tenant_problem("damaged", &summary, tenants)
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
        problem("held", "A setting holds intact data back", CopyState::Held),
        problem(
            "quarantined",
            "Data waits for its repair",
            CopyState::Unusable,
        ),
        tenant_problem(
            "no_good_copy",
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
        "disk_short",
        "Disk space is short, so puts are refused",
        names,
    )
}

/// The tenants that are too large for the spare memory.
fn memory_short(node: &Node, candidates: &[Arc<Tenant>]) -> pb::HealthProblem {
    let refused = candidates.iter().filter(|t| !node.has_memory_for(t));
    let names = refused.map(|tenant| tenant.name()).collect();
    tenant_problem(
        "memory_short",
        "Memory is short, so puts are refused",
        names,
    )
}

fn memory_nearly_full(node: &Node) -> pb::HealthProblem {
    let used = node.memory_use();
    if !used.is_nearly_full() {
        return problem("memory_nearly_full", "", false);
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
    problem("memory_nearly_full", &summary, true)
}

/// Whether over 90 % of a limit is used.
fn is_near(used: u64, limit: Option<u64>) -> bool {
    limit.is_some_and(|limit| u128::from(used) * 10 > u128::from(limit) * 9)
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
        near("near_keys", TenantLimit::Keys, &|tenant| {
            is_near(tenant.keys() as u64, tenant.limit(TenantLimit::Keys))
        }),
        near(
            "near_total_key_bytes",
            TenantLimit::TotalKeyBytes,
            &|tenant| {
                let limit = tenant.total_key_bytes_max(node.settings().total_key_bytes);
                is_near(tenant.total_key_bytes(), limit)
            },
        ),
        // The tenant's own limit, or its share of `--max-leases`. A single user is refused at eight
        // ninths of that, so the warning must come earlier.
        near("near_leases", TenantLimit::Leases, &|tenant| {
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
        "client_certificate_expires",
        "A client certificate in use needs renewal",
        names.collect(),
    )
}

/// The only problem that a tenant's own metrics show: certificates that need renewal.
pub(crate) fn own_gauges(node: &Node, tenant: &Arc<Tenant>) -> ProblemGauges {
    let problem = overdue_certificates(node, std::slice::from_ref(tenant));
    ProblemGauges {
        kind: problem.kind,
        tenants: problem.tenants,
        count: problem.count,
    }
}

/// The states in which tenants refuse writes because their keys move.
fn transfers(tenants: &[Arc<Tenant>]) -> [pb::HealthProblem; 5] {
    let names_where = |predicate: &dyn Fn(&Serving) -> bool| {
        let found = tenants.iter().filter(|tenant| predicate(&tenant.serving));
        found.map(|tenant| tenant.name()).collect()
    };
    [
        tenant_problem(
            "importing",
            "An import is not finished",
            names_where(&Serving::has_unfinished_import),
        ),
        tenant_problem(
            "rolling_back",
            "A rollback is not finished",
            names_where(&|it| it.is(ServingState::RollingBack)),
        ),
        tenant_problem(
            "awaiting_rollback",
            "A rollback must follow the reset",
            names_where(&|it| it.is(ServingState::AwaitingRollback)),
        ),
        tenant_problem(
            "fenced",
            "A migration has set a fence",
            names_where(&|it| it.is(ServingState::FencedForMigration)),
        ),
        tenant_problem(
            "fenced_for_move",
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

/// All kinds of problems, also those with a count of 0. The alarms and the quota of `default` are
/// in etcd's status and metrics instead.
fn problems(node: &Node) -> Vec<pb::HealthProblem> {
    let mut tenants = node.state.tenants.all();
    let lacks_key = tenants.len() > 1 && node.config.lacks_backup_key();
    let damaged = damage(node, &tenants);
    let registry = node.state.tenants.registry();
    tenants.retain(|t| registry.get(t.id).is_some_and(|r| !r.is_deleted()));
    let names_where = |predicate: &dyn Fn(&Tenant) -> bool| -> Vec<Arc<str>> {
        tenants
            .iter()
            .filter(|tenant| tenant.id != TenantId::DEFAULT && predicate(tenant))
            .map(|tenant| tenant.name())
            .collect()
    };
    let soon = unix_now().saturating_add(NOTICE_SECS);
    let expiry = |tenant: &Tenant| registry.get(tenant.id)?.first_ca_expiry();
    let expiring = names_where(&|tenant| expiry(tenant).is_some_and(|at| at < soon));
    drop(registry);
    let alarmed = |kind| names_where(&|tenant| tenant.alarms.has(kind));
    let nearly_full = names_where(&|tenant| {
        is_near(tenant.quota_used_bytes(), tenant.quota_bytes())
            && !tenant.alarms.has(AlarmKind::NoSpace)
    });
    let mut all = vec![
        damaged,
        tenant_problem(
            "corrupt",
            "The alarm CORRUPT is raised",
            alarmed(AlarmKind::Corrupt),
        ),
        tenant_problem(
            "no_space",
            "The alarm NOSPACE is raised",
            alarmed(AlarmKind::NoSpace),
        ),
        tenant_problem("near_quota", "Over 90 % of the quota is used", nearly_full),
        disk_short(node, &tenants),
        memory_short(node, &tenants),
        memory_nearly_full(node),
        tenant_problem(
            "ca_expires",
            "A client CA is valid for less than 30 days",
            expiring,
        ),
        problem(
            "no_backup_key",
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
            "second_copy",
            "Another cluster accepts writes, too,",
            tenants_with(node, MoveProblem::SecondCopy),
        ),
        tenant_problem(
            "lost_on_target",
            "The target of a move has lost its copy of the data",
            tenants_with(node, MoveProblem::LostOnTarget),
        ),
    ];
    all.extend(near_limits(node, &tenants));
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
            "member_degraded",
            &summary,
            matches!(verdict, Verdict::Degraded(_)),
        ),
        problem("member_unavailable", &summary, verdict.is_unavailable()),
        problem(
            "disk_hangs",
            &hang_summary,
            node.has_hung_disk() && !verdict.is_unavailable(),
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
    problem("root_key_unavailable", &summary, fails)
}

fn rewrap_problem(node: &Node) -> pb::HealthProblem {
    let keys = node.encryption.as_ref();
    let summary = format!(
        "The keyring of member {} cannot follow the rotations of its root key",
        node.config.name
    );
    problem(
        "rewrap_fails",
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
    problem("reload_fails", &summary, !failures.is_empty())
}

fn differing_settings(node: &Node) -> pb::HealthProblem {
    let settings = node.differing_settings();
    let summary = format!("The members' settings differ: {}", settings.join(", "));
    problem("settings_differ", &summary, !settings.is_empty())
}

fn unfinalized_upgrade(node: &Node) -> pb::HealthProblem {
    let is_old = |started_at| unix_now().saturating_sub(started_at) > UPGRADE_REMINDER_SECS;
    problem(
        "upgrade_not_finalized",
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
            "not_verified",
            "The last verification was incomplete",
            findings.verification_failure.as_deref(),
        ),
        failed(
            "backup_fails",
            "The continuous backup has failed",
            findings.backup_failure.as_deref(),
        ),
        problem(
            "backup_unknown",
            "The leader knows no complete backup yet",
            // Without a timeline, a follower knows that no leader has begun a backup.
            (leads || !node.state.tenants.has_timeline())
                && node.config.backup.is_some()
                && findings.backup_age.is_none(),
        ),
        failed(
            "backup_unreadable",
            "The verification of the backup has failed",
            findings.backup_verification_failure.as_deref(),
        ),
        problem(
            "backup_not_renewed",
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
        problem("no_backup_url", &summary, node.lacks_backup_url()),
        tenant_problem(
            "backup_lacks_import",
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
