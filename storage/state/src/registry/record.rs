//! The registry as it is stored (`docs/internals/formats.md`, "State records").

use super::{
    CLIENT_CAS_MAX, ClientCa, Registry, TenantLimit, TenantLimits, TenantMode, TenantRecord,
    TenantUid,
};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use holdfast_storage::{Change, TenantId};

/// A tenant, with its number.
pub(crate) const TENANT: u8 = b't';
/// The highest number that a tenant ever had, and the highest sequence number of a CA.
pub(crate) const LAST_TENANT: u8 = b'i';
/// The limits of all tenants that have none of their own.
pub(crate) const LIMITS: u8 = b'q';

const FORMAT: u8 = 2;

/// Why bytes are not a record of the registry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RecordError {
    #[error("the record has an unknown format")]
    Format,
    #[error("the record is truncated")]
    Truncated,
    #[error("the record has trailing bytes")]
    Trailing,
    #[error("the record has an invalid {0}")]
    Invalid(&'static str),
}

pub(super) fn put_tenant(id: TenantId, record: &TenantRecord) -> Change {
    Change::PutMeta(tenant_key(id), record.encode())
}

pub(super) fn drop_tenant(id: TenantId) -> Change {
    Change::DropMeta(tenant_key(id))
}

pub(super) fn put_last(id: TenantId, sequence: u64) -> Change {
    let mut value = vec![FORMAT];
    value.put_u32_le(id.0);
    value.put_u64_le(sequence);
    Change::PutMeta(Bytes::from_static(&[LAST_TENANT]), value.into())
}

pub(super) fn put_default_limits(limits: &TenantLimits) -> Change {
    let mut value = vec![FORMAT];
    encode_limits(limits, &mut value);
    Change::PutMeta(Bytes::from_static(&[LIMITS]), value.into())
}

fn tenant_key(id: TenantId) -> Bytes {
    let mut key = BytesMut::with_capacity(5);
    key.put_u8(TENANT);
    key.put_u32(id.0);
    key.freeze()
}

/// The tenant that a record of the registry describes, if it is of one.
pub fn registry_record_tenant(key: &[u8]) -> Option<TenantId> {
    let number = key.strip_prefix(&[TENANT])?.try_into().ok()?;
    Some(TenantId(u32::from_be_bytes(number)))
}

impl Registry {
    /// Its state records, with their keys.
    pub fn to_records(&self) -> Vec<(Bytes, Bytes)> {
        let tenants = self.iter().map(|(id, record)| put_tenant(id, record));
        let single = [
            put_last(self.last, self.last_sequence),
            put_default_limits(&self.default_limits),
        ];
        let record = |change| match change {
            Change::PutMeta(key, value) => Some((key, value)),
            _ => None,
        };
        tenants.chain(single).filter_map(record).collect()
    }

    /// Adds a stored record. Its key has one of the kinds above.
    pub(crate) fn restore(&mut self, key: &[u8], value: &Bytes) -> Result<(), RecordError> {
        let mut value = value.clone();
        if take(&mut value, Buf::try_get_u8)? != FORMAT {
            return Err(RecordError::Format);
        }
        match key {
            [TENANT, id @ ..] => {
                let id = <[u8; 4]>::try_from(id).map_err(|_| RecordError::Invalid("number"))?;
                let record = TenantRecord::decode(&mut value)?;
                self.set(TenantId(u32::from_be_bytes(id)), record);
            }
            [LAST_TENANT] => {
                self.last = TenantId(take(&mut value, Buf::try_get_u32_le)?);
                self.last_sequence = take(&mut value, Buf::try_get_u64_le)?;
            }
            [LIMITS] => self.default_limits = decode_limits(&mut value)?,
            _ => return Err(RecordError::Invalid("key")),
        }
        if value.is_empty() {
            Ok(())
        } else {
            Err(RecordError::Trailing)
        }
    }
}

impl TenantRecord {
    fn encode(&self) -> Bytes {
        let mut out = vec![FORMAT];
        out.put_u8(self.mode.code());
        out.put_u64_le(self.created_at);
        out.put_u128(self.uid.0);
        out.put_u64_le(self.generation);
        out.put_u8(u8::from(self.accepts_platform_ca));
        // Nothing can be removed at 0, because no member has that time.
        out.put_u64_le(self.purged_at.unwrap_or(0));
        // Names, limits and CAs were limited when they arrived, far below 64 Ki.
        out.put_u16_le(self.name.len() as u16);
        out.put_slice(self.name.as_bytes());
        encode_limits(&self.limits, &mut out);
        out.put_u16_le(self.client_cas.len() as u16);
        for ca in &self.client_cas {
            out.put_slice(&ca.key_sha256);
            out.put_slice(&ca.subject_sha256);
            out.put_u64_le(ca.not_after);
            out.put_u64_le(ca.sequence);
            out.put_u16_le(ca.certificate.len() as u16);
            out.put_slice(&ca.certificate);
        }
        out.into()
    }

