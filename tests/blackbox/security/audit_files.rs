//! Guarantees of the audit log: requests are executed only if their record is written, the files
//! survive crashes, and manipulation is detected.

use holdfast_harness::security::{
    self, AuditFile,
    audit::{AuditedServer, grant_lease},
};
use holdfast_harness::{
    AuthServer, PATIENCE, Raw, ServerOptions, eventually, holdfast_only, soon,
    wire::{get, put},
};
use serde_json::Value;
use std::{
    fs,
    os::unix::{fs::PermissionsExt, net::UnixDatagram},
    path::Path,
    time::Duration,
};
use tonic::Code;

/// Rules under which puts and `Auth` calls run only after their record is written (`strict`
/// delivery). Other calls do not wait for their record (`best effort`).
const STRICT_PUTS: &str =
    "rules:\n- rpc: [KV/Put, Auth/*]\n  level: metadata\n  delivery: strict\n- level: metadata\n";

/// Sink timeout in tests with a failing or hanging sink. Longer than a busy disk needs.
const DEADLINE_FLAG: &str = "--audit-deadline=5s";

/// Checks that the put is refused because of the audit log, and not executed.
async fn is_refused(root: &Raw) {
    let status = root.put(put("a", "unseen")).await.unwrap_err();
    assert_eq!(status.code(), Code::Unavailable, "{status:?}");
    assert!(status.message().contains("audit"), "{status:?}");
}

