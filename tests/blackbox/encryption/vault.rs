//! Root keys and backup keys in the transit engine of a real Vault.

use super::key_service::{Member, assert_has, wait_until};
use crate::data::ctl;
use holdfast_harness::{
    free_port, holdfast_only, outcome,
    security::{Site, Vault},
};
use std::{
    fs,
    process::Command,
    time::{Duration, Instant},
};

const PAGE: &str = include_str!("../../../docs/reference/key-sources.md");

/// Starts a Vault with the documented policy.
fn start_vault(port: u16) -> Vault {
    let vault = Vault::start(port);
    vault.run("secrets enable transit");
    let rules: Vec<_> = PAGE
        .lines()
        .filter(|line| line.starts_with("path \""))
        .collect();
    vault.write_policy("holdfast", &rules.join("\n"));
    vault
}

/// Replaces the member's CA and token as an agent does, and returns the key source.
fn grant(site: &Site, vault: &Vault, policy: &str) -> String {
    let replace = |name: &str, text: String| {
        fs::write(site.path("next"), text).unwrap();
        fs::rename(site.path("next"), site.path(name)).unwrap();
        site.path(name).display().to_string()
    };
    let token = vault.run(&format!("token create -field=token -policy={policy}"));
    format!(
        "vault:{}/transit/holdfast?token-file={}&ca-file={}",
        vault.origin,
        replace("token", token),
        replace("vault.crt", fs::read_to_string(vault.ca_file()).unwrap())
    )
}

#[test]
#[ignore = "needs vault"]
fn without_vault_a_running_member_serves_and_a_starting_member_waits() {
    holdfast_only!();
    let (site, port) = (Site::new(), free_port());
    let vault = start_vault(port);
    vault.run("write transit/keys/holdfast exportable=true allow_plaintext_backup=true");
    let source = grant(&site, &vault, "holdfast");
    let mut member = Member::start(&site, &[&format!("--encryption-key={source}")]);

    // First outage: Vault is sealed.
    vault.run("operator seal");
    member.add_tenant("sealed");
    member.ctl("encryption rotate").unwrap_err();
    member.restart_during(|wait_logged| {
        wait_logged("Vault is sealed");
        vault.unseal();
    });

    // Second outage: the member's token is revoked.
    let token = fs::read_to_string(site.path("token")).unwrap();
    vault.run(&format!("token revoke {token}"));
    member.restart_during(|wait_logged| {
        wait_logged("invalid token");
        grant(&site, &vault, "holdfast");
    });
    assert!(!member.tls_server.server.log().contains(&token));

    // Third outage: Vault is lost, and its key is restored into a new Vault.
    let backup = vault.run("read -field=backup transit/backup/holdfast");
    drop(vault);
    member.add_tenant("stopped");
    let _vault = member.restart_during(|wait_logged| {
        wait_logged("Connection refused");
        let vault = start_vault(port);
        vault.run(&format!("write transit/restore backup={backup}"));
        grant(&site, &vault, "holdfast");
        vault
    });
}

#[test]
#[ignore = "needs vault"]
fn data_and_backups_need_their_version_of_a_key_that_is_never_created_anew() {
    holdfast_only!();
    let (site, vault) = (Site::new(), start_vault(free_port()));
    vault.run("write -f transit/keys/holdfast");
    // With this policy, Vault would create a missing key.
    let source = grant(&site, &vault, "root");
    let [root_key, backup_key] =
        ["encryption", "backup"].map(|kind| format!("--{kind}-key={source}"));
    let mut member = Member::start(&site, &[&root_key, &backup_key]);
    let offline = |arguments: String| outcome(&mut ctl(&site.path(""), &arguments));

    member.ctl("snapshot save all.db").unwrap();
    member.tls_server.server.kill();
    let data = member.tls_server.server.data_dir();
    fs::remove_dir_all(&data).unwrap();
    let flags = format!("{root_key} {backup_key} --data-dir={}", data.display());
    offline(format!("snapshot restore all.db {flags}")).unwrap();
    member.restart_during(|_| ());

    // After version 1 is retired, the rotated member starts, but its old snapshot is unreadable.
    vault.run("write -f transit/keys/holdfast/rotate");
    member.rotate_to("transit/holdfast version 2");
    vault.run("write transit/keys/holdfast/config min_decryption_version=2 deletion_allowed=true");
    member.restart_during(|_| ());
    let refusal = offline(format!("snapshot verify all.db {backup_key}")).unwrap_err();
    assert_has(&refusal, "transit/holdfast version 1");

    vault.run("delete transit/keys/holdfast");
    member.ctl("encryption rotate").unwrap_err();
    member.fails_to_restart("transit/holdfast version 2", "encryption key not found");
}

