//! One write of the log, as a value that can move to another thread. So Raft can go on reading the
//! log while that thread waits for the disk.

use super::format::Record;
use super::state::LogState;
use super::writer::Writer;
use super::{Entry, HardState, LogError, sealed_entry};
use crate::LogPosition;
use crate::disk::{Disk, Purpose};
use crate::keyring::KeyId;
use bytes::Bytes;
use std::iter::once;

/// The contents of one batch.
#[derive(Debug)]
pub(super) enum Change {
    Append(Vec<Entry>, Option<HardState>),
    /// The bytes are the encoded configuration, here and in `Mark`.
    Snapshot(LogPosition, Bytes, HardState),
    Mark(LogPosition, Bytes),
}

/// A write that has begun. It has the log's only writer until
/// [`RaftLog::finish`](super::RaftLog::finish), which also returns its errors. Until then, the log
/// shows its earlier contents.
#[derive(Debug)]
#[must_use]
pub struct LogWrite<D: Disk> {
    pub(super) writer: Box<Writer<D>>,
    /// The mark and hard state that a new segment must begin with, if this write needs one.
    pub(super) state: LogState,
    pub(super) change: Change,
    /// See [`super::LogOptions::sync`].
    pub(super) syncs_appends: bool,
    /// The key that has encrypted the entries.
    pub(super) key: Option<KeyId>,
    /// `None` until the batch is written.
    pub(super) result: Option<Result<(), LogError>>,
}

impl<D: Disk> LogWrite<D> {
    /// Writes the batch, unless that is done. Returns whether it has succeeded.
    pub fn write(&mut self) -> bool {
        if self.result.is_none() {
            self.result = Some(self.write_batch());
        }
        matches!(self.result, Some(Ok(())))
    }

    /// Writes the batch, and makes it durable.
    pub fn sync(&mut self) {
        if self.write() && (self.syncs_appends || !matches!(self.change, Change::Append(..))) {
            self.result = Some(self.writer.sync());
        }
    }

    fn write_batch(&mut self) -> Result<(), LogError> {
        let (writer, state) = (&mut self.writer, &self.state);
        let record = match &self.change {
            Change::Append(entries, hard_state) if !entries.is_empty() => {
                let keyring = writer.keyring.as_deref();
                let sealed = keyring
                    .map(|keyring| sealed_entry::seal(keyring, entries))
                    .transpose();
                let failed = |error| {
                    LogError::io(
                        writer.disk.path(""),
                        "encrypt",
                        std::io::Error::other(error),
                    )
                };
                let (key, sealed) = sealed.map_err(failed)?.unzip();
                self.key = key;
                let entries = sealed_entry::records(entries, sealed.as_deref());
                let records = hard_state.map(Record::HardState).into_iter().chain(entries);
                return writer.write(records, state, Purpose::Accepted);
            }
            Change::Append(_, None) => return Ok(()),
            Change::Append(_, Some(hard_state)) => Record::HardState(*hard_state),
            Change::Snapshot(position, conf_state, hard_state) => Record::Snapshot {
                position: *position,
                hard_state: *hard_state,
                conf_state,
            },
            Change::Mark(position, conf_state) => Record::Mark {
                position: *position,
                conf_state,
            },
        };
        // These records are tiny. They free space, or let this member take part in elections.
        writer.write(once(record), state, Purpose::Reclaim)
    }
}
