//! Moves of the tenant `inside` between two clusters.

mod backups;
mod contents;
mod faults;
mod gate;
mod old_disk;
mod refusals;
mod restarted_copy;
mod side;
mod traffic;
