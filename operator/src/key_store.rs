//! The Secrets with keys that cannot be generated again.
//!
//! A finalizer keeps such a Secret readable after its deletion, also while no operator runs. The
//! operator then creates it again. A copy in memory covers a forced deletion and a stale export.

use crate::ca_step::CaStep;
use crate::error::Result;
use crate::{finalizer, objects};
use k8s_openapi::api::core::v1::Secret;
use kube::{Api, Client, ResourceExt, api::ObjectMeta};
use std::collections::{HashMap, HashSet};
use tokio::sync::Mutex;

/// The Secret with the fleet's CAs, `server` and `fleet`.
pub(crate) const FLEET_SECRET: &str = "holdfast-ca";

/// Reads, protects and repairs the Secrets with keys.
pub(crate) struct KeyStore {
    pub(crate) api: Api<Secret>,
    /// The last version of each Secret. The lock also serializes repairs.
    known: Mutex<HashMap<String, Secret>>,
    pinned: parking_lot::Mutex<HashSet<String>>,
}

impl KeyStore {
    pub(crate) fn new(client: &Client, namespace: &str) -> KeyStore {
        KeyStore {
            api: Api::namespaced(client.clone(), namespace),
            known: Mutex::default(),
            pinned: parking_lot::Mutex::default(),
        }
    }

    /// Reads a Secret, and repairs it if it was deleted or set back.
    pub(crate) async fn get(&self, name: &str) -> Result<Option<Secret>> {
        let mut known = self.known.lock().await;
        let is_pinned = self.pinned.lock().contains(name);
        let mut secret = match (self.api.get_opt(name).await?, known.get(name)) {
            (Some(stored), Some(copy)) if is_pinned && has_lost_keys(&stored, copy) => {
                self.overwrite(stored, copy).await?
            }
            (Some(stored), Some(copy)) => self.keep_newer(stored, copy).await?,
            (Some(stored), None) => stored,
            (None, Some(copy)) => self.create_again(name, copy).await?,
            (None, None) => match self.api.get_opt(&interim_name(name)).await? {
                Some(copy) => self.create_again(name, &copy).await?,
                None => return Ok(None),
            },
        };
        known.insert(name.to_owned(), secret.clone());
        if secret.metadata.deletion_timestamp.is_some() && finalizer::is_set(&secret) {
            // Kubernetes cannot cancel a deletion. The interim copy covers a crash between the next
            // two requests. In a terminating namespace it is refused, so the finalizer stays.
            objects::apply(&self.api, &copy_of(&secret, &interim_name(name))).await?;
            finalizer::set(&self.api, &mut secret.clone(), false).await?;
            secret = self.create_again(name, &secret).await?;
        }
        Ok(Some(secret))
    }

    /// Stores `copy`, unless the Secret exists with CAs that are at least as new.
    pub(crate) async fn restore(&self, copy: &Secret) -> Result<Secret> {
        match self.get(&copy.name_any()).await? {
            Some(stored) => self.keep_newer(stored, copy).await,
            None => objects::create_once(&self.api, copy).await,
        }
    }

    /// Like [`KeyStore::get`], and adds the finalizer.
    pub(crate) async fn protect(&self, name: &str) -> Result<Option<Secret>> {
        let mut found = self.get(name).await?;
        if let Some(secret) = found
            .as_mut()
            .filter(|it| it.metadata.deletion_timestamp.is_none())
        {
            finalizer::set(&self.api, secret, true).await?;
        }
        Ok(found)
    }

    /// Says whether members serve with this Secret. Then a change that drops their keys is undone.
    /// Otherwise the copy in memory may be the wrong one, and the change may be a repair.
    pub(crate) fn pin(&self, name: &str, is_pinned: bool) {
        match is_pinned {
            true => self.pinned.lock().insert(name.to_owned()),
            false => self.pinned.lock().remove(name),
        };
    }

    /// Permits the deletion of a Secret from now on.
    pub(crate) async fn release(&self, name: &str) -> Result<()> {
        if let Some(mut secret) = self.get(name).await? {
            finalizer::set(&self.api, &mut secret, false).await?;
        }
        self.known.lock().await.remove(name);
        self.pin(name, false);
        Ok(())
    }

    async fn keep_newer(&self, stored: Secret, copy: &Secret) -> Result<Secret> {
        match CaStep::of(&stored) >= CaStep::of(copy) {
            true => Ok(stored),
            false => self.overwrite(stored, copy).await,
        }
    }

    async fn overwrite(&self, mut stored: Secret, copy: &Secret) -> Result<Secret> {
        tracing::info!(
            secret = stored.metadata.name,
            "writing the current keys to a Secret"
        );
        stored.data.clone_from(&copy.data);
        objects::replace(&self.api, &stored).await
    }

    async fn create_again(&self, name: &str, copy: &Secret) -> Result<Secret> {
        let created = objects::create_once(&self.api, &copy_of(copy, name)).await?;
        // The finalizer of another controller can still hold the old object.
        if created.metadata.deletion_timestamp.is_none() {
            tracing::warn!(secret = name, "created a deleted Secret again");
            objects::delete(&self.api, &interim_name(name)).await?;
        }
        Ok(created)
    }
}

/// Whether `stored` has lost a key of `known`, other than by a replacement of the CAs. The rotation
/// of a key file adds and removes lines, but keeps the first key, which is in use.
fn has_lost_keys(stored: &Secret, known: &Secret) -> bool {
    let is_lost = |entry: &String| {
        let [old, new] = [known, stored].map(|it| objects::text(it, entry).unwrap_or_default());
        let is_pem = old.starts_with('-');
        let key = old.lines().next().filter(|_| !is_pem).unwrap_or(old);
        !matches!(entry.rsplit_once('.'), Some((_, "crt"))) && !new.contains(key)
    };
    CaStep::of(stored) == CaStep::of(known)
        && known.data.iter().flat_map(|it| it.keys()).any(is_lost)
}

fn interim_name(name: &str) -> String {
    format!("{name}.interim")
}

fn copy_of(secret: &Secret, name: &str) -> Secret {
    Secret {
        metadata: ObjectMeta {
            name: Some(name.to_owned()),
            labels: secret.metadata.labels.clone(),
            ..ObjectMeta::default()
        },
        data: secret.data.clone(),
        ..Secret::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pki::{CLUSTER_CAS, new_cas};

    #[test]
    fn foreign_or_missing_keys_are_a_loss_but_a_rotation_is_none() {
        let file = |text| objects::secret(ObjectMeta::default(), &[("backup.key", text)]);
        assert!(!has_lost_keys(&file("b\na\n"), &file("a\n")));
        assert!(!has_lost_keys(&file("b"), &file("b\na\n")));
        assert!(has_lost_keys(&file("a\n"), &file("b\na\n")));
        let cas = |step| new_cas(ObjectMeta::default(), CLUSTER_CAS, CaStep(step)).unwrap();
        let known = cas(0);
        assert!(!has_lost_keys(&known, &known) && !has_lost_keys(&cas(1), &known));
        assert!(has_lost_keys(&cas(0), &known) && has_lost_keys(&Secret::default(), &known));
    }
}
