//! The log as raft's storage: the entries on the disk, and those that wait for their sync.

use crate::conf_state;
use crate::machine::Members;
use crate::message::{entry_kind, entry_type};
use crate::snapshots::SnapshotRequests;
use holdfast_storage::disk::Disk;
use holdfast_storage::log::{Entry, HardState, LogError, RaftLog};
use raft::eraftpb::{Entry as RaftEntry, HardState as RaftHardState, Snapshot};
use raft::{GetEntriesContext, Raft, RaftState, Storage, StorageError};
use std::cell::{Cell, RefCell, RefMut};
use std::collections::VecDeque;

/// What raft gets when it reads entries for a follower; see `core/flow_control.rs`.
#[derive(Clone, Copy)]
pub(crate) enum AppendReads {
    /// Raft sends nothing.
    Deferred,
    /// Raft sends an append without entries. The follower rejects it if earlier ones were lost.
    Empty,
    Allowed,
}

pub(crate) struct LogStorage<D: Disk> {
    /// The synced entries.
    pub(crate) log: RaftLog<D>,
    /// The last entries, which are not synced yet. From their first index on, they take precedence
    /// over the entries in `log`.
    unsynced: VecDeque<RaftEntry>,
    unsynced_bytes: u64,
    /// The index that the state machine had applied at startup, at least the log's mark.
    pub(crate) applied: u64,
    /// The members at the applied position.
    pub(crate) members: Members,
    pub(crate) append_reads: AppendReads,
    /// The last entry that could not be read for a follower. For followers, the log begins after
    /// it.
    pub(crate) unreadable_index: Cell<u64>,
    /// The error of that read, until the core has handled it.
    pub(crate) read_error: Cell<Option<LogError>>,
    wanted: RefCell<SnapshotRequests>,
}

impl<D: Disk> LogStorage<D> {
    pub(crate) fn new(log: RaftLog<D>, applied: u64, members: Members) -> LogStorage<D> {
        LogStorage {
            log,
            unsynced: VecDeque::new(),
            unsynced_bytes: 0,
            applied,
            members,
            append_reads: AppendReads::Deferred,
            unreadable_index: Cell::new(0),
            read_error: Cell::new(None),
            wanted: RefCell::default(),
        }
    }

    pub(crate) fn unsynced(&self) -> &VecDeque<RaftEntry> {
        &self.unsynced
    }

    pub(crate) fn unsynced_bytes(&self) -> u64 {
        self.unsynced_bytes
    }

    /// The index up to which the entries are synced.
    pub(crate) fn synced_index(&self) -> u64 {
        self.unsynced
            .front()
            .map_or(self.log.last_index(), |first| first.index - 1)
    }

    /// The index of the last entry, synced or not.
    pub(crate) fn end_index(&self) -> u64 {
        self.synced_index() + self.unsynced.len() as u64
    }

    /// Adds an entry. It replaces the entry of its index, and all after it.
    pub(crate) fn push(&mut self, entry: RaftEntry) {
        while let Some(replaced) = self.unsynced.pop_back_if(|last| last.index >= entry.index) {
            self.unsynced_bytes -= memory_bytes(&replaced);
        }
        self.unsynced_bytes += memory_bytes(&entry);
        self.unsynced.push_back(entry);
    }

    /// Drops the unsynced entries up to `index`, because `log` has them or a snapshot now.
    pub(crate) fn mark_synced(&mut self, index: u64) {
        while let Some(synced) = self.unsynced.pop_front_if(|first| first.index <= index) {
            self.unsynced_bytes -= memory_bytes(&synced);
        }
    }

    /// The unsynced ones among the entries `low..high`.
    fn unsynced_range(&self, low: u64, high: u64) -> impl Iterator<Item = &RaftEntry> {
        let first = self.synced_index() + 1;
        let offset = |index: u64| (index.saturating_sub(first) as usize).min(self.unsynced.len());
        self.unsynced.range(offset(low)..offset(high.max(low)))
    }

    /// Whether the entries after `after`, up to `last`, have more than `max_bytes`.
    pub(crate) fn exceeds_bytes(&self, after: u64, last: u64, max_bytes: u64) -> bool {
        let unsynced: u64 = self
            .unsynced_range(after + 1, last + 1)
            .map(memory_bytes)
            .sum();
        let synced = last.min(self.synced_index());
        max_bytes.checked_sub(unsynced).is_none_or(|left| {
            self.log
                .cut_index_keeping(synced, synced.saturating_sub(after), left)
                > after
        })
    }

    /// Handles a failed read for a follower from `low` on. Raft panics at most errors, but sends a
    /// snapshot in place of compacted entries.
    fn hide_unreadable(&self, low: u64, high: u64, max_bytes: u64, error: LogError) -> raft::Error {
        if !matches!(error, LogError::Damaged { .. } | LogError::Io { .. }) {
            return to_raft_error(error);
        }
        // A binary search for the first entry that makes the read fail.
        let (mut first, mut last) = (low, high - 1);
        while first < last {
            let middle = first.midpoint(last);
            match self.log.entries(low, middle + 1, max_bytes) {
                Ok(_) => first = middle + 1,
                Err(_) => last = middle,
            }
        }
        self.unreadable_index.set(first);
        self.read_error.set(Some(error));
        StorageError::Compacted.into()
    }

