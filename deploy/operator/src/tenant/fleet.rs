//! The clusters and the bindings, which the controllers of tenants and of moves share.
//!
//! Only the elected operator writes bindings, so its copy in memory needs no watch. A reservation
//! is added to that copy before it is stored, and removed from the copy only after its removal is
//! stored. So capacity is never overbooked.

use super::binding::Binding;
use super::locks::NamedSemaphores;
use super::placement::{self, Bindings};
use crate::api::cluster::HoldfastCluster;
use crate::checked::Checked;
use crate::context::Context;
use crate::error::{Error, Result};
use crate::objects::{self, CLUSTER_LABEL};
use futures::StreamExt;
use holdfast_proto::admin as pb;
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt;
use kube::api::{ListParams, PostParams};
use kube::runtime::reflector::{self, Store};
use kube::runtime::{WatchStreamExt, watcher};
use parking_lot::Mutex;
use std::sync::Arc;
use tokio::sync::OwnedSemaphorePermit;
use tonic::Code;

/// The tenant's name, on all objects that the operator writes for it.
pub(super) const TENANT_LABEL: &str = "holdfast.io/tenant";
/// Marks bindings. Its value is the namespace of the Tenant.
const BINDING_LABEL: &str = "holdfast.io/binding";
const BINDING_ENTRY: &str = "binding.json";
/// The name of the tenant's CA in the Secret of its binding.
pub(super) const CA_ENTRY: &str = "ca";
/// Bounds the memory for a list.
pub(super) const PAGE_OBJECTS: u32 = 100;

/// The clusters and the bindings.
pub(crate) struct Fleet {
    pub(crate) context: Arc<Context>,
    pub(crate) bindings: Mutex<Bindings>,
    clusters: Store<Checked<HoldfastCluster>>,
    locks: NamedSemaphores<1>,
}

/// A binding with the Secret from which it was read.
pub(crate) struct StoredBinding {
    pub(crate) binding: Binding,
    pub(super) secret: Secret,
}

impl Fleet {
    /// Reads all bindings, and starts to watch the clusters.
    pub(crate) async fn load(context: Arc<Context>) -> Result<Arc<Fleet>> {
        let mut bindings = Bindings::new();
        let mut params = ListParams::default()
            .labels(BINDING_LABEL)
            .limit(PAGE_OBJECTS);
        loop {
            let page = context.api::<Secret>().list(&params).await?;
            for secret in &page.items {
                match decode(secret) {
                    Ok(binding) => drop(bindings.insert(secret.name_any(), binding)),
                    Err(error) => {
                        tracing::error!(secret = secret.name_any(), %error, "a binding is damaged")
                    }
                }
            }
            params.continue_token = page.metadata.continue_.filter(|token| !token.is_empty());
            if params.continue_token.is_none() {
                break;
            }
        }
        let (clusters, writer) = reflector::store();
        let events = watcher(context.api(), watcher::Config::default());
        // The controller of clusters has the same watch, and logs its failures.
        tokio::spawn(
            events
                .default_backoff()
                .reflect(writer)
                .for_each(|_| async {}),
        );
        let listed = clusters.wait_until_ready().await;
        listed.map_err(|error| Error::blocked("WatchEnded", error.to_string()))?;
        Ok(Arc::new(Fleet {
            context,
            bindings: Mutex::new(bindings),
            clusters,
            locks: NamedSemaphores::default(),
        }))
    }

    /// Locks a binding, and reads it from the API server. All work on a tenant holds this lock.
    pub(crate) async fn lock(
        &self,
        key: &str,
    ) -> Result<(OwnedSemaphorePermit, Option<StoredBinding>)> {
        let lock = self.locks.acquire(key).await;
        let Some(secret) = self.context.api().get_opt(key).await? else {
            self.bindings.lock().remove(key);
            return Ok((lock, None));
        };
        let binding = decode(&secret)?;
        self.bindings.lock().insert(key.to_owned(), binding.clone());
        Ok((lock, Some(StoredBinding { binding, secret })))
    }

    /// Writes a binding if it has changed. Fails if another writer has come first.
    pub(crate) async fn save(&self, stored: &mut StoredBinding) -> Result<()> {
        let StoredBinding { binding, secret } = stored;
        if decode(secret).is_ok_and(|old| old == *binding) {
            return Ok(());
        }
        let mut new = secret.clone();
        new.metadata.name = Some(binding.key());
        new.labels_mut().extend(objects::labels(&[
            (BINDING_LABEL, &binding.namespace),
            (TENANT_LABEL, &binding.tenant_name),
        ]));
        new.annotations_mut()
            .insert(CLUSTER_LABEL.to_owned(), binding.cluster.clone());
        objects::set_text(&mut new, BINDING_ENTRY, &serde_json::to_string(binding)?);
        let api = self.context.api();
        *secret = match new.resource_version() {
            Some(_) => objects::replace(&api, &new).await?,
            None => api.create(&PostParams::default(), &new).await?,
        };
        self.bindings.lock().insert(binding.key(), binding.clone());
        Ok(())
    }

