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
const ASK_INTERVAL: Duration = Duration::from_secs(1);
/// Interval of requests to the members named by flags, each of which takes a new connection.
const ASK_BY_FLAGS: Duration = Duration::from_secs(5);
/// Timeout of a request.
const ANSWER_MAX: Duration = Duration::from_secs(2);

/// Members or peer URLs that are missing in the local membership. Responses of members that follow
/// a leader take precedence, then the first response.
fn news(members: &Membership, me: u64, mut answers: Vec<Description>) -> Vec<DescribedMember> {
    answers.sort_by_key(|answer| answer.leader == 0);
    let mut heard_of = BTreeSet::from([me]);
    let mut news = Vec::new();
    for mut told in answers.into_iter().flat_map(|answer| answer.members) {
        if members.is_removed(told.id) || !heard_of.insert(told.id) {
            continue;
        }
        told.peer_urls
            .retain(|url| ListenUrl::parse_peer(url).is_ok());
        let known = members.get(told.id).map_or(&[][..], |own| &own.peer_urls);
        if told.peer_urls.iter().any(|url| !known.contains(url)) {
            news.push(told);
        }
    }
    news.truncate(MEMBERS_MAX);
    news
}

/// Runs discovery while this member is not connected to a leader. Never returns.
pub async fn keep_contacts(node: &Node) {
    let heard = &node.cluster.discovered_peers;
    let mut was_lost = false;
    let mut flags_asked: Option<Instant> = None;
    loop {
        tokio::time::sleep(ASK_INTERVAL).await;
        let leader = node.raft.status.leader();
        let leads = leader == node.identity.member;
        // The leader's messages may arrive although this member has no valid URL to reply to.
        let lost = !leads && !node.cluster.net.connected().contains(&leader);
        // Ignore a single failed check, which may be an election or a broken connection.
        let is_lost = std::mem::replace(&mut was_lost, lost) && lost;
        if !is_lost && heard.is_empty() {
            continue;
        }
        let mut answers = Vec::new();
        if !leads {
            answers = ask_members(node).await;
            let is_due = flags_asked.is_none_or(|at| at.elapsed() >= ASK_BY_FLAGS);
            if is_lost && is_due && answers.iter().all(|answer| answer.leader == 0) {
                answers.extend(ask_by_flags(node).await);
                flags_asked = Some(Instant::now());
            }
            if answers.is_empty() {
                continue;
            }
        }
        let members = node.peer_members();
        let news = news(&members, node.identity.member, answers);
        let found: Vec<_> = news.iter().map(|told| format!("{:x}", told.id)).collect();
        if heard.replace(news) {
            if !found.is_empty() {
                tracing::info!(
                    members = found.join(", "),
                    "learned new members or peer URLs from other members"
                );
            }
            node.take_members(&members);
        }
    }
}

/// Asks connected members that are in the local membership; discovered members cannot vouch for
/// themselves.
async fn ask_members(node: &Node) -> Vec<Description> {
    let net = &node.cluster.net;
    let members = node.peer_members();
    let asked = net.connected().into_iter();
    let asked = asked.filter(|id| members.get(*id).is_some());
    let answers = join_all(asked.map(|id| net.describe(id, ANSWER_MAX))).await;
    answers.into_iter().flatten().collect()
}

/// Asks the members at the URLs of `--initial-cluster`, in case all known members are gone or have
/// moved. Each must have the name in the flag, and prove its key if that is known.
async fn ask_by_flags(node: &Node) -> Vec<Description> {
    let (net, config) = (&node.cluster.net, &node.config);
    let others = config.initial_cluster.iter();
    let others = others.filter(|member| member.name != config.name);
    let asked = others.flat_map(|member| {
        let urls = member.peer_urls.iter();
        urls.map(|url| async {
            let (answer, proven) = net.describe_at(url.to_string(), 0).await.ok()?;
            (answer.name == member.name).then_some((answer, proven))
        })
    });
    let answers = join_all(asked).await.into_iter().flatten();
    let members = node.peer_members();
    let is_told = config.initial_cluster_state == ClusterState::Existing;
    answers
        .filter(|(answer, proven)| may_introduce(&members, answer, *proven, is_told))
        .map(|(answer, _)| answer)
        .collect()
}

/// Whether a peer found through `--initial-cluster` may report the membership. A member in the
/// local membership must prove its key: a certificate with its name and an address on its network
/// are not enough. An unknown member is trusted only with `--initial-cluster-state=existing`
/// (`is_told`). The flags of a cluster's creation may name members that were removed long ago.
fn may_introduce(
    members: &Membership,
    answer: &Description,
    proven: MemberPublicKey,
    is_told: bool,
) -> bool {
    if members.is_removed(answer.member) {
        return false;
    }
    let is_it = |member: &&Member| member.id == answer.member || member.name == answer.name;
    match members.iter().find(is_it) {
        Some(member) if member.id != answer.member => false,
        Some(member) => member.key.is_none_or(|key| key == proven),
        None => is_told,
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

    fn answer(leader: u64, members: &[DescribedMember]) -> Description {
        Description {
            leader,
            members: members.to_vec(),
            ..Description::default()
        }
    }

    #[test]
    fn who_follows_a_leader_is_believed_first() {
        let (old, new) = (member(2, "http://old:1"), member(2, "http://new:1"));
        let third = member(3, "http://third:1");
        let answers = vec![
            answer(0, &[old, third.clone()]),
            answer(2, &[new.clone(), member(1, "http://me:1")]),
        ];
        let found = news(&Membership::default(), 1, answers);
        assert_eq!(found, [new, third]);
    }

    #[test]
    fn what_is_no_url_of_a_member_is_never_dialled() {
        let wrong = ["nonsense", "unix://socket:1", "http://a:1/path", "http://a"];
        let mut members: Vec<_> = (2..).zip(wrong).map(|(id, url)| member(id, url)).collect();
        members.extend((10..200).map(|id| member(id, "http://a:1")));
        let found = news(&Membership::default(), 1, vec![answer(2, &members)]);
        assert_eq!(found.len(), MEMBERS_MAX);
        assert!(found.iter().all(|member| member.id >= 10));
    }

    #[test]
    fn who_answers_for_a_known_member_has_its_key() {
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
        let may = |id: u64, proven: u8, is_told| {
            let answer = Description {
                member: id,
                name: format!("m{}", id % 10),
                ..Description::default()
            };
            may_introduce(&members, &answer, [proven; 32], is_told)
        };
        assert!(may(2, 2, false));
        assert!(!may(2, 3, true));
        // Another member with the same name, and a member known only from the flags.
        assert!(!may(12, 2, true));
        assert!(!may(3, 3, false) && may(3, 3, true));
    }
}
