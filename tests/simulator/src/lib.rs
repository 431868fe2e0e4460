//! Simulates a whole cluster in one thread, from one seed.
//!
//! Each member runs the real code: raft driver, log, state machine, store and watch hub. The
//! environment is simulated. The disk syncs late, loses unsynced data and tears writes. The network
//! loses, delays and reorders messages. Clocks run at different speeds, and processes are killed,
//! paused and replaced. Meanwhile, clients write, read, watch, use leases and lose permissions. Each
//! response is checked at once.
//!
//! * `Oracle` has every entry that any member applied. The simple etcd of `holdfast_model`
//!   determines the expected outcome of each entry.
//! * The seed determines everything: the same seed, build and number of steps give the same run.
//!   [`run`] executes one.
//! * [`fleet`] simulates two clusters that move a tenant.
//! * [`copies`] simulates the repairs of one tenant, with wrong values and silent members.
//!
//! A member is addressed either by its Raft ID (`id`) or by its position in `World::nodes`
//! (`slot`). A `Node` is what survives a crash, such as the disks; a `Process` is one run of it.
//! The `incarnation` counts the starts of a node, so that events scheduled for an earlier process
//! are ignored.

mod clients;
pub mod copies;
mod counters;
mod damage;
mod death;
mod delivery;
mod expected;
mod faults;
pub mod fleet;
mod log_writes;
mod members;
mod neighbours;
mod network;
mod node;
mod oracle;
mod plan;
mod random;
mod settle;
mod succession;
mod upkeep;
mod watch;
mod watchers;
mod work;
mod workload;
mod world;

pub use counters::Counters;

use world::World;

/// Result of a run.
#[derive(Clone, Debug)]
pub struct Report {
    /// How often each kind of event occurred, and the virtual time that passed.
    pub counters: Counters,
    /// The first violation, if there was one.
    pub violation: Option<String>,
}

/// Runs `steps` events from a seed, and then waits until the cluster is stable. With `trace`,
/// prints all events.
pub fn run(seed: u64, steps: u64, trace: bool) -> Report {
    let mut world = World::new(seed, trace);
    let mut alive = true;
    for _ in 0..steps {
        alive = world.step();
        if !alive {
            break;
        }
    }
    if alive {
        world.settle();
    }
    let now = world.now;
    let mut rounds = 0;
    for node in &world.nodes {
        if let Some(process) = &node.process {
            rounds += process.replica.core.status().read_rounds();
        }
    }
    let mut oracle = world.oracle();
    oracle.counters.virtual_ms = now / 1000;
    oracle.counters.read_rounds += rounds;
    Report {
        counters: oracle.counters.clone(),
        violation: oracle.violation.clone(),
    }
}