    pub(super) async fn remove(&self, binding: &Binding) -> Result<()> {
        objects::delete::<Secret>(&self.context.api(), &binding.key()).await?;
        self.bindings.lock().remove(&binding.key());
        Ok(())
    }

    /// Chooses a cluster and reserves its capacity in one step. `assign` enters it in the binding,
    /// which the caller then saves.
    pub(crate) fn place(
        &self,
        binding: &mut Binding,
        named: Option<&str>,
        assign: impl FnOnce(&mut Binding, String),
    ) -> Result<()> {
        let mut bindings = self.bindings.lock();
        let chosen = placement::choose(&self.clusters(), &bindings, binding, named);
        assign(
            binding,
            chosen.map_err(|why| Error::blocked("Unplaceable", why))?,
        );
        bindings.insert(binding.key(), binding.clone());
        Ok(())
    }

    pub(crate) fn clusters(&self) -> Vec<Arc<HoldfastCluster>> {
        self.clusters
            .state()
            .iter()
            .filter_map(|cluster| cluster.valid().cloned())
            .collect()
    }

    pub(crate) fn cluster(&self, name: &str) -> Result<Arc<HoldfastCluster>> {
        let found = self
            .clusters()
            .into_iter()
            .find(|cluster| cluster.name_any() == name);
        found.ok_or_else(|| {
            Error::blocked(
                "ClusterMissing",
                format!("The HoldfastCluster {name} does not exist."),
            )
        })
    }

    /// Fails at once for a cluster that is down, whose timeouts would delay all other tenants.
    pub(super) fn available_cluster(&self, name: &str) -> Result<Arc<HoldfastCluster>> {
        Some(self.cluster(name)?)
            .filter(|cluster| cluster.is_available())
            .ok_or_else(|| {
                Error::blocked(
                    "ClusterUnavailable",
                    format!("The cluster {name} is unavailable."),
                )
            })
    }

    /// The record of the tenant that has this name in a cluster, whatever its UID is.
    pub(super) async fn named_record(
        &self,
        cluster: &str,
        name: &str,
    ) -> Result<Option<pb::Tenant>> {
        let request = pb::TenantListRequest {
            name: name.to_owned(),
            ..Default::default()
        };
        let client = self.context.cluster_client(cluster).await?;
        match client.tenant_list(&request).await {
            Err(error) if error.code() == Code::NotFound => Ok(None),
            response => Ok(response?.tenants.pop()),
        }
    }

    /// The tenant's record in a cluster, even if deleted. Another tenant of the same name is
    /// ignored.
    pub(crate) async fn record(
        &self,
        cluster: &str,
        binding: &Binding,
    ) -> Result<Option<pb::Tenant>> {
        let record = self.named_record(cluster, &binding.tenant_name).await?;
        Ok(record.filter(|record| match &binding.uid {
            Some(uid) => record.uid == *uid,
            None => is_unused(record),
        }))
    }

    /// The record of the tenant, unless it is deleted. Follows a move by an administrator.
    pub(crate) async fn locate(&self, stored: &mut StoredBinding) -> Result<Option<pb::Tenant>> {
        let is_present = |record: &pb::Tenant| {
            record.purged_at_unix == 0
                && !matches!(
                    move_phase(record),
                    pb::MovePhase::Moved | pb::MovePhase::Receiving
                )
        };
        let binding = &mut stored.binding;
        self.available_cluster(&binding.cluster)?;
        let record = self
            .record(&binding.cluster, binding)
            .await?
            .filter(is_present);
        if record.is_some() || binding.uid.is_none() {
            return Ok(record);
        }
        // The tenant is not where the binding says. Look for a cluster that has received it.
        let clusters = self.clusters();
        for cluster in clusters.iter().filter(|cluster| cluster.is_available()) {
            let record = self
                .record(&cluster.name_any(), binding)
                .await?
                .filter(is_present);
            if record.as_ref().map(move_phase) == Some(pb::MovePhase::Received) {
                binding.record_arrival(&cluster.name_any(), now_unix());
                self.save(stored).await?;
                return Ok(record);
            }
        }
        if clusters.iter().any(|cluster| !cluster.is_available()) {
            let message = "The tenant is not in its cluster, and may be in an unavailable one.";
            return Err(Error::blocked("ClusterUnavailable", message));
        }
        Ok(None)
    }
}

fn decode(secret: &Secret) -> Result<Binding> {
    Ok(serde_json::from_str(objects::text(secret, BINDING_ENTRY)?)?)
}

/// Whether no client has ever had access. The challenge for the next registration of CAs ends with
/// the number of earlier registrations.
pub(super) fn is_unused(record: &pb::Tenant) -> bool {
    record.client_ca_pem.is_empty()
        && !record.accepts_platform_ca
        && record.challenge.ends_with("/0")
}

pub(super) fn move_phase(record: &pb::Tenant) -> pb::MovePhase {
    record
        .last_move
        .as_ref()
        .map(pb::Move::phase)
        .unwrap_or_default()
}

pub(crate) fn now_unix() -> i64 {
    k8s_openapi::jiff::Timestamp::now().as_second()
}
