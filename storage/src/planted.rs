//! Defects that can be switched on, to prove that the simulator finds them. They exist only with
//! the feature `planted`, which only the simulator's test enables. Without it, [`is_planted`] is a
//! constant.

/// One defect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Defect {
    /// Entries, votes and terms are acknowledged without a sync of the log.
    SyncSkipped,
    /// The vote is missing in the hard state that is written.
    VoteNotKept,
    /// An old term is written in the hard state.
    TermNotKept,
    /// The only voter sends entries of a new term to learners before its log has the term.
    TermSentBeforeSync,
    /// All rounds of ReadIndex in a term have one context.
    ReusedReadContext,
    /// A leader relies on its clock before a read, instead of asking a quorum.
    ReadByLease,
    /// A member serves linearizable reads from its own state, without ReadIndex.
    ReadWithoutRound,
    /// A read does not wait until the committed entries are applied.
    ReadBeforeApplied,
    /// The store reports an applied index that is too low: entries are applied twice after a
    /// restart.
    AppliedBehind,
    /// The store reports an applied index that is one too high.
    AppliedAhead,
    /// A snapshot carries the membership of the log's last compaction.
    SnapshotWithOldMembers,
    /// The note of an installed snapshot is removed before the log has its record.
    InstallNoteForgotten,
    /// The watch hub is not notified of an installed snapshot.
    InstallNotToldToHub,
    /// A checkpoint does not sync the store, and the log is cut all the same.
    CutBeyondCheckpoint,
    /// Permission is not checked again when a command is applied.
    StaleAuthAtApply,
    /// A leader accepts a forwarded proposal, but reports that it refused.
    ForwardTakenAndRefused,
    /// The answer to a proposal of an earlier process is accepted as one for this process.
    IncarnationIgnored,
    /// A new leader does not extend leases, but counts from the last renewal that it knows.
    LeasesNotExtended,
    /// A renewal does not clear the checkpointed remaining time.
    CheckpointNotCleared,
    /// A removed member still votes.
    RemovedVotes,
    /// An event that does not fit into a watch's buffer is lost.
    EventWithoutRoomLost,
    /// A change of users and roles cancels no watch.
    RevocationForgotten,
    /// Queued commands are not stored, so the log is cut past a lagging tenant.
    LogCutPastBacklog,
    /// A queued command stays in the store after it was applied, and a start applies it again.
    QueuedCommandReplayed,
    /// A repair installs a copy whose log position the member has not reached.
    RepairAhead,
    /// A repair also drops the waiting commands that its copy lacks.
    RepairDropsLaterCommands,
    /// A linearizable read does not wait for its tenant's backlog.
    ReadBeforeBacklog,
    /// An entry that replaces another one does not remove the entries after it.
    TailNotReplaced,
    /// After a failed sync of the store, readable data is assumed to be on disk.
    LostSyncBelieved,
    /// A new leader does not start to count the time of leases.
    LeadershipNotTold,
    /// A leader expires leases one second too early.
    LeaseEndsEarly,
    /// The log is cut although the checkpoint failed for lack of space.
    FailedCheckpointCounts,
    /// Versions removed by compaction stay in the store.
    PrunedRowsKept,
    /// A member does not publish its attributes to the others.
    PublicationForgotten,
    /// A vote is sent before the sync that records it has ended.
    VoteSentBeforeSync,
    /// Entries are acknowledged before their sync has ended.
    AckSentBeforeSync,
    /// A leader counts its own copy of an entry before the sync.
    LeaderCountsUnsynced,
    /// Committed entries are applied before the sync, so a checkpoint can be ahead of the log.
    CheckpointAheadOfLog,
    /// A read joins a ReadIndex round that began before it arrived.
    ReadJoinsEarlierRound,
    /// A leader gives up the leadership although the others have no majority without it.
    HandOverWithoutMajority,
    /// A move fences its source before the source's backup has the move.
    FenceBeforeBackup,
    /// A restore leaves the source of a running move unfenced.
    RestoredSourceServes,
    /// An aborting source serves again although the target has not discarded its copy.
    ReopenWithoutDiscard,
    /// The source removes its copy although the target's backup lacks the tenant.
    MovedCopyErasedEarly,
    /// A forced abort does not open the copy that a completed move has left.
    MovedCopyStaysClosed,
    /// A forced abort does not raise the revision.
    ForcedOpenKeepsRevision,
    /// A forced abort opens the source although the target answers that it serves.
    ForcedOpenIgnoresTarget,
    /// A source that serves again ignores that the target serves, too.
    SecondCopyIgnored,
    /// A move neither sends nor compares the fence of a migration.
    FenceNotMoved,
    /// A repair or a snapshot passes a copy on without comparing it with the other copies.
    CopyNotCompared,
    /// Snapshots and removals treat a copy that a setting holds back like a damaged one.
    HeldCountsAsDamaged,
    /// Entries wait in the log while many commands wait for a repair.
    RepairHoldsLog,
}

