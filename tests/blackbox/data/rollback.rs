//! Tests of `holdfastctl restore tenant`, which resets one tenant to a backup in a running
//! cluster. The command first *stages* the backup's keys in parts (`ImportStage`), unseen by
//! clients. Its *commit* (`ImportCommit`, not Raft's commit) then replaces the tenant's keys.

use super::{
    all_keys,
    archive::{list, wait_for_revision},
    ctl, ctl_of, run,
};
use holdfast_harness::{
    PATIENCE, RawWatch,
    cluster::{Cluster, ClusterOptions, Tenant},
    eventually, holdfast_only, outcome,
    security::{Site, jwt::write_private},
    watch_prefix,
    wire::{everything, put, put_leased},
};
use holdfast_proto::{
    admin::{self, import_client::ImportClient},
    etcdserverpb::LeaseGrantRequest,
};
use prost::Message;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watchers_list_again_and_a_commit_needs_neither_its_client_nor_its_leader() {
    holdfast_only!();
    let mut cluster = Cluster::start(3, ClusterOptions::new().idle_neighbour());
    let (follower, folder) = (cluster.follower().await, tempfile::tempdir().unwrap());
    let (raw, endpoint) = (cluster.raw(follower), cluster.member(follower).endpoint());
    let access = cluster.certificates().client_flags(Tenant::Inside, "root");
    let run = |arguments: &str| {
        outcome(
            ctl(
                folder.path(),
                &format!("--endpoints={endpoint} {arguments}"),
            )
            .args(&access),
        )
        .unwrap()
    };
    // First scenario: a rollback ends each watch like a compaction, so that the client lists again.
    raw.grant(LeaseGrantRequest { id: 7, ttl: 900 })
        .await
        .unwrap();
    for key in ["k2", "k1", "k2"] {
        raw.put(put_leased(key, "good", 7)).await.unwrap();
    }
    run("snapshot save own.db");
    for key in ["k1", "k3"] {
        raw.put(put(key, "bad")).await.unwrap();
    }
    let before = raw.revision().await;
    let (mut watch, _) = RawWatch::on(&raw, watch_prefix("k")).await;
    run("restore tenant inside own.db");
    let ended = watch.next().await;
    assert!(
        ended.events.is_empty() && ended.compact_revision > before,
        "{ended:?}"
    );
    let keys = all_keys(&raw).await;
    assert_eq!(
        Vec::from_iter(keys.iter().map(|kv| &kv.value[..])),
        [b"good"; 2]
    );
    // The keys get new revisions, but keep the order of their creation: k2 before k1.
    assert!(before < keys[1].create_revision && keys[1].create_revision < keys[0].create_revision);
    // The lease gets a new id, so its earlier holder cannot renew it.
    assert_eq!(raw.keep_alive(7).await.unwrap(), 0);
    assert_eq!(raw.leases().await.unwrap(), [keys[0].lease]);

    // Second scenario: a rollback by direct calls, whose leader dies right after the commit.
    let (mut import, id, parts) = (ImportClient::new(raw.carrier.clone()), 1, 20);
    for part in 0..parts {
        let row = admin::ImportRow {
            key: format!("n{part}").into(),
            ..Default::default()
        };
        let rows = row.encode_length_delimited_to_vec().into();
        import
            .import_stage(admin::ImportStageRequest {
                id,
                part,
                rows,
                ..Default::default()
            })
            .await
            .unwrap();
    }
    // Until the commit, the tenant accepts writes and shows none of the staged keys.
    raw.put(put("k3", "")).await.unwrap();
    assert_eq!(all_keys(&raw).await.len(), 3);
    let leader = cluster.leader().await;
    import
        .import_commit(admin::ImportCommitRequest {
            id,
            parts,
            auth_revision: 0,
        })
        .await
        .unwrap();
    cluster.kill(leader);
    cluster.restart(leader);
    let read = || async { raw.range(everything()).await.ok() };
    assert_eq!(
        eventually(PATIENCE, "the tenant serves", read).await.count,
        20
    );
    cluster.same_hash().await;
}

