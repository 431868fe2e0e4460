//! A member's report about all tenants: the source of `holdfastctl status`, the console and the
//! series `holdfast_health_problems`. It loads no index and needs no quorum.

use crate::metrics::problems::ProblemGauges;
use crate::moves::problems::tenants_with;
use crate::security::client_ca_expiry::{self, NAMED_MAX, NOTICE_SECS};
use holdfast_health::Verdict;
use holdfast_login::unix_now;
use holdfast_metrics::Registry;
use holdfast_moves::MoveProblem;
use holdfast_node::Node;
use holdfast_proto::admin as pb;
use holdfast_state::{AlarmKind, Serving, ServingState, Tenant};
use holdfast_storage::TenantId;
use std::collections::BTreeSet;
use std::sync::Arc;

/// After this time, the report reminds of an upgrade that is not finalized.
const UPGRADE_REMINDER_SECS: u64 = 7 * 86_400;

fn problem(kind: &str, summary: &str, is_present: bool) -> pb::HealthProblem {
    pb::HealthProblem {
        kind: kind.to_owned(),
        summary: summary.to_owned(),
        count: is_present.into(),
        tenants: Vec::new(),
    }
}

/// Each kind has its own list, so tenants cannot hide damage behind alarms that they raise.
fn of_tenants(kind: &str, summary: &str, mut names: Vec<Arc<str>>) -> pb::HealthProblem {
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

fn damage(node: &Node, among: &[Arc<Tenant>]) -> pb::HealthProblem {
    let members = node.state.tenants.members();
    let (mut tenants, mut names) = (Vec::new(), BTreeSet::new());
    for tenant in among {
        let on = node
            .cluster
            .findings
            .lock()
            .damaged
            .get(&tenant.id)
            .cloned();
        // Removing the member is the repair.
        let on: Vec<_> = on
            .iter()
            .flatten()
            .filter_map(|id| members.get(*id))
            .collect();
        if !on.is_empty() {
            tenants.push(tenant.name());
            names.extend(on.iter().map(|member| member.name.clone()));
        }
    }
    let summary = format!(
        "Data is damaged on member {}",
        Vec::from_iter(names).join(", ")
    );
    of_tenants("damaged", &summary, tenants)
}

/// The tenants that some members have no usable copy of, and those that no running one has.
fn quarantines(node: &Node, only: Option<TenantId>) -> [pb::HealthProblem; 2] {
    let members = node.state.tenants.members();
    let running = [node.cluster.net.connected(), vec![node.identity.member]].concat();
    let (mut repairable, mut lost, mut names) = (Vec::new(), Vec::new(), BTreeSet::new());
    for (id, on) in node.quarantines() {
        let Some(tenant) = node
            .state
            .tenants
            .get(id)
            .filter(|_| only.is_none_or(|only| only == id))
        else {
            continue;
        };
        if members.iter().all(|member| {
            on.contains(&member.id) || !member.is_started() || !running.contains(&member.id)
        }) {
            lost.push(tenant.name());
        } else {
            repairable.push(tenant.name());
            names.extend(
                on.iter()
                    .filter_map(|id| Some(members.get(*id)?.name.clone())),
            );
        }
    }
    let summary = format!(
        "Data waits for its repair on member {}",
        Vec::from_iter(names).join(", ")
    );
    [
        of_tenants("quarantined", &summary, repairable),
        of_tenants(
            "no_good_copy",
            "No running member has a usable copy of the data",
            lost,
        ),
    ]
}

/// The tenants that are too large for the free disk space.
fn disk_short(node: &Node, among: &[Arc<Tenant>]) -> pb::HealthProblem {
    let refused = among.iter().filter(|t| !node.store.has_room_for(t));
    let names = refused.map(|tenant| tenant.name()).collect();
    of_tenants(
        "disk_short",
        "Disk space is short, so puts are refused",
        names,
    )
}

/// The states in which tenants refuse writes because their keys move.
fn transfers(tenants: &[Arc<Tenant>]) -> [pb::HealthProblem; 5] {
    let those = |has: &dyn Fn(&Serving) -> bool| {
        let found = tenants.iter().filter(|tenant| has(&tenant.serving));
        found.map(|tenant| tenant.name()).collect()
    };
    [
        of_tenants(
            "importing",
            "An import is not finished",
            those(&|it| it.is(ServingState::Copying) || it.is(ServingState::Following)),
        ),
        of_tenants(
            "rolling_back",
            "A rollback is not finished",
            those(&|it| it.is(ServingState::RollingBack)),
        ),
        of_tenants(
            "awaiting_rollback",
            "A rollback must follow the reset",
            those(&|it| it.is(ServingState::AwaitingRollback)),
        ),
        of_tenants(
            "fenced",
            "A migration has set a fence",
            those(&|it| it.is(ServingState::FencedForMigration)),
        ),
        of_tenants(
            "fenced_for_move",
            "A move has set a fence",
            those(&|it| it.is(ServingState::FencedForMove)),
        ),
    ]
}

/// Why requests of a tenant fail, apart from alarms. It tells nothing about other tenants.
pub(crate) fn conditions(node: &Node, tenant: &Arc<Tenant>) -> Vec<pb::HealthProblem> {
    let only = std::slice::from_ref(tenant);
    let all = [damage(node, only), disk_short(node, only)]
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
    let those = |has: &dyn Fn(&Tenant) -> bool| -> Vec<Arc<str>> {
        tenants
            .iter()
            .filter(|tenant| tenant.id != TenantId::DEFAULT && has(tenant))
            .map(|tenant| tenant.name())
            .collect()
    };
    let soon = unix_now().saturating_add(NOTICE_SECS);
    let expiry = |tenant: &Tenant| registry.get(tenant.id)?.first_ca_expiry();
    let expiring = those(&|tenant| expiry(tenant).is_some_and(|at| at < soon));
    drop(registry);
    let alarmed = |kind| those(&|tenant| tenant.alarms.has(kind));
    let nearly_full = those(&|tenant| {
        let is_near = |quota| tenant.size_bytes() > quota / 10 * 9;
        tenant.quota_bytes().is_some_and(is_near) && !tenant.alarms.has(AlarmKind::NoSpace)
    });
    let mut all = vec![
        damaged,
        of_tenants(
            "corrupt",
            "The alarm CORRUPT is raised",
            alarmed(AlarmKind::Corrupt),
        ),
        of_tenants(
            "no_space",
            "The alarm NOSPACE is raised",
            alarmed(AlarmKind::NoSpace),
        ),
        of_tenants("near_quota", "Over 90 % of the quota is used", nearly_full),
        disk_short(node, &tenants),
        of_tenants(
            "ca_expires",
            "A client CA is valid for less than 30 days",
            expiring,
        ),
        problem(
            "no_backup_key",
            "There are tenants, but no backup key",
            lacks_key,
        ),
        root_key(node),
        open_upgrade(node),
        of_tenants(
            "second_copy",
            "Another cluster accepts writes, too,",
            tenants_with(node, MoveProblem::SecondCopy),
        ),
        of_tenants(
            "lost_on_target",
            "The target of a move has lost its copy of the data",
            tenants_with(node, MoveProblem::LostOnTarget),
        ),
    ];
    all.extend(quarantines(node, None));
    all.extend(sickness(node));
    all.extend(transfers(&tenants));
    all.extend(of_leader(node));
    all
}

/// What is wrong with this member. It concerns all tenants.
pub(crate) fn sickness(node: &Node) -> [pb::HealthProblem; 3] {
    let verdict = node.verdict();
    let summary = format!("Member {} is {verdict}", node.config.name);
    let needed = format!(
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
            &needed,
            node.has_hung_disk() && !verdict.is_unavailable(),
        ),
    ]
}

