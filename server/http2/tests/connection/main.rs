//! What the crate's documentation promises, through its public API.

#![expect(
    clippy::unwrap_used,
    reason = "a test fails by panicking, also in what its functions share"
)]

mod bounds;
mod client;
mod flow_control;
mod headers;
mod lifecycle;
