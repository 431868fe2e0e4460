//! Reads the write-ahead log of a stopped etcd, to find out whether its database has all changes.
//!
//! The entries are not applied: with several members, one log does not show which of them are
//! committed.

use crate::file::fields::fields;
use bytes::Bytes;
use holdfast_proto::etcdserverpb::{AlarmRequest, alarm_request::AlarmAction};
use holdfast_storage::{crc32c, snapshot::RECORD_MAX_BYTES};
use prost::Message;
use std::collections::BTreeSet;
use std::io::{self, Read};

/// Types of records.
const ENTRY: i64 = 2;
const CHECKSUM: i64 = 4;
const SNAPSHOT: i64 = 5;
/// The type of an entry that changes no members.
const NORMAL_ENTRY: i32 = 0;

/// Fields of etcd's `InternalRaftRequest`. A request of the old v2 store always has field 2. With
/// those, etcd 3.4 and 3.5 publish their members.
const V2_METHOD: u32 = 2;
const ALARM: u32 = 10;
/// The fields of requests that change nothing that a restore uses: id and header, reads, lease
/// checkpoints, logins, and changes of the cluster's members.
const HARMLESS_FIELDS: &[u32] = &[
    1, 100, 3, 11, 1012, 1013, 1102, 1106, 1107, 1202, 1300, 1301, 1302,
];

/// Why the database alone is not enough.
#[derive(Debug, thiserror::Error)]
pub enum WalError {
    /// A file cannot be read.
    #[error("cannot read {file:?} of the write-ahead log: {source}")]
    Io {
        /// Its name.
        file: String,
        /// The operating system's error.
        source: io::Error,
    },
    /// A record is invalid, perhaps because a crash has torn it.
    #[error("{file:?} of the write-ahead log is torn or damaged at offset {offset}")]
    Damaged {
        /// The name of its file.
        file: String,
        /// Where it begins.
        offset: u64,
    },
    /// The log does not continue the database.
    #[error("the write-ahead log does not have the entries after {0}, where the database ends")]
    Gap(u64),
    /// The log has changes that the database lacks.
    #[error(
        "etcd may not have shut down cleanly: its write-ahead log has {changes} changes after entry {index}, where the database ends"
    )]
    Ahead {
        /// The database's last entry.
        index: u64,
        /// The later entries that change something.
        changes: usize,
    },
}

/// etcd's `walpb.Record`.
#[derive(Message)]
struct Record {
    #[prost(int64, tag = "1")]
    kind: i64,
    /// CRC-32C of the data of this record and all earlier ones.
    #[prost(uint32, tag = "2")]
    crc: u32,
    #[prost(bytes = "bytes", tag = "3")]
    data: Bytes,
}

/// The needed fields of `raftpb.Entry`.
#[derive(Message)]
struct Entry {
    #[prost(int32, tag = "1")]
    kind: i32,
    #[prost(uint64, tag = "3")]
    index: u64,
    #[prost(bytes = "bytes", tag = "4")]
    data: Bytes,
}

/// The needed field of `walpb.Snapshot`.
#[derive(Message)]
struct SnapshotMark {
    #[prost(uint64, tag = "1")]
    index: u64,
}

/// Compares a log with a database.
pub struct WalCheck {
    /// The last entry that the database contains.
    index: u64,
    crc: Option<u32>,
    /// The last entry read, and whether entries are missing between the database and it.
    last: Option<u64>,
    has_gap: bool,
    /// The entries after `index` that change something.
    changes: BTreeSet<u64>,
}

impl WalCheck {
    /// Begins the comparison with a database that contains the entries up to `index`.
    pub fn new(index: u64) -> WalCheck {
        WalCheck {
            index,
            crc: None,
            last: None,
            has_gap: false,
            changes: BTreeSet::new(),
        }
    }

