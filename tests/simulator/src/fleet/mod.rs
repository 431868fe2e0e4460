//! Simulates two clusters that move one tenant back and forth, from one seed.
//!
//! The state machine, store, backup file and `holdfast_replica::moves` are real. The log is
//! idealised, because the single-cluster simulation covers Raft: a proposal is committed, lost, or
//! committed without a response, and a deposed leader keeps a stale state. Whenever
//! `holdfast_replica::moves` waits for its cluster or the network, other events run inside that
//! call.
//!
//! Clients write, import, fence and roll back. Administrators start, finish and abort moves, also
//! by force. Either cluster (a *side*, 0 or 1) can be lost, and restored from any of its backups.
//! [`checks`] lists the invariants.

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

/// One event of this simulation counts as this many steps of the single-cluster simulation.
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
