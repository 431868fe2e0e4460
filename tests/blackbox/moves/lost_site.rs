//! `restore site` brings the tenants of a lost cluster into one that runs. The newest state of an
//! archive serves at once, and all other states arrive suspended.

use super::{
    archive::{Archive, Files, backed_up_pair},
    backups::next_second,
    client::Client,
    gate::{Rule, record},
    revocations::{assert_revoked, create_acme, root_of, run},
    side::{Side, pair_with, succeeds},
};
use holdfast_certs::{CaCertificate, Issued};
use holdfast_doubles::TestCa;
use holdfast_harness::{
    PATIENCE, Raw, RawWatch, Running,
    access::serial,
    cluster::{ClusterOptions, Tenant},
    eventually, holdfast_only, watch_prefix,
    wire::{get, put, revision},
};
use holdfast_proto::etcdserverpb::WatchCreateRequest;
use std::{future::ready, process::Command, time::SystemTime};

const NOT_NEWEST: &str = "this is not known to be the newest state";

/// Expects success or failure, with `text` in either output. Returns both outputs.
#[track_caller]
fn assert_ends(mut command: Command, is_success: bool, text: &str) -> String {
    let ended = command.output().unwrap();
    let output = String::from_utf8([ended.stdout, ended.stderr].concat()).unwrap();
    assert!(
        ended.status.success() == is_success && output.contains(text),
        "expected {text:?} and success {is_success}: {output}"
    );
    output
}

#[track_caller]
fn assert_restores(target: &Side, flags: &str, text: &str) -> String {
    assert_ends(target.restore_site(flags), true, text)
}

#[track_caller]
fn assert_refused(target: &Side, flags: &str, text: &str) -> String {
    assert_ends(target.restore_site(flags), false, text)
}

/// Asserts that a watch which resumes after revision `seen` is cancelled as compacted.
async fn assert_must_list_again(root: &Raw, seen: i64) {
    let resumed = WatchCreateRequest {
        start_revision: seen + 1,
        ..watch_prefix("k")
    };
    let ended = RawWatch::on(root, resumed).await.0.next().await;
    assert!(ended.canceled && ended.compact_revision > seen, "{ended:?}");
}

async fn revoke(root: &Raw, leaked: &Issued) {
    let serials = vec![serial(&leaked.serial_hex)];
    root.revoke_credentials(serials).await.unwrap();
}

async fn assert_leaked_is_refused(side: &Side, member: usize, leaked: &Issued) {
    let thief = Client::new(side, member, leaked).connect().await.unwrap();
    assert_revoked(thief.range(get("k")).await);
}

/// Restores `acme`, which must arrive suspended for this reason, with exactly this CA and these
/// revocations. Resumes it, and returns a connection of its root.
async fn restore_suspended(
    target: &Side,
    flags: &str,
    reason: &str,
    (ca, revoked): (&TestCa, &[&Issued]),
) -> Box<Raw> {
    let flags = format!("{flags} --accept=backup --tenant=acme");
    let output = assert_restores(target, &flags, &format!("It arrives suspended: {reason}"));
    let parsed = CaCertificate::parse_all(ca.cert_pem().as_bytes(), SystemTime::now()).unwrap();
    let mut expected = vec![
        format!("CA with the key {}", hex::encode(parsed[0].key_sha256)),
        format!("Revocations: {}\n", revoked.len()),
        "tenant resume acme".to_owned(),
    ];
    let serials = revoked
        .iter()
        .map(|it| it.serial_hex.trim_start_matches('0'));
    expected.extend(serials.map(str::to_owned));
    assert!(
        expected.iter().all(|it| output.contains(it)),
        "{expected:?}: {output}"
    );
    let record = target.run(Tenant::Default, "tenant get acme -w json");
    assert_eq!(record.matches("BEGIN CERTIFICATE").count(), 1);

    let owner = Client::new(target, 0, &root_of(ca));
    eventually(PATIENCE, "a read fails as suspended", async || {
        let status = owner
            .connect()
            .await
            .ok()?
            .range(get("k"))
            .await
            .unwrap_err();
        status
            .message()
            .contains("the tenant is suspended")
            .then_some(())
    })
    .await;
    target.run(Tenant::Default, "tenant resume acme");
    let root = owner.wait_accepted().await;
    root.put(put("resumed", "")).await.unwrap();
    // The earlier ones may be of a replaced CA.
    if let Some(leaked) = revoked.last() {
        assert_leaked_is_refused(target, 0, leaked).await;
    }
    root
}

