//! HTTP/2 of the client port, frame by frame: known attacks, rare but valid frames, and h2spec.

mod attacks;
pub(crate) mod client;
pub(crate) mod frames;
mod gzip;
mod h2spec;
mod lifetime;
mod memory;
mod requests;
pub(crate) mod target;
mod threads;