/// The defects that the simulation of one tenant's copies finds.
pub const COPY_DEFECTS: [Defect; 3] = [
    Defect::CopyNotCompared,
    Defect::HeldCountsAsDamaged,
    Defect::RepairHoldsLog,
];

/// The defects that the simulation of two clusters finds.
pub const MOVE_DEFECTS: [Defect; 9] = [
    Defect::FenceBeforeBackup,
    Defect::RestoredSourceServes,
    Defect::ReopenWithoutDiscard,
    Defect::MovedCopyErasedEarly,
    Defect::MovedCopyStaysClosed,
    Defect::ForcedOpenKeepsRevision,
    Defect::ForcedOpenIgnoresTarget,
    Defect::SecondCopyIgnored,
    Defect::FenceNotMoved,
];

/// The defects that the simulation of one cluster finds.
pub const DEFECTS: [Defect; 40] = [
    Defect::SyncSkipped,
    Defect::VoteNotKept,
    Defect::TermNotKept,
    Defect::TermSentBeforeSync,
    Defect::ReusedReadContext,
    Defect::ReadByLease,
    Defect::ReadWithoutRound,
    Defect::ReadBeforeApplied,
    Defect::AppliedBehind,
    Defect::AppliedAhead,
    Defect::SnapshotWithOldMembers,
    Defect::InstallNoteForgotten,
    Defect::InstallNotToldToHub,
    Defect::CutBeyondCheckpoint,
    Defect::StaleAuthAtApply,
    Defect::ForwardTakenAndRefused,
    Defect::IncarnationIgnored,
    Defect::LeasesNotExtended,
    Defect::CheckpointNotCleared,
    Defect::RemovedVotes,
    Defect::EventWithoutRoomLost,
    Defect::RevocationForgotten,
    Defect::LogCutPastBacklog,
    Defect::QueuedCommandReplayed,
    Defect::RepairAhead,
    Defect::RepairDropsLaterCommands,
    Defect::ReadBeforeBacklog,
    Defect::TailNotReplaced,
    Defect::LostSyncBelieved,
    Defect::LeadershipNotTold,
    Defect::LeaseEndsEarly,
    Defect::FailedCheckpointCounts,
    Defect::PrunedRowsKept,
    Defect::PublicationForgotten,
    Defect::VoteSentBeforeSync,
    Defect::AckSentBeforeSync,
    Defect::LeaderCountsUnsynced,
    Defect::CheckpointAheadOfLog,
    Defect::ReadJoinsEarlierRound,
    Defect::HandOverWithoutMajority,
];

#[cfg(feature = "planted")]
mod switch {
    use super::Defect;
    use std::cell::Cell;

    thread_local! {
        static PLANTED: Cell<Option<Defect>> = const { Cell::new(None) };
    }

    /// Switches a defect on in this thread, or all off.
    pub fn plant(defect: Option<Defect>) {
        PLANTED.set(defect);
    }

    /// Whether a defect is switched on in this thread.
    pub fn is_planted(defect: Defect) -> bool {
        PLANTED.get() == Some(defect)
    }
}

#[cfg(feature = "planted")]
pub use switch::{is_planted, plant};

/// Whether a defect is switched on. Never in a build without the feature.
#[cfg(not(feature = "planted"))]
#[inline(always)]
pub const fn is_planted(_: Defect) -> bool {
    false
}
