//! Keeps the commands that were decoded to estimate an entry's cost, until the entry is applied.

use crate::command::{Command, DecodeError};
use bytes::{Buf, Bytes};
use holdfast_auth::Caller;
use holdfast_storage::TenantId;
use std::collections::VecDeque;
use std::ops::Range;

/// Commands after this many bytes of an entry are not kept. Decoded, they can be fifty times as
/// large.
const ENTRY_BYTES_MAX: usize = 64 << 10;

type Next = (TenantId, Caller, Command);

/// The commands of an entry, of which some are decoded already.
#[derive(Default)]
pub(super) struct Commands {
    /// The part of the entry that was not taken yet.
    rest: Bytes,
    taken_bytes: usize,
    /// With their places in the entry, in ascending order.
    decoded: VecDeque<(Range<usize>, Next)>,
}

impl Commands {
    pub(super) fn new(entry: Bytes) -> Commands {
        Commands {
            rest: entry,
            ..Commands::default()
        }
    }

    pub(super) fn keep(&mut self, place: Range<usize>, next: Next) {
        if place.end <= ENTRY_BYTES_MAX {
            self.decoded.push_back((place, next));
        }
    }

    /// These commands if they are those of `entry`, or else the undecoded ones of `entry`.
    pub(super) fn or_those_of(self, entry: Bytes) -> Commands {
        // `rest` keeps its memory from being used for another entry.
        match std::ptr::eq(&self.rest[..], &entry[..]) {
            true => self,
            false => Commands::new(entry),
        }
    }

    /// Like [`Command::decode_next`].
    pub(super) fn next(&mut self) -> Result<Option<Next>, DecodeError> {
        let (at, left) = (self.taken_bytes, self.rest.len());
        let next = match self.decoded.pop_front_if(|(place, _)| place.start == at) {
            Some((place, next)) => {
                self.rest.advance(place.len());
                Some(next)
            }
            None => Command::decode_next(&mut self.rest)?,
        };
        self.taken_bytes += left - self.rest.len();
        Ok(next)
    }
}
