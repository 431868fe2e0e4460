//! Delivers a tenant's credentials: as Secrets in the Tenant's namespace and, for Kamaji (which
//! hosts Kubernetes control planes), as a DataStore object that refers to them.

use super::binding::Binding;
use super::fleet::{Fleet, StoredBinding, TENANT_LABEL};
use super::service;
use crate::api::tenant::{SecretFormat, Tenant};
use crate::context::Context;
use crate::error::{Error, Result};
use crate::objects;
use crate::pki::{self, Ca};
use holdfast_certs::LeafRequest;
use holdfast_proto::admin as pb;
use holdfast_proto::authpb::{Permission, permission::Type};
use k8s_openapi::api::core::v1::Secret;
use kube::api::{
    ApiResource, DeleteParams, DynamicObject, GroupVersionKind, Patch, PatchParams, PostParams,
};
use kube::{Api, Resource, ResourceExt};
use serde_json::json;
use std::time::Duration;

/// The user and the role of `holdfastctl tenant create --out` for a Kubernetes API server.
const API_SERVER_USER: &str = "kube-apiserver";
/// Cluster API caches only Secrets with this label.
const CLUSTER_API_LABEL: &str = "cluster.x-k8s.io/cluster-name";
/// Cluster API copies the certificate only to new machines. At renewal, a third of this lifetime
/// (400 days) remains, which outlasts kubeadm's certificates of one year. A CA always has more than
/// this lifetime left.
const CLUSTER_API_LIFETIME: Duration = Duration::from_hours(1200 * 24);

/// Creates, repairs or renews the credentials. Returns the time until the next renewal.
pub(super) async fn deliver(
    fleet: &Fleet,
    tenant: &Tenant,
    stored: &mut StoredBinding,
    ca: &Ca,
) -> Result<Duration> {
    let (context, binding, format) = (&*fleet.context, &stored.binding, tenant.spec.secret.format);
    let name = tenant
        .spec
        .secret
        .name
        .as_ref()
        .unwrap_or(&binding.name)
        .clone();
    let secrets = TenantSecrets {
        api: Api::namespaced(context.client.clone(), &binding.namespace),
        tenant,
        binding,
        base_name: &name,
    };
    let (user, suffix) = match format {
        SecretFormat::ClusterApi => (API_SERVER_USER, "-apiserver-etcd-client"),
        SecretFormat::Plain | SecretFormat::Kamaji => ("root", ""),
    };
    let old = secrets.read(suffix).await?;
    let request = LeafRequest {
        validity: match format {
            SecretFormat::ClusterApi => CLUSTER_API_LIFETIME,
            _ => context.settings.certificate_lifetime,
        },
        ..LeafRequest::client(user)
    };
    let leaf = pki::leaf(ca, &request, Some(&old), "tls")?;
    let (cas, url) = (context.cas(), service::url(context, binding));
    let server_ca = cas.server.cert_pem();
    let mut texts = vec![
        ("ca.crt", server_ca),
        ("tls.crt", &leaf.cert_pem),
        ("tls.key", &leaf.key_pem),
        ("endpoint", &url),
    ];
    // Kamaji verifies the server with one file, and signs client certificates with its first CA.
    let (both_cas, ca_key) = (format!("{}{server_ca}", ca.cert_pem()), ca.key_pem());
    match format {
        SecretFormat::Plain => {}
        SecretFormat::Kamaji => {
            texts.extend([("kamaji-ca.crt", &*both_cas), ("kamaji-ca.key", &ca_key)])
        }
        SecretFormat::ClusterApi => {
            secrets
                .write(secrets.read("-etcd").await?, &[("tls.crt", server_ca)])
                .await?;
            if old.uid().is_none() {
                create_api_server_user(context, binding, ca).await?;
            }
        }
    }
    secrets.write(old, &texts).await?;
    stored.binding.secrets = secrets.delete_outdated(suffix).await?;
    if format == SecretFormat::Kamaji {
        // Recorded first, so that the DataStore is cleaned up even after an interruption.
        stored.binding.has_data_store = true;
        fleet.save(stored).await?;
        ensure_data_store(context, &stored.binding, &name).await?;
    } else {
        delete_data_store(fleet, stored).await?;
    }
    Ok(leaf.renew_in)
}

/// The Secrets of one Tenant, which Kubernetes deletes with it.
struct TenantSecrets<'a> {
    api: Api<Secret>,
    tenant: &'a Tenant,
    binding: &'a Binding,
    base_name: &'a str,
}

