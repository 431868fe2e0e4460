//! The bodies of commands, field by field.

use crate::request::response::{Alarm, AlarmKind};
use crate::request::{
    Compare, DeleteRange, Op, Operand, Order, Put, Range, Relation, RevisionFilter, SortTarget, Txn,
};
use bytes::{BufMut, Bytes};
use holdfast_auth::KeyRange;
use holdfast_runtime::codec::{ByteReader, ByteWriter, FormatError};

/// Deeper nesting is refused in requests and when decoding, because each level takes stack space.
pub const MAX_TXN_DEPTH: usize = 64;

// Commands and the steps of a transaction share these kinds.
pub(super) const PUT: u8 = 1;
pub(super) const DELETE_RANGE: u8 = 2;
pub(super) const TXN: u8 = 3;

/// Items reserved in advance while decoding a list. A longer list grows while its items are
/// decoded.
pub(super) const RESERVE: usize = 128;

/// Why a command cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// Bytes are missing.
    #[error("the command is truncated")]
    Truncated,
    /// A tag or a number is invalid.
    #[error("the command has an invalid {0}")]
    Unknown(&'static str),
    /// The transaction is nested deeper than [`MAX_TXN_DEPTH`].
    #[error("the transaction is nested too deeply")]
    TooDeep,
    /// There are bytes after the command.
    #[error("the command has bytes left over")]
    Trailing,
}

impl From<FormatError> for DecodeError {
    #[inline]
    fn from(error: FormatError) -> Self {
        match error {
            FormatError::Truncated => Self::Truncated,
            FormatError::Trailing => Self::Trailing,
            FormatError::Invalid(field) => Self::Unknown(field),
        }
    }
}

pub(super) fn decode_alarm(body: &mut Bytes) -> Result<Alarm, DecodeError> {
    let member = body.take_u64_le()?;
    let kind = match body.take_u8()? {
        1 => AlarmKind::NoSpace,
        2 => AlarmKind::Corrupt,
        _ => return Err(DecodeError::Unknown("alarm")),
    };
    Ok(Alarm { member, kind })
}

const PREVIOUS: u8 = 1;
const KEEP_VALUE: u8 = 2;
const KEEP_LEASE: u8 = 4;

pub(super) fn encode_put(put: &Put, out: &mut Vec<u8>) {
    let flags = flag_if(put.previous, PREVIOUS)
        | flag_if(put.keep_value, KEEP_VALUE)
        | flag_if(put.keep_lease, KEEP_LEASE);
    out.put_u8(flags);
    out.put_signed_varint(put.lease);
    out.put_blob(&put.key);
    out.put_blob(&put.value);
}

pub(super) fn decode_put(body: &mut Bytes) -> Result<Put, DecodeError> {
    let flags = take_flags(body, PREVIOUS | KEEP_VALUE | KEEP_LEASE)?;
    Ok(Put {
        previous: flags & PREVIOUS != 0,
        keep_value: flags & KEEP_VALUE != 0,
        keep_lease: flags & KEEP_LEASE != 0,
        lease: body.take_signed_varint()?,
        key: body.take_blob()?,
        value: body.take_blob()?,
    })
}

pub(super) fn encode_delete(delete: &DeleteRange, out: &mut Vec<u8>) {
    out.put_u8(if delete.previous { PREVIOUS } else { 0 });
    encode_keys(&delete.keys, out);
}

pub(super) fn decode_delete(body: &mut Bytes) -> Result<DeleteRange, DecodeError> {
    let flags = take_flags(body, PREVIOUS)?;
    Ok(DeleteRange {
        previous: flags & PREVIOUS != 0,
        keys: decode_keys(body)?,
    })
}

const KEYS_ONLY: u8 = 1;
const COUNT_ONLY: u8 = 2;
const FILTERED: u8 = 4;

