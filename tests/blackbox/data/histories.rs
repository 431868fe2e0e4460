//! Restores from an archive that several clusters have written, and from files of other tenants.

use super::{
    archive::files,
    ctl_of,
    restores::{assert_fails, backed_up, create, offline, passed_second, restart_from},
    run,
};
use holdfast_doubles::TestCrl;
use holdfast_harness::{
    PATIENCE, eventually, holdfast_only, outcome,
    security::{Site, TlsServer},
};
use serde_json::Value;

/// Waits until a timeline has been written for longer than a second. Returns that second.
async fn archived_second(site: &Site, flags: &str) -> String {
    let has_backup = async || offline(site, &format!("backup list {flags}")).ok();
    eventually(3 * PATIENCE, "the first backup", has_backup).await;
    let second = passed_second().await;
    let is_archived = async || {
        let mut all = timelines(site, flags).into_iter();
        all.any(|it| it["time"].as_str() > Some(&second))
            .then_some(())
    };
    eventually(3 * PATIENCE, "the archive has the second", is_archived).await;
    second
}

fn timelines(site: &Site, flags: &str) -> Vec<Value> {
    let Ok(listed) = offline(site, &format!("backup list {flags} -w json")) else {
        return Vec::new();
    };
    let listed: Value = serde_json::from_str(&listed).unwrap();
    listed["timelines"].as_array().unwrap().clone()
}

/// Writes `member.yaml`, which names the archive.
fn write_settings(site: &Site, flags: &str) {
    let (url, key) = flags.split_once(' ').unwrap();
    let settings = [url, key].map(|flag| flag[2..].replacen('=', ": ", 1) + "\n");
    std::fs::write(site.path("member.yaml"), settings.concat()).unwrap();
}

fn revoked(site: &Site, server: &TlsServer<'_>, tenant: &str) -> Vec<String> {
    let listed = run(site, server, tenant, "cert list-revoked -w json");
    let listed: Value = serde_json::from_str(&listed).unwrap();
    let entries = listed["revocations"].as_array().unwrap().iter();
    let mut serials = Vec::from_iter(entries.map(|it| it["serial"].as_str().unwrap().to_owned()));
    serials.sort();
    serials
}

#[tokio::test]
async fn a_rehearsal_gives_no_restore_its_data_or_its_revocations() {
    holdfast_only!();
    let site = Site::new();
    let (mut production, flags) = backed_up(&site);
    create(&site, &production, "acme");
    run(&site, &production, "default", "snapshot save all.db");
    archived_second(&site, &flags).await;
    let own = timelines(&site, &flags)[0]["id"]
        .as_str()
        .unwrap()
        .to_owned();
    let mut rehearsal = site.strict(&[]);
    rehearsal.server.terminate();
    let data = rehearsal.server.data_dir();
    std::fs::remove_dir_all(&data).unwrap();
    let restore = format!("restore cluster {flags} --data-dir={}", data.display());
    offline(&site, &restore).unwrap();
    let settings = format!("{flags} --backup-interval=200ms --profile=strict");
    let rehearsal = site.start_with(|options| {
        let with_data = options.data(data.clone());
        settings.split(' ').fold(with_data, |all, it| all.flag(it))
    });
    run(&site, &rehearsal, "acme", "put k rehearsed");
    run(&site, &rehearsal, "acme", "cert revoke --serial=abc");
    run(&site, &production, "acme", "put k real");
    let second = archived_second(&site, &flags).await;
    run(&site, &production, "acme", "put k mistake");

    let restore = format!("restore tenant acme {flags} --at={second}");
    let printed = run(&site, &production, "acme", &restore);
    assert!(
        printed.contains("lacks revocations of the parallel timeline"),
        "{printed}"
    );
    assert_eq!(run(&site, &production, "acme", "get k"), "k\nreal\n");
    production.server.terminate();
    let refusal = offline(&site, &format!("restore cluster {flags} --dry-run")).unwrap_err();
    assert!(
        refusal.contains(&format!("a copy of {own}, whose cluster went on")),
        "{refusal}"
    );
    let verified = offline(&site, &format!("backup verify {flags}")).unwrap();
    assert_eq!(verified.matches("Tenant acme").count(), 2, "{verified}");
    write_settings(&site, &flags);
    let of_file = "restore cluster all.db --config-file=member.yaml --dry-run";
    assert_fails(offline(&site, of_file), "--timeline");
    offline(&site, &format!("{of_file} --timeline={own}")).unwrap();
    let restore = format!("restore cluster {flags} --timeline={own}");
    restart_from(&site, &mut production, &restore);
    assert_eq!(run(&site, &production, "acme", "get k"), "k\nreal\n");
    assert!(revoked(&site, &production, "acme").is_empty());
}

#[tokio::test]
async fn a_copy_that_starts_only_after_the_original_has_stopped_is_parallel_too() {
    holdfast_only!();
    let site = Site::new();
    let (mut server, flags) = backed_up(&site);
    archived_second(&site, &flags).await;
    offline(&site, &format!("restore cluster {flags} --data-dir=spare")).unwrap();
    run(&site, &server, "default", "put k real");
    server.server.terminate();
    std::fs::remove_dir_all(server.server.data_dir()).unwrap();
    std::fs::rename(site.path("spare"), server.server.data_dir()).unwrap();
    server.server.restart();
    archived_second(&site, &flags).await;
    let refusal = offline(&site, &format!("restore cluster {flags} --dry-run"));
    assert_fails(refusal, "whose cluster went on");
}

