//! The continuous backup with its key in Vault.

use super::key_service::{assert_has, wait_until};
use crate::data::ctl;
use holdfast_harness::{
    free_port, holdfast_only, outcome,
    security::{Site, Vault},
    wire::put,
};
use std::process::Command;

#[tokio::test]
#[ignore = "needs vault"]
async fn backups_continue_while_vault_is_sealed_and_the_recovery_key_restores_them() {
    holdfast_only!();
    let (site, vault) = (Site::new(), Vault::start(free_port()));
    vault.run("secrets enable transit");
    vault.run("write -f transit/keys/backups");
    std::fs::write(site.path("token"), vault.run("token create -field=token")).unwrap();
    for arguments in [
        "genrsa -out private.pem 3072",
        "pkey -in private.pem -pubout -out public.pem",
    ] {
        outcome(
            Command::new("openssl")
                .current_dir(site.path(""))
                .args(arguments.split(' ')),
        )
        .unwrap();
    }
    let path = |name: &str| site.path(name).display().to_string();
    let url = format!("--backup-url=file://{}", path("backups"));
    let key = format!(
        "--backup-key=vault:{}/transit/backups?token-file={}&ca-file={}",
        vault.origin,
        path("token"),
        vault.ca_file().display()
    );
    let recovery = format!("--encryption-recovery-key-file={}", path("public.pem"));
    let mut server = site.strict(&[&url, &key, &recovery, "--backup-interval=1h"]);
    let run = |arguments: &str| outcome(&mut ctl(&site.path(""), &format!("{arguments} {url}")));
    let verify = format!("backup verify {key}");
    wait_until("the first manifest", || {
        run("backup verify").is_err_and(|output| output.contains("transit/backups version 1"))
    });

    vault.run("operator seal");
    // The last increment takes more than one request to read.
    let root = server.root().await;
    for n in 0..7 {
        root.put(put(&n.to_string(), &"v".repeat(1 << 20)))
            .await
            .unwrap();
    }
    server.server.terminate();
    assert_has(&run(&verify).unwrap_err(), "sealed");
    let restored = run("restore cluster --backup-key=recovery:private.pem --data-dir=restored");
    assert_has(&restored.unwrap(), "with 7 keys");
    vault.unseal();
    wait_until("Vault opens the backup", || run(&verify).is_ok());
}