pub(super) fn encode_range(range: &Range, out: &mut Vec<u8>) {
    let flags = flag_if(range.keys_only, KEYS_ONLY)
        | flag_if(range.count_only, COUNT_ONLY)
        | flag_if(range.filter.is_set(), FILTERED);
    out.put_u8(flags);
    encode_keys(&range.keys, out);
    out.put_varint(range.limit);
    out.put_signed_varint(range.revision);
    // The high four bits are the kind of the order, and the low four bits the sort target.
    out.put_u8(match range.order {
        Order::Natural => 0,
        Order::SortedPrefix(target) => 0x10 | target_code(target),
        Order::Sorted {
            target,
            descending: false,
        } => 0x20 | target_code(target),
        Order::Sorted {
            target,
            descending: true,
        } => 0x30 | target_code(target),
    });
    if range.filter.is_set() {
        let filter = range.filter;
        for bound in [
            filter.min_mod,
            filter.max_mod,
            filter.min_create,
            filter.max_create,
        ] {
            out.put_signed_varint(bound);
        }
    }
}

pub(super) fn decode_range(body: &mut Bytes) -> Result<Range, DecodeError> {
    let flags = take_flags(body, KEYS_ONLY | COUNT_ONLY | FILTERED)?;
    let keys = decode_keys(body)?;
    let limit = body.take_varint()?;
    let revision = body.take_signed_varint()?;
    let code = body.take_u8()?;
    let order = match code >> 4 {
        0 if code == 0 => Order::Natural,
        1 => Order::SortedPrefix(sort_target(code & 15)?),
        2 => Order::Sorted {
            target: sort_target(code & 15)?,
            descending: false,
        },
        3 => Order::Sorted {
            target: sort_target(code & 15)?,
            descending: true,
        },
        _ => return Err(DecodeError::Unknown("sort order")),
    };
    let mut filter = RevisionFilter::default();
    if flags & FILTERED != 0 {
        filter.min_mod = body.take_signed_varint()?;
        filter.max_mod = body.take_signed_varint()?;
        filter.min_create = body.take_signed_varint()?;
        filter.max_create = body.take_signed_varint()?;
        if !filter.is_set() {
            return Err(DecodeError::Unknown("flag"));
        }
    }
    Ok(Range {
        keys,
        limit,
        revision,
        order,
        keys_only: flags & KEYS_ONLY != 0,
        count_only: flags & COUNT_ONLY != 0,
        filter,
    })
}

pub(super) fn target_code(target: SortTarget) -> u8 {
    match target {
        SortTarget::Key => 0,
        SortTarget::Version => 1,
        SortTarget::Create => 2,
        SortTarget::Mod => 3,
        SortTarget::Value => 4,
    }
}

pub(super) fn sort_target(code: u8) -> Result<SortTarget, DecodeError> {
    Ok(match code {
        0 => SortTarget::Key,
        1 => SortTarget::Version,
        2 => SortTarget::Create,
        3 => SortTarget::Mod,
        4 => SortTarget::Value,
        _ => return Err(DecodeError::Unknown("sort target")),
    })
}

pub(super) fn encode_txn(txn: &Txn, out: &mut Vec<u8>) {
    out.put_varint(txn.compares.len() as u64);
    for compare in &txn.compares {
        encode_compare(compare, out);
    }
    for arm in [&txn.success, &txn.failure] {
        out.put_varint(arm.len() as u64);
        for op in arm {
            match op {
                Op::Range(range) => {
                    out.put_u8(0);
                    encode_range(range, out);
                }
                Op::Put(put) => {
                    out.put_u8(PUT);
                    encode_put(put, out);
                }
                Op::DeleteRange(delete) => {
                    out.put_u8(DELETE_RANGE);
                    encode_delete(delete, out);
                }
                Op::Txn(txn) => {
                    out.put_u8(TXN);
                    encode_txn(txn, out);
                }
            }
        }
    }
}

