//! Encodes and decodes the steps of imports and rollbacks ([`ImportStep`]) for the raft log.

use super::DecodeError;
use super::callers::take_text;
use super::codec::take_flags;
use crate::transfer::import::{IMPORT_ITEMS_MAX, IMPORT_SOURCE_BYTES_MAX, ImportStep};
use crate::transfer::rollback::{RollbackPart, RollbackStep};
use bytes::{BufMut, Bytes};
use holdfast_runtime::codec::{ByteReader, ByteWriter};
use holdfast_storage::lease::LeaseRecord;
use holdfast_storage::{Revision, Row};

const BEGIN: u8 = 1;
const ROWS: u8 = 2;
const FOLLOW: u8 = 3;
const LEASES: u8 = 4;
const FINISH: u8 = 5;
const FENCE: u8 = 6;
const STAGE: u8 = 7;
const COMMIT: u8 = 8;
const CONTINUE: u8 = 9;
const DISCARD: u8 = 10;
const ADOPT: u8 = 11;
const ADOPT_ALL: u8 = 12;
const RAISE_REVISION: u8 = 13;
const STAGE_ACCESS: u8 = 14;
const COMMIT_WITH_ACCESS: u8 = 15;
const RAISE_REVISION_AT: u8 = 16;

// The flags of a row.
const TOMBSTONE: u8 = 1;
const HAS_WRITER: u8 = 2;
/// The flag of an `ImportStep::Fence` that lifts the fence.
const LIFTS: u8 = 1;

pub(crate) fn encode_import(step: &ImportStep, out: &mut Vec<u8>) {
    match step {
        ImportStep::Begin {
            source,
            source_compacted,
        } => {
            out.put_u8(BEGIN);
            out.put_blob(source.as_bytes());
            out.put_signed_varint(*source_compacted);
        }
        ImportStep::Rows {
            after,
            rows,
            through,
            held_max,
        } => {
            out.put_u8(ROWS);
            encode_revision(*after, out);
            out.put_signed_varint(*through);
            out.put_varint(*held_max);
            encode_rows(rows, out);
        }
        ImportStep::Follow { compacted } => {
            out.put_u8(FOLLOW);
            out.put_signed_varint(*compacted);
        }
        ImportStep::Leases(leases) => {
            out.put_u8(LEASES);
            encode_leases(leases, out);
        }
        ImportStep::Adopt => out.put_u8(ADOPT),
        ImportStep::AdoptAll => out.put_u8(ADOPT_ALL),
        ImportStep::RaiseRevision(None) => out.put_u8(RAISE_REVISION),
        ImportStep::RaiseRevision(Some(unix_ms)) => {
            out.put_u8(RAISE_REVISION_AT);
            out.put_varint(*unix_ms);
        }
        ImportStep::Rollback(step) => encode_rollback(step, out),
        ImportStep::Fence { target, lifts } => {
            out.put_u8(FENCE);
            out.put_blob(target.as_bytes());
            out.put_u8(if *lifts { LIFTS } else { 0 });
        }
        ImportStep::Finish { lease_keys_max } => {
            out.put_u8(FINISH);
            out.put_varint(*lease_keys_max);
        }
    }
}

pub(crate) fn decode_import(body: &mut Bytes) -> Result<ImportStep, DecodeError> {
    Ok(match body.take_u8()? {
        BEGIN => ImportStep::Begin {
            source: take_side(body)?,
            source_compacted: body.take_signed_varint()?,
        },
        ROWS => ImportStep::Rows {
            after: decode_revision(body)?,
            through: body.take_signed_varint()?,
            held_max: body.take_varint()?,
            rows: decode_rows(body)?,
        },
        FOLLOW => ImportStep::Follow {
            compacted: body.take_signed_varint()?,
        },
        LEASES => ImportStep::Leases(decode_items(body, decode_lease)?),
        FINISH => ImportStep::Finish {
            lease_keys_max: body.take_varint()?,
        },
        FENCE => ImportStep::Fence {
            target: take_side(body)?,
            lifts: take_flags(body, LIFTS)? != 0,
        },
        ADOPT => ImportStep::Adopt,
        ADOPT_ALL => ImportStep::AdoptAll,
        RAISE_REVISION => ImportStep::RaiseRevision(None),
        RAISE_REVISION_AT => ImportStep::RaiseRevision(Some(body.take_varint()?)),
        STAGE => ImportStep::Rollback(RollbackStep::Stage(decode_part(body)?)),
        COMMIT => ImportStep::Rollback(RollbackStep::Commit {
            id: body.take_varint()?,
            parts: body.take_varint()?,
            leases_max: body.take_varint()?,
        }),
        STAGE_ACCESS => ImportStep::Rollback(RollbackStep::StageAccess {
            id: body.take_varint()?,
            number: body.take_varint()?,
            bytes_max: body.take_varint()?,
            piece: body.take_blob()?,
        }),
        COMMIT_WITH_ACCESS => ImportStep::Rollback(RollbackStep::CommitWithAccess {
            id: body.take_varint()?,
            parts: body.take_varint()?,
            leases_max: body.take_varint()?,
            end: body.take_varint()?,
            auth_revision: body.take_varint()?,
        }),
        CONTINUE => ImportStep::Rollback(RollbackStep::Continue(body.take_signed_varint()?)),
        DISCARD => ImportStep::Rollback(RollbackStep::Discard(body.take_varint()?)),
        _ => return Err(DecodeError::Unknown("step of an import")),
    })
}

