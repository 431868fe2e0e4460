//! The client of all measurements and attacks.

pub(crate) mod dialer;
pub(crate) mod go;
pub(crate) mod grpc;
pub(crate) mod operations;
pub(crate) mod requests;
pub(crate) mod thread;
