//! Tests of `holdfastctl lock` and `holdfastctl elect`.

use super::{Ctl, Programs, exit_code, failure, signal, wait_for};
use holdfast_harness::{
    AuthServer, Kind, PATIENCE, Running, Server,
    cluster::{Cluster, ClusterOptions, Tenant},
    eventually, password_of,
};
use rustix::process::Signal;
use std::fs;

/// A command that prints `ready` once it can receive signals, and then sleeps.
const SLEEPER: &str = "sh -c 'echo ready; exec sleep 600'";

async fn wait_for_candidates(ctl: &Ctl, name: &str, count: usize) {
    let line = format!("get {name}/ --prefix --keys-only");
    let is_enough = |keys: &str| keys.split_whitespace().count() == count;
    ctl.until(&line, is_enough).await;
}

fn run_locked(ctl: &Ctl, flags: &str, script: &str) -> Running {
    Running::start(ctl.command(&format!("lock a {flags} -- sh -c")).arg(script))
}

/// Waits until the process of a line `pid N` has ended.
async fn wait_until_dead(line: &str) {
    let path = format!("/proc/{}/stat", line.strip_prefix("pid ").unwrap());
    let is_dead = || fs::read_to_string(&path).map_or(true, |stat| stat.contains(") Z "));
    let probe = || std::future::ready(is_dead().then_some(()));
    eventually(PATIENCE, "the command ends", probe).await;
}

#[tokio::test]
async fn locks_exclude_each_other_and_are_released_by_signals() {
    check_exclusion(Programs::Ours).await;
}

#[tokio::test]
#[ignore = "needs etcd and etcdctl"]
async fn locks_of_both_clients_exclude_each_other_and_are_released_by_signals() {
    check_exclusion(Programs::WithEtcd).await;
}

async fn check_exclusion(programs: Programs) {
    for server in programs.servers() {
        let (ours, theirs) = (
            Ctl::ours(&server.endpoint()),
            programs.second_client(&server.endpoint()),
        );
        // The TTL is so long that only a release passes the lock on.
        let mut first = ours.start("lock a --ttl 600");
        wait_for(&first, "a/");
        let second = theirs.start("lock a --ttl 600");
        wait_for_candidates(&ours, "a", 2).await;
        let mut impatient = ours.start("lock a --ttl 600");
        wait_for_candidates(&ours, "a", 3).await;
        let mut last = run_locked(&ours, "", "echo $ETCD_LOCK_KEY $ETCD_LOCK_REV; exit 7");
        wait_for_candidates(&ours, "a", 4).await;

        // An interrupted waiter leaves the queue. The other waiters get the lock in order.
        signal(&impatient, Signal::INT);
        assert_eq!(exit_code(&mut impatient).await, Some(1));
        assert!(second.output.is_empty());
        signal(&first, Signal::TERM);
        assert_eq!(exit_code(&mut first).await, Some(0));
        wait_for(&second, "a/");
        assert!(last.output.is_empty() && impatient.output.is_empty());
        signal(&second, Signal::INT);
        // Four keys were written and three deleted, after revision 1.
        assert!(wait_for(&last, "a/").ends_with(" 8"));
        assert_eq!(exit_code(&mut last).await, Some(7));
        assert_eq!(ours.run_ok("get a/ --prefix"), "");
    }
}

