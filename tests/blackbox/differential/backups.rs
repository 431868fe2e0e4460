//! Data moves from a real etcd to Holdfast and back, by snapshots and each side's own tools.

use super::interpreter::run;
use super::program::{Step, program};
use holdfast_harness::{
    Kind, ROOT_PASSWORD, Raw, RawWatch, Server, ServerOptions, holdfast_only, reference_etcd,
    require_program,
    security::{holdfastctl, snapshot},
    watch_key,
    wire::{IntoOp, always, get, put, put_leased, revision},
};
use holdfast_proto::etcdserverpb::{self as pb, alarm_request::AlarmAction};
use serde_json::Value;
use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

/// A real etcd with its tools.
struct Etcd(PathBuf);

impl Etcd {
    fn options(&self) -> ServerOptions {
        ServerOptions::etcd().binary(self.0.clone())
    }

    /// The program for snapshots. Before 3.5, there is only etcdctl.
    fn tool(&self) -> PathBuf {
        let etcdutl = Some(self.0.with_file_name("etcdutl")).filter(|path| path.is_file());
        etcdutl.unwrap_or_else(|| require_program("etcdctl"))
    }
}

/// Runs `program snapshot action file flags…`. Returns the output, or the errors if it fails.
fn tool(program: &Path, action: &str, file: &Path, flags: &[&str]) -> Result<String, String> {
    let mut command = Command::new(program);
    let ended = command.args(["snapshot", action]).arg(file).args(flags);
    let ended = ended.output().unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    match ended.status.success() {
        true => Ok(text(&ended.stdout)),
        false => Err(text(&ended.stderr)),
    }
}

/// Restores `file` into `data`, and starts a server there: Holdfast, unless `etcd` is given.
fn restored(etcd: Option<&Etcd>, file: &Path, data: &Path, flags: &[&str]) -> Server {
    let to = format!("--data-dir={}", data.display());
    let (program, options, flags) = match etcd {
        Some(etcd) => (etcd.tool(), etcd.options(), [&[&*to], flags].concat()),
        None => (
            holdfastctl(),
            ServerOptions::etcd(),
            [&[&*to, "--profile=etcd"], flags].concat(),
        ),
    };
    tool(&program, "restore", file, &flags).unwrap();
    Server::start_with(options.data(data.to_owned()))
}

/// Saves a snapshot, about which both tools must say the same.
async fn save(etcd: &Etcd, raw: &Raw, file: &Path) {
    fs::write(file, snapshot(raw).await).unwrap();
    let [ours, theirs] = [holdfastctl(), etcd.tool()].map(|program| {
        let output = tool(&program, "status", file, &["-w", "json"]).unwrap();
        serde_json::from_str::<Value>(&output).unwrap()
    });
    if etcd.tool().ends_with("etcdutl") {
        assert_eq!(ours, theirs);
    }
    // Older tools count the keys of all buckets, and have no version.
    for field in ["hash", "revision", "totalSize"] {
        assert_eq!(ours[field], theirs[field], "{field}");
    }
}

fn alarm(action: AlarmAction) -> pb::AlarmRequest {
    pb::AlarmRequest {
        action: action.into(),
        member_id: 7,
        alarm: pb::AlarmType::Nospace.into(),
    }
}

/// Adds what random programs lack: many keys, a long value, users, roles and an alarm.
async fn fill(raw: &Raw) {
    for first in (0..3_000).step_by(100) {
        let puts = (first..first + 100).map(|n| put(&format!("~{n}"), &"v".repeat(n % 700)).op());
        raw.txn(always(puts.collect())).await.unwrap();
    }
    raw.put(put("~long", &"v".repeat(1_000_000))).await.unwrap();
    let lease = pb::LeaseGrantRequest { id: -5, ttl: 900 };
    raw.grant(lease).await.unwrap();
    raw.put(put_leased("~leased", "", -5)).await.unwrap();
    raw.role_add("app").await.unwrap();
    let permissions = [
        (Kind::Read, "a", ""),
        (Kind::Write, "b", "c"),
        (Kind::Readwrite, "~", "\0"),
    ];
    raw.role_set("app", &permissions).await;
    raw.role_add("empty").await.unwrap();
    for (user, role) in [("root", "root"), ("ops", "root"), ("alice", "app")] {
        raw.user_add(user, ROOT_PASSWORD).await.unwrap();
        raw.user_grant_role(user, role).await.unwrap();
    }
    raw.user_add_without_password("bob").await.unwrap();
    raw.alarm(alarm(AlarmAction::Activate)).await.unwrap();
    raw.enable_auth().await.unwrap();
}

