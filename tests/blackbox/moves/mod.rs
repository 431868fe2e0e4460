//! Moves of the tenant `inside` between two clusters.
//!
//! The source copies the tenant to the target while it still serves it. Then it *fences* the
//! tenant, which stops its writes, and sends the rest. Finally the target *opens* the tenant for
//! clients. A *held* move keeps the copy current, but waits for an administrator before the fence.
//! At no time may both clusters accept writes.

mod all_paths;
mod archive;
mod backups;
mod client;
mod contents;
mod faults;
pub(crate) mod gate;
mod hostile_sender;
mod lost_site;
mod lost_source;
mod lost_target;
mod old_disk;
mod owners;
mod pinning;
mod protections;
mod refusals;
mod restarted_copy;
mod revocations;
pub(crate) mod side;
mod traffic;
