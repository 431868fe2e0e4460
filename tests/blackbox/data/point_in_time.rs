//! Restores to random revisions and seconds, from a real S3 server that failed in between.

use super::{
    all_keys,
    archive::{TENANTS, exported, restored_platform, wait_for_revision},
    ctl, random, with_history,
};
use holdfast_harness::{
    PATIENCE, Proxy, Route, Running,
    checker::{Load, Write},
    cluster::{Cluster, ClusterOptions, Tenant},
    eventually, free_port, full_size,
    history::History,
    holdfast_only, http_get, outcome, require_program,
};
use holdfast_proto::mvccpb::KeyValue;
use rand::RngExt;
use std::{
    fs,
    path::Path,
    process::Command,
    time::{Duration, SystemTime},
};

/// Random revisions that are restored of each tenant.
const RESTORES: usize = 7;
/// A restore to a given second uses a sample of the revisions that may be this much older.
const READING_AGE_MAX: Duration = Duration::from_secs(1);

/// A MinIO server with its files in `folder`.
pub(super) fn minio_command(folder: &Path, address: &str) -> Command {
    let mut command = Command::new(require_program("minio"));
    command.current_dir(folder).env("HOME", folder).envs([
        ("MINIO_BROWSER", "off"),
        ("MINIO_UPDATE", "off"),
        ("MINIO_CI_CD", "on"),
    ]);
    command.args(["server", "minio", "--address", address]);
    command
}

/// Starts MinIO with the bucket `backups`, and returns it with its port.
pub(super) async fn minio(folder: &Path) -> (Running, u16) {
    let port = free_port();
    fs::create_dir_all(folder.join("minio/backups")).unwrap();
    let running = Running::start(&mut minio_command(folder, &format!("127.0.0.1:{port}")));
    let is_ready = || async {
        tokio::net::TcpStream::connect(("127.0.0.1", port))
            .await
            .ok()?;
        (http_get(port, "/minio/health/cluster").await.status == 200).then_some(())
    };
    eventually(3 * PATIENCE, "MinIO is ready", is_ready).await;
    (running, port)
}

