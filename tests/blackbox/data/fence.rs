//! The checks before a migration, and the fence that stops writes to the source at its end.

use super::{all_keys, ctl, ctl_of, etcd, run};
use holdfast_harness::{
    PATIENCE, Running, Server, ServerOptions,
    cluster::{Cluster, ClusterOptions, Tenant},
    eventually, holdfast_only, outcome, require_program,
    security::Site,
    wire::{IntoOp, always, del_range, get, put, put_leased},
};
use holdfast_proto::etcdserverpb::LeaseGrantRequest;
use std::process::Command;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_one_side_of_a_migration_serves_writes_and_linearizable_reads() {
    holdfast_only!();
    let mut source = Cluster::start(3, ClusterOptions::new().idle_neighbour().steady());
    let target = Server::start_with(ServerOptions::new().idle_neighbour());
    let follower = source.follower().await;
    let (old, new) = (source.raw(follower), target.raw().await);
    old.grant(LeaseGrantRequest { id: 7, ttl: 900 })
        .await
        .unwrap();
    let access = source.certificates().client_flags(Tenant::Inside, "root");
    let endpoint = source.member(0).endpoint();
    let mut start = migrate(&target, &format!("start --from={endpoint}"));
    start.args(access.iter().map(|flag| flag.replacen("--", "--from-", 1)));
    Running::start(&mut start).wait_for_line("Following the source");
    old.put(put_leased("k", "late", 7)).await.unwrap();
    // Before `finish`, only the source serves. Afterwards, only the target does.
    let stale = new.range(get("k")).await.unwrap_err();
    assert!(stale.message().contains("being imported"), "{stale}");
    outcome(&mut migrate(&target, "finish")).unwrap();
    assert_eq!(all_keys(&new).await[0].value, "late");
    assert_eq!(new.keep_alive(7).await.unwrap(), 900);
    let is_closed = || async {
        source
            .member(follower)
            .log()
            .contains("its tenant was fenced")
            .then_some(())
    };
    eventually(PATIENCE, "connections are closed", is_closed).await;

    // The fence survives a restart, and does not affect the tenant `default`.
    source.terminate(follower);
    source.restart(follower);
    let old = source.raw(follower);
    let errors = async || {
        [
            old.range(get("k")).await.err(),
            old.put(put("k", "lost")).await.err(),
            old.role_add("lost").await.err(),
            old.keep_alive(7).await.err(),
            old.revoke(7).await.err(),
        ]
    };
    for error in errors().await.map(Option::unwrap) {
        assert!(error.message().contains("is fenced"), "{error}");
    }
    source.admin(follower).put(put("k", "")).await.unwrap();
    for (command, code, text) in [
        ("status", 1, "a fence in tenant inside"),
        ("tenant get", 0, "state: fenced"),
    ] {
        let mut command = ctl(
            target.folder(),
            &format!("--endpoints={endpoint} {command}"),
        );
        let ended = command.args(&access).output().unwrap();
        let output = String::from_utf8(ended.stdout).unwrap();
        assert!(
            ended.status.code() == Some(code) && output.contains(text),
            "{output}"
        );
    }
    // Lifting the fence needs a confirmation, because both sides could then accept writes.
    let mut unfence = ctl(
        target.folder(),
        &format!("--endpoints={endpoint} migrate unfence"),
    );
    assert!(
        outcome(unfence.args(access))
            .unwrap_err()
            .contains("may be open")
    );
    outcome(unfence.arg("--target-is-abandoned")).unwrap();
    assert!(errors().await.iter().all(Option::is_none));
}

#[tokio::test]
async fn limits_and_missing_users_are_reported_before_the_copy() {
    holdfast_only!();
    let (source, site) = (Server::etcd(), Site::new());
    let (target, old) = (site.strict(&["--max-deleted-keys=50"]), source.raw().await);
    for first in (0..1_000).step_by(100) {
        let puts = (first..first + 100).map(|n| put(&format!("k{n}"), "").op());
        old.txn(always(puts.collect())).await.unwrap();
    }
    old.put(put(&"k".repeat(2_000), "")).await.unwrap();
    old.delete(del_range("k", "l")).await.unwrap();
    run(
        &site,
        &target,
        "default",
        "tenant create acme --limit=bytes=9999,keys=9,key-bytes=9 --out=acme",
    );
    let start = format!("migrate start --from={}", source.endpoint());
    let refused = outcome(&mut ctl_of(&site, &target, "acme", &start)).unwrap_err();
    for problem in [
        "--max-deleted-keys is 50, but the data needs 1001",
        "keys is 9, but the data needs 1001",
        "bytes is 9999",
        "--accept-missing-users",
    ] {
        assert!(refused.contains(problem), "{refused}");
    }
    assert!(!refused.contains("key-bytes"), "{refused}");
    run(&site, &target, "acme", "put still open");
}

