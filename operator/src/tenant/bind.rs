//! Gives a Tenant object its binding, as [`succession`] decides.

use super::binding::{self, Binding, KeyPair, TENANT_LABEL};
use super::fleet::{Fleet, now_unix};
use super::succession::{self, Decision, Wishes};
use super::{credentials, kamaji, limits, restore};
use crate::api::tenant::Tenant;
use crate::error::{Error, Result};
use crate::objects;
use holdfast_proto::admin as pb;
use k8s_openapi::api::core::v1::{Namespace, Secret, Service};
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;

/// On a Tenant: the id of the predecessor that it is to get.
const ADOPT_ANNOTATION: &str = "holdfast.io/adopt";
/// On a Tenant: the ids of the predecessors that it does not want.
const START_EMPTY_ANNOTATION: &str = "holdfast.io/start-empty";
/// On the operator's namespace: the UIDs of the namespaces that may adopt.
pub(super) const CONSENT_ANNOTATION: &str = "holdfast.io/adopt-into";
/// The age up to which that consent covers a namespace. One that has done without a tenant for
/// longer probably has another owner.
const CONSENT_SECONDS: i64 = 7 * 24 * 3600;
/// On the Secret of a binding: the UID of the namespace that may adopt this tenant.
const REBIND_ANNOTATION: &str = "holdfast.io/rebind-to";

pub(super) fn annotation<'a>(object: &'a impl ResourceExt, name: &str) -> &'a str {
    object.annotations().get(name).map_or("", String::as_str)
}

fn words(text: &str) -> Vec<&str> {
    text.split([',', ' ', '\n'])
        .filter(|word| !word.is_empty())
        .collect()
}

/// Returns the Tenant's binding, and the question about a predecessor if one remains open.
pub(super) async fn resolve(
    fleet: &Fleet,
    tenant: &Tenant,
    namespace: &Namespace,
    mut bindings: Vec<Binding>,
) -> Result<(Binding, Option<Error>)> {
    let uid = namespace.uid().unwrap_or_default();
    let mut assigned = Vec::new();
    for other in &bindings {
        if other.ownership.namespace_uid != uid
            && let Some(secret) = fleet
                .context
                .api::<Secret>()
                .get_opt(&other.secret_name)
                .await?
            && annotation(&secret, REBIND_ANNOTATION) == uid
        {
            assigned.push(other.tenant_name.clone());
        }
    }
    let has_consent = words(&fleet.platform.lock().consent).contains(&&*uid)
        && namespace
            .creation_timestamp()
            .is_some_and(|at| now_unix() - at.0.as_second() < CONSENT_SECONDS);
    let wishes = Wishes {
        namespace_uid: &uid,
        adopt: annotation(tenant, ADOPT_ANNOTATION),
        start_empty: &words(annotation(tenant, START_EMPTY_ANNOTATION)),
        has_consent,
        assigned: &assigned,
    };
    let own = match succession::decide(&bindings, wishes) {
        Decision::Wait { own, predecessor } => {
            let own = own.map(|at| &bindings[at]);
            let question = question(fleet, &bindings[predecessor], own, wishes);
            return match own {
                Some(own) => Ok((own.clone(), Some(question))),
                None => Err(question),
            };
        }
        Decision::Keep(at) => {
            let mut own = bindings.remove(at);
            if bindings.iter().any(|other| !other.ownership.is_set_aside) {
                fleet.confirm(&mut own).await?;
            }
            own
        }
        Decision::Adopt(at) => {
            let mut own = bindings.remove(at);
            adopt(fleet, &mut own, &mut bindings, &uid).await?;
            own
        }
        Decision::Create => {
            require_no_trace(fleet, tenant, wishes).await?;
            create(fleet, tenant, namespace).await?
        }
    };
    set_aside(fleet, &mut bindings).await?;
    Ok((own, None))
}