fn variables(port: u16) -> [(&'static str, String); 4] {
    [
        ("AWS_ENDPOINT", format!("http://127.0.0.1:{port}")),
        ("AWS_ALLOW_HTTP", "true".to_owned()),
        ("AWS_ACCESS_KEY_ID", "minioadmin".to_owned()),
        ("AWS_SECRET_ACCESS_KEY", "minioadmin".to_owned()),
    ]
}

fn keys_at(history: &History, revision: i64) -> Vec<KeyValue> {
    history.state_at(revision).into_values().collect()
}

/// The lowest and highest revision that the cluster may have had at a time.
fn revisions_at(writes: &[Write], time: SystemTime) -> std::ops::RangeInclusive<i64> {
    let before = writes
        .iter()
        .filter(|write| write.acknowledged + READING_AGE_MAX < time);
    let later = writes.iter().filter(|write| write.sent > time);
    // A delete of nothing is answered with the revision of an earlier write.
    before.map(|write| write.revision).max().unwrap_or(1)
        ..=later.map(|write| write.revision).min().unwrap_or(i64::MAX)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs MinIO"]
async fn every_second_and_revision_is_restored_although_store_and_leader_failed() {
    holdfast_only!();
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    let (_minio, port) = minio(folder).await;
    let proxy = Proxy::start(Route::To(port));
    fs::write(folder.join("key"), "5a".repeat(32)).unwrap();
    let flags = format!(
        "--backup-url=s3://backups/cluster --backup-key-file={}/key",
        folder.display()
    );
    let mut options = ClusterOptions::new()
        .idle_neighbour()
        .flag("--backup-interval=500ms")
        .flag("--backup-full-interval=8s");
    options = flags.split(' ').fold(options, ClusterOptions::flag);
    options = variables(proxy.port)
        .iter()
        .fold(options, |options, (name, value)| options.env(name, value));
    let mut cluster = Cluster::start(3, options);
    let tenants = [Tenant::Default, Tenant::Inside, Tenant::Neighbour];
    let clients = tenants.map(|tenant| cluster.clients(tenant, "root"));
    let backup = |arguments: &str| {
        let mut command = ctl(folder, &format!("{arguments} {flags}"));
        command.envs(variables(port));
        command
    };
    let wait_for = async |tenant: usize, revision| {
        wait_for_revision(
            || backup(&format!("backup list --tenant={}", TENANTS[tenant])),
            revision,
        )
        .await;
    };
    let mut loads = Vec::new();
    for (tenant, members) in clients.iter().enumerate() {
        wait_for(tenant, 1).await;
        loads.push(Load::start(members, 100).await);
    }
    let (started_at, phase) = (
        this_second(),
        Duration::from_secs(if full_size() { 6 } else { 2 }),
    );
    for _ in 0..if full_size() { 5 } else { 1 } {
        let uploaded = Vec::from_iter(loads.iter().map(|load| load.watcher.revision()));
        for (tenant, revision) in uploaded.iter().copied().enumerate() {
            wait_for(tenant, revision).await;
        }
        fail_store_and_leader(&mut cluster, (&proxy, port), phase).await;
        for (members, revision) in clients.iter().zip(uploaded) {
            eventually(PATIENCE, "a compaction", async || {
                members[0].compact(revision).await.ok()
            })
            .await;
        }
        tokio::time::sleep(phase).await;
    }
    let (seconds, mut histories) = (started_at + 1..this_second(), Vec::new());
    for (tenant, mut load) in loads.into_iter().enumerate() {
        let (writes, mut history) = (load.stop().await, History::default());
        cluster.same_hash_in(tenants[tenant]).await;
        let last = load.check(&clients[tenant][0]).await;
        history.extend(load.watcher.through(last).await);
        histories.push((writes, history));
        wait_for(tenant, last).await;
    }
    drop(cluster);
    outcome(&mut backup("backup verify")).unwrap();
    check_restores(folder, backup, &histories, seconds).await;
}

fn this_second() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs()
}

/// Makes the S3 server slow, full and unreachable, then kills the leader. Each fault lasts for
/// `phase`. Ends with all faults repaired.
async fn fail_store_and_leader(
    cluster: &mut Cluster,
    (proxy, port): (&Proxy, u16),
    phase: Duration,
) {
    for route in [
        Route::Slowly(port, Duration::from_millis(300)),
        Route::Full(port),
        Route::Nowhere,
    ] {
        proxy.set(route);
        tokio::time::sleep(phase).await;
    }
    let leader = cluster.leader().await;
    cluster.kill(leader);
    tokio::time::sleep(phase).await;
    cluster.restart(leader);
    proxy.set(Route::To(port));
    cluster.wait_healthy().await;
}

/// Restores random revisions and each of `seconds`, and compares the keys with `histories`: the
/// acknowledged writes and watched events of each tenant in [`TENANTS`].
async fn check_restores(
    folder: &Path,
    backup: impl Fn(&str) -> Command,
    histories: &[(Vec<Write>, History)],
    seconds: std::ops::Range<u64>,
) {
    let (mut random, mut refused) = (random(), Vec::new());
    for (name, (writes, history)) in TENANTS.iter().zip(histories) {
        for _ in 0..RESTORES {
            let revision = random.random_range(1..=writes.last().unwrap().revision);
            let flags = format!("backup export --tenant={name} --at={revision}");
            let server = exported(folder, &mut backup(&flags));
            let raw = server.admin().await;
            assert_eq!(raw.revision().await, revision);
            assert!(
                all_keys(&raw).await == keys_at(history, revision),
                "{flags}"
            );
        }
    }
    for second in seconds.clone() {
        let at =
            outcome(Command::new("date").args(["-u", "+%FT%TZ", &format!("--date=@{second}")]))
                .unwrap();
        let mut restore = backup(&format!("restore cluster --at={at}"));
        let restored = restored_platform(folder, with_history(&mut restore));
        assert_eq!(
            outcome(&mut backup(&format!("backup verify --at={at}"))).is_ok(),
            restored.is_ok()
        );
        let Ok(server) = restored.map_err(|output| refused.push(output)) else {
            continue;
        };
        for (raw, (writes, history)) in server.roots().await.iter().zip(histories) {
            let possible =
                revisions_at(writes, SystemTime::UNIX_EPOCH + Duration::from_secs(second));
            let revision = raw.revision().await;
            assert!(
                possible.contains(&revision),
                "{at}: {revision} is not in {possible:?}"
            );
            assert!(all_keys(raw).await == keys_at(history, revision), "{at}");
        }
    }
    // Seconds without a leader may be refused, because no member can prove their revisions. The S3
    // server failed for much longer, so the bound below shows that its faults leave no such gap.
    eprintln!("refused of {seconds:?}: {refused:#?}");
    assert!(
        refused
            .iter()
            .all(|output| output.contains("no backup covers that second"))
    );
    assert!(refused.len() <= seconds.count() / 3);
}
