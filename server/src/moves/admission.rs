//! Checks an offered tenant against the settings and disks of the target's leader.

use crate::security::tls::ListenerTls;
use holdfast_certs::{CaCertificate, certificate_pem};
use holdfast_login::tenant_identity::{RegistrationError, client_ca};
use holdfast_node::Node;
use holdfast_proto::fleet::Offer;
use holdfast_state::{REGISTRY_ID, Tenant, TenantLimit, TenantRecord};
use std::time::{Duration, UNIX_EPOCH};

pub(super) const DISK_SHORT: &str = "its disks have no room for a tenant of this size";

pub(super) fn check_room(
    node: &Node,
    offer: &Offer,
    record: &TenantRecord,
    copy: Option<&Tenant>,
) -> Result<(), String> {
    let of_member = node.cluster.machine_options.quota_bytes;
    let limits = node
        .state
        .tenants
        .registry()
        .limits_of(REGISTRY_ID, record, of_member);
    // A tenant that has filled its own quota is no worse off here.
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
    // A copy that cannot fit would first take the space of the other tenants.
    if copy.is_none()
        && node
            .store
            .disks
            .store_space()
            .is_ok_and(|space| space.free < offer.bytes)
    {
        return Err(DISK_SHORT.to_owned());
    }
    let of_all = node.config.max_leases as u64;
    let max = copy.map_or(of_all, |copy| copy.leases_max(of_all).min(of_all));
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

pub(super) fn check_cas(
    node: &Node,
    listener: Option<&ListenerTls>,
    record: &TenantRecord,
) -> Result<(), String> {
    let own = node
        .state
        .tenants
        .registry()
        .with_uid(record.uid)
        .map(|(id, _)| id.0);
    for sent in &record.client_cas {
        // An expired CA moves, too, so that its owner can still renew it.
        let valid_at =
            UNIX_EPOCH.checked_add(Duration::from_secs(sent.not_after.saturating_sub(1)));
        let pem = certificate_pem(&sent.certificate);
        let parsed =
            valid_at.and_then(|at| CaCertificate::parse_all(pem.as_bytes(), at).ok()?.pop());
        // The registry keeps the CAs of tenants apart by their hashes.
        let ca = parsed.filter(|ca| client_ca(ca).is_same_issuer(sent));
        let ca = ca.ok_or("a client CA of the tenant is invalid")?;
        if listener.is_some_and(|listener| listener.tls.overlaps(&ca, own)) {
            return Err(RegistrationError::Overlap(ca.subject).to_string());
        }
    }
    Ok(())
}
