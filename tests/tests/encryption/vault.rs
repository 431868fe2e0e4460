//! Root keys and backup keys in the transit engine of a real Vault.

use super::key_service::{Member, assert_has};
use crate::data::ctl;
use holdfast_tests::{
    free_port, holdfast_only, outcome,
    security::{Site, Vault},
};
use std::fs;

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

    vault.run("operator seal");
    member.add_tenant("sealed");
    member.ctl("encryption rotate").unwrap_err();
    member.restart_during(|says| {
        says("Vault is sealed");
        vault.unseal();
    });

    let token = fs::read_to_string(site.path("token")).unwrap();
    vault.run(&format!("token revoke {token}"));
    member.restart_during(|says| {
        says("invalid token");
        grant(&site, &vault, "holdfast");
    });
    assert!(!member.secured.server.log().contains(&token));

    let backup = vault.run("read -field=backup transit/backup/holdfast");
    drop(vault);
    member.add_tenant("stopped");
    let _vault = member.restart_during(|says| {
        says("Connection refused");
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
    member.secured.server.kill();
    let data = member.secured.server.data_dir();
    fs::remove_dir_all(&data).unwrap();
    let flags = format!("{root_key} {backup_key} --data-dir={}", data.display());
    offline(format!("snapshot restore all.db {flags}")).unwrap();
    member.restart_during(|_| ());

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
