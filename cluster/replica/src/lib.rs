//! Connects the raft driver to the tenants' state machine, for the server and for the simulator.
//! [`moves`] has the decisions of a tenant's move between clusters.
//!
//! The crate is synchronous. The time is a parameter or comes from an [`Observer`]. The user of the
//! crate provides threads, sockets and metrics.
//!
//! The simulator runs this code and reimplements none of it, so its faults test the product.

mod admission;
mod applier;
mod checkpointer;
mod copies;
mod leases;
mod member_changes;
pub mod moves;
mod prune;
mod publication;
mod replica;

pub use admission::{LogAdmission, NoteForwarded, security_change};
pub use applier::{Applier, Observer, to_raft_members};
pub use checkpointer::{CheckpointError, CheckpointOptions, Checkpointer, DiskRoom, LogCut};
pub use copies::{HashComparison, MemberHash, Removal};
pub use leases::{LeaseExpiry, Renewal, RenewalError};
pub use member_changes::{ChangeValidator, member_change};
pub use prune::{PRUNE_BATCH_BYTES, Pruned, prune};
pub use publication::{Publication, PublicationStatus};
pub use replica::{Replica, ReplicaHooks, ReplicaOptions};
