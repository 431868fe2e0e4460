//! A member's verdict about itself, and its names.

use std::fmt;

/// The health of a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Verdict {
    /// The member is not clearly worse than its peers.
    #[default]
    Healthy,
    /// It is several times slower than a healthy majority, or was unavailable a moment ago.
    Degraded(Cause),
    /// It completes no linearizable read, or no sync.
    Unavailable(Cause),
}

/// Why a member is sick.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The disk of the raft log.
    LogDisk,
    /// The disk of the store.
    StoreDisk,
    /// The links to a majority, or to the leader.
    Links,
    /// It knows no leader.
    NoLeader,
    /// It knows a leader, but does not get or apply its entries.
    Behind,
}

impl Verdict {
    /// `None` if the member is healthy.
    pub fn cause(self) -> Option<Cause> {
        match self {
            Verdict::Healthy => None,
            Verdict::Degraded(cause) | Verdict::Unavailable(cause) => Some(cause),
        }
    }

    /// Whether the member is degraded or unavailable.
    pub fn is_sick(self) -> bool {
        self != Verdict::Healthy
    }

    /// Whether the member cannot serve.
    pub fn is_unavailable(self) -> bool {
        matches!(self, Verdict::Unavailable(_))
    }

    /// The name in metrics and logs.
    pub fn name(self) -> &'static str {
        match self {
            Verdict::Healthy => "healthy",
            Verdict::Degraded(_) => "degraded",
            Verdict::Unavailable(_) => "unavailable",
        }
    }
}

impl Cause {
    /// The name in metrics and logs.
    pub fn name(self) -> &'static str {
        match self {
            Cause::LogDisk => "log_disk",
            Cause::StoreDisk => "store_disk",
            Cause::Links => "links",
            Cause::NoLeader => "no_leader",
            Cause::Behind => "behind",
        }
    }
}

/// Completes the sentence "Member n1 is …".
impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cause = match (self.cause(), self.is_unavailable()) {
            (None, _) => return f.write_str(self.name()),
            (Some(Cause::LogDisk), false) => "the disk of its raft log is slow",
            (Some(Cause::LogDisk), true) => "the disk of its raft log hangs or is full",
            (Some(Cause::StoreDisk), false) => "the disk of its store is slow",
            (Some(Cause::StoreDisk), true) => "the disk of its store hangs",
            (Some(Cause::Links), _) => "its links to the other members are slow or unreliable",
            (Some(Cause::NoLeader), false) => "it could not reach a leader a moment ago",
            (Some(Cause::NoLeader), true) => "it cannot reach a leader",
            (Some(Cause::Behind), false) => "it was behind the leader a moment ago",
            (Some(Cause::Behind), true) => "it is behind the leader",
        };
        write!(f, "{}: {cause}", self.name())
    }
}
