//! The keyring: all keys that a cluster needs after the loss of Kubernetes. It is sealed with the
//! recovery secret, and kept in the cluster's archive.
//!
//! No key is derived from the recovery secret, and each secret has its own object in the archive.
//! So a wrong, changed or missing secret affects neither the members nor an earlier keyring.

use crate::error::{Error, Result};
use crate::key_store::FLEET_SECRET;
use crate::{objects, sealing::SealingKey};
use k8s_openapi::{ByteString, api::core::v1::Secret};
use kube::Api;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

pub(crate) const RECOVERY_SECRET: &str = "holdfast-recovery";
/// 128 bits as hexadecimal digits. A reader of the bucket can try secrets without a rate limit.
const SECRET_BYTES_MIN: usize = 32;

type Entries = BTreeMap<String, ByteString>;

/// The contents of a keyring. Its JSON is a stored format.
#[derive(Default, Deserialize, Serialize)]
pub(crate) struct Keyring {
    /// The entries of [`FLEET_SECRET`].
    pub(crate) fleet_cas: Entries,
    /// The entries of the cluster's [`objects::ca_secret`].
    pub(crate) cluster_cas: Entries,
    /// The backup key and the root key, by the names of their entries.
    pub(crate) keys: BTreeMap<String, String>,
    /// The clusters of the fleet that have tenants.
    pub(crate) roster: BTreeSet<String>,
}

impl Keyring {
    pub(crate) fn fleet_secret(&self) -> Secret {
        Secret {
            metadata: objects::metadata(FLEET_SECRET, &[]),
            data: Some(self.fleet_cas.clone()),
            ..Secret::default()
        }
    }
}

/// The one secret that the administrator keeps outside Kubernetes.
pub(crate) struct RecoverySecret {
    key: SealingKey,
    /// The id of the secret that this one replaces on purpose.
    replaces: String,
}

impl RecoverySecret {
    pub(crate) async fn load(api: &Api<Secret>) -> Result<Option<RecoverySecret>> {
        let stored = api.get_opt(RECOVERY_SECRET).await?;
        stored.as_ref().map(RecoverySecret::parse).transpose()
    }

    fn parse(secret: &Secret) -> Result<RecoverySecret> {
        // A file usually ends with a line break, and a pasted value does not.
        let entry = |name| objects::text(secret, name).unwrap_or_default().trim();
        if entry("secret").len() < SECRET_BYTES_MIN {
            let message = format!(
                "the Secret {RECOVERY_SECRET} needs the entry `secret` with at least \
                 {SECRET_BYTES_MIN} random characters, as from `openssl rand -hex 32`"
            );
            return Err(Error::blocked("RecoverySecretInvalid", message));
        }
        Ok(RecoverySecret {
            key: SealingKey::new(entry("secret").as_bytes()),
            replaces: entry("replaces").to_owned(),
        })
    }

    pub(crate) fn id(&self) -> String {
        self.key.id()
    }

    /// Refuses an unconfirmed change, as by a template that generates the secret at each run. The
    /// saved secret would then open only an ageing keyring. `last_id` is empty at first.
    pub(crate) fn check_follows(&self, last_id: &str) -> Result<()> {
        if ["", &self.id(), &self.replaces].contains(&last_id) {
            return Ok(());
        }
        let message = format!(
            "the Secret {RECOVERY_SECRET} has changed: put the earlier secret back, or save the \
             new one and add the entry replaces={last_id}"
        );
        Err(Error::blocked("RecoverySecretChanged", message))
    }

    /// Names a cluster's keyring in the archive. The name is authenticated, so that a wrong URL
    /// cannot give one cluster the keys of another.
    pub(crate) fn keyring_name(&self, cluster: &str) -> String {
        format!("keyring-{cluster}-{}", self.id())
    }

    pub(crate) fn seal(&self, cluster: &str, keyring: &Keyring) -> Result<Vec<u8>> {
        self.key
            .seal(&self.keyring_name(cluster), &serde_json::to_vec(keyring)?)
    }

    pub(crate) fn unseal(&self, cluster: &str, sealed: &[u8]) -> Result<Keyring> {
        let plain = self.key.unseal(&self.keyring_name(cluster), sealed)?;
        Ok(serde_json::from_slice(&plain)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(secret: &str, replaces: &str) -> Result<RecoverySecret> {
        let entries = [("secret", secret), ("replaces", replaces)];
        RecoverySecret::parse(&objects::secret(objects::metadata("a", &[]), &entries))
    }

    #[test]
    fn a_short_secret_is_refused_and_a_line_break_is_ignored() {
        assert_eq!(
            parse("password", "").err().unwrap().reason(),
            "RecoverySecretInvalid"
        );
        let text = "a".repeat(32);
        let sealed = parse(&text, "")
            .unwrap()
            .seal("main", &Keyring::default())
            .unwrap();
        parse(&(text + "\n"), "")
            .unwrap()
            .unseal("main", &sealed)
            .unwrap();
    }

    #[tokio::test]
    async fn a_keyring_in_the_format_of_0_2_0_is_found_in_its_archive_and_opens() {
        let url = concat!("file://", env!("CARGO_MANIFEST_DIR"), "/fixtures/archive");
        let archive = holdfast_backup::continuous::Archive::open(url, None).unwrap();
        let secret = parse(&"a".repeat(32), "").unwrap();
        let sealed = archive.attachment(&secret.keyring_name("main")).await;
        let keyring = secret.unseal("main", &sealed.unwrap().unwrap()).unwrap();
        assert_eq!(keyring.fleet_cas["a"].0, [1]);
        assert_eq!(keyring.cluster_cas["b"].0, [2]);
        assert_eq!(keyring.keys["c"], "3");
        assert!(keyring.roster.contains("d"));
    }

    #[test]
    fn a_keyring_does_not_open_for_another_cluster() {
        let secret = parse(&"a".repeat(32), "").unwrap();
        let sealed = secret.seal("main", &Keyring::default()).unwrap();
        let error = secret.unseal("second", &sealed).err().unwrap();
        assert_eq!(error.reason(), "SealingFailed");
    }

    #[test]
    fn a_changed_secret_is_used_only_if_it_names_its_predecessor() {
        let old = parse(&"a".repeat(32), "").unwrap();
        old.check_follows("").unwrap();
        old.check_follows(&old.id()).unwrap();
        let follows = |replaces: &str| parse(&"b".repeat(32), replaces)?.check_follows(&old.id());
        assert_eq!(follows("").unwrap_err().reason(), "RecoverySecretChanged");
        follows(&old.id()).unwrap();
    }
}
