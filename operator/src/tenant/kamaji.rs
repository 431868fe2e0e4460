//! Serves a tenant to Kamaji, which runs Kubernetes control planes as pods.
//!
//! Kamaji's object for a control plane is a TenantControlPlane. It names a *DataStore*, which has
//! an address, and refers to a Secret with a CA and a certificate for root. When the control plane
//! is deleted, Kamaji logs in and deletes its keys, and only then removes its finalizer. So:
//!
//! * The Secret is in the operator's namespace, where the deletion of the Tenant's namespace does
//!   not reach it. The DataStore stays until no control plane uses it.
//! * With the policy `Retain`, a deleted Tenant withdraws that Secret, and a person removes Kamaji's
//!   finalizers. Until then, the chart's policy `holdfast-kamaji-retain` refuses to delete the
//!   control plane, because Kamaji could be faster than the operator.
//!
//! A DataStore has no namespace. Two more policies of the chart reserve it for the Tenant's.

use super::binding::{Binding, TENANT_LABEL};
use super::fleet::{Fleet, PAGE_OBJECTS, now_unix};
use super::service;
use crate::api::tenant::DeletionPolicy;
use crate::context::Context;
use crate::error::{Error, Result};
use crate::{objects, pki};
use holdfast_proto::admin::{self as pb, ImportPhase};
use k8s_openapi::api::core::v1::Secret;
use kube::api::{
    ApiResource, DeleteParams, DynamicObject, GroupVersionKind, ListParams, Patch, PatchParams,
    PostParams,
};
use kube::{Api, ResourceExt};
use serde_json::{Value, json};
use std::time::Duration;

/// Marks the Secrets of DataStores. Its value is the namespace of the Tenant.
const SECRET_LABEL: &str = "holdfast.io/kamaji";
/// The source of the empty import that raises the revision.
const EMPTY_IMPORT: &str = "the start of a Tenant for Kamaji";

fn kind(name: &str) -> ApiResource {
    let kind = GroupVersionKind::gvk("kamaji.clastix.io", "v1alpha1", name);
    ApiResource::from_gvk(&kind)
}

fn data_stores(context: &Context) -> Api<DynamicObject> {
    Api::all_with(context.client.clone(), &kind("DataStore"))
}

fn secret_name(binding: &Binding) -> String {
    format!("{}-kamaji", binding.tenant_name)
}

/// Without Kamaji, the API server's 404 is plain text, which `Api::get_opt` does not recognise.
fn none_if_not_found<T>(result: kube::Result<T>) -> Result<Option<T>> {
    match result {
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(None),
        result => Ok(Some(result?)),
    }
}

/// Lets a tenant that was never written begin at the revision that a restore would give it now.
///
/// Kamaji migrates a control plane with plain puts. Its watchers then resume at a revision of the
/// old store. If the tenant's revision were lower, they would wait for it, and miss all changes.
/// A compacted revision makes them list again. Only an import can skip revisions.
pub(super) async fn raise_revision(
    fleet: &Fleet,
    binding: &Binding,
    record: &mut pb::Tenant,
) -> Result<()> {
    let ca = binding.ownership.ca.parse()?;
    let client = fleet.context.tenant_client(&binding.cluster, &ca)?;
    let status = client.import_status(&pb::ImportStatusRequest {}).await?;
    let revision = if status.phase() != ImportPhase::None && status.source == EMPTY_IMPORT {
        status.source_compacted
    } else if status.phase() == ImportPhase::None && status.revision <= 1 {
        holdfast_state::raised_revision(status.revision, now_unix().unsigned_abs() * 1000)
    } else {
        return Ok(());
    };
    let begin = pb::ImportBeginRequest {
        source: EMPTY_IMPORT.to_owned(),
        source_compacted: revision,
    };
    client.import_begin(&begin).await?;
    let no_rows = pb::ImportRowsRequest {
        after_revision: status.revision,
        after_sub: u32::MAX,
        through: revision,
        ..Default::default()
    };
    client.import_rows(&no_rows).await?;
    let follow = pb::ImportFollowRequest {
        compacted: revision,
    };
    client.import_follow(&follow).await?;
    client.import_finish(&pb::ImportFinishRequest {}).await?;
    // An interrupted attempt has left the condition `importing` in the record.
    record.conditions.clear();
    Ok(())
}

