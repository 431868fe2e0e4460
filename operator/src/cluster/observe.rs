//! Reads the state of a cluster from the API server and the members, never from a cache.

use super::names::{self, COMPONENT_LABEL, FOUNDER_ANNOTATION, MEMBER_ANNOTATION};
use super::record::BootstrapRecord;
use super::step::{ClusterView, MemberSlot, ProcessState};
use crate::api::cluster::{HoldfastClusterSpec, MEMBERS_MAX};
use crate::context::Context;
use crate::error::{Error, Result};
use crate::objects::{CLUSTER_LABEL, is_serving};
use holdfast_client::{Client, Link, Retry};
use holdfast_proto::{
    ServerExit,
    admin::{HealthProblem, PlatformHealth},
    etcdserverpb as pb,
    problem::ProblemKind as Kind,
};
use k8s_openapi::api::core::v1::{ContainerStatus, PersistentVolumeClaim, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use kube::{ResourceExt, api::ListParams};
use std::time::Duration;
use tokio::time::timeout;

/// Outlasts an election. A member that needs longer counts as unhealthy.
const PROBE_TIMEOUT: Duration = Duration::from_secs(4);

const UNHEALTHY_KINDS: &[Kind] = &[Kind::MemberDegraded, Kind::MemberUnavailable];
const DAMAGE_KINDS: &[Kind] = &[
    Kind::Damaged,
    Kind::Held,
    Kind::Quarantined,
    Kind::NoGoodCopy,
    Kind::AwaitingRollback,
];
const BACKUP_FAILURE: &[Kind] = &[
    Kind::BackupFails,
    Kind::BackupUnreadable,
    Kind::BackupNotRenewed,
];
const BACKUP_PENDING: &[Kind] = &[Kind::BackupUnknown];

/// A cluster's pods and claims.
pub(super) struct Inventory {
    pub(super) cluster: String,
    pub(super) pods: Vec<Pod>,
    claims: Vec<PersistentVolumeClaim>,
}

/// The result of a linearizable read at one pod.
struct ProbeResponse {
    header: pb::ResponseHeader,
    members: Vec<pb::Member>,
    leader: u64,
    client: Client,
}

impl Inventory {
    pub(super) async fn read(context: &Context, cluster: &str) -> Result<Inventory> {
        let all = ListParams::default();
        let own = all.clone().labels(&format!(
            "{CLUSTER_LABEL}={cluster},{COMPONENT_LABEL}=member"
        ));
        Ok(Inventory {
            cluster: cluster.to_owned(),
            pods: context.api().list(&own).await?.items,
            // A StatefulSet also uses claims without its labels.
            claims: context.api().list(&all).await?.items,
        })
    }

    pub(super) fn pod(&self, ordinal: u32) -> Option<&Pod> {
        let name = names::pod(&self.cluster, ordinal);
        self.pods.iter().find(|pod| pod.name_any() == name)
    }

    pub(super) fn claim(&self, volume: &str, ordinal: u32) -> Option<&PersistentVolumeClaim> {
        let name = format!("{volume}-{}", names::pod(&self.cluster, ordinal));
        self.claims.iter().find(|claim| claim.name_any() == name)
    }

    /// The highest ordinal of a pod or data claim, plus one.
    pub(super) fn ordinal_count(&self) -> u32 {
        let exists = |at: &u32| self.pod(*at).is_some() || self.claim("data", *at).is_some();
        (0..MEMBERS_MAX).rfind(exists).map_or(0, |last| last + 1)
    }

    /// The highest ordinal of a ready pod, plus one.
    pub(super) fn serving_count(&self) -> u32 {
        let serves = |at: &u32| self.pod(*at).is_some_and(is_serving);
        (0..MEMBERS_MAX).rfind(serves).map_or(0, |last| last + 1)
    }

    /// Asks all members. Also returns a client of one that has a quorum. `revision` is that of
    /// the StatefulSet's template.
    pub(super) async fn observe(
        &self,
        context: &Context,
        spec: &HoldfastClusterSpec,
        record: &BootstrapRecord,
        revision: Option<&String>,
    ) -> Result<(ClusterView, Option<Client>)> {
        let probes = (0..MEMBERS_MAX).map(|ordinal| self.probe(context, ordinal));
        let probes = futures::future::join_all(probes).await;
        let responses = probes.iter().filter_map(|(response, _)| response.as_ref());
        let first = responses.clone().next();
        let cluster_id = first.map(|first| first.header.cluster_id);
        if !are_one_cluster(responses.map(|it| (&it.header, &it.members[..]))) {
            let message = "the pods belong to different clusters: check their volumes";
            return Err(Error::blocked("UnknownMember", message));
        }
        // Match members to ordinals by their peer URLs. A member that is left over has no pod here.
        let mut members = first.map(|first| first.members.clone()).unwrap_or_default();
        let mut slots = Vec::new();
        for (ordinal, (response, report)) in (0..).zip(&probes) {
            let url = names::peer_url(&names::pod(&self.cluster, ordinal), &context.settings);
            let mut slot = self.slot(ordinal, cluster_id, revision);
            if let Some(report) = report {
                apply_report(&mut slot, report);
            }
            slot.is_endpoint = self
                .pod(ordinal)
                .is_some_and(|pod| was_ready_within(pod, spec.pod.shutdown_delay_seconds()));
            if let Some(at) = members.iter().position(|it| it.peer_ur_ls.contains(&url)) {
                let member = members.swap_remove(at);
                slot.member = Some(member.id);
                slot.is_learner = member.is_learner;
                slot.is_leader = first.is_some_and(|first| first.leader == member.id);
                slot.is_healthy = slot.is_running()
                    && !member.is_learner
                    && slot.health_problem.is_none()
                    && self.pod(ordinal).is_some_and(is_serving)
                    && response
                        .as_ref()
                        .is_some_and(|it| it.header.member_id == member.id);
            }
            slots.push(slot);
        }
        if let Some(pb::Member { id, .. }) = members.first() {
            let message = format!(
                "member {id:x} is no pod of this cluster: run `holdfastctl member remove {id:x}`"
            );
            return Err(Error::blocked("UnknownMember", message));
        }
        let view = ClusterView {
            wanted: spec.members,
            replicas: record.replicas,
            is_founded: record.is_founded,
            cluster_id,
            slots,
        };
        Ok((view, first.map(|first| first.client.clone())))
    }

    /// What Kubernetes knows about an ordinal.
    fn slot(&self, ordinal: u32, cluster_id: Option<u64>, revision: Option<&String>) -> MemberSlot {
        let claim = self.claim("data", ordinal);
        let claim_owner = claim.and_then(|claim| {
            let owner = claim.annotations().get(MEMBER_ANNOTATION)?;
            parse_id(owner.strip_prefix(&format!("{:x}/", cluster_id?))?)
        });
        let mut slot = MemberSlot {
            ordinal,
            has_claim: claim.is_some(),
            is_claim_deleted: claim.is_some_and(|it| it.metadata.deletion_timestamp.is_some()),
            claim_owner,
            ..MemberSlot::default()
        };
        if let Some(pod) = self.pod(ordinal) {
            slot.process = process(pod);
            slot.pod_age_seconds = seconds_since(pod.metadata.creation_timestamp.as_ref());
            slot.has_restarted = server(pod).is_some_and(|it| it.restart_count > 0);
            slot.is_founder = pod.annotations().contains_key(FOUNDER_ANNOTATION);
            // The successor of a terminating pod has the current template.
            slot.is_outdated = slot.process != ProcessState::Absent
                && pod.labels().get("controller-revision-hash") != revision;
        }
        slot
    }

    /// Reads the membership and the health report from one pod. Each is `None` if its request
    /// fails.
    async fn probe(
        &self,
        context: &Context,
        ordinal: u32,
    ) -> (Option<ProbeResponse>, Option<PlatformHealth>) {
        let running = self
            .pod(ordinal)
            .filter(|pod| matches!(process(pod), ProcessState::Running { .. }));
        let Some(ip) = running.and_then(|pod| pod.status.as_ref()?.pod_ip.as_ref()?.parse().ok())
        else {
            return Default::default();
        };
        let pod = names::pod(&self.cluster, ordinal);
        let client = match timeout(PROBE_TIMEOUT, context.pod_client(&self.cluster, &pod, ip)).await
        {
            Ok(Ok(client)) => client,
            Ok(Err(error)) => {
                tracing::debug!(pod, %error, "cannot create a client for a member");
                return Default::default();
            }
            Err(_) => return Default::default(),
        };
        let (response, report) = tokio::join!(
            timeout(PROBE_TIMEOUT, read_membership(&client)),
            timeout(PROBE_TIMEOUT, client.platform_health())
        );
        if let Ok(Err(error)) = &response {
            tracing::debug!(pod, %error, "a member does not serve reads");
        }
        if let Ok(Err(error)) = &report {
            tracing::debug!(pod, %error, "a member gives no health report");
        }
        (
            response.ok().and_then(Result::ok),
            report.ok().and_then(Result::ok),
        )
    }

    /// What is wrong with each member, for a condition.
    pub(super) fn problems(&self, view: &ClusterView) -> Vec<String> {
        let name = |slot: &MemberSlot| names::pod(&self.cluster, slot.ordinal);
        let problem = |slot: &MemberSlot| {
            let text = match slot.process {
                ProcessState::Absent => "is missing or terminating".to_owned(),
                ProcessState::LostData { .. } => "has lost its data".to_owned(),
                ProcessState::LogDamaged => "has a damaged raft log".to_owned(),
                ProcessState::Restoring => "is restoring the backup".to_owned(),
                ProcessState::CannotJoin => "has no data, and cannot join".to_owned(),
                ProcessState::Pending | ProcessState::Failed => {
                    let why = self.pod(slot.ordinal).and_then(down_reason);
                    format!(
                        "does not run ({:.250})",
                        why.as_deref().unwrap_or("pending")
                    )
                }
                ProcessState::Running { .. } if !slot.is_healthy => {
                    format!(
                        "is {}",
                        slot.health_problem
                            .as_deref()
                            .unwrap_or("not ready, or does not answer")
                    )
                }
                ProcessState::Running { .. } if slot.lacks_root_key => {
                    "cannot use its root key, and could not start again".to_owned()
                }
                ProcessState::Running { .. } if slot.is_claim_deleted => {
                    "runs on a deleted data claim".to_owned()
                }
                ProcessState::Running { .. } => {
                    let other = view
                        .members()
                        .find(|other| other.is_healthy && !slot.reaches(other))?;
                    format!("reports no link to {}", name(other))
                }
            };
            Some(format!("{} {text}", name(slot)))
        };
        view.pods().filter_map(problem).collect()
    }
}

/// Whether the first response lists all members that have responded. After `--force-new-cluster`,
/// two clusters with one id may have a quorum. Each takes the other's members for removed, so the
/// operator would delete their data claims.
fn are_one_cluster<'a>(
    mut responses: impl Iterator<Item = (&'a pb::ResponseHeader, &'a [pb::Member])>,
) -> bool {
    responses.next().is_none_or(|(first, members)| {
        responses.all(|(other, _)| {
            other.cluster_id == first.cluster_id
                && members.iter().any(|it| it.id == other.member_id)
        })
    })
}