#[tokio::test]
async fn a_command_and_its_children_are_ended_when_the_lock_is_lost() {
    check_lost_lock(Programs::Ours).await;
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn a_command_and_its_children_are_ended_when_the_lock_is_lost_on_etcd() {
    check_lost_lock(Programs::WithEtcd).await;
}

async fn check_lost_lock(programs: Programs) {
    let script = "trap '' TERM; sleep 600 & echo $ETCD_LOCK_KEY; echo pid $!; wait";
    for server in programs.servers() {
        let ctl = Ctl::ours(&server.endpoint());
        let mut holder = run_locked(&ctl, "", script);
        let (key, pid) = (wait_for(&holder, "a/"), wait_for(&holder, "pid "));
        ctl.run_ok(&format!("lease revoke {}", &key[2..]));
        assert_eq!(exit_code(&mut holder).await, Some(1));
        wait_until_dead(&pid).await;
        assert!(
            holder
                .errors
                .wait_after(0, "session expired", PATIENCE)
                .is_some()
        );
    }
}

#[tokio::test]
async fn a_command_does_not_outlive_a_silent_server_or_a_killed_client() {
    let server = Server::start();
    let ctl = Ctl::ours(&server.endpoint());
    let script = "echo pid $$; exec sleep 600";
    let killed = Running::start(ctl.command("lock b -- sh -c").arg(script));
    let pid = wait_for(&killed, "pid ");
    signal(&killed, Signal::KILL);
    wait_until_dead(&pid).await;

    let mut holder = run_locked(&ctl, "--ttl 3", script);
    let pid = wait_for(&holder, "pid ");
    server.signal(Signal::STOP);
    wait_until_dead(&pid).await;
    server.signal(Signal::CONT);
    assert_eq!(exit_code(&mut holder).await, Some(1));
}

#[tokio::test]
async fn the_children_of_a_command_do_not_outlive_a_stopped_or_killed_client() {
    let server = Server::start();
    let ctl = Ctl::ours(&server.endpoint());
    for (name, sent) in [("a", Signal::KILL), ("b", Signal::STOP)] {
        let mut command = ctl.command(&format!("lock {name} --ttl 3 -- sh -c"));
        let mut holder = Running::start(command.arg("sleep 600 & echo pid $!; wait"));
        let pid = wait_for(&holder, "pid ");
        signal(&holder, sent);
        wait_until_dead(&pid).await;
        if sent == Signal::STOP {
            signal(&holder, Signal::CONT);
            assert_eq!(exit_code(&mut holder).await, Some(1));
        }
    }
}

#[tokio::test]
async fn after_a_signal_the_lock_is_kept_until_the_children_have_ended() {
    let server = Server::start();
    let ctl = Ctl::ours(&server.endpoint());
    let get = format!("{} get a/ --prefix --keys-only", ctl.program.display());
    // The outer shell ends at once. The inner one then does slow work, which needs the lock.
    let script = format!("(trap 'sleep 1; {get}; exit' TERM; {SLEEPER} & wait); true");
    let mut holder = run_locked(&ctl, "", &script);
    wait_for(&holder, "ready");
    signal(&holder, Signal::TERM);
    wait_for(&holder, "a/");
    assert_eq!(exit_code(&mut holder).await, Some(255));
    assert_eq!(ctl.run_ok("get a/ --prefix"), "");
}

#[tokio::test]
async fn a_signal_reaches_the_command_which_keeps_the_lock_until_it_ends() {
    let auth_server = AuthServer::start().await;
    auth_server
        .add_user("alice", &[(Kind::Readwrite, "a/", "a0")])
        .await;
    let ctl = Ctl::ours(&auth_server.server.endpoint()).logged_in("alice", &password_of("alice"));
    let (program, get) = (ctl.program.display(), "get a/ --prefix --keys-only");
    let script = format!("trap '{program} {get}; exit 0' TERM; {SLEEPER} & wait");
    let mut holder = run_locked(&ctl, "", &script);
    wait_for(&holder, "ready");
    signal(&holder, Signal::TERM);
    wait_for(&holder, "a/");
    assert_eq!(exit_code(&mut holder).await, Some(0));
    assert_eq!(ctl.run_ok(get), "");

    let (code, output) = failure(&mut ctl.command("lock b"));
    let denied = (1, Some("Error: etcdserver: permission denied"));
    assert_eq!((code, output.lines().next()), denied);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn a_lock_is_renewed_through_another_member_when_its_own_is_killed() {
    let mut cluster = Cluster::start(3, ClusterOptions::new().steady());
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let endpoints = [follower, leader].map(|index| cluster.member(index).endpoint());
    let tls = cluster
        .certificates()
        .client_flags(Tenant::Inside, "root")
        .join(" ");
    let mut holder = Ctl::ours(&endpoints.join(",")).start(&format!("lock a --ttl 9 {tls}"));
    let key = wait_for(&holder, "a/");
    cluster.kill(follower);
    let (ctl, line) = (
        Ctl::ours(&endpoints[1]),
        format!("lease timetolive {} {tls}", &key[2..]),
    );
    let remaining = |output: &str| {
        let (_, seconds) = output.trim_end().split_once("remaining(").unwrap();
        seconds.trim_end_matches("s)").parse::<i64>().unwrap()
    };
    // Only a renewal makes the remaining TTL rise.
    let lowest = std::cell::Cell::new(i64::MAX);
    let has_risen = |output: &str| remaining(output) > lowest.replace(remaining(output));
    ctl.until(&line, has_risen).await;
    signal(&holder, Signal::TERM);
    assert_eq!(exit_code(&mut holder).await, Some(0));
    assert_eq!(ctl.run_ok(&format!("get a/ --prefix {tls}")), "");
}

#[tokio::test]
async fn candidates_and_observers_agree_on_the_leader() {
    check_election(Programs::Ours).await;
}

#[tokio::test]
#[ignore = "needs etcd and etcdctl"]
async fn candidates_and_observers_of_both_clients_agree_on_the_leader() {
    check_election(Programs::WithEtcd).await;
}

async fn check_election(programs: Programs) {
    for server in programs.servers() {
        let (ours, theirs) = (
            Ctl::ours(&server.endpoint()),
            programs.second_client(&server.endpoint()),
        );
        let mut observers = [ours.start("elect -l e"), theirs.start("elect --listen e")];
        let mut candidates = Vec::new();
        for (ctl, name) in [(&ours, "one"), (&theirs, "two"), (&ours, "three")] {
            candidates.push((ctl.start(&format!("elect e {name}")), name));
            wait_for_candidates(&ours, "e", candidates.len()).await;
        }
        let mut leaders = Vec::new();
        while !candidates.is_empty() {
            let (mut leader, name) = candidates.remove(0);
            for running in observers.iter().chain([&leader]) {
                wait_for(running, name);
            }
            assert!(candidates.iter().all(|(next, _)| next.output.is_empty()));
            leaders.extend(leader.output.lines());
            signal(&leader, Signal::INT);
            assert_eq!(exit_code(&mut leader).await, Some(0));
        }
        assert_eq!(observers[0].output.lines(), leaders);
        signal(&observers[0], Signal::INT);
        assert_eq!(exit_code(&mut observers[0]).await, Some(0));
    }
}
