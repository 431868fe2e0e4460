//! Creates, configures and deletes a tenant in its cluster. Each step can be repeated.

use super::binding::{Binding, Reservation};
use super::fleet::{CA_ENTRY, Fleet, StoredBinding, is_unused};
use super::limits::{self, Limits};
use super::{placement, restore, service};
use crate::api::tenant::TenantSpec;
use crate::error::{Error, Result};
use crate::{objects, pki};
use holdfast_proto::admin as pb;
use k8s_openapi::api::core::v1::Service;
use std::time::SystemTime;

/// Returns the tenant's record, and creates it if the binding has never had one.
pub(super) async fn ensure_tenant(fleet: &Fleet, stored: &mut StoredBinding) -> Result<pb::Tenant> {
    let ca = pki::read_ca(&stored.secret, CA_ENTRY)?;
    let record = fleet.locate(stored).await?;
    let binding = &mut stored.binding;
    let client = fleet.context.cluster_client(&binding.cluster).await?;
    let record = match record {
        Some(record) => record,
        None if binding.is_provisioned() => {
            let message = "The tenant is missing from its cluster. Ask the platform's administrator, or name this Tenant in restoreFrom of a new one.";
            return Err(Error::blocked("TenantMissing", message));
        }
        // The tenant of an unfinished restore is gone. No client has used it, so start over.
        None if binding.uid.is_some() => {
            delete(fleet, stored).await?;
            return Err(Error::blocked("Restoring", "The restore starts again."));
        }
        None => {
            let request = pb::TenantCreateRequest {
                name: binding.tenant_name.clone(),
                limits: Limits::new(),
                client_ca_pem: ca.cert_pem().to_owned(),
                owner: None,
            };
            require_tenant(client.tenant_create(&request).await?.tenant)?
        }
    };
    // The UID is stored before the CA is registered, which gives clients access.
    binding.uid = Some(record.uid.clone());
    fleet.save(stored).await?;
    if !is_unused(&record) {
        return Ok(record);
    }
    let request = pb::TenantRegisterClientCasRequest {
        name: record.name,
        client_ca_pem: ca.cert_pem().to_owned(),
        accepts_platform_ca: false,
        proof_pem: pki::proof(&ca, &record.challenge)?,
    };
    require_tenant(client.tenant_register_client_cas(&request).await?.tenant)
}

fn require_tenant(record: Option<pb::Tenant>) -> Result<pb::Tenant> {
    let missing = || tonic::Status::internal("the response has no tenant");
    record.ok_or_else(|| Error::Holdfast(missing().into()))
}

/// Sets the address and as much of the limits as is permitted. Returns why the rest is refused.
pub(super) async fn configure(
    fleet: &Fleet,
    stored: &mut StoredBinding,
    spec: &TenantSpec,
    record: &mut pb::Tenant,
) -> Result<Option<Error>> {
    let defaults = fleet
        .named_record(&stored.binding.cluster, "default-limits")
        .await?;
    let defaults = defaults.unwrap_or_default().limits;
    let requested = limits::requested(spec);
    let wanted = requested.clone().unwrap_or(stored.binding.reserved);
    let (mut limits, capped) = limits::effective(spec, wanted, &defaults);
    let mut refusal = requested.err().map(|why| Error::blocked("Invalid", why));
    refusal = refusal.or(capped.map(|why| Error::blocked("LimitTooHigh", why)));
    // Capacity is reserved before the limits rise, and is released only after they have fallen.
    if !reserve(fleet, &mut stored.binding, limits::reservation(&limits))? {
        (limits, _) = limits::effective(spec, stored.binding.reserved, &defaults);
        let message = "The cluster has no free capacity for more quota or connections, within the namespace's share. The previous values still apply.";
        refusal = Some(Error::blocked("InsufficientCapacity", message));
    }
    fleet.save(stored).await?;

    // Send only what differs, and reset the limits that the spec no longer has.
    let granted = limits::reservation(&limits);
    let url = service::url(&fleet.context, &stored.binding);
    let mut reset_limits = limits::SETTABLE_LIMITS.map(str::to_owned).to_vec();
    reset_limits.retain(|name| record.limits.contains_key(name) && !limits.contains_key(name));
    limits.retain(|name, value| record.limits.get(name) != Some(value));
    if !limits.is_empty() || !reset_limits.is_empty() || record.client_url != url {
        let request = pb::TenantUpdateRequest {
            name: record.name.clone(),
            limits,
            reset_limits,
            client_url: Some(url),
            owner: None,
        };
        let cluster = &stored.binding.cluster;
        let client = fleet.context.cluster_client(cluster).await?;
        let response = client.tenant_update(&request).await?;
        *record = require_tenant(response.tenant)?;
    }

    // A lower quota frees only the space that the tenant does not fill.
    let used_bytes = record.usage.as_ref().map_or(i64::MAX, |usage| usage.bytes);
    let bytes = stored
        .binding
        .reserved
        .bytes
        .min(used_bytes)
        .max(granted.bytes);
    stored.binding.reserved = Reservation { bytes, ..granted };
    fleet.save(stored).await?;
    Ok(refusal)
}

