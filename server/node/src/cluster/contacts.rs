//! Discovers members that joined or changed their peer URLs while this member was offline.
//!
//! This member rejects an unknown leader and so would never receive the log entry that adds it.
//! While it is not connected to a leader, it asks known members for the membership: those it is
//! connected to and those named by its flags. An unknown peer cannot vouch for itself. Discovered
//! members may only exchange messages, with the usual certificate checks. Only the log decides who
//! votes and what a quorum is.

use crate::Node;
use futures::future::join_all;
use holdfast_certs::MemberPublicKey;
use holdfast_config::{ClusterState, ListenUrl};
use holdfast_peer::{DescribedMember, Description};
use holdfast_state::{MEMBERS_MAX, Member, Membership};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// Interval of requests while there is no connection to a leader, and until the local membership
/// contains the discovered members.
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(1);
/// Interval of requests to the members named by flags, each of which takes a new connection.
const INITIAL_CLUSTER_INTERVAL: Duration = Duration::from_secs(5);
/// Timeout of a request.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Members or peer URLs that are missing in the local membership. If responses disagree, those of
/// members that know a leader take precedence, and among them the first.
fn unknown_members(
    members: &Membership,
    me: u64,
    mut responses: Vec<Description>,
) -> Vec<DescribedMember> {
    responses.sort_by_key(|response| response.leader == 0);
    let mut seen_ids = BTreeSet::from([me]);
    let mut unknown = Vec::new();
    for mut reported in responses.into_iter().flat_map(|response| response.members) {
        if members.is_removed(reported.id) || !seen_ids.insert(reported.id) {
            continue;
        }
        reported
            .peer_urls
            .retain(|url| ListenUrl::parse_peer(url).is_ok());
        let known = members
            .get(reported.id)
            .map_or(&[][..], |own| &own.peer_urls);
        if reported.peer_urls.iter().any(|url| !known.contains(url)) {
            unknown.push(reported);
        }
    }
    unknown.truncate(MEMBERS_MAX);
    unknown
}

/// Runs discovery while this member is not connected to a leader. Never returns.
pub async fn discover_peers(node: &Node) {
    let discovered = &node.cluster.discovered_peers;
    let mut was_disconnected = false;
    let mut initial_cluster_asked_at: Option<Instant> = None;
    loop {
        tokio::time::sleep(DISCOVERY_INTERVAL).await;
        let leader = node.raft.status.leader();
        let leads = leader == node.identity.member;
        // The leader's messages may arrive although this member has no valid URL to reply to.
        let is_disconnected = !leads && !node.cluster.net.connected().contains(&leader);
        // Ignore a single failed check, which may be an election or a broken connection.
        let stays_disconnected =
            std::mem::replace(&mut was_disconnected, is_disconnected) && is_disconnected;
        if !stays_disconnected && discovered.is_empty() {
            continue;
        }
        // A leader knows the current membership, so it only drops its discovered members.
        let mut responses = Vec::new();
        if !leads {
            responses = ask_members(node).await;
            let is_due =
                initial_cluster_asked_at.is_none_or(|at| at.elapsed() >= INITIAL_CLUSTER_INTERVAL);
            if stays_disconnected && is_due && responses.iter().all(|response| response.leader == 0)
            {
                responses.extend(ask_initial_cluster(node).await);
                initial_cluster_asked_at = Some(Instant::now());
            }
            if responses.is_empty() {
                continue;
            }
        }
        let members = node.peer_members();
        let unknown = unknown_members(&members, node.identity.member, responses);
        let ids: Vec<_> = unknown
            .iter()
            .map(|reported| format!("{:x}", reported.id))
            .collect();
        if discovered.replace(unknown) {
            if !ids.is_empty() {
                tracing::info!(
                    members = ids.join(", "),
                    "learned new members or peer URLs from other members"
                );
            }
            node.update_peers(&members);
        }
    }
}

/// Asks connected members that are in the local membership; discovered members cannot vouch for
/// themselves.
async fn ask_members(node: &Node) -> Vec<Description> {
    let net = &node.cluster.net;
    let members = node.peer_members();
    let requests = net.connected().into_iter();
    let requests = requests.filter(|id| members.get(*id).is_some());
    let responses = join_all(requests.map(|id| net.describe(id, DESCRIBE_TIMEOUT))).await;
    responses.into_iter().flatten().collect()
}

