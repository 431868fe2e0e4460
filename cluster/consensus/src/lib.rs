//! The raft driver: proposals in, committed commands out. The only crate that names raft.
//!
//! A [`Core`] is one member of a raft group, as a synchronous, deterministic value. Time arrives as
//! ticks, and files are accessed through [`holdfast_storage::disk::Disk`]: one thread with a seed
//! can run a whole cluster. A [`Group`] shares a core between the submitting threads and its own
//! two. Nothing here is a process-wide singleton.
//!
//! Terms of this crate: to *drive* a core is to call [`Core::advance`]. A *round* is the handling
//! of one `Ready` of raft-rs. A [`Ticket`] identifies the client that waits for a command or read.
//! The log's *mark* is the position of its last compacted entry, and a *cut* is a log compaction.
//!
//! This crate must not know what a command means, who sent it, or how responses travel.

mod conf_state;
mod core;
mod failure;
mod group;
mod log_storage;
mod machine;
mod message;
mod proposals;
mod queue;
mod raft_logger;
mod reads;
mod snapshots;
mod status;
mod submission;
mod validate;
mod waiters;

pub use crate::core::{Core, CoreOptions, Io, LogAllowance, LogJob, Outbox, founding_voters};
pub use failure::{CoreError, Failure};
pub use group::{Completions, Group, GroupOptions, Peers};
pub use machine::{
    APPLY_COST_MAX, Admission, Completed, Done, MemberChange, Members, Observer, Outgoing,
    Progress, StateMachine,
};
pub use message::{Condition, MessageFault};
pub use status::Status;
pub use submission::{ENTRY_BYTES, ENTRY_BYTES_MAX, Submission, Ticket};
