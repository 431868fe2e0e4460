//! The steps of an import, field by field.

use super::DecodeError;
use super::callers::take_text;
use super::codec::{
    blob, signed, take_blob, take_count, take_flags, take_signed, take_u8, take_unsigned, unsigned,
};
use crate::transfer::import::{IMPORT_ITEMS_MAX, IMPORT_SOURCE_BYTES_MAX, ImportStep};
use crate::transfer::rollback::{RollbackPart, RollbackStep};
use bytes::{BufMut, Bytes};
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

const TOMBSTONE: u8 = 1;
const HAS_WRITER: u8 = 2;
const LIFTS: u8 = 1;

pub(crate) fn encode_import(step: &ImportStep, out: &mut Vec<u8>) {
    match step {
        ImportStep::Begin {
            source,
            source_compacted,
        } => {
            out.put_u8(BEGIN);
            blob(source.as_bytes(), out);
            signed(*source_compacted, out);
        }
        ImportStep::Rows {
            after,
            rows,
            through,
            held_max,
        } => {
            out.put_u8(ROWS);
            encode_revision(*after, out);
            signed(*through, out);
            unsigned(*held_max, out);
            encode_rows(rows, out);
        }
        ImportStep::Follow { compacted } => {
            out.put_u8(FOLLOW);
            signed(*compacted, out);
        }
        ImportStep::Leases(leases) => {
            out.put_u8(LEASES);
            encode_leases(leases, out);
        }
        ImportStep::Adopt => out.put_u8(ADOPT),
        ImportStep::AdoptAll => out.put_u8(ADOPT_ALL),
        ImportStep::RaiseRevision => out.put_u8(RAISE_REVISION),
        ImportStep::Rollback(step) => encode_rollback(step, out),
        ImportStep::Fence { target, lifts } => {
            out.put_u8(FENCE);
            blob(target.as_bytes(), out);
            out.put_u8(if *lifts { LIFTS } else { 0 });
        }
        ImportStep::Finish { lease_keys_max } => {
            out.put_u8(FINISH);
            unsigned(*lease_keys_max, out);
        }
    }
}

pub(crate) fn decode_import(body: &mut Bytes) -> Result<ImportStep, DecodeError> {
    Ok(match take_u8(body)? {
        BEGIN => ImportStep::Begin {
            source: take_side(body)?,
            source_compacted: take_signed(body)?,
        },
        ROWS => ImportStep::Rows {
            after: decode_revision(body)?,
            through: take_signed(body)?,
            held_max: take_unsigned(body)?,
            rows: decode_rows(body)?,
        },
        FOLLOW => ImportStep::Follow {
            compacted: take_signed(body)?,
        },
        LEASES => ImportStep::Leases(decode_items(body, decode_lease)?),
        FINISH => ImportStep::Finish {
            lease_keys_max: take_unsigned(body)?,
        },
        FENCE => ImportStep::Fence {
            target: take_side(body)?,
            lifts: take_flags(body, LIFTS)? != 0,
        },
        ADOPT => ImportStep::Adopt,
        ADOPT_ALL => ImportStep::AdoptAll,
        RAISE_REVISION => ImportStep::RaiseRevision,
        STAGE => ImportStep::Rollback(RollbackStep::Stage(decode_part(body)?)),
        COMMIT => ImportStep::Rollback(RollbackStep::Commit {
            id: take_unsigned(body)?,
            parts: take_unsigned(body)?,
            leases_max: take_unsigned(body)?,
        }),
        STAGE_ACCESS => ImportStep::Rollback(RollbackStep::StageAccess {
            id: take_unsigned(body)?,
            number: take_unsigned(body)?,
            bytes_max: take_unsigned(body)?,
            piece: take_blob(body)?,
        }),
        COMMIT_WITH_ACCESS => ImportStep::Rollback(RollbackStep::CommitWithAccess {
            id: take_unsigned(body)?,
            parts: take_unsigned(body)?,
            leases_max: take_unsigned(body)?,
            end: take_unsigned(body)?,
            auth_revision: take_unsigned(body)?,
        }),
        CONTINUE => ImportStep::Rollback(RollbackStep::Continue(take_signed(body)?)),
        DISCARD => ImportStep::Rollback(RollbackStep::Discard(take_unsigned(body)?)),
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
                unsigned(*number, out);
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
                unsigned(*number, out);
            }
            blob(piece, out);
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
                unsigned(*number, out);
            }
        }
        RollbackStep::Continue(revision) => {
            out.put_u8(CONTINUE);
            signed(*revision, out);
        }
        RollbackStep::Discard(id) => {
            out.put_u8(DISCARD);
            unsigned(*id, out);
        }
    }
}

