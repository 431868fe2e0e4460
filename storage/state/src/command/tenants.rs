//! Encodes the changes of tenants.

use super::DecodeError;
use super::callers::take_text;
use super::codec::{blob, take_blob, take_count, take_u8, take_unsigned, unsigned};
use crate::command::codec::RESERVE;
use crate::records::timeline::Timeline;
use crate::registry::{
    ClientCa, Move, MovePhase, MoveStep, Registration, TenantChange, TenantLimit, TenantLimits,
    TenantMode, TenantRecord, TenantUid, record,
};
use bytes::{Buf, BufMut, Bytes};
use holdfast_storage::TenantId;

const CREATE: u8 = 1;
const LIMIT: u8 = 2;
const RENAME: u8 = 3;
const SET_MODE: u8 = 4;
const DELETE: u8 = 5;
const UNDELETE: u8 = 6;
const PURGE: u8 = 7;
const REGISTER: u8 = 8;
const SET_CLIENT_URL: u8 = 9;
const MOVE: u8 = 10;
const RESET: u8 = 11;
const BEGIN_TIMELINE: u8 = 19;

pub(super) fn encode_tenant(change: &TenantChange, out: &mut Vec<u8>) {
    match change {
        TenantChange::Create {
            name,
            limits,
            uid,
            accepts_platform_ca,
            now,
        } => {
            out.put_u8(CREATE);
            blob(name.as_bytes(), out);
            encode_limits(limits, out);
            out.put_u128(uid.0);
            out.put_u8(u8::from(*accepts_platform_ca));
            unsigned(*now, out);
        }
        TenantChange::Register { uid, registration } => {
            out.put_u8(REGISTER);
            out.put_u128(uid.0);
            encode_registration(registration, out);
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
        TenantChange::SetClientUrl { name, url } => {
            out.put_u8(SET_CLIENT_URL);
            blob(name.as_bytes(), out);
            record::put_text(url, out);
        }
        TenantChange::Move { uid, id, step } => {
            out.put_u8(MOVE);
            out.put_u128(uid.0);
            out.put_u128(*id);
            encode_move_step(step, out);
        }
        TenantChange::BeginTimeline(timeline) => {
            out.put_u8(BEGIN_TIMELINE);
            out.put_u128(timeline.id);
            out.put_u128(timeline.parent);
        }
        TenantChange::Rename { name, new_name } => {
            out.put_u8(RENAME);
            blob(name.as_bytes(), out);
            blob(new_name.as_bytes(), out);
        }
        TenantChange::SetMode { name, mode } => {
            out.put_u8(SET_MODE);
            blob(name.as_bytes(), out);
            out.put_u8(mode.code());
        }
        TenantChange::Delete { name, purged_at } => {
            out.put_u8(DELETE);
            blob(name.as_bytes(), out);
            unsigned(*purged_at, out);
        }
        TenantChange::Undelete { name } => {
            out.put_u8(UNDELETE);
            blob(name.as_bytes(), out);
        }
        TenantChange::Reset { id, last_revision } => {
            out.put_u8(RESET);
            unsigned(u64::from(id.0), out);
            unsigned(*last_revision, out);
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
            uid: take_uid(body)?,
            accepts_platform_ca: take_flag(body)?,
            now: take_unsigned(body)?,
        },
        REGISTER => TenantChange::Register {
            uid: take_uid(body)?,
            registration: decode_registration(body)?,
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
        SET_CLIENT_URL => TenantChange::SetClientUrl {
            name: take_text(body)?,
            url: record::take_text(body).map_err(|_| DecodeError::Unknown("URL"))?,
        },
        MOVE => TenantChange::Move {
            uid: take_uid(body)?,
            id: take_uid(body)?.0,
            step: decode_move_step(body).ok_or(DecodeError::Unknown("step of a move"))?,
        },
        BEGIN_TIMELINE => TenantChange::BeginTimeline(Timeline {
            id: take_uid(body)?.0,
            parent: take_uid(body)?.0,
        }),
        RENAME => TenantChange::Rename {
            name: take_text(body)?,
            new_name: take_text(body)?,
        },
        SET_MODE => TenantChange::SetMode {
            name: take_text(body)?,
            mode: TenantMode::from_code(take_u8(body)?).ok_or(DecodeError::Unknown("mode"))?,
        },
        DELETE => TenantChange::Delete {
            name: take_text(body)?,
            purged_at: take_unsigned(body)?,
        },
        UNDELETE => TenantChange::Undelete {
            name: take_text(body)?,
        },
        RESET => TenantChange::Reset {
            id: take_tenant(body)?,
            last_revision: take_unsigned(body)?,
        },
        PURGE => TenantChange::Purge {
            id: take_tenant(body)?,
            now: take_unsigned(body)?,
        },
        _ => return Err(DecodeError::Unknown("change of a tenant")),
    })
}

fn encode_move_step(step: &MoveStep, out: &mut Vec<u8>) {
    out.put_u8(match step {
        MoveStep::Start(_) => 1,
        MoveStep::Restart => 2,
        MoveStep::Report(_) => 3,
        MoveStep::Follow => 4,
        MoveStep::Finish => 5,
        MoveStep::Fence => 6,
        MoveStep::Complete(_) => 7,
        MoveStep::Abort(_) => 8,
        MoveStep::Reopen => 9,
        MoveStep::Receive(_) => 10,
        MoveStep::Open(_) => 11,
        MoveStep::Discard(_) => 12,
        MoveStep::Accept(_) => 13,
        MoveStep::ForceOpen(_) => 14,
        MoveStep::Keep { .. } => 15,
    });
    match step {
        MoveStep::Start(new) => new.encode(out),
        MoveStep::Accept(risks) => out.put_u32_le(*risks),
        MoveStep::ForceOpen(phase) => out.put_u8(*phase as u8),
        MoveStep::Keep { from, until } => {
            unsigned(*from, out);
            unsigned(*until, out);
        }
        MoveStep::Report(text) | MoveStep::Abort(text) => record::put_text(text, out),
        MoveStep::Complete(at) | MoveStep::Discard(at) => unsigned(*at, out),
        MoveStep::Receive(record) | MoveStep::Open(record) => blob(&record.encode(), out),
        MoveStep::Restart
        | MoveStep::Follow
        | MoveStep::Finish
        | MoveStep::Fence
        | MoveStep::Reopen => {}
    }
}

fn decode_move_step(body: &mut Bytes) -> Option<MoveStep> {
    let take_record =
        |body: &mut Bytes| TenantRecord::from_bytes(take_blob(body).ok()?).map(Box::new);
    Some(match take_u8(body).ok()? {
        1 => MoveStep::Start(Box::new(Move::decode(body).ok()?)),
        2 => MoveStep::Restart,
        3 => MoveStep::Report(record::take_text(body).ok()?),
        4 => MoveStep::Follow,
        5 => MoveStep::Finish,
        6 => MoveStep::Fence,
        7 => MoveStep::Complete(take_unsigned(body).ok()?),
        8 => MoveStep::Abort(record::take_text(body).ok()?),
        9 => MoveStep::Reopen,
        10 => MoveStep::Receive(take_record(body)?),
        11 => MoveStep::Open(take_record(body)?),
        12 => MoveStep::Discard(take_unsigned(body).ok()?),
        13 => MoveStep::Accept(body.try_get_u32_le().ok()?),
        14 => MoveStep::ForceOpen(*MovePhase::ALL.get(usize::from(take_u8(body).ok()?))?),
        15 => MoveStep::Keep {
            from: take_unsigned(body).ok()?,
            until: take_unsigned(body).ok()?,
        },
        _ => return None,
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

fn take_uid(body: &mut Bytes) -> Result<TenantUid, DecodeError> {
    let uid = body.try_get_u128().map_err(|_| DecodeError::Truncated)?;
    Ok(TenantUid(uid))
}

fn take_flag(body: &mut Bytes) -> Result<bool, DecodeError> {
    match take_u8(body)? {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(DecodeError::Unknown("flag")),
    }
}

pub(super) fn encode_registration(registration: &Registration, out: &mut Vec<u8>) {
    unsigned(registration.generation, out);
    out.put_u8(u8::from(registration.accepts_platform_ca));
    unsigned(registration.client_cas.len() as u64, out);
    for ca in &registration.client_cas {
        out.put_slice(&ca.key_sha256);
        out.put_slice(&ca.subject_sha256);
        unsigned(ca.not_after, out);
        blob(&ca.certificate, out);
    }
}

/// Decodes all CAs. The state refuses too many, with an answer.
pub(super) fn decode_registration(body: &mut Bytes) -> Result<Registration, DecodeError> {
    let (generation, accepts_platform_ca) = (take_unsigned(body)?, take_flag(body)?);
    let count = take_count(body)?;
    let mut cas = Vec::with_capacity(count.min(RESERVE));
    for _ in 0..count {
        let mut hashes = [[0; 32]; 2];
        for hash in &mut hashes {
            body.try_copy_to_slice(hash)
                .map_err(|_| DecodeError::Truncated)?;
        }
        let [key_sha256, subject_sha256] = hashes;
        cas.push(ClientCa {
            key_sha256,
            subject_sha256,
            not_after: take_unsigned(body)?,
            sequence: 0,
            certificate: take_blob(body)?,
        });
    }
    Ok(Registration {
        generation,
        client_cas: cas,
        accepts_platform_ca,
    })
}