/// Asks the members at the URLs of `--initial-cluster`, in case all known members are gone or have
/// moved. Each must have the name in the flag, and prove its key if that is known.
async fn ask_initial_cluster(node: &Node) -> Vec<Description> {
    let (net, config) = (&node.cluster.net, &node.config);
    let others = config.initial_cluster.iter();
    let others = others.filter(|member| member.name != config.name);
    let requests = others.flat_map(|member| {
        let urls = member.peer_urls.iter();
        urls.map(|url| async {
            let (response, proven_key) = net.describe_at(url.to_string(), 0).await.ok()?;
            (response.name == member.name).then_some((response, proven_key))
        })
    });
    let responses = join_all(requests).await.into_iter().flatten();
    let members = node.peer_members();
    let joins_existing = config.initial_cluster_state == ClusterState::Existing;
    responses
        .filter(|(response, proven_key)| {
            may_report_members(&members, response, *proven_key, joins_existing)
        })
        .map(|(response, _)| response)
        .collect()
}

/// Whether a peer found through `--initial-cluster` may report the membership. A member in the
/// local membership must prove its key: a certificate with its name and an address on its network
/// are not enough. An unknown member is trusted only with `--initial-cluster-state=existing`
/// (`joins_existing`). The flags of a cluster's creation may name members that were removed long
/// ago.
fn may_report_members(
    members: &Membership,
    response: &Description,
    proven_key: MemberPublicKey,
    joins_existing: bool,
) -> bool {
    if members.is_removed(response.member) {
        return false;
    }
    let is_responder =
        |member: &&Member| member.id == response.member || member.name == response.name;
    match members.iter().find(is_responder) {
        Some(member) if member.id != response.member => false,
        Some(member) => member.key.is_none_or(|key| key == proven_key),
        None => joins_existing,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use holdfast_state::Command;

    fn member(id: u64, url: &str) -> DescribedMember {
        DescribedMember {
            id,
            name: format!("m{id}"),
            peer_urls: vec![url.to_owned()],
            instance: 100 + id,
            ..DescribedMember::default()
        }
    }

    fn description(leader: u64, members: &[DescribedMember]) -> Description {
        Description {
            leader,
            members: members.to_vec(),
            ..Description::default()
        }
    }

    #[test]
    fn the_report_of_a_member_with_a_leader_takes_precedence() {
        let (old, new) = (member(2, "http://old:1"), member(2, "http://new:1"));
        let third = member(3, "http://third:1");
        let responses = vec![
            description(0, &[old, third.clone()]),
            description(2, &[new.clone(), member(1, "http://me:1")]),
        ];
        let ids = unknown_members(&Membership::default(), 1, responses);
        assert_eq!(ids, [new, third]);
    }

    #[test]
    fn reported_urls_that_are_no_valid_peer_urls_are_dropped() {
        let wrong = ["nonsense", "unix://socket:1", "http://a:1/path", "http://a"];
        let mut members: Vec<_> = (2..).zip(wrong).map(|(id, url)| member(id, url)).collect();
        members.extend((10..200).map(|id| member(id, "http://a:1")));
        let ids = unknown_members(&Membership::default(), 1, vec![description(2, &members)]);
        assert_eq!(ids.len(), MEMBERS_MAX);
        assert!(ids.iter().all(|member| member.id >= 10));
    }

    #[test]
    fn a_peer_that_claims_to_be_a_known_member_must_prove_its_key() {
        let commands = [
            Command::MemberAdd {
                id: 2,
                peer_urls: vec!["http://a:1".to_owned()],
                is_learner: false,
                max_learners: 0,
                wants_vote: false,
            },
            Command::MemberPublish {
                id: 2,
                name: "m2".to_owned(),
                client_urls: vec!["http://a:2".to_owned()],
                instance: 102,
                version: holdfast_state::MemberVersion {
                    level: 1,
                    text: "3.7.1".to_owned(),
                },
            },
            Command::MemberKey {
                id: 2,
                key: [2; 32],
            },
        ];
        let members = commands
            .iter()
            .fold(Membership::default(), |members, command| {
                members.after(command).expect("a change")
            });
        let may = |id: u64, proven_key: u8, joins_existing| {
            let response = Description {
                member: id,
                name: format!("m{}", id % 10),
                ..Description::default()
            };
            may_report_members(&members, &response, [proven_key; 32], joins_existing)
        };
        assert!(may(2, 2, false));
        assert!(!may(2, 3, true));
        // Another member with the same name, and a member known only from the flags.
        assert!(!may(12, 2, true));
        assert!(!may(3, 3, false) && may(3, 3, true));
    }
}