/// Names the commands that decide about a predecessor.
fn question(
    fleet: &Fleet,
    predecessor: &Binding,
    own: Option<&Binding>,
    wishes: Wishes<'_>,
) -> Error {
    let (home, uid, id) = (
        &fleet.context.settings.namespace,
        wishes.namespace_uid,
        predecessor.id(),
    );
    let Binding {
        namespace,
        name,
        secret_name,
        ..
    } = predecessor;
    let annotate = format!("kubectl -n {namespace} annotate --overwrite tenant {name}");
    let rebind =
        format!("kubectl -n {home} annotate --overwrite secret {secret_name} {REBIND_ANNOTATION}");
    let accept = match wishes.may_adopt(predecessor) {
        true => format!("run `{annotate} {ADOPT_ANNOTATION}={id}`"),
        false => format!("ask the platform's administrator to run `{rebind}={uid}`"),
    };
    let decline = if wishes.assigned.contains(&predecessor.tenant_name) {
        format!("ask the platform's administrator to run `{rebind}-`")
    } else if wishes.adopt == id {
        format!("run `{annotate} {ADOPT_ANNOTATION}-`")
    } else if predecessor.serves(uid) {
        "adopt another of status.predecessors".to_owned()
    } else {
        let ids = [wishes.start_empty, &[&id]].concat().join(",");
        format!("run `{annotate} {START_EMPTY_ANNOTATION}={ids}`")
    };
    let kind = match predecessor.purged_at_unix.map(Timestamp::from_second) {
        Some(Ok(end)) => format!("A deleted tenant, which is kept until {end},"),
        _ => "Another tenant".to_owned(),
    };
    let otherwise = own.map_or("do without it", |_| "keep the present data instead");
    let message =
        format!("{kind} has had this name. For its data, {accept}. To {otherwise}, {decline}.");
    Error::blocked("PredecessorFound", message)
}

fn require_no_move(binding: &Binding) -> Result<()> {
    match binding.active_move {
        Some(_) => Err(Error::blocked(
            "Moving",
            "The move of a tenant of this name must end first.",
        )),
        None => Ok(()),
    }
}

/// The last write uses up the choice, so an interrupted adoption is repeated.
async fn adopt(
    fleet: &Fleet,
    own: &mut Binding,
    others: &mut [Binding],
    namespace_uid: &str,
) -> Result<()> {
    fleet.require_all_listed().await?;
    require_no_move(own)?;
    let is_missing = fleet.confirm(own).await?.is_none() && !own.is_deleted();
    if is_missing && !others.is_empty() {
        let message = format!(
            "No cluster has the tenant {}. Choose another.",
            own.tenant_name
        );
        return Err(Error::blocked("TenantMissing", message));
    }
    if own.is_deleted() {
        if !own.is_deleted_by_policy {
            let message = "The platform's administrator has deleted the tenant. Ask for `holdfastctl tenant undelete`.";
            return Err(Error::blocked("TenantMissing", message));
        }
        let request = pb::TenantUndeleteRequest {
            name: own.tenant_name.clone(),
        };
        let client = fleet.context.cluster_client(&own.cluster).await?;
        client.tenant_undelete(&request).await?;
        fleet.confirm(own).await?;
    }
    set_aside(fleet, others).await?;
    if own.has_derived_address {
        // It has had this Service while it was set aside.
        objects::delete::<Service>(&fleet.context.api(), &own.tenant_name).await?;
    }
    namespace_uid.clone_into(&mut own.ownership.namespace_uid);
    own.ownership.is_set_aside = false;
    own.ownership.next_namespace_uid = None;
    own.ownership.adoptions += 1;
    fleet.commit(own).await?;
    tracing::info!(
        tenant = own.tenant_name,
        owner = own.path(),
        namespace_uid,
        "adopted a tenant"
    );
    Ok(())
}