async fn value_of(root: &Raw, key: &str) -> String {
    let response = root.range(get(key)).await.unwrap();
    holdfast_harness::wire::values(&response).join(",")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn strict_delivery_refuses_requests_while_the_audit_file_fails() {
    holdfast_only!();
    let audited =
        AuditedServer::start_with(ServerOptions::etcd(), STRICT_PUTS, &[DEADLINE_FLAG]).await;
    let (root, file) = (&audited.auth_server.root, &audited.file);
    root.put(put("a", "seen")).await.unwrap();
    // The record of the request's start is written before the response.
    let recorded = file.records().into_iter().any(|record| {
        record["rpc"] == "KV/Put" && record["stage"] == "begin" && record["principal"] == "root"
    });
    assert!(recorded, "{:?}", file.records());
    // Replace the file by a directory, which cannot be written.
    let aside = audited.folder.path().join("aside.log");
    fs::rename(&file.0, &aside).unwrap();
    fs::create_dir(&file.0).unwrap();
    let broken = || async { root.put(put("b", "x")).await.err() };
    eventually(PATIENCE, "the failure is noticed", broken).await;
    for _ in 0..3 {
        is_refused(root).await;
        root.user_add("unseen", "a long password")
            .await
            .unwrap_err();
        // Requests with the rule `best effort` still work.
        grant_lease(root, "best effort").await;
        assert_eq!(value_of(root, "a").await, "seen");
    }
    let page = holdfast_harness::http_get(audited.auth_server.server.port(), "/metrics")
        .await
        .body;
    let refused = security::sample(&page, "holdfast_audit_refused_requests_total");
    assert!(refused.unwrap() >= 6.0, "{refused:?}");
    // Restore the file. The log must continue with the same hash chain.
    fs::remove_dir(&file.0).unwrap();
    fs::rename(&aside, &file.0).unwrap();
    let works = || async { root.put(put("a", "seen again")).await.ok() };
    eventually(PATIENCE, "puts are taken again", works).await;
    assert_eq!(root.user_list().await.unwrap(), ["root"]);
    let mut audited = audited;
    audited.auth_server.server.terminate();
    let verdict = audited.file.verify(&["--closed"]);
    assert!(verdict.is_proven, "{verdict:?}");
    let lost = verdict.report["lost"].as_u64().unwrap();
    assert!(lost >= 3, "what was lost is told: {verdict:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn strict_delivery_refuses_requests_within_the_deadline_if_the_sink_hangs() {
    holdfast_only!();
    let folder = tempfile::tempdir().unwrap();
    let socket = folder.path().join("syslog");
    // A socket whose owner never reads.
    let silent = UnixDatagram::bind(&socket).unwrap();
    let rules = folder.path().join("rules.yaml");
    fs::write(&rules, STRICT_PUTS).unwrap();
    let options = ServerOptions::etcd()
        .flag(format!("--audit-log=syslog:{}", socket.display()))
        .flag(format!("--audit-rules-file={}", rules.display()))
        .flag(DEADLINE_FLAG);
    let auth_server = AuthServer::start_with(options).await;
    let root = &auth_server.root;
    let full = || async { root.put(put("b", "x")).await.err() };
    let status = eventually(Duration::from_secs(60), "the socket is full", full).await;
    assert_eq!(status.code(), Code::Unavailable);
    is_refused(root).await;
    // If each of these waited for the sink's deadline, they would need 100 s.
    soon("requests with the rule `best effort`", async {
        for _ in 0..20 {
            assert_eq!(value_of(root, "a").await, "");
            grant_lease(root, "best effort").await;
        }
    })
    .await;
    is_refused(root).await;
    // Once the socket is read, requests succeed again.
    let draining = std::thread::spawn(move || {
        let mut datagram = [0; 65_536];
        let mut seen = 0_usize;
        // Read until stopped, because the sink waits before it retries after a failure.
        while silent.recv(&mut datagram).unwrap() > 0 {
            seen += 1;
        }
        seen
    });
    let works = || async { root.put(put("a", "seen")).await.ok() };
    eventually(PATIENCE, "puts are taken again", works).await;
    drop(auth_server);
    let stop = UnixDatagram::unbound().unwrap().send_to(&[], &socket);
    stop.unwrap();
    assert!(draining.join().unwrap() > 0);
}

#[tokio::test]
async fn strict_delivery_needs_only_one_working_sink() {
    holdfast_only!();
    // The delay of a put that waits for a hanging sink. Its client would have timed out.
    const HANGS_FOR: Duration = Duration::from_secs(60);
    let folder = tempfile::tempdir().unwrap();
    let socket = folder.path().join("syslog");
    let _silent = UnixDatagram::bind(&socket).unwrap();
    let file = AuditFile::beside(folder.path());
    let rules = folder.path().join("rules.yaml");
    fs::write(&rules, STRICT_PUTS).unwrap();
    let options = ServerOptions::platform()
        .idle_neighbour()
        .flag(format!("{},syslog:{}", file.flag(), socket.display()))
        .flag(format!("--audit-rules-file={}", rules.display()))
        .flag(format!("--audit-deadline={}s", HANGS_FOR.as_secs()))
        .flag("--unsafe-no-fsync");
    let auth_server = AuthServer::start_with(options).await;
    for index in 0..600 {
        auth_server
            .root
            .put(put("a", &index.to_string()))
            .await
            .unwrap();
    }
    let recorded = file
        .records()
        .into_iter()
        .filter(|record| record["rpc"] == "KV/Put" && record["stage"] == "begin");
    assert_eq!(recorded.count(), 600);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn files_are_private_rotated_and_bounded() {
    holdfast_only!();
    let flags = [
        "--audit-file-max-bytes=1048576",
        "--audit-file-max-count=2",
        // No record may be lost while the disk is busy.
        "--audit-deadline=20s",
        "--unsafe-no-fsync",
    ];
    let mut audited = AuditedServer::start("", &flags).await;
    let files = |folder: &Path| -> Vec<_> {
        let entries = fs::read_dir(folder)
            .unwrap()
            .map(|entry| entry.unwrap().path());
        let ours = |path: &std::path::PathBuf| path.to_string_lossy().contains("audit.log");
        entries.filter(ours).filter(|path| !path.is_dir()).collect()
    };
    // Write until the oldest file is deleted, which takes about fifteen rounds.
    let oldest = audited.folder.path().join("audit.log.00000000000000000000");
    let mut rounds = 0;
    while files(audited.folder.path()).len() < 3 || oldest.exists() {
        rounds += 1;
        assert!(rounds <= 100, "{:?}", files(audited.folder.path()));
        let mut writers = tokio::task::JoinSet::new();
        for writer in 0..16 {
            let raw = audited.auth_server.root.clone();
            writers.spawn(async move {
                for index in 0..50 {
                    raw.put(put(&format!("w{writer}"), &index.to_string()))
                        .await
                        .unwrap();
                }
            });
        }
        writers.join_all().await;
    }
    audited.auth_server.server.terminate();
    let found = files(audited.folder.path());
    assert_eq!(found.len(), 3, "{found:?}");
    for path in &found {
        let metadata = fs::metadata(path).unwrap();
        assert_eq!(metadata.permissions().mode() & 0o777, 0o600, "{path:?}");
        // A file is rotated when it is full; records that are already queued are still written to
        // it.
        assert!(metadata.len() < 17 << 20, "{path:?}: {}", metadata.len());
    }
    let verdict = audited.file.verify(&["--closed"]);
    assert!(verdict.is_proven, "{verdict:?}");
    assert_eq!(verdict.report["files"], 3);
    assert_eq!(verdict.report["lost"], 0);
    // The verification knows that earlier files existed, because the chain does not start at 0.
    assert!(!verdict.report["first"].as_str().unwrap().starts_with("0:"));
    // A missing file is detected.
    let middle = found
        .iter()
        .filter(|path| **path != audited.file.0)
        .max()
        .unwrap();
    fs::remove_file(middle).unwrap();
    assert!(!audited.file.verify(&["--closed"]).is_intact());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_hash_chain_continues_across_restarts_and_sigkill() {
    holdfast_only!();
    let mut audited = AuditedServer::start(STRICT_PUTS, &[]).await;
    audited.auth_server.root.put(put("a", "1")).await.unwrap();
    audited.auth_server.server.terminate();
    let verdict = audited.file.verify(&["--closed"]);
    assert!(verdict.is_proven, "{verdict:?}");
    // A checkpoint is a signed position in the hash chain. The log must still contain this one
    // later.
    let known = verdict.report["last_checkpoint"]
        .as_str()
        .unwrap()
        .to_owned();
    audited.auth_server.server.restart();
    let raw = audited.auth_server.server.raw().await;
    let root = raw
        .login("root", holdfast_harness::ROOT_PASSWORD)
        .await
        .unwrap();
    // Kill the server during writes. Every acknowledged request must be in the log.
    let mut writers = tokio::task::JoinSet::new();
    for writer in 0..8 {
        let root = root.clone();
        writers.spawn(async move {
            let mut completed = 0_usize;
            while root.put(put(&format!("w{writer}"), "v")).await.is_ok() {
                completed += 1;
            }
            completed
        });
    }
    let some = || async {
        let recorded_count = audited.file.records().len();
        (recorded_count > 300).then_some(())
    };
    eventually(PATIENCE, "some hundred records", some).await;
    audited.auth_server.server.kill();
    let completed: usize = writers.join_all().await.into_iter().sum();
    let recorded_count = audited
        .file
        .records()
        .into_iter()
        .filter(|record| record["rpc"] == "KV/Put" && record["stage"] == "begin");
    let recorded_count = recorded_count.count();
    assert!(
        recorded_count >= completed,
        "{recorded_count} told, {completed} answered"
    );
    let verdict = audited.file.verify(&["--expect", &known]);
    assert!(verdict.is_intact(), "{verdict:?}");
    // The log was not closed, and the verification reports it.
    assert!(!audited.file.verify(&["--closed"]).is_intact());
    audited.auth_server.server.restart();
    let resumed = |line: &Value| line["type"] == "resumed";
    let recorded = audited
        .file
        .lines()
        .into_iter()
        .rfind(resumed)
        .expect("a line of the resumption");
    assert_eq!(recorded["was_stopped"], false, "{recorded}");
    let exit = audited.auth_server.server.terminate();
    assert!(
        exit.status.is_some_and(|status| status.success()),
        "{:?}",
        exit.status
    );
    let verdict = audited.file.verify(&["--closed", "--expect", &known]);
    assert!(verdict.is_proven, "{verdict:?}");
    // The block numbers have no gap across the restarts.
    let blocks = audited.file.blocks();
    assert!(
        blocks.iter().copied().eq(1..=blocks.len() as u64),
        "{blocks:?}"
    );
}

/// A copy of the log with these contents.
fn altered(folder: &Path, bytes: &[u8]) -> AuditFile {
    let copy = AuditFile(folder.join("copy.log"));
    fs::write(&copy.0, bytes).unwrap();
    copy
}

#[tokio::test]
async fn verification_detects_every_change_of_an_audit_file() {
    holdfast_only!();
    let mut audited = AuditedServer::start("rules:\n- level: keys\n", &[]).await;
    for index in 0..5 {
        audited
            .auth_server
            .root
            .put(put(&format!("k{index}"), "v"))
            .await
            .unwrap();
        audited.auth_server.root.range(get("a")).await.unwrap();
    }
    audited.auth_server.server.terminate();
    let verdict = audited.file.verify(&["--closed"]);
    assert!(verdict.is_proven, "{verdict:?}");
    let folder = tempfile::tempdir().unwrap();
    let keys = audited.file.0.with_file_name("audit-keys");
    let good = audited.file.bytes();
    let check = |bytes: &[u8], what: &str| {
        let verdict = altered(folder.path(), bytes).verify_with_keys(&keys, &["--closed"]);
        assert!(
            !verdict.is_proven && !verdict.is_intact(),
            "{what}: {verdict:?}"
        );
    };
    // An unchanged copy passes, so the failures below come from the changes.
    let copy = altered(folder.path(), &good).verify_with_keys(&keys, &["--closed"]);
    assert!(copy.is_proven, "{copy:?}");
    for at in (0..good.len()).step_by(good.len() / 150 + 1) {
        let mut changed = good.clone();
        changed[at] ^= 1;
        check(&changed, &format!("a bit of byte {at}"));
    }
    let lines: Vec<&[u8]> = good.split_inclusive(|byte| *byte == b'\n').collect();
    for at in 0..lines.len() {
        let without = [&lines[..at], &lines[at + 1..]].concat().concat();
        check(&without, &format!("line {at} taken out"));
        let twice = [&lines[..=at], &lines[at..]].concat().concat();
        check(&twice, &format!("line {at} twice"));
        if at + 1 < lines.len() {
            let mut swapped = lines.clone();
            swapped.swap(at, at + 1);
            check(
                &swapped.concat(),
                &format!("lines {at} and the next swapped"),
            );
        }
        if at > 0 && at + 1 < lines.len() {
            // A log truncated after a checkpoint or after the final record is detected only with a
            // later checkpoint from another source.
            let cut = lines[..at].concat();
            let known = verdict.report["last_checkpoint"].as_str().unwrap();
            let verdict =
                altered(folder.path(), &cut).verify_with_keys(&keys, &["--expect", known]);
            assert!(!verdict.is_intact(), "cut off at line {at}: {verdict:?}");
        }
    }
    let forged = b"{\"type\":\"rpc\",\"principal\":\"root\"}\n";
    check(&[&good[..], forged].concat(), "a line at the end");
    check(
        &[&lines[..3].concat()[..], forged, &lines[3..].concat()].concat(),
        "a line amid",
    );
    check(b"", "an empty file");
    // A valid log signed with an unknown key.
    let other = AuditedServer::start("", &[]).await;
    let verdict = other.file.verify_with_keys(&keys, &[]);
    assert!(!verdict.is_intact() && !verdict.is_proven, "{verdict:?}");
}

#[tokio::test]
async fn logs_that_others_could_write_or_that_are_no_files_are_refused() {
    holdfast_only!();
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("audit.log");
    let flag = AuditFile::beside(folder.path()).flag();
    for make in [
        |path: &Path| fs::create_dir(path).unwrap(),
        |path: &Path| std::os::unix::fs::symlink("/dev/null", path).unwrap(),
        |path: &Path| {
            let target = path.with_file_name("elsewhere");
            fs::write(&target, "not ours").unwrap();
            std::os::unix::fs::symlink(target, path).unwrap();
        },
    ] {
        make(&path);
        let exit = holdfast_harness::Server::refusal(ServerOptions::new().flag(flag.clone()));
        assert!(exit.failed() && exit.logged("audit.log"), "{exit:#?}");
        if path.is_dir() && !path.is_symlink() {
            fs::remove_dir(&path).unwrap();
        } else {
            fs::remove_file(&path).unwrap();
        }
    }
    let elsewhere = fs::read_to_string(folder.path().join("elsewhere"));
    assert_eq!(elsewhere.unwrap(), "not ours");
}
