//! Tests of `holdfastctl make-mirror`, which copies keys and their changes to another cluster.

use super::{Ctl, Programs, exit_code, failure};
use holdfast_harness::{
    AuthServer, Kind, PATIENCE, Running, Server, ServerOptions, password_of,
    wire::{self, IntoOp, put},
};

#[tokio::test]
async fn a_mirror_copies_a_prefix_and_its_changes() {
    check_copies(Programs::Ours).await;
}

#[tokio::test]
#[ignore = "needs etcd and etcdctl"]
async fn a_mirror_equals_that_of_etcdctl_in_both_directions() {
    check_copies(Programs::WithEtcd).await;
}

async fn check_copies(programs: Programs) {
    let servers: Vec<Server> = programs.servers().collect();
    let (ours, etcd) = (servers.first().unwrap(), servers.last().unwrap());
    for (from, to, name) in [(ours, etcd, "x"), (etcd, ours, "y")] {
        let (source, destination) = (Ctl::ours(&from.endpoint()), Ctl::ours(&to.endpoint()));
        let raw = from.raw().await;
        // More than one page of the first copy.
        for page in 0..3 {
            let keys = (0..90).map(|number| format!("{name}/{page}-{number}"));
            let puts = keys.map(|key| put(&key, &key).op());
            raw.txn(wire::always(puts.collect())).await.unwrap();
        }
        source.run_ok(&format!("put {name}0 outside"));
        let line = |copy: &str| {
            let to = to.endpoint();
            format!("make-mirror --prefix {name}/ --dest-prefix {copy}/{name}/ {to}")
        };
        let _ours = source.start(&format!("{} --max-txn-ops 50", line("ours")));
        let _theirs = programs
            .second_client(&from.endpoint())
            .start(&line("theirs"));
        for change in [
            "put NAME/0-0 changed",
            "del NAME/1 --prefix",
            "put NAME/new v",
        ] {
            source.run_ok(&change.replace("NAME", name));
            let expected = source.run_ok(&format!("get {name}/ --prefix"));
            for copy in ["ours/", "theirs/"] {
                let get = format!("get {copy}{name} --prefix");
                let is_equal = |got: &str| got.replace(copy, "") == expected;
                destination.until(&get, is_equal).await;
            }
        }
    }
}

#[tokio::test]
async fn a_mirror_logs_in_starts_at_a_revision_and_continues_after_restarts() {
    // Behind a proxy, a write to a stopped server has an unknown outcome, which ends the mirror.
    let (mut from, mut to) = (Server::start(), AuthServer::etcd().await);
    to.add_user("bob", &[(Kind::Readwrite, "k", "l")]).await;
    let (source, destination) = (
        Ctl::ours(&from.endpoint()),
        Ctl::ours(&to.server.endpoint()),
    );
    let destination = destination.logged_in("bob", &password_of("bob"));
    source.run_ok("put p/k1 old");
    source.run_ok("put p/k2 new");
    let command = || {
        let flags = "--prefix p/ --no-dest-prefix --rev 3 --dest-user bob --dest-password";
        let mut command = source.command(&format!("make-mirror {flags}"));
        command.args([&password_of("bob"), &destination.endpoints]);
        command
    };
    let mut mirror = Running::start(&mut command());
    let get = "get k --prefix";
    destination.until(get, |got| got == "k2\nnew\n").await;

    // The mirror continues after a restart of the source, and of the destination.
    from.terminate();
    from.restart();
    source.run_ok("put p/k3 later");
    let all = "k2\nnew\nk3\nlater\n";
    destination.until(get, |got| got == all).await;
    to.server.terminate();
    source.run_ok("del p/k2");
    to.server.restart();
    destination.until(get, |got| got == "k3\nlater\n").await;

    // A denied write ends the mirror, and so does a start at a compacted revision.
    source.run_ok("put p/forbidden v");
    assert_eq!(exit_code(&mut mirror).await, Some(1));
    let error =
        "\"forbidden\" to the destination: etcdserver: permission denied; continue with --rev 6";
    assert!(mirror.errors.wait_after(0, error, PATIENCE).is_some());
    source.run_ok("compaction 5");
    let (code, errors) = failure(&mut command());
    assert!(
        code == 1 && errors.contains("has been compacted"),
        "{errors}"
    );
}

#[tokio::test]
async fn a_mirror_does_not_overwrite_its_source() {
    check_same_cluster(Programs::Ours).await;
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn a_mirror_does_not_overwrite_its_source_on_etcd() {
    check_same_cluster(Programs::WithEtcd).await;
}

async fn check_same_cluster(programs: Programs) {
    for server in programs.servers() {
        let ctl = Ctl::ours(&server.endpoint());
        let line = |flags: &str| format!("make-mirror {flags} {}", ctl.endpoints);
        ctl.run_ok("put s/k v");
        for flags in [
            "",
            "--prefix s/ --dest-prefix s/t/",
            "--prefix s/ --no-dest-prefix",
        ] {
            let mut mirror = ctl.start(&line(flags));
            assert_eq!(exit_code(&mut mirror).await, Some(128));
            let hint = mirror
                .errors
                .wait_after(0, "--allow-same-cluster", PATIENCE);
            assert!(hint.is_some());
        }
        let _apart = ctl.start(&line("--prefix s/ --dest-prefix t/"));
        ctl.until("get t/k", |got| got == "t/k\nv\n").await;
        let _allowed = ctl.start(&line("--prefix s/ --no-dest-prefix --allow-same-cluster"));
        ctl.until("get k", |got| got == "k\nv\n").await;
    }
}

#[tokio::test]
async fn a_mirror_skips_an_empty_key_and_copies_the_largest_value() {
    let start = || Server::start_with(ServerOptions::new().flag("--max-request-bytes=4096"));
    let (from, to) = (start(), start());
    let (source, destination) = (Ctl::ours(&from.endpoint()), Ctl::ours(&to.endpoint()));
    source.run_ok("put p no-key");
    let line = format!("make-mirror --prefix p --no-dest-prefix {}", to.endpoint());
    let mirror = source.start(&line);
    let warning = mirror.errors.wait_after(0, "skipping key \"p\"", PATIENCE);
    assert!(warning.is_some());

    let (raw, mut value) = (from.raw().await, "v".repeat(4096));
    while raw.put(put("pk", &value)).await.is_err() {
        value.pop().unwrap();
    }
    let is_copied = |got: &str| got == format!("k\n{value}\n");
    destination.until("get k", is_copied).await;
}
