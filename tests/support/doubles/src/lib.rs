//! The test doubles that several crates use.
//!
//! They are a separate crate so that the programs do not contain them. A cargo feature of the
//! product crates would do that too, but `cargo test` would then compile those crates, and all
//! crates above them, a second time.
//!
//! # Invariants
//!
//! * **Product crates use this crate only as a dev-dependency** (`tests/tidy/layers.rs`).
//! * **It enables no feature of a library that the programs do not enable**, so that `cargo run`
//!   and `cargo test` share one build.

mod certs;
mod disk;
mod store;

pub use certs::{TestCa, TestCrl, TestLeaf, TestPeers, verify_client_chain};
pub use disk::{MemDisk, MemFile};
pub use store::MemoryStore;