#[tokio::test]
async fn no_restore_undoes_a_revocation_of_the_history_after_its_state() {
    holdfast_only!();
    let site = Site::new();
    let (mut server, flags) = backed_up(&site);
    create(&site, &server, "acme");
    for arguments in ["cert revoke --serial=a", "user add gone --no-password"] {
        run(&site, &server, "acme", arguments);
    }
    run(&site, &server, "default", "snapshot save all.db");
    let second = archived_second(&site, &flags).await;
    run(&site, &server, "acme", "cert revoke --serial=b");
    server.server.terminate();
    restart_from(&site, &mut server, &format!("restore cluster {flags}"));
    archived_second(&site, &flags).await;
    for (tenant, arguments) in [
        ("acme", "cert revoke --serial=c"),
        ("acme", "cert unrevoke --serial=a"),
        ("acme", "user delete gone"),
        ("default", "cert revoke --serial=d"),
    ] {
        run(&site, &server, tenant, arguments);
    }
    write_settings(&site, &flags);
    for source in [
        format!("{flags} --at={second}"),
        format!("{flags} --at={second} --exclude=default"),
        "all.db --config-file=member.yaml".to_owned(),
    ] {
        archived_second(&site, &flags).await;
        server.server.terminate();
        let printed = restart_from(&site, &mut server, &format!("restore cluster {source}"));
        assert_eq!(revoked(&site, &server, "acme"), ["b", "c"], "{printed}");
        assert_eq!(revoked(&site, &server, "default"), ["d"], "{printed}");
        assert!(printed.contains("deleted since: \"gone\""), "{printed}");
        run(&site, &server, "acme", "user delete gone");
    }
}

#[tokio::test]
async fn a_restore_does_not_take_a_missing_or_unreadable_history_for_one_without_revocations() {
    holdfast_only!();
    let site = Site::new();
    let (mut server, flags) = backed_up(&site);
    create(&site, &server, "acme");
    archived_second(&site, &flags).await;
    run(&site, &server, "default", "snapshot save all.db");
    server.server.terminate();
    let first = timelines(&site, &flags)[0]["id"]
        .as_str()
        .unwrap()
        .to_owned();
    restart_from(&site, &mut server, &format!("restore cluster {flags}"));
    archived_second(&site, &flags).await;
    server.server.terminate();
    write_settings(&site, &flags);
    let of_file = "restore cluster all.db --config-file=member.yaml --dry-run";

    let later = files(&site.path("backups")).into_iter();
    for file in later.filter(|file| !file.to_str().unwrap().contains(&first)) {
        std::fs::write(file, "damaged").unwrap();
    }
    let of_archive = format!("restore cluster {flags} --timeline={first} --dry-run");
    for restore in [of_file, &of_archive] {
        let printed = offline(&site, restore).unwrap();
        assert!(
            printed.contains("It arrives suspended: the timeline"),
            "{printed}"
        );
    }

    std::fs::rename(site.path("backups"), site.path("not mounted")).unwrap();
    assert_fails(offline(&site, of_file), "--without-revocations");
    offline(&site, &format!("{of_file} --without-revocations")).unwrap();
}

#[tokio::test]
async fn a_full_list_of_revocations_fails_no_restore() {
    holdfast_only!();
    let site = Site::new();
    let (mut server, flags) = backed_up(&site);
    for arguments in ["put k v", "cert revoke --serial=abcdef"] {
        run(&site, &server, "default", arguments);
    }
    let second = archived_second(&site, &flags).await;
    run(&site, &server, "default", "snapshot save early.db");
    run(&site, &server, "default", "cert unrevoke --serial=abcdef");
    let mut list = TestCrl::of(&[]);
    list.revoked = (1..=20_000).map(|number| format!("{number:x}")).collect();
    site.ca
        .write_revocation_list(&site.path(""), "all", &list)
        .unwrap();
    run(&site, &server, "default", "cert revoke --crl=all.crl");
    let one_more = outcome(&mut ctl_of(
        &site,
        &server,
        "default",
        "cert revoke --serial=abcdef",
    ));
    assert_fails(one_more, "full");

    let restore = format!(
        "restore tenant default early.db --with-users {}",
        site.backup_key()
    );
    let printed = run(&site, &server, "default", &restore);
    assert!(printed.contains("list of revocations is full"), "{printed}");
    server.server.terminate();
    restart_from(
        &site,
        &mut server,
        &format!("restore cluster {flags} --at={second}"),
    );
    let all = revoked(&site, &server, "default");
    assert_eq!(all.len(), 20_000);
    assert!(!all.contains(&"abcdef".to_owned()));
}

#[test]
fn a_file_of_another_tenant_is_refused_unless_it_is_named_or_the_target_is_new() {
    holdfast_only!();
    let site = Site::new();
    let server = site.strict(&[&site.backup_key()]);
    for tenant in ["acme", "globex"] {
        create(&site, &server, tenant);
    }
    run(&site, &server, "globex", "put k secret");
    run(&site, &server, "globex", "snapshot save saved.db");
    run(&site, &server, "default", "snapshot save all.db");
    let key = site.backup_key();
    let export = format!("backup export all.db {key} --tenant=globex --output=exported.db");
    offline(&site, &export).unwrap();
    for source in ["saved.db", "exported.db", "saved.db --tenant=default"] {
        let mut restore = ctl_of(
            &site,
            &server,
            "acme",
            &format!("restore tenant acme {source}"),
        );
        assert_fails(outcome(&mut restore), "the file has the tenant globex");
        assert_eq!(run(&site, &server, "acme", "get k"), "k\nv\n");
    }
    run(&site, &server, "default", "tenant create new --out=new");
    for (tenant, flag) in [("globex", ""), ("new", ""), ("acme", "--tenant=globex")] {
        let restore = format!("restore tenant {tenant} exported.db {flag}");
        run(&site, &server, tenant, &restore);
        assert_eq!(run(&site, &server, tenant, "get k"), "k\nsecret\n");
    }
}
