//! Encodes the changes of tenants.

use super::DecodeError;
use super::callers::{decode_revocations, encode_revocations, take_text};
use super::codec::take_list;
use crate::records::timeline::Timeline;
use crate::tenant_registry::{
    ClientCa, Move, MovePhase, MoveStep, Registration, TenantChange, TenantLimit, TenantLimits,
    TenantMode, TenantOwner, TenantRecord, TenantUid, TenantUpdate, record,
};
use bytes::{BufMut, Bytes};
use holdfast_runtime::codec::{ByteReader, ByteWriter};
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
const CREATE_WITH_OWNER: u8 = 12;
const UPDATE: u8 = 13;
const BEGIN_TIMELINE: u8 = 19;
const CLAIM_TIMELINE: u8 = 20;
/// A creation with optional certificates. A flag says whether the owner follows.
const CREATE_OPTIONAL: u8 = 21;
/// The platform's consent to optional certificates, and then the fields of [`UPDATE`].
const UPDATE_OPTIONAL: u8 = 22;

const KEEP_OWNER: u8 = 0;
const REMOVE_OWNER: u8 = 1;
const SET_OWNER: u8 = 2;

pub(super) fn encode_tenant(change: &TenantChange, out: &mut Vec<u8>) {
    match change {
        TenantChange::Create {
            name,
            limits,
            uid,
            accepts_platform_ca,
            has_optional_certificates,
            now,
            owner,
        } => {
            if *has_optional_certificates {
                out.extend([CREATE_OPTIONAL, u8::from(owner.is_some())]);
            } else {
                out.put_u8(owner.as_ref().map_or(CREATE, |_| CREATE_WITH_OWNER));
            }
            out.put_blob(name.as_bytes());
            encode_limits(limits, out);
            out.put_u128(uid.0);
            out.put_u8(u8::from(*accepts_platform_ca));
            out.put_varint(*now);
            if let Some(owner) = owner {
                owner.encode(out);
            }
        }
        TenantChange::Register { uid, registration } => {
            out.put_u8(REGISTER);
            out.put_u128(uid.0);
            encode_registration(registration, out);
        }
        TenantChange::Update(update) => encode_update(update, out),
        TenantChange::Move { uid, id, step } => {
            out.put_u8(MOVE);
            out.put_u128(uid.0);
            out.put_u128(*id);
            encode_move_step(step, out);
        }
        TenantChange::BeginTimeline(timeline) => {
            out.put_u8(if timeline.has_claims() {
                CLAIM_TIMELINE
            } else {
                BEGIN_TIMELINE
            });
            out.put_slice(&timeline.record().1);
        }
        TenantChange::Rename { name, new_name } => {
            out.put_u8(RENAME);
            out.put_blob(name.as_bytes());
            out.put_blob(new_name.as_bytes());
        }
        TenantChange::SetMode { name, mode } => {
            out.put_u8(SET_MODE);
            out.put_blob(name.as_bytes());
            out.put_u8(mode.code());
        }
        TenantChange::Delete { name, purged_at } => {
            out.put_u8(DELETE);
            out.put_blob(name.as_bytes());
            out.put_varint(*purged_at);
        }
        TenantChange::Undelete { name } => {
            out.put_u8(UNDELETE);
            out.put_blob(name.as_bytes());
        }
        TenantChange::Reset {
            id,
            last_revision,
            revocations,
        } => {
            out.put_u8(RESET);
            out.put_varint(u64::from(id.0));
            out.put_varint(*last_revision);
            encode_revocations(revocations, out);
        }
        TenantChange::Purge { id, now } => {
            out.put_u8(PURGE);
            out.put_varint(u64::from(id.0));
            out.put_varint(*now);
        }
    }
}

