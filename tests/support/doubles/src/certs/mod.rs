//! Certificate authorities for tests.

mod ca;
mod peers;
mod registration;
#[cfg(test)]
mod tests;

pub use ca::{TestCa, TestCrl, TestLeaf};
pub use peers::TestPeers;
pub use registration::verify_client_chain;
