//! The registry as it is stored (`docs/internals/formats.md`, "State records").

use super::{
    CLIENT_CAS_MAX, ClientCa, MOVE_TEXT_BYTES_MAX, MOVE_URLS_MAX, Move, MovePhase,
    OptionalCertificates, Registry, TenantLimit, TenantLimits, TenantMode, TenantOwner,
    TenantRecord, TenantUid,
};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use holdfast_runtime::codec::{ByteReader, ByteWriter, FormatError};
use holdfast_storage::{Change, TenantId};

/// A tenant, with its number.
pub(crate) const TENANT: u8 = b't';
/// The highest number that a tenant ever had, and the highest sequence number of a CA.
pub(crate) const LAST_TENANT: u8 = b'i';
/// The limits of all tenants that have none of their own.
pub(crate) const LIMITS: u8 = b'q';

const FORMAT: u8 = 2;
/// A tenant's record that has its owner before the fields of [`FORMAT`].
const FORMAT_WITH_OWNER: u8 = 3;

/// The bits of a tenant's flags.
const ACCEPTS_PLATFORM_CA: u8 = 1;
const OPTIONAL_BY_PLATFORM: u8 = 2;
const OPTIONAL_BY_TENANT: u8 = 4;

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

pub(crate) fn tenant_key(id: TenantId) -> Bytes {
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
    pub(crate) fn restore(&mut self, key: &[u8], value: &Bytes) -> Result<(), FormatError> {
        let mut value = value.clone();
        match key {
            [TENANT, id @ ..] => {
                let id = <[u8; 4]>::try_from(id).map_err(|_| FormatError::Invalid("number"))?;
                let record = TenantRecord::decode(&mut value)?;
                self.set(TenantId(u32::from_be_bytes(id)), record);
            }
            _ if value.take_u8()? != FORMAT => return Err(FormatError::Invalid("format version")),
            [LAST_TENANT] => {
                self.last = TenantId(value.take_u32_le()?);
                self.last_sequence = value.take_u64_le()?;
            }
            [LIMITS] => self.default_limits = decode_limits(&mut value)?,
            _ => return Err(FormatError::Invalid("key")),
        }
        value.check_end()
    }
}

impl TenantRecord {
    /// The inverse of [`TenantRecord::encode`]; `None` for any other bytes.
    pub fn from_bytes(mut value: Bytes) -> Option<TenantRecord> {
        TenantRecord::decode(&mut value)
            .ok()
            .filter(|_| value.is_empty())
    }

    /// The value of its state record.
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        match &self.owner {
            None => out.put_u8(FORMAT),
            Some(owner) => {
                out.put_u8(FORMAT_WITH_OWNER);
                owner.encode(&mut out);
            }
        }
        out.put_u8(self.mode.code());
        out.put_u64_le(self.created_at);
        out.put_u128(self.uid.0);
        out.put_u64_le(self.generation);
        let flags = [
            (self.accepts_platform_ca, ACCEPTS_PLATFORM_CA),
            (self.optional_certificates.by_platform, OPTIONAL_BY_PLATFORM),
            (self.optional_certificates.by_tenant, OPTIONAL_BY_TENANT),
        ];
        out.put_u8(
            flags
                .map(|(is_set, bit)| u8::from(is_set) * bit)
                .iter()
                .sum(),
        );
        // 0 means that the tenant is not deleted. No real time of removal is 0.
        out.put_u64_le(self.purged_at.unwrap_or(0));
        // Names, limits and CAs were limited when they arrived, far below 64 Ki.
        out.put_blob_u16(self.name.as_bytes());
        encode_limits(&self.limits, &mut out);
        out.put_u16_le(self.client_cas.len() as u16);
        for ca in &self.client_cas {
            out.put_slice(&ca.key_sha256);
            out.put_slice(&ca.subject_sha256);
            out.put_u64_le(ca.not_after);
            out.put_u64_le(ca.sequence);
            out.put_blob_u16(&ca.certificate);
        }
        // The last two fields are optional. A move needs the URL before it, even an empty one.
        if !self.client_url.is_empty() || self.last_move.is_some() {
            put_text(&self.client_url, &mut out);
        }
        if let Some(last_move) = &self.last_move {
            last_move.encode(&mut out);
        }
        out.into()
    }

    fn decode(value: &mut Bytes) -> Result<TenantRecord, FormatError> {
        let owner = match value.take_u8()? {
            FORMAT => None,
            FORMAT_WITH_OWNER => Some(TenantOwner::decode(value)?),
            _ => return Err(FormatError::Invalid("format version")),
        };
        let mode = TenantMode::from_code(value.take_u8()?).ok_or(FormatError::Invalid("mode"))?;
        let created_at = value.take_u64_le()?;
        let uid = TenantUid(u128::from_be_bytes(value.take_array()?));
        let generation = value.take_u64_le()?;
        let flags = value.take_u8()?;
        if flags > ACCEPTS_PLATFORM_CA | OPTIONAL_BY_PLATFORM | OPTIONAL_BY_TENANT {
            return Err(FormatError::Invalid("flag"));
        }
        let purged_at = Some(value.take_u64_le()?).filter(|at| *at > 0);
        let name = value.take_blob_u16()?;
        let name = std::str::from_utf8(&name).map_err(|_| FormatError::Invalid("name"))?;
        let limits = decode_limits(value)?;
        let count = usize::from(value.take_u16_le()?);
        if count > CLIENT_CAS_MAX {
            return Err(FormatError::Invalid("number of CAs"));
        }
        let mut client_cas = Vec::with_capacity(count);
        for _ in 0..count {
            client_cas.push(ClientCa {
                key_sha256: value.take_array()?,
                subject_sha256: value.take_array()?,
                not_after: value.take_u64_le()?,
                sequence: value.take_u64_le()?,
                // A copy, so that the registry does not keep a whole table of the store in memory.
                certificate: Bytes::copy_from_slice(&value.take_blob_u16()?),
            });
        }
        let client_url = value
            .has_remaining()
            .then(|| take_text(value))
            .transpose()?;
        let last_move = value
            .has_remaining()
            .then(|| Move::decode(value))
            .transpose()?;
        Ok(TenantRecord {
            client_url: client_url.unwrap_or_default(),
            last_move: last_move.map(Box::new),
            name: name.to_owned(),
            mode,
            created_at,
            uid,
            generation,
            accepts_platform_ca: flags & ACCEPTS_PLATFORM_CA != 0,
            optional_certificates: OptionalCertificates {
                by_platform: flags & OPTIONAL_BY_PLATFORM != 0,
                by_tenant: flags & OPTIONAL_BY_TENANT != 0,
            },
            purged_at,
            limits,
            client_cas,
            owner,
        })
    }
}

