//! A lease's record among the state records of the backend. It does not hold the keys: each key's
//! row names its lease.
//!
//! Layout: format (1 byte), granted TTL (8 bytes), checkpointed remaining time (8 bytes, 0 for
//! none); seconds, little-endian. Format 1 ends there and is for leases without an owner. In format
//! 2 the owner follows.

use bytes::Bytes;

const FORMAT_WITHOUT_OWNER: u8 = 1;
const FORMAT_WITH_OWNER: u8 = 2;
const FIXED_BYTES: usize = 17;

/// The maximum size of an owner. It is stored for each lease, of which there may be a million.
const OWNER_BYTES_MAX: usize = 512;

/// The owner of a lease: 1 to 512 bytes that only the caller interprets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Owner(Box<[u8]>);

impl Owner {
    /// Creates an owner, unless there are no bytes or too many.
    pub fn new(bytes: &[u8]) -> Option<Owner> {
        (1..=OWNER_BYTES_MAX)
            .contains(&bytes.len())
            .then(|| Owner(bytes.into()))
    }

    /// The bytes.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

/// A longer TTL is refused on the wire (docs/internals/etcd-behaviour.md §3.8), so it cannot be in
/// a record.
pub(super) const TTL_MAX_SECS: i64 = 9_000_000_000;

/// The replicated part of a lease, without its keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseRecord {
    /// The granted TTL in seconds.
    pub ttl_secs: i64,
    /// The seconds that remained at the last checkpoint; 0 for the full TTL.
    pub checkpoint_secs: i64,
    /// Who created it.
    pub owner: Option<Owner>,
}

/// Why bytes are not a lease's record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    /// Written by a newer version, or damaged.
    #[error("lease record has unknown format {0}")]
    Format(u8),
    /// Too short or too long.
    #[error("lease record has an invalid length of {0} bytes")]
    Length(usize),
    /// The TTL is not positive or beyond what can be granted.
    #[error("lease record has an invalid TTL of {0} s")]
    Ttl(i64),
    /// The checkpoint is negative or not less than the TTL.
    #[error(
        "lease record has an invalid remaining time of {checkpoint_secs} s at a TTL of {ttl_secs} s"
    )]
    Checkpoint {
        /// The checkpointed remaining time.
        checkpoint_secs: i64,
        /// The granted TTL.
        ttl_secs: i64,
    },
    /// The id is 0, which means no lease, or belongs to another lease.
    #[error("lease record has the id {0}, which is 0 or belongs to another lease")]
    Id(i64),
}

impl LeaseRecord {
    /// The valid record that is nearest to these times, without an owner.
    pub fn nearest(ttl_secs: i64, remaining_secs: i64) -> LeaseRecord {
        let ttl_secs = ttl_secs.clamp(1, TTL_MAX_SECS);
        let is_valid = (0..ttl_secs).contains(&remaining_secs);
        LeaseRecord {
            ttl_secs,
            checkpoint_secs: if is_valid { remaining_secs } else { 0 },
            owner: None,
        }
    }

    /// The value in the store.
    pub fn encode(&self) -> Bytes {
        let owner = self.owner.as_ref().map_or(&[][..], Owner::as_bytes);
        let mut bytes = Vec::with_capacity(FIXED_BYTES + owner.len());
        bytes.push(if owner.is_empty() {
            FORMAT_WITHOUT_OWNER
        } else {
            FORMAT_WITH_OWNER
        });
        bytes.extend_from_slice(&self.ttl_secs.to_le_bytes());
        bytes.extend_from_slice(&self.checkpoint_secs.to_le_bytes());
        bytes.extend_from_slice(owner);
        Bytes::from(bytes)
    }

    /// The inverse of [`LeaseRecord::encode`].
    ///
    /// # Errors
    /// [`RecordError`].
    pub fn decode(bytes: &[u8]) -> Result<LeaseRecord, RecordError> {
        let wrong_length = || RecordError::Length(bytes.len());
        let (&format, fields) = bytes.split_first().ok_or_else(wrong_length)?;
        if !matches!(format, FORMAT_WITHOUT_OWNER | FORMAT_WITH_OWNER) {
            return Err(RecordError::Format(format));
        }
        let (ttl, fields) = fields.split_first_chunk::<8>().ok_or_else(wrong_length)?;
        let (checkpoint, rest) = fields.split_first_chunk::<8>().ok_or_else(wrong_length)?;
        let owner = if format == FORMAT_WITH_OWNER {
            Some(Owner::new(rest).ok_or_else(wrong_length)?)
        } else if rest.is_empty() {
            None
        } else {
            return Err(wrong_length());
        };
        let (ttl_secs, checkpoint_secs) =
            (i64::from_le_bytes(*ttl), i64::from_le_bytes(*checkpoint));
        if !(1..=TTL_MAX_SECS).contains(&ttl_secs) {
            return Err(RecordError::Ttl(ttl_secs));
        }
        if !(0..ttl_secs).contains(&checkpoint_secs) {
            return Err(RecordError::Checkpoint {
                checkpoint_secs,
                ttl_secs,
            });
        }
        Ok(LeaseRecord {
            ttl_secs,
            checkpoint_secs,
            owner,
        })
    }
}
