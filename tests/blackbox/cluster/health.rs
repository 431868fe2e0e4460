//! `holdfastctl status`, its metrics, and the periodic verification.

use super::{corruption::different_backups, restore::restore};
use crate::damage::{ctl, repaired};
use holdfast_harness::{
    PATIENCE,
    access::{merging, spec, user},
    cluster::{Cluster, ClusterOptions, Tenant},
    eventually, holdfast_only,
    wire::{get, put, random_value, values},
};
use holdfast_proto::admin::{HealthRequest, admin_client::AdminClient};
use holdfast_proto::etcdserverpb::{self as pb, AlarmType, alarm_request::AlarmAction};
use std::{fs, os::unix::fs::FileExt, path::Path};

fn options() -> ClusterOptions {
    ClusterOptions::new()
        .steady()
        .flag("--corrupt-check-time=200ms")
}

async fn logged(cluster: &Cluster, text: &str) {
    let has = |index| cluster.member(index).log().contains(text);
    eventually(PATIENCE, text, async || {
        cluster.all().into_iter().any(has).then_some(())
    })
    .await;
}

/// Asserts a command's exit code, and that its output has all `parts`. `status` exits with 0 if
/// healthy, with 8 for a warning, and with 1 for a critical problem.
#[track_caller]
fn check((code, text): (i32, String), expected: i32, parts: &[&str]) {
    assert!(
        code == expected && parts.iter().all(|part| text.contains(part)),
        "{code}: {text}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_platform_sees_the_alarms_of_tenants_and_other_users_do_not() {
    holdfast_only!();
    let cluster = Cluster::start(
        1,
        ClusterOptions::new()
            .steady()
            .idle_neighbour()
            .flag("--backup-key-file="),
    );
    for alarm in [AlarmType::Nospace, AlarmType::Corrupt] {
        let request = pb::AlarmRequest {
            action: AlarmAction::Activate.into(),
            member_id: 1,
            alarm: alarm.into(),
        };
        cluster.raw(0).alarm(request).await.unwrap();
    }
    let platform = |line| ctl(&cluster, Tenant::Default, line);
    let alarms = [
        "CORRUPT is raised in tenant inside",
        "NOSPACE is raised in tenant inside",
    ];
    check(platform("alarm list"), 1, &alarms);
    check(platform("endpoint hashkv --cluster"), 1, &alarms[..1]);
    check(
        platform("tenant get inside"),
        0,
        &["state: CORRUPT NOSPACE"],
    );
    let rest = [
        "Tenants: 3",
        "no backup key",
        "verified: not yet",
        "Next expiry: 2",
        "Pending erasures: none",
        "RECLAIMABLE",
    ];
    check(platform("status"), 8, &[&alarms[..], &rest].concat());
    check(
        platform("status -w json"),
        8,
        &[r#""status":"warning""#, r#""tenants":["inside"]"#],
    );
    let page = cluster.page(0, "/metrics").await.unwrap();
    assert!(
        page.body()
            .contains(r#"holdfast_health_problems{kind="corrupt",tenant="inside"} 1"#)
    );
    assert_eq!(cluster.page(0, "/readyz").await.unwrap().status, 200);

    // The alarm is a warning for the platform, but critical for the tenant itself.
    check(
        ctl(&cluster, Tenant::Inside, "status"),
        1,
        &["CORRUPT is raised"],
    );
    // Certificates of tests are valid for a day, which is no reason for a warning.
    check(
        ctl(&cluster, Tenant::Neighbour, "status"),
        0,
        &["Healthy", "only neighbour"],
    );
    cluster
        .admin(0)
        .user_add_without_password("alice")
        .await
        .unwrap();
    for (tenant, user) in [(Tenant::Neighbour, "root"), (Tenant::Default, "alice")] {
        let mut admin = AdminClient::new(cluster.client(tenant, 0, user).carrier);
        let health = admin.health(HealthRequest {}).await.unwrap();
        assert_eq!(health.into_inner().platform, None);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn alarms_of_default_stop_neither_the_member_nor_the_platform() {
    holdfast_only!();
    let mut cluster = Cluster::start(1, ClusterOptions::new().idle_neighbour());
    let users = vec![user("janitor", &["holdfast:maintenance"])];
    cluster
        .admin(0)
        .access_apply(merging(spec(vec![], users)))
        .await
        .unwrap();
    for alarm in [AlarmType::Nospace, AlarmType::Corrupt] {
        let request = pb::AlarmRequest {
            action: AlarmAction::Activate.into(),
            member_id: cluster.id(0).await,
            alarm: alarm.into(),
        };
        cluster
            .client(Tenant::Default, 0, "janitor")
            .alarm(request)
            .await
            .unwrap();
    }
    cluster.kill(0);
    cluster.restart(0);
    cluster.raw(0).put(put("k", "v")).await.unwrap();
    for path in ["/readyz", "/livez", "/health"] {
        let page = cluster.page(0, path).await.unwrap();
        assert_eq!(page.status, 200, "{path}: {}", page.body());
    }
    for line in [
        "tenant rename neighbour other",
        "token-key rotate",
        "user delete janitor",
    ] {
        check(ctl(&cluster, Tenant::Default, line), 0, &[]);
    }
    check(
        ctl(&cluster, Tenant::Default, "status"),
        1,
        &["CORRUPT is raised"],
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for many verifications"]
async fn changes_and_lag_are_no_damage_and_a_stopped_member_is_not_verified() {
    holdfast_only!();
    let mut cluster = Cluster::start(3, options());
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    logged(&cluster, "compared all tenants").await;
    let (raw, mut id) = (cluster.raw(leader), 0);
    let rounds = |cluster: &Cluster| {
        let lines = (0..3).flat_map(|index| cluster.member(index).log().lines());
        lines
            .filter(|line| line.contains("compared all tenants"))
            .count()
    };
    while rounds(&cluster) < 15 {
        assert!(id < 20_000, "verifications do not complete");
        cluster.pause(follower);
        for _ in 0..5 {
            id += 1;
            raw.put(put("k", &id.to_string())).await.unwrap();
            raw.grant(pb::LeaseGrantRequest { id, ttl: 1 })
                .await
                .unwrap();
            raw.compact(raw.revision().await).await.unwrap();
        }
        raw.role_add("r").await.unwrap();
        cluster.resume(follower);
        cluster.raw(follower).role_delete("r").await.unwrap();
    }
    assert!(!(0..3).any(|index| cluster.member(index).log().contains("data corruption")));
    cluster.terminate(follower);
    logged(&cluster, "cannot verify the data").await;
    let expected = ["does not answer", "verification was incomplete"];
    check(ctl(&cluster, Tenant::Default, "status"), 8, &expected);
}

/// A cluster whose members have these values for `k`, after a verification.
async fn verified(options: ClusterOptions, values: [&str; 3]) -> Cluster {
    let folder = tempfile::tempdir().unwrap();
    different_backups(folder.path(), ["right", "wrong", "other"]).await;
    let mut cluster = Cluster::start(3, options.missing(3));
    for (member, name) in values.into_iter().enumerate() {
        let file = folder.path().join(name);
        restore(&cluster, member, file.to_str().unwrap()).unwrap();
    }
    cluster.restart_all(&[0, 1, 2]);
    logged(&cluster, "compared all tenants").await;
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: restores a cluster"]
async fn a_member_with_a_different_value_is_repaired_while_the_tenant_writes() {
    holdfast_only!();
    let cluster = verified(options(), ["right", "right", "wrong"]).await;
    cluster
        .admin(0)
        .put(put("still", "writable"))
        .await
        .unwrap();
    repaired(&cluster, 2, 1).await;
    // An alert fires although the copy is repaired.
    let mut mismatches = 0.0;
    for member in cluster.all() {
        mismatches += cluster
            .metric(member, "holdfast_hash_mismatches_total")
            .await;
    }
    assert!(mismatches > 0.0);
    assert_eq!(
        values(&cluster.admin(2).range(get("k")).await.unwrap()),
        ["right"]
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: restores a cluster"]
async fn without_a_majority_or_between_releases_no_value_is_overwritten() {
    holdfast_only!();
    // This variable makes member 2 act like a later release.
    let mixed = options().member_env(2, "TEST_HOLDFAST_NEXT_LEVEL", "1");
    for (options, expected) in [
        (options(), ["right", "other", "wrong"]),
        (mixed, ["right", "right", "wrong"]),
    ] {
        let cluster = verified(options, expected).await;
        let refused = cluster.admin(0).put(put("k", "new")).await.unwrap_err();
        assert_eq!(refused.code(), tonic::Code::DataLoss);
        for (member, value) in expected.into_iter().enumerate() {
            assert_eq!(
                values(&cluster.admin(member).range(get("k")).await.unwrap()),
                [value]
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: restores a cluster"]
async fn without_auto_repair_a_member_with_another_value_gets_the_alarm_corrupt() {
    holdfast_only!();
    let cluster = verified(
        options().flag("--auto-repair=false"),
        ["right", "right", "wrong"],
    )
    .await;
    let alarms = cluster
        .admin(0)
        .alarm(pb::AlarmRequest::default())
        .await
        .unwrap()
        .alarms;
    let expected = pb::AlarmMember {
        member_id: cluster.id(2).await,
        alarm: AlarmType::Corrupt.into(),
    };
    assert_eq!(alarms, [expected]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_backup_key_is_a_problem_and_a_lost_majority_is_critical() {
    holdfast_only!();
    let mut cluster = Cluster::start(3, ClusterOptions::new().steady().idle_neighbour());
    let status = |cluster: &Cluster| ctl(cluster, Tenant::Default, "status");
    let (follower, folder) = (cluster.follower().await, tempfile::tempdir().unwrap());
    let key = holdfast_certs::backup_key_in(folder.path()).unwrap();
    assert!(!status(&cluster).1.contains("backup keys differ"));
    cluster.terminate(follower);
    cluster.restart_with(follower, &format!("--backup-key-file={}", key.display()));
    check(status(&cluster), 8, &["backup keys differ"]);
    let leader = cluster.leader().await;
    (0..3)
        .filter(|index| *index != leader)
        .for_each(|index| cluster.kill(index));
    check(status(&cluster), 1, &["Critical", "a majority"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for a verification"]
async fn the_verification_of_a_former_leader_does_not_count() {
    holdfast_only!();
    let mut cluster = Cluster::start(3, options().idle_neighbour());
    let follower = cluster.follower().await;
    cluster.terminate(follower);
    cluster.restart_with(follower, "--corrupt-check-time=1h");
    logged(&cluster, "compared all tenants").await;
    cluster.lead(follower).await;
    check(
        ctl(&cluster, Tenant::Default, "status"),
        8,
        &["verified: not yet", "differ: --corrupt-check-time"],
    );
}

/// Damages five blocks of each large segment. Returns the number of these segments.
fn damage_segments(path: &Path) -> usize {
    if let Ok(entries) = fs::read_dir(path) {
        return entries
            .flatten()
            .map(|entry| damage_segments(&entry.path()))
            .sum();
    }
    let length = fs::metadata(path).map_or(0, |found| found.len());
    if path.extension().is_none_or(|extension| extension != "rows") || length < 1 << 20 {
        return 0;
    }
    let file = fs::File::options().write(true).open(path).unwrap();
    (1..=5).for_each(|n| file.write_all_at(&[0x55; 64], length / 7 * n).unwrap());
    1
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: writes more than the store's caches hold"]
async fn damaged_blocks_of_a_follower_are_repaired_and_do_not_stop_the_tenant() {
    holdfast_only!();
    let cluster = Cluster::start(3, options().idle_neighbour());
    let (raw, follower) = (
        cluster.raw(cluster.leader().await),
        cluster.follower().await,
    );
    for key in 0..88 {
        let request = pb::PutRequest {
            value: random_value(256 << 10),
            ..put(&key.to_string(), "")
        };
        raw.put(request).await.unwrap();
    }
    let member = cluster.member(follower);
    let damaged = async || (damage_segments(member.data_dir()) >= 2).then_some(());
    eventually(PATIENCE, "the rows are in tables", damaged).await;
    raw.put(put("still", "writable")).await.unwrap();
    repaired(&cluster, follower, 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_quota_is_a_warning_above_90_percent_and_critical_only_for_its_tenant_above_95() {
    holdfast_only!();
    let cluster = Cluster::start(1, ClusterOptions::new().steady().idle_neighbour());
    let neighbour = cluster.client(Tenant::Neighbour, 0, "root");
    neighbour.put(put("k", &"x".repeat(30_000))).await.unwrap();
    let used = neighbour.status().await.unwrap().db_size;
    let platform = |line: &str| ctl(&cluster, Tenant::Default, line);
    for (percent, own_exit, own_text) in [(85, 0, "Healthy"), (92, 8, "90 %"), (97, 1, "95 %")] {
        let limit = format!(
            "tenant update neighbour --limit bytes={}",
            used * 100 / percent
        );
        check(platform(&limit), 0, &[]);
        check(
            ctl(&cluster, Tenant::Neighbour, "status"),
            own_exit,
            &[own_text],
        );
        let (exit, text) = platform("status");
        let is_shown = text.contains("Over 90 % of the quota is used in tenant neighbour");
        assert!(exit != 1 && is_shown == (percent > 90), "{text}");
        let series = r#"holdfast_health_problems{kind="near_quota",tenant="neighbour"} 1"#;
        let page = cluster.page(0, "/metrics").await.unwrap();
        assert_eq!(page.body().contains(series), is_shown);
    }
}
