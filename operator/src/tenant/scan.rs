//! Compares the bindings with the clusters' lists of tenants and with the objects in the operator's
//! namespace. It repairs what was lost or has returned from a copy, also for retained tenants.

use super::binding::{Binding, TENANT_LABEL};
use super::fleet::{Fleet, ListedTenant, Listing, Platform, availability, now_unix};
use super::{bind, encoding, placement, provision, records, restore, service};
use crate::api::cluster::{HoldfastCluster, HoldfastClusterStatus};
use crate::error::{Error, Result};
use crate::objects::{self, Object};
use crate::roster;
use futures::channel::mpsc::Sender;
use holdfast_proto::admin as pb;
use k8s_openapi::api::core::v1::{Namespace, Service};
use k8s_openapi::api::{batch::v1::Job, discovery::v1::EndpointSlice};
use kube::api::{ListParams, Patch, PatchParams};
use kube::{Api, ResourceExt, core::NamespaceResourceScope};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// Kubernetes begins to empty a deleted namespace after five seconds. If that is the operator's,
/// the Tenants must be told before.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const SCAN_INTERVAL_MIN: Duration = Duration::from_secs(10);
/// A scan reads about 5 KiB for each tenant.
const SCAN_INTERVAL_PER_TENANT: Duration = Duration::from_millis(50);
const LISTED_TENANTS_MAX: i64 = 100;

