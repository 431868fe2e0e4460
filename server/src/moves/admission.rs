//! On the target of a move: checks that the tenant that the source offers fits this member's
//! settings and disks.

use crate::security::tls::ListenerTls;
use holdfast_certs::{CaCertificate, certificate_pem};
use holdfast_login::tenant_identity::{RegistrationError, client_ca};
use holdfast_node::Node;
use holdfast_proto::fleet::Offer;
use holdfast_state::{REGISTRY_ID, Tenant, TenantLimit, TenantRecord};
use std::time::{Duration, UNIX_EPOCH};

pub(super) const DISK_SHORT: &str = "its disks have no room for a tenant of this size";

/// Checks the quota, the disk space and the limit of leases. `copy` is what has arrived of the
/// tenant so far.
pub(super) fn check_room(
    node: &Node,
    offer: &Offer,
    record: &TenantRecord,
    copy: Option<&Tenant>,
) -> Result<(), String> {
    let member_quota = node.cluster.machine_options.quota_bytes;
    let limits = node
        .state
        .tenants
        .registry()
        .limits_of(REGISTRY_ID, record, member_quota);
    // Check only a default quota of this cluster. A tenant's own quota moves with it, so it is no
    // worse off here.
    if let (None, Some(quota)) = (
        record.limits.get(&TenantLimit::Bytes),
        limits.get(&TenantLimit::Bytes),
    ) && offer.bytes > *quota
    {
        return Err(format!(
            "the tenant has {} bytes, but its quota would be {quota}: give it a quota of its own",
            offer.bytes
        ));
    }
    // Refuse before the copy begins. One that cannot fit would first take the space of the other
    // tenants.
    if copy.is_none()
        && node
            .store
            .disks
            .store_space()
            .is_ok_and(|space| space.free < offer.bytes)
    {
        return Err(DISK_SHORT.to_owned());
    }
    let member_max_leases = node.config.max_leases as u64;
    // When a backup is restored, ignore the tenant's own limit of leases: no administrator can
    // raise it in the backup.
    let has_fixed_limit =
        offer.backup_time_ms.is_some() && record.limits.contains_key(&TenantLimit::Leases);
    let max = copy
        .filter(|_| !has_fixed_limit)
        .map_or(member_max_leases, |copy| {
            copy.leases_max(member_max_leases).min(member_max_leases)
        });
    match offer
        .leases
        .max(copy.map_or(0, |copy| copy.leases.count() as u64))
    {
        leases if leases > max => Err(format!(
            "the tenant has {leases} leases; the target allows at most {max}: raise --max-leases \
             or the tenant's limit"
        )),
        _ => Ok(()),
    }
}

/// Checks that the tenant's client CAs are valid, and overlap with no other CA of this cluster.
pub(super) fn check_cas(
    node: &Node,
    listener: Option<&ListenerTls>,
    record: &TenantRecord,
) -> Result<(), String> {
    let tenant_id = node
        .state
        .tenants
        .registry()
        .with_uid(record.uid)
        .map(|(id, _)| id.0);
    for sent in &record.client_cas {
        // Parse the CA as of its last valid second. An expired CA moves, too, so that its owner can
        // still renew it.
        let valid_at =
            UNIX_EPOCH.checked_add(Duration::from_secs(sent.not_after.saturating_sub(1)));
        let pem = certificate_pem(&sent.certificate);
        let parsed =
            valid_at.and_then(|at| CaCertificate::parse_all(pem.as_bytes(), at).ok()?.pop());
        // Verify the hashes that the source sent, because the registry keeps the CAs of tenants
        // apart by them.
        let ca = parsed.filter(|ca| client_ca(ca).is_same_issuer(sent));
        let ca = ca.ok_or("a client CA of the tenant is invalid")?;
        if listener.is_some_and(|listener| listener.tls.overlaps(&ca, tenant_id)) {
            return Err(RegistrationError::Overlap(ca.subject).to_string());
        }
    }
    Ok(())
}
