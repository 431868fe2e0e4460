//! The last check of a run: restores each cluster from the bucket into a single member
//! (`docs/operations/backup.md`), and compares all tenants.

use super::{
    backups::{archive_flags, newest_revision},
    revoked::probe_all,
    subject::{items, text},
};
use crate::{
    retry::retry,
    tenant::Tenant,
    world::{Cluster, Release, World, url},
};
use anyhow::{Context, Result, ensure};
use holdfast_harness::{cluster::lazy_client, free_port, wire};
use std::{collections::BTreeSet, fs::File, sync::Arc};
use tokio::process::{Child, Command};

const CHECK: &str = "final-restore";

/// The clusters must be healthy, and the clients must have stopped.
pub(crate) async fn final_restore(world: &World, tenants: &[Arc<Tenant>]) {
    for cluster in &world.clusters {
        for member in &cluster.members {
            probe_all(world, member.ports.client, &member.name).await;
        }
        let mut own = tenants.to_vec();
        own.retain(|tenant| tenant.access().cluster == cluster.index);
        let checked = restore_and_compare(world, cluster, &own).await;
        world.journal.check(CHECK, checked.context(cluster.name));
    }
}

async fn restore_and_compare(
    world: &World,
    cluster: &Cluster,
    tenants: &[Arc<Tenant>],
) -> Result<()> {
    let (ctl, archive) = (cluster.ctl(), archive_flags(cluster));
    retry(|| async {
        let list = ctl.json(&format!("backup list {archive}")).await?;
        for tenant in tenants {
            let (newest, name) = (newest_revision(&list, &tenant.uid), tenant.access().name);
            ensure!(
                newest >= tenant.contents().0,
                "the backup of {name} ends at {newest}"
            );
        }
        Ok(())
    })
    .await?;
    let (name, port) = (format!("{}-restored", cluster.name), free_port());
    let output = ctl
        .run(&format!("restore cluster {archive} --data-dir={name}"))
        .await?;
    let _server = start(world, cluster, &name, port)?;

    let restored = ctl.env("ETCDCTL_ENDPOINTS", url(port));
    let list = retry(|| restored.json("tenant list")).await?;
    let found = BTreeSet::from_iter(items(&list["tenants"]).map(|it| text(&it["name"]).to_owned()));
    let mut expected = BTreeSet::from_iter(tenants.iter().map(|tenant| tenant.access().name));
    expected.insert("default".to_owned());
    for tenant in tenants {
        let compared = compare(cluster, tenant, port, &output).await;
        world
            .journal
            .check(CHECK, compared.context(tenant.access().name));
    }
    probe_all(world, port, &name).await;
    ensure!(
        found == expected,
        "missing or surplus tenants: {:?}",
        &found ^ &expected
    );
    world
        .journal
        .note(format!("compared the {} tenants of {name}", tenants.len()));
    Ok(())
}

/// Starts the restored member, without the backup and the fleet port of its cluster.
fn start(world: &World, cluster: &Cluster, name: &str, port: u16) -> Result<Child> {
    let data = world.options.out.join(name);
    Ok(Command::new(Release::New.server()?)
        .env_clear()
        .current_dir(cluster.certificates.join(&cluster.members[0].name))
        .arg(format!("--data-dir={}", data.display()))
        .arg(format!("--listen-client-urls={}", url(port)))
        .arg(format!("--advertise-client-urls={}", url(port)))
        .args(["--cert-file=server.crt", "--key-file=server.key"])
        .args(["--trusted-ca-file=client-ca.crt", "--client-cert-auth"])
        .args(world.services.provider.flags())
        .stderr(File::create(data.with_extension("log"))?)
        .kill_on_drop(true)
        .spawn()?)
}

/// Compares the restored keys with what clients have seen, and the access with the running tenant.
/// Only the restore's `output` has the revision of the backup, because the restore raises it.
async fn compare(cluster: &Cluster, tenant: &Tenant, port: u16, output: &str) -> Result<()> {
    let certificate = tenant.access().directory.join("client.crt");
    let root = lazy_client(port, Some(cluster.tls(&certificate)?));
    let found = root.range(wire::everything()).await?;
    let (revision, keys) = tenant.contents();
    let summary = format!("Tenant {}: revision {revision} with", tenant.access().name);
    ensure!(
        output.contains(&summary),
        "its backup is not of revision {revision}"
    );
    let sizes = (wire::revision(&found.header), found.kvs.len());
    ensure!(
        sizes.0 > revision && sizes.1 == keys.len(),
        "it has revision {} with {} keys instead of a revision above {revision} with {}",
        sizes.0,
        sizes.1,
        keys.len()
    );
    for (found, expected) in found.kvs.iter().zip(&keys) {
        ensure!(
            found == expected,
            "the key {} differs",
            expected.key.escape_ascii()
        );
    }
    let running = cluster.ctl_as(&certificate);
    let restored = running.clone().env("ETCDCTL_ENDPOINTS", url(port));
    for command in ["access export", "cert list-revoked"] {
        let expected = retry(|| running.run(command)).await?;
        let found = retry(|| restored.run(command)).await?;
        ensure!(found == expected, "the output of `{command}` differs");
    }
    Ok(())
}