pub(super) fn decode_tenant(body: &mut Bytes) -> Result<TenantChange, DecodeError> {
    Ok(match body.take_u8()? {
        kind @ (CREATE | CREATE_WITH_OWNER | CREATE_OPTIONAL) => decode_create(kind, body)?,
        REGISTER => TenantChange::Register {
            uid: take_uid(body)?,
            registration: decode_registration(body)?,
        },
        LIMIT => decode_limits_update(body)?.into(),
        SET_CLIENT_URL => TenantChange::from(TenantUpdate {
            name: take_text(body)?,
            client_url: Some(record::take_text(body)?),
            ..TenantUpdate::default()
        }),
        UPDATE => decode_update(body, None)?.into(),
        UPDATE_OPTIONAL => {
            let is_optional = body.take_bool("flag")?;
            decode_update(body, Some(is_optional))?.into()
        }
        MOVE => TenantChange::Move {
            uid: take_uid(body)?,
            id: take_uid(body)?.0,
            step: decode_move_step(body).ok_or(DecodeError::Unknown("step of a move"))?,
        },
        BEGIN_TIMELINE => TenantChange::BeginTimeline(Timeline {
            id: take_uid(body)?.0,
            parent: take_uid(body)?.0,
            claims: [0; 4],
        }),
        CLAIM_TIMELINE => {
            let (id, parent, mut claims) = (take_uid(body)?.0, take_uid(body)?.0, [0; 4]);
            for claim in &mut claims {
                *claim = u64::from_be_bytes(body.take_array()?);
            }
            TenantChange::BeginTimeline(Timeline { id, parent, claims })
        }
        RENAME => TenantChange::Rename {
            name: take_text(body)?,
            new_name: take_text(body)?,
        },
        SET_MODE => TenantChange::SetMode {
            name: take_text(body)?,
            mode: TenantMode::from_code(body.take_u8()?).ok_or(DecodeError::Unknown("mode"))?,
        },
        DELETE => TenantChange::Delete {
            name: take_text(body)?,
            purged_at: body.take_varint()?,
        },
        UNDELETE => TenantChange::Undelete {
            name: take_text(body)?,
        },
        RESET => TenantChange::Reset {
            id: TenantId(body.take_varint_as()?),
            last_revision: body.take_varint()?,
            revocations: decode_revocations(body, usize::MAX)?,
        },
        PURGE => TenantChange::Purge {
            id: TenantId(body.take_varint_as()?),
            now: body.take_varint()?,
        },
        _ => return Err(DecodeError::Unknown("change of a tenant")),
    })
}

fn decode_create(kind: u8, body: &mut Bytes) -> Result<TenantChange, DecodeError> {
    let has_optional_certificates = kind == CREATE_OPTIONAL;
    let has_owner =
        kind == CREATE_WITH_OWNER || has_optional_certificates && body.take_bool("flag")?;
    Ok(TenantChange::Create {
        name: take_text(body)?,
        limits: decode_limits(body)?,
        uid: take_uid(body)?,
        accepts_platform_ca: body.take_bool("flag")?,
        has_optional_certificates,
        now: body.take_varint()?,
        owner: has_owner.then(|| TenantOwner::decode(body)).transpose()?,
    })
}

/// Limits alone and an address alone have kinds of their own.
fn encode_update(update: &TenantUpdate, out: &mut Vec<u8>) {
    if let Some(url) = update.only_client_url() {
        out.put_u8(SET_CLIENT_URL);
        out.put_blob(update.name.as_bytes());
        record::put_text(url, out);
        return;
    }
    let has_only_limits = update.has_only_limits();
    match update.has_optional_certificates {
        Some(is_optional) => out.extend([UPDATE_OPTIONAL, u8::from(is_optional)]),
        None => out.put_u8(if has_only_limits { LIMIT } else { UPDATE }),
    }
    out.put_blob(update.name.as_bytes());
    encode_limits(&update.set, out);
    out.put_varint(update.reset.len() as u64);
    for limit in &update.reset {
        out.put_varint(u64::from(limit.code()));
    }
    if has_only_limits {
        return;
    }
    out.put_u8(u8::from(update.client_url.is_some()));
    if let Some(url) = &update.client_url {
        record::put_text(url, out);
    }
    match &update.owner {
        None => out.put_u8(KEEP_OWNER),
        Some(None) => out.put_u8(REMOVE_OWNER),
        Some(Some(owner)) => {
            out.put_u8(SET_OWNER);
            owner.encode(out);
        }
    }
}

fn decode_limits_update(body: &mut Bytes) -> Result<TenantUpdate, DecodeError> {
    Ok(TenantUpdate {
        name: take_text(body)?,
        set: decode_limits(body)?,
        reset: take_list(body, take_limit)?,
        ..TenantUpdate::default()
    })
}

