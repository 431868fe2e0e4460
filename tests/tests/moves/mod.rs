//! Moves of the tenant `inside` between two clusters.

mod all_paths;
mod archive;
mod backups;
mod client;
mod contents;
mod faults;
pub(crate) mod gate;
mod hostile_sender;
mod lost_source;
mod lost_target;
mod old_disk;
mod pinning;
mod protections;
mod refusals;
mod restarted_copy;
pub(crate) mod side;
mod traffic;
