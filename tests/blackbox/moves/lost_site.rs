//! `backup restore-into` brings the tenants of a lost cluster into one that runs.

use super::{
    archive::{Archive, backed_up_pair},
    backups::next_second,
    client::Client,
    gate::{Rule, record},
    revocations::{assert_revoked, create_acme, root_of, run},
    side::{Side, succeeds},
};
use holdfast_certs::Issued;
use holdfast_doubles::TestCa;
use holdfast_harness::{
    PATIENCE, Raw, RawWatch, Running,
    access::serial,
    cluster::{ClusterOptions, Tenant},
    eventually, holdfast_only, outcome, watch_prefix,
    wire::{get, put, revision},
};
use holdfast_proto::etcdserverpb::WatchCreateRequest;
use std::fs;

/// Expects a failure, with `text` in either output.
#[track_caller]
fn assert_refused(target: &Side, arguments: &str, text: &str) {
    let ended = target.ctl(Tenant::Default, arguments).output().unwrap();
    let output = String::from_utf8([ended.stdout, ended.stderr].concat()).unwrap();
    assert!(!ended.status.success() && output.contains(text), "{output}");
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
    root.revoke_credentials(vec![serial(&leaked.serial_hex)])
        .await
        .unwrap();
    for number in 0..12 {
        root.put(put(&format!("k{}", number % 8), &value))
            .await
            .unwrap();
    }
    archive.wait_current(&source).await;
    let seen = revision(&root.put(put("late", "")).await.unwrap().header);
    source.cluster.kill(0);
    let (files, restore) = (
        archive.files(),
        archive.restore_into(&target) + " --tenant=acme",
    );

    let stall = async |target: &Side| {
        target.gate.set(Rule::CloseAfterBytes(1 << 20)).await;
        let command = Running::start(&mut target.ctl(Tenant::Default, &restore));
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
        let thief = Client::new(&target, member, &leaked)
            .connect()
            .await
            .unwrap();
        assert_revoked(thief.range(get("k3")).await);
    }
    // A repeated restore does not overwrite later writes.
    let client = Client::new(&target, 1, &owner);
    run(&client, "put k3 changed");
    assert!(
        target
            .run(Tenant::Default, &restore)
            .contains("has it already")
    );
    assert!(run(&client, "get k3").contains("changed"));
    let records = client.ctl("tenant audit -w json").output().unwrap().stdout;
    assert!(
        String::from_utf8(records)
            .unwrap()
            .contains("was restored from the backup")
    );
    assert!(archive.files() == files, "the archive has changed");
    own.wait_current(&target).await;
    target.run(Tenant::Default, &own.command("verify --tenant=acme"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "waits until an archive is silent"]
async fn a_platform_administrator_without_the_keys_gets_no_tenant() {
    holdfast_only!();
    // The target has the same backup key, and must not use it for the caller.
    let (archive, fleet) = (Archive::default(), TestCa::new("fleet").unwrap());
    let mut source = Box::pin(Side::start(1, archive.options(), &[&fleet])).await;
    source.run(Tenant::Default, "tenant create trusting");
    archive.wait_current(&source).await;
    source.cluster.kill(0);
    let options = ClusterOptions::new().flag(archive.key());
    let target = Box::pin(Side::start(1, options, &[&fleet])).await;
    target.remove_tenant().await;
    let restore = archive.restore_into(&target) + " --accept=backup";

    // The caller needs the backup key.
    fs::write(target.path("guessed.key"), "1a".repeat(32)).unwrap();
    fs::set_permissions(
        target.path("guessed.key"),
        std::os::unix::fs::PermissionsExt::from_mode(0o600),
    )
    .unwrap();
    for key in ["", " --backup-key-file=guessed.key"] {
        assert_refused(
            &target,
            &restore.replace(&format!(" {}", archive.key()), key),
            "encrypted",
        );
    }
    // The caller also needs a fleet certificate. Otherwise a forged backup could take the place of
    // a tenant, and get its clients' writes.
    let [_, cert, key] = target
        .cluster
        .certificates()
        .client_flags(Tenant::Default, "root");
    let as_administrator = restore
        .replace("=fleet.crt", &cert["--cert".len()..])
        .replace("=fleet.key", &key["--key".len()..]);
    assert_refused(&target, &as_administrator, "certificate");
    assert!(record(&target.admin()).await.is_none());

    // The consent to one platform's CA does not pass to another.
    TestCa::new("lost platform")
        .unwrap()
        .write_cert(&target.path(""), "lost")
        .unwrap();
    let trusting = format!("{restore} --tenant=trusting");
    assert_refused(&target, &trusting, "lock-out");
    assert_refused(
        &target,
        &format!("{trusting} --source-ca-file=lost.crt"),
        "lock-out",
    );
    let same = target.cluster.certificates().client_ca_file();
    target.run(
        Tenant::Default,
        &format!("{trusting} --source-ca-file={}", same.display()),
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "waits until an archive is silent"]
async fn a_running_source_stops_the_restore_but_a_damaged_or_moving_tenant_fails_alone() {
    holdfast_only!();
    let archives = <[Archive; 2]>::default();
    let ((mut source, target), archive) = (backed_up_pair(&archives).await, &archives[0]);
    for name in ["damaged", "sound", "taken"] {
        source.run(
            Tenant::Default,
            &format!("tenant create {name} --out={name}"),
        );
    }
    target.run(Tenant::Default, "tenant create taken");
    source.hold_for(&target).await;
    archive.wait_current(&source).await;
    let ca = source.cluster.certificates().client_ca_file();
    let restore = format!(
        "{} --source-ca-file={}",
        archive.restore_into(&target),
        ca.display()
    );
    assert_refused(
        &target,
        &restore.replace(" --source-is-gone", ""),
        "state that",
    );
    assert_refused(&target, &restore, "the source is not gone");
    let described = source.run(Tenant::Default, "tenant get damaged");
    source.cluster.kill(0);
    let is_uid =
        |part: &std::ffi::OsStr| part.len() >= 32 && described.contains(part.to_str().unwrap());
    for path in archive
        .files()
        .keys()
        .filter(|path| path.iter().any(is_uid))
    {
        fs::write(path, "damaged").unwrap();
    }

    // Only `sound` arrives: `inside` was moving, and the target has another tenant named `taken`.
    let all = format!("{restore} --tenant=damaged,inside,taken,sound");
    assert_refused(&target, &all, "not restored: damaged, inside, taken.");
    target.run(Tenant::Default, "tenant get sound");
    target.run(
        Tenant::Default,
        &format!("{restore} --tenant=taken --new-name=free"),
    );
    // A second restore from the same archive repeats no revision of the first.
    let mut seen = 1;
    for _ in 0..2 {
        target.run(
            Tenant::Default,
            &format!("{restore} --tenant=inside --force"),
        );
        target.serves().await;
        let root = Box::new(target.root());
        assert_must_list_again(&root, seen).await;
        seen = revision(&root.put(put("k", "")).await.unwrap().header);
        target.remove_tenant().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "waits until an archive is silent"]
async fn an_earlier_state_or_a_repetition_revives_no_certificate_and_no_moved_tenant() {
    holdfast_only!();
    let (archive, fleet, ca) = (
        Archive::default(),
        TestCa::new("fleet").unwrap(),
        TestCa::new("acme").unwrap(),
    );
    let mut source = Box::pin(Side::start(1, archive.options(), &[&fleet])).await;
    let target = Box::pin(Side::start(1, ClusterOptions::new(), &[&fleet])).await;
    let third = Box::pin(Side::start(1, ClusterOptions::new(), &[&fleet])).await;
    create_acme(&source, &ca).await;
    source.run(Tenant::Default, "tenant create left --out=left");
    let next_ca = TestCa::new("next").unwrap();
    next_ca.itself().write(&source.path(""), "next").unwrap();
    let (owner, leaked) = (root_of(&next_ca), root_of(&next_ca));
    let client = Client::new(&source, 0, &root_of(&ca));
    let root = client.wait_accepted().await;
    run(&client, "lease grant 9000");
    run(&client, "lease grant 9000");
    source.run(Tenant::Default, "tenant update acme --limit=leases=1");
    archive.wait_current(&source).await;
    let restore = format!(
        "{} --accept=backup --at={}",
        archive.restore_into(&target),
        next_second()
    );
    archive.wait_current(&source).await;
    // The revocation, the new CA and the move come after the restored time, but must hold.
    root.revoke_credentials(vec![serial(&leaked.serial_hex)])
        .await
        .unwrap();
    run(
        &client,
        "tenant set-client-ca next.crt --ca-key=next.key --force",
    );
    succeeds(source.order_for("left", &format!("{} --accept=backup", third.to()))).await;
    archive.wait_current(&source).await;
    source.cluster.kill(0);

    assert_refused(
        &target,
        &format!("{restore} --tenant=acme,left"),
        "not restored: left.",
    );
    Client::new(&target, 0, &owner).wait_accepted().await;
    let thief = Client::new(&target, 0, &leaked).connect().await.unwrap();
    assert_revoked(thief.range(get("k")).await);
    let record = target.run(Tenant::Default, "tenant get acme -w json");
    assert_eq!(record.matches("BEGIN CERTIFICATE").count(), 1);
    // After `acme` has moved on, a repeated restore must not create a second copy.
    target.run(Tenant::Default, "tenant update acme --limit=leases=2");
    succeeds(target.order_for("acme", &third.to())).await;
    assert_refused(
        &target,
        &format!("{restore} --tenant=acme"),
        "has moved from here",
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "waits until an archive is silent"]
async fn a_state_of_an_earlier_timeline_revives_no_ca_and_no_certificate() {
    holdfast_only!();
    let archive = Archive::default();
    let [fleet, stolen_ca, ca] = ["fleet", "stolen", "next"].map(|name| TestCa::new(name).unwrap());
    let mut source = Box::pin(Side::start(1, archive.options(), &[&fleet])).await;
    let target = Box::pin(Side::start(1, ClusterOptions::new(), &[&fleet])).await;
    create_acme(&source, &stolen_ca).await;
    let [owner, leaked_early, leaked_late] = [(); 3].map(|()| root_of(&ca));
    let revoke = async |source: &Side, leaked: &Issued| {
        let client = Client::new(source, 0, &root_of(&stolen_ca));
        let serials = vec![serial(&leaked.serial_hex)];
        let root = client.wait_accepted().await;
        root.revoke_credentials(serials).await.unwrap();
        client
    };
    archive.wait_current(&source).await;
    let at = format!("--at={}", next_second());
    archive.wait_current(&source).await;

    // The restore of the source leaves this revocation behind in the first timeline.
    revoke(&source, &leaked_early).await;
    archive.wait_current(&source).await;
    source.restore(&archive.command(&format!("restore {at}")));
    ca.itself().write(&source.path(""), "next").unwrap();
    run(
        &revoke(&source, &leaked_late).await,
        "tenant set-client-ca next.crt --ca-key=next.key --force",
    );
    archive.wait_current(&source).await;
    source.cluster.kill(0);

    let restore = archive.restore_into(&target);
    target.run(
        Tenant::Default,
        &format!("{restore} --accept=backup --tenant=acme {at}"),
    );
    Client::new(&target, 0, &owner).wait_accepted().await;
    for leaked in [leaked_early, leaked_late] {
        let thief = Client::new(&target, 0, &leaked).connect().await.unwrap();
        assert_revoked(thief.range(get("k")).await);
    }
    let record = target.run(Tenant::Default, "tenant get acme -w json");
    assert_eq!(record.matches("BEGIN CERTIFICATE").count(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for three backups"]
async fn a_name_that_another_tenant_had_at_the_restored_second_is_refused() {
    holdfast_only!();
    let archives = <[Archive; 2]>::default();
    let ((mut source, target), archive) = (backed_up_pair(&archives).await, &archives[0]);
    source.run(Tenant::Default, "tenant create red");
    source.run(Tenant::Default, "tenant create blue");
    archive.wait_current(&source).await;
    let at = format!("--at={}", next_second());
    archive.wait_current(&source).await;
    source.run(Tenant::Default, "tenant rename red retired");
    source.run(Tenant::Default, "tenant rename blue red");
    archive.wait_current(&source).await;

    for command in [
        archive.command("restore --tenant=red --output=red.db"),
        archive.command("verify --exclude=red"),
        archive.restore_into(&target) + " --tenant=red",
    ] {
        assert_refused(
            &target,
            &format!("{command} {at}"),
            "Give one of these UIDs",
        );
    }
    // Each of these has only ever meant one tenant.
    for name in ["blue", "retired"] {
        let verify = archive.command(&format!("verify --tenant={name} {at}"));
        target.run(Tenant::Default, &verify);
    }

    // Without the list of tenants, nothing shows who had a name at that second.
    source.cluster.kill(0);
    for path in archive.files().keys() {
        if path.iter().any(|part| part == "tenants") {
            fs::write(path, "damaged").unwrap();
        }
    }
    let verify = archive.command(&format!("verify --tenant=red {at}"));
    let output = target.run(Tenant::Default, &verify);
    assert!(output.contains("may have had that name"), "{output}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "waits until an archive is silent"]
async fn a_tenant_whose_later_revocations_are_unreadable_arrives_only_by_force() {
    holdfast_only!();
    let archive = Archive::default();
    let [fleet, ca] = ["fleet", "acme"].map(|name| TestCa::new(name).unwrap());
    let mut source = Box::pin(Side::start(1, archive.options(), &[&fleet])).await;
    let target = Box::pin(Side::start(1, ClusterOptions::new(), &[&fleet])).await;
    create_acme(&source, &ca).await;
    let root = Client::new(&source, 0, &root_of(&ca)).wait_accepted().await;
    archive.wait_current(&source).await;
    let at = format!("--at={}", next_second());
    // The first upload after the restored second stays intact.
    root.put(put("k", "")).await.unwrap();
    archive.wait_current(&source).await;
    source.cluster.pause(0);
    let intact = archive.files();
    source.cluster.resume(0);
    let leaked = serial(&root_of(&ca).serial_hex);
    root.revoke_credentials(vec![leaked]).await.unwrap();
    archive.wait_current(&source).await;
    let described = source.run(Tenant::Default, "tenant get acme");
    source.cluster.kill(0);
    let is_uid =
        |part: &std::ffi::OsStr| part.len() >= 32 && described.contains(part.to_str().unwrap());
    for path in archive.files().keys() {
        if path.iter().any(is_uid) && !intact.contains_key(path) {
            fs::write(path, "damaged").unwrap();
        }
    }

    let restore = archive.restore_into(&target) + " --accept=backup --tenant=acme " + &at;
    assert_refused(&target, &restore, "NOT RESTORED: it lacks later");
    let output = target.run(Tenant::Default, &format!("{restore} --force"));
    assert!(output.contains("Warning: it lacks later"), "{output}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "waits until an archive is silent"]
async fn restores_of_the_source_undo_no_replacement_of_a_ca_and_no_revocation_unnoticed() {
    holdfast_only!();
    let archive = Archive::default();
    let [fleet, old_ca, ca] = ["fleet", "old", "next"].map(|name| TestCa::new(name).unwrap());
    let mut source = Box::pin(Side::start(1, archive.options(), &[&fleet])).await;
    let target = Box::pin(Side::start(1, ClusterOptions::new(), &[&fleet])).await;
    let covered_second = async |source: &Side| {
        archive.wait_current(source).await;
        let at = format!("--at={}", next_second());
        archive.wait_current(source).await;
        at
    };
    create_acme(&source, &old_ca).await;
    let (owner, leaked) = (root_of(&old_ca), root_of(&old_ca));
    let before = covered_second(&source).await;
    let client = Client::new(&source, 0, &owner);
    client.wait_accepted().await;
    ca.itself().write(&source.path(""), "next").unwrap();
    run(
        &client,
        "tenant set-client-ca next.crt --ca-key=next.key --force",
    );
    source.run(Tenant::Default, "tenant create late --out=late");
    let after = covered_second(&source).await;

    // The second timeline has the old CA again, and lacks `late`. The third lacks its revocation.
    source.restore(&archive.command(&format!("restore {before}")));
    let root = Client::new(&source, 0, &owner).wait_accepted().await;
    let unrevoked = covered_second(&source).await;
    root.revoke_credentials(vec![serial(&leaked.serial_hex)])
        .await
        .unwrap();
    archive.wait_current(&source).await;
    source.restore(&archive.command(&format!("restore {unrevoked}")));
    archive.wait_current(&source).await;
    source.cluster.kill(0);

    let restore = format!("{} --accept=backup {after}", archive.restore_into(&target));
    let late = format!("{restore} --tenant=late");
    assert_refused(&target, &late, "no backup of it");
    target.run(Tenant::Default, &format!("{late} --force"));
    let restore = restore + " --tenant=acme";
    assert_refused(&target, &restore, "undid a replacement");
    target.run(Tenant::Default, &format!("{restore} --force"));
    Client::new(&target, 0, &owner).wait_accepted().await;
    let thief = Client::new(&target, 0, &leaked).connect().await.unwrap();
    assert_revoked(thief.range(get("k")).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "waits until an archive is silent"]
async fn a_later_timeline_that_becomes_unreadable_stops_the_restore() {
    holdfast_only!();
    let archive = Archive::default();
    let [fleet, ca] = ["fleet", "acme"].map(|name| TestCa::new(name).unwrap());
    let mut source = Box::pin(Side::start(1, archive.options(), &[&fleet])).await;
    let target = Box::pin(Side::start(1, ClusterOptions::new(), &[&fleet])).await;
    create_acme(&source, &ca).await;
    archive.wait_current(&source).await;
    let at = format!("--at={}", next_second());
    archive.wait_current(&source).await;
    let first_timeline = archive.manifest_directories();
    source.restore(&archive.command(&format!("restore {at}")));
    archive.wait_current(&source).await;
    source.cluster.kill(0);
    let mut later = archive.manifest_directories();
    later.retain(|path| !first_timeline.contains(path));
    let [later] = <[_; 1]>::try_from(later).unwrap();

    let restore = archive.restore_into(&target) + " --accept=backup --tenant=acme " + &at;
    let hidden = source.path("hidden");
    for lost in [later.as_path(), later.parent().unwrap()] {
        // The command calls the target after it has chosen a timeline, and before it reads others.
        let (from, to) = (lost.to_owned(), hidden.clone());
        let hide = move || fs::rename(&from, &to).unwrap();
        target.gate.set(Rule::OpenAfter(Box::new(hide))).await;
        assert_refused(&target, &restore, "later CAs and revocations");
        assert!(!target.run(Tenant::Default, "tenant list").contains("acme"));
        fs::rename(&hidden, lost).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "waits until an archive is silent"]
async fn a_tenant_whose_backups_in_a_later_timeline_have_expired_arrives_only_by_force() {
    holdfast_only!();
    let archive = Archive::default();
    let [fleet, ca] = ["fleet", "acme"].map(|name| TestCa::new(name).unwrap());
    let options = archive.options().flag("--backup-retention-age=10s");
    let mut source = Box::pin(Side::start(1, options, &[&fleet])).await;
    let target = Box::pin(Side::start(1, ClusterOptions::new(), &[&fleet])).await;
    create_acme(&source, &ca).await;
    archive.wait_current(&source).await;
    let at = format!("--at={}", next_second());
    archive.wait_current(&source).await;
    let [first] = <[_; 1]>::try_from(archive.timelines()).unwrap();

    source.restore(&archive.command(&format!("restore {at}")));
    archive.wait_current(&source).await;
    let list = archive.command("list --tenant=acme");
    let is_in_later = |side: &Side| side.run(Tenant::Default, &list).contains("from timeline");
    assert!(is_in_later(&source));
    source.run(Tenant::Default, "tenant delete acme --force --grace=0s");
    eventually(3 * PATIENCE, "the later backups expire", async || {
        source.admin().put(put("activity", "")).await.ok()?;
        (!is_in_later(&source)).then_some(())
    })
    .await;
    source.cluster.kill(0);

    let restore = archive.restore_into(&target) + " --accept=backup --tenant=acme";
    assert_refused(&target, &format!("{restore} {at}"), "no backup of it");
    for state in [at.clone(), format!("--timeline={first}")] {
        let restore = format!("{restore} {state}");
        assert_refused(&target, &restore, "another cluster may serve it");
    }
    let output = target.run(Tenant::Default, &format!("{restore} {at} --force"));
    assert!(output.contains("Warning: it may lack later"), "{output}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "waits until an archive is silent"]
async fn a_later_timeline_counts_also_if_it_is_of_another_branch_or_of_the_target() {
    holdfast_only!();
    let archive = Archive::default();
    let [fleet, ca] = ["fleet", "acme"].map(|name| TestCa::new(name).unwrap());
    let mut source = Box::pin(Side::start(1, archive.options(), &[&fleet])).await;
    let target = Box::pin(Side::start(1, ClusterOptions::new(), &[&fleet])).await;
    archive.wait_current(&source).await;
    let before = format!("--at={}", next_second());
    archive.wait_current(&source).await;
    create_acme(&source, &ca).await;
    archive.wait_current(&source).await;
    let [first] = <[_; 1]>::try_from(archive.timelines()).unwrap();
    source.restore(&archive.command("restore"));
    archive.wait_current(&source).await;
    let mut timelines = archive.timelines();
    timelines.retain(|id| *id != first);
    let [second] = <[_; 1]>::try_from(timelines).unwrap();

    // The third timeline branches off the first, like the second. It lacks the tenant.
    source.restore(&archive.command(&format!("restore --timeline={first} {before}")));
    eventually(3 * PATIENCE, "the third timeline begins", async || {
        let list = outcome(&mut source.ctl(Tenant::Default, &archive.command("list"))).ok()?;
        (list.matches("from timeline").count() == 2).then_some(())
    })
    .await;
    for side in [&target, &source] {
        let restore = archive.restore_into(side);
        let unknown = format!("{restore} --tenant=absent --timeline={second}");
        assert_refused(side, &unknown, &format!("timeline {second} has no tenant"));
        let restore = format!("{restore} --accept=backup --tenant=acme --timeline={second}");
        assert_refused(side, &restore, "another cluster may serve it");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "waits until an archive is silent"]
async fn a_tenant_of_a_rebuilt_list_arrives_only_by_force() {
    holdfast_only!();
    let archive = Archive::default();
    let [fleet, ca] = ["fleet", "acme"].map(|name| TestCa::new(name).unwrap());
    let mut source = Box::pin(Side::start(1, archive.options(), &[&fleet])).await;
    let target = Box::pin(Side::start(1, ClusterOptions::new(), &[&fleet])).await;
    create_acme(&source, &ca).await;
    archive.wait_current(&source).await;
    let intact = archive.files();
    source.run(Tenant::Default, "tenant suspend acme");
    archive.wait_current(&source).await;
    source.cluster.kill(0);
    for path in archive.files().keys() {
        if path.iter().any(|part| part == "tenants") && !intact.contains_key(path) {
            fs::write(path, "damaged").unwrap();
        }
    }

    let restore = archive.restore_into(&target) + " --accept=backup --tenant=acme";
    assert_refused(&target, &restore, "--rebuild-tenant-list");
    let restore = restore + " --rebuild-tenant-list";
    for doubt in ["another cluster may serve it", "it lacks later CAs"] {
        assert_refused(&target, &restore, doubt);
    }
    target.run(Tenant::Default, &format!("{restore} --force"));
}

/// Restores the source from its only timeline, and stops it. Returns the ids of that timeline and
/// of the new one.
async fn begin_second_timeline(archive: &Archive, source: &mut Side) -> [String; 2] {
    let [first] = <[_; 1]>::try_from(archive.timelines()).unwrap();
    source.restore(&archive.command("restore --bump-revision=1000000000 --mark-compacted"));
    archive.wait_current(source).await;
    source.cluster.kill(0);
    let second = archive.timelines().into_iter().find(|id| *id != first);
    [first, second.unwrap()]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "waits until an archive is silent"]
async fn an_unreadable_timeline_needs_force() {
    holdfast_only!();
    let archive = Archive::default();
    let [fleet, ca] = ["fleet", "acme"].map(|name| TestCa::new(name).unwrap());
    let mut source = Box::pin(Side::start(1, archive.options(), &[&fleet])).await;
    let target = Box::pin(Side::start(1, ClusterOptions::new(), &[&fleet])).await;
    create_acme(&source, &ca).await;
    archive.wait_current(&source).await;
    let [first, second] = begin_second_timeline(&archive, &mut source).await;
    let intact = archive.files();
    let damage_only = |timeline: &str| {
        for (path, contents) in &intact {
            match path.iter().any(|part| part == timeline) {
                true => fs::write(path, "damaged").unwrap(),
                false => fs::write(path, contents).unwrap(),
            }
        }
    };

    let restore = archive.restore_into(&target) + " --accept=backup --tenant=acme";
    damage_only(&second);
    let earlier = format!("{restore} --timeline={first}");
    assert_refused(&target, &earlier, &format!("unreadable timeline {second}"));
    // A parent can be the later timeline, if the old data directories were started again.
    damage_only(&first);
    assert_refused(&target, &restore, &format!("unreadable timeline {first}"));
    let output = target.run(Tenant::Default, &format!("{restore} --force"));
    assert!(output.contains("acme: restored"), "{output}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "waits until an archive is silent"]
async fn a_second_restore_from_an_earlier_timeline_repeats_no_revision() {
    holdfast_only!();
    let archive = Archive::default();
    let [fleet, ca] = ["fleet", "acme"].map(|name| TestCa::new(name).unwrap());
    let mut source = Box::pin(Side::start(1, archive.options(), &[&fleet])).await;
    create_acme(&source, &ca).await;
    archive.wait_current(&source).await;
    let [first, second] = begin_second_timeline(&archive, &mut source).await;

    let mut revisions = Vec::new();
    for timeline in [second, first] {
        let target = Box::pin(Side::start(1, ClusterOptions::new(), &[&fleet])).await;
        let restore = archive.restore_into(&target) + " --accept=backup --tenant=acme";
        let output = target.run(Tenant::Default, &format!("{restore} --timeline={timeline}"));
        let (_, rest) = output.split_once("restored as revision ").unwrap();
        revisions.push(rest.split_once(',').unwrap().0.parse::<i64>().unwrap());
    }
    assert!(revisions[0] < revisions[1], "{revisions:?}");
}
