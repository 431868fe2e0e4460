//! Bindings from an earlier namespace of the same name, as after the loss of Kubernetes.
//!
//! A binding belongs to a namespace's UID, because a new namespace of the same name may have
//! another owner. So only an administrator can assign an old binding to it, with
//! [`REBIND_ANNOTATION`].

use super::fleet::{Fleet, StoredBinding};
use crate::error::{Error, Result};
use k8s_openapi::api::core::v1::Namespace;
use kube::{ResourceExt, api::ObjectMeta};

/// On a binding: the UID of the namespace that gets it, or `none`.
const REBIND_ANNOTATION: &str = "holdfast.io/rebind-to";

/// Returns the binding of the Tenant `name`: `own`, or one that the administrator has assigned.
/// Fails if an earlier namespace has left a binding whose Tenant was never deleted, because a new,
/// empty tenant would hide that data.
pub(super) async fn resolve(
    fleet: &Fleet,
    namespace: &Namespace,
    name: &str,
    own: Option<StoredBinding>,
) -> Result<Option<StoredBinding>> {
    let (uid, namespace) = (namespace.uid().unwrap_or_default(), namespace.name_any());
    let mut orphans: Vec<_> = fleet
        .bindings
        .lock()
        .values()
        .filter(|it| it.name == name && it.namespace == namespace && it.namespace_uid != uid)
        .cloned()
        .collect();
    // With a binding of its own, only an interrupted rebinding is left to finish.
    if let Some(own) = &own {
        orphans.retain(|it| it.tenant_name == own.binding.tenant_name);
    }
    orphans.sort_by_key(|it| it.is_released);
    for orphan in orphans {
        let (_lock, Some(mut stored)) = fleet.lock(&orphan.key()).await? else {
            continue;
        };
        let assigned_uid = stored.secret.annotations().get(REBIND_ANNOTATION);
        if own.is_some() {
            fleet.remove(&orphan).await?;
        } else if assigned_uid == Some(&uid) {
            if stored.binding.active_move.is_some() {
                return Err(Error::blocked(
                    "Moving",
                    "The tenant's move must end first.",
                ));
            }
            // The binding's name depends on the namespace's UID, so it is stored as a new Secret.
            stored.binding.namespace_uid = uid;
            stored.secret.metadata = ObjectMeta::default();
            fleet.save(&mut stored).await?;
            fleet.remove(&orphan).await?;
            return Ok(Some(stored));
        } else if stored.binding.is_released || assigned_uid.is_some_and(|it| it == "none") {
            stored.binding.is_released = true;
            fleet.save(&mut stored).await?;
        } else {
            let (home, key) = (&fleet.context.settings.namespace, orphan.key());
            let message = format!(
                "An earlier namespace of this name had this Tenant, and never deleted it. \
                 For its data, ask the platform's administrator to run \
                 `kubectl -n {home} annotate secret {key} {REBIND_ANNOTATION}={uid}`. \
                 With the value none, this Tenant starts empty."
            );
            return Err(Error::blocked("BindingOrphaned", message));
        }
    }
    Ok(own)
}
