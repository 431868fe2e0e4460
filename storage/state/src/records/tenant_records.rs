//! The state records of one tenant in decoded form: with its rows, everything that a backup needs.

use crate::records::error::{RestoreError, damaged};
use crate::records::{
    ALARM, AUTH, BY_QUOTA, COMPACTED, FENCE, IMPORT, LEASE, OF_TENANT, OWNED_LEASES, REVISION,
    alarm_bit, alarm_key, auth_key, lease_key, record_key, revision_record, with_prefix,
};
use crate::registry::{LAST_TENANT, LIMITS, Registry, TENANT};
use crate::request::answer::{Alarm, AlarmKind};
use bytes::Bytes;
use holdfast_auth::AuthState;
use holdfast_storage::TenantId;
use holdfast_storage::backend::StoreView;
use holdfast_storage::lease::{LeaseRecord, RecordError};

/// What the store has of a tenant, apart from its rows.
#[derive(Debug)]
pub struct TenantRecords {
    /// The current revision.
    pub revision: i64,
    /// The compacted revision, if there was a compaction.
    pub compacted: Option<i64>,
    /// The leases with their ids.
    pub leases: Vec<(i64, LeaseRecord)>,
    /// Whether leases belong to their creators, whatever the profile is.
    pub has_owned_leases: bool,
    /// The raised alarms, except those for the quota: a restored cluster applies its own quota.
    pub alarms: Vec<Alarm>,
    /// Users and roles.
    pub auth: AuthState,
}

impl TenantRecords {
    /// Reads those of one tenant.
    ///
    /// # Errors
    /// [`RestoreError::Read`], [`RestoreError::Record`].
    pub fn read(view: &StoreView, tenant: TenantId) -> Result<TenantRecords, RestoreError> {
        TenantRecords::decode(&TenantRecords::stored(view, tenant)?, tenant)
    }

    /// All state records of one tenant, ordered by key.
    ///
    /// # Errors
    /// [`RestoreError::Read`].
    pub fn stored(view: &StoreView, tenant: TenantId) -> Result<Vec<(Bytes, Bytes)>, RestoreError> {
        let mut records = Vec::new();
        for kind in OF_TENANT {
            records.extend(view.meta(&record_key(kind, tenant, &[]))?);
        }
        records.sort_by_key(|(key, _)| key[0]);
        Ok(records)
    }

    /// Whether [`TenantRecords::decode`] uses a record. It ignores the state of a migration.
    pub fn decodes(key: &[u8]) -> bool {
        matches!(
            key,
            [
                REVISION | COMPACTED | LEASE | ALARM | AUTH | OWNED_LEASES,
                ..
            ]
        )
    }

    /// The key of the state record that a fenced tenant has. Its value names the target, in UTF-8.
    pub fn fence_key(tenant: TenantId) -> Bytes {
        record_key(FENCE, tenant, &[])
    }

    /// The value of the fence among the state records of a tenant.
    pub fn fence(records: &[(Bytes, Bytes)]) -> Option<Bytes> {
        let found = records.iter().find(|(key, _)| key.starts_with(&[FENCE]));
        found.map(|(_, target)| target.clone())
    }

    /// Whether these state records show an import in progress.
    pub fn has_import(records: &[(Bytes, Bytes)]) -> bool {
        records.iter().any(|(key, _)| key.starts_with(&[IMPORT]))
    }

    /// Decodes those of one tenant among `records`, which are ordered by key.
    ///
    /// # Errors
    /// [`RestoreError::Record`].
    pub fn decode(
        records: &[(Bytes, Bytes)],
        tenant: TenantId,
    ) -> Result<TenantRecords, RestoreError> {
        let of_kind = |kind| with_prefix(records, &record_key(kind, tenant, &[]));
        let number = |kind| {
            let decode = |(key, value): &(Bytes, Bytes)| {
                let number = value[..].try_into().map(i64::from_le_bytes);
                number.map_err(|_| damaged(key, "its length is not 8 bytes"))
            };
            of_kind(kind).first().map(decode).transpose()
        };
        let compacted = number(COMPACTED)?.filter(|compacted| *compacted >= 0);
        let prefix = auth_key(tenant, &[]);
        let auth = of_kind(AUTH).iter();
        let auth = auth.map(|(key, value)| (key.slice(prefix.len()..), value.clone()));
        Ok(TenantRecords {
            revision: number(REVISION)?.max(compacted).unwrap_or(1).max(1),
            compacted,
            leases: of_kind(LEASE)
                .iter()
                .map(decode_lease)
                .collect::<Result<_, _>>()?,
            has_owned_leases: !of_kind(OWNED_LEASES).is_empty(),
            alarms: of_kind(ALARM)
                .iter()
                .filter(|(_, value)| value != BY_QUOTA)
                .map(decode_alarm)
                .collect::<Result<_, _>>()?,
            auth: AuthState::restore(auth).map_err(|error| damaged(&prefix, error))?,
        })
    }