/// Makes the DataStore and its Secret exist, or removes them. Returns the time until the next
/// renewal of the Secret, and why the DataStore could not be created or removed.
///
/// # Errors
/// If the Secret may be outdated. The CA that it had must then stay trusted.
pub(super) async fn converge(
    fleet: &Fleet,
    binding: &mut Binding,
    is_wanted: bool,
) -> Result<(Duration, Option<Error>)> {
    if !is_wanted && !binding.has_data_store {
        return Ok((Duration::MAX, None));
    }
    // Recorded first, so that the DataStore is cleaned up even after an interruption.
    binding.has_data_store = true;
    fleet.save(binding).await?;
    // A DataStore that is no longer wanted may still be in use.
    let renew_in = ensure_secret(fleet, binding).await?;
    let data_store = if is_wanted {
        ensure_data_store(&fleet.context, binding).await
    } else {
        delete_data_store(&fleet.context, binding, None).await
    };
    fleet.save(binding).await?;
    Ok((renew_in, data_store.err()))
}

/// Creates or renews the DataStore's Secret. Returns the time until the next renewal.
pub(super) async fn ensure_secret(fleet: &Fleet, binding: &Binding) -> Result<Duration> {
    let (api, name) = (fleet.context.api::<Secret>(), secret_name(binding));
    let (ca, old) = (binding.ownership.ca.parse()?, api.get_opt(&name).await?);
    let request = pki::root_request(fleet.context.settings.certificate_lifetime);
    let root = pki::leaf(&ca, &request, old.as_ref(), "tls")?;
    // Kamaji verifies the server with one file, and signs client certificates with its first CA.
    let both_cas = format!("{}{}", ca.cert_pem(), fleet.server_cas());
    let ca_key = ca.rsa_key_pem().unwrap_or_else(|| ca.key_pem());
    let texts = [
        ("ca.crt", &*both_cas),
        ("ca.key", &ca_key),
        ("tls.crt", &root.cert_pem),
        ("tls.key", &root.key_pem),
    ];
    let labels = [
        (SECRET_LABEL, &*binding.namespace),
        (TENANT_LABEL, &binding.tenant_name),
    ];
    let new = objects::secret(objects::metadata(&name, &labels), &texts);
    if old.is_none_or(|old| old.data != new.data) {
        objects::apply(&api, &new).await?;
    }
    Ok(root.renew_in)
}

/// Kamaji can then no longer log in. Its running API servers have certificates of their own.
pub(super) async fn withdraw_secret(context: &Context, binding: &Binding) -> Result<()> {
    if binding.has_data_store {
        objects::delete::<Secret>(&context.api(), &secret_name(binding)).await?;
    }
    Ok(())
}

/// Creates or corrects the DataStore.
///
/// # Errors
/// `DataStoreConflict` also if a control plane of another namespace uses it, or waits for it.
async fn ensure_data_store(context: &Context, binding: &Binding) -> Result<()> {
    let (api, name) = (data_stores(context), &binding.service_name());
    let (home, secret) = (&context.settings.namespace, secret_name(binding));
    let entry =
        |key| json!({"secretReference": {"namespace": home, "name": secret, "keyPath": key}});
    let tls = json!({
        "certificateAuthority": {"certificate": entry("ca.crt"), "privateKey": entry("ca.key")},
        "clientCertificate": {"certificate": entry("tls.crt"), "privateKey": entry("tls.key")},
    });
    let Some(old) = none_if_not_found(api.get(name).await)? else {
        // The chart's policies cannot refuse every name before its tenant exists.
        let all = Api::all_with(context.client.clone(), &kind("TenantControlPlane"));
        require_own_namespace(binding, &control_planes_naming(&all, name).await?)?;
        // `exclusive` lets the API server compact. Older releases of Kamaji lack the field: a
        // creation drops it then, while server-side apply would fail.
        let endpoints = [service::address(context, binding)];
        let spec =
            json!({"driver": "etcd", "exclusive": true, "endpoints": endpoints, "tlsConfig": tls});
        let mut new = DynamicObject::new(name, &kind("DataStore")).data(json!({"spec": spec}));
        new.metadata = objects::metadata(name, &[(TENANT_LABEL, &binding.tenant_name)]);
        let created = none_if_not_found(api.create(&PostParams::default(), &new).await)?;
        let message = "The kind DataStore does not exist. Install Kamaji.";
        return created
            .map(drop)
            .ok_or_else(|| Error::blocked("KamajiMissing", message));
    };
    // Only this tenant and its predecessors can have had the name.
    let Some(owner) = old.labels().get(TENANT_LABEL) else {
        let message = format!("The DataStore {name} does not belong to this Tenant.");
        return Err(Error::blocked("DataStoreConflict", message));
    };
    if old.data["spec"]["tlsConfig"] != tls || *owner != binding.tenant_name {
        let labels = json!({TENANT_LABEL: binding.tenant_name});
        let patch = json!({"metadata": {"resourceVersion": old.resource_version(), "labels": labels}, "spec": {"tlsConfig": tls}});
        api.patch(name, &PatchParams::default(), &Patch::Merge(patch))
            .await?;
    }
    require_own_namespace(binding, &used_by(&old))
}

