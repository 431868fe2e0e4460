//! The raft log's public interface: what it keeps, what it refuses, what a crash may lose.

mod crash;
mod damage;
mod disks;
mod encryption;
mod log;
mod remains;
mod view;