/// A source with this archive and the tenant `acme`, a target without backups, and acme's CA.
async fn acme_pair(archive: &Archive) -> (Side, Side, TestCa) {
    let (source, target) = Box::pin(pair_with(1, archive.options(), ClusterOptions::new())).await;
    let ca = TestCa::new("acme").unwrap();
    create_acme(&source, &ca).await;
    (source, target, ca)
}

/// The flag `--at` for a second that the archive has, after all earlier and before all later
/// changes.
async fn covered_second(archive: &Archive, source: &Side) -> String {
    archive.wait_current(source).await;
    let at = format!("--at={}", next_second());
    archive.wait_current(source).await;
    at
}

/// Makes a new CA the only one of the owner's tenant.
fn replace_ca(side: &Side, owner: &Client) -> TestCa {
    let ca = TestCa::new("next").unwrap();
    ca.itself().write(&side.path(""), "next").unwrap();
    run(
        owner,
        "tenant set-client-ca next.crt --ca-key=next.key --force",
    );
    ca
}

fn uid_of(side: &Side, name: &str) -> String {
    let described = side.run(Tenant::Default, &format!("tenant get {name}"));
    let mut words = described.split_whitespace();
    let is_uid = |word: &&str| {
        word.len() >= 32 && word.chars().all(|it| it == '-' || it.is_ascii_hexdigit())
    };
    words.find(is_uid).unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "waits until an archive is silent"]