/// Raises the reservation to at least `needed`, if the cluster has the capacity.
fn reserve(fleet: &Fleet, binding: &mut Binding, needed: Reservation) -> Result<bool> {
    let mut grown = binding.clone();
    grown.reserved.bytes = needed.bytes.max(binding.reserved.bytes);
    grown.reserved.connections = needed.connections.max(binding.reserved.connections);
    let cluster = fleet.cluster(&binding.cluster)?;
    let mut bindings = fleet.bindings.lock();
    let fits = grown == *binding || placement::can_grow(&cluster, &bindings, &grown);
    if fits {
        binding.reserved = grown.reserved;
        bindings.insert(grown.key(), grown);
    }
    Ok(fits)
}

/// The operator's CA of the tenant, renewed if due. `None` if the tenant's root has removed it.
pub(super) async fn registered_ca(
    fleet: &Fleet,
    stored: &mut StoredBinding,
    record: &pb::Tenant,
) -> Result<Option<pki::Ca>> {
    let registered = &record.client_ca_pem;
    let mut ca = pki::read_ca(&stored.secret, CA_ENTRY)?;
    if registered.contains(ca.cert_pem()) {
        let Some(renewed) = ca.renewed(SystemTime::now())? else {
            return Ok(Some(ca));
        };
        stored.binding.previous_ca_pem = Some(ca.cert_pem().to_owned());
        pki::write_ca(&mut stored.secret, CA_ENTRY, &renewed);
        fleet.save(stored).await?;
        ca = renewed;
    }
    // The cluster lacks the current certificate. If it has the one before the renewal, replace
    // that.
    let Some(previous) = stored
        .binding
        .previous_ca_pem
        .as_deref()
        .filter(|pem| registered.contains(pem))
    else {
        return Ok(None);
    };
    // Key and subject stay, so this needs no proof.
    let request = pb::TenantSetClientCasRequest {
        client_ca_pem: registered.replace(previous, ca.cert_pem()),
        accepts_platform_ca: record.accepts_platform_ca,
        ..Default::default()
    };
    let client = fleet.context.tenant_client(&stored.binding.cluster, &ca)?;
    client.tenant_set_client_cas(&request).await?;
    Ok(Some(ca))
}

/// Deletes the data and all objects in the operator's namespace, the binding last.
pub(super) async fn delete(fleet: &Fleet, stored: &mut StoredBinding) -> Result<()> {
    if stored.binding.active_move.is_some() {
        return Err(Error::blocked(
            "Moving",
            "The tenant is deleted when its move has ended. If that is held, ask the platform's administrator to delete the TenantMove.",
        ));
    }
    let present = fleet.locate(stored).await?;
    let mut copies = Vec::new();
    // The source of a move would mistake the deletion for a loss of the tenant, and keep its moved
    // copy. A source that is unavailable now reports its copy later.
    let sources = std::collections::BTreeSet::from_iter(
        stored.binding.departures.iter().map(|left| &left.cluster),
    );
    for source in sources
        .into_iter()
        .filter(|name| fleet.available_cluster(name).is_ok())
    {
        let record = fleet.record(source, &stored.binding).await?;
        let moved =
            record.filter(|record| super::fleet::move_phase(record) == pb::MovePhase::Moved);
        copies.extend(moved.map(|record| (source, record)));
    }
    copies.extend(present.map(|record| (&stored.binding.cluster, record)));
    for (cluster, record) in copies {
        // During a grace period, the data would fill the disk without a reservation.
        let request = pb::TenantDeleteRequest {
            name: record.name,
            force: true,
            grace_seconds: Some(0),
        };
        let client = fleet.context.cluster_client(cluster).await?;
        client.tenant_delete(&request).await?;
    }
    restore::delete_job(&fleet.context, &stored.binding).await?;
    objects::delete::<Service>(&fleet.context.api(), &stored.binding.tenant_name).await?;
    fleet.remove(&stored.binding).await
}
