//! Moves of the tenant `inside` between two clusters.

mod backups;
mod contents;
mod faults;
pub(crate) mod gate;
mod old_disk;
mod refusals;
mod restarted_copy;
pub(crate) mod side;
mod traffic;
