//! The crate's integration tests. They are one program, because each program is linked separately.

#![expect(
    clippy::unwrap_used,
    reason = "test code: a panic is the report of a failure"
)]

mod ca;
mod client_certificates;
mod connector;
mod identity;
mod issuing;
mod material;
mod other_tools;
mod owned_cas;
mod peer_files;
mod peers;
mod protocol;
mod reload;
mod revocation;
mod support;