fn migrate(server: &Server, arguments: &str) -> Command {
    ctl(
        server.folder(),
        &format!("--endpoints={} migrate {arguments}", server.endpoint()),
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn an_etcd_refuses_late_writes_and_its_late_renewals_are_reported() {
    holdfast_only!();
    let (mut source, target) = (Server::start_with(etcd()), Server::etcd());
    let old = source.raw().await;
    old.grant(LeaseGrantRequest { id: 7, ttl: 900 })
        .await
        .unwrap();
    let start = format!("start --from={}", source.endpoint());
    Running::start(&mut migrate(&target, &start)).wait_for_line("Following the source");
    old.put(put_leased("lock", "", 7)).await.unwrap();
    // `migrate start` was dropped above, so nothing copies the new key.
    let mut status = migrate(&target, "status");
    let stalled = outcome(status.env("ETCDCTL_COMMAND_TIMEOUT", "1s")).unwrap_err();
    assert!(stalled.contains("does not advance"), "{stalled}");

    // A client keeps writing and renewing at the source, so `finish` must not open the target.
    let mut finish = migrate(&target, "finish --observe=1m");
    let finish = std::thread::spawn(move || outcome(&mut finish));
    let renew = format!(
        "--endpoints={} lease keep-alive --once 7",
        source.endpoint()
    );
    let mut keys = 1;
    while !finish.is_finished() {
        keys += usize::from(old.put(put(&format!("k{keys}"), "")).await.is_ok());
        outcome(&mut ctl(target.folder(), &renew)).unwrap();
    }
    let late = finish.join().unwrap().unwrap_err();
    assert!(late.contains("still renews lease 7"), "{late}");
    assert!(late.contains("The target stays closed"), "{late}");
    assert!(late.contains("has not fenced the source"), "{late}");
    old.put(put("after the refusal", "")).await.unwrap();
    keys += 1;
    // Once the client has stopped, the target opens with every acknowledged write.
    outcome(&mut migrate(&target, "finish --observe=0s")).unwrap();
    assert_eq!(all_keys(&target.raw().await).await.len(), keys);
    // The source stays fenced after a restart, until `unfence`.
    source.terminate();
    source.restart();
    let old = source.raw().await;
    assert!(old.delete(del_range("a", "z")).await.is_err());
    outcome(&mut migrate(&source, "unfence --target-is-abandoned")).unwrap();
    old.put(put("k", "")).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd 3.4 and its etcdctl"]
async fn v2_keys_and_late_writes_of_an_unfenced_source_are_reported() {
    holdfast_only!();
    let (source, target) = (
        Server::start_with(etcd().flag("--enable-v2")),
        Server::etcd(),
    );
    let mut set = Command::new(require_program("etcdctl"));
    set.env("ETCDCTL_API", "2");
    outcome(set.args([
        "--no-sync",
        "--endpoints",
        &source.endpoint(),
        "set",
        "/net",
        "1",
    ]))
    .unwrap();
    let start = format!("start --from={}", source.endpoint());
    let mut refused = Running::start(&mut migrate(&target, &start));
    let is_reported = || async {
        refused
            .errors
            .contains("v2 keys, such as \"/net\"")
            .then_some(())
    };
    eventually(PATIENCE, "v2 keys are reported", is_reported).await;
    assert!(!refused.process.wait().unwrap().success());
    Running::start(migrate(&target, &start).arg("--leave-v2-keys"))
        .wait_for_line("Following the source");
    let mut finish = Running::start(&mut migrate(&target, "finish --no-fence --observe=1m"));
    finish.wait_for_line("The source is not fenced");
    source.raw().await.put(put("late", "")).await.unwrap();
    assert!(!finish.process.wait().unwrap().success());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_late_change_of_roles_is_reported() {
    holdfast_only!();
    let (source, target) = (Server::etcd(), Server::etcd());
    let start = format!("start --from={}", source.endpoint());
    Running::start(&mut migrate(&target, &start)).wait_for_line("Following the source");
    let mut finish = Running::start(&mut migrate(
        &target,
        "finish --no-fence --quiet-period=1ms --observe=1m",
    ));
    finish.wait_for_line("The source is not fenced");
    source.raw().await.role_add("late").await.unwrap();
    assert!(!finish.process.wait().unwrap().success());
    let is_reported = async || {
        finish
            .errors
            .contains("changed users or roles")
            .then_some(())
    };
    eventually(PATIENCE, "the change is reported", is_reported).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_target_stays_closed_while_a_client_renews_a_lock_at_the_source() {
    holdfast_only!();
    let (source, target) = (Server::etcd(), Server::etcd());
    let (old, new) = (source.raw().await, target.raw().await);
    old.grant(LeaseGrantRequest { id: 7, ttl: 120 })
        .await
        .unwrap();
    old.put(put_leased("lock", "", 7)).await.unwrap();
    let start = format!("start --from={}", source.endpoint());
    Running::start(&mut migrate(&target, &start)).wait_for_line("Following the source");
    // The renewals are slower than --observe.
    let arguments = "finish --no-fence --quiet-period=1ms --observe=1ms";
    let mut finish = migrate(&target, arguments);
    let finish = std::thread::spawn(move || outcome(&mut finish));
    let renew = async || {
        old.keep_alive(7).await.unwrap();
        finish.is_finished().then_some(())
    };
    eventually(PATIENCE, "the command ends", renew).await;
    let refused = finish.join().unwrap().unwrap_err();
    assert!(refused.contains("still renews lease 7"), "{refused}");
    let closed = new.put(put("k", "")).await.unwrap_err();
    assert!(closed.message().contains("being imported"), "{closed}");

    old.revoke(7).await.unwrap();
    outcome(&mut migrate(&target, arguments)).unwrap();
    new.put(put("k", "")).await.unwrap();
}
