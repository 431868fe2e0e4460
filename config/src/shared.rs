//! The settings that must be the same on all members, in a form that members can compare.

use crate::config::{AutoCompaction, Config};
use crate::profile::Profile;
use crate::table::{Key, ValueKind};

impl Config {
    /// The name and normalized value of each setting that must be the same on all members. For
    /// example, `1m` and `60s` give the same text. Members of different releases compare these
    /// texts, so they must never change. Key files may have different paths on each member, so the
    /// caller passes the id of the backup key instead.
    #[must_use]
    pub fn shared_settings(
        &self,
        profile: Profile,
        backup_key_id: &str,
    ) -> Vec<(&'static str, String)> {
        let mut settings = self.settings.clone();
        settings.use_profile(profile);
        let value = |key: Key| {
            Some(match key {
                // Each of these is a part of another setting's value.
                Key::BackupKeyFile | Key::AutoCompactionMode => return None,
                Key::BackupKeys => backup_key_id.to_owned(),
                Key::BackupUrl => {
                    let url = self.backup.as_ref().map_or("", |backup| &backup.url);
                    url.trim_end_matches('/').to_owned()
                }
                Key::QuotaBackendBytes => self.quota_backend_bytes.unwrap_or(0).to_string(),
                Key::TenantDomain => self.tenant_domain.clone().unwrap_or_default(),
                // A member need not serve the v2 API.
                Key::EnableV2V3 => self.v2_prefix.clone()?,
                Key::AutoCompactionRetention => match self.auto_compaction {
                    AutoCompaction::Off => String::new(),
                    AutoCompaction::Periodic(time) => format!("{}ms", time.as_millis()),
                    AutoCompaction::Revision(count) => count.to_string(),
                },
                _ if matches!(key.row().kind, ValueKind::Time(..)) => {
                    settings.time(key).ok()?.as_millis().to_string()
                }
                _ => settings.text(key).to_owned(),
            })
        };
        let keys = Key::ALL.iter().filter(|key| key.row().is_shared);
        keys.filter_map(|key| Some((key.row().name, value(*key)?)))
            .collect()
    }
}
