//! Moves of the tenant `inside` between two clusters.
//!
//! The source copies the tenant to the target while it still serves it. Then it *fences* the
//! tenant, which stops its writes, and sends the rest. Finally the target *opens* the tenant for
//! clients. A *held* move keeps the copy current, but waits for an administrator before the fence.
//! At no time may both clusters accept writes.

#[cfg(feature = "all")]
mod all_paths;
#[cfg(feature = "all")]
mod archive;
#[cfg(feature = "all")]
mod backups;
mod client;
mod contents;
#[cfg(feature = "all")]
mod faults;
pub(crate) mod gate;
#[cfg(feature = "all")]
mod hostile_sender;
#[cfg(feature = "all")]
mod lost_site;
#[cfg(feature = "all")]
mod lost_source;
#[cfg(feature = "all")]
mod lost_target;
#[cfg(feature = "all")]
mod old_disk;
#[cfg(feature = "all")]
mod owners;
#[cfg(feature = "all")]
mod pinning;
#[cfg(feature = "all")]
mod protections;
#[cfg(feature = "all")]
mod refusals;
#[cfg(feature = "all")]
mod restarted_copy;
#[cfg(feature = "all")]
mod revocations;
pub(crate) mod side;
#[cfg(feature = "all")]
mod target;
mod traffic;
#[cfg(feature = "all")]
mod whole_state;