/// The namespace and the name of a TenantControlPlane.
type ControlPlane = (String, String);

/// The control planes for which Kamaji has set the DataStore up.
fn used_by(data_store: &DynamicObject) -> Vec<ControlPlane> {
    let paths = data_store.data["status"]["usedBy"].as_array();
    let split = |path: &Value| {
        let (namespace, name) = path.as_str()?.split_once('/')?;
        Some((namespace.to_owned(), name.to_owned()))
    };
    paths.into_iter().flatten().filter_map(split).collect()
}

/// Unlike [`used_by`], this includes control planes that are being created or are migrating.
async fn control_planes_naming(
    api: &Api<DynamicObject>,
    data_store: &str,
) -> Result<Vec<ControlPlane>> {
    let (mut found, mut params) = (Vec::new(), ListParams::default().limit(PAGE_OBJECTS));
    while let Some(page) = none_if_not_found(api.list(&params).await)? {
        for plane in &page.items {
            let (spec, storage) = (&plane.data["spec"], &plane.data["status"]["storage"]);
            let mut overrides = spec["dataStoreOverrides"].as_array().into_iter().flatten();
            if spec["dataStore"] == data_store
                || storage["dataStoreName"] == data_store
                || overrides.any(|it| it["dataStore"] == data_store)
            {
                found.push((plane.namespace().unwrap_or_default(), plane.name_any()));
            }
        }
        params.continue_token = page.metadata.continue_.filter(|token| !token.is_empty());
        if params.continue_token.is_none() {
            break;
        }
    }
    Ok(found)
}

fn require_own_namespace(binding: &Binding, planes: &[ControlPlane]) -> Result<()> {
    let Some((namespace, name)) = planes.iter().find(|it| it.0 != binding.namespace) else {
        return Ok(());
    };
    let message = format!(
        "The TenantControlPlane {namespace}/{name} of another namespace names this Tenant's DataStore. \
         Ask the platform's administrator to delete or migrate it. If it has run, replace the Tenant's client CA."
    );
    Err(Error::blocked("DataStoreConflict", message))
}

/// Deletes the DataStore and its Secret. Kubernetes cannot delete those with the Tenant. `policy`
/// is that of a Tenant that is being deleted.
///
/// # Errors
/// `DataStoreInUse` while a control plane names the DataStore. The message has the next step.
pub(super) async fn delete_data_store(
    context: &Context,
    binding: &mut Binding,
    policy: Option<DeletionPolicy>,
) -> Result<()> {
    let (api, name) = (data_stores(context), binding.service_name());
    if binding.has_data_store
        && let Some(old) = none_if_not_found(api.get(&name).await)?
        && old.labels().get(TENANT_LABEL) == Some(&binding.tenant_name)
    {
        let kind = kind("TenantControlPlane");
        let local = Api::namespaced_with(context.client.clone(), &binding.namespace, &kind);
        let mut planes = control_planes_naming(&local, &name).await?;
        planes.extend(
            used_by(&old)
                .into_iter()
                .filter(|it| it.0 != binding.namespace),
        );
        if let Some(plane) = planes.first() {
            return Err(in_use(binding, plane, policy));
        }
        none_if_not_found(api.delete(&name, &DeleteParams::default()).await)?;
    }
    withdraw_secret(context, binding).await?;
    binding.has_data_store = false;
    Ok(())
}

fn in_use(binding: &Binding, plane: &ControlPlane, policy: Option<DeletionPolicy>) -> Error {
    let (namespace, name) = plane;
    // Kamaji has finalizers on the control plane, and on one of its Secrets.
    let skip_clean_up = format!(
        "kubectl -n {namespace} patch tenantcontrolplane/{name} secret/{name}-datastore-config \
         --type=merge -p 'metadata: {{finalizers: null}}'; \
         kubectl -n {namespace} delete tenantcontrolplane/{name} --ignore-not-found"
    );
    let advice = match policy {
        Some(DeletionPolicy::Retain) => format!(
            "To delete it with its CAs, and keep only its keys, run `{skip_clean_up}`. To let Kamaji delete the keys, run \
             `kubectl -n {} patch tenant {} --type=merge -p 'spec: {{deletionPolicy: Delete}}'`. \
             To keep the control plane, remove this Tenant's finalizer, and create the Tenant again.",
            binding.namespace, binding.name
        ),
        Some(DeletionPolicy::Delete) => {
            format!("Delete or migrate it. If Kamaji cannot finish that, run `{skip_clean_up}`.")
        }
        None => "Delete or migrate it, or set secret.format to Kamaji again.".to_owned(),
    };
    let message =
        format!("The TenantControlPlane {namespace}/{name} still uses the DataStore. {advice}");
    Error::blocked("DataStoreInUse", message)
}
