//! Conditions, the status subresource, and events.

pub(crate) use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use k8s_openapi::{apimachinery::pkg::apis::meta::v1::Time, jiff::Timestamp};
pub(crate) use kube::runtime::events::EventType;
use kube::{
    Api, Client, ResourceExt,
    api::{Patch, PatchParams},
    core::NamespaceResourceScope,
    runtime::events::Event,
};
use serde::Serialize;
use serde_json::json;

use crate::{
    context::Context,
    error::{Error, Result},
    objects::{OPERATOR, Object},
};

pub(crate) const READY: &str = "Ready";
/// The condition of an order.
pub(crate) const COMPLETE: &str = "Complete";
/// Kubernetes refuses an event with a longer note.
const MESSAGE_MAX_BYTES: usize = 1024;

/// Adds or replaces a condition. Returns whether its status or reason has changed, which is worth an
/// event.
pub(crate) fn set_condition(
    conditions: &mut Vec<Condition>,
    generation: Option<i64>,
    type_: &str,
    holds: bool,
    reason: &str,
    message: &str,
) -> bool {
    let mut new = Condition {
        type_: type_.to_owned(),
        status: if holds { "True" } else { "False" }.to_owned(),
        reason: reason.to_owned(),
        message: truncated(message),
        observed_generation: generation,
        last_transition_time: Time(Timestamp::now()),
    };
    let Some(old) = conditions.iter_mut().find(|old| old.type_ == type_) else {
        conditions.push(new);
        return true;
    };
    if old.status == new.status {
        new.last_transition_time = old.last_transition_time.clone();
    }
    let changed = old.status != new.status || old.reason != new.reason;
    *old = new;
    changed
}

pub(crate) fn is_true(conditions: &[Condition], type_: &str) -> bool {
    conditions
        .iter()
        .any(|it| it.type_ == type_ && it.status == "True")
}

/// The status and the reason of an object's condition.
pub(crate) fn summary(object: &impl Serialize, type_: &str) -> [String; 2] {
    let object = serde_json::to_value(object).unwrap_or_default();
    let mut conditions = object["status"]["conditions"]
        .as_array()
        .into_iter()
        .flatten();
    let found = conditions.find(|condition| condition["type"] == type_);
    ["status", "reason"].map(|field| {
        found
            .and_then(|it| it[field].as_str())
            .unwrap_or("Unknown")
            .to_owned()
    })
}

/// Replaces the status of `object`, unless it is unchanged. Fails with a conflict if `object` is
/// outdated, so that an old status never replaces a newer one.
pub(crate) async fn write<K>(client: &Client, object: &K, status: &impl Serialize) -> Result<()>
where
    K: Object<Scope = NamespaceResourceScope>,
{
    let old = serde_json::to_value(object)?["status"].take();
    let mut new = serde_json::to_value(status)?;
    if old == new {
        return Ok(());
    }
    remove_absent(&old, &mut new);
    let patch = json!({"metadata": {"resourceVersion": object.resource_version()}, "status": new});
    let params = PatchParams {
        field_manager: Some(OPERATOR.to_owned()),
        ..PatchParams::default()
    };
    let api = Api::<K>::namespaced(client.clone(), &object.namespace().unwrap_or_default());
    api.patch_status(&object.name_any(), &params, &Patch::Merge(patch))
        .await?;
    Ok(())
}

/// A merge patch removes only the fields that it sets to null (RFC 7386).
fn remove_absent(old: &serde_json::Value, new: &mut serde_json::Value) {
    if let (Some(old), Some(new)) = (old.as_object(), new.as_object_mut()) {
        for (key, value) in old {
            remove_absent(value, new.entry(key).or_insert(serde_json::Value::Null));
        }
    }
}

/// Sets the condition `type_` to false because of `error`, and keeps the rest of the status.
pub(crate) async fn write_failure<K>(
    client: &Client,
    object: &K,
    type_: &str,
    error: &Error,
) -> Result<()>
where
    K: Object<Scope = NamespaceResourceScope>,
{
    let mut status = serde_json::to_value(object)?["status"].take();
    let mut conditions = serde_json::from_value(status["conditions"].take()).unwrap_or_default();
    let generation = object.meta().generation;
    set_condition(
        &mut conditions,
        generation,
        type_,
        false,
        error.reason(),
        &error.to_string(),
    );
    status["conditions"] = serde_json::to_value(conditions)?;
    status["observedGeneration"] = generation.into();
    write(client, object, &status).await
}

/// Logs and publishes an event. A lost event does not fail the reconciliation.
pub(crate) async fn event<K: Object>(
    context: &Context,
    object: &K,
    type_: EventType,
    reason: &str,
    message: &str,
) {
    let (kind, namespace, name) = (K::kind(&()), object.namespace(), object.name_any());
    tracing::info!(%kind, namespace, name, reason, "{message}");
    let event = Event {
        type_,
        reason: reason.to_owned(),
        note: Some(truncated(message)),
        action: "Reconcile".to_owned(),
        secondary: None,
    };
    if let Err(error) = context
        .recorder()
        .publish(&event, &object.object_ref(&()))
        .await
    {
        tracing::warn!(%kind, namespace, name, error = %Error::from(error), "cannot publish an event");
    }
}

fn truncated(message: &str) -> String {
    message[..message.floor_char_boundary(MESSAGE_MAX_BYTES)].to_owned()
}