async fn read_membership(client: &Client) -> Result<ProbeResponse> {
    let request = pb::MemberListRequest { linearizable: true };
    let list = match client.member_list(&request).await {
        Ok(list) => list,
        // A leader change fails the reads in progress.
        Err(_) => client.member_list(&request).await?,
    };
    let status = |link: Link| async move { link.maintenance().status(pb::StatusRequest {}).await };
    Ok(ProbeResponse {
        header: list.header.unwrap_or_default(),
        members: list.members,
        leader: client.call(Retry::Safe, status).await?.leader,
        client: client.clone(),
    })
}

/// A leader measures the age of its backup every one or two seconds, and rounds it down.
const BACKUP_AGE_ERROR_SECONDS: i64 = 3;

/// Copies what the steps need from a member's health report. A member without a report has no
/// links and no complete data. So the operator does not rely on it when it stops another member.
fn apply_report(slot: &mut MemberSlot, report: &PlatformHealth) {
    let find = |kinds: &[Kind]| -> Option<&HealthProblem> {
        report.problems.iter().find(|it| it.is_any_of(kinds))
    };
    slot.links = report.connected_peers.iter().copied().collect();
    slot.has_all_tenants = find(DAMAGE_KINDS).is_none();
    slot.lacks_root_key = find(&[Kind::RootKeyUnavailable]).is_some();
    slot.health_problem =
        find(UNHEALTHY_KINDS).map(|problem| format!("sick ({:.200})", problem.summary));
    slot.backup_problem =
        (find(BACKUP_FAILURE).map(|_| "Failing")).or(find(BACKUP_PENDING).map(|_| "Pending"));
    let now = Timestamp::now().as_second();
    slot.backed_up_until_unix = report
        .backup_age_seconds
        .map(|age| now.saturating_sub_unsigned(age) - BACKUP_AGE_ERROR_SECONDS);
}

