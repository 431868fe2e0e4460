//! Compares the settings that must be the same on all members. A difference is reported but not
//! refused, because the members differ during every rolling change.

use crate::Node;
use holdfast_config::KeySource;
use holdfast_proto::peer::SettingDigest;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;

impl Node {
    /// The hashes of this member's settings, which it sends to its peers instead of the values.
    pub(super) fn setting_digests(&self) -> &[SettingDigest] {
        self.cluster.setting_digests.get_or_init(|| {
            let all = self
                .config
                .shared_settings(self.identity.profile, &self.backup_key_id());
            let digests = all.into_iter().map(|(name, value)| SettingDigest {
                name: name.to_owned(),
                digest: u64::from_be_bytes(
                    Sha256::digest(value)
                        .first_chunk()
                        .copied()
                        .unwrap_or_default(),
                ),
            });
            digests.collect()
        })
    }

    /// Identifies the key that encrypts backups. For a key service, the ID omits the address and
    /// the key's version, both of which may differ between members.
    fn backup_key_id(&self) -> String {
        match self.config.backup_keys.first() {
            Some(KeySource::Vault(key)) => {
                let namespace = key.namespace.as_deref().unwrap_or_default();
                format!("vault:{namespace}/{}/{}", key.mount, key.name)
            }
            Some(KeySource::Plugin(_)) => "kms".to_owned(),
            _ => {
                let id = self.backup_keys.as_ref().and_then(|keys| keys.id().ok());
                id.map(|id| id.to_string()).unwrap_or_default()
            }
        }
    }

    /// The settings that differ among this member and those that it is connected to, each in the
    /// form `--backup-url (n1, n2 versus n3)`. All members use the same order.
    pub fn differing_settings(&self) -> Vec<String> {
        let (own, members) = (self.setting_digests(), self.state.tenants.members());
        let mut by_member = BTreeMap::from([(self.config.name.as_str(), own.to_vec())]);
        for member in members.iter().filter(|member| member.is_started()) {
            let digests = self.cluster.net.settings_of(member.id);
            by_member.entry(&member.name).or_insert(digests);
        }
        let describe = |setting: &SettingDigest| {
            let mut groups = BTreeMap::<u64, Vec<&str>>::new();
            for (member, digests) in &by_member {
                if let Some(found) = digests.iter().find(|found| found.name == setting.name) {
                    groups.entry(found.digest).or_default().push(member);
                }
            }
            let mut groups = Vec::from_iter(groups.values().map(|names| names.join(", ")));
            groups.sort();
            (groups.len() > 1).then(|| format!("--{} ({})", setting.name, groups.join(" versus ")))
        };
        own.iter().filter_map(describe).collect()
    }
}
