//! HTTP/2 of the client port, frame by frame: known attacks, rare but valid frames, and h2spec.

#[cfg(feature = "all")]
mod attacks;
pub(crate) mod client;
pub(crate) mod frames;
#[cfg(feature = "all")]
mod gzip;
#[cfg(feature = "all")]
mod h2spec;
#[cfg(feature = "all")]
mod heads;
#[cfg(feature = "all")]
mod lifetime;
#[cfg(feature = "all")]
mod memory;
mod requests;
pub(crate) mod target;
#[cfg(feature = "all")]
mod threads;