    /// Reads the next file of the log.
    ///
    /// # Errors
    /// [`WalError::Io`], [`WalError::Damaged`].
    pub fn read(&mut self, name: &str, mut file: impl Read) -> Result<(), WalError> {
        let mut read = |bytes: u64| {
            let mut found = Vec::new();
            let read = file.by_ref().take(bytes).read_to_end(&mut found);
            read.map(|_| found).map_err(|source| WalError::Io {
                file: name.to_owned(),
                source,
            })
        };
        let mut offset = 0;
        loop {
            let damaged = || WalError::Damaged {
                file: name.to_owned(),
                offset,
            };
            let head = read(8)?;
            if head.iter().all(|byte| *byte == 0) {
                // Files are filled with zeros beforehand. Anything after them is a lost record.
                return match read(1 << 20)?.iter().all(|byte| *byte == 0) {
                    true => Ok(()),
                    false => Err(damaged()),
                };
            }
            let head = u64::from_le_bytes(head.try_into().map_err(|_| damaged())?);
            // The highest byte has the padding to a multiple of 8.
            let (length, padding) = (head & (u64::MAX >> 8), head >> 56 & 7);
            if length > RECORD_MAX_BYTES as u64 {
                return Err(damaged());
            }
            let mut frame = read(length + padding)?;
            if frame.len() as u64 != length + padding {
                return Err(damaged());
            }
            frame.truncate(length as usize);
            self.add_record(frame.into()).ok_or_else(damaged)?;
            offset += 8 + length + padding;
        }
    }

    /// Verifies and examines the next record. `None` if it is damaged.
    fn add_record(&mut self, frame: Bytes) -> Option<()> {
        let record = Record::decode(frame).ok()?;
        // etcd removes the oldest files, so the first checksum is only a starting value.
        let crc = match record.kind {
            CHECKSUM => self.crc.unwrap_or(record.crc),
            _ => crc32c(self.crc?, &record.data),
        };
        self.crc = Some(crc).filter(|crc| *crc == record.crc);
        self.crc?;
        match record.kind {
            ENTRY => {
                let entry = Entry::decode(record.data).ok()?;
                let reached = self.last.unwrap_or(0).max(self.index);
                self.has_gap |= entry.index.saturating_sub(1) > reached;
                self.last = Some(entry.index);
                // A repeated index replaces that entry and all later ones.
                drop(self.changes.split_off(&entry.index));
                if entry.index > self.index && entry.kind == NORMAL_ENTRY && may_change(&entry.data)
                {
                    self.changes.insert(entry.index);
                }
            }
            SNAPSHOT => {
                // A member that was behind may have received a newer database than this one.
                let mark = SnapshotMark::decode(record.data).ok()?;
                self.has_gap |= mark.index > self.last.unwrap_or(0).max(self.index);
            }
            _ => {}
        }
        Some(())
    }

    /// Checks that the database has everything.
    ///
    /// # Errors
    /// [`WalError::Gap`], [`WalError::Ahead`].
    pub fn finish(self) -> Result<(), WalError> {
        match (self.has_gap || self.crc.is_none(), self.changes.len()) {
            (true, _) => Err(WalError::Gap(self.index)),
            (false, 0) => Ok(()),
            (false, changes) => Err(WalError::Ahead {
                index: self.index,
                changes,
            }),
        }
    }
}

/// Whether an entry may change what a restore uses. etcd logs some reads, too, and 3.4 records its
/// position in the database only when keys change.
fn may_change(data: &[u8]) -> bool {
    let is_harmless = |(number, value): (u32, &[u8])| match number {
        ALARM => AlarmRequest::decode_length_delimited(value)
            .is_ok_and(|request| request.action == i32::from(AlarmAction::Get)),
        _ => HARMLESS_FIELDS.contains(&number),
    };
    !fields(data)
        .flatten()
        .any(|(number, _)| number == V2_METHOD)
        && !fields(data).all(|field| field.is_some_and(is_harmless))
}