fn key_flag(site: &Site) -> String {
    format!(
        "--backup-key-file={}",
        write_private(&site.path(""), "key", &"ab".repeat(32)).display()
    )
}

#[test]
fn only_a_tenants_root_rolls_it_back_and_only_to_its_own_part_of_a_snapshot() {
    holdfast_only!();
    let site = Site::new();
    let key = key_flag(&site);
    let server = site.strict(&[&key]);
    let run = |tenant, arguments: &str| run(&site, &server, tenant, arguments);
    // The victim is named `old` in the snapshot, and `acme` afterwards.
    run("default", "tenant create old --out=acme");
    run("acme", "put k good");
    run("acme", "user add earlier --no-password");
    run("default", "snapshot save all.db");
    run("default", "tenant rename old acme");
    // An attacker gets the name `old`, and saves a snapshot of its own.
    run("default", "tenant create old --out=old");
    run("old", "put k forged");
    run("old", "snapshot save forged.db");
    for arguments in [
        "put k bad",
        "user delete earlier",
        "user add later --no-password",
    ] {
        run("acme", arguments);
    }
    let rollback = format!("restore tenant acme all.db {key}");
    for (caller, arguments, reason) in [
        // The platform's root is no user of the tenant.
        ("default", rollback.clone(), "are of tenant \"default\""),
        // The reused name must not give the attacker the victim's part of the snapshot.
        ("old", rollback.replace(" acme", " old"), "it has no tenant"),
        ("acme", rollback.replace(&key, ""), "give --backup-key-file"),
        // A caller that gives the backup key must not get a substituted, unencrypted file.
        (
            "acme",
            rollback.replace("all.db", "forged.db"),
            "was not saved with a backup key",
        ),
    ] {
        let refused = outcome(&mut ctl_of(&site, &server, caller, &arguments)).unwrap_err();
        assert!(refused.contains(reason), "{refused}");
    }
    for (flag, users) in [
        ("", "kube-apiserver\nlater\nroot\n"),
        ("--with-users", "earlier\nkube-apiserver\nroot\n"),
    ] {
        run("acme", &format!("{rollback} {flag}"));
        assert_eq!(run("acme", "get k"), "k\ngood\n");
        assert_eq!(run("acme", "user list"), users);
    }
    assert_eq!(run("old", "get k"), "k\nforged\n");
}

#[tokio::test]
async fn the_continuous_backup_rolls_a_tenant_back_and_continues() {
    holdfast_only!();
    let site = Site::new();
    let (url, key) = (
        format!("--backup-url=file://{}", site.path("backups").display()),
        key_flag(&site),
    );
    let server = site.strict(&[&url, &key, "--backup-interval=100ms"]);
    run(&site, &server, "default", "tenant create acme --out=acme");
    let run = |arguments: &str| run(&site, &server, "acme", arguments);
    for value in ["first", "second"] {
        let put: serde_json::Value =
            serde_json::from_str(&run(&format!("put k {value} -w json"))).unwrap();
        let revision = put["header"]["revision"].as_i64().unwrap();
        wait_for_revision(
            list(&site.path(""), &format!("{url} {key} --tenant=acme")),
            revision,
        )
        .await;
        run("put k bad");
        run(&format!("restore tenant acme {url} {key} --at={revision}"));
        assert_eq!(run("get k"), format!("k\n{value}\n"));
    }
}

#[test]
fn a_rollback_of_default_keeps_the_administrators_of_the_platform() {
    holdfast_only!();
    let site = Site::new();
    let server = site.strict(&[]);
    let run = |arguments| run(&site, &server, "default", arguments);
    run("put k v");
    run("user add ops --no-password");
    run("user grant-role ops holdfast:platform-admin");
    run("snapshot save all.db");
    run("restore tenant default all.db --with-users");
    assert!(run("user get ops").contains("holdfast:platform-admin"));
}