fn decode_update(
    body: &mut Bytes,
    has_optional_certificates: Option<bool>,
) -> Result<TenantUpdate, DecodeError> {
    let mut update = TenantUpdate {
        has_optional_certificates,
        ..decode_limits_update(body)?
    };
    if body.take_bool("flag")? {
        update.client_url = Some(record::take_text(body)?);
    }
    update.owner = match body.take_u8()? {
        KEEP_OWNER => None,
        REMOVE_OWNER => Some(None),
        SET_OWNER => Some(Some(TenantOwner::decode(body)?)),
        _ => return Err(DecodeError::Unknown("change of an owner")),
    };
    // Each update has only one encoding.
    if update.has_only_limits() || update.only_client_url().is_some() {
        return Err(DecodeError::Unknown("update of a tenant"));
    }
    Ok(update)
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
        MoveStep::ForceOpen(_, None) => 14,
        MoveStep::Keep { .. } => 15,
        MoveStep::ForceOpen(_, Some(_)) => 16,
    });
    match step {
        MoveStep::Start(new) => new.encode(out),
        MoveStep::Accept(risks) => out.put_u32_le(*risks),
        MoveStep::ForceOpen(phase, unix_ms) => {
            out.put_u8(*phase as u8);
            if let Some(unix_ms) = unix_ms {
                out.put_varint(*unix_ms);
            }
        }
        MoveStep::Keep { from, until } => {
            out.put_varint(*from);
            out.put_varint(*until);
        }
        MoveStep::Report(text) | MoveStep::Abort(text) => record::put_text(text, out),
        MoveStep::Complete(at) | MoveStep::Discard(at) => out.put_varint(*at),
        MoveStep::Receive(record) | MoveStep::Open(record) => out.put_blob(&record.encode()),
        MoveStep::Restart
        | MoveStep::Follow
        | MoveStep::Finish
        | MoveStep::Fence
        | MoveStep::Reopen => {}
    }
}

fn decode_move_step(body: &mut Bytes) -> Option<MoveStep> {
    let take_phase = |body: &mut Bytes| {
        MovePhase::ALL
            .get(usize::from(body.take_u8().ok()?))
            .copied()
    };
    let take_record =
        |body: &mut Bytes| TenantRecord::from_bytes(body.take_blob().ok()?).map(Box::new);
    Some(match body.take_u8().ok()? {
        1 => MoveStep::Start(Box::new(Move::decode(body).ok()?)),
        2 => MoveStep::Restart,
        3 => MoveStep::Report(record::take_text(body).ok()?),
        4 => MoveStep::Follow,
        5 => MoveStep::Finish,
        6 => MoveStep::Fence,
        7 => MoveStep::Complete(body.take_varint().ok()?),
        8 => MoveStep::Abort(record::take_text(body).ok()?),
        9 => MoveStep::Reopen,
        10 => MoveStep::Receive(take_record(body)?),
        11 => MoveStep::Open(take_record(body)?),
        12 => MoveStep::Discard(body.take_varint().ok()?),
        13 => MoveStep::Accept(body.take_u32_le().ok()?),
        14 => MoveStep::ForceOpen(take_phase(body)?, None),
        16 => MoveStep::ForceOpen(take_phase(body)?, Some(body.take_varint().ok()?)),
        15 => MoveStep::Keep {
            from: body.take_varint().ok()?,
            until: body.take_varint().ok()?,
        },
        _ => return None,
    })
}

fn encode_limits(limits: &TenantLimits, out: &mut Vec<u8>) {
    out.put_varint(limits.len() as u64);
    for (limit, value) in limits {
        out.put_varint(u64::from(limit.code()));
        out.put_varint(*value);
    }
}

fn decode_limits(body: &mut Bytes) -> Result<TenantLimits, DecodeError> {
    let count = body.take_count()?;
    let mut limits = TenantLimits::new();
    for _ in 0..count {
        let (limit, value) = (take_limit(body)?, body.take_varint()?);
        if !limit.values().contains(&value) {
            return Err(DecodeError::Unknown("value of a limit"));
        }
        limits.insert(limit, value);
    }
    Ok(limits)
}

fn take_limit(body: &mut Bytes) -> Result<TenantLimit, DecodeError> {
    let code = u16::try_from(body.take_varint()?).ok();
    code.and_then(TenantLimit::from_code)
        .ok_or(DecodeError::Unknown("limit"))
}

fn take_uid(body: &mut Bytes) -> Result<TenantUid, DecodeError> {
    Ok(TenantUid(u128::from_be_bytes(body.take_array()?)))
}

pub(super) fn encode_registration(registration: &Registration, out: &mut Vec<u8>) {
    out.put_varint(registration.generation);
    out.put_u8(u8::from(registration.accepts_platform_ca));
    out.put_varint(registration.client_cas.len() as u64);
    for ca in &registration.client_cas {
        out.put_slice(&ca.key_sha256);
        out.put_slice(&ca.subject_sha256);
        out.put_varint(ca.not_after);
        out.put_blob(&ca.certificate);
    }
}

/// Decodes any number of CAs. Applying the command refuses too many, whereas a decoding error would
/// stop the member.
pub(super) fn decode_registration(body: &mut Bytes) -> Result<Registration, DecodeError> {
    Ok(Registration {
        generation: body.take_varint()?,
        accepts_platform_ca: body.take_bool("flag")?,
        client_cas: take_list(body, |body| {
            Ok(ClientCa {
                key_sha256: body.take_array()?,
                subject_sha256: body.take_array()?,
                not_after: body.take_varint()?,
                sequence: 0,
                certificate: body.take_blob()?,
            })
        })?,
    })
}