fn parse_id(text: &str) -> Option<u64> {
    u64::from_str_radix(text, 16).ok()
}

fn seconds_since(time: Option<&Time>) -> i64 {
    time.map_or(0, |time| Timestamp::now().as_second() - time.0.as_second())
}

/// The status of the container that runs the server.
fn server(pod: &Pod) -> Option<&ContainerStatus> {
    let containers = pod.status.as_ref()?.container_statuses.as_ref()?;
    containers.iter().find(|it| it.name == names::CONTAINER)
}

/// Whether the pod is ready, or stopped being ready at most `seconds` ago.
fn was_ready_within(pod: &Pod, seconds: i64) -> bool {
    let conditions = pod.status.iter().flat_map(|it| &it.conditions);
    let ready = conditions.flatten().find(|it| it.type_ == "Ready");
    ready.is_some_and(|it| {
        it.status == "True" || seconds_since(it.last_transition_time.as_ref()) <= seconds
    })
}

fn process(pod: &Pod) -> ProcessState {
    if pod.metadata.deletion_timestamp.is_some() {
        return ProcessState::Absent;
    }
    if let Some(running) = server(pod).and_then(|it| it.state.as_ref()?.running.as_ref()) {
        return ProcessState::Running {
            seconds: seconds_since(running.started_at.as_ref()),
        };
    }
    let init = pod.status.iter().flat_map(|it| &it.init_container_statuses);
    let restore = init
        .flatten()
        .find(|it| it.name == names::RESTORE_CONTAINER);
    if restore
        .and_then(|it| it.state.as_ref()?.running.as_ref())
        .is_some()
    {
        return ProcessState::Restoring;
    }
    let Some(ended) = server(pod).and_then(termination) else {
        return ProcessState::Pending;
    };
    match (ended.exit, ended.lost_member) {
        (Some(exit @ (ServerExit::Wiped | ServerExit::Emptied)), Some(member)) => {
            ProcessState::LostData {
                member,
                has_identity: exit == ServerExit::Emptied,
            }
        }
        (Some(ServerExit::LogDamaged), _) => ProcessState::LogDamaged,
        (Some(ServerExit::CannotJoin), _) => ProcessState::CannotJoin,
        _ => ProcessState::Failed,
    }
}

