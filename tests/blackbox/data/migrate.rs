//! `holdfastctl migrate` from a real etcd.

use super::{all_keys, ctl, ctl_of, etcd, random, run};
use holdfast_doubles::TestLeaf;
use holdfast_harness::{
    Kind, PATIENCE, Raw, Running, Server,
    checker::{Load, Watcher},
    cluster::{Cluster, ClusterOptions},
    eventually, holdfast_only, outcome, require_program,
    security::Site,
    wire::{IntoOp, always, del_range, get, put, put_leased},
};
use holdfast_proto::etcdserverpb as pb;
use rand::RngExt;
use serde_json::Value;
use std::time::Duration;

const KILLS: usize = 20;
const PASSWORD: &str = "long-enough-password";

/// Enough keys that deleting them takes several requests to import.
async fn fill(raw: &Raw, prefix: &str) {
    for first in (0..10_000).step_by(100) {
        let puts =
            (first..first + 100).map(|n| put(&format!("{prefix}{n}"), &"v".repeat(n % 500)).op());
        raw.txn(always(puts.collect())).await.unwrap();
    }
}

async fn add_history(old: &Raw) {
    for prefix in ["a", "a", "b", "c"] {
        fill(old, prefix).await;
    }
    old.compact(150).await.unwrap();
    old.delete(del_range("b", "c")).await.unwrap();
    // The largest put that etcd accepts.
    old.put(put("long", &"v".repeat((3 << 19) - 64)))
        .await
        .unwrap();
}

/// Checks that the target's `members` refuse writes, and repeat a compaction of the source `old`.
/// The compaction stays below revision `compacted`, which the watchers have reached.
async fn check_following(old: &Raw, members: &[Raw], compacted: i64) {
    for member in members {
        let member = member.with_metadata(&[(holdfast_proto::MIGRATION_HEADER, "true")]);
        let read = || async { member.range(get("k")).await.ok() };
        eventually(3 * PATIENCE, "each member has a quorum", read).await;
    }
    let new = &members[0];
    let is_refused = || async {
        let status = new.put(put("k", "")).await.unwrap_err();
        status.message().contains("being imported").then_some(())
    };
    eventually(PATIENCE, "the target refuses writes", is_refused).await;
    let compacted = compacted.min(super::local_state(new).await.header.unwrap().revision) - 1;
    old.compact(compacted).await.unwrap();
    let is_compacted =
        || async { (new.hash_kv(0).await.ok()?.compact_revision == compacted).then_some(()) };
    eventually(PATIENCE, "the target is compacted, too", is_compacted).await;
}

