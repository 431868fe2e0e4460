//! The interfaces of a core: state machine, admission, observer, and what it sends.

use crate::failure::Failure;
use crate::submission::Ticket;
use bytes::Bytes;
use holdfast_storage::LogPosition;
use std::time::Duration;

/// The cost of entries after which raft handles its ticks and messages: up to 0.1 s, a heartbeat
/// interval.
pub const APPLY_COST_MAX: u64 = 100_000;

/// The members of a group, by id, ascending.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    /// Members with a vote.
    pub voters: Vec<u64>,
    /// Members without a vote.
    pub learners: Vec<u64>,
}

impl Members {
    /// Whether the group has this member.
    pub fn contains(&self, member: u64) -> bool {
        self.voters.contains(&member) || self.learners.contains(&member)
    }

    pub(crate) fn len(&self) -> usize {
        self.voters.len() + self.learners.len()
    }
}

/// Decides what may enter the log.
pub trait Admission: Send + 'static {
    /// Whether an entry that another member, `from`, proposed may enter the log. One that cannot be
    /// applied would stop every member. An entry that changes voters or learners must be proposed
    /// as a membership change.
    ///
    /// # Errors
    /// The reason for a refusal.
    fn check(&self, from: u64, data: &Bytes) -> Result<(), String>;

    /// Whether so many applied changes wait to be stored that other members must send no more
    /// entries.
    fn is_behind(&self) -> bool {
        false
    }
}

/// Committed entries are applied to this. Membership is part of its state, and raft's configuration
/// is derived from it.
pub trait StateMachine: Send + 'static {
    /// The result of one command.
    type Outcome: Send + 'static;
    /// A consistent view of the state, cheap to take. Snapshots are read from it.
    type View: Send + 'static;
    /// A snapshot that was completely received and verified, but is not in use yet.
    type Incoming: Send + 'static;
    /// See [`Admission`].
    type Admission: Admission;

    /// The admission check. Called once, at startup.
    fn admission(&self) -> Self::Admission;

    /// The position of a received snapshot, and the members in it.
    fn describe(incoming: &Self::Incoming) -> (LogPosition, Members);

    /// Applies one entry and appends the outcome of each command in it, in order. Unless
    /// `is_awaited`, no client of this member waits for them, and they should take no memory.
    /// Raft waits meanwhile. Returns the cost, in the unit of [`APPLY_COST_MAX`].
    ///
    /// # Errors
    /// A text if the entry cannot be applied; the member stops.
    fn apply(
        &mut self,
        position: LogPosition,
        data: Bytes,
        is_awaited: bool,
        outcomes: &mut Vec<Self::Outcome>,
    ) -> Result<u64, String>;

    /// The length of each command in an entry, in order; together they are the entry. Without this,
    /// commands whose client no longer waits cannot be left out.
    fn command_lengths(data: &Bytes) -> Vec<usize> {
        let _ = data;
        Vec::new()
    }

    /// Whether the next entry can be applied now. If not, it waits in the log, and raft goes on.
    fn can_apply(&self, _data: &Bytes) -> bool {
        true
    }

    /// The first applied entry of which the state has work left. A snapshot carries such work, and
    /// only a member that has not reached this entry can use it.
    fn unfinished_index(&self) -> Option<u64> {
        None
    }

    /// Whether a received snapshot is newer than this state in all its parts.
    fn can_install(&self, _incoming: &Self::Incoming) -> bool {
        true
    }

    /// The members at the last applied entry. Empty in a new member that waits for its first
    /// snapshot.
    fn members(&self) -> Members;

    /// The state at the last applied entry.
    ///
    /// # Errors
    /// A text if the state cannot be viewed; the member stops.
    fn view(&mut self) -> Result<Self::View, String>;

    /// Replaces the whole state, durably. A note says that the log may not have recorded the
    /// snapshot, until [`StateMachine::mark_snapshot_recorded`] is called.
    ///
    /// # Errors
    /// A text; the member stops.
    fn install(&mut self, position: LogPosition, incoming: Self::Incoming) -> Result<(), String>;

    /// The log has recorded the installed snapshot.
    ///
    /// # Errors
    /// A text; the member stops.
    fn mark_snapshot_recorded(&mut self) -> Result<(), String>;

    /// This member has become the leader, and everything committed before is applied.
    fn lead(&mut self);

    /// This member no longer leads.
    fn follow(&mut self);
}

/// Receives measurements of the log, for metrics.
pub trait Observer: Send + Sync + 'static {
    /// A write of the log begins, or has ended with its sync.
    fn writing(&self, _is_writing: bool) {}
    /// A sync of the log took this long.
    fn synced(&self, duration: Duration);
    /// This many bytes were appended.
    fn appended(&self, bytes: usize);
    /// A write of the log took this long, without its sync.
    fn written(&self, _duration: Duration) {}
    /// The leader's heartbeats to this many members are late.
    fn heartbeats_late(&self, _members: usize) {}
}

/// The result of a submitted command or read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Done<O> {
    /// A command was applied.
    Applied(O),
    /// The applied state may be read. It includes everything that was committed when the read was
    /// requested.
    Readable,
}

/// A change of one member. The entry's command makes the same change to [`StateMachine::members`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberChange {
    /// Adds a voter, or promotes a learner.
    Voter(u64),
    /// Adds a learner.
    Learner(u64),
    /// Removes a member permanently.
    Remove(u64),
}

/// A message to another member. Transports deliver in order, or not at all, and never twice.
pub enum Outgoing<V> {
    /// A message for the other member's [`crate::Core::receive`].
    Message {
        /// The other member.
        to: u64,
        /// Opaque to the transport.
        bytes: Bytes,
    },
    /// A snapshot: the view's content, then the message, for the other member's
    /// [`crate::Core::receive_snapshot`].
    Snapshot {
        /// The other member.
        to: u64,
        /// The position of the view.
        position: LogPosition,
        /// Opaque to the transport.
        message: Bytes,
        /// The state to send.
        view: V,
    },
}

/// What a leader knows of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// The member.
    pub id: u64,
    /// The last entry that it is known to have.
    pub matched: u64,
    /// Whether it responded within the last election timeout.
    pub active: bool,
    /// Whether it has no vote.
    pub is_learner: bool,
    /// Whether it reported that its disks have no room for new client data.
    pub is_disk_low: bool,
    /// Whether it has a majority without the leader, as [`crate::Core::hand_over`] requires.
    pub can_take_over: bool,
    /// Whether it lacks entries that the leader's log no longer has.
    pub needs_snapshot: bool,
}

/// The outcomes of commands and reads.
pub type Completed<M> = Vec<(Ticket, Result<Done<<M as StateMachine>::Outcome>, Failure>)>;