/// Why a container has ended.
struct Termination {
    code: i32,
    /// `None` if it was killed.
    exit: Option<ServerExit>,
    error: String,
    lost_member: Option<u64>,
}

/// The kubelet reports the exit code, and the end of the log.
fn termination(container: &ContainerStatus) -> Option<Termination> {
    let mut states = container.state.iter().chain(&container.last_state);
    let ended = states.find_map(|state| state.terminated.as_ref())?;
    let code = ended.exit_code;
    let exit = ServerExit::from_code(code);
    // The last line of a killed process is no fatal error, and may quote a client.
    let log = ended.message.as_deref().filter(|_| exit.is_some());
    let Some(line) = log.and_then(|log| log.trim_end().lines().next_back()) else {
        let reason = ended.reason.as_deref().unwrap_or("Error");
        return Some(Termination {
            code,
            exit,
            error: format!("{reason}, exit code {code}"),
            lost_member: None,
        });
    };
    // With `--log-format=console`, the fields are a JSON object after the last tab.
    let fields = line.rsplit_once('\t').map_or(line, |(_, fields)| fields);
    let fields = serde_json::from_str::<serde_json::Value>(fields).unwrap_or_default();
    Some(Termination {
        code,
        exit,
        error: fields["error"].as_str().unwrap_or(line).to_owned(),
        lost_member: fields["lost_member"].as_str().and_then(parse_id),
    })
}

fn fatal_error(container: &ContainerStatus) -> Option<String> {
    let ended = termination(container)?;
    if ended.exit.is_some_and(ServerExit::is_permanent) {
        return Some(format!("permanent failure {}: {}", ended.code, ended.error));
    }
    Some(ended.error)
}

