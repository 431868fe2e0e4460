//! Tests of `holdfastctl member`, `move-leader` and `defrag --cluster`.

use super::{Ctl, Programs, failure};
use holdfast_harness::{
    AuthServer, ROOT_PASSWORD, Server,
    cluster::{Cluster, ClusterOptions},
    outcome,
};
use std::process::Command;

async fn cluster_of_one(program: std::path::PathBuf) -> (Cluster, Ctl) {
    let cluster = Cluster::start(1, ClusterOptions::etcd().steady().binary(program));
    cluster.wait_healthy().await;
    let ctl = Ctl::ours(&cluster.member(0).endpoint());
    (cluster, ctl)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_are_added_updated_and_removed() {
    check_member_changes(Programs::Ours).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd and etcdctl"]
async fn members_are_added_updated_and_removed_with_the_output_of_etcdctl() {
    check_member_changes(Programs::WithEtcd).await;
}

async fn check_member_changes(programs: Programs) {
    for program in programs.binaries() {
        let (cluster, ours) = cluster_of_one(program).await;
        let (first, theirs) = (cluster.member(0), programs.second_client(&ours.endpoints));
        let added = ours.run_ok("member add new --learner --peer-urls http://127.0.0.1:1");
        let words: Vec<&str> = added.split_whitespace().collect();
        let (id, cluster_id) = (words[1], words[7]);
        let old = format!("{}={}", first.name(), first.peer_url());
        let expected = |list: String| {
            format!(
                "Member {id:>16} added as learner to cluster {cluster_id:>16}\n\n\
                 ETCD_NAME=\"new\"\nETCD_INITIAL_CLUSTER=\"{list}\"\n\
                 ETCD_INITIAL_ADVERTISE_PEER_URLS=\"http://127.0.0.1:1\"\n\
                 ETCD_INITIAL_CLUSTER_STATE=\"existing\"\n"
            )
        };
        let new = "new=http://127.0.0.1:1";
        let orders = [format!("{old},{new}"), format!("{new},{old}")];
        assert!(orders.map(expected).contains(&added), "{added}");

        let update = |port| format!("member update {id} --peer-urls http://127.0.0.1:{port}");
        assert_eq!(theirs.run_ok(&update(2)), ours.run_ok(&update(3)));
        let listed = theirs.run_ok("member list");
        assert!(
            listed.contains("unstarted, , http://127.0.0.1:3,"),
            "{listed}"
        );
        assert_eq!(listed, ours.run_ok("member list"));
        let json = format!("{} -w json", update(3));
        let mut printed = ours.run_ok(&json);
        // The etcdctl of 3.7 does not know this last field of the header.
        if matches!(programs, Programs::WithEtcd)
            && let Some(start) = printed.find(",\"leader_id\"")
        {
            printed.replace_range(start..printed.find('}').unwrap(), "");
        }
        assert_eq!(theirs.run_ok(&json), printed);

        // The new member has no name yet, and an empty argument must not select it.
        let (code, errors) = failure(ours.command("member remove").arg(""));
        assert!(code == 128 && errors.contains("no member has"), "{errors}");
        let remove = format!("member remove {id}");
        assert_eq!(
            ours.until(&remove, |_| true).await,
            format!("Member {id:>16} removed from cluster {cluster_id:>16}\n")
        );
        let gone = (1, "Error: etcdserver: member not found\n".to_owned());
        assert_eq!(failure(&mut ours.command(&remove)), gone);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_is_promoted_by_name_and_becomes_the_leader() {
    check_promotion(Programs::Ours).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn a_learner_is_promoted_by_name_and_becomes_the_leader_on_etcd() {
    check_promotion(Programs::WithEtcd).await;
}

async fn check_promotion(programs: Programs) {
    for program in programs.binaries() {
        let (mut cluster, ctl) = cluster_of_one(program).await;
        let (index, id) = cluster.add(true).await;
        let name = cluster.member(index).name();
        let promote = format!("member promote {name}");
        let promoted = ctl.until(&promote, |_| true).await;
        assert!(promoted.starts_with(&format!("Member {id:16x} promoted in cluster ")));
        cluster.wait_healthy().await;

        // The endpoint is the follower's, so the command must find the leader.
        let (leader, follower) = (cluster.leader().await, cluster.follower().await);
        let (from, to) = (cluster.id(leader).await, cluster.id(follower).await);
        let ctl = Ctl::ours(&cluster.member(follower).endpoint());
        assert_eq!(
            ctl.run_ok(&format!("move-leader {to:x}")),
            format!("Leadership transferred from {from:x} to {to:x}\n")
        );
        assert_eq!(cluster.leader().await, follower);

        let defragmented = ctl.run_ok("defrag --cluster");
        for index in cluster.all() {
            let endpoint = cluster.member(index).endpoint();
            let line = format!("Finished defragmenting etcd member[{endpoint}]");
            assert!(defragmented.contains(&line), "{defragmented}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_login_at_one_member_is_valid_at_the_others() {
    check_login(Programs::Ours).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn a_login_at_one_member_is_valid_at_the_others_on_etcd() {
    check_login(Programs::WithEtcd).await;
}

async fn check_login(programs: Programs) {
    for program in programs.binaries() {
        let cluster = Cluster::start(2, ClusterOptions::etcd().steady().binary(program));
        cluster.wait_healthy().await;
        let follower = cluster.follower().await;
        let id = cluster.id(follower).await;
        let ctl = Ctl::ours(&cluster.member(follower).endpoint());
        outcome(ctl.command("user add").arg(format!("root:{ROOT_PASSWORD}"))).unwrap();
        ctl.run_ok("user grant-role root root");
        ctl.run_ok("auth enable");
        let ctl = ctl.logged_in("root", ROOT_PASSWORD);
        for line in ["endpoint health", "endpoint hashkv", "defrag"] {
            let output = ctl.run_ok(&format!("{line} --cluster"));
            assert_eq!(output.lines().count(), 2, "{output}");
        }
        ctl.run_ok(&format!("move-leader {id:x}"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shell_runs_nothing_in_the_settings_of_a_new_member() {
    let name = "n$(id)`id`'!";
    let cluster = Cluster::start(1, ClusterOptions::etcd().steady());
    cluster.wait_healthy().await;
    let ctl = Ctl::ours(&cluster.member(0).endpoint());
    let mut add = ctl.command("member add --learner --peer-urls http://127.0.0.1:1");
    let added = outcome(add.arg(format!("{name}\n$(id)"))).unwrap();
    let settings = added.split_inclusive('\n');
    let settings: String = settings.filter(|line| line.starts_with("ETCD_")).collect();
    let script = r#"eval "$0"
        printf '%s\n' "$ETCD_NAME" "$ETCD_INITIAL_CLUSTER""#;
    let read = outcome(Command::new("sh").args(["-ec", script, &settings])).unwrap();
    assert_eq!(read.matches(name).count(), 2, "{read}");
    assert!(!read.contains("uid="), "{read}");
}

#[tokio::test]
async fn a_login_moves_on_from_the_proxy_of_a_member_that_is_down() {
    let (mut down, up) = (Server::start(), AuthServer::start().await);
    down.kill();
    let endpoints = format!("{},{}", down.endpoint(), up.server.endpoint());
    let ctl = Ctl::ours(&endpoints).logged_in("root", ROOT_PASSWORD);
    assert!(ctl.run_ok("member list").contains("default"));
}
