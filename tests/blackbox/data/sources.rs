//! All restores read a snapshot file or an archive in the same way, and write to neither.

use super::{
    archive::files,
    ctl, ctl_of,
    restores::{backed_up, create, offline},
    run,
};
use holdfast_doubles::{TestCa, TestLeaf};
use holdfast_harness::{
    Server, fault_disk::FaultDisk, free_port, holdfast_only, outcome, security::Site,
};
use std::{collections::BTreeMap, fs, path::Path, path::PathBuf, process::Command};

fn contents(folder: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let read = |path: PathBuf| (path.clone(), fs::read(path).unwrap());
    files(folder).into_iter().map(read).collect()
}

/// The flags of a server that accepts `restore site`, and those of that command.
fn fleet_flags(site: &Site) -> (String, String) {
    let (ca, url) = (
        TestCa::new("fleet").unwrap(),
        format!("https://127.0.0.1:{}", free_port()),
    );
    let leaf = TestLeaf {
        client_auth: true,
        ..TestLeaf::server(&["127.0.0.1"])
    };
    ca.issue(&leaf)
        .unwrap()
        .write(&site.path(""), "fleet")
        .unwrap();
    ca.write_cert(&site.path(""), "fleet-ca").unwrap();
    let [ca, cert, key] = ["fleet-ca.crt", "fleet.crt", "fleet.key"]
        .map(|name| site.path(name).display().to_string());
    (
        format!(
            "--listen-fleet-url={url} --fleet-trusted-ca-file={ca} --fleet-cert-file={cert} --fleet-key-file={key}"
        ),
        format!("--endpoints={url} --cacert={ca} --cert={cert} --key={key}"),
    )
}

#[test]
fn all_restores_print_the_same_summary_and_a_dry_run_changes_nothing() {
    holdfast_only!();
    let site = Site::new();
    let (mut lost, archive) = backed_up(&site);
    create(&site, &lost, "acme");
    run(&site, &lost, "default", "snapshot save all.db");
    lost.server.terminate();
    let (listener, fleet) = fleet_flags(&site);
    let target = site.strict(&Vec::from_iter(listener.split(' ')));
    run(&site, &target, "default", "tenant create copy --out=copy");
    let (data, backups) = (lost.server.data_dir(), site.path("backups"));
    let state = || {
        let tenants = run(&site, &target, "default", "tenant list").contains("acme");
        let revision = run(&site, &target, "copy", "get k -w fields");
        (tenants, revision, contents(&data), contents(&backups))
    };
    let before = state();

    for source in [&archive, &format!("all.db {}", site.backup_key())] {
        let verified = offline(&site, &format!("backup verify {source} --tenant=acme")).unwrap();
        let (summary, _) = verified.trim_end().rsplit_once('\n').unwrap();
        assert!(
            summary.contains("Tenant acme: revision 2 with 1 keys"),
            "{summary}"
        );
        let ctl = |line: &str| ctl(&site.path(""), line);
        for mut restore in [
            ctl_of(&site, &target, "copy", "restore tenant copy"),
            // This member still has its data.
            ctl(&format!("restore cluster --data-dir={}", data.display())),
            ctl("restore cluster --data-dir=new"),
            ctl(&format!("restore site {fleet}")),
        ] {
            let output = outcome(
                restore
                    .args(source.split(' '))
                    .args(["--tenant=acme", "--dry-run"]),
            )
            .unwrap();
            // Only `restore site` suspends the tenants of a file.
            let lines = output.replace("; suspended", "");
            assert!(
                summary.lines().all(|line| lines.contains(line)),
                "{summary}\n{output}"
            );
            assert!(output.ends_with("nothing has changed.\n"), "{output}");
        }
    }
    assert!(state() == before && !site.path("new").exists());

    // Real restores do not write to the archive either.
    run(
        &site,
        &target,
        "copy",
        &format!("restore tenant copy {archive} --tenant=acme"),
    );
    offline(&site, &format!("restore cluster {archive} --data-dir=new")).unwrap();
    assert!(contents(&backups) == before.3);
}

/// Shares such as SMB refuse hard links.
#[test]
#[cfg(target_os = "linux")]
fn an_export_needs_no_hard_links() {
    holdfast_only!();
    let (server, share) = (Server::etcd(), FaultDisk::new());
    let (folder, output) = (server.folder(), share.data().with_file_name("exported.db"));
    let save = format!("--endpoints={} snapshot save a.db", server.endpoint());
    outcome(&mut ctl(folder, &save)).unwrap();
    let on_share = |command: &mut Command| {
        outcome(
            command
                .envs(share.environment())
                .env("FAULT_DISK_NO_HARD_LINKS", "1"),
        )
    };
    on_share(ctl(folder, "backup export a.db --output").arg(&output)).unwrap();
    outcome(ctl(folder, "snapshot verify").arg(&output)).unwrap();
    let refusal = on_share(
        Command::new("ln")
            .arg(&output)
            .arg(output.with_extension("link")),
    );
    assert!(refusal.unwrap_err().contains("Input/output error"));
}