/// Why a pod does not run: a container's error or reason to wait, or else a condition's message.
fn down_reason(pod: &Pod) -> Option<String> {
    let status = pod.status.as_ref()?;
    let mut init = status.init_container_statuses.iter().flatten();
    match init.find(|it| !it.ready).or(server(pod)) {
        Some(it) => fatal_error(it).or_else(|| it.state.as_ref()?.waiting.as_ref()?.reason.clone()),
        None => status
            .conditions
            .iter()
            .flatten()
            .find_map(|it| it.message.clone()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn ended_pod(code: i32, log: &str) -> Pod {
        let state = json!({"terminated": {"exitCode": code, "message": log}});
        let container = json!({"name": "holdfast", "lastState": state});
        serde_json::from_value(json!({"status": {"containerStatuses": [container]}})).unwrap()
    }

    #[test]
    fn only_a_fatal_error_counts_as_a_report_of_lost_data() {
        let after = |code, log: &str| process(&ended_pod(code, log));
        let report = r#"{"error":"any text","lost_member":"1f"}"#;
        let console = format!("start\ntime\terror\tmain.rs:1\tstopping\t{report}\n");
        for (code, has_identity) in [(86, false), (87, true)] {
            let lost = ProcessState::LostData {
                member: 31,
                has_identity,
            };
            assert_eq!(after(code, report), lost);
            assert_eq!(after(code, &console), lost);
        }
        assert_eq!(after(75, report), ProcessState::CannotJoin);
        assert_eq!(after(88, "any text"), ProcessState::LogDamaged);
        // Another exit code, a kill (137), or a later line in the log rules out a report of lost
        // data. After 83, the member may have the only copy of acknowledged writes.
        for code in [1, 78, 80, 81, 82, 83, 84, 85, 137] {
            assert_eq!(after(code, report), ProcessState::Failed, "{code}");
        }
        let later_line = format!("{report}\ndisk full\n");
        assert_eq!(after(86, &later_line), ProcessState::Failed);
    }

    #[test]
    fn a_forced_member_and_the_former_majority_are_not_one_cluster() {
        // Each response has the ids of its cluster, of its member, and of the members in its list.
        let check = |responses: &[(u64, u64, &[u64])]| {
            let responses = Vec::from_iter(responses.iter().map(|(cluster, member, ids)| {
                let header = pb::ResponseHeader {
                    cluster_id: *cluster,
                    member_id: *member,
                    ..Default::default()
                };
                let members = ids.iter().map(|id| pb::Member {
                    id: *id,
                    ..Default::default()
                });
                (header, Vec::from_iter(members))
            }));
            are_one_cluster(responses.iter().map(|(header, it)| (header, &it[..])))
        };
        assert!(check(&[]) && check(&[(7, 1, &[1, 2, 3]), (7, 2, &[1, 2, 3])]));
        assert!(!check(&[(7, 1, &[1, 2]), (8, 2, &[1, 2])]));
        assert!(!check(&[(7, 1, &[1]), (7, 2, &[1, 2, 3])]));
        assert!(!check(&[(7, 1, &[1, 2]), (7, 3, &[3])]));
    }

    #[test]
    fn a_permanent_failure_is_shown_with_its_reason_also_if_its_code_is_retired() {
        let shown = |code| down_reason(&ended_pod(code, r#"{"error":"the reason"}"#)).unwrap();
        assert_eq!(shown(1), "the reason");
        for code in [78, 83] {
            assert_eq!(shown(code), format!("permanent failure {code}: the reason"));
        }
    }

    #[test]
    fn a_health_report_gives_links_sickness_damage_and_the_state_of_the_backup() {
        let with = |kind: &str| {
            let problem = HealthProblem {
                kind: kind.to_owned(),
                summary: "the cause".to_owned(),
                ..HealthProblem::default()
            };
            let report = PlatformHealth {
                problems: vec![problem],
                connected_peers: vec![31],
                ..PlatformHealth::default()
            };
            let mut slot = MemberSlot::default();
            apply_report(&mut slot, &report);
            assert_eq!(slot.links, [31].into());
            (
                slot.health_problem,
                slot.has_all_tenants,
                slot.backup_problem,
            )
        };
        assert_eq!(with("near_quota"), (None, true, None));
        assert_eq!(with("member_degraded").0.unwrap(), "sick (the cause)");
        assert_eq!(with("quarantined"), (None, false, None));
        assert_eq!(with("backup_fails"), (None, true, Some("Failing")));
        assert_eq!(with("backup_unknown"), (None, true, Some("Pending")));
    }
}
