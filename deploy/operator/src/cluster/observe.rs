//! Reads the state of a cluster from the API server and the members, never from a cache.

use super::names::{self, COMPONENT_LABEL, FOUNDER_ANNOTATION, MEMBER_ANNOTATION};
use super::record::Record;
use super::step::{Process, Slot, View};
use crate::api::cluster::{HoldfastClusterSpec, MEMBERS_MAX};
use crate::context::Context;
use crate::error::{Error, Result};
use crate::objects::{CLUSTER_LABEL, METRICS_PORT};
use holdfast_proto::etcdserverpb::{
    self as pb, cluster_client::ClusterClient, maintenance_client::MaintenanceClient,
};
use k8s_openapi::api::core::v1::{ContainerStatus, PersistentVolumeClaim, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use kube::{ResourceExt, api::ListParams};
use std::{collections::BTreeSet, io, net::IpAddr, time::Duration};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::{net::TcpStream, time::timeout};
use tonic::transport::Channel;

/// Outlasts an election. A member that needs longer counts as unhealthy.
const PROBE_TIMEOUT: Duration = Duration::from_secs(4);
/// Far more than a member's metrics, whose series are limited.
const METRICS_MAX_BYTES: u64 = 32 << 20;

// The server's fatal errors. The first two follow "member <id>".
const WIPED: &str = " of the cluster has these peer URLs, but ran on another data directory";
const EMPTIED: &str = " had data in this directory, but its raft log and its store are empty";
const CANNOT_JOIN: [&str; 2] = [
    "cannot get the list of members from any member",
    "the cluster has no member with the peer URLs",
];

/// A cluster's pods and claims.
pub(super) struct Inventory {
    pub(super) cluster: String,
    pub(super) pods: Vec<Pod>,
    claims: Vec<PersistentVolumeClaim>,
}

/// The result of a linearizable read at one pod.
struct Answer {
    header: pb::ResponseHeader,
    members: Vec<pb::Member>,
    leader: u64,
    channel: Channel,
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
    pub(super) fn extent(&self) -> u32 {
        let exists = |at: &u32| self.pod(*at).is_some() || self.claim("data", *at).is_some();
        (0..MEMBERS_MAX).rfind(exists).map_or(0, |last| last + 1)
    }

    /// Asks all members. Also returns a channel to one that has a quorum. `revision` is that of
    /// the StatefulSet's template.
    pub(super) async fn observe(
        &self,
        context: &Context,
        spec: &HoldfastClusterSpec,
        record: &Record,
        revision: Option<&String>,
    ) -> Result<(View, Option<Channel>)> {
        let probes = (0..MEMBERS_MAX).map(|ordinal| self.probe(context, ordinal));
        let probes = futures::future::join_all(probes).await;
        let mut answers = probes.iter().filter_map(|(answer, _)| answer.as_ref());
        let first = answers.next();
        let cluster_id = first.map(|first| first.header.cluster_id);
        if answers.any(|other| Some(other.header.cluster_id) != cluster_id) {
            let message = "the pods belong to different clusters: check their volumes";
            return Err(Error::blocked("UnknownMember", message));
        }
        let mut members = first.map(|first| first.members.clone()).unwrap_or_default();
        let mut slots = Vec::new();
        for (ordinal, (answer, metrics)) in (0..).zip(&probes) {
            let url = names::peer_url(&names::pod(&self.cluster, ordinal), &context.settings);
            let mut slot = self.slot(ordinal, cluster_id, revision);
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
                    && metrics.sickness.is_none()
                    && self
                        .pod(ordinal)
                        .and_then(server)
                        .is_some_and(|it| it.ready)
                    && answer
                        .as_ref()
                        .is_some_and(|it| it.header.member_id == member.id);
                slot.links.clone_from(&metrics.links);
                slot.has_all_tenants = metrics.has_all_tenants;
                slot.backup_problem = metrics.backup_problem;
            }
            slot.sickness.clone_from(&metrics.sickness);
            slots.push(slot);
        }
        if let Some(pb::Member { id, .. }) = members.first() {
            let message = format!(
                "member {id:x} is no pod of this cluster: run `holdfastctl member remove {id:x}`"
            );
            return Err(Error::blocked("UnknownMember", message));
        }
        let view = View {
            wanted: spec.members,
            replicas: record.replicas,
            is_founded: record.is_founded,
            cluster_id,
            slots,
        };
        Ok((view, first.map(|first| first.channel.clone())))
    }

    /// What Kubernetes knows about an ordinal.
    fn slot(&self, ordinal: u32, cluster_id: Option<u64>, revision: Option<&String>) -> Slot {
        let claim = self.claim("data", ordinal);
        let claim_owner = claim.and_then(|claim| {
            let owner = claim.annotations().get(MEMBER_ANNOTATION)?;
            parse_id(owner.strip_prefix(&format!("{:x}/", cluster_id?))?)
        });
        let mut slot = Slot {
            ordinal,
            has_claim: claim.is_some(),
            claim_owner,
            ..Slot::default()
        };
        if let Some(pod) = self.pod(ordinal) {
            slot.process = process(pod);
            slot.pod_age_seconds = seconds_since(pod.metadata.creation_timestamp.as_ref());
            slot.has_restarted = server(pod).is_some_and(|it| it.restart_count > 0);
            slot.is_founder = pod.annotations().contains_key(FOUNDER_ANNOTATION);
            // The successor of a terminating pod has the current template.
            slot.is_outdated = slot.process != Process::Absent
                && pod.labels().get("controller-revision-hash") != revision;
        }
        slot
    }

    async fn probe(&self, context: &Context, ordinal: u32) -> (Option<Answer>, MemberMetrics) {
        let running = self
            .pod(ordinal)
            .filter(|pod| matches!(process(pod), Process::Running { .. }));
        let Some(ip) = running.and_then(|pod| pod.status.as_ref()?.pod_ip.as_ref()?.parse().ok())
        else {
            return Default::default();
        };
        let pod = names::pod(&self.cluster, ordinal);
        let answer = async { ask(context.pod_channel(&self.cluster, &pod, ip).await?).await };
        let (answer, metrics) = tokio::join!(
            timeout(PROBE_TIMEOUT, answer),
            timeout(PROBE_TIMEOUT, scrape(ip))
        );
        if let Ok(Err(error)) = &answer {
            tracing::debug!(pod, %error, "a member does not serve reads");
        }
        (
            answer.ok().and_then(Result::ok),
            metrics.ok().and_then(Result::ok).unwrap_or_default(),
        )
    }

    /// What is wrong with each member, for a condition.
    pub(super) fn problems(&self, view: &View) -> Vec<String> {
        let name = |slot: &Slot| names::pod(&self.cluster, slot.ordinal);
        let problem = |slot: &Slot| {
            let text = match slot.process {
                Process::Absent => "is missing or terminating".to_owned(),
                Process::LostData { .. } => "has lost its data".to_owned(),
                Process::Restoring => "is restoring the backup".to_owned(),
                Process::CannotJoin => "has no data, and cannot join".to_owned(),
                Process::Pending | Process::Failed => {
                    let why = self.pod(slot.ordinal).and_then(why_down);
                    format!(
                        "does not run ({:.250})",
                        why.as_deref().unwrap_or("pending")
                    )
                }
                Process::Running { .. } if !slot.is_healthy => {
                    format!(
                        "is {}",
                        slot.sickness
                            .as_deref()
                            .unwrap_or("not ready, or does not answer")
                    )
                }
                Process::Running { .. } => {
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

async fn ask(channel: Channel) -> Result<Answer> {
    let mut client = ClusterClient::new(channel.clone());
    let request = pb::MemberListRequest { linearizable: true };
    let list = match client.member_list(request).await {
        Ok(list) => list.into_inner(),
        // A leader change fails the reads in progress.
        Err(_) => client.member_list(request).await?.into_inner(),
    };
    let status = MaintenanceClient::new(channel.clone())
        .status(pb::StatusRequest {})
        .await?;
    Ok(Answer {
        header: list.header.unwrap_or_default(),
        members: list.members,
        leader: status.get_ref().leader,
        channel,
    })
}

/// What the operator needs of a member's metrics.
#[derive(Default)]
struct MemberMetrics {
    /// The members to which it has a stream.
    links: BTreeSet<u64>,
    backup_problem: Option<&'static str>,
    sickness: Option<String>,
    has_all_tenants: bool,
}

async fn scrape(ip: IpAddr) -> io::Result<MemberMetrics> {
    let mut stream = TcpStream::connect((ip, METRICS_PORT)).await?;
    // With HTTP/1.0, the body is not chunked, and ends with the connection.
    stream
        .write_all(b"GET /metrics HTTP/1.0\r\nHost: localhost\r\n\r\n")
        .await?;
    let mut lines = BufReader::new(stream.take(METRICS_MAX_BYTES)).lines();
    let mut found = MemberMetrics::default();
    let mut has_damage = None;
    while let Some(line) = lines.next_line().await? {
        found.links.extend(active_peer(&line));
        found.backup_problem = found.backup_problem.or(backup_problem(&line));
        found.sickness = found.sickness.or_else(|| sickness(&line));
        has_damage = has_damage.max(damage(&line));
    }
    found.has_all_tenants = has_damage == Some(false);
    Ok(found)
}

fn backup_problem(line: &str) -> Option<&'static str> {
    let labels = line
        .strip_prefix("holdfast_health_problems{kind=\"")?
        .strip_suffix("} 1")?;
    match labels.split('"').next()? {
        "backup_fails" => Some("Failing"),
        "backup_unknown" => Some("Pending"),
        _ => None,
    }
}

/// For a series that counts damaged tenants, whether there are any.
fn damage(line: &str) -> Option<bool> {
    let labels = line.strip_prefix("holdfast_health_problems{kind=\"")?;
    let kind = labels.split('"').next()?;
    matches!(
        kind,
        "damaged" | "quarantined" | "no_good_copy" | "awaiting_rollback"
    )
    .then(|| !line.ends_with("} 0"))
}

fn sickness(line: &str) -> Option<String> {
    let labels = line
        .strip_prefix("holdfast_member_health{cause=\"")?
        .strip_suffix("\"} 1")?;
    let (cause, verdict) = labels.split_once("\",verdict=\"")?;
    (verdict != "healthy").then(|| format!("{verdict:.20} ({cause:.20})"))
}

fn active_peer(line: &str) -> Option<u64> {
    let labels = line
        .strip_prefix("etcd_network_active_peers{")?
        .strip_suffix("} 1")?;
    parse_id(labels.split_once("Remote=\"")?.1.split('"').next()?)
}

fn parse_id(text: &str) -> Option<u64> {
    u64::from_str_radix(text, 16).ok()
}

fn seconds_since(time: Option<&Time>) -> i64 {
    time.map_or(0, |time| Timestamp::now().as_second() - time.0.as_second())
}

fn server(pod: &Pod) -> Option<&ContainerStatus> {
    let containers = pod.status.as_ref()?.container_statuses.as_ref()?;
    containers.iter().find(|it| it.name == names::CONTAINER)
}

fn was_ready_within(pod: &Pod, seconds: i64) -> bool {
    let conditions = pod.status.iter().flat_map(|it| &it.conditions);
    let ready = conditions.flatten().find(|it| it.type_ == "Ready");
    ready.is_some_and(|it| {
        it.status == "True" || seconds_since(it.last_transition_time.as_ref()) <= seconds
    })
}

fn process(pod: &Pod) -> Process {
    if pod.metadata.deletion_timestamp.is_some() {
        return Process::Absent;
    }
    if let Some(running) = server(pod).and_then(|it| it.state.as_ref()?.running.as_ref()) {
        return Process::Running {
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
        return Process::Restoring;
    }
    let Some(error) = server(pod).and_then(fatal_error) else {
        return Process::Pending;
    };
    let lost = |text, has_identity| {
        let member = parse_id(error.split_once(text)?.0.rsplit(' ').next()?)?;
        Some(Process::LostData {
            member,
            has_identity,
        })
    };
    match lost(WIPED, false).or_else(|| lost(EMPTIED, true)) {
        Some(lost) => lost,
        None if CANNOT_JOIN.iter().any(|text| error.contains(text)) => Process::CannotJoin,
        None => Process::Failed,
    }
}

/// Why a container has ended. The kubelet reports the end of its log.
fn fatal_error(container: &ContainerStatus) -> Option<String> {
    let mut states = container.state.iter().chain(&container.last_state);
    let ended = states.find_map(|state| state.terminated.as_ref())?;
    // The last line of a killed process is no fatal error, and may quote a client.
    let log = ended.message.as_deref().filter(|_| ended.exit_code == 1);
    let Some(line) = log.and_then(|log| log.trim_end().lines().next_back()) else {
        let reason = ended.reason.as_deref().unwrap_or("Error");
        return Some(format!("{reason}, exit code {}", ended.exit_code));
    };
    let fields = serde_json::from_str::<serde_json::Value>(line).unwrap_or_default();
    Some(fields["error"].as_str().unwrap_or(line).to_owned())
}

fn why_down(pod: &Pod) -> Option<String> {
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

    #[test]
    fn the_server_has_the_errors_that_the_operator_recognises() {
        let source = include_str!("../../../../cluster/bootstrap/src/member.rs");
        for text in [WIPED, EMPTIED] {
            assert!(source.contains(&format!("member {{member:x}}{text}")));
        }
        assert!(CANNOT_JOIN.iter().all(|text| source.contains(text)));
    }

    #[test]
    fn only_a_fatal_error_counts_as_a_report_of_lost_data() {
        let after = |code: i32, log: &str| {
            let state = json!({"terminated": {"exitCode": code, "message": log}});
            let pod = json!({"status": {"containerStatuses": [{"name": "holdfast", "lastState": state}]}});
            process(&serde_json::from_value(pod).unwrap())
        };
        let log = format!("start\n{{\"error\":\"member 1f{WIPED}\"}}\n");
        assert_eq!(
            after(1, &log),
            Process::LostData {
                member: 31,
                has_identity: false
            }
        );
        assert_eq!(after(137, &log), Process::Failed);
        assert_eq!(after(1, &format!("{log}disk full\n")), Process::Failed);
    }

    #[test]
    fn a_sick_member_is_named_with_its_cause() {
        let of = |cause, verdict| {
            sickness(&format!(
                r#"holdfast_member_health{{cause="{cause}",verdict="{verdict}"}} 1"#
            ))
        };
        assert_eq!(of("log_disk", "degraded").unwrap(), "degraded (log_disk)");
        assert_eq!(of("", "healthy"), None);
    }

    #[test]
    fn only_an_active_stream_counts_as_a_link() {
        let series = r#"etcd_network_active_peers{Local="a",Remote="1f"}"#;
        assert_eq!(active_peer(&format!("{series} 1")), Some(31));
        assert_eq!(active_peer(&format!("{series} 0")), None);
    }
}