pub(crate) fn encode_part(part: &RollbackPart, out: &mut Vec<u8>) {
    for number in [part.id, part.number, part.bytes_max, part.lease_keys_max] {
        unsigned(number, out);
    }
    encode_leases(&part.leases, out);
    encode_rows(&part.rows, out);
}

pub(crate) fn decode_part(body: &mut Bytes) -> Result<RollbackPart, DecodeError> {
    Ok(RollbackPart {
        id: take_unsigned(body)?,
        number: take_unsigned(body)?,
        bytes_max: take_unsigned(body)?,
        lease_keys_max: take_unsigned(body)?,
        leases: decode_items(body, decode_lease)?,
        rows: decode_rows(body)?,
    })
}

fn encode_leases(leases: &[(i64, LeaseRecord)], out: &mut Vec<u8>) {
    unsigned(leases.len() as u64, out);
    for (id, lease) in leases {
        for number in [*id, lease.ttl_secs, lease.checkpoint_secs] {
            signed(number, out);
        }
    }
}

fn take_side(body: &mut Bytes) -> Result<String, DecodeError> {
    Some(take_text(body)?)
        .filter(|side| side.len() <= IMPORT_SOURCE_BYTES_MAX)
        .ok_or(DecodeError::Unknown("source or target"))
}

fn decode_items<T>(
    body: &mut Bytes,
    decode: fn(&mut Bytes) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    match take_count(body)? {
        count @ ..=IMPORT_ITEMS_MAX => (0..count).map(|_| decode(body)).collect(),
        _ => Err(DecodeError::Unknown("number of rows or leases")),
    }
}

fn decode_lease(body: &mut Bytes) -> Result<(i64, LeaseRecord), DecodeError> {
    let id = take_signed(body)?;
    let times = (take_signed(body)?, take_signed(body)?);
    let lease = LeaseRecord::nearest(times.0, times.1);
    match times == (lease.ttl_secs, lease.checkpoint_secs) {
        true => Ok((id, lease)),
        false => Err(DecodeError::Unknown("time of a lease")),
    }
}

fn encode_revision(revision: Revision, out: &mut Vec<u8>) {
    signed(revision.main, out);
    unsigned(revision.sub.into(), out);
}

fn decode_revision(body: &mut Bytes) -> Result<Revision, DecodeError> {
    let (main, sub) = (take_signed(body)?, take_unsigned(body)?);
    let sub = u32::try_from(sub).map_err(|_| DecodeError::Unknown("revision"))?;
    Ok(Revision { main, sub })
}

pub(crate) fn encode_rows(rows: &[Row], out: &mut Vec<u8>) {
    unsigned(rows.len() as u64, out);
    for row in rows {
        let has_writer = if row.writer != 0 { HAS_WRITER } else { 0 };
        out.put_u8(has_writer | if row.tombstone { TOMBSTONE } else { 0 });
        encode_revision(row.revision, out);
        for number in [row.create_revision, row.version, row.lease] {
            signed(number, out);
        }
        blob(&row.key, out);
        blob(&row.value, out);
        if row.writer != 0 {
            unsigned(row.writer, out);
        }
    }
}

pub(crate) fn decode_rows(body: &mut Bytes) -> Result<Vec<Row>, DecodeError> {
    decode_items(body, |body| {
        let flags = take_flags(body, TOMBSTONE | HAS_WRITER)?;
        Ok(Row {
            tombstone: flags & TOMBSTONE != 0,
            revision: decode_revision(body)?,
            create_revision: take_signed(body)?,
            version: take_signed(body)?,
            lease: take_signed(body)?,
            key: take_blob(body)?,
            value: take_blob(body)?,
            writer: match flags & HAS_WRITER {
                0 => 0,
                _ => take_unsigned(body)?,
            },
        })
    })
}