#[test]
#[ignore = "needs vault, and waits a minute for the member to see a rotation"]
fn after_a_rotation_the_newest_backup_does_not_need_the_old_version() {
    holdfast_only!();
    let (site, vault) = (Site::new(), start_vault(free_port()));
    vault.run("write -f transit/keys/holdfast");
    let key = format!("--backup-key={}", grant(&site, &vault, "holdfast"));
    let url = format!("--backup-url=file://{}", site.path("backups").display());
    // With this interval, no checkpoint is due for two minutes.
    let member = Member::start(&site, &[&key, &url, "--backup-interval=5s"]);
    let verify = || {
        outcome(&mut ctl(
            &site.path(""),
            &format!("backup verify {url} {key}"),
        ))
    };
    vault.run("write -f transit/keys/holdfast/rotate");
    vault.run("write transit/keys/holdfast/config min_decryption_version=2");
    let deadline = Instant::now() + Duration::from_secs(120);
    while let Err(error) = verify() {
        assert!(Instant::now() < deadline, "{error}");
        std::thread::sleep(Duration::from_secs(2));
    }
    drop(member);
}

#[test]
#[ignore = "needs vault and openssl"]
fn vault_may_have_a_self_signed_certificate() {
    holdfast_only!();
    let (site, address) = (Site::new(), format!("127.0.0.1:{}", free_port()));
    let request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj /CN=vault \
                   -addext subjectAltName=IP:127.0.0.1 -keyout own.key -out own.crt";
    outcome(
        Command::new("openssl")
            .current_dir(site.path(""))
            .args(request.split(' ')),
    )
    .unwrap();
    let [cert, key, token] =
        ["own.crt", "own.key", "token"].map(|name| site.path(name).display().to_string());
    let listener = format!(
        r#"listener "tcp" {{ address = "{address}", tls_cert_file = "{cert}", tls_key_file = "{key}" }}"#
    );
    let vault = Vault::start_with(free_port(), &listener);
    vault.run("secrets enable transit");
    vault.run("write -f transit/keys/holdfast");
    fs::write(&token, "root").unwrap();
    let source =
        format!("vault:https://{address}/transit/holdfast?token-file={token}&ca-file={cert}");
    Member::start(&site, &[&format!("--encryption-key={source}")]);
}

#[test]
#[ignore = "needs vault"]
fn both_files_of_a_keyring_follow_vaults_rotations_or_status_warns() {
    holdfast_only!();
    const WARNING: &str = "cannot follow the rotations";
    let (site, vault) = (Site::new(), start_vault(free_port()));
    vault.run("write -f transit/keys/holdfast");
    let source = grant(&site, &vault, "holdfast");
    let mut member = Member::start(&site, &[&format!("--encryption-key={source}")]);
    let rotate = || vault.run("write -f transit/keys/holdfast/rotate");
    let retire_below = |version: u32| {
        vault.run(&format!(
            "write transit/keys/holdfast/config min_decryption_version={version}"
        ))
    };
    // After each rotation, either file of the keyring alone must open the data.
    for (version, lost) in [(2, "keyring"), (3, "keyring-copy")] {
        rotate();
        member.probe_until(&format!("holdfast version {version}"));
        retire_below(version);
        member.tls_server.server.kill();
        fs::write(member.tls_server.server.data_dir().join(lost), "").unwrap();
        member.restart_during(|_| ());
    }

    // A member that may not encrypt cannot follow a rotation, and warns.
    vault.write_policy(
        "deny",
        r#"path "transit/encrypt/holdfast" { capabilities = ["deny"] }"#,
    );
    grant(&site, &vault, "holdfast -policy=deny");
    rotate();
    member.probe_until(WARNING);
    wait_until("status warns", || member.status_has(WARNING));

    // A running member does not need the old version.
    retire_below(4);
    grant(&site, &vault, "holdfast");
    member.probe_until("holdfast version 4");
    wait_until("the warning ends", || !member.status_has(WARNING));
    member.restart_during(|_| ());
}