async fn set_aside(fleet: &Fleet, bindings: &mut [Binding]) -> Result<()> {
    for binding in bindings {
        if binding.ownership.is_set_aside {
            continue;
        }
        require_no_move(binding)?;
        // The DataStore may now belong to another namespace.
        kamaji::withdraw_secret(&fleet.context, binding).await?;
        // Its load balancer passes to the successor.
        binding
            .service_type
            .take_if(|_| binding.has_derived_address);
        // If a lost cluster returns, its record undoes this, and the decision is made again.
        if fleet.cluster(&binding.cluster).is_err() {
            binding.ownership.is_set_aside = true;
            fleet.save(binding).await?;
            continue;
        }
        fleet.confirm(binding).await?;
        binding.ownership.is_set_aside = true;
        fleet.commit(binding).await?;
    }
    Ok(())
}

/// Fails if a cluster or an object shows a tenant of this name that has no binding. The objects
/// are not trusted, but forging them can only cause this refusal.
async fn require_no_trace(fleet: &Fleet, tenant: &Tenant, wishes: Wishes<'_>) -> Result<()> {
    fleet.require_all_listed().await?;
    let (namespace, name) = (tenant.namespace().unwrap_or_default(), tenant.name_any());
    let mut traces = fleet.listed_tenants_of(&namespace, &name);
    let served = tenant.status.as_ref().filter(|status| status.uid.is_some());
    traces.extend(served.and_then(|status| status.tenant_name.clone()));
    traces.extend(credentials::tenant_of_secret(&fleet.context, tenant).await?);
    let address = binding::derived_name(&namespace, &name);
    let service = fleet.context.api::<Service>().get_opt(&address).await?;
    traces.extend(service.and_then(|service| service.labels().get(TENANT_LABEL).cloned()));
    let annotated = tenant.annotations().get(TENANT_LABEL).map(String::as_str);
    let mut traces = succession::open_traces(traces, annotated, wishes);
    // A listing is published after its bindings were rebuilt, and that needs the caller's lock.
    traces.retain(|trace| {
        !fleet
            .bindings
            .lock()
            .contains_key(succession::tenant_name(trace))
    });
    let Some(trace) = traces.first() else {
        return Ok(());
    };
    let ids = [wishes.start_empty, &[trace]].concat().join(",");
    let message = format!(
        "The tenant {trace} has had this name, but the operator has no binding for it. \
         For its data, ask the platform's administrator to restore its cluster or its binding. To do without it, \
         run `kubectl -n {namespace} annotate --overwrite tenant {name} {START_EMPTY_ANNOTATION}={ids}`."
    );
    Err(Error::blocked("BindingMissing", message))
}

/// Places a new tenant, and stores its binding.
async fn create(fleet: &Fleet, tenant: &Tenant, namespace: &Namespace) -> Result<Binding> {
    let (spec, uid) = (&tenant.spec, namespace.uid().unwrap_or_default());
    let mut binding = Binding {
        namespace_labels: namespace.labels().clone(),
        cluster_selector: spec.cluster_selector.match_labels.clone(),
        service_type: spec.service_type.clone(),
        ..Binding::new(&namespace.name_any(), &tenant.name_any(), rand::random())
    };
    let mut quota_bytes = limits::DEFAULT_QUOTA_BYTES;
    if let Some(from) = &spec.restore_from {
        let (source, reserved) = restore::source(fleet, tenant, &uid, from)?;
        (binding.ownership.restore, quota_bytes) = (Some(source), reserved.bytes);
    }
    binding.reserved =
        limits::requested(spec, quota_bytes).map_err(|why| Error::blocked("Invalid", why))?;
    binding.ownership.namespace_uid = uid;
    binding.ownership.ca = KeyPair::generate(&binding.tenant_name, spec.secret.format).await?;
    binding.ownership.ca_generation = spec.client_ca.generation;
    fleet.place(&mut binding, None, |binding, cluster| {
        binding.cluster = cluster
    })?;
    fleet.save(&binding).await?;
    Ok(binding)
}
