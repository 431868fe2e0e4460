//! Encodes the changes of tenants.

use super::callers::take_text;
use super::codec::{blob, take_blob, take_count, take_u8, take_unsigned, unsigned};
use super::{DecodeError, RESERVE};
use crate::registry::{ClientCa, TenantChange, TenantLimit, TenantLimits, TenantMode};
use bytes::{Buf, BufMut, Bytes};
use holdfast_storage::TenantId;

const CREATE: u8 = 1;
const LIMIT: u8 = 2;
const RENAME: u8 = 3;
const SET_MODE: u8 = 4;
const DELETE: u8 = 5;
const UNDELETE: u8 = 6;
const PURGE: u8 = 7;

pub(super) fn encode_tenant(change: &TenantChange, out: &mut Vec<u8>) {
    match change {
        TenantChange::Create {
            name,
            limits,
            client_cas,
            now,
        } => {
            out.put_u8(CREATE);
            blob(name.as_bytes(), out);
            encode_limits(limits, out);
            encode_cas(client_cas, out);
            unsigned(*now, out);
        }
        TenantChange::Limit { name, set, reset } => {
            out.put_u8(LIMIT);
            blob(name.as_bytes(), out);
            encode_limits(set, out);
            unsigned(reset.len() as u64, out);
            for limit in reset {
                unsigned(u64::from(limit.code()), out);
            }
        }
        TenantChange::Rename {
            name,
            new_name,
            now,
        } => {
            out.put_u8(RENAME);
            blob(name.as_bytes(), out);
            blob(new_name.as_bytes(), out);
            unsigned(*now, out);
        }
        TenantChange::SetMode { name, mode } => {
            out.put_u8(SET_MODE);
            blob(name.as_bytes(), out);
            out.put_u8(mode.code());
        }
        TenantChange::Delete {
            name,
            force,
            purged_at,
        } => {
            out.put_u8(DELETE);
            blob(name.as_bytes(), out);
            out.put_u8(u8::from(*force));
            unsigned(*purged_at, out);
        }
        TenantChange::Undelete { name } => {
            out.put_u8(UNDELETE);
            blob(name.as_bytes(), out);
        }
        TenantChange::Purge { id, now } => {
            out.put_u8(PURGE);
            unsigned(u64::from(id.0), out);
            unsigned(*now, out);
        }
    }
}

pub(super) fn decode_tenant(body: &mut Bytes) -> Result<TenantChange, DecodeError> {
    Ok(match take_u8(body)? {
        CREATE => TenantChange::Create {
            name: take_text(body)?,
            limits: decode_limits(body)?,
            client_cas: decode_cas(body)?,
            now: take_unsigned(body)?,
        },
        LIMIT => {
            let (name, set) = (take_text(body)?, decode_limits(body)?);
            let count = take_count(body)?;
            let mut reset = Vec::with_capacity(count.min(RESERVE));
            for _ in 0..count {
                reset.push(take_limit(body)?);
            }
            TenantChange::Limit { name, set, reset }
        }
        RENAME => TenantChange::Rename {
            name: take_text(body)?,
            new_name: take_text(body)?,
            now: take_unsigned(body)?,
        },
        SET_MODE => TenantChange::SetMode {
            name: take_text(body)?,
            mode: TenantMode::from_code(take_u8(body)?).ok_or(DecodeError::Unknown("mode"))?,
        },
        DELETE => TenantChange::Delete {
            name: take_text(body)?,
            force: match take_u8(body)? {
                0 => false,
                1 => true,
                _ => return Err(DecodeError::Unknown("flag")),
            },
            purged_at: take_unsigned(body)?,
        },
        UNDELETE => TenantChange::Undelete {
            name: take_text(body)?,
        },
        PURGE => TenantChange::Purge {
            id: take_tenant(body)?,
            now: take_unsigned(body)?,
        },
        _ => return Err(DecodeError::Unknown("change of a tenant")),
    })
}

fn encode_limits(limits: &TenantLimits, out: &mut Vec<u8>) {
    unsigned(limits.len() as u64, out);
    for (limit, value) in limits {
        unsigned(u64::from(limit.code()), out);
        unsigned(*value, out);
    }
}

fn decode_limits(body: &mut Bytes) -> Result<TenantLimits, DecodeError> {
    let count = take_count(body)?;
    let mut limits = TenantLimits::new();
    for _ in 0..count {
        let (limit, value) = (take_limit(body)?, take_unsigned(body)?);
        if !limit.values().contains(&value) {
            return Err(DecodeError::Unknown("value of a limit"));
        }
        limits.insert(limit, value);
    }
    Ok(limits)
}

fn take_limit(body: &mut Bytes) -> Result<TenantLimit, DecodeError> {
    let code = u16::try_from(take_unsigned(body)?).ok();
    code.and_then(TenantLimit::from_code)
        .ok_or(DecodeError::Unknown("limit"))
}

fn take_tenant(body: &mut Bytes) -> Result<TenantId, DecodeError> {
    let number = u32::try_from(take_unsigned(body)?);
    number
        .map(TenantId)
        .map_err(|_| DecodeError::Unknown("number"))
}

pub(super) fn encode_cas(cas: &[ClientCa], out: &mut Vec<u8>) {
    unsigned(cas.len() as u64, out);
    for ca in cas {
        out.put_slice(&ca.key_sha256);
        out.put_slice(&ca.issuer_sha256);
        blob(&ca.certificate, out);
    }
}

/// Decodes all CAs. The state refuses too many, with an answer.
pub(super) fn decode_cas(body: &mut Bytes) -> Result<Vec<ClientCa>, DecodeError> {
    let count = take_count(body)?;
    let mut cas = Vec::with_capacity(count.min(RESERVE));
    for _ in 0..count {
        let mut hashes = [[0; 32]; 2];
        for hash in &mut hashes {
            body.try_copy_to_slice(hash)
                .map_err(|_| DecodeError::Truncated)?;
        }
        let [key_sha256, issuer_sha256] = hashes;
        cas.push(ClientCa {
            key_sha256,
            issuer_sha256,
            certificate: take_blob(body)?,
        });
    }
    Ok(cas)
}
