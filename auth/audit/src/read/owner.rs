//! Decides which audit records a tenant may read.
//!
//! All tenants share one log. A tenant sees the records of its own calls, and a redacted copy of
//! each record in which a platform administrator acts on that tenant.

use std::time::{Duration, UNIX_EPOCH};

use serde_json::Value;

use super::entry::Entry;
use crate::{PlatformAction, PublicKey, chain::NodeIdentity, hex, text, timestamp_formatter};

/// The fields of a platform administrator's record that the affected tenant may read, each with its
/// name in the redacted copy. `object` and `reason` are left out because they can name other
/// tenants, and `revision` because it belongs to the tenant `default`.
const PLATFORM_FIELDS: [(&str, &str); 9] = [
    ("time", "time"),
    ("node", "node"),
    ("principal", "platform_user"),
    ("rpc", "rpc"),
    ("id", "id"),
    ("stage", "stage"),
    ("action", "object"),
    ("outcome", "outcome"),
    ("class", "class"),
];

/// A tenant other than `default` that reads its records on one member.
#[derive(Clone, Debug)]
pub struct Owner {
    /// The tenant's UID.
    pub uid: u128,
    /// The tenant's current name.
    pub name: String,
    /// When the tenant was created in this cluster, in seconds since the Unix epoch.
    pub created_at: u64,
    /// The tenant's number in this cluster.
    pub id: u32,
    /// The member's [`crate::AuditorConfig::cluster`].
    pub cluster: String,
    /// The member's audit key.
    pub member_key: PublicKey,
}

impl Owner {
    /// Returns what the tenant may read of a record. `writer` is from the header of its file.
    pub(super) fn view(&self, entry: Entry, writer: Option<&NodeIdentity>) -> Option<Entry> {
        if let Some(target) = &entry.target {
            let is_affected = hex::parse_uid(target) == Some(self.uid)
                || (target == PlatformAction::ALL_TENANTS && self.existed_at(&entry));
            return is_affected.then(|| self.redact(&entry))?;
        }
        let is_own = match &entry.tenant_uid {
            Some(uid) => hex::parse_uid(uid) == Some(self.uid),
            None => self.has_number_of(&entry, writer),
        };
        is_own.then_some(entry)
    }

    /// Makes the tenant's copy of a platform administrator's record. The copy has no `principal`,
    /// because the administrator could be mistaken for a user of the tenant with the same name.
    fn redact(&self, entry: &Entry) -> Option<Entry> {
        let record: Value = serde_json::from_str(&entry.line).ok()?;
        let mut line = br#"{"type":"rpc""#.to_vec();
        for (field, name) in PLATFORM_FIELDS {
            let Some(value) = record.get(field) else {
                continue;
            };
            line.extend_from_slice(format!(r#","{name}":"#).as_bytes());
            match value {
                // serde_json does not escape all unprintable characters.
                Value::String(value) => text::message(&mut line, value, usize::MAX),
                value => line.extend_from_slice(value.to_string().as_bytes()),
            }
        }
        line.extend_from_slice(br#","principal":null,"auth":"platform","tenant":"#);
        text::name(&mut line, self.name.as_bytes());
        line.extend_from_slice(format!(r#","tenant_uid":"{:032x}"}}"#, self.uid).as_bytes());
        Entry::read(&line)
    }

    pub(super) fn existed_at(&self, entry: &Entry) -> bool {
        let created = UNIX_EPOCH.checked_add(Duration::from_secs(self.created_at));
        created.is_some_and(|created| entry.time >= timestamp_formatter::text(created))
    }
}
