//! Keeps the keyring in the archive current, and reports how far the members have followed a
//! replacement of the CAs. A failure here does not stop the cluster's steps.

use super::record::{BootstrapRecord, StoredKeyring};
use super::{
    Reconciliation,
    backup::ClusterArchive,
    observe::Inventory,
    secrets,
    step::{ClusterView, ProcessState},
};
use crate::ca_step::{CaPhase, CaStep};
use crate::error::{Error, Result};
use crate::keyring::{RECOVERY_SECRET, RecoverySecret};
use crate::{sealing, status};
use holdfast_proto::etcdserverpb::MemberListRequest;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use std::time::Duration;

const RECOVERABLE: &str = "Recoverable";
const CAS_CURRENT: &str = "CAsCurrent";
/// A bucket's lifecycle rules may remove old objects, so the keyring is renewed like the backups.
const RENEWAL_SECONDS: u64 = 6 * 3600;
const PROBE_TIMEOUT: Duration = Duration::from_secs(4);

impl Reconciliation<'_> {
    /// Sets the conditions `Recoverable` and `CAsCurrent`, and `status.caStep`.
    pub(super) async fn maintain_keys(
        &mut self,
        record: &mut BootstrapRecord,
        inventory: &Inventory,
        view: &ClusterView,
        is_healthy: bool,
    ) {
        // Members read the key files only at startup, so only a later start proves them.
        let age = Timestamp::now()
            .as_second()
            .saturating_sub(record.key_digests.since_unix);
        let are_keys_proven = view.members().any(|slot| {
            slot.is_healthy
                && matches!(slot.process, ProcessState::Running { seconds } if seconds < age)
        });
        secrets::pin(
            self.context,
            &inventory.cluster,
            is_healthy,
            are_keys_proven,
        );
        let step = self.context.cas().step;
        let stored = self.store_keyring(record, view).await;
        // Clients must not come to depend on CAs that a recovery would not bring back.
        if self.status.ca_step != Some(step.0)
            && is_healthy
            && stored.is_ok()
            && self.have_members_loaded(step, inventory, view).await
        {
            self.status.ca_step = Some(step.0);
        }
        let recoverable = stored.and_then(|is_stored| self.recoverable(is_stored));
        self.set_result(RECOVERABLE, recoverable);
        let is_loaded = self.status.ca_step.unwrap_or(0) == step.0;
        let settings = &self.context.settings;
        let wanted = (settings.ca_generation, settings.ca_loaded_generation);
        self.set_result(
            CAS_CURRENT,
            ca_progress(step, wanted, is_loaded, &self.tenants.without_cas),
        );
    }

    /// Ends the condition `Recoverable` while the keyring is neither checked nor renewed.
    pub(super) fn set_keys_unchecked(&mut self) {
        let message = "the keyring is not renewed at present: see the condition Ready";
        self.set_result(RECOVERABLE, Err(Error::blocked("NotChecked", message)));
    }

    /// Returns false if the cluster has no backup, or has never had a recovery secret.
    async fn store_keyring(
        &self,
        record: &mut BootstrapRecord,
        view: &ClusterView,
    ) -> Result<bool> {
        let (context, cluster) = (self.context, self.cluster);
        let Some(backup) = &cluster.spec.backup else {
            return Ok(false);
        };
        let Some(secret) = RecoverySecret::load(&context.keys.api).await? else {
            // An existing keyring must not fall behind a replacement of the CAs.
            return match record.keyring.secret_id.is_empty() {
                true => Ok(false),
                false => Err(no_recovery_secret()),
            };
        };
        secret.check_follows(&record.keyring.secret_id)?;
        let keyring = secrets::keyring(context, cluster).await?;
        let inputs = serde_json::to_vec(&(&keyring, secret.id(), &backup.url))?;
        let digest = sealing::derive("holdfast keyring digest", &inputs);
        let (is_unchanged, now) = (
            record.keyring.digest == digest,
            Timestamp::now().as_second(),
        );
        if is_unchanged && now.abs_diff(record.keyring.stored_at_unix) < RENEWAL_SECONDS {
            return Ok(true);
        }
        // That the members answer shows that these CAs are theirs.
        let cluster_id = view
            .cluster_id
            .filter(|_| self.is_backed_up())
            .ok_or_else(not_backed_up)?;
        let archive = ClusterArchive::new(context, cluster);
        let was_recoverable = status::is_true(&self.status.conditions, RECOVERABLE);
        match archive.store(&secret, &keyring, &digest, cluster_id).await {
            Err(Error::JobPending(_)) if is_unchanged && was_recoverable => return Ok(true),
            result => result?,
        }
        record.keyring = StoredKeyring {
            secret_id: secret.id(),
            digest,
            stored_at_unix: now,
        };
        record.store(context, &cluster.name_any()).await?;
        Ok(true)
    }

    fn is_backed_up(&self) -> bool {
        status::is_true(&self.status.conditions, "BackedUp")
    }

    /// Without its binding, a restored tenant belongs to no Tenant.
    fn are_bindings_backed_up(&self) -> bool {
        match self.tenants.bindings_stored_since_unix {
            Some(since) => since < self.context.backed_up_until_unix(&self.cluster.name_any()),
            None => status::is_true(&self.status.conditions, RECOVERABLE),
        }
    }

    fn recoverable(&self, has_keyring: bool) -> Result<String> {
        if self.cluster.spec.backup.is_none() {
            Err(Error::blocked("NoBackup", "spec.backup is not set"))
        } else if !has_keyring {
            Err(no_recovery_secret())
        } else if !self.is_backed_up() {
            Err(not_backed_up())
        } else if !self.are_bindings_backed_up() {
            let message = "the backup does not have the newest bindings of the Tenants yet";
            Err(Error::blocked("BindingsPending", message))
        } else {
            Ok("the recovery secret and the backup suffice to restore this cluster".to_owned())
        }
    }

    /// The kubelet replaces all files of a pod at once. So a member whose server certificate names
    /// the step has all certificates and CAs of that step.
    async fn have_members_loaded(
        &self,
        step: CaStep,
        inventory: &Inventory,
        view: &ClusterView,
    ) -> bool {
        let Some(host) = &secrets::step_host(step) else {
            return true;
        };
        let probe = |ordinal: u32| async move {
            let ip = inventory
                .pod(ordinal)?
                .status
                .as_ref()?
                .pod_ip
                .as_ref()?
                .parse()
                .ok()?;
            let client = self
                .context
                .probe_client(&inventory.cluster, host, ip)
                .await
                .ok()?;
            let request = MemberListRequest {
                linearizable: false,
            };
            tokio::time::timeout(PROBE_TIMEOUT, client.member_list(&request))
                .await
                .ok()?
                .ok()
        };
        let probes = Vec::from_iter(view.members().map(|slot| probe(slot.ordinal)));
        futures::future::join_all(probes)
            .await
            .iter()
            .all(Option::is_some)
    }
}

