//! The clusters and the bindings, which the controllers of tenants and of moves share.
//!
//! Only the elected operator writes bindings, so its copy in memory overrides their Secrets, which
//! may return from an old export at any time.

use super::binding::{self, Binding};
use super::encoding::{self, BINDING_LABEL};
use super::locks::NamedSemaphores;
use super::placement::{self, Bindings};
use crate::api::cluster::{AVAILABLE, HoldfastCluster};
use crate::checked::Checked;
use crate::context::Context;
use crate::error::{Error, Result};
use crate::{objects, roster};
use futures::StreamExt;
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt;
use kube::api::ListParams;
use kube::runtime::reflector::{self, Store};
use kube::runtime::{WatchStreamExt, watcher};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::OwnedSemaphorePermit;

/// Bounds the memory for a list.
pub(super) const PAGE_OBJECTS: u32 = 100;

/// The clusters and the bindings.
pub(crate) struct Fleet {
    pub(crate) context: Arc<Context>,
    pub(crate) bindings: Mutex<Bindings>,
    /// What the Secrets are known to have.
    saved: Mutex<Bindings>,
    /// The latest list of each cluster's tenants, by the cluster's name.
    pub(super) listings: Mutex<BTreeMap<String, Listing>>,
    pub(super) platform: Mutex<Platform>,
    clusters: Store<Checked<HoldfastCluster>>,
    locks: NamedSemaphores<1>,
    /// By the cluster's name: when this process last changed an ownership in a tenant's record.
    pub(super) owners_changed_at_unix: Mutex<BTreeMap<String, i64>>,
}

/// What the operator's own namespace says.
#[derive(Clone, Default, PartialEq)]
pub(super) struct Platform {
    /// The UIDs of the namespaces that may adopt tenants.
    pub(super) consent: String,
    pub(super) is_deleted: bool,
}

/// The tenants of one cluster that have had clients and are not deleted, by name.
pub(super) struct Listing {
    pub(super) availability: Availability,
    pub(super) tenants: BTreeMap<String, ListedTenant>,
}

pub(super) struct ListedTenant {
    pub(super) owner: Option<String>,
    /// False for the closed copy of a move.
    pub(super) is_present: bool,
}

/// The UID of a HoldfastCluster, and since when it is available. A restore changes that.
type Availability = (Option<String>, Option<i64>);

pub(super) fn availability(cluster: &HoldfastCluster) -> Availability {
    let available = cluster.true_condition(AVAILABLE);
    (
        cluster.uid(),
        available.map(|it| it.last_transition_time.0.as_second()),
    )
}

impl Fleet {
    /// Reads all bindings, and starts to watch the clusters.
    pub(crate) async fn load(context: Arc<Context>) -> Result<Arc<Fleet>> {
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
        let fleet = Fleet {
            context,
            bindings: Mutex::default(),
            saved: Mutex::default(),
            listings: Mutex::default(),
            platform: Mutex::default(),
            clusters,
            owners_changed_at_unix: Mutex::default(),
            locks: NamedSemaphores::default(),
        };
        fleet.read_secrets().await?;
        Ok(Arc::new(fleet))
    }

    /// Reads the bindings that are not in memory, and corrects outdated Secrets. Returns the
    /// tenants whose Secrets are missing.
    pub(super) async fn read_secrets(&self) -> Result<BTreeSet<String>> {
        let mut missing = BTreeSet::from_iter(self.bindings.lock().keys().cloned());
        let mut params = ListParams::default()
            .labels(BINDING_LABEL)
            .limit(PAGE_OBJECTS);
        loop {
            let page = self.context.api::<Secret>().list(&params).await?;
            for secret in &page.items {
                match encoding::from_secret(secret) {
                    Ok(listed) => {
                        missing.remove(&listed.tenant_name);
                        if !self.is_saved(&listed) {
                            self.read_secret(listed).await?;
                        }
                    }
                    Err(error) => {
                        tracing::error!(secret = secret.name_any(), %error, "a binding is damaged")
                    }
                }
            }
            params.continue_token = page.metadata.continue_.filter(|token| !token.is_empty());
            if params.continue_token.is_none() {
                self.saved.lock().retain(|name, _| !missing.contains(name));
                return Ok(missing);
            }
        }
    }

