//! A tenant of which no member, or only one, has a good copy.

use super::flip_last;
use crate::data::ctl;
use holdfast_harness::{
    PATIENCE,
    access::serial,
    cluster::{Cluster, ClusterOptions, Tenant},
    eventually, holdfast_only, outcome,
    security::jwt::write_private,
    wire::{everything, put},
};
use holdfast_proto::admin::RevocationTarget;
use serde_json::Value;
use std::time::UNIX_EPOCH;
use tonic::Code;

const HOLD: &str = "--quarantine-tenants=inside";

/// 100 revisions for each millisecond since the start of 2026.
fn clock_revision() -> i64 {
    (UNIX_EPOCH.elapsed().unwrap().as_millis() as i64 - 1_767_225_600_000) * 100
}

/// A cluster with a continuous backup, which has the key `k` and the user `app` of `inside`.
struct Platform {
    cluster: Cluster,
    folder: tempfile::TempDir,
    /// The flags that open the archive.
    backups: String,
}

impl Platform {
    async fn start(members: usize) -> Platform {
        Platform::start_with(members, ClusterOptions::new().short_log(4)).await
    }

    async fn start_with(members: usize, options: ClusterOptions) -> Platform {
        let folder = tempfile::tempdir().unwrap();
        let key = write_private(folder.path(), "key", &"ab".repeat(32));
        let key = format!("--backup-key-file={}", key.display());
        let url = format!("--backup-url=file://{}/backups", folder.path().display());
        let options = options.idle_neighbour().flag(&key).flag(&url);
        let platform = Platform {
            cluster: Cluster::start(members, options.flag("--backup-interval=200ms")),
            folder,
            backups: format!("{url} {key}"),
        };
        platform
            .run(Tenant::Inside, "user add app --no-password")
            .unwrap();
        platform.write_and_back_up(Tenant::Inside, "inside").await;
        platform
    }

    /// Runs `holdfastctl` on the first member, as the root of a tenant.
    fn run(&self, tenant: Tenant, arguments: &str) -> Result<String, String> {
        let mut command = ctl(self.folder.path(), arguments);
        command.arg(format!("--endpoints={}", self.cluster.member(0).endpoint()));
        outcome(command.args(self.cluster.certificates().client_flags(tenant, "root")))
    }

    #[track_caller]
    fn admin(&self, arguments: &str) -> String {
        self.run(Tenant::Default, arguments).unwrap()
    }

    #[track_caller]
    fn assert_refused(&self, arguments: &str, reason: &str) {
        let refusal = self.run(Tenant::Default, arguments).unwrap_err();
        assert!(refusal.contains(reason), "{refusal}");
    }

    async fn wait_for_output(&self, arguments: &str, text: &str) {
        let output = async || {
            self.run(Tenant::Default, arguments)
                .ok()
                .filter(|output| output.contains(text))
        };
        eventually(
            3 * PATIENCE,
            &format!("`{arguments}` says {text:?}"),
            output,
        )
        .await;
    }

    /// The platform's description of the tenant `inside`.
    fn record(&self) -> Value {
        serde_json::from_str(&self.admin("tenant get inside -w json")).unwrap()
    }

    async fn write_and_back_up(&self, tenant: Tenant, name: &str) {
        let raw = self.cluster.client(tenant, 0, "root");
        let written = eventually(PATIENCE, "a put", async || {
            raw.put(put("k", "good")).await.ok()
        })
        .await;
        let revision = written.header.unwrap().revision;
        let verify = format!("backup verify {} --tenant={name}", self.backups);
        self.wait_for_output(&verify, &format!("revision {revision} with 1 keys"))
            .await;
    }

    /// Stops all members, and starts these with a flipped bit in the headers of `inside`.
    async fn restart_damaged(&mut self, members: &[usize]) {
        self.cluster.same_hash().await;
        for index in self.cluster.all() {
            self.cluster.terminate(index);
        }
        for &index in members {
            flip_last(&self.cluster, index, Tenant::Inside, "headers");
        }
        self.cluster.restart_all(members);
    }

    /// Revokes certificates of `inside` through a member.
    async fn revoke_on(&self, member: usize, targets: &[RevocationTarget]) {
        let raw = self.cluster.raw(member);
        for part in targets.chunks(500) {
            let revoke = async || raw.revoke_credentials(part.to_vec()).await.ok();
            eventually(3 * PATIENCE, "a revocation", revoke).await;
        }
    }

