//! Simulates two clusters that move one tenant back and forth, from one seed.
//!
//! State machine, store, backup file and the crate `holdfast_moves` are real. The log is ideal,
//! because the other simulation covers Raft: a proposal is committed, lost, or committed without
//! an answer, and a deposed leader keeps a stale state. Whenever the code of a move waits for its
//! cluster or the network, other events run inside that call.
//!
//! Clients write, import, fence and roll back. Administrators start, finish and abort moves, also
//! by force. Either cluster can be lost, and restored from any of its backups. [`checks`] has what
//! must hold.

mod checks;
mod clients;
mod cluster;
mod events;
mod member;
mod world;

pub use cluster::Cluster;
pub use member::receive;

use crate::Report;
use world::World;

/// An event here does as much as this many of one cluster.
const STEPS_PER_EVENT: u64 = 10;

/// Like [`crate::run`], for two clusters.
pub fn run(seed: u64, steps: u64, trace: bool) -> Report {
    let world = World::new(seed, trace);
    world.create_tenant();
    while world.counters.borrow().steps < steps / STEPS_PER_EVENT
        && world.violation.borrow().is_none()
    {
        world.event();
    }
    world.settle();
    Report {
        counters: world.counters.take(),
        violation: world.violation.take(),
    }
}
