//! The rule by which a member judges its own health, and decides who should lead.
//! `docs/internals/health.md` explains it.
//!
//! The rule does no I/O and counts time in rounds, so a paused process gets no verdict for its pause.

mod judge;
mod leadership;
mod stopwatch;
mod verdict;
mod window;

pub use holdfast_proto::peer::HealthReport;
pub use judge::{Judge, Peer, Round};
pub use leadership::{Leadership, TransferReason, rank};
pub use stopwatch::{Sample, Stopwatch};
pub use verdict::{Cause, Verdict};

/// The rounds whose samples count.
const WINDOW_ROUNDS: u32 = 10;
/// The rounds for which a member must be slow or stalled to get a verdict.
const VERDICT_ROUNDS: u32 = 6;
/// The rounds after which it reports that. So a fault that hits all members is known to each before
/// its verdict, and until after its own recovery.
const REPORT_ROUNDS: u32 = 3;
/// How many times slower than a majority a degraded member is.
const RATIO: u32 = 4;
/// The rounds without a fault after which a member is healthy again.
const RECOVERY_ROUNDS: u32 = 20;
/// The rounds without a fault before a member gets the leadership, and between two transfers.
const QUIET_ROUNDS: u32 = 120;

#[cfg(test)]
mod tests;