    /// The keys and values with which a store has them for `tenant`.
    pub fn encode(&self, tenant: TenantId) -> impl Iterator<Item = (Bytes, Bytes)> {
        let key = move |kind| record_key(kind, tenant, &[]);
        let number = |kind, n: i64| (key(kind), Bytes::copy_from_slice(&n.to_le_bytes()));
        let single = [
            Some(number(REVISION, self.revision)),
            self.compacted.map(|mark| number(COMPACTED, mark)),
            self.has_owned_leases
                .then(|| (key(OWNED_LEASES), Bytes::new())),
        ];
        let leases = self.leases.iter();
        let leases = leases.map(move |(id, lease)| (lease_key(tenant, *id), lease.encode()));
        let alarms = self.alarms.iter();
        let alarms = alarms.map(move |alarm| (alarm_key(tenant, *alarm), Bytes::new()));
        let auth = self.auth.records();
        let auth = auth.map(move |(key, value)| (auth_key(tenant, &key), value));
        let single = single.into_iter().flatten();
        single.chain(leases).chain(alarms).chain(auth)
    }
}

/// The current revision of a tenant in a view.
///
/// # Errors
/// [`RestoreError::Read`], [`RestoreError::Record`].
pub fn stored_revision(view: &StoreView, tenant: TenantId) -> Result<i64, RestoreError> {
    let read = |kind| revision_record(view, kind, tenant);
    Ok(read(REVISION)?.max(read(COMPACTED)?).unwrap_or(1).max(1))
}

impl Registry {
    /// The registry in a view.
    ///
    /// # Errors
    /// [`RestoreError::Read`], [`RestoreError::Record`].
    pub fn read(view: &StoreView) -> Result<Registry, RestoreError> {
        let mut records = Vec::new();
        for kind in [TENANT, LAST_TENANT, LIMITS] {
            records.extend(view.meta(&[kind])?);
        }
        Registry::from_records(&records)
    }

    /// The inverse of [`Registry::to_records`].
    ///
    /// # Errors
    /// [`RestoreError::Record`].
    pub fn from_records(records: &[(Bytes, Bytes)]) -> Result<Registry, RestoreError> {
        let mut registry = Registry::default();
        for (key, value) in records {
            registry
                .restore(key, value)
                .map_err(|error| damaged(key, error))?;
        }
        match registry.contradiction() {
            Some(reason) => Err(damaged(&Bytes::from_static(&[TENANT]), reason)),
            None => Ok(registry),
        }
    }
}

/// What follows the kind and the tenant in a key.
fn rest(key: &Bytes) -> &[u8] {
    key.get(5..).unwrap_or_default()
}

fn decode_lease((key, value): &(Bytes, Bytes)) -> Result<(i64, LeaseRecord), RestoreError> {
    let id = rest(key).try_into().map(i64::from_be_bytes);
    match (id, LeaseRecord::decode(value)) {
        (Err(_), _) => Err(damaged(key, "no lease id")),
        (Ok(0), _) => Err(damaged(key, RecordError::Id(0))),
        (Ok(id), record) => Ok((id, record.map_err(|error| damaged(key, error))?)),
    }
}

pub(crate) fn decode_alarm((key, _): &(Bytes, Bytes)) -> Result<Alarm, RestoreError> {
    let parse = |(bit, member): (&u8, &[u8])| {
        let mut kinds = [AlarmKind::NoSpace, AlarmKind::Corrupt].into_iter();
        Some(Alarm {
            member: u64::from_be_bytes(member.try_into().ok()?),
            kind: kinds.find(|kind| alarm_bit(*kind) == *bit)?,
        })
    };
    let alarm = rest(key).split_last().and_then(parse);
    alarm.ok_or_else(|| damaged(key, "not an alarm"))
}
