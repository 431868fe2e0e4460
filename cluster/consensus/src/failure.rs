//! Errors of commands, and errors that stop a member.

use holdfast_storage::log::LogError;

/// Why a submitted command has no outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// There is no leader to accept the command.
    #[error("etcdserver: no leader")]
    NoLeader,
    /// Only the leader can do this.
    #[error("etcdserver: not leader")]
    NotLeader,
    /// The leader changed before the command was committed. It may still be committed.
    #[error("etcdserver: request timed out, possibly due to previous leader failure")]
    LeaderChanged,
    /// The connection to the leader was lost. The command may still be committed.
    #[error("etcdserver: request timed out, possibly due to connection lost")]
    ConnectionLost,
    /// Another membership change is in progress.
    #[error("etcdserver: too many requests")]
    ChangePending,
    /// Too many requests are waiting.
    #[error("etcdserver: too many requests")]
    Overloaded,
    /// The log's disk is full: the member accepts no writes until there is space. Nothing was done.
    #[error("etcdserver: no space left on the log's disk")]
    DiskFull,
    /// The log's disk filled up during the write. The command may still be committed.
    #[error("etcdserver: the log's disk ran full during the request, which may take effect later")]
    DiskFilled,
    /// The client no longer waits for the command, so it was left out.
    #[error("etcdserver: request timed out")]
    GivenUp,
    /// The member is stopping.
    #[error("etcdserver: server stopped")]
    Stopped,
}

/// An error after which the process must stop, because the member cannot go on.
#[derive(Debug, thiserror::Error)]
pub enum CoreError {
    /// The log failed.
    #[error(transparent)]
    Log(#[from] LogError),
    /// The thread that writes the log cannot be started.
    #[error("cannot start the thread for the raft log: {0}")]
    Thread(std::io::Error),
    /// Raft rejected its own state.
    #[error("raft: {0}")]
    Raft(#[from] raft::Error),
    /// An entry could not be applied.
    #[error("entry {index} cannot be applied: {reason}")]
    Apply {
        /// The entry's index.
        index: u64,
        /// What is wrong.
        reason: String,
    },
    /// A snapshot could not be created or installed.
    #[error("cannot create or install the snapshot at entry {index}: {reason}")]
    Snapshot {
        /// The snapshot's index.
        index: u64,
        /// What is wrong.
        reason: String,
    },
    /// The applied state is older than the first remaining entry.
    #[error(
        "the store was applied up to entry {applied}, but the log begins after entry {mark}: entries between are missing"
    )]
    Gap {
        /// The store's position.
        applied: u64,
        /// The log's mark.
        mark: u64,
    },
    /// The applied state is newer than the log, which was replaced or lost unsynced entries. New
    /// proposals would get indexes that the state already counts as applied.
    #[error("the store was applied up to entry {applied}, but the log ends with entry {last}")]
    Ahead {
        /// The store's position.
        applied: u64,
        /// The log's last entry.
        last: u64,
    },
    /// The applied state comes from another log.
    #[error(
        "the store applied entry {index} of term {applied}, but in the log it is of term {found}"
    )]
    Diverged {
        /// The store's position.
        index: u64,
        /// Its term there.
        applied: u64,
        /// Its term in the log.
        found: u64,
    },
    /// The leader relies on entries that this member does not have.
    #[error(
        "the leader knows that this member has entry {known}, but its log ends with entry {last}: its disk lost data. Remove the member \
         from the cluster, and add it again as a new one. But if several members say so at once, keep their data: then the leader is wrong"
    )]
    LostData {
        /// The last entry that this member has acknowledged.
        known: u64,
        /// The last entry that it has.
        last: u64,
    },
    /// A majority has committed another entry than this member.
    #[error(
        "most members have another entry {index} than the one of term {term} that was committed here: committed history was replaced, as by a \
         member that was started on an old copy of its data. Acknowledged writes may be lost, and this member may have the only copy of them. \
         Keep its data directory, and see \"When committed history was replaced\" in docs/operations/recovery.md"
    )]
    HistoryReplaced {
        /// The first entry in question.
        index: u64,
        /// Its term in this member's log.
        term: u64,
    },
}