    /// Raft's requests for snapshots, and the one offered to it. Must not be held while raft works.
    pub(crate) fn snapshot_requests(&self) -> RefMut<'_, SnapshotRequests> {
        self.wanted.borrow_mut()
    }
}

impl<D: Disk> Storage for LogStorage<D> {
    fn initial_state(&self) -> raft::Result<RaftState> {
        let mut hard_state = self.log.hard_state();
        // The log does not sync each step of the commit index, so the stored one may be old. Raft
        // refuses one below the applied index. Applied entries are committed.
        hard_state.commit = hard_state.commit.max(self.applied);
        let conf_state = conf_state::of(&self.members);
        Ok(RaftState::new(to_raft_state(hard_state), conf_state))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> raft::Result<Vec<RaftEntry>> {
        // Only reads for followers may be asynchronous.
        match (context.can_async(), self.append_reads) {
            (true, _) if low <= self.unreadable_index.get() => {
                return Err(StorageError::Compacted.into());
            }
            (true, AppendReads::Deferred) => {
                return Err(StorageError::LogTemporarilyUnavailable.into());
            }
            (true, AppendReads::Empty) => return Ok(Vec::new()),
            _ => {}
        }
        let max_bytes = max_size.into().unwrap_or(u64::MAX);
        let synced_high = high.min(self.synced_index() + 1).max(low);
        let mut entries = Vec::new();
        if low < synced_high {
            let synced = self
                .log
                .entries(low, synced_high, max_bytes)
                .map_err(|error| match context.can_async() {
                    true => self.hide_unreadable(low, synced_high, max_bytes, error),
                    false => to_raft_error(error),
                })?;
            entries = synced
                .into_iter()
                .map(to_raft_entry)
                .collect::<Result<_, _>>()?;
        }
        // Continue with unsynced entries, unless the size limit has cut the synced ones short. Raft
        // needs at least one entry, whatever its size.
        if synced_high < high && low + entries.len() as u64 == synced_high {
            let mut bytes: u64 = entries.iter().map(memory_bytes).sum();
            let fitting = self.unsynced_range(low, high).take_while(|entry| {
                bytes += memory_bytes(entry);
                bytes <= max_bytes || entry.index == low
            });
            entries.extend(fitting.cloned());
        }
        Ok(entries)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index > self.synced_index() {
            let entry = self.unsynced_range(index, u64::MAX).next();
            return Ok(entry.ok_or(StorageError::Unavailable)?.term);
        }
        self.log
            .term(index)
            .map_err(to_raft_error)?
            .ok_or_else(|| StorageError::Unavailable.into())
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.log.first_index())
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.end_index())
    }

    fn snapshot(&self, min_index: u64, to: u64) -> raft::Result<Snapshot> {
        let mut wanted = self.snapshot_requests();
        match &wanted.offer {
            Some((member, position, members)) if *member == to && position.index >= min_index => {
                let mut snapshot = Snapshot::default();
                let metadata = snapshot.mut_metadata();
                metadata.index = position.index;
                metadata.term = position.term;
                metadata.set_conf_state(conf_state::of(members));
                Ok(snapshot)
            }
            _ => {
                // Views are taken between two rounds; raft asks again.
                wanted.by.insert(to);
                Err(StorageError::SnapshotTemporarilyUnavailable.into())
            }
        }
    }
}

/// The term of a committed entry. The log knows it from the last compacted entry on.
pub(crate) fn committed_term<S: Storage>(raft: &Raft<S>, index: u64) -> Option<u64> {
    let log = &raft.raft_log;
    let known = index > 0 && index <= log.committed && index + 1 >= log.first_index();
    known.then(|| log.term(index).ok()).flatten()
}

fn memory_bytes(entry: &RaftEntry) -> u64 {
    (size_of::<RaftEntry>() + entry.data.len() + entry.context.len()) as u64
}

fn to_raft_error(error: LogError) -> raft::Error {
    match error {
        LogError::Compacted { .. } => StorageError::Compacted.into(),
        LogError::Unavailable { .. } => StorageError::Unavailable.into(),
        other => StorageError::Other(Box::new(other)).into(),
    }
}

fn unreadable(reason: &str) -> raft::Error {
    StorageError::Other(reason.into()).into()
}

pub(crate) fn to_raft_state(state: HardState) -> RaftHardState {
    RaftHardState {
        term: state.term,
        vote: state.vote,
        commit: state.commit,
        ..RaftHardState::default()
    }
}

pub(crate) fn from_raft_state(state: &RaftHardState) -> HardState {
    HardState {
        term: state.term,
        vote: state.vote,
        commit: state.commit,
    }
}

fn to_raft_entry(entry: Entry) -> raft::Result<RaftEntry> {
    Ok(RaftEntry {
        entry_type: entry_type(entry.kind)
            .ok_or_else(|| unreadable("the log has an entry of unknown type"))?,
        term: entry.term,
        index: entry.index,
        data: entry.data,
        context: entry.context,
        ..RaftEntry::default()
    })
}

pub(crate) fn from_raft_entry(entry: &RaftEntry) -> Entry {
    Entry {
        index: entry.index,
        term: entry.term,
        kind: entry_kind(entry.entry_type),
        data: entry.data.clone(),
        context: entry.context.clone(),
    }
}