    /// Stops the running members, and starts all with `inside` in quarantine.
    fn hold_on_all(&mut self) {
        for index in self.cluster.running() {
            self.cluster.terminate(index);
        }
        self.cluster.add_flag(HOLD);
        self.cluster.restart_all(&self.cluster.all());
    }

    /// The revocations of `inside`, after a restart of the first member without [`HOLD`].
    async fn revocations_after_hold(&mut self) -> Vec<RevocationTarget> {
        self.cluster.terminate(0);
        self.cluster.restart_with(0, "--quarantine-tenants=");
        eventually(3 * PATIENCE, "the end of the quarantine", async || {
            self.run(Tenant::Inside, "user list").ok()
        })
        .await;
        self.cluster.raw(0).revocations().await
    }

    /// Asserts that all running members refuse the calls of `inside` as unavailable.
    async fn assert_closed(&self) {
        for index in self.cluster.running() {
            for user in ["root", "app"] {
                let raw = self.cluster.raw_as(index, user);
                let refusals = [
                    raw.range(everything()).await.unwrap_err(),
                    raw.put(put("other", "")).await.unwrap_err(),
                    raw.leases().await.unwrap_err(),
                ];
                assert!(
                    refusals.iter().all(|it| it.code() == Code::Unavailable),
                    "{refusals:?}"
                );
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tenant_that_is_damaged_on_all_members_stops_alone_and_is_rolled_back() {
    holdfast_only!();
    let mut platform = Platform::start(3).await;
    platform.admin("tenant update inside --limit keys=99");
    platform.assert_refused("tenant reset inside", "may have a good copy");
    let (before, backups) = (platform.record(), platform.backups.clone());
    platform.restart_damaged(&[0, 1, 2]).await;
    platform.assert_closed().await;
    platform
        .write_and_back_up(Tenant::Neighbour, "neighbour")
        .await;
    platform.cluster.add(false).await;

    // A reset empties the tenant, but keeps its identity and settings.
    let earliest = clock_revision();
    platform
        .wait_for_output("tenant reset inside", "Tenant inside reset")
        .await;
    let (after, latest) = (platform.record(), clock_revision());
    for field in ["uid", "limits", "client_ca_pem", "accepts_platform_ca"] {
        assert_eq!(before[field], after[field]);
    }
    // Repeating the reset changes nothing, and the tenant stays closed until a rollback.
    platform.cluster.kill(0);
    platform.cluster.restart(0);
    platform
        .wait_for_output("tenant reset inside", "Tenant inside reset")
        .await;
    assert_eq!(platform.record()["id"], after["id"]);
    platform.assert_closed().await;

    let rollback = format!("restore tenant inside {backups} --with-users");
    platform.assert_refused(&rollback, "Use those of its root");
    let output = platform.run(Tenant::Inside, &rollback).unwrap();
    assert!(output.contains("later changes have no backup"), "{output}");
    assert_eq!(
        platform.run(Tenant::Inside, "user list").unwrap(),
        "app\nroot\n"
    );
    let keys = platform
        .cluster
        .raw(1)
        .range(everything())
        .await
        .unwrap()
        .kvs;
    assert_eq!(keys[0].value, "good");
    // The reset has continued at the clock's revision.
    assert!((earliest..latest + 100).contains(&keys[0].mod_revision));
    platform.write_and_back_up(Tenant::Inside, "inside").await;
    platform.admin(&format!("backup verify {backups} --tenant=inside --at=2"));
    platform.cluster.same_hash().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_member_saves_the_other_tenants_and_deletes_the_damaged_one() {
    holdfast_only!();
    let mut platform = Platform::start(1).await;
    platform.restart_damaged(&[0]).await;
    platform.assert_closed().await;
    platform
        .write_and_back_up(Tenant::Neighbour, "neighbour")
        .await;
    assert_eq!(platform.record()["usage"], Value::Null);
    platform.assert_refused("tenant usage", "Tenant inside is in quarantine on ");
    platform
        .wait_for_output("tenant usage neighbour -w json", "last_backup_at_unix")
        .await;

    // A snapshot must exclude the damaged tenant. The flag does not exclude a sound tenant.
    platform.assert_refused("snapshot save all.db", "tenant inside is in quarantine");
    platform.admin("snapshot save all.db --exclude-damaged=inside,neighbour");
    let output = platform.admin("snapshot verify all.db --backup-key-file=key");
    assert!(
        output.contains("MISSING") && output.contains("neighbour: revision 2 with 1 keys"),
        "{output}"
    );
    platform.assert_refused(
        "backup export all.db --backup-key-file=key --tenant=inside --output=inside.db",
        "its data was damaged, and is missing",
    );

    platform.assert_refused("tenant delete inside", "its keys are unknown");
    platform.admin("tenant delete inside --force --grace=0s");
    platform
        .wait_for_output("snapshot save rest.db", "Snapshot saved")
        .await;
    let is_erased = async || {
        let pending = platform
            .cluster
            .metric(0, "holdfast_store_pending_erasures")
            .await;
        (pending == 0.0).then_some(())
    };
    eventually(PATIENCE, "the tenant is erased", is_erased).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopped_member_with_the_only_good_copy_prevents_a_reset_and_its_own_removal() {
    holdfast_only!();
    let mut platform = Platform::start(3).await;
    let good = format!("{:x}", platform.cluster.id(2).await);
    platform.restart_damaged(&[0, 1]).await;
    platform.assert_refused("tenant reset inside", &good);
    let remove = format!("member remove {good}");
    platform.assert_refused(&remove, "only good copy of tenant inside");
    platform
        .wait_for_output(&format!("{remove} --force"), "removed from")
        .await;
    platform
        .wait_for_output("tenant reset inside", "Tenant inside reset")
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reset_keeps_the_revocations_that_are_readable() {
    holdfast_only!();
    let mut platform = Platform::start(1).await;
    platform
        .run(Tenant::Inside, "cert revoke --serial=bad")
        .unwrap();
    platform.restart_damaged(&[0]).await;
    platform
        .wait_for_output("tenant reset inside", "Tenant inside reset")
        .await;
    assert_eq!(platform.cluster.raw(0).revocations().await, [serial("bad")]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reset_keeps_a_revocation_that_the_asked_member_has_missed() {
    holdfast_only!();
    // With a long log, the first member catches up by commands, which then wait.
    let mut platform = Platform::start_with(3, ClusterOptions::new()).await;
    platform.cluster.same_hash().await;
    platform.cluster.terminate(0);
    platform.revoke_on(1, &[serial("bad")]).await;
    platform.hold_on_all();
    platform
        .wait_for_output("tenant reset inside --force", "Tenant inside reset")
        .await;
    assert_eq!(platform.revocations_after_hold().await, [serial("bad")]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reset_keeps_revocations_that_only_wait_on_another_member() {
    holdfast_only!();
    let mut platform = Platform::start(3).await;
    let applying = platform.cluster.id(2).await;
    platform.cluster.same_hash().await;
    platform.cluster.terminate(0);
    platform.cluster.terminate(1);
    flip_last(&platform.cluster, 1, Tenant::Inside, "headers");
    platform.cluster.restart_with(1, HOLD);
    // These need several responses between members.
    let targets = Vec::from_iter((1..=2_500).map(|number| serial(&format!("{number:x}"))));
    platform.revoke_on(2, &targets).await;
    // The first member catches up by a snapshot, which lacks the damaged tenant's commands.
    let neighbour = platform.cluster.client(Tenant::Neighbour, 1, "root");
    for _ in 0..50 {
        neighbour.put(put("k", "v")).await.unwrap();
    }
    platform.cluster.terminate(2);
    flip_last(&platform.cluster, 0, Tenant::Inside, "headers");
    platform.cluster.restart_with(0, HOLD);
    let remove = format!("member remove {applying:x} --force");
    platform.wait_for_output(&remove, "removed from").await;
    platform
        .wait_for_output("tenant reset inside", "Tenant inside reset")
        .await;
    assert_eq!(platform.revocations_after_hold().await.len(), targets.len());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reset_without_a_backup_of_the_tenant_needs_force() {
    holdfast_only!();
    let mut platform = Platform {
        cluster: Cluster::start(1, ClusterOptions::new().idle_neighbour()),
        folder: tempfile::tempdir().unwrap(),
        backups: String::new(),
    };
    platform.run(Tenant::Inside, "put k v").unwrap();
    platform.restart_damaged(&[0]).await;
    platform.assert_closed().await;
    platform.assert_refused("tenant reset inside", "knows no continuous backup");
    platform.admin("tenant reset inside --force");
}
