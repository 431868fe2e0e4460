//! Renews and replaces the CA of a tenant's clients.
//!
//! A replacement stores the new key, registers both CAs, and delivers a new certificate. The old
//! CA is removed only when the spec says so, because the operator cannot see all of its clients.

use super::binding::{Binding, KeyPair};
use super::fleet::Fleet;
use crate::api::tenant::{ClientCaSpec, TenantSpec};
use crate::error::{Error, Result};
use crate::pki;
use holdfast_proto::admin as pb;
use std::time::SystemTime;

/// Renews or replaces the CA if that is due, and registers it. Returns false if the tenant's root
/// has removed the operator's CA.
pub(super) async fn register(
    fleet: &Fleet,
    binding: &mut Binding,
    spec: &TenantSpec,
    record: &mut pb::Tenant,
) -> Result<bool> {
    let generation = spec.client_ca.generation;
    let (registered, own) = (record.client_ca_pem.clone(), &mut binding.ownership);
    if registered.contains(&own.ca.cert_pem) {
        if generation > own.ca_generation && own.retiring_ca.is_none() {
            let new = KeyPair::generate(&binding.tenant_name, spec.secret.format).await?;
            let old = std::mem::replace(&mut own.ca, new);
            own.retiring_ca = Some((own.ca_generation, old));
            (own.ca_generation, own.previous_ca_pem) = (generation, None);
        } else if let Some(renewed) = own.ca.parse()?.renewed(SystemTime::now())? {
            own.previous_ca_pem = Some(std::mem::replace(&mut own.ca, (&renewed).into()).cert_pem);
        } else {
            return Ok(true);
        }
        fleet.commit(binding).await?;
    }
    let own = &binding.ownership;
    let (cas, caller) = match (&own.previous_ca_pem, &own.retiring_ca) {
        (Some(previous), _) if registered.contains(previous) => {
            (registered.replace(previous, &own.ca.cert_pem), &own.ca)
        }
        (_, Some((_, old))) if registered.contains(&old.cert_pem) => {
            (registered + &own.ca.cert_pem, old)
        }
        _ => return Ok(false),
    };
    set(fleet, binding, caller, cas, record).await?;
    Ok(true)
}

/// Ends the overlap if the spec says so. The Secret must have a certificate of the new CA.
pub(super) async fn retire(
    fleet: &Fleet,
    binding: &mut Binding,
    spec: ClientCaSpec,
    record: &mut pb::Tenant,
) -> Result<()> {
    let own = &binding.ownership;
    match &own.retiring_ca {
        Some((generation, old)) if *generation < spec.min_generation => {
            let cas = record.client_ca_pem.replace(&old.cert_pem, "");
            set(fleet, binding, &own.ca, cas, record).await?;
            binding.ownership.retiring_ca = None;
            fleet.commit(binding).await
        }
        Some(_) if spec.generation > own.ca_generation => {
            let message = format!(
                "The previous replacement of the CA must end first: set clientCA.minGeneration to {}.",
                own.ca_generation
            );
            Err(Error::blocked("CAOverlap", message))
        }
        _ => Ok(()),
    }
}

/// Replaces the tenant's CAs, as the root of `caller`.
async fn set(
    fleet: &Fleet,
    binding: &Binding,
    caller: &KeyPair,
    cas: String,
    record: &mut pb::Tenant,
) -> Result<()> {
    let ca = binding.ownership.ca.parse()?;
    let request = pb::TenantSetClientCasRequest {
        proof_pem: pki::proof(&ca, &cas, &record.challenge, record.accepts_platform_ca)?,
        client_ca_pem: cas,
        accepts_platform_ca: record.accepts_platform_ca,
        force: false,
    };
    let client = fleet
        .context
        .tenant_client(&binding.cluster, &caller.parse()?)?;
    let changed = client
        .tenant_set_client_cas(&request)
        .await?
        .tenant
        .unwrap_or_default();
    (record.client_ca_pem, record.challenge) = (changed.client_ca_pem, changed.challenge);
    Ok(())
}