/// Everything that a client can find out, as lines to compare.
async fn observe(raw: &Raw) -> Vec<String> {
    let hash = raw.hash_kv(0).await.unwrap();
    let (compacted, current) = (hash.compact_revision.max(1), revision(&hash.header));
    let mut seen = vec![format!("revisions {compacted} to {current}")];
    // Older etcds hash the rows at the compacted revision differently.
    let is_old = std::env::var_os("ETCD_BIN").is_none();
    seen.extend((!is_old || compacted == 1).then(|| format!("hash {}", hash.hash)));
    for at in (compacted - 1).max(1)..=current {
        let request = pb::RangeRequest {
            range_end: if at == current { "\0" } else { "~" }.into(),
            revision: at,
            ..get("\0")
        };
        match raw.range(request).await {
            Ok(found) => seen.extend(found.kvs.iter().map(|row| format!("{at} {row:?}"))),
            Err(status) => seen.push(format!("{at} {}", status.message())),
        }
    }
    let history = pb::WatchCreateRequest {
        range_end: "\0".into(),
        start_revision: compacted + 1,
        ..watch_key("\0")
    };
    let (mut watch, _) = RawWatch::on(raw, history).await;
    let mut reached = compacted;
    while reached < current {
        for event in watch.next().await.events {
            reached = event.kv.as_ref().unwrap().mod_revision;
            seen.push(format!("{event:?}"));
        }
    }
    let mut leases = raw.leases().await.unwrap();
    leases.sort_unstable();
    for id in leases {
        let request = pb::LeaseTimeToLiveRequest { id, keys: true };
        let mut lease = raw.time_to_live(request).await.unwrap();
        lease.keys.sort();
        seen.push(format!("lease {id} {} {:?}", lease.granted_ttl, lease.keys));
    }
    for user in raw.user_list().await.unwrap() {
        seen.push(format!("{user} {:?}", raw.user_get(&user).await.unwrap()));
    }
    for role in raw.role_list().await.unwrap() {
        seen.push(format!("{role} {:?}", raw.role_get(&role).await.unwrap()));
    }
    let request = pb::AlarmRequest::default();
    seen.push(format!("{:?}", raw.alarm(request).await.unwrap().alarms));
    seen
}

async fn assert_observes(raw: &Raw, expected: &[String]) {
    let seen = observe(raw).await;
    for (seen, expected) in seen.iter().zip(expected) {
        assert!(seen == expected, "{seen:.300} instead of {expected:.300}");
    }
    assert_eq!(seen.len(), expected.len());
}

async fn login(server: &Server, user: &str) -> Raw {
    let raw = server.raw().await;
    assert!(raw.range(get("k")).await.is_err(), "authentication is off");
    raw.login(user, ROOT_PASSWORD).await.unwrap()
}

/// Runs `steps` on both servers, and panics at the first response that differs.
async fn agree(ours: &Server, theirs: &Server, steps: &[Step]) {
    if let Err(found) = run(ours, theirs, steps).await {
        panic!(
            "{:?}: {} instead of {}",
            steps[found.step], found.ours, found.theirs
        );
    }
}