fn encode_rollback(step: &RollbackStep, out: &mut Vec<u8>) {
    match step {
        RollbackStep::Stage(part) => {
            out.put_u8(STAGE);
            encode_part(part, out);
        }
        RollbackStep::Commit {
            id,
            parts,
            leases_max,
        } => {
            out.put_u8(COMMIT);
            for number in [id, parts, leases_max] {
                out.put_varint(*number);
            }
        }
        RollbackStep::StageAccess {
            id,
            number,
            bytes_max,
            piece,
        } => {
            out.put_u8(STAGE_ACCESS);
            for number in [id, number, bytes_max] {
                out.put_varint(*number);
            }
            out.put_blob(piece);
        }
        RollbackStep::CommitWithAccess {
            id,
            parts,
            leases_max,
            end,
            auth_revision,
        } => {
            out.put_u8(COMMIT_WITH_ACCESS);
            for number in [id, parts, leases_max, end, auth_revision] {
                out.put_varint(*number);
            }
        }
        RollbackStep::Continue(revision) => {
            out.put_u8(CONTINUE);
            out.put_signed_varint(*revision);
        }
        RollbackStep::Discard(id) => {
            out.put_u8(DISCARD);
            out.put_varint(*id);
        }
    }
}

pub(crate) fn encode_part(part: &RollbackPart, out: &mut Vec<u8>) {
    for number in [part.id, part.number, part.bytes_max, part.lease_keys_max] {
        out.put_varint(number);
    }
    encode_leases(&part.leases, out);
    encode_rows(&part.rows, out);
}

pub(crate) fn decode_part(body: &mut Bytes) -> Result<RollbackPart, DecodeError> {
    Ok(RollbackPart {
        id: body.take_varint()?,
        number: body.take_varint()?,
        bytes_max: body.take_varint()?,
        lease_keys_max: body.take_varint()?,
        leases: decode_items(body, decode_lease)?,
        rows: decode_rows(body)?,
    })
}

fn encode_leases(leases: &[(i64, LeaseRecord)], out: &mut Vec<u8>) {
    out.put_varint(leases.len() as u64);
    for (id, lease) in leases {
        for number in [*id, lease.ttl_secs, lease.checkpoint_secs] {
            out.put_signed_varint(number);
        }
    }
}

/// Takes the name of one side of an import: the source or the target.
fn take_side(body: &mut Bytes) -> Result<String, DecodeError> {
    Some(take_text(body)?)
        .filter(|side| side.len() <= IMPORT_SOURCE_BYTES_MAX)
        .ok_or(DecodeError::Unknown("source or target"))
}

fn decode_items<T>(
    body: &mut Bytes,
    decode: fn(&mut Bytes) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    match body.take_count()? {
        count @ ..=IMPORT_ITEMS_MAX => (0..count).map(|_| decode(body)).collect(),
        _ => Err(DecodeError::Unknown("number of rows or leases")),
    }
}

fn decode_lease(body: &mut Bytes) -> Result<(i64, LeaseRecord), DecodeError> {
    let id = body.take_signed_varint()?;
    let times = (body.take_signed_varint()?, body.take_signed_varint()?);
    // `nearest` corrects invalid times, so a changed time means that the input is invalid.
    let lease = LeaseRecord::nearest(times.0, times.1);
    match times == (lease.ttl_secs, lease.checkpoint_secs) {
        true => Ok((id, lease)),
        false => Err(DecodeError::Unknown("time of a lease")),
    }
}

fn encode_revision(revision: Revision, out: &mut Vec<u8>) {
    out.put_signed_varint(revision.main);
    out.put_varint(revision.sub.into());
}

fn decode_revision(body: &mut Bytes) -> Result<Revision, DecodeError> {
    let (main, sub) = (body.take_signed_varint()?, body.take_varint()?);
    let sub = u32::try_from(sub).map_err(|_| DecodeError::Unknown("revision"))?;
    Ok(Revision { main, sub })
}

pub(crate) fn encode_rows(rows: &[Row], out: &mut Vec<u8>) {
    out.put_varint(rows.len() as u64);
    for row in rows {
        let has_writer = if row.writer != 0 { HAS_WRITER } else { 0 };
        out.put_u8(has_writer | if row.tombstone { TOMBSTONE } else { 0 });
        encode_revision(row.revision, out);
        for number in [row.create_revision, row.version, row.lease] {
            out.put_signed_varint(number);
        }
        out.put_blob(&row.key);
        out.put_blob(&row.value);
        if row.writer != 0 {
            out.put_varint(row.writer);
        }
    }
}

pub(crate) fn decode_rows(body: &mut Bytes) -> Result<Vec<Row>, DecodeError> {
    decode_items(body, |body| {
        let flags = take_flags(body, TOMBSTONE | HAS_WRITER)?;
        Ok(Row {
            tombstone: flags & TOMBSTONE != 0,
            revision: decode_revision(body)?,
            create_revision: body.take_signed_varint()?,
            version: body.take_signed_varint()?,
            lease: body.take_signed_varint()?,
            key: body.take_blob()?,
            value: body.take_blob()?,
            writer: match flags & HAS_WRITER {
                0 => 0,
                _ => body.take_varint()?,
            },
        })
    })
}