    async fn read_secret(&self, listed: Binding) -> Result<()> {
        let (api, name) = (self.context.api::<Secret>(), listed.tenant_name.clone());
        let (_lock, known) = self.lock_tenant(&listed).await;
        if let Some(known) = known {
            self.saved.lock().remove(&name);
            self.save(&known).await?;
            // A copy under another name would bring the binding back after its removal.
            if known.secret_name != listed.secret_name {
                objects::delete(&api, &listed.secret_name).await?;
            }
        } else if api.get_opt(&listed.secret_name).await?.is_some() {
            // Otherwise the binding was removed since it was listed.
            self.saved.lock().insert(name.clone(), listed.clone());
            self.bindings.lock().insert(name, listed);
        }
        Ok(())
    }

    /// The bindings of all tenants that have had this namespace and name.
    pub(crate) fn namesakes(&self, namespace: &str, name: &str) -> Vec<Binding> {
        let bindings = self.bindings.lock();
        let found = bindings
            .values()
            .filter(|it| it.name == name && it.namespace == namespace);
        found.cloned().collect()
    }

    /// Locks and returns the [`Fleet::namesakes`]. All work on a tenant holds this lock.
    pub(crate) async fn lock(
        &self,
        namespace: &str,
        name: &str,
    ) -> (OwnedSemaphorePermit, Vec<Binding>) {
        let lock = self.locks.acquire(&format!("{namespace}/{name}")).await;
        (lock, self.namesakes(namespace, name))
    }

    /// Like [`Fleet::lock`], but returns only the present binding of this tenant.
    pub(crate) async fn lock_tenant(
        &self,
        seen: &Binding,
    ) -> (OwnedSemaphorePermit, Option<Binding>) {
        let lock = self.locks.acquire(&seen.path()).await;
        (lock, self.bindings.lock().get(&seen.tenant_name).cloned())
    }

    pub(super) fn is_saved(&self, binding: &Binding) -> bool {
        self.saved.lock().get(&binding.tenant_name) == Some(binding)
    }

    /// Writes a binding to memory and to its Secret. A new ownership needs [`Fleet::commit`].
    pub(crate) async fn save(&self, binding: &Binding) -> Result<()> {
        let name = &binding.tenant_name;
        self.bindings.lock().insert(name.clone(), binding.clone());
        if !self.is_saved(binding) {
            self.saved.lock().remove(name);
            objects::apply::<Secret>(&self.context.api(), &encoding::to_secret(binding)?).await?;
            self.saved.lock().insert(name.clone(), binding.clone());
        }
        Ok(())
    }

    pub(super) async fn remove(&self, binding: &Binding) -> Result<()> {
        objects::delete::<Secret>(&self.context.api(), &binding.secret_name).await?;
        self.bindings.lock().remove(&binding.tenant_name);
        self.saved.lock().remove(&binding.tenant_name);
        if let Some(listing) = self.listings.lock().get_mut(&binding.cluster) {
            listing.tenants.remove(&binding.tenant_name);
        }
        Ok(())
    }

    /// The number of the operator's tenants that are in a cluster or moving to it, without deleted
    /// ones. Tenants whose bindings are lost count, too.
    pub(super) fn known_tenants(&self, cluster: &str) -> usize {
        let (bindings, listings) = (self.bindings.lock(), self.listings.lock());
        let bound = bindings
            .values()
            .filter(|it| it.occupies(cluster) && !it.is_deleted());
        let listed = listings
            .get(cluster)
            .into_iter()
            .flat_map(|listing| &listing.tenants);
        let unbound = listed.filter(|(name, listed)| {
            listed.is_present && binding::is_generated_name(name) && !bindings.contains_key(*name)
        });
        bound.count() + unbound.count()
    }

    /// The tenants for which the deletion of a cluster waits. A cluster that serves does not count
    /// as empty before it was listed.
    pub(crate) fn bound_tenants(&self, cluster: &str) -> usize {
        let is_unknown = self
            .available_cluster(cluster)
            .is_ok_and(|it| !self.is_listed(&it));
        self.known_tenants(cluster).max(is_unknown.into())
    }

    /// Whether another tenant has the same address, until a Tenant chooses between them.
    pub(crate) fn is_address_contested(&self, binding: &Binding) -> bool {
        self.namesakes(&binding.namespace, &binding.name)
            .iter()
            .any(|other| {
                other.tenant_name != binding.tenant_name
                    && other.is_current()
                    && other.service_name() == binding.service_name()
            })
    }

    /// The CAs by which clients verify the servers.
    pub(super) fn server_cas(&self) -> String {
        self.context.cas().server_bundle.clone()
    }