    /// Decodes what follows the format.
    fn decode(value: &mut Bytes) -> Result<TenantRecord, RecordError> {
        let mode = TenantMode::from_code(take(value, Buf::try_get_u8)?)
            .ok_or(RecordError::Invalid("mode"))?;
        let created_at = take(value, Buf::try_get_u64_le)?;
        let uid = TenantUid(take(value, Buf::try_get_u128)?);
        let generation = take(value, Buf::try_get_u64_le)?;
        let accepts_platform_ca = match take(value, Buf::try_get_u8)? {
            0 => false,
            1 => true,
            _ => return Err(RecordError::Invalid("flag")),
        };
        let purged_at = Some(take(value, Buf::try_get_u64_le)?).filter(|at| *at > 0);
        let name = take_bytes(value)?;
        let name = std::str::from_utf8(&name).map_err(|_| RecordError::Invalid("name"))?;
        let limits = decode_limits(value)?;
        let count = usize::from(take(value, Buf::try_get_u16_le)?);
        if count > CLIENT_CAS_MAX {
            return Err(RecordError::Invalid("number of CAs"));
        }
        let mut client_cas = Vec::with_capacity(count);
        for _ in 0..count {
            let mut hashes = [[0; 32]; 2];
            for hash in &mut hashes {
                value
                    .try_copy_to_slice(hash)
                    .map_err(|_| RecordError::Truncated)?;
            }
            let [key_sha256, subject_sha256] = hashes;
            client_cas.push(ClientCa {
                key_sha256,
                subject_sha256,
                not_after: take(value, Buf::try_get_u64_le)?,
                sequence: take(value, Buf::try_get_u64_le)?,
                certificate: take_bytes(value)?,
            });
        }
        Ok(TenantRecord {
            name: name.to_owned(),
            mode,
            created_at,
            uid,
            generation,
            accepts_platform_ca,
            purged_at,
            limits,
            client_cas,
        })
    }
}

fn encode_limits(limits: &TenantLimits, out: &mut Vec<u8>) {
    // There are only a few kinds.
    out.put_u16_le(limits.len() as u16);
    for (limit, value) in limits {
        out.put_u16_le(limit.code());
        out.put_u64_le(*value);
    }
}

fn decode_limits(value: &mut Bytes) -> Result<TenantLimits, RecordError> {
    let mut limits = TenantLimits::new();
    for _ in 0..take(value, Buf::try_get_u16_le)? {
        let limit = TenantLimit::from_code(take(value, Buf::try_get_u16_le)?)
            .ok_or(RecordError::Invalid("limit"))?;
        let number = take(value, Buf::try_get_u64_le)?;
        if !limit.values().contains(&number) {
            return Err(RecordError::Invalid("value of a limit"));
        }
        limits.insert(limit, number);
    }
    Ok(limits)
}

fn take<T>(
    value: &mut Bytes,
    get: impl FnOnce(&mut Bytes) -> Result<T, bytes::TryGetError>,
) -> Result<T, RecordError> {
    get(value).map_err(|_| RecordError::Truncated)
}

fn take_bytes(value: &mut Bytes) -> Result<Bytes, RecordError> {
    let length = usize::from(take(value, Buf::try_get_u16_le)?);
    if length > value.len() {
        return Err(RecordError::Truncated);
    }
    // A copy, so that the registry does not keep the memory of a whole table of the store.
    Ok(Bytes::copy_from_slice(&value.split_to(length)))
}

impl TenantMode {
    /// Its number in records and commands.
    pub(crate) fn code(self) -> u8 {
        match self {
            TenantMode::Active => 0,
            TenantMode::ReadOnly => 1,
            TenantMode::Frozen => 2,
        }
    }

    pub(crate) fn from_code(code: u8) -> Option<TenantMode> {
        let all = [TenantMode::Active, TenantMode::ReadOnly, TenantMode::Frozen];
        all.into_iter().find(|mode| mode.code() == code)
    }
}