impl TenantSecrets<'_> {
    /// The stored Secret, or an empty one without a UID.
    async fn read(&self, suffix: &str) -> Result<Secret> {
        let name = format!("{}{suffix}", self.base_name);
        match self.api.get_opt(&name).await? {
            Some(secret) if is_owned(&secret, self.binding) => Ok(secret),
            Some(_) => {
                let message = format!(
                    "The Secret {name} does not belong to this Tenant. Change secret.name, or delete that Secret if it is unused."
                );
                Err(Error::blocked("SecretConflict", message))
            }
            None => Ok(objects::secret(
                objects::metadata(&name, &[(TENANT_LABEL, &self.binding.tenant_name)]),
                &[],
            )),
        }
    }

    /// Deletes the Secrets of an earlier name or format, which would keep valid keys. Returns the
    /// names of the current Secrets.
    async fn delete_outdated(&self, suffix: &str) -> Result<Vec<String>> {
        let mut names = vec![format!("{}{suffix}", self.base_name)];
        if self.tenant.spec.secret.format == SecretFormat::ClusterApi {
            names.push(format!("{}-etcd", self.base_name));
        }
        for name in self
            .binding
            .secrets
            .iter()
            .filter(|name| !names.contains(name))
        {
            if self
                .api
                .get_opt(name)
                .await?
                .is_some_and(|old| is_owned(&old, self.binding))
            {
                objects::delete(&self.api, name).await?;
            }
        }
        Ok(names)
    }

    /// Unlike server-side apply, this fails if another Secret has taken the name since it was read.
    async fn write(&self, old: Secret, texts: &[(&str, &str)]) -> Result<()> {
        let mut new = objects::secret(old.metadata.clone(), texts);
        // Cluster API may add an owner. An earlier Tenant's reference would delete the Secret.
        if let Some(owner) = self.tenant.owner_ref(&())
            && !new.owner_references().contains(&owner)
        {
            new.metadata.owner_references = Some(vec![owner]);
        }
        if self.tenant.spec.secret.format == SecretFormat::ClusterApi {
            new.labels_mut()
                .insert(CLUSTER_API_LABEL.to_owned(), self.base_name.to_owned());
        }
        if old.uid().is_none() {
            self.api.create(&PostParams::default(), &new).await?;
        } else if (&new.metadata, &new.data) != (&old.metadata, &old.data) {
            objects::replace(&self.api, &new).await?;
        }
        Ok(())
    }
}

fn is_owned(object: &impl Resource, binding: &Binding) -> bool {
    object.labels().get(TENANT_LABEL) == Some(&binding.tenant_name)
}

/// Creates the user of a Kubernetes API server. It may use all keys and compact, but cannot change
/// users or roles.
async fn create_api_server_user(context: &Context, binding: &Binding, ca: &Ca) -> Result<()> {
    let all_keys = Permission {
        perm_type: Type::Readwrite.into(),
        key: vec![0].into(),
        range_end: vec![0].into(),
    };
    let role = pb::RoleSpec {
        name: API_SERVER_USER.to_owned(),
        permissions: vec![all_keys],
        limits: [("quota-bytes".to_owned(), i64::MAX)].into(),
    };
    let user = pb::UserSpec {
        name: API_SERVER_USER.to_owned(),
        roles: vec![
            "holdfast:maintenance".to_owned(),
            API_SERVER_USER.to_owned(),
        ],
        ..Default::default()
    };
    let spec = pb::AccessSpec {
        roles: vec![role],
        users: vec![user],
        issuers: Vec::new(),
    };
    let request = pb::AccessApplyRequest {
        spec: Some(spec),
        ..Default::default()
    };
    let client = context.tenant_client(&binding.cluster, ca)?;
    client.access_apply(&request).await?;
    Ok(())
}

fn data_stores(context: &Context) -> (Api<DynamicObject>, ApiResource) {
    let kind = ApiResource::from_gvk(&GroupVersionKind::gvk(
        "kamaji.clastix.io",
        "v1alpha1",
        "DataStore",
    ));
    (Api::all_with(context.client.clone(), &kind), kind)
}

/// Without Kamaji, the API server's 404 is plain text, which `Api::get_opt` does not recognise.
fn none_if_not_found<T>(result: kube::Result<T>) -> Result<Option<T>> {
    match result {
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(None),
        result => Ok(Some(result?)),
    }
}

async fn ensure_data_store(context: &Context, binding: &Binding, secret: &str) -> Result<()> {
    let ((api, kind), name) = (data_stores(context), &binding.tenant_name);
    let entry = |key| json!({"secretReference": {"namespace": binding.namespace, "name": secret, "keyPath": key}});
    let tls = json!({
        "certificateAuthority": {"certificate": entry("kamaji-ca.crt"), "privateKey": entry("kamaji-ca.key")},
        "clientCertificate": {"certificate": entry("tls.crt"), "privateKey": entry("tls.key")},
    });
    let Some(old) = none_if_not_found(api.get(name).await)? else {
        // `exclusive` lets the API server compact. Older releases of Kamaji lack the field: a
        // creation drops it then, while server-side apply would fail.
        let endpoints = [service::address(context, binding)];
        let spec =
            json!({"driver": "etcd", "exclusive": true, "endpoints": endpoints, "tlsConfig": tls});
        let mut new = DynamicObject::new(name, &kind).data(json!({"spec": spec}));
        new.metadata = objects::metadata(name, &[(TENANT_LABEL, name)]);
        let created = none_if_not_found(api.create(&PostParams::default(), &new).await)?;
        let message = "The kind DataStore does not exist. Install Kamaji.";
        return created
            .map(drop)
            .ok_or_else(|| Error::blocked("KamajiMissing", message));
    };
    if !is_owned(&old, binding) {
        return Err(Error::blocked(
            "DataStoreConflict",
            format!("The DataStore {name} does not belong to this Tenant."),
        ));
    }
    if old.data["spec"]["tlsConfig"] != tls {
        let patch = json!({"metadata": {"resourceVersion": old.resource_version()}, "spec": {"tlsConfig": tls}});
        api.patch(name, &PatchParams::default(), &Patch::Merge(patch))
            .await?;
    }
    Ok(())
}

/// A DataStore has no namespace, so Kubernetes cannot delete it with the Tenant.
pub(super) async fn delete_data_store(fleet: &Fleet, stored: &mut StoredBinding) -> Result<()> {
    let ((api, _), binding) = (data_stores(&fleet.context), &mut stored.binding);
    if binding.has_data_store
        && none_if_not_found(api.get(&binding.tenant_name).await)?
            .is_some_and(|old| is_owned(&old, binding))
    {
        none_if_not_found(
            api.delete(&binding.tenant_name, &DeleteParams::default())
                .await,
        )?;
    }
    binding.has_data_store = false;
    fleet.save(stored).await
}
