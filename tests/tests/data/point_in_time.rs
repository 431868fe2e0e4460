//! Restores to random revisions and seconds, from a real S3 server that failed in between.

use super::{
    all_keys,
    archive::{restored, wait_for_revision},
    ctl,
    history::{Load, Watcher, Write, keys_at},
    random,
};
use holdfast_tests::{
    PATIENCE, Proxy, Route, Running,
    cluster::{Cluster, ClusterOptions},
    eventually, free_port, full_size, holdfast_only, http_get, outcome, require_program,
};
use rand::RngExt;
use std::{
    fs,
    path::Path,
    process::Command,
    time::{Duration, SystemTime},
};

const RESTORES: usize = 20;
/// A follower that becomes the leader has recorded the seconds at which it applied the writes.
const APPLY_DELAY_MAX: Duration = Duration::from_secs(1);

/// Starts MinIO with the bucket `backups`, and returns it with its port.
async fn minio(folder: &Path) -> (Running, u16) {
    let program = require_program("minio");
    let (data, port) = (folder.join("minio"), free_port());
    fs::create_dir_all(data.join("backups")).unwrap();
    let mut command = Command::new(program);
    command.env("HOME", folder).envs([
        ("MINIO_BROWSER", "off"),
        ("MINIO_UPDATE", "off"),
        ("MINIO_CI_CD", "on"),
    ]);
    let running = Running::start(
        command
            .args(["server", "--address", &format!("127.0.0.1:{port}")])
            .arg(data),
    );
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

/// The lowest and highest revision that the cluster may have had at a time.
fn revisions_at(writes: &[Write], time: SystemTime) -> std::ops::RangeInclusive<i64> {
    let before = writes
        .iter()
        .filter(|write| write.acknowledged + APPLY_DELAY_MAX < time);
    let later = writes.iter().filter(|write| write.sent > time);
    // A delete of nothing is answered with the revision of an earlier write.
    before.map(|write| write.revision).max().unwrap_or(1)
        ..=later.map(|write| write.revision).min().unwrap_or(i64::MAX)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs MinIO"]
async fn every_second_and_revision_is_restored_although_store_and_leader_failed() {
    holdfast_only!();
    let (mut random, folder) = (random(), tempfile::tempdir().unwrap());
    let folder = folder.path();
    let (_minio, port) = minio(folder).await;
    let proxy = Proxy::start(Route::To(port));
    fs::write(folder.join("key"), "5a".repeat(32)).unwrap();
    let flags = format!(
        "--backup-url=s3://backups/cluster --backup-key-file={}/key",
        folder.display()
    );
    let mut options = ClusterOptions::etcd()
        .flag("--backup-interval=500ms")
        .flag("--backup-full-interval=8s");
    options = flags.split(' ').fold(options, ClusterOptions::flag);
    options = variables(proxy.port)
        .iter()
        .fold(options, |options, (name, value)| options.env(name, value));
    let mut cluster = Cluster::start(3, options);
    let members = [0, 1, 2].map(|index| cluster.raw(index));
    let backup = |arguments: &str| {
        let mut command = ctl(folder, &format!("backup {arguments} {flags}"));
        command.envs(variables(port));
        command
    };
    wait_for_revision(|| backup("list"), 1).await;

    let (watcher, load) = (Watcher::start(&members, 2), Load::start(&members, 300));
    let phase = Duration::from_secs(if full_size() { 6 } else { 2 });
    for _ in 0..if full_size() { 5 } else { 1 } {
        let uploaded = watcher.revision();
        wait_for_revision(|| backup("list"), uploaded).await;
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
        eventually(PATIENCE, "a compaction", || async {
            members[0].compact(uploaded).await.ok()
        })
        .await;
        tokio::time::sleep(phase).await;
    }
    let writes = load.stop().await;
    let last = cluster.same_hash().await.header.unwrap().revision;
    let events = watcher.through(last).await;
    let chains = wait_for_revision(|| backup("list"), last).await;
    eprintln!("{last} revisions in {} chains", chains.len());
    drop(cluster);

    outcome(&mut backup("verify")).unwrap();
    let seconds = |write: &Write| {
        write
            .sent
            .duration_since(SystemTime::UNIX_EPOCH)
            .unwrap()
            .as_secs()
    };
    let seconds = seconds(&writes[0]) + 1..=seconds(&writes[writes.len() - 1]);
    for _ in 0..RESTORES {
        let (revision, second) = (
            random.random_range(1..=last),
            random.random_range(seconds.clone()),
        );
        let at =
            outcome(Command::new("date").args(["-u", "+%FT%TZ", &format!("--date=@{second}")]))
                .unwrap();
        let time = SystemTime::UNIX_EPOCH + Duration::from_secs(second);
        for (flag, possible) in [
            (format!("--revision={revision}"), revision..=revision),
            (format!("--at={at}"), revisions_at(&writes, time)),
        ] {
            let server = restored(folder, &mut backup(&format!("restore {flag}"))).unwrap();
            let raw = server.raw().await;
            let revision = raw.revision().await;
            assert!(
                possible.contains(&revision),
                "{flag}: {revision} is not in {possible:?}"
            );
            assert!(all_keys(&raw).await == keys_at(&events, revision), "{flag}");
        }
    }
}
