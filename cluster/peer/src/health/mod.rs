//! Detects that this member is slow or stuck although it still takes part in Raft, and decides when
//! a leader should hand over. `docs/internals/health.md` has the whole rule.
//!
//! Time is counted in *rounds* of half an election timeout, and at least 0.5 s. In each round a
//! member measures its syncs, its round trips to the peers, and a linearizable read. It compares
//! these with the *reports* of its peers, and reaches a [`Verdict`] about itself. A member that is
//! degraded or unavailable is *sick*. One without a recent fault is *quiet*.
//!
//! The module does no I/O. Because it counts rounds and not seconds, a process that was paused is
//! not declared sick for the pause.

mod judge;
mod leadership;
mod stopwatch;
mod verdict;
mod window;

pub use holdfast_proto::peer::HealthReport;
pub use judge::{HealthEvaluator, Peer, Round};
pub use leadership::{TransferPolicy, TransferReason, rank};
pub use stopwatch::{Sample, Stopwatch};
pub use verdict::{Cause, Verdict};

/// The length of the sliding window of samples, in rounds.
const WINDOW_ROUNDS: u32 = 10;
/// A member is sick if it was slow in this many rounds of the window, or stalled for this many.
const VERDICT_ROUNDS: u32 = 6;
/// A member reports slowness or a stall to its peers after this many rounds. It is less than
/// [`VERDICT_ROUNDS`], so a member learns that a fault has hit all members before it declares
/// itself sick.
const REPORT_ROUNDS: u32 = 3;
/// A degraded member is at least this many times slower than each member of a healthy majority.
const DEGRADED_RATIO: u32 = 4;
/// The rounds without a fault after which a member is healthy again.
const RECOVERY_ROUNDS: u32 = 20;
/// The rounds without a fault before a member gets the leadership, and between two transfers.
const QUIET_ROUNDS: u32 = 120;

#[cfg(test)]
mod tests;