    /// The Tenants whose Secrets have other server CAs than these.
    pub(crate) fn tenants_without(&self, server_cas: &str) -> Vec<String> {
        let (bindings, digest) = (self.bindings.lock(), Some(binding::digest(server_cas)));
        let lacking = bindings.values().filter(|it| {
            it.is_current()
                && !it.is_released
                && !it.secrets.is_empty()
                && it.server_cas_digest != digest
        });
        lacking.map(Binding::path).collect()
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
        bindings.insert(binding.tenant_name.clone(), binding.clone());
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

    /// Whether the operator knows the cluster's tenants. It still does while the cluster is down.
    pub(super) fn is_listed(&self, cluster: &HoldfastCluster) -> bool {
        let (uid, since) = availability(cluster);
        self.listings
            .lock()
            .get(&cluster.name_any())
            .is_some_and(|listing| {
                listing.availability.0 == uid
                    && (since.is_none() || listing.availability.1 == since)
            })
    }

    /// Whether a cluster is down, but the Secrets have a binding for each tenant that an earlier
    /// operator has counted there. That count is in the status, which does not return from Git.
    fn is_accounted_for(&self, cluster: &HoldfastCluster) -> bool {
        let known = self.known_tenants(&cluster.name_any());
        let counted = cluster.counted_tenants();
        !cluster.is_available() && counted.is_some_and(|count| known >= count as usize)
    }

    /// Since when a cluster's records have the present bindings of its tenants: `i64::MAX` while
    /// one lacks its binding, and `None` until the cluster is listed.
    pub(crate) fn bindings_stored_since_unix(&self, cluster: &str) -> Option<i64> {
        let (bindings, listings) = (self.bindings.lock(), self.listings.lock());
        let mut listed = listings.get(cluster)?.tenants.iter();
        if listed
            .any(|(name, it)| it.is_present && it.owner.is_none() && bindings.contains_key(name))
        {
            return Some(i64::MAX);
        }
        let changed_at = self.owners_changed_at_unix.lock().get(cluster).copied();
        Some(changed_at.unwrap_or(0))
    }

    /// Fails while a cluster may have tenants that the operator does not know.
    pub(super) async fn require_all_listed(&self) -> Result<()> {
        let mut names =
            roster::load(&self.context.client, &self.context.settings.namespace).await?;
        // A cluster that is added to a known fleet has no tenants, unless it is restored. It may
        // never start, which must not stop the others.
        let is_counted = |it: &Arc<HoldfastCluster>| it.counted_tenants().is_some();
        let is_fleet_known = self.clusters().iter().any(is_counted) && !names.is_empty();
        let may_have_tenants =
            |it: &Arc<HoldfastCluster>| it.is_available() || it.spec.restore.is_some();
        for cluster in self.clusters.state() {
            if !is_fleet_known || cluster.valid().is_some_and(may_have_tenants) {
                names.insert(cluster.name_any());
            }
        }
        for name in names {
            let obstacle = match self.cluster(&name) {
                Ok(cluster) if self.is_listed(&cluster) || self.is_accounted_for(&cluster) => {
                    continue;
                }
                Ok(_) => "has not answered yet. If it cannot start, ask the platform's administrator to correct or delete it".to_owned(),
                Err(_) => format!(
                    "does not exist. Ask the platform's administrator to restore it, or to remove it from the ConfigMap {} if it is lost",
                    roster::CONFIG_MAP
                ),
            };
            let message =
                format!("The cluster {name} may have this Tenant's data, and {obstacle}.");
            return Err(Error::blocked("WaitingForCluster", message));
        }
        Ok(())
    }

    /// The clusters that have listed an open copy of this tenant.
    pub(super) fn listing_clusters(&self, tenant_name: &str) -> Vec<String> {
        let listings = self.listings.lock();
        let found = listings.iter().filter(|(_, listing)| {
            listing
                .tenants
                .get(tenant_name)
                .is_some_and(|it| it.is_present)
        });
        found.map(|(cluster, _)| cluster.clone()).collect()
    }

    /// The listed tenants that seem to be those of this Tenant. A tenant without an owner is
    /// recognised by its name.
    pub(super) fn listed_tenants_of(&self, namespace: &str, name: &str) -> Vec<String> {
        let (path, prefix) = (
            format!("{namespace}/{name}"),
            binding::tenant_name_prefix(namespace, name),
        );
        let listings = self.listings.lock();
        let tenants = listings.values().flat_map(|listing| &listing.tenants);
        let found = tenants.filter(|(name, listed)| match &listed.owner {
            Some(owner) => *owner == path,
            None => name
                .rsplit_once('-')
                .is_some_and(|(start, _)| start == prefix),
        });
        found.map(|(name, _)| name.clone()).collect()
    }
}

pub(crate) fn now_unix() -> i64 {
    k8s_openapi::jiff::Timestamp::now().as_second()
}