/// A random program. `later` is for servers that have data before it begins.
fn steps(seed: u64, compacts: bool, later: bool) -> Vec<Step> {
    let mut steps = program(seed, 150);
    steps.retain(|step| match step {
        Step::Compact(_) => compacts,
        // Old etcds hash compacted rows differently, and `fill` adds a lease.
        Step::HashKv | Step::Leases => !later,
        // These find nothing that `observe` does not.
        Step::Watch(_) | Step::RangeStream(_) => false,
        _ => true,
    });
    steps
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd and etcdctl"]
async fn data_is_the_same_after_a_move_to_holdfast_and_back() {
    holdfast_only!();
    let etcd = Etcd(reference_etcd());
    for (seed, compacts) in [(1, false), (2, true)] {
        let folder = tempfile::tempdir().unwrap();
        let at = |name: &str| folder.path().join(name);
        let source = Server::start_with(etcd.options());
        agree(&Server::etcd(), &source, &steps(seed, compacts, false)).await;
        fill(&source.raw().await).await;
        let root = login(&source, "root").await;
        let expected = observe(&root).await;
        save(&etcd, &root, &at("of-etcd")).await;

        // A login replaces the user's hash by one that etcd cannot verify, so root does not log in.
        let ours = restored(None, &at("of-etcd"), &at("ours"), &[]);
        let ops = login(&ours, "ops").await;
        assert_observes(&ops, &expected).await;
        save(&etcd, &ops, &at("of-holdfast")).await;

        let theirs = restored(Some(&etcd), &at("of-holdfast"), &at("theirs"), &[]);
        let root = login(&theirs, "root").await;
        assert_observes(&root, &expected).await;

        // Both continue alike, and etcd's writes leave the file that Holdfast has built intact.
        for raw in [&ops, &root] {
            raw.alarm(alarm(AlarmAction::Deactivate)).await.unwrap();
            raw.user_delete("alice").await.unwrap();
            raw.disable_auth().await.unwrap();
        }
        agree(&ours, &theirs, &steps(seed + 2, true, true)).await;
        let raw = theirs.raw().await;
        raw.put(put("last", "")).await.unwrap();
        save(&etcd, &raw, &at("changed")).await;
        // Holdfast's own buckets in that file still have alice, and authentication on.
        let again = restored(None, &at("changed"), &at("again"), &[]);
        let without_hash =
            |lines: Vec<String>| lines.into_iter().filter(|l| !l.starts_with("hash"));
        let (seen, expected) = (observe(&again.raw().await).await, observe(&raw).await);
        assert!(without_hash(seen).eq(without_hash(expected)));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd and etcdctl"]
async fn the_directory_of_an_etcd_is_restored_only_after_a_clean_shutdown() {
    holdfast_only!();
    let etcd = Etcd(reference_etcd());
    let folder = tempfile::tempdir().unwrap();
    // Its database gets no writes before the shutdown.
    let options = etcd.options().flag("--backend-batch-interval=1h");
    let mut source = Server::start_with(options);
    let refusal = |source: &Server| {
        let to = format!("--data-dir={}", folder.path().join("data").display());
        let output = tool(&holdfastctl(), "restore", &source.data_dir(), &[&to]).unwrap_err();
        assert!(!folder.path().join("data").exists(), "{output}");
        output
    };
    source.raw().await.put(put("k", "v")).await.unwrap();
    assert!(refusal(&source).contains("an etcd is using this data"));
    source.kill();
    let output = refusal(&source);
    assert!(
        output.contains("may not have shut down cleanly"),
        "{output}"
    );

    source.restart();
    source.raw().await.put(put("k", "w")).await.unwrap();
    let expected = observe(&source.raw().await).await;
    source.terminate();
    let ours = restored(None, &source.data_dir(), &folder.path().join("data"), &[]);
    assert_observes(&ours.raw().await, &expected).await;

    let database = source.data_dir().join("member/snap/db");
    let output = tool(&holdfastctl(), "verify", &database, &[]).unwrap_err();
    assert!(output.contains("no SHA-256"), "{output}");
    tool(&holdfastctl(), "verify", &database, &["--skip-hash-check"]).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd and etcdctl"]
async fn a_raised_revision_is_compacted_and_survives_the_way_to_etcd() {
    holdfast_only!();
    let etcd = Etcd(reference_etcd());
    let folder = tempfile::tempdir().unwrap();
    let at = |name: &str| folder.path().join(name);
    let source = Server::etcd();
    source.raw().await.put(put("k", "v")).await.unwrap();
    save(&etcd, &source.raw().await, &at("first")).await;
    let output = tool(
        &holdfastctl(),
        "restore",
        &at("first"),
        &["--bump-revision=5"],
    )
    .unwrap_err();
    assert!(output.contains("--mark-compacted"), "{output}");

    let flags = ["--bump-revision=1000", "--mark-compacted"];
    let ours = restored(None, &at("first"), &at("ours"), &flags);
    save(&etcd, &ours.raw().await, &at("second")).await;
    let theirs = restored(Some(&etcd), &at("second"), &at("theirs"), &[]);
    for server in [ours, theirs] {
        let raw = server.raw().await;
        assert_eq!(
            revision(&raw.put(put("k", "w")).await.unwrap().header),
            1_003
        );
        assert_eq!(raw.range(get("k")).await.unwrap().kvs[0].version, 2);
        let lost = pb::WatchCreateRequest {
            start_revision: 500,
            ..watch_key("k")
        };
        let (mut watch, _) = RawWatch::on(&raw, lost).await;
        assert_eq!(watch.next().await.compact_revision, 1_002);
    }
}