/// The id, granted TTL and keys of each lease.
async fn leases(raw: &Raw) -> Vec<(i64, i64, Vec<bytes::Bytes>)> {
    let mut all = Vec::new();
    for id in raw.leases().await.unwrap() {
        let mut lease = raw
            .time_to_live(pb::LeaseTimeToLiveRequest { id, keys: true })
            .await
            .unwrap();
        lease.keys.sort();
        all.push((id, lease.granted_ttl, lease.keys));
    }
    all.sort();
    all
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn a_watcher_misses_no_event_during_a_migration_with_twenty_kills() {
    holdfast_only!();
    let options = etcd();
    let (mut random, folder) = (random(), tempfile::tempdir().unwrap());
    let mut source = Server::start_with(options.flag("--election-timeout=500"));
    let mut target = Cluster::start(3, ClusterOptions::etcd());
    let (old, new) = (source.raw().await, [0, 1, 2].map(|index| target.raw(index)));
    add_history(&old).await;
    let from = old.revision().await + 1;
    // The load's watcher stays on the source. `watcher` switches to the target halfway through.
    let mut watcher = Watcher::start(std::slice::from_ref(&old), from);
    let mut load = Load::start(std::slice::from_ref(&old), 1_000).await;
    let endpoints = [0, 1, 2]
        .map(|index| target.member(index).endpoint())
        .join(",");
    let migrate = |arguments: &str| {
        ctl(
            folder.path(),
            &format!("--endpoints={endpoints} --dial-timeout=30s migrate {arguments}"),
        )
    };
    let start = format!("start --from={}", source.endpoint());
    let mut running = Running::start(&mut migrate(&start));
    for kill in 0..KILLS {
        tokio::time::sleep(Duration::from_millis(random.random_range(0..600))).await;
        assert!(
            running.process.try_wait().unwrap().is_none(),
            "{}",
            running.errors.tail(5)
        );
        // Kill the source, a member of the target, or the migrating command.
        match random.random_range(0..4) {
            0 => {
                source.kill();
                source.restart();
            }
            1 => {
                let member = random.random_range(0..3);
                target.kill(member);
                target.restart(member);
            }
            _ => {
                drop(running);
                running = Running::start(&mut migrate(&start));
            }
        }
        if kill == KILLS / 2 {
            running.wait_for_line("Following the source");
            watcher.switch_to(&new).await;
            let delete = || async { old.delete(del_range("c", "d")).await.ok() };
            eventually(PATIENCE, "the source deletes", delete).await;
        }
    }
    running.wait_for_line("Following the source");
    check_following(&old, &new, watcher.revision().min(load.watcher.revision())).await;
    let status: Value =
        serde_json::from_str(&outcome(&mut migrate("status -w json")).unwrap()).unwrap();
    assert_eq!(status["phase"], "following", "{status}");
    let busy = outcome(&mut migrate(
        "finish --no-fence --wait=1s --quiet-period=5s",
    ))
    .unwrap_err();
    assert!(busy.contains("still being written"), "{busy}");

    let writes = load.stop().await;
    let seconds = writes[writes.len() - 1]
        .sent
        .duration_since(writes[0].sent)
        .unwrap();
    eprintln!("{} writes in {seconds:.1?}; {status}", writes.len());
    let finished = outcome(&mut migrate("finish --observe=0s")).unwrap();
    running.wait_for_line("The migration is finished");
    let last = old.revision().await;
    assert!(
        finished.contains(&format!("open for writes, at revision {last} ")),
        "{finished}"
    );
    assert!(all_keys(&new[1]).await == all_keys(&old).await);
    assert_eq!(leases(&new[1]).await, leases(&old).await);
    assert_eq!(
        folder.path().read_dir().unwrap().count(),
        0,
        "the state is removed"
    );

    new[2].put(put("first", "")).await.unwrap();
    let mut seen = watcher.through(last + 1).await;
    assert_eq!(seen.pop().unwrap().kv.unwrap().key, "first");
    assert!(
        seen == load.watcher.through(last).await,
        "the watcher saw other events than the source had"
    );
    target.kill(0);
    target.restart(0);
    target.same_hash().await;
    assert_eq!(leases(&new[0]).await, leases(&old).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn users_move_with_the_changes_made_during_the_migration() {
    holdfast_only!();
    let options = etcd();
    let (source, site) = (Server::start_with(options), Site::new());
    let raw = source.raw().await;
    raw.role_add("app").await.unwrap();
    raw.role_set("app", &[(Kind::Read, "a", ""), (Kind::Read, "b", "")])
        .await;
    for (user, role) in [("root", "root"), ("alice", "app"), ("bob", "app")] {
        raw.user_add(user, PASSWORD).await.unwrap();
        raw.user_grant_role(user, role).await.unwrap();
    }
    raw.put(put("a", "1")).await.unwrap();
    raw.enable_auth().await.unwrap();
    let root = raw.login("root", PASSWORD).await.unwrap();
    let user = format!("--from-user=root:{PASSWORD}");
    let start = format!(
        "migrate start --from={} {user} --to-tenant=acme",
        source.endpoint()
    );

    // A target without authentication is refused, because it would expose the keys.
    let open = Server::etcd();
    let unprotected = format!(
        "--endpoints={} {}",
        open.endpoint(),
        start.replace("acme", "default")
    );
    let refused = outcome(&mut ctl(open.folder(), &unprotected)).unwrap_err();
    assert!(refused.contains("but off in the target"), "{refused}");

    let target = site.strict(&[]);
    run(&site, &target, "default", "tenant create acme --out=acme");
    let refused = outcome(&mut ctl_of(&site, &target, "default", &start)).unwrap_err();
    assert!(refused.contains("are of tenant \"default\""), "{refused}");
    let running = Running::start(&mut ctl_of(&site, &target, "acme", &start));
    running.wait_for_line("Following the source");
    run(&site, &target, "acme", "user add operator --no-password");
    assert_eq!(
        run(&site, &target, "acme", "user list"),
        "alice\nbob\nkube-apiserver\noperator\nroot\n"
    );
    let state = std::fs::read_to_string(site.path("holdfast-migrate-acme/state")).unwrap();
    assert!(
        state.contains("from-user cm9vdA==\n"),
        "only the name is kept: {state}"
    );

    // `finish` needs the state directory of `start` to update the users.
    let elsewhere = format!(
        "migrate finish --from={} {user} --state-dir=none",
        source.endpoint()
    );
    let refused = outcome(&mut ctl_of(&site, &target, "acme", &elsewhere)).unwrap_err();
    assert!(refused.contains("needed to update users"), "{refused}");
    // Alice loses the key `b` before `finish`, and Bob is deleted while `finish` waits.
    root.role_set("app", &[(Kind::Read, "a", "")]).await;
    let root = raw.login("root", PASSWORD).await.unwrap();
    let finish = format!("migrate finish {user} --no-fence --observe=0s --quiet-period=3s");
    let mut finish = Running::start(&mut ctl_of(&site, &target, "acme", &finish));
    finish.wait_for_line("Waiting until nobody writes");
    root.user_delete("bob").await.unwrap();
    assert!(finish.process.wait().unwrap().success());
    assert_eq!(
        run(&site, &target, "acme", "user list"),
        "alice\nkube-apiserver\noperator\nroot\n"
    );
    run(
        &site,
        &target,
        "default",
        "cert create-client --tenant=acme --user=alice --ca-dir=acme --out=alice",
    );
    for kind in ["crt", "key"] {
        let [from, to] =
            ["client-alice", "client"].map(|name| site.path(&format!("alice/{name}.{kind}")));
        std::fs::rename(from, to).unwrap();
    }
    let read = |key| {
        outcome(&mut ctl_of(
            &site,
            &target,
            "alice",
            &format!("--user=alice:{PASSWORD} get {key}"),
        ))
    };
    assert_eq!(read("a").unwrap(), "a\n1\n");
    assert!(read("b").unwrap_err().contains("permission denied"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn a_prefix_of_a_shared_etcd_moves_without_the_keys_and_leases_of_others() {
    holdfast_only!();
    let options = etcd();
    let (source, mut target) = (Server::start_with(options), Server::etcd());
    let (old, new) = (source.raw().await, target.raw().await);
    for (id, key) in [(11, "/acme/leased"), (12, "/acme2/leased")] {
        old.grant(pb::LeaseGrantRequest { id, ttl: 900 })
            .await
            .unwrap();
        old.put(put_leased(key, "", id)).await.unwrap();
    }
    let folder = tempfile::tempdir().unwrap();
    let endpoint = target.endpoint();
    let migrate = |arguments: &str| {
        ctl(
            folder.path(),
            &format!("--endpoints={endpoint} migrate {arguments}"),
        )
    };
    let start = format!(
        "start --from={} --strip-prefix=/acme/ --dest-prefix=/registry/",
        source.endpoint()
    );
    // An earlier attempt, with another target, leaves its flags in the directory.
    let abandoned = Server::etcd();
    let attempt = format!("--endpoints={} migrate {start}", abandoned.endpoint());
    Running::start(&mut ctl(folder.path(), &attempt)).wait_for_line("Following the source");
    assert!(
        outcome(&mut migrate("start"))
            .unwrap_err()
            .contains("name the source")
    );
    let running = Running::start(&mut migrate(&start));
    running.wait_for_line("Following the source");
    let other = outcome(&mut migrate("finish --strip-prefix=/acme2/")).unwrap_err();
    assert!(other.contains("is importing"), "{other}");
    // Clients outside the prefix keep writing.
    let _load = Load::start(std::slice::from_ref(&old), 100).await;
    let written = old
        .txn(always(vec![
            put("/acme2/a", "").op(),
            put("/acme/a", "1").op(),
        ]))
        .await
        .unwrap();
    let refused = outcome(&mut migrate("finish")).unwrap_err();
    assert!(refused.contains("cannot be fenced"), "{refused}");
    outcome(&mut migrate("finish --no-fence --observe=0s")).unwrap();

    let (revision, moved) = (new.revision().await, all_keys(&new).await);
    let keys: Vec<_> = moved
        .iter()
        .map(|kv| (&kv.key[..], kv.mod_revision, kv.lease))
        .collect();
    let at = written.header.unwrap().revision;
    assert_eq!(
        keys,
        [(&b"/registry/a"[..], at, 0), (b"/registry/leased", 2, 11)]
    );
    assert_eq!(new.leases().await.unwrap(), [11]);
    assert!(revision > at, "no row has the last revision");
    target.kill();
    target.restart();
    let new = target.raw().await;
    assert_eq!(new.revision().await, revision);
    outcome(&mut ctl(
        folder.path(),
        &format!("--endpoints={endpoint} snapshot save moved.db"),
    ))
    .unwrap();
    let verified = outcome(&mut ctl(folder.path(), "snapshot verify moved.db")).unwrap();
    assert!(
        verified.contains(&format!("revision {revision} with")),
        "{verified}"
    );
    new.revoke(11).await.unwrap();
    assert_eq!(new.range(get("/registry/leased")).await.unwrap().count, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn a_compaction_of_revisions_that_the_target_lacks_ends_the_migration() {
    holdfast_only!();
    let options = etcd();
    let (source, target) = (Server::start_with(options), Server::etcd());
    let migrate = |arguments: &str| {
        ctl(
            target.folder(),
            &format!("--endpoints={} migrate {arguments}", target.endpoint()),
        )
    };
    let start = format!("start --from={}", source.endpoint());
    Running::start(&mut migrate(&start)).wait_for_line("Following the source");
    let old = source.raw().await;
    for _ in 0..3 {
        old.put(put("k", "")).await.unwrap();
    }
    old.compact(4).await.unwrap();
    for arguments in [&start, "finish"] {
        let refused = outcome(&mut migrate(arguments)).unwrap_err();
        assert!(
            refused.contains("has compacted revision 2") && refused.contains("begin again"),
            "{refused}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd and etcdctl"]
async fn make_mirror_of_etcdctl_is_a_way_back() {
    holdfast_only!();
    let options = etcd();
    let (source, target) = (Server::etcd(), Server::start_with(options));
    let (old, new) = (source.raw().await, target.raw().await);
    old.put(put("/a", "1")).await.unwrap();
    let mut mirror = std::process::Command::new(require_program("etcdctl"));
    let _running = Running::start(mirror.args([
        "--endpoints",
        &source.endpoint(),
        "make-mirror",
        &target.endpoint(),
    ]));
    for expected in ["/a", "/b"] {
        let arrived = || async {
            (all_keys(&new).await.iter().map(|kv| &kv.key).eq([expected])).then_some(())
        };
        eventually(PATIENCE, "the mirror has the keys", arrived).await;
        old.txn(always(vec![
            del_range("/a", "/b").op(),
            put("/b", "2").op(),
        ]))
        .await
        .unwrap();
    }
}

/// Turns authentication on, with the users `root` and `alice`.
async fn with_passwords(server: &Server) -> Raw {
    let raw = server.raw().await;
    for user in ["root", "alice"] {
        raw.user_add(user, PASSWORD).await.unwrap();
        raw.user_grant_role(user, "root").await.unwrap();
    }
    raw.enable_auth().await.unwrap();
    raw
}

/// The flags for a source with TLS. Writes its certificate for `name` to the directory of `target`.
fn source_flags((source, port): (&Site, u16), name: &str, target: &Site) -> String {
    let file = format!("old-{name}");
    source.client(name).write(&target.path(""), &file).unwrap();
    format!(
        "--from=https://127.0.0.1:{port} --from-cacert={} --from-cert={file}.crt --from-key={file}.key",
        source.path("ca.crt").display()
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_source_is_not_fenced_while_the_target_would_refuse_its_clients() {
    holdfast_only!();
    let old_site = Site::new();
    let site = Site::with_server(&TestLeaf::server(&[
        "127.0.0.1",
        "localhost",
        "a.etcd.test",
    ]));
    let target = site.strict(&["--tenant-domain=etcd.test"]);
    // Clients of one source have only passwords, and those of the other share a foreign CA.
    let (by_password, by_certificate) = (Server::etcd(), old_site.strict(&[]));
    let old = with_passwords(&by_password).await;
    let user = format!("--from-user=root:{PASSWORD}");
    let tls = source_flags((&old_site, by_certificate.port), "root", &site);
    // The CA of a third source is the platform's, and its certificate names no user.
    let by_platform_ca = site.etcd(&[]);
    let platform_tls = source_flags((&site, by_platform_ca.port), "nobody", &site);
    let cases = [
        (
            "a",
            format!("--from={} {user}", by_password.endpoint()),
            old.login("root", PASSWORD).await.unwrap(),
            "with only a password",
        ),
        (
            "b",
            tls,
            by_certificate.root().await,
            "refuses the certificate",
        ),
        (
            "c",
            platform_tls,
            by_platform_ca.root().await,
            "leads to tenant \"default\"",
        ),
        (
            "d",
            format!("--from={} {user}", by_password.endpoint()),
            old.login("root", PASSWORD).await.unwrap(),
            "cannot connect to d.etcd.test",
        ),
    ];
    for (tenant, from, source, problem) in &cases {
        let certificates = if *tenant == "d" {
            "optional"
        } else {
            "required"
        };
        run(
            &site,
            &target,
            "default",
            &format!("tenant create {tenant} --out={tenant} --certificates={certificates}"),
        );
        let migrate = |line| ctl_of(&site, &target, tenant, &format!("migrate {line} {from}"));
        Running::start(&mut migrate("start --accept-missing-users")).wait_for_line(problem);
        let refusal = outcome(&mut migrate("finish")).unwrap_err();
        assert!(
            refusal.contains(problem) && refusal.contains("not fenced"),
            "{refusal}"
        );
        source.put(put("k", "still open")).await.unwrap();
    }

    run(
        &site,
        &target,
        "default",
        "tenant update a --certificates=optional",
    );
    run(&site, &target, "a", "tenant set-certificates optional");
    // A client can be tried before the fence.
    run(
        &site,
        &target,
        "default",
        "cert create-client --tenant=a --user=etcd-client --ca-dir=a --out=shared",
    );
    let shared = "--cert=shared/client-etcd-client.crt --key=shared/client-etcd-client.key";
    run(
        &site,
        &target,
        "a",
        &format!("{shared} --user=alice:{PASSWORD} get k --consistency=s"),
    );
    run(&site, &target, "a", &format!("migrate finish {user}"));
    run(
        &site,
        &target,
        "b",
        "migrate finish --accept-refused-clients",
    );
    for tenant in ["a", "b"] {
        assert_eq!(run(&site, &target, tenant, "get k"), "k\nstill open\n");
    }
}