#[test]
fn a_user_keeps_its_used_quota_in_a_restore_and_a_rollback() {
    holdfast_only!();
    let site = Site::new();
    let server = site.strict(&[]);
    let run = |tenant, arguments: &str| run(&site, &server, tenant, arguments);
    run("default", "tenant create acme --out=acme");
    run("default", "tenant create copy --out=copy");
    for arguments in [
        "user add alice --no-password",
        "role add app",
        "role grant-permission app readwrite k",
        "user grant-role alice app",
        "user limit alice quota-bytes=9000",
    ] {
        run("acme", arguments);
    }
    run(
        "default",
        "cert create-client --tenant=acme --user=alice --ca-dir=acme --out=alice",
    );
    for kind in ["crt", "key"] {
        let [from, to] =
            ["client-alice", "client"].map(|name| site.path(&format!("alice/{name}.{kind}")));
        std::fs::rename(from, to).unwrap();
    }
    run("alice", "put k value");
    run("acme", "snapshot save acme.db");
    let used = |tenant| run(tenant, "user limit alice -w json");
    let expected = used("acme");
    run("copy", "restore tenant copy acme.db --with-users");
    assert_eq!(used("copy"), expected);

    // A recreated user has used no quota. A rollback charges the key to the user of that name.
    run("copy", "user delete alice");
    run("copy", "user add alice --no-password");
    run("copy", "user limit alice quota-bytes=9000");
    assert_ne!(used("copy"), expected);
    run("copy", "restore tenant copy acme.db --tenant=acme");
    assert_eq!(used("copy"), expected);
    run(
        "copy",
        "restore tenant copy acme.db --tenant=acme --with-users",
    );
    assert_eq!(used("copy"), expected);
}

#[test]
fn a_rollback_with_too_many_users_changes_neither_keys_nor_users() {
    holdfast_only!();
    let site = Site::new();
    let server = site.strict(&[]);
    let run = |tenant, arguments: &str| run(&site, &server, tenant, arguments);
    run("default", "tenant create acme --out=acme");
    run("default", "tenant create small --limit=users=2 --out=small");
    run("acme", "user add third --no-password");
    run("acme", "put k new");
    run("acme", "snapshot save acme.db");
    run("small", "put k old");
    let rollback = "restore tenant small acme.db --tenant=acme --with-users";
    let refused = outcome(&mut ctl_of(&site, &server, "small", rollback)).unwrap_err();
    assert!(refused.contains("too many users"), "{refused}");
    assert_eq!(run("small", "get k"), "k\nold\n");
    assert_eq!(run("small", "user list"), "kube-apiserver\nroot\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn a_leader_that_hands_over_during_a_rollback_forwards_no_invalid_proposal() {
    holdfast_only!();
    let cluster = Cluster::start(3, ClusterOptions::new().steady());
    let raw = cluster.raw(0);
    let (mut import, id, parts) = (ImportClient::new(raw.carrier.clone()), 1, 300);
    for part in 0..parts {
        let row = admin::ImportRow {
            key: format!("n{part}").into(),
            ..Default::default()
        };
        let rows = row.encode_length_delimited_to_vec().into();
        let request = admin::ImportStageRequest {
            id,
            part,
            rows,
            ..Default::default()
        };
        import.import_stage(request).await.unwrap();
    }
    let request = admin::ImportCommitRequest {
        id,
        parts,
        auth_revision: 0,
    };
    import.import_commit(request).await.unwrap();
    for turn in 0..20 {
        cluster.lead(turn % 3).await;
    }
    let read = || async { raw.range(everything()).await.ok() };
    assert_eq!(
        eventually(PATIENCE, "the tenant serves", read).await.count,
        300
    );
    for member in 0..3 {
        assert!(
            !cluster
                .member(member)
                .log()
                .contains("another member was refused")
        );
    }
}