fn no_recovery_secret() -> Error {
    let message =
        format!("the keys cannot be stored with the backup: create the Secret {RECOVERY_SECRET}");
    Error::blocked("NoRecoverySecret", message)
}

fn not_backed_up() -> Error {
    Error::blocked("NotBackedUp", "see the condition BackedUp")
}

/// The condition `CAsCurrent`. `tenants` are those whose Secrets lack the present server CAs.
fn ca_progress(
    step: CaStep,
    (wanted, confirmed): (u32, u32),
    is_loaded: bool,
    tenants: &[String],
) -> Result<String> {
    let generation = step.generation();
    let (reason, message) = match step.phase() {
        _ if !is_loaded => (
            "AwaitingMembers",
            "waiting until the cluster is ready, its members have loaded the new files, and its \
             keyring is stored"
                .to_owned(),
        ),
        CaPhase::Settled if wanted <= generation => {
            return Ok(format!("all CAs are of generation {generation}"));
        }
        CaPhase::Settled if step.next(wanted, confirmed).is_none() => (
            "Invalid",
            format!(
                "a replacement begins only with ca.generation {} and ca.loadedGeneration {generation}",
                generation + 1
            ),
        ),
        CaPhase::Announced if !tenants.is_empty() => (
            "AwaitingTenants",
            format!(
                "setting ca.loadedGeneration to {generation} now would cut off these Tenants, \
                 whose Secrets lack the new CA: {}",
                tenants.join(", ")
            ),
        ),
        CaPhase::Announced => (
            "AwaitingClients",
            format!(
                "restart the clients that do not reload ca.crt, then set ca.loadedGeneration to {generation}"
            ),
        ),
        _ => (
            "AwaitingClusters",
            format!("waiting until all clusters have status.caStep {}", step.0),
        ),
    };
    Err(Error::blocked(reason, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_are_asked_to_reload_only_when_members_and_secrets_have_the_new_cas() {
        let reason = |step, is_loaded, tenants: &[String]| {
            ca_progress(CaStep(step), (2, 1), is_loaded, tenants)
                .map_or_else(|it| it.reason(), |_| "")
        };
        assert_eq!(reason(0, true, &[]), "AwaitingClusters");
        assert_eq!(reason(1, false, &[]), "AwaitingMembers");
        assert_eq!(reason(1, true, &["a/b".to_owned()]), "AwaitingTenants");
        assert_eq!(reason(1, true, &[]), "AwaitingClients");
        assert_eq!(reason(3, false, &[]), "AwaitingMembers");
        assert_eq!(reason(3, true, &[]), "");
    }
}
