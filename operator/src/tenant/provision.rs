//! Creates, configures and deletes a tenant in its cluster. Each step can be repeated.

use super::binding::{Binding, Reservation};
use super::fleet::Fleet;
use super::limits::{self, Limits};
use super::records::{is_unused, move_phase};
use super::{kamaji, placement, restore, service};
use crate::api::tenant::{DeletionPolicy, TenantSpec};
use crate::error::{Error, Result};
use crate::pki;
use holdfast_proto::admin as pb;

/// Returns the tenant's record, and creates it if the binding has never had one.
pub(super) async fn ensure_tenant(fleet: &Fleet, binding: &mut Binding) -> Result<pb::Tenant> {
    let ca = binding.ownership.ca.parse()?;
    let record = fleet.confirm(binding).await?;
    let client = fleet.context.cluster_client(&binding.cluster).await?;
    let record = match record {
        Some(record) => record,
        None if binding.is_provisioned() => {
            let message = "The tenant is missing from its cluster. Ask the platform's administrator, or name this Tenant in restoreFrom of a new one.";
            return Err(Error::blocked("TenantMissing", message));
        }
        // The tenant of an unfinished restore is gone. No client has used it, so start over.
        None if binding.uid.is_some() => {
            delete(fleet, binding).await?;
            return Err(Error::blocked("Restoring", "The restore starts again."));
        }
        None => {
            let request = pb::TenantCreateRequest {
                name: binding.tenant_name.clone(),
                limits: Limits::new(),
                client_ca_pem: ca.cert_pem().to_owned(),
                owner: None,
                certificates_optional: false,
            };
            require_tenant(client.tenant_create(&request).await?.tenant)?
        }
    };
    if !is_unused(&record) {
        return Ok(record);
    }
    // The UID and the owner are stored before the CA is registered, which gives clients access.
    binding.uid = Some(record.uid.clone());
    fleet.commit(binding).await?;
    let request = pb::TenantRegisterClientCasRequest {
        name: record.name,
        client_ca_pem: ca.cert_pem().to_owned(),
        accepts_platform_ca: false,
        proof_pem: pki::proof(&ca, ca.cert_pem(), &record.challenge, false)?,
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
    binding: &mut Binding,
    spec: &TenantSpec,
    record: &mut pb::Tenant,
) -> Result<Option<Error>> {
    let defaults = fleet
        .named_record(&binding.cluster, "default-limits")
        .await?;
    let defaults = defaults.unwrap_or_default().limits;
    let present_bytes = record
        .limits
        .get("bytes")
        .unwrap_or(&binding.reserved.bytes);
    let requested = limits::requested(spec, *present_bytes);
    let wanted = requested.clone().unwrap_or(binding.reserved);
    let (mut limits, capped) = limits::effective(spec, wanted, &defaults);
    let mut refusal = requested.err().map(|why| Error::blocked("Invalid", why));
    refusal = refusal.or(capped.map(|why| Error::blocked("LimitTooHigh", why)));
    // Capacity is reserved before the limits rise, and is released only after they have fallen.
    if !reserve(fleet, binding, limits::reservation(&limits))? {
        (limits, _) = limits::effective(spec, binding.reserved, &defaults);
        let message = "The cluster has no free capacity for more quota or connections, within the namespace's share. The previous values still apply.";
        refusal = Some(Error::blocked("InsufficientCapacity", message));
    }
    fleet.save(binding).await?;

    // Send only what differs, and reset the limits that the spec no longer has.
    let granted = limits::reservation(&limits);
    limits::add_room_for_drained_connections(&mut limits, &defaults);
    let url = service::url(&fleet.context, binding);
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
            certificates_optional: None,
        };
        let cluster = &binding.cluster;
        let client = fleet.context.cluster_client(cluster).await?;
        let response = client.tenant_update(&request).await?;
        *record = require_tenant(response.tenant)?;
    }

    // A lower quota frees only the space that the tenant does not fill.
    let used_bytes = record.usage.as_ref().map_or(i64::MAX, |usage| usage.bytes);
    let bytes = binding.reserved.bytes.min(used_bytes).max(granted.bytes);
    binding.reserved = Reservation { bytes, ..granted };
    fleet.save(binding).await?;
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
        bindings.insert(grown.tenant_name.clone(), grown);
    }
    Ok(fits)
}

/// Deletes the tenant. Its binding and its reservation stay for the grace period, unless no client
/// has had access.
pub(super) async fn delete(fleet: &Fleet, binding: &mut Binding) -> Result<()> {
    if binding.active_move.is_some() {
        return Err(Error::blocked(
            "Moving",
            "The tenant is deleted when its move has ended. If that is held, ask the platform's administrator to delete the TenantMove.",
        ));
    }
    let present = fleet.confirm(binding).await?;
    // The source of a move would mistake the deletion for a loss of the tenant, and keep its moved
    // copy. A source that is unavailable now reports its copy later.
    let sources =
        std::collections::BTreeSet::from_iter(binding.departures.iter().map(|left| &left.cluster));
    for source in sources
        .into_iter()
        .filter(|name| fleet.available_cluster(name).is_ok())
    {
        let record = fleet.record(source, binding).await?;
        let moved = record.filter(|record| move_phase(record) == pb::MovePhase::Moved);
        if let Some(record) = moved {
            delete_copy(fleet, source, record, Some(0)).await?;
        }
    }
    if let Some(record) = present {
        // Without an owner, only a Secret says that no client has had access. It may be outdated.
        let is_discarded =
            !binding.is_provisioned() && (record.owner.is_some() || is_unused(&record));
        binding.is_deleted_by_policy = true;
        fleet.commit(binding).await?;
        let deleted =
            delete_copy(fleet, &binding.cluster, record, is_discarded.then_some(0)).await?;
        binding.purged_at_unix = Some(deleted.purged_at_unix);
    }
    if !binding.is_provisioned() || !binding.is_deleted() {
        return forget(fleet, binding).await;
    }
    fleet.save(binding).await?;
    service::delete(&fleet.context, binding).await
}

async fn delete_copy(
    fleet: &Fleet,
    cluster: &str,
    record: pb::Tenant,
    grace_seconds: Option<i64>,
) -> Result<pb::Tenant> {
    let request = pb::TenantDeleteRequest {
        name: record.name,
        force: true,
        grace_seconds,
    };
    let client = fleet.context.cluster_client(cluster).await?;
    require_tenant(client.tenant_delete(&request).await?.tenant)
}

/// Deletes the objects of a tenant that no longer exists, the binding last.
pub(super) async fn forget(fleet: &Fleet, binding: &mut Binding) -> Result<()> {
    kamaji::delete_data_store(&fleet.context, binding, Some(DeletionPolicy::Delete)).await?;
    restore::delete_job(&fleet.context, binding).await?;
    service::delete(&fleet.context, binding).await?;
    fleet.remove(binding).await
}