pub(super) fn decode_txn(body: &mut Bytes, depth: usize) -> Result<Txn, DecodeError> {
    if depth >= MAX_TXN_DEPTH {
        return Err(DecodeError::TooDeep);
    }
    let decode_op = |body: &mut Bytes| {
        Ok(match body.take_u8()? {
            0 => Op::Range(decode_range(body)?),
            PUT => Op::Put(decode_put(body)?),
            DELETE_RANGE => Op::DeleteRange(decode_delete(body)?),
            TXN => Op::Txn(decode_txn(body, depth + 1)?),
            _ => return Err(DecodeError::Unknown("transaction step")),
        })
    };
    Ok(Txn {
        compares: take_list(body, decode_compare)?,
        success: take_list(body, decode_op)?,
        failure: take_list(body, decode_op)?,
    })
}

pub(super) fn encode_compare(compare: &Compare, out: &mut Vec<u8>) {
    let relation = match compare.relation {
        Relation::Equal => 0,
        Relation::Greater => 1,
        Relation::Less => 2,
        Relation::NotEqual => 3,
    };
    let (target, number) = match &compare.operand {
        Operand::Version(n) => (0, *n),
        Operand::Create(n) => (1, *n),
        Operand::Mod(n) => (2, *n),
        Operand::Value(_) => (3, 0),
        Operand::Lease(n) => (4, *n),
    };
    out.put_u8(relation << 4 | target);
    encode_keys(&compare.keys, out);
    match &compare.operand {
        Operand::Value(value) => out.put_blob(value),
        _ => out.put_signed_varint(number),
    }
}

pub(super) fn decode_compare(body: &mut Bytes) -> Result<Compare, DecodeError> {
    let code = body.take_u8()?;
    let relation = match code >> 4 {
        0 => Relation::Equal,
        1 => Relation::Greater,
        2 => Relation::Less,
        3 => Relation::NotEqual,
        _ => return Err(DecodeError::Unknown("relation")),
    };
    let keys = decode_keys(body)?;
    let operand = match code & 15 {
        0 => Operand::Version(body.take_signed_varint()?),
        1 => Operand::Create(body.take_signed_varint()?),
        2 => Operand::Mod(body.take_signed_varint()?),
        3 => Operand::Value(body.take_blob()?),
        4 => Operand::Lease(body.take_signed_varint()?),
        _ => return Err(DecodeError::Unknown("compare target")),
    };
    Ok(Compare {
        keys,
        relation,
        operand,
    })
}

pub(super) fn encode_keys(keys: &KeyRange, out: &mut Vec<u8>) {
    match keys {
        KeyRange::Point(key) => {
            out.put_u8(0);
            out.put_blob(key);
        }
        KeyRange::Span { start, end } => {
            out.put_u8(1);
            out.put_blob(start);
            out.put_blob(end);
        }
        KeyRange::From(start) => {
            out.put_u8(2);
            out.put_blob(start);
        }
        KeyRange::All => out.put_u8(3),
    }
}

pub(super) fn decode_keys(body: &mut Bytes) -> Result<KeyRange, DecodeError> {
    Ok(match body.take_u8()? {
        0 => KeyRange::Point(body.take_blob()?),
        1 => KeyRange::Span {
            start: body.take_blob()?,
            end: body.take_blob()?,
        },
        2 => KeyRange::From(body.take_blob()?),
        3 => KeyRange::All,
        _ => return Err(DecodeError::Unknown("key range")),
    })
}

fn flag_if(is_set: bool, flag: u8) -> u8 {
    if is_set { flag } else { 0 }
}

/// Takes a byte of flags, and fails if it has a bit outside `known`.
pub(super) fn take_flags(body: &mut Bytes, known: u8) -> Result<u8, DecodeError> {
    let flags = body.take_u8()?;
    if flags & !known != 0 {
        return Err(DecodeError::Unknown("flag"));
    }
    Ok(flags)
}

/// Takes a count and that many items.
pub(super) fn take_list<T>(
    body: &mut Bytes,
    take_item: impl Fn(&mut Bytes) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    let count = body.take_count()?;
    let mut items = Vec::with_capacity(count.min(RESERVE));
    for _ in 0..count {
        items.push(take_item(body)?);
    }
    Ok(items)
}