async fn old_certificates_work_and_watchers_list_again_after_an_interrupted_restore() {
    holdfast_only!();
    let [archive, own] = <[Archive; 2]>::default();
    let (fleet, ca) = (TestCa::new("fleet").unwrap(), TestCa::new("acme").unwrap());
    let mut source = Box::pin(Side::start(1, archive.options(), &[&fleet])).await;
    let mut target = Box::pin(Side::start(3, own.options(), &[&fleet])).await;
    create_acme(&source, &ca).await;
    let (owner, leaked, value) = (root_of(&ca), root_of(&ca), "v".repeat(300_000));
    let root = Client::new(&source, 0, &owner).wait_accepted().await;
    revoke(&root, &leaked).await;
    for number in 0..12 {
        root.put(put(&format!("k{}", number % 8), &value))
            .await
            .unwrap();
    }
    archive.wait_current(&source).await;
    let seen = revision(&root.put(put("late", "")).await.unwrap().header);
    source.cluster.kill(0);
    let (files, restore) = (archive.files(), archive.command("--tenant=acme"));

    let stall = async |target: &Side| {
        target.gate.set(Rule::CloseAfterBytes(1 << 20)).await;
        let command = Running::start(&mut target.restore_site(&restore));
        target.gate.wait_closed().await;
        command
    };
    // The first run is interrupted, and the second loses the target's leader.
    let mut first = stall(&target).await;
    rustix::process::kill_process(
        rustix::process::Pid::from_child(&first.process),
        rustix::process::Signal::TERM,
    )
    .unwrap();
    assert!(!first.process.wait().unwrap().success());
    Box::pin(target.cluster.lead(0)).await;
    let second = stall(&target).await;
    target.cluster.kill(0);
    target.gate.set(Rule::Open).await;
    succeeds(second).await;
    target.cluster.restart(0);
    target.serves().await;

    for member in 0..3 {
        let root = Client::new(&target, member, &owner).wait_accepted().await;
        assert_eq!(root.range(get("k3")).await.unwrap().kvs[0].value, value);
        assert_must_list_again(&root, seen).await;
        assert_leaked_is_refused(&target, member, &leaked).await;
    }
    // A repeated restore does not overwrite later writes.
    let client = Client::new(&target, 1, &owner);
    run(&client, "put k3 changed");
    assert_restores(&target, &restore, "has a tenant with its UID");
    assert!(run(&client, "get k3").contains("changed"));
    let records = client.ctl("tenant audit -w json").output().unwrap().stdout;
    assert!(
        String::from_utf8(records)
            .unwrap()
            .contains("was restored from the backup")
    );
    assert!(archive.files() == files, "the archive has changed");
    own.wait_current(&target).await;
    target.run(Tenant::Default, &own.command("backup verify --tenant=acme"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "waits until an archive is silent"]
async fn a_platform_administrator_without_the_keys_gets_no_tenant() {
    holdfast_only!();
    // The target has the same backup key, and must not use it for the caller.
    let archive = Archive::default();
    let options = ClusterOptions::new().flag(archive.key());
    let (mut source, target) = Box::pin(pair_with(1, archive.options(), options)).await;
    source.run(Tenant::Default, "tenant create trusting");
    archive.wait_current(&source).await;
    source.cluster.kill(0);
    let restore = archive.command("--accept=backup");

    // The caller needs the backup key.
    let other = Archive::default();
    for key in [String::new(), other.key()] {
        assert_refused(&target, &format!("{} {key}", archive.url()), "encrypted");
    }
    // The caller also needs a fleet certificate. Otherwise a forged backup could take the place of
    // a tenant, and get its clients' writes.
    let certificates = target.cluster.certificates();
    let [_, cert, key] = certificates.client_flags(Tenant::Default, "root");
    for credentials in [String::new(), format!("{cert} {key}")] {
        let command = target.restore_site_as(&credentials, &restore);
        assert_ends(command, false, "a certificate of that CA");
    }
    assert!(record(&target.admin()).await.is_none());

    // The consent to one platform's CA does not pass to another.
    let trusting = format!("{restore} --tenant=trusting");
    assert_refused(&target, &trusting, "lock-out");
    assert_refused(
        &target,
        &format!("{trusting} --source-ca-file=ca.crt"),
        "lock-out",
    );
    let same = format!(
        "{trusting} --source-ca-file={}",
        certificates.client_ca_file().display()
    );
    assert_restores(&target, &same, "trusting: restored");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "waits until an archive is silent"]
async fn a_running_source_stops_the_restore_but_a_damaged_tenant_or_a_taken_name_fails_alone() {
    holdfast_only!();
    let archives = <[Archive; 2]>::default();
    let ((mut source, target), archive) = (backed_up_pair(&archives).await, &archives[0]);
    for name in ["damaged", "taken"] {
        source.run(
            Tenant::Default,
            &format!("tenant create {name} --out={name}"),
        );
    }
    target.run(Tenant::Default, "tenant create taken");
    archive.wait_current(&source).await;
    let ca = source.cluster.certificates().client_ca_file();
    let restore = archive.command(&format!("--source-ca-file={}", ca.display()));
    assert_refused(&target, &restore, "the source is not gone");
    let damaged = uid_of(&source, "damaged");
    source.cluster.kill(0);
    let output = assert_restores(&target, &format!("{restore} --dry-run"), "a dry run");
    assert!(output.contains("Tenant inside: revision"), "{output}");
    assert!(record(&target.admin()).await.is_none());

    archive.damage_tenant(&damaged, &Files::new());
    let all = format!("{restore} --tenant=damaged,inside,taken");
    assert_refused(
        &target,
        &format!("{all} --dry-run"),
        "not restored: damaged.",
    );
    assert_refused(&target, &all, "not restored: damaged, taken.");
    assert_restores(
        &target,
        &format!("{restore} --tenant=taken --new-name=free"),
        "free: restored",
    );
    // A second restore from the same archive repeats no revision of the first.
    target.serves().await;
    let seen = revision(&target.root().put(put("k", "")).await.unwrap().header);
    target.remove_tenant().await;
    assert_restores(
        &target,
        &format!("{restore} --tenant=inside"),
        "inside: restored",
    );
    target.serves().await;
    assert_must_list_again(&Box::new(target.root()), seen).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "waits for the next upload"]
async fn a_running_source_with_a_long_interval_stops_the_restore() {
    holdfast_only!();
    let archive = Archive::default();
    let options = archive.options().flag("--backup-interval=20s");
    let (_source, target) = Box::pin(pair_with(1, options, ClusterOptions::new())).await;
    let restore = archive.command("--tenant=inside");
    eventually(6 * PATIENCE, "the tenant has a backup", async || {
        let mut dry_run = target.restore_site(&format!("{restore} --dry-run"));
        dry_run.output().unwrap().status.success().then_some(())
    })
    .await;
    assert_refused(&target, &restore, "the source is not gone");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "waits until an archive is silent"]
async fn a_moving_tenant_a_named_deleted_tenant_and_a_snapshot_file_arrive_suspended() {
    holdfast_only!();
    let archive = Archive::default();
    let (mut source, target, ca) = Box::pin(acme_pair(&archive)).await;
    let (owner, leaked) = (Client::new(&source, 0, &root_of(&ca)), root_of(&ca));
    revoke(&*owner.wait_accepted().await, &leaked).await;
    let file = source.path("all.db").display().to_string();
    source.run(Tenant::Default, &format!("snapshot save {file}"));
    let flags = format!("{file} {}", archive.key());
    restore_suspended(
        &target,
        &flags,
        "a snapshot file lacks later",
        (&ca, &[&leaked]),
    )
    .await;
    target.erase("acme").await;

    source.run(Tenant::Default, "tenant delete acme --force");
    succeeds(source.order(&format!("{} --hold --accept=backup", target.to()))).await;
    archive.wait_current(&source).await;
    source.cluster.kill(0);
    let restore = archive.command("--accept=backup");
    let output = assert_restores(&target, &format!("{restore} --dry-run"), "acme: deleted;");
    assert!(!output.contains("acme: revision"), "{output}");
    restore_suspended(
        &target,
        &archive.command(""),
        "it was deleted",
        (&ca, &[&leaked]),
    )
    .await;

    let platform_ca = source.cluster.certificates().client_ca_file();
    let moving = format!(
        "{restore} --tenant=inside --source-ca-file={}",
        platform_ca.display()
    );
    assert_restores(&target, &moving, "It arrives suspended: it was moving");
    target.refuses().await;
    target.run(Tenant::Default, "tenant resume inside");
    target.serves().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "waits until an archive is silent"]
async fn an_earlier_second_arrives_suspended_with_the_last_readable_cas_and_revocations() {
    holdfast_only!();
    let archive = Archive::default();
    let (mut source, target, old_ca) = Box::pin(acme_pair(&archive)).await;
    let mut owner = Client::new(&source, 0, &root_of(&old_ca));
    owner
        .wait_accepted()
        .await
        .put(put("k", "early"))
        .await
        .unwrap();
    let restore = archive.command(&covered_second(&archive, &source).await);

    // The archive has two later states of CAs and revocations, and the last one is damaged below.
    let mut states = Vec::new();
    for _ in 0..2 {
        let ca = replace_ca(&source, &owner);
        owner = Client::new(&source, 0, &root_of(&ca));
        let (root, leaked) = (owner.wait_accepted().await, root_of(&ca));
        root.put(put("k", "late")).await.unwrap();
        revoke(&root, &leaked).await;
        archive.wait_current(&source).await;
        source.cluster.pause(0);
        states.push((ca, leaked, archive.files()));
        if states.len() == 1 {
            archive.renew(&mut source);
            archive.wait_current(&source).await;
        } else {
            source.cluster.resume(0);
        }
    }
    let [(ca, leaked, intact), (last_ca, last_leaked, _)] = &states[..] else {
        unreachable!()
    };
    let uid = uid_of(&source, "acme");
    source.cluster.kill(0);
    let flags = format!("{restore} --accept=backup --tenant=acme --dry-run");
    let root = restore_suspended(
        &target,
        &restore,
        NOT_NEWEST,
        (last_ca, &[leaked, last_leaked]),
    )
    .await;
    assert_eq!(root.range(get("k")).await.unwrap().kvs[0].value, "early");
    target.erase("acme").await;

    archive.damage_tenant(&uid, intact);
    archive.damage_tenant_list(intact);
    assert_refused(&target, &archive.command(""), "give an earlier --at");
    assert_restores(
        &target,
        &flags,
        "the list of tenants at the end of the timeline cannot be read",
    );
    let reason = "its revocations at the end of the timeline cannot be read";
    restore_suspended(&target, &restore, reason, (ca, &[leaked])).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "waits until an archive is silent"]
async fn an_earlier_second_shows_later_moves_and_deletions_and_refuses_a_name_that_has_passed_on() {
    holdfast_only!();
    let archive = Archive::default();
    let (mut source, target, ca) = Box::pin(acme_pair(&archive)).await;
    for name in ["red", "blue"] {
        source.run(Tenant::Default, &format!("tenant create {name}"));
    }
    let at = covered_second(&archive, &source).await;
    source.run(Tenant::Default, "tenant rename red retired");
    source.run(Tenant::Default, "tenant rename blue red");
    succeeds(source.order(&format!("{} --accept=backup", target.to()))).await;
    source.erase("acme").await;
    archive.wait_current(&source).await;
    source.cluster.kill(0);

    let dry_run = archive.command("--dry-run");
    let output = assert_restores(&target, &dry_run, "Tenant inside: moved to another cluster");
    assert!(
        !output.contains("acme") && !output.contains("suspended"),
        "{output}"
    );
    let earlier = format!("{dry_run} {at}");
    let moved = "It arrives suspended: it was moved to another cluster later";
    assert_restores(&target, &format!("{earlier} --tenant=inside"), moved);
    assert_refused(
        &target,
        &format!("{earlier} --tenant=red"),
        "Give one of these UIDs",
    );
    assert_restores(
        &target,
        &format!("{earlier} --tenant=blue,retired"),
        "Tenant red: revision",
    );
    restore_suspended(
        &target,
        &archive.command(&at),
        "it is deleted at the end",
        (&ca, &[]),
    )
    .await;

    // Without the list of tenants, nothing shows who had a name at that second.
    archive.damage_tenant_list(&Files::new());
    let verify = archive.command(&format!("backup verify --tenant=red {at}"));
    assert_ends(
        target.ctl(Tenant::Default, &verify),
        true,
        "may have had that name",
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "waits until an archive is silent"]
async fn only_the_newest_timeline_serves_at_once_and_an_earlier_one_gets_later_revocations() {
    holdfast_only!();
    let archive = Archive::default();
    let (mut source, target, ca) = Box::pin(acme_pair(&archive)).await;
    let [leaked_first, leaked_second] = [(); 2].map(|()| root_of(&ca));
    let owner = Client::new(&source, 0, &root_of(&ca));
    let at = covered_second(&archive, &source).await;
    revoke(&*owner.wait_accepted().await, &leaked_first).await;
    archive.wait_current(&source).await;
    let [first] = <[_; 1]>::try_from(archive.timelines()).unwrap();

    // The second timeline continues the first, with another revocation and another CA.
    source.restore(&archive.command(&format!("restore cluster {at}")));
    let root = owner.wait_accepted().await;
    assert_leaked_is_refused(&source, 0, &leaked_first).await;
    revoke(&root, &leaked_second).await;
    replace_ca(&source, &owner);
    archive.wait_current(&source).await;
    source.cluster.kill(0);
    let earlier = archive.command(&format!("--timeline={first}"));
    let reason = "it has other CAs";
    let leaked = [&leaked_first, &leaked_second];
    let root = restore_suspended(&target, &earlier, reason, (&ca, &leaked)).await;
    let seen = root.revision().await;
    assert_leaked_is_refused(&target, 0, &leaked_second).await;
    target.erase("acme").await;

    // An unrelated cluster takes over the archive, and has another tenant with the same name.
    let (older, ca) = (archive.timelines(), TestCa::new("unrelated").unwrap());
    let mut unrelated = Box::pin(Side::start(1, archive.options(), &[&ca])).await;
    create_acme(&unrelated, &ca).await;
    let find_new = || {
        ready(
            archive
                .timelines()
                .into_iter()
                .find(|id| !older.contains(id)),
        )
    };
    let newest = format!(
        "--timeline={}",
        eventually(3 * PATIENCE, "a timeline begins", find_new).await
    );
    archive.wait_current_with(&unrelated, &newest).await;
    unrelated.cluster.kill(0);
    let restore = archive.command("--accept=backup --tenant=acme");
    assert_refused(&target, &restore, "--timeline");
    let output = assert_restores(&target, &format!("{restore} {newest}"), "acme: restored");
    assert!(!output.contains("suspended"), "{output}");
    let root = Client::new(&target, 0, &root_of(&ca)).wait_accepted().await;
    assert_must_list_again(&root, seen).await;
}