impl Move {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.put_u128(self.id);
        out.put_u64_le(self.source_cluster);
        out.put_u64_le(self.target_cluster);
        out.put_u128(self.arrived_by);
        out.put_u8(self.phase as u8);
        out.put_u8(u8::from(self.hold) | u8::from(self.accepted_risks.is_some()) << 1);
        if let Some(risks) = self.accepted_risks {
            out.put_u32_le(risks);
        }
        out.put_u8(self.target_urls.len() as u8);
        for text in self
            .target_urls
            .iter()
            .chain([&self.reference, &self.message, &self.reason])
        {
            put_text(text, out);
        }
    }

    pub(crate) fn decode(value: &mut Bytes) -> Result<Move, FormatError> {
        let at_most = |value: &mut Bytes, most| {
            let number = usize::from(value.take_u8()?);
            (number <= most)
                .then_some(number)
                .ok_or(FormatError::Invalid("move"))
        };
        let flags;
        Ok(Move {
            id: u128::from_be_bytes(value.take_array()?),
            source_cluster: value.take_u64_le()?,
            target_cluster: value.take_u64_le()?,
            arrived_by: u128::from_be_bytes(value.take_array()?),
            phase: MovePhase::ALL[at_most(value, MovePhase::ALL.len() - 1)?],
            hold: {
                flags = at_most(value, 3)?;
                flags & 1 != 0
            },
            accepted_risks: (flags & 2 != 0).then(|| value.take_u32_le()).transpose()?,
            target_urls: (0..at_most(value, MOVE_URLS_MAX)?)
                .map(|_| take_text(value))
                .collect::<Result<_, _>>()?,
            reference: take_text(value)?,
            message: take_text(value)?,
            reason: take_text(value)?,
        })
    }
}

/// A longer text than [`MOVE_TEXT_BYTES_MAX`] is cut.
pub(crate) fn put_text(text: &str, out: &mut Vec<u8>) {
    let text = &text[..text.floor_char_boundary(MOVE_TEXT_BYTES_MAX)];
    out.put_blob_u16(text.as_bytes());
}

pub(crate) fn take_text(value: &mut Bytes) -> Result<String, FormatError> {
    let text = String::from_utf8(value.take_blob_u16()?.to_vec()).ok();
    text.filter(|text| text.len() <= MOVE_TEXT_BYTES_MAX)
        .ok_or(FormatError::Invalid("text"))
}

fn encode_limits(limits: &TenantLimits, out: &mut Vec<u8>) {
    // There are only a few kinds.
    out.put_u16_le(limits.len() as u16);
    for (limit, value) in limits {
        out.put_u16_le(limit.code());
        out.put_u64_le(*value);
    }
}

fn decode_limits(value: &mut Bytes) -> Result<TenantLimits, FormatError> {
    let mut limits = TenantLimits::new();
    for _ in 0..value.take_u16_le()? {
        let limit =
            TenantLimit::from_code(value.take_u16_le()?).ok_or(FormatError::Invalid("limit"))?;
        let number = value.take_u64_le()?;
        if !limit.values().contains(&number) {
            return Err(FormatError::Invalid("value of a limit"));
        }
        limits.insert(limit, number);
    }
    Ok(limits)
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