/// The member goes on serving, but could not start again.
fn root_key(node: &Node) -> pb::HealthProblem {
    let fails = node
        .encryption
        .as_ref()
        .is_some_and(|keys| keys.has_probe_failed());
    let summary = format!("The root key of member {} is unavailable", node.config.name);
    problem("root_key_unavailable", &summary, fails)
}

fn open_upgrade(node: &Node) -> pb::HealthProblem {
    let is_old = |started_at| unix_now().saturating_sub(started_at) > UPGRADE_REMINDER_SECS;
    problem(
        "upgrade_not_finalized",
        "An upgrade began over a week ago, and is not finalized",
        node.upgrade_started_at().is_some_and(is_old),
    )
}

/// The problems of the tasks that only a leader runs.
fn of_leader(node: &Node) -> [pb::HealthProblem; 3] {
    let (leads, findings) = (node.raft.status.leads(), node.cluster.findings.lock());
    let failed = |kind, what: &str, error: Option<&str>| {
        let summary = format!("{what}: {}", error.unwrap_or_default());
        problem(kind, &summary, leads && error.is_some())
    };
    [
        failed(
            "not_verified",
            "The last verification was incomplete",
            findings.failure.as_deref(),
        ),
        failed(
            "backup_fails",
            "The continuous backup has failed",
            findings.backup_failure.as_deref(),
        ),
        problem(
            "backup_unknown",
            "The leader knows no complete backup yet",
            leads && node.config.backup.is_some() && findings.backup_age.is_none(),
        ),
    ]
}

/// The problems for the metrics. A reader who may not see tenants gets only their number.
pub(crate) fn gauges(node: &Node, sees_tenants: bool) -> Vec<ProblemGauges> {
    let gauges = problems(node).into_iter().map(|problem| ProblemGauges {
        kind: problem.kind,
        tenants: if sees_tenants {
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
    for (what, ends) in [
        ("the server certificate", server),
        ("a peer certificate or CA", peer),
    ] {
        let ends = ends.into_iter().filter(|end| *end > 0.0);
        certificates
            .extend(ends.map(|end| (end as u64, format!("{what} of {}", node.config.name))));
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
    let sum = |value: fn(&Tenant) -> u64| {
        tenants
            .iter()
            .map(|t| value(t))
            .fold(0, u64::saturating_add)
    };
    let backup_age = node.cluster.findings.lock().backup_age;
    let verified_at = node.cluster.findings.lock().completed_at;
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
        // An import can give a tenant any revision.
        revisions: tenants
            .iter()
            .map(|tenant| tenant.revision())
            .fold(0, i64::wrapping_add),
        store_bytes: space.live_bytes + space.reclaimable_bytes,
        reclaimable_bytes: space.reclaimable_bytes,
        pending_erasures: node.state.tenants.pending_erasures() as u64,
        disk_free_bytes: node.store.disks.store_space().ok().map(|space| space.free),
        backup_age_seconds: backup_age.map(|age| age.as_secs()),
        certificate,
        certificate_expires_at_unix,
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
