//! This member's raft group: proposals and linearizable reads, and the delivery of their results.

pub mod errors;
pub mod mailbox;
pub mod observer;
pub mod propose;
pub mod worker;
