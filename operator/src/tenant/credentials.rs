//! Delivers a tenant's credentials as Secrets in the Tenant's namespace.

use super::binding::{self, Binding, TENANT_LABEL};
use super::fleet::Fleet;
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
use kube::api::PostParams;
use kube::{Api, Resource, ResourceExt};
use std::time::Duration;

/// The user and the role of `holdfastctl tenant create --out` for a Kubernetes API server.
const API_SERVER_USER: &str = "kube-apiserver";
/// Cluster API caches only Secrets with this label.
const CLUSTER_API_LABEL: &str = "cluster.x-k8s.io/cluster-name";
/// Makes `clusterctl move` take an object along, unless it has an owner that stays behind.
const CLUSTERCTL_MOVE_LABEL: &str = "clusterctl.cluster.x-k8s.io/move";
/// Cluster API copies the certificate only to new machines. At renewal, a third of this lifetime
/// (400 days) remains, which outlasts kubeadm's certificates of one year. A CA always has more than
/// this lifetime left.
const CLUSTER_API_LIFETIME: Duration = Duration::from_hours(1200 * 24);

fn base_name(tenant: &Tenant) -> String {
    tenant
        .spec
        .secret
        .name
        .clone()
        .unwrap_or_else(|| tenant.name_any())
}

/// The user of the client certificate, and the end of the name of its Secret.
fn user_and_suffix(tenant: &Tenant) -> (&'static str, &'static str) {
    match tenant.spec.secret.format {
        SecretFormat::ClusterApi => (API_SERVER_USER, "-apiserver-etcd-client"),
        SecretFormat::Plain | SecretFormat::Kamaji => ("root", ""),
    }
}

/// The tenant whose credentials are where this Tenant wants its own.
pub(super) async fn tenant_of_secret(context: &Context, tenant: &Tenant) -> Result<Option<String>> {
    let api = Api::<Secret>::namespaced(
        context.client.clone(),
        &tenant.namespace().unwrap_or_default(),
    );
    let secret = api
        .get_opt(&(base_name(tenant) + user_and_suffix(tenant).1))
        .await?;
    Ok(secret.and_then(|secret| secret.labels().get(TENANT_LABEL).cloned()))
}

/// Creates, repairs or renews the credentials. Returns the time until the next renewal. If the
/// tenant does not trust the operator's CA, its clients still need the server's CAs.
pub(super) async fn deliver(
    fleet: &Fleet,
    tenant: &Tenant,
    binding: &mut Binding,
    is_ca_trusted: bool,
) -> Result<Duration> {
    let (context, format, name) = (
        &*fleet.context,
        tenant.spec.secret.format,
        base_name(tenant),
    );
    let ca = &binding.ownership.ca.parse()?;
    let secrets = TenantSecrets {
        api: Api::namespaced(context.client.clone(), &binding.namespace),
        tenant,
        binding,
        namesakes: fleet.namesakes(&binding.namespace, &binding.name),
        base_name: &name,
    };
    let (user, suffix) = user_and_suffix(tenant);
    let old = secrets.read(suffix).await?;
    let request = LeafRequest {
        validity: match format {
            SecretFormat::ClusterApi => CLUSTER_API_LIFETIME,
            _ => context.settings.certificate_lifetime,
        },
        ..LeafRequest::client(user)
    };
    let leaf = pki::leaf(ca, &request, Some(&old), "tls")?;
    let (server_cas, url) = (fleet.server_cas(), service::url(context, binding));
    let server_ca = server_cas.as_str();
    let texts = [
        ("ca.crt", server_ca),
        ("tls.crt", &leaf.cert_pem),
        ("tls.key", &leaf.key_pem),
        ("endpoint", &url),
    ];
    if format == SecretFormat::ClusterApi {
        secrets
            .write(secrets.read("-etcd").await?, &[("tls.crt", server_ca)])
            .await?;
        if is_ca_trusted && !is_owned(&old, binding) {
            create_api_server_user(context, binding, ca).await?;
        }
    }
    secrets.write(old, &texts).await?;
    let mut names = vec![format!("{name}{suffix}")];
    names.extend((format == SecretFormat::ClusterApi).then(|| format!("{name}-etcd")));
    keep_secrets(context, binding, names).await?;
    binding.server_cas_digest = Some(binding::digest(server_ca));
    fleet.save(binding).await?;
    Ok(leaf.renew_in)
}

/// Deletes the tenant's Secrets other than `names`, which would keep valid keys.
pub(super) async fn keep_secrets(
    context: &Context,
    binding: &mut Binding,
    names: Vec<String>,
) -> Result<()> {
    let api = Api::<Secret>::namespaced(context.client.clone(), &binding.namespace);
    for name in &binding.secrets {
        if !names.contains(name)
            && api
                .get_opt(name)
                .await?
                .is_some_and(|old| is_owned(&old, binding))
        {
            objects::delete(&api, name).await?;
        }
    }
    binding.secrets = names;
    Ok(())
}

/// The Secrets of one Tenant.
struct TenantSecrets<'a> {
    api: Api<Secret>,
    tenant: &'a Tenant,
    binding: &'a Binding,
    /// Their Secrets may be overwritten, because their bindings can issue new ones.
    namesakes: Vec<Binding>,
    base_name: &'a str,
}

impl TenantSecrets<'_> {
    /// The stored Secret, or an empty one without a UID.
    async fn read(&self, suffix: &str) -> Result<Secret> {
        let name = format!("{}{suffix}", self.base_name);
        match self.api.get_opt(&name).await? {
            Some(secret) if self.namesakes.iter().any(|it| is_owned(&secret, it)) => Ok(secret),
            Some(_) => {
                let message = format!(
                    "The Secret {name} does not belong to this Tenant, and may be the only access to other data. Keep it, and set another secret.name."
                );
                Err(Error::blocked("SecretConflict", message))
            }
            None => Ok(objects::secret(objects::metadata(&name, &[]), &[])),
        }
    }

    /// Unlike server-side apply, this fails if another Secret has taken the name since it was read.
    async fn write(&self, old: Secret, texts: &[(&str, &str)]) -> Result<()> {
        let mut new = objects::secret(old.metadata.clone(), texts);
        let mut labels = vec![(TENANT_LABEL, &*self.binding.tenant_name)];
        // Cluster API may add an owner. An earlier Tenant's reference would delete the Secret.
        let mut owners = old.owner_references().to_vec();
        owners.retain(|owner| owner.api_version != Tenant::api_version(&()));
        if self.tenant.spec.secret.format == SecretFormat::ClusterApi {
            labels.extend([
                (CLUSTER_API_LABEL, self.base_name),
                (CLUSTERCTL_MOVE_LABEL, ""),
            ]);
        } else {
            owners.extend(self.tenant.owner_ref(&()));
        }
        new.metadata.owner_references = Some(owners).filter(|owners| !owners.is_empty());
        new.labels_mut().extend(objects::labels(&labels));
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
