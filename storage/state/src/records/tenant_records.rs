//! The state records of one tenant in decoded form: with its rows, everything that a backup needs.

use crate::records::contents::CopyPath;
use crate::records::error::{RestoreError, damaged};
use crate::records::{
    BY_QUOTA, Records, alarm_bit, alarm_key, auth_key, key_suffix, lease_key, record_key,
    revision_record, with_prefix,
};
use crate::request::response::{Alarm, AlarmKind};
use crate::tenant_registry::{LAST_TENANT, LIMITS, Registry, TENANT};
use bytes::Bytes;
use holdfast_auth::AuthState;
use holdfast_storage::backend::StoreView;
use holdfast_storage::lease::{LeaseRecord, RecordError};
use holdfast_storage::{RecordKind, TenantId};

/// The state records that [`CopyPath::EtcdFile`] carries. Imports and rollbacks start from them.
#[derive(Clone, Debug)]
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
    /// Reads and decodes the state records of one tenant.
    ///
    /// # Errors
    /// [`RestoreError::Read`], [`RestoreError::Record`].
    pub fn read(view: &StoreView, tenant: TenantId) -> Result<TenantRecords, RestoreError> {
        TenantRecords::decode(&TenantRecords::stored(view, tenant)?, tenant)
    }

    /// The state records of one tenant for [`CopyPath::PlatformFile`], ordered by key.
    ///
    /// # Errors
    /// [`RestoreError::Read`].
    pub fn stored(view: &StoreView, tenant: TenantId) -> Result<Vec<(Bytes, Bytes)>, RestoreError> {
        let mut records = CopyPath::PlatformFile.read_records(view, tenant)?;
        records.sort_by_key(|(key, _)| key[0]);
        Ok(records)
    }

    /// The key of the state record that a fenced tenant has. Its value names the target, in UTF-8.
    pub fn fence_key(tenant: TenantId) -> Bytes {
        record_key(RecordKind::Fence, tenant, &[])
    }

    /// Decodes the records of `tenant` among `records`, which are ordered by key.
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
        let compacted = number(RecordKind::Compacted)?.filter(|compacted| *compacted >= 0);

        Ok(TenantRecords {
            revision: number(RecordKind::Revision)?
                .max(compacted)
                .unwrap_or(1)
                .max(1),
            compacted,
            leases: of_kind(RecordKind::Lease)
                .iter()
                .map(decode_lease)
                .collect::<Result<_, _>>()?,
            has_owned_leases: !of_kind(RecordKind::OwnedLeases).is_empty(),
            alarms: of_kind(RecordKind::Alarm)
                .iter()
                .filter(|(_, value)| value != BY_QUOTA)
                .map(decode_alarm)
                .collect::<Result<_, _>>()?,
            auth: decode_auth_state(records, tenant)?,
        })
    }

    /// Encodes the records as keys and values of the store, for `tenant`.
    pub fn encode(&self, tenant: TenantId) -> impl Iterator<Item = (Bytes, Bytes)> {
        let kinds = RecordKind::ALL.iter();
        kinds.flat_map(move |kind| self.encode_kind(*kind, tenant))
    }

    fn encode_kind(&self, kind: RecordKind, tenant: TenantId) -> Vec<(Bytes, Bytes)> {
        let single = |value: &[u8]| (record_key(kind, tenant, &[]), Bytes::copy_from_slice(value));
        match kind {
            RecordKind::Revision => vec![single(&self.revision.to_le_bytes())],
            RecordKind::Compacted => {
                Vec::from_iter(self.compacted.map(|mark| single(&mark.to_le_bytes())))
            }
            RecordKind::OwnedLeases => Vec::from_iter(self.has_owned_leases.then(|| single(&[]))),
            RecordKind::Lease => self
                .leases
                .iter()
                .map(|(id, lease)| (lease_key(tenant, *id), lease.encode()))
                .collect(),
            RecordKind::Alarm => self
                .alarms
                .iter()
                .map(|alarm| (alarm_key(tenant, *alarm), Bytes::new()))
                .collect(),
            RecordKind::Auth => self
                .auth
                .records()
                .map(|(key, value)| (auth_key(tenant, &key), value))
                .collect(),
            RecordKind::Import
            | RecordKind::Fence
            | RecordKind::Rollback
            | RecordKind::Queued
            | RecordKind::Quarantine
            | RecordKind::AccessChanged => Vec::new(),
        }
    }
}

/// The current revision of a tenant in a view.
///
/// # Errors
/// [`RestoreError::Read`], [`RestoreError::Record`].
pub fn stored_revision(view: &StoreView, tenant: TenantId) -> Result<i64, RestoreError> {
    let read = |kind| revision_record(view, kind, tenant);
    Ok(read(RecordKind::Revision)?
        .max(read(RecordKind::Compacted)?)
        .unwrap_or(1)
        .max(1))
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

fn decode_lease((key, value): &(Bytes, Bytes)) -> Result<(i64, LeaseRecord), RestoreError> {
    let id = key_suffix(key).try_into().map(i64::from_be_bytes);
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
    let alarm = key_suffix(key).split_last().and_then(parse);
    alarm.ok_or_else(|| damaged(key, "not an alarm"))
}

/// The users and roles of a tenant among all state records.
pub(crate) fn decode_auth_state(
    records: &Records,
    tenant: TenantId,
) -> Result<AuthState, RestoreError> {
    let prefix = auth_key(tenant, &[]);
    let own = with_prefix(records, &prefix).iter();
    AuthState::restore(own.map(|(key, value)| (key.slice(prefix.len()..), value.clone())))
        .map_err(|error| damaged(&prefix, error))
}