/// Asks for the reconciliation of all Tenants whenever something changes that they all depend on.
pub(super) async fn watch_platform(fleet: &Fleet, mut reconcile_all: Sender<()>) {
    let (context, mut previous) = (&fleet.context, None);
    let namespaces = Api::<Namespace>::all(context.client.clone());
    loop {
        // The controllers log that Kubernetes does not answer.
        if let Ok(home) = namespaces.get(&context.settings.namespace).await {
            *fleet.platform.lock() = Platform {
                consent: bind::annotation(&home, bind::CONSENT_ANNOTATION).to_owned(),
                is_deleted: home.metadata.deletion_timestamp.is_some(),
            };
        }
        let clusters = BTreeSet::from_iter(fleet.clusters().iter().map(|it| {
            let is_deleted = it.metadata.deletion_timestamp.is_some();
            (
                it.name_any(),
                it.is_available(),
                is_deleted,
                fleet.is_listed(it),
            )
        }));
        let current = Some((fleet.platform.lock().clone(), clusters, fleet.server_cas()));
        if current != previous && reconcile_all.try_send(()).is_ok() {
            previous = current;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

pub(super) async fn run(fleet: &Fleet) {
    let mut due = Instant::now();
    loop {
        let has_new_cluster = fleet
            .clusters()
            .iter()
            .any(|it| it.is_available() && !fleet.is_listed(it));
        if (has_new_cluster || Instant::now() >= due) && !fleet.platform.lock().is_deleted {
            log("the fleet", Box::pin(scan(fleet)).await);
            let tenants = fleet.bindings.lock().len() as u32;
            due = Instant::now() + SCAN_INTERVAL_MIN.max(SCAN_INTERVAL_PER_TENANT * tenants);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn log(object: &str, result: Result<()>) {
    match result {
        Ok(()) => {}
        Err(error @ Error::Blocked { .. }) => tracing::debug!(object, %error, "a scan waits"),
        Err(error) => tracing::warn!(object, %error, "a scan failed and is retried"),
    }
}

async fn scan(fleet: &Fleet) -> Result<()> {
    let without_secret = fleet.read_secrets().await?;
    let mut unchanged = BTreeSet::new();
    for cluster in fleet.clusters() {
        if cluster.is_available() {
            log(
                &cluster.name_any(),
                list(fleet, &cluster, &mut unchanged).await,
            );
        }
    }
    let services = labelled::<Service>(fleet).await?;
    let jobs = labelled::<Job>(fleet).await?;
    let slices = labelled::<EndpointSlice>(fleet).await?;
    let bindings = fleet.bindings.lock().clone();
    let namespaces = Api::<Namespace>::all(fleet.context.client.clone());
    let namespaces = namespaces.list_metadata(&ListParams::default()).await?;
    let uids = BTreeMap::from_iter(
        namespaces
            .into_iter()
            .map(|it| (it.name_any(), it.uid().unwrap_or_default())),
    );
    for (name, binding) in &bindings {
        if let Some(uid) = uids.get(&binding.namespace)
            && *uid != binding.ownership.namespace_uid
            && binding.ownership.next_namespace_uid.is_none()
        {
            log(
                name,
                Box::pin(record_next_namespace(fleet, binding, uid)).await,
            );
        }
        let has_service = services.get(&binding.service_name()) == Some(name);
        let has_leftover =
            jobs.contains_key(name) || slices.contains_key(&binding.source_slice_name());
        let lacks_secret = without_secret.contains(name);
        if !unchanged.contains(name)
            || has_service == binding.is_deleted()
            || has_leftover
            || lacks_secret
        {
            log(name, Box::pin(repair(fleet, binding, lacks_secret)).await);
        }
    }
    publish(fleet).await
}

/// The names of the tenants' objects of one kind, each with the name of its tenant.
async fn labelled<K: Object<Scope = NamespaceResourceScope>>(
    fleet: &Fleet,
) -> Result<BTreeMap<String, String>> {
    let params = ListParams::default().labels(TENANT_LABEL);
    let found = fleet.context.api::<K>().list_metadata(&params).await?;
    let pairs = found
        .iter()
        .filter_map(|it| Some((it.name_any(), it.labels().get(TENANT_LABEL)?.clone())));
    Ok(pairs.collect())
}

/// Lists a cluster's tenants, and rebuilds missing bindings. Adds the tenants whose bindings agree
/// with their records to `unchanged`.
async fn list(
    fleet: &Fleet,
    cluster: &HoldfastCluster,
    unchanged: &mut BTreeSet<String>,
) -> Result<()> {
    let name = cluster.name_any();
    let client = fleet.context.cluster_client(&name).await?;
    let mut request = pb::TenantListRequest {
        limit: LISTED_TENANTS_MAX,
        ..Default::default()
    };
    let mut tenants = BTreeMap::new();
    loop {
        let page = client.tenant_list(&request).await?;
        for record in &page.tenants {
            request.after.clone_from(&record.name);
            let known = fleet.bindings.lock().get(&record.name).cloned();
            match known {
                None => rebuild(fleet, &name, record).await?,
                Some(binding) if binding.cluster == name && agrees(fleet, &binding, record) => {
                    unchanged.insert(binding.tenant_name);
                }
                Some(_) => {}
            }
            let is_present = records::is_present(record);
            if (is_present || records::is_elsewhere(record)) && !records::is_unused(record) {
                let owner = record.owner.as_ref().map(|owner| owner.name.clone());
                tenants.insert(record.name.clone(), ListedTenant { owner, is_present });
            }
        }
        if !page.more || page.tenants.is_empty() {
            break;
        }
    }
    let listing = Listing {
        availability: availability(cluster),
        tenants,
    };
    fleet.listings.lock().insert(name, listing);
    Ok(())
}

fn agrees(fleet: &Fleet, binding: &Binding, record: &pb::Tenant) -> bool {
    !binding.awaits_all_clusters
        && binding.purged_at_unix.unwrap_or(0) == record.purged_at_unix
        && (binding.is_deleted() || !fleet.owner_differs(binding, record))
}

async fn rebuild(fleet: &Fleet, cluster: &str, listed: &pb::Tenant) -> Result<()> {
    let Some(mut binding) = encoding::from_record(&fleet.context, listed) else {
        return Ok(());
    };
    let (_lock, known) = fleet.lock_tenant(&binding).await;
    // The tenant may have been discarded since it was listed.
    if known.is_none()
        && let Some(record) = fleet.record(cluster, &binding).await?
        && !records::is_elsewhere(&record)
        && (records::is_present(&record) || binding.is_provisioned())
    {
        let sealed = encoding::from_record(&fleet.context, &record);
        (binding.active_move, binding.awaits_all_clusters) = (None, true);
        records::absorb(&mut binding, cluster, &record, sealed);
        fleet.save(&binding).await?;
        tracing::info!(
            tenant = record.name,
            cluster,
            "rebuilt a binding from the tenant's record"
        );
    }
    Ok(())
}

async fn record_next_namespace(fleet: &Fleet, seen: &Binding, uid: &str) -> Result<()> {
    let (_lock, binding) = fleet.lock_tenant(seen).await;
    if let Some(mut binding) = binding.filter(|it| it.ownership == seen.ownership) {
        fleet.confirm(&mut binding).await?;
        binding.ownership.next_namespace_uid = Some(uid.to_owned());
        fleet.commit(&binding).await?;
    }
    Ok(())
}

async fn repair(fleet: &Fleet, seen: &Binding, lacks_secret: bool) -> Result<()> {
    let (_lock, Some(mut binding)) = fleet.lock_tenant(seen).await else {
        return Ok(());
    };
    let (context, binding) = (&fleet.context, &mut binding);
    // An administrator gives up a tenant that no cluster has by deleting its binding's Secret.
    let is_given_up = lacks_secret && binding.is_provisioned() && !fleet.is_saved(binding);
    let is_expired = binding.purged_at_unix.is_some_and(|at| at < now_unix());
    if fleet.cluster(&binding.cluster).is_err() && (is_given_up || is_expired) {
        if is_given_up {
            // The cluster then stays on the roster, in case that it returns.
            fleet.listings.lock().remove(&binding.cluster);
        }
        return provision::forget(fleet, binding).await;
    }
    fleet.save(binding).await?;
    let record = fleet.locate(binding).await?;
    if binding.active_move.is_some() {
        return Ok(());
    }
    objects::delete::<EndpointSlice>(&context.api(), &binding.source_slice_name()).await?;
    if binding.is_provisioned() {
        restore::delete_job(context, binding).await?;
    }
    if let Some(record) = record {
        if fleet.owner_differs(binding, &record) {
            fleet.commit(binding).await?;
        }
        if !fleet.is_address_contested(binding) {
            service::ensure(fleet, binding).await?;
        }
    } else if binding.is_deleted() || is_given_up {
        service::delete(context, binding).await?;
        if fleet.record(&binding.cluster, binding).await?.is_none() {
            provision::forget(fleet, binding).await?;
        }
    } else if fleet
        .namesakes(&binding.namespace, &binding.name)
        .iter()
        .any(|other| {
            other.tenant_name != binding.tenant_name
                && other.serves(&binding.ownership.namespace_uid)
                && !fleet.listing_clusters(&other.tenant_name).is_empty()
        })
    {
        // The Secret of a removed predecessor has returned from an export.
        binding.ownership.is_set_aside = true;
        fleet.save(binding).await?;
    }
    Ok(())
}

/// Updates the roster, and the free capacity and the tenants in the clusters' status.
async fn publish(fleet: &Fleet) -> Result<()> {
    let context = &fleet.context;
    let listed = Vec::from_iter(fleet.listings.lock().keys().cloned());
    let (mut occupied, empty): (BTreeSet<_>, _) = listed
        .into_iter()
        .partition(|name| fleet.known_tenants(name) > 0);
    // An administrator may have taken a lost cluster off the roster.
    occupied.retain(|name| fleet.cluster(name).is_ok());
    roster::update(
        &context.client,
        &context.settings.namespace,
        &occupied,
        &empty,
    )
    .await?;
    let is_fleet_known = fleet.require_all_listed().await.is_ok();
    for cluster in fleet.clusters() {
        let free = Some(placement::free(&cluster, &fleet.bindings.lock()));
        let tenants = (is_fleet_known || cluster.counted_tenants().is_some())
            .then(|| fleet.known_tenants(&cluster.name_any()) as u32);
        let differs =
            |status: &HoldfastClusterStatus| (&status.free, status.tenants) != (&free, tenants);
        if fleet.is_listed(&cluster) && cluster.status.iter().any(differs) {
            let patch = Patch::Merge(json!({"status": {"free": free, "tenants": tenants}}));
            let api = context.api::<HoldfastCluster>();
            api.patch_status(&cluster.name_any(), &PatchParams::default(), &patch)
                .await?;
        }
    }
    Ok(())
}
